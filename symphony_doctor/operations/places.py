"""Finds where a path of a node really is, behind its links and mount points. Nothing here changes a file."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.operations.shell import COPY_SECONDS, NodeShell
from symphony_doctor.steps.fixed_directories import DEFINE_IS_FIXED

_KIB: Final = 1024

_LOCATE: Final = (
    f"set -e; {DEFINE_IS_FIXED}; "
    # d: the path, or its nearest parent that exists. b: a link on the way that leads nowhere
    'd=$1; b=; while [ ! -e "$d" ]; do [ ! -L "$d" ] || b=$d; d=$(dirname "$d"); done; '
    # w: the directory whose entries change
    'w=$d; [ "$d" != "$1" ] || is_fixed "$d" || w=$(dirname "$d"); [ ! -w "$w" ] || w=; '
    'printf "%s\\0" "$(readlink -f "$d")${1#"$d"}" "$b" "$w" "$(stat -Lc %d "$d")" $(stat -fc "%a %S" "$d")'
)

_MEASURE: Final = 'for p; do du -skL "$p" 2>/dev/null | head -n 1 | cut -f 1; done'
"""Prints the size of each path that exists. Files of a running server can vanish meanwhile, which is not an error."""


class Place(Struct, frozen=True):
    """The real location of a path, which need not exist yet. ``device`` identifies its file system on its host."""

    real_path: str
    broken_link: str
    """a symbolic link in the path whose target is absent; else empty"""
    unwritable: str
    """the directory whose permissions or file system prevent a replacement of the path; else empty"""
    device: str
    free_bytes: int


async def locate(shell: NodeShell, path: str) -> Place:
    """Return the place of a full path. Raises ``NodeFailed``."""
    output = await shell.run(_LOCATE, path, what=f"examine {path}")
    try:
        real_path, broken_link, unwritable, device, blocks, block_bytes, _ = output.decode(errors="replace").split("\0")
        return Place(real_path, broken_link, unwritable, device, int(blocks) * int(block_bytes))
    except ValueError:
        raise shell.failure(f"cannot find the free space of {path}") from None


async def size_of(shell: NodeShell, *paths: str) -> int:
    """Return the bytes that a copy of some paths needs. Links are followed, and an absent path needs none."""
    output = await shell.run(_MEASURE, *paths, what=f"measure {paths[0]}", seconds=COPY_SECONDS)
    return sum(map(int, output.split())) * _KIB
