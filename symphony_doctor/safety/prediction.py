"""The effect of each node's next start, restart or removal on the data. A pure function of the ``Cluster``.

Checks, remedies and repairs consult it before they recommend or apply a step. It models this server behavior:

- 30 s after a start with a leader a server deletes every stream that the meta group does not know
  (jetstream_cluster.go, checkForOrphans).
- The meta group lives in the directory of the system account. Without it a server starts a new, empty meta group.
- Servers with empty stores count toward the quorum. A majority of them elects a leader that knows no stream.
- A replica is bound to the name of its server (events.go, getHash). A renamed server deletes its copies.
- The leader of a stream decides. A copy that is cut off or empty can become the leader (raft.go, campaign).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.jetstream import Position, UnusedStore, unlisted_accounts
from symphony_doctor.model.lookup import leader_views
from symphony_doctor.model.quorum import absent_members, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.next_start import separating_settings
from symphony_doctor.safety.node_store import (
    YOUNG,
    StreamKey,
    has_vanished_store,
    held_by,
    held_streams,
    is_elsewhere,
    is_no_peer,
    is_renamed,
    meta_store,
    stopped_beside_vanished,
    store_change,
    stream_directories,
    unused_stores,
    will_be_clustered,
)
from symphony_doctor.safety.whole_copies import WholeCopies


class Danger(StrEnum):
    """Reason why a step destroys data."""

    UNASSIGNED = "unknown streams"
    """the meta group does not know the streams: the server deletes them"""
    EMPTY_MAJORITY = "empty nodes"
    """nodes with empty stores outvote those with data"""
    LAST_COPY = "only copy"
    """no other node has a whole copy"""
    STORE_CHANGE = "other store"
    """the server starts with another store"""
    STORE_GONE = "store gone"
    """the store of the running server has vanished: it starts empty, and votes like a node with data"""
    RENAME = "other name"
    """the server starts under another name, and deletes its copies"""
    FILES_GONE = "files gone"
    """the server leads streams whose files are gone; after the start, an empty copy may become the leader"""
    OTHER_HISTORY = "other messages"
    """the server leads diverged streams, or has their only complete copy; after the start, another copy may lead"""
    SEPARATION = "other cluster"
    """the server starts with settings that separate it from the cluster; that alone loses no stream"""


class Loss(Struct, frozen=True):
    """Streams that a step on ``node`` destroys or makes unreachable, and why."""

    node: str
    danger: Danger
    streams: tuple[StreamKey, ...]


class PossibleLoss(Struct, frozen=True):
    """A loss on ``node`` that cannot be excluded, with the evidence that is ``missing``."""

    node: str
    missing: Missing


class Forecast(Struct, frozen=True):
    """The predicted ``losses`` of a step. ``unknown`` is the evidence that is missing to exclude further ones.

    Use ``risks``, which includes both. Empty ``losses`` prove nothing unless ``unknown`` is empty too.
    """

    losses: tuple[Loss, ...] = ()
    unknown: tuple[tuple[str, Missing], ...] = ()

    @property
    def risks(self) -> tuple[Loss | PossibleLoss, ...]:
        """Return the known losses, then those that cannot be excluded."""
        return (*self.losses, *(PossibleLoss(node, missing) for node, missing in self.unknown))

    @property
    def is_safe(self) -> bool:
        """Tell whether it is known that the step destroys nothing."""
        return not self.risks


class Prediction(WholeCopies):
    """A prediction of how steps affect the data of a cluster. Each value is computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._forecasts: dict[tuple[Operation, tuple[str, ...]], Forecast] = {}

    def forecast(self, operation: Operation, nodes: Iterable[str]) -> Forecast:
        """Return the losses that an operation on some nodes would cause. ``nodes`` are names or peer ids."""
        # cached: thousands of findings can have the same step, and a forecast reads all streams
        step = (operation, tuple(dict.fromkeys(nodes)))
        if step not in self._forecasts:
            self._forecasts[step] = self._forecast(*step)
        return self._forecasts[step]

    def _forecast(self, operation: Operation, every: tuple[str, ...]) -> Forecast:
        losses: list[Loss] = []
        unknown: list[tuple[str, Missing]] = []
        if operation in {Operation.START, Operation.RESTART}:
            for name in every:
                losses += self._start_losses(name)
        if operation is Operation.START and not self._has_leader:
            for name in (each for each in every if each in self.empty_majority):
                losses.append(Loss(name, Danger.EMPTY_MAJORITY, tuple(sorted(held_by(self._cluster, *self.holders)))))
            unknown += self._unknown_majority(every)
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            last = self.last_copies(every)
            losses += (
                Loss(name, Danger.LAST_COPY, mine)
                for name in every
                if (mine := tuple(key for key in last if self.peer(name) in self.copies[key]))
            )
            if not self.is_complete:
                unknown += (
                    (name, Missing.of(Reason.UNKNOWN, detail=f"whether {name} has the only copy of a stream"))
                    for name in every
                    if not self._is_answering(name)
                )
        return Forecast(tuple(losses), tuple(unknown))

    def obstacle(self, *, needs_quorum: bool, repairs_identity: bool = False) -> str:
        """Return the reason why a change would now fail or reach only some nodes; an empty string if none.

        Set ``needs_quorum`` for a change of streams or peers.
        """
        differing = "" if repairs_identity else self._differing_identity
        if differing:
            return f"{differing} differ between the nodes. Repair the identity first"
        size = self._cluster.size
        majority = self._cluster.majority
        running = sum(node.is_up for node in self._cluster.nodes) - len(absent_members(self._cluster))
        if needs_quorum and running < majority:
            return f"the quorum is lost or unknown: {running} of {size} nodes are known to be up and connected"
        if needs_quorum and running == majority and running < size:
            return f"the quorum is at risk: {running} of {size} nodes are up and connected, the minimum for a quorum"
        return ""

    @cached_property
    def _differing_identity(self) -> str:
        nodes = self._cluster.nodes
        if len({frozenset(node.operator.value.keys) for node in nodes if isinstance(node.operator, Seen)}) > 1:
            return "operators"
        if len({node.system_account.value for node in nodes if isinstance(node.system_account, Seen)}) > 1:
            return "system accounts"
        preloads = {
            frozenset(
                (entry.account, entry.token.digest if isinstance(entry.token, Token) else entry.token.detail)
                for entry in node.preload.value
            )
            for node in nodes
            if isinstance(node.preload, Seen)
        }
        return "preloaded accounts" if len(preloads) > 1 else ""

    def affected(self, operation: Operation, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams that a step on some nodes affects, even if it loses no data.

        A removal or a replacement affects all streams with a copy on these nodes. Any other step affects the streams
        that are unavailable without them.
        """
        if operation not in {Operation.REMOVE, Operation.REPLACE}:
            # beside a vanished store, the replicas of a busy stream that count as whole change with each sample
            is_unsteady = any(map(has_vanished_store, self._cluster.nodes))
            return self.unavailable_without(names) if is_unsteady else self.last_copies(names)
        gone = {self.peer(name) for name in names}
        return tuple(sorted(key for key, copies in self.copies.items() if copies & gone))

    def _start_losses(self, name: str) -> Iterator[Loss]:
        if name in self.unassigned:
            yield Loss(name, Danger.UNASSIGNED, self.unassigned[name])
        if name in self.store_changes:
            yield Loss(name, Danger.STORE_CHANGE, ())
        if self.renamed.get(name):
            yield Loss(name, Danger.RENAME, self.renamed[name])
        if name in self.emptied and name not in self.empty_majority:
            yield Loss(name, Danger.LAST_COPY, self.emptied[name])
        node = self._cluster.node(name)
        if (node is not None and has_vanished_store(node)) or name in stopped_beside_vanished(self._cluster):
            yield Loss(name, Danger.STORE_GONE, ())
        elif name in self.files_gone:
            yield Loss(name, Danger.FILES_GONE, self.files_gone[name])
        contested = tuple(
            StreamKey(vote.stream.account, vote.stream.name)
            for vote in self._votes
            if name == vote.leader or [name] == [copy.node for copy in vote.kept]
        )
        if contested:
            yield Loss(name, Danger.OTHER_HISTORY, contested)
        if name in self.separated:
            yield Loss(name, Danger.SEPARATION, ())

    @cached_property
    def separated(self) -> frozenset[str]:
        """Nodes that leave the cluster at their next start."""
        return frozenset(node.name for node in self._cluster.nodes if separating_settings(self._cluster, node))

    @cached_property
    def empty_majority(self) -> tuple[str, ...]:
        """The nodes with empty stores, if they are a majority while others hold data and no meta leader exists."""
        empty = tuple(node.name for node in self._cluster.nodes if self._is_empty(node))
        if len(empty) < self._cluster.majority or self._has_leader or not self.holders:
            return ()
        return empty

    @cached_property
    def holders(self) -> tuple[str, ...]:
        """Nodes whose stores hold streams that a meta group knows."""
        return tuple(
            node.name
            for node in self._cluster.nodes
            if isinstance(meta := meta_store(node), Seen)
            and not meta.value.is_new
            and (meta.value.assignments or held_streams(node))
        )

    @cached_property
    def store_changes(self) -> Mapping[str, tuple[str, str]]:
        """Nodes that will start with another store than the one with their streams: (in use, configured)."""
        found = {node.name: store_change(node) for node in self._cluster.nodes}
        return {name: change for name, change in found.items() if change is not None}

    @cached_property
    def unused(self) -> Mapping[str, tuple[UnusedStore, tuple[StreamKey, ...]]]:
        """Each node's largest unused store, with its streams that exist nowhere else or only with fewer messages."""
        found: dict[str, tuple[UnusedStore, tuple[StreamKey, ...]]] = {}
        stores = {node.name: (*unused_stores(node), *self._configured_and_unused(node)) for node in self._cluster.nodes}
        if not any(stores.values()):
            return found
        last = {
            StreamKey(stream.account, stream.name): stream.state.last_sequence
            for stream in self._cluster.streams
            if stream.state is not None
        }
        held = {key for node in self._cluster.nodes for key in held_streams(node)} | last.keys()
        for node in self._cluster.nodes:
            for store in stores[node.name]:
                lost = tuple(
                    sorted(
                        key
                        for each in store.streams
                        if (key := StreamKey(each.account, each.stream)) not in held
                        or each.last_sequence > last.get(key, each.last_sequence)
                    )
                )
                if lost and len(lost) > len(found.get(node.name, (store, ()))[1]):
                    found[node.name] = store, lost
        return found

    def _configured_and_unused(self, node: Node) -> Iterator[UnusedStore]:
        """Yield the store in nats.config if the running server uses another directory."""
        if isinstance(node.store, Seen) and is_elsewhere(node):
            streams = sorted(key for key in stream_directories(node) if not self._is_unknown_account(key.account))
            yield UnusedStore(node.store.value.path, tuple(Position(key.account, key.name, -1, 0.0) for key in streams))

    @cached_property
    def renamed(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Nodes whose server starts under another name, with the streams that have no whole copy elsewhere."""
        renamed = {node.name for node in self._cluster.nodes if is_renamed(node)}
        last = self.last_copies(renamed) if renamed else ()
        elsewhere = {name: self._held_by_namesake(name) for name in sorted(renamed)}
        found = {
            name: tuple(key for key in last if self.peer(name) in self.copies[key] and key not in held)
            for name, held in elsewhere.items()
        }
        # a node that is known only by its address may be any peer
        is_certain = all(isinstance(node.server_name, Seen) for node in self._cluster.nodes)
        for node in self._cluster.nodes if is_certain else ():
            if not node.is_up and node.name not in renamed:
                strange = self._held_for_another(node)
                if strange:
                    found[node.name] = strange
        return {name: streams for name, streams in found.items() if streams}

    def _held_by_namesake(self, name: str) -> frozenset[StreamKey]:
        """Return the streams on the disks of other nodes whose server runs under the same name."""
        others = (node for node in self._cluster.nodes if node.name != name and self.peer(node.name) == self.peer(name))
        return frozenset(key for node in others if not is_renamed(node) for key in held_streams(node))

    def _held_for_another(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the streams on a node's disk that are assigned only to stale peers, as after a rename of the node."""
        held = held_streams(node)
        return tuple(
            sorted(
                key
                for key, each in (self.assignments or {}).items()
                if key in held and each.peers and not any(peer in self._peers for peer in each.peers)
            )
        )

    @cached_property
    def files_gone(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams that a running server leads and whose directory is gone: their next leader may have no messages."""
        found: dict[str, tuple[StreamKey, ...]] = {}
        for node in self._cluster.nodes:
            if not isinstance(node.jetstream, Seen) or not isinstance(node.stream_directories, Seen):
                continue
            if store_change(node) is not None:
                continue  # the directories are those of another store
            name = node.peer_name
            there = {StreamKey(each.account, each.name) for each in node.stream_directories.value}
            unlisted = unlisted_accounts(node.stream_directories)
            gone = tuple(
                sorted(
                    key
                    for each in node.jetstream.value.streams
                    if each.config.is_file
                    and each.account not in unlisted
                    and each.leader == name
                    and self._cluster.observed_at - each.created_at > YOUNG
                    and (key := StreamKey(each.account, each.config.name)) not in there
                )
            )
            if gone:
                found[node.name] = gone
        return found

    @cached_property
    def is_whole(self) -> bool:
        """Tell whether every copy is reachable: all nodes run under their names, and the nodes are the only peers."""
        quorum = quorum_of(self._cluster)
        return (
            self._all_answer
            # just after an election no server lists the peers, so only their number reveals a stale one
            and quorum.size <= len(quorum.members)
            and not quorum.removed
            and not any(node.is_down or is_renamed(node) or is_no_peer(node) for node in self._cluster.nodes)
        )

    @cached_property
    def emptied(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """The nodes that are down and lost their disk, with the streams that only they had. These come back empty."""
        found: dict[str, list[StreamKey]] = {}
        for key, each in (self.assignments or {}).items():
            nodes = [self._peers[peer] for peer in each.peers if peer in self._peers]
            if key in self.copies and not self.copies[key] and nodes and all(node.is_down for node in nodes):
                for node in nodes:
                    found.setdefault(node.name, []).append(key)
        return {name: tuple(sorted(streams)) for name, streams in found.items()}

    def is_restarting(self, name: str, seconds: float) -> bool:
        """Tell whether a node went down less than ``seconds`` ago, and its disk still has streams.

        The time comes from the end of the node's log, else from its last contact with the meta leader.
        """
        node = self._cluster.node(name)
        if node is None or not isinstance(node.stream_directories, Seen) or not held_streams(node):
            return False
        ended = max((log.last_at or 0.0 for log in node.log.value), default=0.0) if isinstance(node.log, Seen) else 0.0
        if ended:
            return self._cluster.observed_at - ended < seconds
        replicas = (each for view in leader_views(self._cluster) for each in view.replicas)
        unreachable = (each.active for each in replicas if self.peer(name) in {each.peer, peer_id(each.name)})
        return max(unreachable, default=0.0) < seconds

    def _is_empty(self, node: Node) -> bool:
        """Tell whether a clustered node has a store without streams and without meta group state."""
        if not will_be_clustered(node, self._cluster):
            return False
        meta = meta_store(node)
        is_new = meta.is_absence if isinstance(meta, Missing) else meta.value.is_new
        return is_new and not held_streams(node)

    def _unknown_majority(self, starting: Iterable[str]) -> Iterator[tuple[str, Missing]]:
        """Yield the starting nodes whose stores may be empty, if empty nodes could be a majority."""
        stores = {node.name: meta_store(node) for node in self._cluster.nodes}
        unknown = {
            name: meta
            for name, meta in stores.items()
            if isinstance(meta, Missing) and not meta.is_absence and not self._is_answering(name)
        }
        empty = sum(isinstance(meta, Missing) and meta.is_absence for meta in stores.values())
        if empty + len(unknown) >= self._cluster.majority:
            yield from ((name, unknown[name]) for name in starting if name in unknown)
