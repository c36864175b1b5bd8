"""The processes that a lab has left."""

from __future__ import annotations

import time
from pathlib import Path


def processes_of(folder: Path) -> list[str]:
    """The command lines of all processes that have something to do with a directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            command = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
            place = (process / "cwd").readlink()
        except OSError:
            continue
        if str(folder) in command or place.is_relative_to(folder):
            found.append(command)
    return found


def wait_until_gone(folder: Path) -> None:
    """Wait for the end of what was killed: the kernel takes a moment."""
    deadline = time.monotonic() + 20
    while processes_of(folder):
        assert time.monotonic() < deadline, processes_of(folder)
        time.sleep(0.05)
