"""``--gentle``: expensive requests in rounds, with pauses in which the servers work only for their clients.

All servers get the same request in the same round, so their responses still describe the same moment.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager
from typing import Final

from symphony_doctor.sources.deadline import LONGEST_READ, Deadline

_PAUSE_FACTOR: Final = 300
"""Length of a pause, as a multiple of the preceding round."""

_SHORTEST_PAUSE: Final = 0.75
"""Seconds. Servers that are found through routes join the first round meanwhile."""

_LONGEST_PAUSE: Final = 10.0

_ACCOUNTS_PER_SECOND: Final = 100
_MAX_EXTENSION: Final = 55


class Pacer:
    """The rounds and deadlines of one diagnosis. Unless it ``is_gentle``, no request waits.

    ``jwts`` counts the JWTs read so far, as a measure of the cluster's size. It is ``None`` if the user has set the
    timeout: then neither the size of the cluster nor progress adds to it.
    """

    def __init__(self, *, is_gentle: bool = False, jwts: Callable[[], int] | None = None) -> None:
        """Start without rounds and without paused time."""
        self.is_gentle = is_gentle
        self._count_jwts = jwts
        self.accounts = 0
        """the most that a server has reported"""
        self._rounds: dict[Hashable, asyncio.Event] = {}
        self._queue = asyncio.Lock()
        self._next_at = 0.0
        self._paused_seconds = 0.0
        self._paused_at: float | None = None

    def deadline(self, seconds: float) -> Deadline:
        """Return a deadline for which pauses do not count, and which moves with progress and by ``extension``."""
        bound = LONGEST_READ if self._count_jwts else 0.0
        return Deadline(self._clock() + seconds, seconds, self._clock, lambda: self.extension, bound)

    @property
    def extension(self) -> int:
        """Return the seconds that a large cluster gets in addition: 0 unless ``jwts`` counts the JWTs read so far."""
        if not self._count_jwts:
            return 0
        account_count = max(self.accounts, self._count_jwts())
        return min(_MAX_EXTENSION, account_count // _ACCOUNTS_PER_SECOND)

    @asynccontextmanager
    async def round(self, request: Hashable) -> AsyncIterator[None]:
        """Run the block in the next round of ``request``. A server that hangs does not delay later rounds."""
        if self.is_gentle and request in self._rounds:
            await self._rounds[request].wait()
        elif self.is_gentle:
            await self._begin_round(request)
        began = time.monotonic()
        yield
        self._postpone_next_round(min(_LONGEST_PAUSE, _PAUSE_FACTOR * (time.monotonic() - began)))

    async def _begin_round(self, request: Hashable) -> None:
        """Wait for the end of the pause, then release all callers that have joined the round of ``request``."""
        self._rounds[request] = asyncio.Event()
        try:
            async with self._queue:
                await self._pause()
        finally:
            self._rounds.pop(request).set()

    async def _pause(self) -> None:
        """Sleep until the next round is due, and keep that time from counting against deadlines."""
        self._paused_at = began = time.monotonic()
        self._postpone_next_round(_SHORTEST_PAUSE)
        try:
            while (wait := self._next_at - time.monotonic()) > 0:  # noqa: ASYNC110 - each response can extend it
                await asyncio.sleep(wait)
        finally:
            self._paused_at = None
            self._paused_seconds += time.monotonic() - began

    def _postpone_next_round(self, seconds: float) -> None:
        self._next_at = max(self._next_at, time.monotonic() + seconds)

    def _clock(self) -> float:
        """Return the seconds of a monotonic clock that stands still during pauses."""
        return (self._paused_at or time.monotonic()) - self._paused_seconds
