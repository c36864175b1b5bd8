"""Members that have their messages, but have lost the state of their Raft groups.

Such a node cannot help the last intact one to a quorum. It gets a copy of that node's store, like a new machine.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from symphony_doctor.changes.derivation.node_files import NodeConfiguration
from symphony_doctor.changes.join.stored_streams import stored_streams
from symphony_doctor.changes.nodes.restore_points import list_streams
from symphony_doctor.changes.session.restore_point_comparison import last_message
from symphony_doctor.common.errors import InputError
from symphony_doctor.safety.node_store import StreamKey


async def torn_among(nodes: Iterable[NodeConfiguration], replaced: Collection[str]) -> set[str]:
    """Return the names of the ``replaced`` servers that are among these nodes, with streams but without Raft state."""
    torn = set()
    for node in nodes:
        name = node.server_name or ""
        if name in replaced and not await has_meta_group(node) and await stored_streams(node):
            torn.add(name)
    return torn


async def has_meta_group(node: NodeConfiguration) -> bool:
    """Tell whether the store of a node has the directories of a meta group."""
    script = 'for d in "$1"/jetstream/*/_js_/_meta_; do [ ! -e "$d/msgs" ] || [ ! -e "$d/snapshots" ] || echo yes; done'
    return bool(await node.shell.run(script, node.store, what=f"list {node.store}"))


async def require_nothing_newer(node: NodeConfiguration, primary: NodeConfiguration) -> None:
    """Raise ``InputError`` unless the primary has each stream of a node, at least up to the same message."""
    # the primary is read last, so that writes in between do not make it seem behind
    node_ends = await _last_sequences(node)
    primary_ends = await _last_sequences(primary)
    for key, node_end in sorted(node_ends.items()):
        primary_end = primary_ends.get(key)
        if node_end is None or primary_end is None or primary_end < node_end:
            raise InputError(
                f"{node.server_name} may have messages of stream {key.name} that {primary.server_name} lacks. Nothing "
                f"was changed. To continue without them, move {_folder(node, key)} out of the store"
            )


async def _last_sequences(node: NodeConfiguration) -> dict[StreamKey, int | None]:
    """Return the last sequence of each stream on the disk of a node; ``None`` for one that cannot be read."""
    sequences = {}
    for key, files in (await list_streams(node.shell, f"{node.store}/jetstream", is_in_use=True)).items():
        last = await last_message(node.shell, _folder(node, key), files)
        sequences[key] = None if last is None else last.sequence
    return sequences


def _folder(node: NodeConfiguration, key: StreamKey) -> str:
    return f"{node.store}/jetstream/{key.account}/streams/{key.name}"
