"""The marker of a node that waits for its copy of a store. No command of the doctor starts such a node."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.operations import files
from symphony_doctor.operations.shell import NodeShell

_CREATE: Final = '[ -d "$1" ] || { umask 022; mkdir -p "$1" && { chown "$(stat -Lc %u:%g "$1/..")" "$1" || :; }; }'
"""Creates a store_dir for the owner of its parent. That can be root, so the server's user may enter it in any case."""


class Marker(Struct, frozen=True):
    """The marker in the ``store_dir`` of a node, as a procedure records it for its undo."""

    node: str
    store_dir: str
    replaced_store: str
    """the content of the file: the path of the node's former store if streams must come back from it, else empty"""
    is_inherited: bool
    """an earlier copy has left the marker, so it stays after an undo"""


async def prepare(shell: NodeShell, store_dir: str, replaced_store: str) -> Marker:
    """Return the marker for a new copy, without writing it. It keeps a former store that an earlier marker names."""
    content = await shell.read(f"{store_dir}/{UNFINISHED_COPY}")
    earlier_store = (content or b"").decode("utf-8", "replace")
    if earlier_store.startswith("/") and await shell.exists(earlier_store):
        replaced_store = earlier_store
    return Marker(shell.name, store_dir, replaced_store, is_inherited=content is not None)


async def write(shell: NodeShell, marker: Marker) -> None:
    """Write a marker, and create its store_dir if that is absent."""
    await shell.run(_CREATE, marker.store_dir, what=f"create {marker.store_dir}")
    await files.write(shell, f"{marker.store_dir}/{UNFINISHED_COPY}", marker.replaced_store.encode(), kept="")


async def remove(shell: NodeShell, marker: Marker) -> None:
    """Remove a marker, if it exists."""
    await files.remove(shell, f"{marker.store_dir}/{UNFINISHED_COPY}")
