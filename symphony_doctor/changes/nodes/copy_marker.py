"""The marker of a node that waits for its copy of a store. No command of the doctor starts such a node."""

from __future__ import annotations

from msgspec import Struct

from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.remedies.scripts import script


class CopyMarker(Struct, frozen=True):
    """The marker in the ``store_dir`` of a node, as a procedure records it for its undo."""

    node: str
    store_dir: str
    replaced_store: str
    """the content of the file: the path of the node's former store if streams must come back from it, else empty"""
    is_inherited: bool
    """an earlier copy has left the marker, so it stays after an undo"""

    @property
    def path(self) -> str:
        """Return the path of the file."""
        return f"{self.store_dir}/{UNFINISHED_COPY}"


async def prepare(shell: NodeShell, store_dir: str, replaced_store: str) -> CopyMarker:
    """Return the marker for a new copy of a store, without writing it.

    ``replaced_store`` is the path of the node's former store if streams must come back from it. If the marker of an
    earlier
    copy names a former store that still exists, that path is used instead.
    """
    path = f"{store_dir}/{UNFINISHED_COPY}"
    output = await shell.run(script("read_marker"), path, what=f"read {path}")
    earlier_store = output.removeprefix(b"marked:").decode("utf-8", "replace")
    if earlier_store.startswith("/") and await shell.exists(earlier_store):
        replaced_store = earlier_store
    return CopyMarker(shell.name, store_dir, replaced_store, is_inherited=bool(output))


async def write(shell: NodeShell, marker: CopyMarker, kept: str = "") -> None:
    """Write a marker, and create its store_dir if needed. An earlier marker moves to the path ``kept``, if given."""
    await files.write(shell, marker.path, marker.replaced_store.encode(), kept)


async def remove(shell: NodeShell, marker: CopyMarker, kept: str = "") -> None:
    """Remove a marker, if it exists. If the backup path ``kept`` is given, the marker stays there."""
    await files.remove(shell, marker.path, kept)
