"""The disk space for the copies that a join makes of the primary's store.

One copy is a backup on the primary. If the cluster has lost its quorum, each new node gets a copy as well.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec import Struct

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode
from symphony_doctor.changes.jetstream.server_reports import StreamRecord
from symphony_doctor.changes.join.context import JoinContext
from symphony_doctor.changes.join.record import Phase
from symphony_doctor.changes.nodes.places import locate, require_readable, size_of
from symphony_doctor.common.errors import InputError
from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.remedies.file_commands import remains_of
from symphony_doctor.safety.copy_room import lack_of_room


class _Disk(Struct, frozen=True):
    """A file system. Its ``identity`` is the machine and the device, which several nodes can share."""

    identity: tuple[str, str]
    free_bytes: int


class _Copy(Struct, frozen=True):
    """A future copy in the store_dir of a node. It replaces ``partial_bytes`` of an interrupted one."""

    node: PlannedNode
    partial_bytes: int = 0


async def require_room(receivers: Sequence[PlannedNode], streams: Iterable[StreamRecord], version: str) -> int:
    """Raise ``InputError`` unless each node has room for a copy of the first one's store. Return the store's size."""
    primary = receivers[0]
    await require_readable(primary.shell, f"{primary.before.store}/jetstream")
    size = await size_of(primary.shell, f"{primary.before.store}/jetstream")
    if shortage := await _shortage([_Copy(node) for node in receivers], primary, size, streams, version):
        raise InputError(shortage)
    return size


async def require_room_to_continue(context: JoinContext) -> None:
    """Raise ``InputError`` unless the disks have room for the copies that an interrupted join still has to make.

    It applies to a join whose cluster has not run yet.
    """
    record = context.record
    primary = context.primary
    copies = await _remaining_copies(context)
    size = await size_of(primary.shell, f"{primary.before.store}/jetstream")
    if shortage := await _shortage(copies, primary, size, record.streams, record.server_version):
        # `saved` is the path of the primary's backup. Unless the new nodes inherit its store, the join makes a new one
        can_move_earlier_backup = record.saved and not record.inherits
        if can_move_earlier_backup:
            shortage += f". To make room, you can move the earlier copy {record.saved} to another disk"
        raise InputError(f"{shortage}. Then run the same command again")


async def _remaining_copies(context: JoinContext) -> list[_Copy]:
    """Return the copies of the primary's store that an interrupted join still has to make.

    These are the backup on the primary and, if the new nodes start from the primary's store, one for each node that
    lacks it. Each comes with the size of the partial files that an earlier attempt has left, because it replaces them.
    """
    record = context.record
    primary = context.primary
    new_nodes_get_store = record.inherits
    copies = []
    # Without `new_nodes_get_store`, the primary is a single instance. It may have run since an earlier backup, so it is
    # backed up again. Otherwise a backup is needed only in the phase RECORDED, which comes before it.
    needs_backup = not new_nodes_get_store or record.phase is Phase.RECORDED
    if needs_backup:
        backup_folder, _, _ = context.storage_backup_path(primary.before).rpartition("/")
        partial_bytes = 0
        for attempt in await primary.shell.names(backup_folder):
            partial_paths = remains_of(f"{backup_folder}/{attempt}/jetstream{PARTIAL_SUFFIX}")
            partial_bytes += await size_of(primary.shell, *partial_paths)
        copies.append(_Copy(primary, partial_bytes))
    if new_nodes_get_store:
        for node in context.others:
            path = f"{node.after.store}/jetstream"
            # before the phase CONFIGURED, a directory at this path is the node's former store, and not the copy
            has_copy = record.phase is Phase.CONFIGURED and await node.shell.exists(path)
            if not has_copy:
                partial_bytes = await size_of(node.shell, f"{path}{PARTIAL_SUFFIX}")
                copies.append(_Copy(node, partial_bytes))
    return copies


async def free_beside_copy(node: PlannedNode, primary: PlannedNode, copy_bytes: int) -> int:
    """Return the free bytes for a node's server after the primary's store, of ``copy_bytes``, is backed up."""
    disk = await _server_disk(node, primary)
    copy_disk = await _disk_of(primary.before, primary.before.store)
    return disk.free_bytes - copy_bytes if disk.identity == copy_disk.identity else disk.free_bytes


async def _shortage(
    copies: Sequence[_Copy], primary: PlannedNode, size: int, streams: Iterable[StreamRecord], version: str
) -> str:
    """Return a sentence on the first disk that has too little room for its copies; an empty string if all fit.

    Each copy has ``size`` bytes, and the copies on one disk add up. The remains of an interrupted copy are replaced,
    so they count as free space. If a server has its streams on that disk too, it must still have room for its store,
    and for the ``max_bytes`` that the streams reserve.
    """
    reserved_bytes = _bytes_reserved_by(streams)
    disks = [await _disk_of(copy.node.after, copy.node.after.store) for copy in copies]
    needed_bytes = Counter[tuple[str, str]]()
    released_bytes = Counter[tuple[str, str]]()
    for copy, disk in zip(copies, disks, strict=True):
        needed_bytes[disk.identity] += size
        released_bytes[disk.identity] += copy.partial_bytes
    for copy, disk in zip(copies, disks, strict=True):
        server_disk = await _server_disk(copy.node, primary)
        is_used_by_server = server_disk.identity == disk.identity
        reason = lack_of_room(
            needed_bytes[disk.identity],
            free_bytes=disk.free_bytes + released_bytes[disk.identity],
            store_bytes=size if is_used_by_server else 0,
            reserved_bytes=reserved_bytes if is_used_by_server else 0,
            config=copy.node.after.config,
            version=version,
        )
        if reason:
            return f"{copy.node.name} has too little room in {copy.node.after.store}: {reason}"
    return ""


def _bytes_reserved_by(streams: Iterable[StreamRecord]) -> int:
    """Return the sum of the ``max_bytes`` of the file streams. A stream without a limit (-1) reserves nothing."""
    return sum(max(0, stream.config.get("max_bytes") or 0) for stream in streams if stream.is_file)


async def _server_disk(node: PlannedNode, primary: PlannedNode) -> _Disk:
    """Return the disk of a node's streams. Only the primary keeps its jetstream/, which can be on another disk."""
    store = node.after.store
    return await _disk_of(node.after, f"{store}/jetstream" if node is primary else store)


async def _disk_of(node: NodeConfiguration, path: str) -> _Disk:
    """Return the disk of a directory, or of its nearest parent that exists. Links are followed."""
    place = await locate(node.shell, path)
    return _Disk((node.machine, place.device), place.free_bytes)
