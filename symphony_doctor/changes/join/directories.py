"""The directories that a join moves aside and fills: whether each node has its own, and whether they can move."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations
from typing import Final

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode
from symphony_doctor.changes.nodes.directory_identity import DirectoryIdentity, identify
from symphony_doctor.changes.nodes.places import PathLocation, locate
from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.restore_points import UNFINISHED_COPY

_STORE: Final = "jetstream.store_dir"


async def require_usable_directories(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` unless a join can use the files and directories of all nodes.

    No path that it writes may be behind an unsafe symbolic link. The store of a member must not be an unfinished copy.
    The accounts and the store of a new node are moved aside, so they must not be mount points.
    """
    for node in nodes:
        for path, _ in node.changes():
            await _locate_safely(node, path)
        if node.is_member:
            await _require_complete_store(node)
        else:
            await _require_movable_directories(node)


async def _require_complete_store(member: PlannedNode) -> None:
    await _locate_safely(member, member.before.store)
    if await member.shell.exists(f"{member.before.store}/{UNFINISHED_COPY}"):
        raise InputError(f"{member.name}: the copy of its store is not complete. {repair_advice()}")


async def _require_movable_directories(node: PlannedNode) -> None:
    """Raise ``InputError`` if a node's accounts or store, in its old or new configuration, cannot be moved aside."""
    paths = {node.before.accounts, node.after.accounts}
    paths.update(f"{layout.store}/jetstream" for layout in (node.before, node.after))
    for path in sorted(paths):
        place = await _locate_safely(node, path)
        if place.is_mount_point:
            raise InputError(
                f"{node.name}: {path} is a mount point, which a join cannot move aside. "
                "In its nats.config, choose a directory inside that volume"
            )


async def _locate_safely(node: PlannedNode, path: str) -> PathLocation:
    """Return the place of a path. Raise ``InputError`` if it is behind a link through which the doctor never writes."""
    place = await locate(node.shell, path)
    if place.unsafe_link:
        raise InputError(printable(f"{node.name}: {place.unsafe_link}"))
    return place


async def require_own_directories(nodes: Sequence[PlannedNode]) -> None:
    """Raise ``InputError`` if a node would use the store of another node, or would move another's directory aside.

    Each directory that a node has now or will have is compared with the one that each other node will have.
    """
    current_directories = {node.name: await _identities(node.before) for node in nodes}
    planned_directories = {node.name: await _identities(node.after) for node in nodes}
    # if a new node and a member share a directory, the error asks to change the new node
    new_nodes_first = sorted(permutations(nodes, 2), key=lambda pair: pair[0].is_member)
    for node, other in new_nodes_first:
        for setting, directory in planned_directories[other.name].items():
            current = current_directories[node.name][setting]
            planned = planned_directories[node.name][setting]
            is_shared = directory.is_same(current) or directory.is_same(planned)
            if is_shared and _must_be_exclusive(node, setting):
                raise InputError(
                    f"{node.name}: {setting} leads to {directory.real_path}, which {other.name} uses. Give "
                    f"{node.name} another volume, or choose another directory in its nats.config"
                )


def _must_be_exclusive(node: PlannedNode, setting: str) -> bool:
    """Tell whether no other node may use the directory that a node's ``setting`` names.

    A store is never shared. The directory of accounts matters only for a new node, because a join moves it aside.
    """
    return setting == _STORE or not node.is_member


async def _identities(files: NodeConfiguration) -> dict[str, DirectoryIdentity]:
    """Return the store and the resolver directory of a node, by their settings."""
    store = await identify(files.shell, f"{files.store}/jetstream")
    return {_STORE: store, "resolver.dir": await identify(files.shell, files.accounts)}
