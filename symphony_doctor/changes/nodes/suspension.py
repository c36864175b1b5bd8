"""Suspend the server of a node with a signal, and resume it. Unlike a stop and a start, that keeps its memory."""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell

_FIND: Final = r"""
for file in $(grep -lsE "^[0-9]+ \((symphony|nats-server)\) [RSDT] " /proc/[0-9]*/stat); do
  if [ "${file%/stat}/cwd" -ef "$1" ]; then cat "$file" /proc/uptime; fi
done
"""
"""Prints the status line of each server that works in the directory $1, followed by the uptime of the host."""

_SUSPEND: Final = 'kill -STOP "$2"'
_RESUME: Final = 'kill -CONT "$2" && echo resumed'

_START_TIME_FIELD: Final = 21
_TICKS_PER_SECOND: Final = 100
"""USER_HZ, the unit of the times in /proc/PID/stat."""


class ServerProcess(NamedTuple):
    """The process of a node's server. ``started_at`` is on this machine's monotonic clock, so that hosts compare."""

    shell: NodeShell
    pid: str
    is_suspended: bool
    started_at: float

    @property
    def can_be_suspended(self) -> bool:
        """Tell whether it obeys the signal. The first process of a container ignores one from inside."""
        return self.pid != "1"

    async def suspend(self) -> None:
        """Suspend it until it is resumed, however the doctor ends. Raises ``NodeFailed``."""
        await self.shell.run(_SUSPEND, self.shell.data_path("."), self.pid, what="suspend its server")

    async def resume(self) -> None:
        """Let it go on. Raises ``NodeFailed``."""
        await self.shell.run(_RESUME, self.shell.data_path("."), self.pid, what="resume its server")


async def find_server(shell: NodeShell) -> ServerProcess | None:
    """Return the process of a node's server; ``None`` unless exactly one works in the node's directory."""
    try:
        output = await shell.run(_FIND, shell.data_path("."), what="find its server")
    except NodeFailed:
        return None
    lines = output.decode().splitlines()
    if len(lines) != len(("stat", "uptime")):
        return None
    status, uptime = (line.split() for line in lines)
    age = float(uptime[0]) - int(status[_START_TIME_FIELD]) / _TICKS_PER_SECOND
    return ServerProcess(shell, status[0], status[2] == "T", time.monotonic() - age)
