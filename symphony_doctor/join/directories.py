"""The directories that a join moves aside and fills: whether each node has its own, and whether they can move."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from typing import Final

from symphony_doctor.derivation.node_files import NodeFiles, PlannedNode
from symphony_doctor.errors import InputError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.operations.directory_identity import DirectoryIdentity, identify
from symphony_doctor.operations.places import Place, locate

_STORE: Final = "jetstream.store_dir"


async def require_usable_directories(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a member's store is an unfinished copy, or a node's files cannot be replaced."""
    for node in nodes:
        for path, _ in node.changes():
            await _locate_safely(node, path)
        if node.is_member:
            await _locate_safely(node, node.before.store)
            if await node.shell.exists(f"{node.before.store}/{UNFINISHED_COPY}"):
                raise InputError(f"{node.name}: the copy of its store is not complete. {repair_advice()}")
            continue
        paths = {node.before.accounts, node.after.accounts}
        paths.update(f"{layout.store}/jetstream" for layout in (node.before, node.after))
        for path in sorted(paths):
            place = await _locate_safely(node, path)
            if place.is_mount_point:
                raise InputError(
                    f"{node.name}: {path} is a mount point, which a join cannot move aside. "
                    "In its nats.config, choose a directory inside that volume"
                )


async def _locate_safely(node: PlannedNode, path: str) -> Place:
    """Return the place of a path. Raise ``InputError`` if it is behind a link through which the doctor never writes."""
    place = await locate(node.shell, path)
    if place.unsafe_link:
        raise InputError(printable(f"{node.name}: {place.unsafe_link}"))
    return place


async def require_own_directories(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a node would use the store of another, or move one of its directories aside."""
    before = {node.name: await _identities(node.before) for node in nodes}
    after = {node.name: await _identities(node.after) for node in nodes}
    # a new node is named first, because its files are the ones to change
    for node, other in sorted(permutations(nodes, 2), key=lambda pair: pair[0].is_member):
        for setting, directory in after[other.name].items():
            is_shared = any(map(directory.is_same, (before[node.name][setting], after[node.name][setting])))
            # the accounts of a member stay where they are
            if is_shared and (setting == _STORE or not node.is_member):
                raise InputError(
                    f"{node.name}: {setting} leads to {directory.real_path}, which {other.name} uses. Give "
                    f"{node.name} another volume, or choose another directory in its nats.config"
                )


async def _identities(files: NodeFiles) -> dict[str, DirectoryIdentity]:
    """Return the store and the resolver directory of a node, by their settings."""
    store = await identify(files.shell, f"{files.store}/jetstream")
    return {_STORE: store, "resolver.dir": await identify(files.shell, files.accounts)}
