"""The net under a risky start: keep the streams at risk, wait for the server's sweep, and compare.

It does not rely on a prediction of the loss. A restore point stays on its node until a comparison has found its data.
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

from symphony_doctor import polling
from symphony_doctor.changes.footprints import config_of, node_at, store_of
from symphony_doctor.changes.kept_streams import compare_point, logged_streams, store_beside
from symphony_doctor.changes.launches import Launches
from symphony_doctor.errors import NotDoneError
from symphony_doctor.formats.nats.raft_state import RaftStateError, parse_peers
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import repair_advice
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import reported_consumers
from symphony_doctor.model.restore_points import COMPARED_SUFFIX, POINT_PREFIX, RestorePoint
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.operations import restore_points
from symphony_doctor.operations.places import locate
from symphony_doctor.operations.processes import is_container
from symphony_doctor.operations.restore_points import StreamFiles, list_streams
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.safety import risky_start
from symphony_doctor.safety.copy_room import lack_of_room, reserved_on
from symphony_doctor.safety.node_store import StreamKey, meta_logs, will_be_clustered
from symphony_doctor.safety.risky_start import LastRun

_SWEEP_SECONDS: Final = timing.ORPHAN_SWEEP + 3.0
_LEADER_SECONDS: Final = 2 * timing.ELECTION
"""Seconds in which a started node must have a meta leader. Otherwise a later command compares its restore point."""

Remaining = Mapping[str, tuple[RestorePoint, ...]]
"""By node name, the restore points that stay: with lost streams, or without a comparison."""


class AtRisk(Struct, frozen=True):
    """The streams that a start endangers. ``obstacle`` is the reason why they cannot be kept, if there is one."""

    store: str = ""
    streams: Mapping[StreamKey, StreamFiles] = {}
    obstacle: str = ""
    is_kept_already: bool = False
    """``streams`` is empty only because an earlier restore point has them all"""

    @property
    def needs_point(self) -> bool:
        """Tell whether the start needs a restore point, be it a new or an earlier one."""
        return bool(self.streams) or self.is_kept_already


class _Pending(Struct):
    """The restore points of one node that await their comparison. Times are those of ``polling.now``."""

    shell: NodeShell
    paths: set[str]
    assigned: frozenset[StreamKey] = frozenset()
    """the streams that the meta group knew before the start"""
    sweep_began_at: float | None = None


class NetState:
    """The state of node starts, shared by all sessions of one command. The keys are node directories."""

    def __init__(self) -> None:
        self.last_runs: dict[str | None, LastRun] = {}
        self.stores: dict[str | None, str] = {}
        """the path of each store when it was last read"""
        self.unassigned: dict[str | None, frozenset[StreamKey]] = {}
        """from before a stop, because only a running server shows them in an encrypted store"""
        self.pending: dict[str | None, _Pending] = {}
        self.open_changes = 0
        """the number of nested changes; the outermost one compares the remaining restore points"""

    def note(self, cluster: Cluster) -> None:
        """Learn from a new state how each server runs, and since when it has a meta leader."""
        for node in cluster.nodes:
            if node.is_up or node.directory not in self.last_runs:
                self.last_runs[node.directory] = LastRun.of(node)
            if isinstance(node.store, Seen):
                self.stores[node.directory] = node.store.value.path
            pending = self.pending.get(node.directory)
            if pending and pending.sweep_began_at is None and risky_start.has_begun_sweep(cluster, node):
                pending.sweep_began_at = polling.now()

    def note_start(self, shell: NodeShell) -> None:
        """Begin the wait for the sweep of a node again."""
        if pending := self.pending.get(shell.place.place):
            pending.sweep_began_at = None


class StartRisks(Struct, frozen=True):
    """The examination of a node before its start. It only reads."""

    state: NetState

    async def find_store(self, shell: NodeShell, cluster: Cluster) -> str:
        """Return the path of a node's store, even if its last read failed; empty if it is unknown or unreachable."""
        node = node_at(cluster, shell)
        store = "" if node is None else store_of(shell, node)
        store = store or self.state.stores.get(shell.place.place, "")
        if store and is_container(shell) and not (node and node.is_up):
            try:
                await shell.exists(store)
            except NodeFailed:
                return ""  # this container has a shell only while it runs
        return store

    async def examine(
        self, shell: NodeShell, cluster: Cluster, *, is_changed: bool = False, changed_with: Collection[str] = ()
    ) -> AtRisk:
        """Return the streams to keep before the next start of a node. Raises ``NodeFailed``.

        With ``is_changed``, the command itself changes the node's store or name, whether or not that shows yet.
        ``changed_with`` are the nodes that it changes in the same step. Their replicas will not count at the start.
        """
        node = node_at(cluster, shell)
        store = await self.find_store(shell, cluster)
        # a server without a cluster deletes no stream
        if node is None or not store or not will_be_clustered(node, cluster):
            return AtRisk()
        last_run = self.state.last_runs[node.directory]
        unassigned = risky_start.without_known_assignment(cluster, node)
        if unassigned is None:
            unassigned = self.state.unassigned.get(node.directory, frozenset())
        self.state.unassigned[node.directory] = unassigned
        raft_folder = self.raft_folder(node, store)
        if not is_changed:
            is_changed = risky_start.starts_changed(node, last_run, await _stored_peers(shell, raft_folder))
        if not is_changed and not unassigned:
            return AtRisk(store)

        stored = await list_streams(shell, store, is_in_use=not node.is_down)
        endangered = stored.keys() if is_changed else stored.keys() & unassigned
        others = [other for other in cluster.nodes if other is not node and other.name not in changed_with]
        safe = self._whole_on(others, cluster, stored, set(await shell.names(raft_folder)))
        last_copies = endangered - safe
        kept = await _kept_already(shell, store, stored)
        streams = {key: stored[key] for key in last_copies - kept}
        if not streams:
            return AtRisk(store, is_kept_already=bool(last_copies))

        store_dir = await locate(shell, posixpath.dirname(store))
        # two mounts of one device share its free space
        shares_disk = (await locate(shell, store)).device == store_dir.device
        shortage = lack_of_room(
            sum(stream.copy_bytes for stream in streams.values()),
            free_bytes=store_dir.free_bytes,
            store_bytes=sum(stream.copy_bytes for stream in stored.values()) if shares_disk else 0,
            config=config_of(node) if shares_disk else None,
            version=last_run.version,
            reserved_bytes=reserved_on(node) if shares_disk else 0,
        )
        obstacle = f"Its start can delete {plural(len(streams), 'stream')}, and {shortage}" if shortage else ""
        return AtRisk(store, streams, obstacle)

    def raft_folder(self, node: Node, store: str) -> str:
        """Return the directory with the Raft logs that a node will start with."""
        config = config_of(node)
        last_used = self.state.last_runs[node.directory].system_account
        return f"{store}/{(config and configured_system_account(config)) or last_used or '$SYS'}/_js_"

    def _whole_on(
        self, nodes: Iterable[Node], cluster: Cluster, stored: Mapping[StreamKey, StreamFiles], raft_groups: set[str]
    ) -> set[StreamKey]:
        """Return the streams that some nodes have with all consumers. Nodes that await their sweep do not count."""
        others = [node for node in nodes if node.directory not in self.state.pending]
        served = {(consumer.account, consumer.stream, consumer.name) for consumer in reported_consumers(*others)}
        whole = set()
        for key in stored.keys() & risky_start.replicated_on(cluster, others, raft_groups):
            doubtful = stored[key].lasting_consumers - stored[key].replicated_consumers
            if all((key.account, key.name, consumer) in served for consumer in doubtful):
                whole.add(key)
        return whole


class SafetyNet(StartRisks, frozen=True):
    """The restore points of a change. ``observe`` reads the cluster again, and ``tell`` prints a line of progress."""

    launches: Launches
    observe: Callable[[], Awaitable[Cluster]]
    tell: Callable[[str], None]

    async def keep(self, shell: NodeShell, at_risk: AtRisk, cluster: Cluster) -> None:
        """Make a restore point on a stopped node, and take over those of earlier commands. Raises ``NodeFailed``."""
        if at_risk.streams:
            mark = f"{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-{secrets.token_hex(2)}"
            point = f"{posixpath.dirname(at_risk.store)}/{POINT_PREFIX}{mark}"
            self.tell(f"{shell.name}: keep a copy of {plural(len(at_risk.streams), 'stream')} for this start ...")
            await restore_points.keep(shell, at_risk.store, point, at_risk.streams)
        if pending := await self._take_over(shell, at_risk.store):
            # after an earlier risky start, a client can have created a stream again
            earlier = [other.assigned for other in self.state.pending.values() if other is not pending]
            assigned = risky_start.assigned_streams(cluster)
            node = node_at(cluster, shell)
            if node is not None and not meta_logs(cluster):
                # a diagnosis cannot read the volumes of a stopped pod, but its shell can
                assigned |= await logged_streams(shell, f"{self.raft_folder(node, at_risk.store)}/_meta_")
            pending.assigned = frozenset(assigned).intersection(*earlier)

    async def _take_over(self, shell: NodeShell, store: str) -> _Pending | None:
        """Note all restore points beside a store that await their comparison. Return ``None`` if there are none."""
        paths = await restore_points.uncompared_points(shell, store) if store else []
        if not paths:
            return None
        pending = self.state.pending.setdefault(shell.place.place, _Pending(shell, set()))
        pending.paths.update(paths)
        return pending

    async def settle(self, shells: Iterable[NodeShell] = ()) -> Remaining:
        """Wait for the sweeps, and compare the restore points of this command and those on the nodes of ``shells``.

        The streams that are still there leave their point. A point stays whole if its node gets no meta leader, or
        cannot be reached. A later call tries again.
        """
        if further := tuple(shells):
            cluster = await self.observe()
            for shell in further:
                if node := node_at(cluster, shell):
                    await self._take_over(shell, store_of(shell, node))
        if not self.state.pending:
            return {}
        await self._await_sweeps()
        cluster = await self.observe()
        remaining = {}
        for place, pending in tuple(self.state.pending.items()):
            if points := await self._compare(pending, cluster):
                remaining[pending.shell.name] = points
            if not pending.paths:
                del self.state.pending[place]
        return remaining

    async def _await_sweeps(self) -> None:
        """Wait until the sweep of each node with a restore point is over, unless it gets no meta leader."""
        async for attempt in polling.poll(_LEADER_SECONDS, every=1):
            cluster = await self.observe()
            alive = {node.directory for node in cluster.nodes if not node.is_down} | await self.launches.running()
            waiting = {place for place, pending in self.state.pending.items() if pending.sweep_began_at is None}
            if waiting.isdisjoint(alive) or len(alive) < cluster.majority:
                break
            if any(node.loading for node in cluster.nodes):
                attempt.extend(_LEADER_SECONDS)
        beginnings = [pending.sweep_began_at for pending in self.state.pending.values()]
        ends = [began_at + _SWEEP_SECONDS for began_at in beginnings if began_at is not None]
        seconds = max(ends, default=0.0) - polling.now()
        if seconds > 0:
            self.tell(f"Waiting {seconds:.0f} s, to see whether the started server keeps all its streams ...")
            await asyncio.sleep(seconds)

    async def _compare(self, pending: _Pending, cluster: Cluster) -> tuple[RestorePoint, ...]:
        """Compare the restore points of a node if its sweep is over, and return those that stay."""
        shell = pending.shell
        node = node_at(cluster, shell)
        began_at = pending.sweep_began_at
        is_swept = began_at is not None and polling.now() > began_at + timing.ORPHAN_SWEEP
        points = []
        if node is not None and node.is_up and is_swept:
            try:
                for path in sorted(pending.paths):
                    streams = await compare_point(shell, path, cluster, node, pending.assigned)
                    await restore_points.conclude(shell, store_beside(path), path, streams)
                    pending.paths.remove(path)
                    if lost := tuple(stream for stream in streams if stream.is_lost):
                        points.append(RestorePoint(path + COMPARED_SUFFIX, lost))
            except NodeFailed as error:
                self.tell(str(error))
        return (*points, *(RestorePoint(path, None) for path in sorted(pending.paths)))

    @asynccontextmanager
    async def spread(self) -> AsyncIterator[None]:
        """Compare the restore points at the end of the outermost block. Raises ``NotDoneError`` for lost data.

        After a failure or an interrupt, nothing is awaited, and the points are only named.
        """
        is_outermost = not self.state.open_changes
        self.state.open_changes += 1
        try:
            yield
            if is_outermost and (losses := describe_losses(await self.settle())):
                raise NotDoneError(losses)
        finally:
            self.state.open_changes -= 1
            if is_outermost:
                for pending in self.state.pending.values():
                    self.tell(f"{pending.shell.name}: kept, and not compared yet: {', '.join(sorted(pending.paths))}")


def describe_losses(remaining: Remaining) -> str:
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


async def _stored_peers(shell: NodeShell, raft_folder: str) -> tuple[str, ...]:
    """Return the peers of the meta group that a node will start with; none if it will begin a new one."""
    try:
        _, peers = parse_peers(await shell.read(f"{raft_folder}/_meta_/peers.idx") or b"")
    except RaftStateError:
        return ()
    return peers


async def _kept_already(shell: NodeShell, store: str, stored: Mapping[StreamKey, StreamFiles]) -> set[StreamKey]:
    """Return the streams that have not changed since an interrupted command copied them."""
    unchanged: set[StreamKey] = set()
    for point in await restore_points.uncompared_points(shell, store):
        kept = await list_streams(shell, point)
        for key in kept.keys() & stored.keys():
            if kept[key].files == stored[key].files and not kept[key].has_hard_links:
                unchanged.add(key)
    return unchanged
