"""The progress of work on streams, with an estimate of the remaining time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from symphony_doctor.model.sizes import size_words
from symphony_doctor.reports._words import duration

_REPORT_EVERY: Final = 5.0
_STREAM: Final = 1024 * 1024
"""The requests for one stream take about as long as this many bytes."""


class Progress:
    """The streams and the stored bytes that are done. An archive is compressed, so its stream can end early.

    ``tell`` gets the state every few seconds, while it changes.
    """

    def __init__(
        self,
        streams: int,
        size: int = 0,
        clock: Callable[[], float] = time.monotonic,
        tell: Callable[[str], None] | None = None,
    ) -> None:
        self._streams = streams
        self._size = size
        self._clock = clock
        self._tell = tell
        self._began = self._reported_at = clock()
        self._ended = self._done = self._reused = 0
        self._running: dict[object, int] = {}

    def advance(self, stream: object, count: int, size: int) -> None:
        """Count transferred bytes of a stream that stores ``size`` bytes."""
        self._running[stream] = min(size, self._running.get(stream, 0) + count)
        self._report()

    def end(self, stream: object, size: int = 0) -> None:
        """Count a stream as done. If nothing was received for it, it does not count for the speed."""
        self._reused += 0 if stream in self._running else size
        self._running.pop(stream, None)
        self._ended += 1
        self._done += size
        self._report()

    def _report(self) -> None:
        if self._tell and self._clock() >= self._reported_at + _REPORT_EVERY:
            self._reported_at = self._clock()
            self._tell(self.line())

    def line(self) -> str:
        """Return the state in one line."""
        done = self._done + sum(self._running.values())
        streams = max(self._streams, self._ended)
        size = max(self._size, done)
        text = f"{self._ended:,} of {streams:,} streams" + (
            f", {size_words(done)} of {size_words(size)}" if size else ""
        )
        work = done - self._reused + _STREAM * self._ended
        left = size - done + _STREAM * (streams - self._ended)
        if not work or not left:
            return text
        return f"{text}, about {duration(max(1.0, (self._clock() - self._began) * left / work))} left"
