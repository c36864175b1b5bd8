"""Finds where a path of a node really is, behind its links and mount points. Nothing here changes a file."""

from __future__ import annotations

import os
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes.shell import COPY_SECONDS, NodeShell
from symphony_doctor.remedies.scripts import script

_KIB: Final = 1024

_MEASURE: Final = 'for path; do du -skL "$path" 2>/dev/null | head -n 1 | cut -f 1; done'
"""Prints the size of each path that exists. Files of a running server can vanish meanwhile, which is not an error."""

_CLOSED: Final = (
    "find -L . -name lost+found -prune -o -exec sh -c '"
    'for f; do [ -r "$f" ] || { [ ! -e "$f" ] && [ ! -L "$f" ]; } || [ -r "$f" ] || echo "$f"; done'
    "' sh {} + 2>/dev/null | head -n 1"
)
"""Prints the first path that cannot be read. A running server can remove or replace a file meanwhile."""


class PathLocation(Struct, frozen=True):
    """The real location of a path, which need not exist yet. ``device`` identifies its file system on its host."""

    real_path: str
    broken_link: str
    """a symbolic link in the path whose target is absent; else empty"""
    unwritable: str
    """the directory whose permissions or file system prevent a replacement of the path; else empty"""
    unsafe_link: str
    """why the doctor would not write through a symbolic link in the path; else empty"""
    is_mount_point: bool
    device: str
    free_bytes: int


async def locate(shell: NodeShell, path: str) -> PathLocation:
    """Find where a full path on a node really is, whether it can be replaced, and how much space is free there.

    Raises ``NodeFailed``.
    """
    output = await shell.run(script("locate"), path, what=f"examine {path}")
    try:
        fields = output.decode(errors="replace").split("\0")
        real_path, broken_link, unwritable, unsafe_link, mount_point, device, blocks, block_bytes, _ = fields
        free_bytes = int(blocks) * int(block_bytes)
        return PathLocation(real_path, broken_link, unwritable, unsafe_link, bool(mount_point), device, free_bytes)
    except ValueError:
        raise shell.failure(f"cannot find the free space of {path}") from None


async def require_readable(shell: NodeShell, directory: str) -> None:
    """Raise ``NodeFailed`` if a directory contains something that the service may not read, so that a copy fails."""
    if not await shell.exists(directory):
        return
    what = f"copy {directory}"
    closed = await shell.run(script("as_service"), directory, "sh", "-c", _CLOSED, what=what, seconds=COPY_SECONDS)
    if closed:
        path = directory + os.fsdecode(closed).strip().removeprefix(".")
        reason = f"the user that runs Symphony cannot read {path}"
        raise shell.failure(f"cannot {what}: {reason}. Remove it, or change its owner")


async def size_of(shell: NodeShell, *paths: str) -> int:
    """Return the bytes that a copy of some paths needs. Links are followed, and an absent path needs none."""
    output = await shell.run(_MEASURE, *paths, what=f"measure {paths[0]}", seconds=COPY_SECONDS)
    return sum(map(int, output.split())) * _KIB
