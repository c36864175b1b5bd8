"""Examines the links, mount points and room on the nodes, before a procedure stops or changes anything."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from symphony_doctor.changes.nodes.places import PathLocation, locate, size_of
from symphony_doctor.changes.repairs.actions._procedure_steps import ExecutableStep, path_as_text, shell_of_node
from symphony_doctor.formats.printable import printable
from symphony_doctor.model.action import ActionIO, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.restore_points import PARTIAL_SUFFIX
from symphony_doctor.model.steps import BackupLocation, CopyFiles, Move, MoveTorn
from symphony_doctor.remedies.file_commands import remains_of
from symphony_doctor.remedies.links_and_mounts import INCOMING
from symphony_doctor.safety.copy_room import lack_of_room, reserved_on
from symphony_doctor.safety.server_files import versions_in


async def require_feasible(steps: Sequence[ExecutableStep], action_io: ActionIO, cluster: Cluster) -> None:
    """Raise ``RepairRefused``, with a way forward, if the moves and copies of a procedure cannot finish."""
    preflight = _Preflight(action_io, cluster)
    for step in steps:
        if isinstance(step, CopyFiles):
            await preflight.check_copy(step)
        elif isinstance(step, Move):
            await preflight.check_move(step)
        elif isinstance(step, MoveTorn):
            await preflight.locate_writable(step.node or "", step.target)


async def require_reachable(names: Sequence[str], action_io: ActionIO) -> None:
    """Raise ``NodeFailed`` unless the files of all these nodes can be reached."""
    for name in names:
        await action_io.node(name).run(":", what="reach its files")


def require_writable(place: PathLocation, name: str) -> None:
    """Raise ``RepairRefused`` if a path on the node ``name`` cannot be replaced."""
    if place.unsafe_link:
        raise RepairRefused(printable(f"{name}: {place.unsafe_link}"))
    if place.unwritable:
        raise RepairRefused(
            f"{place.unwritable} on {name} is not writable. Use its owner or sudo, or make its file system writable"
        )


class _Preflight:
    """The examination of one procedure. It adds up the room that its steps need."""

    def __init__(self, action_io: ActionIO, cluster: Cluster) -> None:
        self._action_io = action_io
        self._cluster = cluster
        self._places: dict[tuple[str, str], PathLocation] = {}
        """by node and path"""
        self._vacated: set[tuple[str, str]] = set()
        """the paths that the steps so far move away, each after its node"""
        self._users: dict[tuple[str, str], str] = {}
        """the node that uses a directory, by host and real path"""
        self._bytes_on_disk = Counter[tuple[str, str]]()
        """the bytes that the steps so far add, by host and device; nodes can share a disk"""
        self._bytes_of_node = Counter[tuple[str, str]]()
        """the size of the data that they bring, by node and device"""

    async def check_move(self, step: Move) -> None:
        """Check both ends of a move. A move to another disk needs room on that disk, and frees room on its own."""
        name = step.node or ""
        origin = await self.locate_writable(name, step.path)
        destination = await self.locate_writable(name, step.target)
        await self._require_free_target(step)
        if origin.device != destination.device:
            size = await self._size(name, step.path)
            self._reserve(name, destination, size)
            self._bytes_on_disk[self._host(name), origin.device] -= size

    async def _require_free_target(self, step: Move) -> None:
        """Refuse to move a store onto another one. The move would fail, and its rollback would swap the two."""
        name = step.node or ""
        target = self._path(name, step.target)
        is_store = isinstance(step.target, str) and target.endswith("/jetstream")
        is_vacated = (name, target) in self._vacated
        self._vacated.add((name, self._path(name, step.path)))
        if is_store and not is_vacated:
            entries = await shell_of_node(self._action_io, name).names(target)
            if any(map(is_account_key, entries)):
                raise RepairRefused(f"{target} on {name} contains another store. Move that one aside first")

    async def check_copy(self, step: CopyFiles) -> None:
        """Raise ``RepairRefused`` unless the target of a copy is writable, belongs to its node alone, and has room.

        A step copies either a whole directory, or only some entries of it (``members``).
        """
        if step.members:
            await self._check_copy_of_members(step)
        else:
            await self._check_copy_of_directory(step)

    async def _check_copy_of_members(self, step: CopyFiles) -> None:
        """Check a copy of some entries of a directory. They first arrive in a temporary directory inside the target."""
        target = self._path(step.to, step.target)
        destination = await self.locate_writable(step.to, f"{target}/{INCOMING}")
        size = await self._size_of_copy(step, target)
        self._reserve(step.to, destination, size)

    async def _check_copy_of_directory(self, step: CopyFiles) -> None:
        """Raise ``RepairRefused`` unless a whole directory fits at its target, which no other node may use."""
        source_node = step.node or ""
        target_node = step.to
        target = self._path(target_node, step.target)
        destination = await self.locate_writable(target_node, target)
        if source_node != target_node:
            # through links or mounts, the two nodes could have the same directory
            origin = await self._locate(source_node, step.path)
            self._claim(source_node, origin)
            self._claim(target_node, destination)

        size = await self._size_of_copy(step, target)
        # the copy first deletes what an interrupted copy has left behind, which frees room on the disk
        remains = (*remains_of(target + PARTIAL_SUFFIX), *remains_of(f"{target}/{INCOMING}{PARTIAL_SUFFIX}"))
        freed_bytes = await size_of(shell_of_node(self._action_io, target_node), *remains)
        self._bytes_on_disk[self._host(target_node), destination.device] -= freed_bytes
        # a node that gets a whole store also needs the storage that the streams in it have reserved
        is_whole_store = path_as_text(step.path).endswith("/jetstream")
        reserved_bytes = reserved_on(self._cluster.node(source_node)) if is_whole_store else 0
        self._reserve(target_node, destination, size, reserved_bytes)

    async def _size_of_copy(self, step: CopyFiles, target: str) -> int:
        """Return the bytes that a step will copy to the path ``target``.

        A node can get files back from a backup that an earlier step makes of that same path. The backup does not exist
        yet, so the files are measured at ``target``, where they still are.
        """
        source_node = step.node or ""
        comes_from_own_backup = isinstance(step.path, BackupLocation) and source_node == step.to
        measured_path = target if comes_from_own_backup else step.path
        return await self._size(source_node, measured_path, step.members)

    async def locate_writable(self, name: str, path: str | BackupLocation) -> PathLocation:
        """Return the place of a path on a node. Refuse one that cannot be replaced."""
        place = await self._locate(name, path)
        require_writable(place, name)
        return place

    async def _locate(self, name: str, path: str | BackupLocation) -> PathLocation:
        """Return the place of a path on a node. Refuse one behind a broken link, whose disk may not be mounted."""
        full_path = self._path(name, path)
        if (name, full_path) not in self._places:
            self._places[name, full_path] = await locate(shell_of_node(self._action_io, name), full_path)
        place = self._places[name, full_path]
        if place.broken_link:
            raise RepairRefused(
                f"{place.broken_link} on {name} is a link to a missing directory. Mount or create that directory"
            )
        return place

    def _claim(self, name: str, place: PathLocation) -> None:
        """Note that a node uses a directory. Refuse one that another node uses too."""
        user = self._users.setdefault((self._host(name), place.real_path), name)
        if user != name:
            raise RepairRefused(f"{user} and {name} both use {place.real_path}. Give each node its own directory")

    def _reserve(self, name: str, place: PathLocation, size: int, reserved_bytes: int = 0) -> None:
        """Count ``size`` new bytes against the free space of a ``place`` on the node ``name``, after the earlier steps.

        Raises ``RepairRefused`` if too little would remain for the node's server. ``reserved_bytes`` is the storage
        that the copied streams reserve.
        """
        disk = (self._host(name), place.device)
        self._bytes_of_node[name, place.device] += size
        node = self._cluster.node(name)
        config = node.nats_config.value if node is not None and isinstance(node.nats_config, Seen) else None
        versions = set(versions_in(self._cluster).values())
        common_version = versions.pop() if len(versions) == 1 else ""
        shortage = lack_of_room(
            size,
            free_bytes=place.free_bytes - self._bytes_on_disk[disk],
            store_bytes=self._bytes_of_node[name, place.device],
            config=config,
            version=common_version,
            reserved_bytes=reserved_bytes,
        )
        if shortage:
            raise RepairRefused(f"first make room for {place.real_path} on {name}: {shortage}")
        self._bytes_on_disk[disk] += size

    async def _size(self, name: str, path: str | BackupLocation, members: Sequence[str] = ()) -> int:
        """Return the bytes of a path on a node, or only of some ``members`` below it."""
        full_path = self._path(name, path)
        paths = [f"{full_path}/{member}" for member in members] or [full_path]
        return await size_of(shell_of_node(self._action_io, name), *paths)

    def _path(self, name: str, path: str | BackupLocation) -> str:
        return self._action_io.node(name).path(path_as_text(path, self._action_io.mark))

    def _host(self, name: str) -> str:
        return self._action_io.node(name).host
