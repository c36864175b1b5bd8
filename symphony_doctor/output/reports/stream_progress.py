"""The progress of work on streams, with an estimate of the remaining time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from symphony_doctor.model.sizes import format_size
from symphony_doctor.output.reports._words import duration

_REPORT_INTERVAL_SECONDS: Final = 5.0
_BYTES_PER_STREAM: Final = 1024 * 1024
"""The requests for one stream take about as long as this many bytes."""


class StreamWorkProgress:
    """Counts the streams and the stored bytes that are done, and estimates the remaining time.

    An archive is compressed, so a stream can end before its stored size is reached.
    """

    def __init__(
        self,
        streams: int,
        size: int = 0,
        clock: Callable[[], float] = time.monotonic,
        notify: Callable[[str], None] | None = None,
    ) -> None:
        """Start the clock for ``streams`` streams of ``size`` bytes. ``notify`` gets a line every few seconds."""
        self._streams = streams
        self._size = size
        self._clock = clock
        self._print_line = notify
        self._began = self._reported_at = clock()
        self._finished_streams = self._finished_bytes = 0
        self._reused_bytes = 0  # of streams that ended without any transfer; they do not count for the speed
        self._bytes_by_running_stream: dict[object, int] = {}

    def advance(self, stream: object, count: int, size: int) -> None:
        """Count transferred bytes of a stream that stores ``size`` bytes."""
        self._bytes_by_running_stream[stream] = min(size, self._bytes_by_running_stream.get(stream, 0) + count)
        self._report()

    def end(self, stream: object, size: int = 0) -> None:
        """Count a stream as done. If nothing was received for it, it does not count for the speed."""
        self._reused_bytes += 0 if stream in self._bytes_by_running_stream else size
        self._bytes_by_running_stream.pop(stream, None)
        self._finished_streams += 1
        self._finished_bytes += size
        self._report()

    def _report(self) -> None:
        if self._print_line and self._clock() >= self._reported_at + _REPORT_INTERVAL_SECONDS:
            self._reported_at = self._clock()
            self._print_line(self.line())

    def line(self) -> str:
        """Return the progress in one line: ``3 of 10 streams, 1 GiB of 4 GiB, about 2 min left``.

        The time is estimated from the speed so far. It is omitted before any work is done, and when none is left.
        """
        done_bytes = self._finished_bytes + sum(self._bytes_by_running_stream.values())
        total_streams = max(self._streams, self._finished_streams)
        total_bytes = max(self._size, done_bytes)
        text = f"{self._finished_streams:,} of {total_streams:,} streams"
        if total_bytes:
            text += f", {format_size(done_bytes)} of {format_size(total_bytes)}"

        # work is measured in bytes, with a fixed amount for the requests of each stream
        work_done = done_bytes - self._reused_bytes + _BYTES_PER_STREAM * self._finished_streams
        work_left = total_bytes - done_bytes + _BYTES_PER_STREAM * (total_streams - self._finished_streams)
        if not work_done or not work_left:
            return text
        seconds_left = (self._clock() - self._began) * work_left / work_done
        return f"{text}, about {duration(max(1.0, seconds_left))} left"
