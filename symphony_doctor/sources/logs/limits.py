"""Time limits of a node's log. A command reads a log many times, and waits for a slow one only once."""

from __future__ import annotations

import time
from typing import Final

from msgspec import Struct

_LONGEST_OUTPUT: Final = 20.0
_BRIEF: Final = 1.0

_RETRY_AFTER: Final = 60.0
"""Seconds after which a slow log gets its full time again."""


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


def log_limits(seconds: float, earlier: SlowLog | None, *, extends_timeout: bool) -> LogLimits:
    """Return the limits for a timeout of ``seconds``. A slow log only gets the time for its newest lines."""
    if earlier is None:
        return LogLimits(seconds, max(seconds, _LONGEST_OUTPUT) if extends_timeout else seconds)
    return LogLimits(min(seconds, _BRIEF) if earlier.has_timed_out else seconds, _BRIEF, is_slow=True)
