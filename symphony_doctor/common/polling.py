"""The one loop for everything that waits or retries. It runs on the event loop's clock, which a test can replace."""

from __future__ import annotations

import asyncio
import math


def now() -> float:
    """Return the seconds of the event loop's clock."""
    return asyncio.get_running_loop().time()


class poll:  # noqa: N801 - used like a function, as `range` is
    """Attempts for ``seconds``, with a pause of ``every`` seconds between them.

    ``async for attempt in poll(30)`` makes the first attempt at once. The loop ends after the first attempt that ends
    late. Its body may change ``attempt.every``, or ``extend`` the time.
    """

    def __init__(self, seconds: float = math.inf, every: float = 0.25) -> None:
        self.every = every
        self.count = 0
        """the number of this attempt, from 1"""
        self._has_reserved_retry = False
        self._start = now()
        self._end = self._start + seconds

    @property
    def waited(self) -> float:
        """Return the seconds since the start."""
        return now() - self._start

    def reserve_retry(self) -> bool:
        """Reserve a further attempt if there is time left. Return ``False`` if this attempt is the last one.

        A reserved attempt is made even if the time runs out first, so a body can leave its fallback to the last one.
        """
        self._has_reserved_retry = now() < self._end
        return self._has_reserved_retry

    def extend(self, seconds: float) -> None:
        """Go on for at least ``seconds`` from now."""
        self._end = max(self._end, now() + seconds)

    def __aiter__(self) -> poll:
        """Return the attempts."""
        return self

    async def __anext__(self) -> poll:
        """Begin the next attempt after a pause. End the loop if the time is over and no retry is reserved."""
        if self.count:
            if not self._has_reserved_retry and now() >= self._end:
                raise StopAsyncIteration
            await asyncio.sleep(min(self.every, self._end - now()))
        self.count += 1
        self._has_reserved_retry = False
        return self
