"""The data that only some nodes hold. It is lost when they restart, or when empty nodes replace them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from functools import cached_property
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Assignment, Stream, StreamState
from symphony_doctor.model.lookup import hangs, reported_consumers, reported_streams
from symphony_doctor.model.mirroring import Origins, Refill, is_system_view
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.replica_sync import ReplicaSync
from symphony_doctor.model.retention import consumer_replicas
from symphony_doctor.model.stateful_sets import has_never_had_quorum
from symphony_doctor.safety.node_store import StreamKey, assignments_in, held_streams, meta_logs
from symphony_doctor.safety.prediction import PossibleLoss, PredictedLoss, Prediction

_MAX_REPLICAS_WITHOUT_FAILOVER: Final = 2
"""A Raft group of up to this size loses its quorum when one replica stops."""


class LostContent(StrEnum):
    """The kind of data that is lost."""

    STREAM = "stream"
    """the messages of a stream on disk"""
    MEMORY_STREAM = "memory stream"
    """the messages of a stream in memory"""
    MIRROR = "mirror"
    """those messages of a mirror that its origin does not have"""
    CONSUMER = "consumer"
    """the position of a durable consumer: it delivers acknowledged messages again"""
    UNSEEN = "unseen"
    """whatever is in the memory of a server that hangs, if no meta log shows what that is"""


class OnlyCopy(Struct, frozen=True, order=True):
    """A stream, or the position of its ``consumer``, that no other node has. ``account`` is a public key."""

    content: LostContent
    account: str
    stream: str
    consumer: str = ""
    may_survive: bool = False
    """a minority of its replicas keeps running, and can win the next election"""

    @property
    def name(self) -> str:
        """Return ``STREAM`` or ``STREAM > CONSUMER``. Tenants choose both names."""
        return f"{self.stream} > {self.consumer}" if self.consumer else self.stream

    @property
    def words(self) -> str:
        """Describe the lost data, as the object of a sentence."""
        description = {
            LostContent.STREAM: f"the messages of stream {self.name}",
            LostContent.MEMORY_STREAM: f"the messages of memory stream {self.name}",
            LostContent.MIRROR: f"the messages of mirror {self.name} that its origin no longer has",
            LostContent.CONSUMER: f"the position of consumer {self.name}",
            LostContent.UNSEEN: "any data that is only in the memory of a hung server, which the doctor cannot see",
        }[self.content]
        return f"{description} (unless a running replica keeps them)" if self.may_survive else description


class PlacedConsumer(Struct, frozen=True, order=True):
    """A durable consumer, with its replicas on ``peers`` by id."""

    stream: StreamKey
    name: str
    peers: frozenset[str]
    is_in_memory: bool
    has_durable_name: bool = True


def lost_with(cluster: Cluster, operation: Operation, names: Iterable[str]) -> tuple[OnlyCopy | PossibleLoss, ...]:
    """Return the data that is lost if nodes stop or restart together, or are removed or replaced by empty ones.

    Certain losses come first, then possible ones. Only an empty result means that nothing is lost. For faults that make
    a start delete data, see ``Prediction.forecast``.
    """
    return DataPlacement(cluster).lost_with(operation, names)


def _has_empty_memory(node: Node) -> bool:
    """Tell whether a running server cannot have got any message or position since its start."""
    has_messages = any(state.messages for state in reported_streams(node) if not state.config.is_file)
    return has_never_had_quorum(node) and not has_messages


def _can_be_outvoted(state_by_server: Mapping[str, StreamState]) -> bool:
    """Tell whether a leaderless stream in memory could elect an empty replica once its absent replica is replaced.

    For example, node1 has the messages, node2 has restarted and is empty, and node3 does not report. Removing node3
    gives the stream a second empty replica. The two empty ones can then elect each other, and outvote node1.
    """
    if any(state.leader == server for server, state in state_by_server.items()):
        return False  # it has a leader
    states = state_by_server.values()
    replicas = max(state.config.num_replicas for state in states)
    has_absent_replica = len(states) < replicas
    has_empty_replica = any(state.last_sequence == 0 for state in states)
    replicas_with_messages = sum(state.messages > 0 for state in states)
    are_messages_on_minority = 0 < replicas_with_messages <= replicas // 2
    return has_absent_replica and has_empty_replica and are_messages_on_minority


class DataPlacement:
    """The placement of a cluster's streams and consumers, cached for repeated queries."""

    def __init__(self, cluster: Cluster, prediction: Prediction | None = None) -> None:
        """Prepare to find the data that only some nodes hold. Pass an existing ``prediction`` to share its caches."""
        self._cluster = cluster
        self._prediction = prediction or Prediction(cluster)
        self.origins = Origins(cluster)
        """finds the streams that mirrors copy from"""
        self.sync = ReplicaSync(cluster)
        """finds the replicas of a stream that are in sync"""
        self._losses_by_stopped_nodes: dict[frozenset[str], tuple[OnlyCopy | PossibleLoss, ...]] = {}
        """a cache of the data in memory that is lost, by the names of the nodes that are down together"""

    def lost_with(self, operation: Operation, names: Iterable[str]) -> tuple[OnlyCopy | PossibleLoss, ...]:
        """Return the data that an operation on the named nodes loses: certain losses first, then possible ones.

        A removal or a replacement loses their disks too, a stop or a restart only their memory, and a start nothing.
        """
        unique_names = tuple(dict.fromkeys(names))
        if operation in {Operation.REMOVE, Operation.REPLACE}:
            return _certain_losses_first(self._lost_with_disks(operation, unique_names))
        if operation is Operation.START:
            return ()
        targets = [node for node in self._cluster.nodes if node.name in unique_names]
        return _certain_losses_first(self._lost_by_stopping(targets))

    def _lost_by_stopping(self, targets: list[Node]) -> list[OnlyCopy | PossibleLoss]:
        """Return the data in memory that is lost, or may be, if these nodes stop.

        The memory of a node that is down is gone already, unless its server only hangs.
        """
        risks: list[OnlyCopy | PossibleLoss] = []
        with_data_in_memory = [node for node in targets if not node.is_down and not _has_empty_memory(node)]
        if with_data_in_memory:
            risks.extend(self._lost_with_memory(with_data_in_memory))
        hung = [node for node in targets if hangs(node)]
        if hung:
            risks.extend(self._lost_with_hung_servers(hung))
        return risks

    def lost_in_turn(self, steps: Iterable[tuple[Operation, str]]) -> tuple[OnlyCopy | PossibleLoss, ...]:
        """Return the data in memory that is lost when nodes are stopped, started and restarted in this order.

        Each step is an operation and the name of its node.
        """
        risks: list[OnlyCopy | PossibleLoss] = []
        for names in _sets_down_together(steps):
            if names not in self._losses_by_stopped_nodes:
                self._losses_by_stopped_nodes[names] = self.lost_with(Operation.STOP, sorted(names))
            risks.extend(self._losses_by_stopped_nodes[names])
        return _certain_losses_first(risks)

    def outvoted_streams(self) -> Iterator[OnlyCopy]:
        """Yield the streams in memory whose messages would be outvoted by empty replicas if a peer were removed."""
        for key, state_by_server in self._reported_memory_streams().items():
            if _can_be_outvoted(state_by_server):
                yield OnlyCopy(LostContent.MEMORY_STREAM, key.account, key.name)

    def _reported_memory_streams(self) -> dict[StreamKey, dict[str, StreamState]]:
        """Return the state of each stream in memory by the server that reports it, except views of system buckets."""
        states: dict[StreamKey, dict[str, StreamState]] = {}
        for node in self._cluster.nodes:
            for state in reported_streams(node):
                if not state.config.is_file and not is_system_view(state.config.mirror or "", state.config.storage):
                    state_by_server = states.setdefault(StreamKey(state.account, state.config.name), {})
                    state_by_server[node.peer_name] = state
        return states

    def _lost_with_memory(self, nodes: list[Node]) -> Iterator[OnlyCopy | PossibleLoss]:
        """Yield the streams and consumer positions in memory that are lost, or may be, if these nodes stop together.

        A stream is lost if no replica that stays up is in sync, and a position if no replica stays up at all. Last come
        the streams that no server reports, and a possible loss for each node whose data is not fully known. A possible
        loss must name a node; that of a stream names the first of the ``nodes``.
        """
        stopping_peers = frozenset(peer_id(node.peer_name) for node in nodes)
        for stream, replica_peers in self._memory_streams:
            if replica_peers.isdisjoint(stopping_peers):
                continue
            staying = replica_peers - stopping_peers
            staying_in_sync = staying - self._peers_behind(stream, staying, nodes)
            if not staying_in_sync:
                yield from self._lost_messages(stream, stopping_peers, nodes[0].name)
        yield from self._unreported_memory_streams(stopping_peers)
        yield from self._lost_positions_in_memory(stopping_peers)
        for node in nodes:
            yield from self._possible_loss_of_unknown_data(node.name)

    def _lost_positions_in_memory(self, stopping_peers: frozenset[str]) -> Iterator[OnlyCopy]:
        """Yield the position of each consumer in memory that is on a stopping peer, and on no peer that stays up."""
        for consumer in self.consumers:
            is_affected = consumer.is_in_memory and not consumer.peers.isdisjoint(stopping_peers)
            if is_affected and consumer.peers.issubset(stopping_peers | self._peers_down):
                yield _lost_position(consumer)

    def _lost_with_hung_servers(self, nodes: list[Node]) -> Iterator[OnlyCopy]:
        """Yield the streams and consumer positions in the memory of hung servers that their restart can lose.

        A stream is safe only if a running server is seen to lead it. Otherwise the running replicas may lack
        acknowledged messages, and the restarted ones, which are empty, can elect one of them.
        """
        hung_peers = frozenset(self._peer_ids[node.name] for node in nodes)
        for assignment in self._memory_assignments():
            running_peers = set(assignment.peers) - self._peers_down
            is_on_hung_server = not hung_peers.isdisjoint(assignment.peers)
            has_running_majority = len(running_peers) > assignment.replicas // 2
            stream = self._cluster.stream(assignment.account, assignment.stream)
            leader = stream.state.leader if stream and stream.state else None
            has_running_leader = bool(leader and peer_id(leader) in running_peers)
            if is_on_hung_server and not (has_running_majority and has_running_leader):
                for copy in _lost_assignment(assignment):
                    yield replace(copy, may_survive=bool(running_peers))
        yield from self._positions_only_in_hung_memory(hung_peers)
        if not meta_logs(self._cluster):
            # a running server does not report the streams of which it has no replica
            yield OnlyCopy(LostContent.UNSEEN, "", "")

    def _positions_only_in_hung_memory(self, hung_peers: frozenset[str]) -> Iterator[OnlyCopy]:
        """Yield the position of each consumer in memory that is on a hung peer, and whose peers are all down."""
        for consumer in self.consumers:
            is_in_hung_memory = consumer.is_in_memory and not consumer.peers.isdisjoint(hung_peers)
            if is_in_hung_memory and consumer.peers.issubset(self._peers_down):
                yield _lost_position(consumer)

    def _memory_assignments(self) -> Iterator[Assignment]:
        """Yield the streams in memory with the peers that may have them.

        They come from the meta group's log. For a stream that is not in the log and has too few running replicas, an
        assignment is made up from the running servers and all nodes that are down.
        """
        for assignment in self._logged_assignments.values():
            if assignment.storage != "file":
                yield assignment
        for stream, replica_peers in self._memory_streams:
            config = stream.config
            is_logged = StreamKey(stream.account, stream.name) in self._logged_assignments
            if not is_logged and len(replica_peers) < config.num_replicas:
                # any node that is down can have one of the other replicas
                peers = tuple(replica_peers | self._peers_down)
                is_mirror = config.mirror is not None
                yield Assignment(
                    stream.account, stream.name, config.num_replicas, config.storage, peers, is_mirror=is_mirror
                )

    def _unreported_memory_streams(self, lost_peers: frozenset[str]) -> Iterator[OnlyCopy]:
        """Yield the loss of the memory streams that are known only from the meta group's log.

        One is lost if all its replicas are on stopping peers, ``lost_peers``, whose servers did not report their
        streams.
        """
        unqueried_peers = lost_peers - self._reporting_peers
        for key, assignment in self._logged_assignments.items():
            if assignment.storage == "file" or self._cluster.stream(key.account, key.name) is not None:
                continue
            if assignment.peers and unqueried_peers.issuperset(assignment.peers):
                yield from _lost_assignment(assignment)

    def _peers_behind(self, stream: Stream, staying: frozenset[str], stopping: list[Node]) -> frozenset[str]:
        """Return the ids of the peers that lack messages of a stream, before the nodes ``stopping`` stop.

        Empty without an earlier sample, since a busy stream lags in any single one. Also empty if no leader reports the
        replicas, or if no peer with a copy is ``staying`` up, so that the answer does not matter.
        """
        if not staying or isinstance(self._cluster.earlier, Missing):
            return frozenset()
        group = self.sync.group(stream, {node.peer_name for node in stopping})
        if group is None:
            return frozenset()
        return frozenset(peer_id(shortfall.server) for shortfall in group.behind)

    def _lost_with_disks(self, operation: Operation, names: tuple[str, ...]) -> Iterator[OnlyCopy | PossibleLoss]:
        """Yield the streams and consumer positions that are lost, or may be, if these nodes are removed or replaced."""
        lost_peers = frozenset(map(self._prediction.peer, names))
        yield from self._predicted_stream_losses(operation, names)
        yield from self._streams_only_on(lost_peers, names)
        if operation is Operation.REMOVE:
            # new, empty replicas take the place of the removed ones, and can outvote those that remain
            yield from self.outvoted_streams()
            yield from self._streams_mostly_on(lost_peers)
        for consumer in self.consumers:
            if consumer.peers <= lost_peers:
                yield _lost_position(consumer)
        for name in names:
            if possible_losses := tuple(self._possible_loss_of_unknown_data(name)):
                yield from possible_losses
                # the node's data is not fully known, but its stream directories can still prove some losses
                yield from self._streams_only_in_directories(name, names)

    def _predicted_stream_losses(self, operation: Operation, names: tuple[str, ...]) -> Iterator[OnlyCopy]:
        """Yield the streams whose loss is certain according to the prediction for an operation on these nodes."""
        for risk in self._prediction.forecast(operation, names).risks:
            if isinstance(risk, PredictedLoss):
                for key in risk.streams:
                    yield OnlyCopy(LostContent.STREAM, key.account, key.name)

    def _streams_mostly_on(self, lost_peers: frozenset[str]) -> Iterator[OnlyCopy]:
        """Yield the streams that keep only a minority of their replicas, while the meta group keeps its quorum.

        A minority can lack acknowledged messages, and the new, empty replicas can outvote it.
        """
        keeps_meta_quorum = len(self._reporting_peers - lost_peers) > len(lost_peers)
        if not keeps_meta_quorum:
            return
        for assignment in self._logged_assignments.values():
            lost_count = len(lost_peers.intersection(assignment.peers))
            remaining_count = len(assignment.peers) - lost_count
            if 0 < remaining_count < lost_count:
                yield from (replace(copy, may_survive=True) for copy in _lost_assignment(assignment))

    def _streams_only_on(self, lost_peers: frozenset[str], names: tuple[str, ...]) -> Iterator[OnlyCopy | PossibleLoss]:
        """Yield the loss of each stream whose replicas are all on ``lost_peers``, the ids of the nodes ``names``.

        The meta group's log decides for the streams that no server reports.
        """
        for key, assignment in self._logged_assignments.items():
            stream = self._cluster.stream(key.account, key.name)
            is_reported = stream is not None and stream.state is not None
            if not is_reported and assignment.peers and lost_peers.issuperset(assignment.peers):
                yield from _lost_assignment(assignment)
        for stream in self._cluster.streams:
            if stream.state is not None and self._replica_peers(stream) <= lost_peers:
                yield from self._lost_messages(stream, lost_peers, names[0])

    def _lost_messages(
        self, stream: Stream, lost_peers: frozenset[str], node: str
    ) -> Iterator[OnlyCopy | PossibleLoss]:
        """Yield the loss that results if all copies of a stream are gone with ``lost_peers``.

        A mirror loses nothing if its origin survives and can refill it completely. If that is unknown, the result is a
        possible loss, which is attributed to ``node``.
        """
        # an empty stream counts only on a standalone server, which also loses its definition
        is_empty = stream.state is not None and not stream.state.messages
        if is_empty and self._cluster.size > 1:
            return
        if stream.config.mirror is None:
            content = LostContent.STREAM if stream.config.is_file else LostContent.MEMORY_STREAM
            yield OnlyCopy(content, stream.account, stream.name)
            return
        refill = self.origins.refill(stream)
        if refill is Refill.UNKNOWN:
            yield unknown_origin(stream, node)
        elif refill is Refill.PARTIAL or self._loses_origin(stream, lost_peers):
            yield OnlyCopy(LostContent.MIRROR, stream.account, stream.name)

    def _loses_origin(self, mirror: Stream, lost_peers: frozenset[str]) -> bool:
        """Tell whether the origin of a mirror is lost too, because only the memory of these peers has it.

        A user's mirror of a system bucket does not count, because Symphony creates it again.
        """
        if is_system_view(mirror.config.mirror or "", mirror.config.storage):
            return False
        return any(
            not origin.config.is_file and self._replica_peers(origin) <= lost_peers
            for origin in self.origins.of(mirror)
        )

    def _streams_only_in_directories(self, name: str, lost_nodes: tuple[str, ...]) -> Iterator[OnlyCopy]:
        """Yield the streams on the disk of the node ``name`` that no node outside ``lost_nodes`` has.

        Nothing is yielded if the streams of a remaining node are unknown. This compares only directories, so it works
        for an encrypted store too.
        """
        node = self._cluster.node(name)
        if node is None:
            return
        remaining = [other for other in self._cluster.nodes if other.name not in lost_nodes]
        if not all(map(_are_streams_known, remaining)):
            return
        held_elsewhere: set[StreamKey] = set()
        for other in remaining:
            held_elsewhere.update(held_streams(other))
        for key in held_streams(node) - held_elsewhere:
            yield OnlyCopy(LostContent.STREAM, key.account, key.name)

    def _possible_loss_of_unknown_data(self, name: str) -> Iterator[PossibleLoss]:
        """Yield a possible loss if the streams and consumers of the named node are not all known.

        If its server reports, that report must be complete. Otherwise an up-to-date meta log must have been read.
        """
        node = self._cluster.node(name)
        if node is not None and isinstance(node.jetstream, Seen):
            gap_in_report = node.jetstream.lacking or node.jetstream.value.consumers_lacking
            if gap_in_report is not None:
                yield PossibleLoss(name, gap_in_report)
        elif not self._prediction.is_complete or not meta_logs(self._cluster):
            question = f"whether {name} has the only copy of a stream or a consumer"
            yield PossibleLoss(name, Missing.of(Reason.UNKNOWN, detail=question))

    @cached_property
    def consumers(self) -> tuple[PlacedConsumer, ...]:
        """The durable consumers with one or two replicas, from their servers or else from the meta group's log."""
        by_stream_and_name: dict[tuple[StreamKey, str], PlacedConsumer] = {}
        unreported = [
            consumer
            for consumer in self._logged_consumers()
            if len(consumer.peers) <= _MAX_REPLICAS_WITHOUT_FAILOVER
            and self._reporting_peers.isdisjoint(consumer.peers)
        ]
        # the report of a server comes later, and so replaces the entry from the log
        for consumer in (*unreported, *self._reported_consumers()):
            by_stream_and_name[consumer.stream, consumer.name] = consumer
        return tuple(by_stream_and_name[key] for key in sorted(by_stream_and_name))

    @cached_property
    def offline_consumers(self) -> dict[PlacedConsumer, frozenset[str]]:
        """The durable consumers that lack a majority of their replicas, each with the ids of its absent peers.

        A peer is absent if it is down or stale. No server may be left to report such a consumer, so they come from the
        meta group's log. Those of a stream that lacks its own majority are omitted.
        """
        absent = self._peers_down | {peer.peer_id for peer in quorum_of(self._cluster).removed}
        if not absent:
            return {}
        unavailable_streams = set(self._prediction.unavailable_without(absent))
        return {
            consumer: consumer.peers & absent
            for consumer in self._logged_consumers()
            if 2 * len(consumer.peers & absent) >= len(consumer.peers) and consumer.stream not in unavailable_streams
        }

    def _logged_consumers(self) -> Iterator[PlacedConsumer]:
        """Yield the durable consumers in the meta log that have one or two replicas, or fewer than their stream."""
        for key, assignment in self._logged_assignments.items():
            for consumer in assignment.narrow_consumers:
                yield PlacedConsumer(
                    stream=key,
                    name=consumer.name,
                    peers=frozenset(consumer.peers),
                    is_in_memory=consumer.is_in_memory or assignment.storage != "file",
                )

    def _reported_consumers(self) -> Iterator[PlacedConsumer]:
        """Yield the durable consumers with one or two replicas that the servers report, each with its peers.

        Such a consumer loses its quorum when one of its peers stops. A consumer of an unknown stream is skipped.
        """
        for node in self._cluster.nodes:
            for consumer in reported_consumers(node):
                if not consumer.is_durable:
                    continue
                stream = self._cluster.stream(consumer.account, consumer.stream)
                if stream is None:
                    continue
                # not the count of its followers: a server that has just started reports none
                if consumer_replicas(consumer, stream.config) <= _MAX_REPLICAS_WITHOUT_FAILOVER:
                    yield PlacedConsumer(
                        stream=StreamKey(consumer.account, consumer.stream),
                        name=consumer.name,
                        peers=frozenset(peer_id(server) for server in (node.peer_name, *consumer.followers)),
                        is_in_memory=consumer.is_in_memory or not stream.config.is_file,
                        has_durable_name=consumer.has_durable_name,
                    )

    @cached_property
    def _memory_streams(self) -> tuple[tuple[Stream, frozenset[str]], ...]:
        """The streams in memory, each with the peers that have a copy of it."""
        return tuple(
            (stream, self._replica_peers(stream)) for stream in self._cluster.streams if not stream.config.is_file
        )

    def _replica_peers(self, stream: Stream) -> frozenset[str]:
        """Return the ids of the peers with a copy of a stream. A copy in memory counts only while its server runs.

        These are the nodes that list the stream or are assigned to it, and the reported followers that are not offline.
        """
        state = stream.state
        peers = {self._peer_ids[name] for name in stream.listed_by | stream.assigned}
        if state is not None:
            peers.update(replica.peer or peer_id(replica.name) for replica in state.replicas if not replica.offline)
        return frozenset(peers if stream.config.is_file else peers - self._peers_down)

    @cached_property
    def _peer_ids(self) -> Mapping[str, str]:
        """The Raft peer id of each node, by node name."""
        return {node.name: peer_id(node.peer_name) for node in self._cluster.nodes}

    @cached_property
    def _peers_down(self) -> frozenset[str]:
        return frozenset(self._peer_ids[node.name] for node in self._cluster.nodes if node.is_down)

    @cached_property
    def _reporting_peers(self) -> frozenset[str]:
        """The peer ids of the nodes whose servers have reported their streams."""
        return frozenset(self._peer_ids[node.name] for node in self._cluster.nodes if isinstance(node.jetstream, Seen))

    @cached_property
    def _logged_assignments(self) -> Mapping[StreamKey, Assignment]:
        """The streams in the newest log of the meta group that could be read."""
        metas = [meta for _, meta in meta_logs(self._cluster)]
        if not metas:
            return {}
        newest = max(metas, key=lambda meta: meta.index)
        return assignments_in(newest)


def unknown_origin(mirror: Stream, node: str) -> PossibleLoss:
    """Return the possible loss of a mirror on ``node``, if the stream that it copies could not be compared with it."""
    question = f"whether the origin of mirror {mirror.name} still has all its messages"
    return PossibleLoss(node, Missing.of(Reason.UNKNOWN, detail=question))


def _sets_down_together(steps: Iterable[tuple[Operation, str]]) -> list[frozenset[str]]:
    """Return the sets of nodes that are down at the same time, at each stop or restart of some steps; each set once.

    Each step is an operation and the name of its node. A stopped node stays down until it is started, restarted or
    replaced.
    """
    stopped: set[str] = set()
    node_sets = []
    for operation, name in steps:
        if operation in {Operation.STOP, Operation.RESTART}:
            node_sets.append(frozenset(stopped | {name}))
        if operation is Operation.STOP:
            stopped.add(name)
        elif operation is not Operation.REMOVE:
            stopped.discard(name)
    return list(dict.fromkeys(node_sets))


def _certain_losses_first(risks: Iterable[OnlyCopy | PossibleLoss]) -> tuple[OnlyCopy | PossibleLoss, ...]:
    """Return each risk once: first the certain losses, sorted, and then the possible ones."""
    unique_risks = dict.fromkeys(risks)
    certain = sorted(risk for risk in unique_risks if isinstance(risk, OnlyCopy))
    possible = [risk for risk in unique_risks if isinstance(risk, PossibleLoss)]
    return (*certain, *possible)


def _lost_assignment(assignment: Assignment) -> Iterator[OnlyCopy]:
    """Yield the loss of a stream that is known only from the meta group's log.

    A user's mirror of a system bucket is not a loss, because Symphony creates it again.
    """
    if not assignment.is_mirror:
        content = LostContent.STREAM if assignment.storage == "file" else LostContent.MEMORY_STREAM
        yield OnlyCopy(content, assignment.account, assignment.stream)
    elif not is_system_view(assignment.stream, assignment.storage):
        yield OnlyCopy(LostContent.MIRROR, assignment.account, assignment.stream)


def _lost_position(consumer: PlacedConsumer) -> OnlyCopy:
    return OnlyCopy(LostContent.CONSUMER, consumer.stream.account, consumer.stream.name, consumer.name)


def _are_streams_known(node: Node) -> bool:
    """Tell whether all streams of a node are known, from its server's report or from its disk."""
    return isinstance(node.jetstream, Seen) or _are_all_directories_listed(node)


def _are_all_directories_listed(node: Node) -> bool:
    return isinstance(node.stream_directories, Seen) and node.stream_directories.lacking is None
