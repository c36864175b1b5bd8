"""Time limits of a node's log. A command reads a log many times, and waits for a slow one only once."""

from __future__ import annotations

import time
from typing import Final

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.log import Log

_EXTENDED_OUTPUT_SECONDS: Final = 20.0
_SLOW_LOG_SECONDS: Final = 1.0

_RETRY_AFTER: Final = 60.0
"""Seconds after which a slow log gets its full time again."""

_COSTLY_SECONDS: Final = 1.0
_REUSE_FACTOR: Final = 10
"""A costly log is used again for this many times as long as its read took, and at most for ``_RETRY_AFTER``."""


class LogLimits(Struct, frozen=True):
    """The seconds for which the source of a log may be ``silent``, and for which it may deliver ``output``."""

    silent: float
    output: float
    is_slow: bool = False


class SlowLog(Struct, frozen=True):
    """A read of a log that took longer than the timeout. ``ended_at`` is by ``time.monotonic``."""

    ended_at: float
    has_timed_out: bool

    @property
    def is_recent(self) -> bool:
        """Tell whether the log is probably still slow."""
        return time.monotonic() - self.ended_at < _RETRY_AFTER


class LogReadResult(Struct, frozen=True):
    """The ``logs`` of a node, with the ``instance`` that wrote them. The times are by ``time.monotonic``."""

    logs: Evidence[tuple[Log, ...]]
    instance: Evidence[Instance]
    began_at: float
    ended_at: float

    @property
    def is_costly(self) -> bool:
        """Tell whether the read has worked, and took so long that a command should avoid repeating it."""
        return isinstance(self.logs, Seen) and self.ended_at - self.began_at >= _COSTLY_SECONDS

    def shows_start_of(self, instance: Evidence[Instance]) -> bool:
        """Tell whether the read is recent, and has the complete start of the server that runs now."""
        usable_seconds = min(_REUSE_FACTOR * (self.ended_at - self.began_at), _RETRY_AFTER)
        if time.monotonic() - self.ended_at > usable_seconds or not isinstance(self.logs, Seen):
            return False
        if any(log.loading or log.fatal or log.stopped for log in self.logs.value):
            return False
        started_at = _start_time(instance)
        return started_at is not None and started_at == _start_time(self.instance)


def _start_time(instance: Evidence[Instance]) -> float | None:
    return instance.value.started_at if isinstance(instance, Seen) and instance.value.is_running else None


def log_limits(seconds: float, earlier: SlowLog | None, *, extends_timeout: bool) -> LogLimits:
    """Return the limits for a timeout of ``seconds``. A slow log only gets the time for its newest lines."""
    if earlier is None:
        output_seconds = max(seconds, _EXTENDED_OUTPUT_SECONDS) if extends_timeout else seconds
        return LogLimits(seconds, output_seconds)
    silent_seconds = min(seconds, _SLOW_LOG_SECONDS) if earlier.has_timed_out else seconds
    return LogLimits(silent_seconds, _SLOW_LOG_SECONDS, is_slow=True)
