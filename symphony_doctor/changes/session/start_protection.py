"""The protection of a risky start: copy the streams at risk, wait for the server's orphan cleanup, and compare.

In its orphan cleanup, a started server deletes the streams that the meta group does not assign to it. The protection
does not rely on a prediction of the loss. A restore point stays on its node until a comparison has found its data.
"""

from __future__ import annotations

import asyncio
import posixpath
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.nodes import restore_points
from symphony_doctor.changes.nodes.places import locate
from symphony_doctor.changes.nodes.processes import is_container
from symphony_doctor.changes.nodes.restore_points import StreamFiles, list_streams
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.launches import Launches
from symphony_doctor.changes.session.restore_point_comparison import compare_point, logged_streams, store_beside
from symphony_doctor.changes.session.server_resources import config_of, node_at, store_of
from symphony_doctor.common import polling
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.formats.nats.raft_state import RaftStateError, parse_peers
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.restore_points import COMPARED_SUFFIX, POINT_PREFIX, RestorePoint
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.safety import risky_start
from symphony_doctor.safety.copy_room import lack_of_room, reserved_on
from symphony_doctor.safety.node_store import StreamKey, meta_logs, will_be_clustered
from symphony_doctor.safety.risky_start import LastRun

_ORPHAN_CLEANUP_SECONDS: Final = timing.ORPHAN_CLEANUP + 3.0
_LEADER_SECONDS: Final = 2 * timing.ELECTION
"""Seconds in which a started node must have a meta leader. Otherwise a later command compares its restore point."""

RemainingPoints = Mapping[str, tuple[RestorePoint, ...]]
"""By node name, the restore points that stay: with lost streams, or without a comparison."""


class StreamsAtRisk(Struct, frozen=True):
    """The streams that a start endangers. ``refusal`` is why no restore point can be made; empty if one can."""

    store: str = ""
    streams: Mapping[StreamKey, StreamFiles] = {}
    refusal: str = ""
    is_in_earlier_point: bool = False
    """``streams`` is empty only because an earlier restore point has them all"""

    @property
    def needs_restore_point(self) -> bool:
        """Tell whether the start needs a restore point, be it a new or an earlier one."""
        return bool(self.streams) or self.is_in_earlier_point


class _PendingPoints(Struct):
    """The restore points of one node that await their comparison. Times are those of ``polling.now``."""

    shell: NodeShell
    paths: set[str]
    assigned: frozenset[StreamKey] = frozenset()
    """the streams that the meta group knew before the start"""
    cleanup_timer_began_at: float | None = None
    """when the server's timer for its orphan cleanup began, which needs a meta leader; ``None`` before that"""


class StartProtectionState:
    """The state of node starts, shared by all sessions of one command. The keys are node directories."""

    def __init__(self) -> None:
        """Begin without any knowledge of the nodes."""
        self.last_runs: dict[str | None, LastRun] = {}
        """how each server runs, or ran last"""
        self.stores: dict[str | None, str] = {}
        """the path of each store when it was last read"""
        self.unassigned: dict[str | None, frozenset[StreamKey]] = {}
        """the unassigned streams from before a stop, because only a running server shows them in an encrypted store"""
        self.pending: dict[str | None, _PendingPoints] = {}
        self.open_changes = 0
        """the number of nested changes; the outermost one compares the remaining restore points"""

    def note(self, cluster: Cluster) -> None:
        """Learn from a new snapshot how each server runs, and whether the timer of its orphan cleanup has begun."""
        for node in cluster.nodes:
            if node.is_up or node.directory not in self.last_runs:
                self.last_runs[node.directory] = LastRun.of(node)
            if isinstance(node.store, Seen):
                self.stores[node.directory] = node.store.value.path
            pending = self.pending.get(node.directory)
            if pending and pending.cleanup_timer_began_at is None and risky_start.has_begun_orphan_timer(cluster, node):
                pending.cleanup_timer_began_at = polling.now()

    def note_start(self, shell: NodeShell) -> None:
        """Note that a node starts again, so that the wait for its orphan cleanup begins anew."""
        if pending := self.pending.get(shell.place.place):
            pending.cleanup_timer_began_at = None


class StartRisks(Struct, frozen=True):
    """The examination of a node before its start. It only reads."""

    state: StartProtectionState

    async def find_store(self, shell: NodeShell, cluster: Cluster) -> str:
        """Return the path of a node's store, even if its last read failed; empty if it is unknown or unreachable."""
        node = node_at(cluster, shell)
        store = "" if node is None else store_of(shell, node)
        store = store or self.state.stores.get(shell.place.place, "")
        is_up = node is not None and node.is_up
        if store and is_container(shell) and not is_up:
            try:
                await shell.exists(store)
            except NodeFailed:
                return ""  # this container has a shell only while it runs
        return store

    async def examine(
        self, shell: NodeShell, cluster: Cluster, *, is_changed: bool = False, changed_with: Collection[str] = ()
    ) -> StreamsAtRisk:
        """Return the streams that need a restore point before the next start of a node. Raises ``NodeFailed``.

        A started server deletes the streams that the meta group does not assign to it. With another name, identity or
        store than before, that can be all of them. Streams that other nodes or an earlier restore point have are
        omitted.

        With ``is_changed``, the command itself changes the node's store or name, whether or not that shows yet.
        ``changed_with`` are the nodes that it changes in the same step. Their replicas will not count at the start.
        """
        node = node_at(cluster, shell)
        store = await self.find_store(shell, cluster)
        # a server without a cluster deletes no stream
        if node is None or not store or not will_be_clustered(node, cluster):
            return StreamsAtRisk()
        last_run = self.state.last_runs[node.directory]
        unassigned = self._unassigned_streams(node, cluster)
        raft_folder = self.raft_folder(node, store)
        may_delete_all = is_changed or await _starts_changed(shell, node, last_run, raft_folder)
        if not may_delete_all and not unassigned:
            return StreamsAtRisk(store)

        stored = await list_streams(shell, store, is_in_use=not node.is_down)
        endangered = stored.keys() if may_delete_all else stored.keys() & unassigned
        other_nodes = _unchanged_peers(cluster, node, changed_with)
        raft_groups = set(await shell.names(raft_folder))
        # a stream that the other nodes have completely needs no copy
        last_replicas = endangered - self._complete_on_nodes(other_nodes, cluster, stored, raft_groups)
        return await self._plan_restore_point(shell, node, store, stored, last_replicas, version=last_run.version)

    @staticmethod
    async def _plan_restore_point(
        shell: NodeShell,
        node: Node,
        store: str,
        stored: dict[StreamKey, StreamFiles],
        last_replicas: set[StreamKey],
        *,
        version: str,
    ) -> StreamsAtRisk:
        """Return the streams to copy into a new restore point, with a refusal if the disk has no room for them.

        ``stored`` are all streams in the node's ``store``. ``last_replicas`` are those that the start can delete and
        that no other node has. A stream that an earlier restore point has in its present state needs no new copy.
        ``version`` is that of the node's server.
        """
        in_earlier_points = await _unchanged_in_restore_points(shell, store, stored)
        to_copy = {key: stored[key] for key in last_replicas - in_earlier_points}
        if not to_copy:
            return StreamsAtRisk(store, is_in_earlier_point=bool(last_replicas))

        shortage = await lack_of_room_for_copy(shell, node, store, to_copy, stored=stored, version=version)
        refusal = f"Its start can delete {plural(len(to_copy), 'stream')}, and {shortage}" if shortage else ""
        return StreamsAtRisk(store, to_copy, refusal)

    def _unassigned_streams(self, node: Node, cluster: Cluster) -> frozenset[StreamKey]:
        """Return and remember the streams on a node that no meta log has. Without evidence, use the last result."""
        unassigned = risky_start.without_known_assignment(cluster, node)
        if unassigned is None:
            unassigned = self.state.unassigned.get(node.directory, frozenset())
        self.state.unassigned[node.directory] = unassigned
        return unassigned

    def raft_folder(self, node: Node, store: str) -> str:
        """Return the directory with the Raft logs that a node will start with."""
        config = config_of(node)
        last_account = self.state.last_runs[node.directory].system_account
        configured_account = configured_system_account(config) if config else None
        system_account = configured_account or last_account or "$SYS"
        return f"{store}/{system_account}/_js_"

    def _complete_on_nodes(
        self, nodes: Iterable[Node], cluster: Cluster, stored: Mapping[StreamKey, StreamFiles], raft_groups: set[str]
    ) -> set[StreamKey]:
        """Return those of a node's ``stored`` streams that the other ``nodes`` have too, with all their consumers.

        ``raft_groups`` are the groups in the store of the examined node. A node whose own restore point is not compared
        yet does not count, because its server may still delete streams.
        """
        reliable_nodes = [node for node in nodes if node.directory not in self.state.pending]
        consumers = reported_consumers(*reliable_nodes)
        served_consumers = {(consumer.account, consumer.stream, consumer.name) for consumer in consumers}
        complete_streams = set()
        # A stream counts if a majority of its replicas runs on those nodes. Its replicated consumers are then safe too,
        # but each consumer with one replica must be served by one of those nodes
        for key in stored.keys() & risky_start.replicated_on(cluster, reliable_nodes, raft_groups):
            unreplicated_consumers = stored[key].persistent_consumers - stored[key].replicated_consumers
            if all((key.account, key.name, name) in served_consumers for name in unreplicated_consumers):
                complete_streams.add(key)
        return complete_streams


class StartProtection(StartRisks, frozen=True):
    """The restore points of a change. ``observe`` reads the cluster again, and ``notify`` prints a line of progress."""

    launches: Launches
    observe: Callable[[], Awaitable[Cluster]]
    notify: Callable[[str], None]

    async def keep(self, shell: NodeShell, at_risk: StreamsAtRisk, cluster: Cluster) -> None:
        """Before a node starts, copy the streams that its server may delete to a restore point. Raises ``NodeFailed``.

        Then mark all restore points of the node as pending, including those of earlier commands. After the start,
        they are compared with the store to find lost streams. That comparison must tell a loss from a deletion by a
        client. So record in ``pending.assigned`` which streams the meta group knows before the start.
        """
        if at_risk.streams:
            timestamp = time.strftime("%Y%m%d-%H%M%S", time.gmtime())
            point = f"{posixpath.dirname(at_risk.store)}/{POINT_PREFIX}{timestamp}-{secrets.token_hex(2)}"
            self.notify(f"{shell.name}: keep a copy of {plural(len(at_risk.streams), 'stream')} for this start ...")
            await restore_points.keep(shell, at_risk.store, point, at_risk.streams)
        pending = await self._take_over(shell, at_risk.store)
        if pending is None:
            return  # the node has no restore point to compare

        assigned_at_other_starts = [other.assigned for other in self.state.pending.values() if other is not pending]
        assigned = risky_start.assigned_streams(cluster)
        node = node_at(cluster, shell)
        if node is not None and not meta_logs(cluster):
            # a diagnosis cannot read the volumes of a stopped pod, but its shell can
            meta_folder = f"{self.raft_folder(node, at_risk.store)}/_meta_"
            assigned |= await logged_streams(shell, meta_folder)
        # Keep only the streams that the meta group also knew when the other pending nodes started. Any other name can
        # belong to a new stream that a client has created since then
        pending.assigned = frozenset(assigned).intersection(*assigned_at_other_starts)

    async def _take_over(self, shell: NodeShell, store: str) -> _PendingPoints | None:
        """Note all restore points beside a store that await their comparison. Return ``None`` if there are none."""
        paths = await restore_points.uncompared_points(shell, store) if store else []
        if not paths:
            return None
        pending = self.state.pending.setdefault(shell.place.place, _PendingPoints(shell, set()))
        pending.paths.update(paths)
        return pending

    async def settle(self, shells: Iterable[NodeShell] = ()) -> RemainingPoints:
        """Wait for the orphan cleanup of the started servers, and compare their restore points with their stores.

        These are the restore points of this command, and all others on the nodes of ``shells``. A stream that the store
        still has is removed from its point. A point stays whole if its node gets no meta leader, or cannot be reached;
        a later call tries again. Return the points that stay, by node name.
        """
        if further_shells := tuple(shells):
            cluster = await self.observe()
            for shell in further_shells:
                if node := node_at(cluster, shell):
                    # add the restore points that earlier commands have left on this node to the pending ones
                    await self._take_over(shell, store_of(shell, node))
        if not self.state.pending:
            return {}
        await self._await_orphan_cleanups()
        cluster = await self.observe()
        points_by_node = {}
        for directory, pending in tuple(self.state.pending.items()):
            if remaining_points := await self._compare(pending, cluster):
                points_by_node[pending.shell.name] = remaining_points
            is_all_compared = not pending.paths
            if is_all_compared:
                del self.state.pending[directory]
        return points_by_node

    async def _await_orphan_cleanups(self) -> None:
        """Wait until each server with a restore point has done its orphan cleanup, in which it deletes unknown streams.

        The cleanup follows a fixed time after the server has got a meta leader. So first wait for that leader, unless
        none can come, and then for the latest of these timers.
        """
        async for attempt in polling.poll(_LEADER_SECONDS, every=1):
            cluster = await self.observe()
            if not await self._is_meta_leader_awaited(cluster):
                break
            # a server that is still loading its streams gets more time
            if any(node.loading for node in cluster.nodes):
                attempt.extend(_LEADER_SECONDS)

        seconds = self._seconds_until_last_cleanup()
        if seconds > 0:
            self.notify(f"Waiting {seconds:.0f} s, to see whether the started server keeps all its streams ...")
            await asyncio.sleep(seconds)

    async def _is_meta_leader_awaited(self, cluster: Cluster) -> bool:
        """Tell whether a running server with a restore point lacks a meta leader, and a majority runs to elect one."""
        running_directories = {node.directory for node in cluster.nodes if not node.is_down}
        running_directories |= await self.launches.running()
        # a server's cleanup timer begins when it gets a meta leader
        leaderless_directories = {
            directory for directory, pending in self.state.pending.items() if pending.cleanup_timer_began_at is None
        }
        can_elect_leader = len(running_directories) >= cluster.majority
        return can_elect_leader and not leaderless_directories.isdisjoint(running_directories)

    def _seconds_until_last_cleanup(self) -> float:
        """Return the time until all orphan cleanups whose timer has begun are over. It is not positive if they are."""
        timer_starts = [pending.cleanup_timer_began_at for pending in self.state.pending.values()]
        cleanup_ends = [began_at + _ORPHAN_CLEANUP_SECONDS for began_at in timer_starts if began_at is not None]
        return max(cleanup_ends, default=0.0) - polling.now()

    async def _compare(self, pending: _PendingPoints, cluster: Cluster) -> tuple[RestorePoint, ...]:
        """Compare the restore points of one node with its store, and reduce each to the streams that were lost.

        This needs a running server whose orphan cleanup is over. Return the points that stay: first those with lost
        streams, then those that were not compared. Only the latter remain in ``pending``.
        """
        node = node_at(cluster, pending.shell)
        timer_began_at = pending.cleanup_timer_began_at
        is_cleanup_over = timer_began_at is not None and polling.now() > timer_began_at + timing.ORPHAN_CLEANUP
        points_with_losses = []
        if node is not None and node.is_up and is_cleanup_over:
            points_with_losses = await self._reduce_to_lost_streams(pending, cluster, node)
        uncompared_points = [RestorePoint(path, streams=None) for path in sorted(pending.paths)]
        return (*points_with_losses, *uncompared_points)

    async def _reduce_to_lost_streams(
        self, pending: _PendingPoints, cluster: Cluster, node: Node
    ) -> list[RestorePoint]:
        """Compare each pending restore point with the node's store, and return the points that have lost streams.

        A compared point keeps only its lost streams, and is removed from ``pending``. If a command fails on the node,
        print the error and leave the remaining points pending.
        """
        shell = pending.shell
        points_with_losses = []
        try:
            for path in sorted(pending.paths):
                streams = await compare_point(shell, path, cluster, node, pending.assigned)
                await restore_points.conclude(shell, store_beside(path), path, streams)
                pending.paths.remove(path)
                lost_streams = tuple(stream for stream in streams if stream.is_lost)
                if lost_streams:
                    points_with_losses.append(RestorePoint(path + COMPARED_SUFFIX, lost_streams))
        except NodeFailed as error:
            self.notify(str(error))
        return points_with_losses

    @asynccontextmanager
    async def comparing_at_end(self) -> AsyncIterator[None]:
        """Run a block that may start nodes, and compare the restore points with the stores at its end.

        Blocks can be nested, and only the outermost one compares. Raises ``NotDoneError`` if a server has deleted data.
        After a failure or an interrupt, nothing is compared. The paths of all uncompared points are printed.
        """
        is_outermost = not self.state.open_changes
        self.state.open_changes += 1
        try:
            yield
            if is_outermost:
                remaining_points = await self.settle()
                if losses := describe_losses(remaining_points):
                    raise NotDoneError(losses)
        finally:
            self.state.open_changes -= 1
            if is_outermost:
                for pending in self.state.pending.values():
                    self.notify(f"{pending.shell.name}: kept, and not compared yet: {', '.join(sorted(pending.paths))}")


def describe_losses(remaining: RemainingPoints) -> str:
    """Return the message for the streams of which servers have deleted data; empty if they have deleted none."""
    nodes = []
    streams: list[str] = []
    for name, points in remaining.items():
        for point in points:
            if point.streams:
                nodes.append(name)
                streams.extend(stream.name for stream in point.streams)
    if not nodes:
        return ""
    deletion = f"{join_names(dict.fromkeys(nodes))} deleted data of {first_few(dict.fromkeys(streams), 3)}"
    return f"{deletion} after the start. The doctor has kept a copy. {repair_advice()}"


async def lack_of_room_for_copy(
    shell: NodeShell,
    node: Node,
    store: str,
    to_copy: Mapping[StreamKey, StreamFiles],
    *,
    stored: Mapping[StreamKey, StreamFiles],
    version: str,
) -> str:
    """Return why the disk has too little room for a second copy of the streams ``to_copy``; empty if it fits.

    The copy is beside the ``store``. If both are on one device, enough room must also remain for the node's
    server, which has the NATS ``version`` and all the ``stored`` streams.
    """
    parent_location = await locate(shell, posixpath.dirname(store))
    store_location = await locate(shell, store)
    # two mounts of one device share its free space
    shares_disk = store_location.device == parent_location.device
    return lack_of_room(
        sum(stream.copy_bytes for stream in to_copy.values()),
        free_bytes=parent_location.free_bytes,
        store_bytes=sum(stream.copy_bytes for stream in stored.values()) if shares_disk else 0,
        config=config_of(node) if shares_disk else None,
        version=version,
        reserved_bytes=reserved_on(node) if shares_disk else 0,
    )


def _unchanged_peers(cluster: Cluster, node: Node, changed_names: Collection[str]) -> list[Node]:
    """Return the other nodes of the cluster, without those that a command changes together with ``node``."""
    return [other for other in cluster.nodes if other is not node and other.name not in changed_names]


async def _starts_changed(shell: NodeShell, node: Node, last_run: LastRun, raft_folder: str) -> bool:
    """Tell whether a node will start with another name, identity or store than in its last run."""
    stored_peers = await _stored_peers(shell, raft_folder)
    return risky_start.starts_changed(node, last_run, stored_peers)


async def _stored_peers(shell: NodeShell, raft_folder: str) -> tuple[str, ...]:
    """Return the peers of the meta group that a node will start with; none if it will begin a new one."""
    try:
        _, peers = parse_peers(await shell.read(f"{raft_folder}/_meta_/peers.idx") or b"")
    except RaftStateError:
        return ()
    return peers


async def _unchanged_in_restore_points(
    shell: NodeShell, store: str, stored: Mapping[StreamKey, StreamFiles]
) -> set[StreamKey]:
    """Return the streams that have not changed since an interrupted command copied them."""
    unchanged: set[StreamKey] = set()
    for point in await restore_points.uncompared_points(shell, store):
        in_point = await list_streams(shell, point)
        for key in in_point.keys() & stored.keys():
            if in_point[key].files == stored[key].files and not in_point[key].has_hard_links:
                unchanged.add(key)
    return unchanged
