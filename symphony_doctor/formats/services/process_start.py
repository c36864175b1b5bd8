"""The start time of a process, from the figures in /proc."""

from __future__ import annotations

import re
from typing import Final

_TICKS_PER_SECOND: Final = 100
"""USER_HZ of Linux, which does not depend on the kernel's own tick."""

_START_FIELD: Final = 19
"""The position of ``starttime`` in /proc/PID/stat, counted from the field after the program's name."""


def start_time(boot: str, ticks: str) -> float | None:
    """Return Unix seconds from the boot time and the ticks since then; ``None`` unless both are numbers."""
    if not re.fullmatch(r"[0-9]{1,12} [0-9]{1,18}", f"{boot} {ticks}"):
        return None
    return int(boot) + int(ticks) / _TICKS_PER_SECOND


def start_time_in(machine: str, process: str) -> float | None:
    """Return the start of a process from the texts of /proc/stat and /proc/PID/stat."""
    boot = re.search(r"^btime (\S+)$", machine, re.MULTILINE)
    fields = process.rpartition(") ")[2].split()
    return start_time(boot[1], fields[_START_FIELD]) if boot and len(fields) > _START_FIELD else None
