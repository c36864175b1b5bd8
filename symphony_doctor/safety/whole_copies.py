"""The nodes that have a complete replica of each stream, and the replicas that differ."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Final

from msgspec import Struct

from symphony_doctor.model.copies import ClusterReplicas, ReplicaChoice
from symphony_doctor.model.copy_comparison import (
    PERSISTENT_RELATIONS,
    ReplicaComparison,
    ReplicaNumbers,
    ReplicaRelation,
    replica_numbers_of,
)
from symphony_doctor.model.copy_samples import ReplicaSamples
from symphony_doctor.model.jetstream import Replica, Stream
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import led_state
from symphony_doctor.safety.assignments import Assignments
from symphony_doctor.safety.node_store import (
    NEW_STREAM_SECONDS,
    StreamKey,
    are_stored_streams_known,
    held_streams,
)

_REPLICAS_IN_PAIR: Final = 2
"""The number of replicas at which an election needs all of them."""


class _ReplicaAhead(Struct, frozen=True):
    """A replica that has more messages than its leader. With ``is_certain``, that is known to last."""

    node: str
    stream: StreamKey
    is_certain: bool


class WholeCopies(Assignments):
    """The part of a ``Prediction`` that compares the copies of streams."""

    @cached_property
    def outvoted(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By node name, the replicated streams whose messages on that node the other replicas may overrule at a start.

        Either the stream has no leader and the node has its only copy, or the node has messages that the leader lacks.
        """
        at_risk: list[tuple[str, StreamKey]] = []
        for stream in self._cluster.streams:
            if led_state(stream) is not None:
                continue
            if node_name := self._node_with_only_replica(stream):
                at_risk.append((node_name, StreamKey(stream.account, stream.name)))
        at_risk.extend((replica.node, replica.stream) for replica in self._replicas_ahead if replica.is_certain)
        return {name: tuple(sorted(streams)) for name, streams in by_key(at_risk).items()}

    @cached_property
    def maybe_outvoted(self) -> tuple[StreamKey, ...]:
        """Streams of which a replica has new messages that the leader did not report. A second sample decides."""
        return tuple(sorted({replica.stream for replica in self._replicas_ahead if not replica.is_certain}))

    @cached_property
    def _replicas_ahead(self) -> tuple[_ReplicaAhead, ...]:
        """The replicas of all streams that have more messages than their leader."""
        replicas: list[_ReplicaAhead] = []
        for stream in self._cluster.streams:
            replicas.extend(self._ahead_of_leader(stream))
        return tuple(replicas)

    def _ahead_of_leader(self, stream: Stream) -> Iterator[_ReplicaAhead]:
        """Yield the replicas of a stream that are not current, and yet have more messages than their leader.

        While clients write, a replica can seem to be ahead only because it was read after its leader. So it is
        certainly ahead only if it has stopped growing. It is omitted if two samples show that it still grows.
        """
        servers_not_current = {replica.name for replica in _replicas_not_current(stream)}
        if not servers_not_current:
            return
        for comparison, leader, follower in self._follower_comparisons(stream):
            server = self._samples.server_names[follower.node]
            if server not in servers_not_current or not self._has_extra_messages(comparison, follower, leader):
                continue
            earlier_sample = comparison.earlier(follower)
            has_stopped_growing = self._has_stopped_growing(follower, earlier_sample)
            if has_stopped_growing or earlier_sample is None:
                key = StreamKey(stream.account, stream.name)
                yield _ReplicaAhead(follower.node, key, is_certain=has_stopped_growing)

    @staticmethod
    def _has_extra_messages(comparison: ReplicaComparison, follower: ReplicaNumbers, leader: ReplicaNumbers) -> bool:
        """Tell whether a follower has a higher last sequence and more messages than its leader.

        Messages that have only just arrived do not count (``SAME``). Neither do those of a replica with another
        history (``DIVERGED``), because that is reported separately.
        """
        has_more = follower.last > leader.last and (follower.messages or 0) > (leader.messages or 0)
        return has_more and comparison.relation(leader, follower) not in {
            ReplicaRelation.SAME,
            ReplicaRelation.DIVERGED,
        }

    def _has_stopped_growing(self, replica: ReplicaNumbers, earlier_sample: ReplicaNumbers | None) -> bool:
        """Tell whether a replica has had no message recently, or none since an earlier sample of it."""
        is_unchanged = earlier_sample is not None and earlier_sample.last == replica.last
        return replica.last_at < self._samples.quiet_since or is_unchanged

    @cached_property
    def diverged(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By server name, the streams whose replica there has diverged permanently from the replicas to keep."""
        streams_by_server: dict[str, list[StreamKey]] = {}
        for choice in self._replica_choices:
            diverged_replicas = choice.odd
            for replica in diverged_replicas:
                server = self._samples.server_names[replica.node]
                streams_by_server.setdefault(server, []).append(StreamKey(choice.stream.account, choice.stream.name))
        return {server: tuple(streams) for server, streams in streams_by_server.items()}

    @cached_property
    def _replica_choices(self) -> tuple[ReplicaChoice, ...]:
        """For each stream whose replicas differ permanently, the choice of which of them to keep."""
        return ClusterReplicas(self._cluster).votes

    def contents(self, account: str, stream: str) -> Mapping[str, tuple[int, int]]:
        """Return the number of messages and the last sequence of a stream on each server."""
        states = self._samples.by_server(account, stream)
        return {name: (state.messages, state.last_sequence) for name, state in states.items()}

    def _node_with_only_replica(self, stream: Stream) -> str | None:
        """Return the only node that still has the files of a leaderless, replicated stream.

        The empty replicas on the other nodes can outvote that node. Return ``None`` if other nodes have or may have the
        files, or if there is another explanation for the missing leader.
        """
        if stream.leaders or not stream.config.is_file or stream.config.num_replicas == 1:
            return None
        if self._is_missing_leader_explained(stream):
            return None
        if not all(map(are_stored_streams_known, self._cluster.nodes)):
            return None
        key = StreamKey(stream.account, stream.name)
        replica_nodes = [name for name, streams in self._streams_by_node.items() if key in streams]
        return replica_nodes[0] if len(replica_nodes) == 1 else None

    def _is_missing_leader_explained(self, stream: Stream) -> bool:
        """Tell whether a stream may lack a leader for another reason than empty replicas.

        It may be too new to have one, or the meta group may have no leader either. A stream with two replicas needs
        both for an election, so any node that is down explains it; and neither replica can outvote the other.
        """
        is_new = stream.state is None or self._cluster.observed_at - stream.state.created_at < NEW_STREAM_SECONDS
        if is_new or not self._has_meta_leader:
            return True
        return stream.config.num_replicas == _REPLICAS_IN_PAIR and any(node.is_down for node in self._cluster.nodes)

    @cached_property
    def _streams_by_node(self) -> Mapping[str, frozenset[StreamKey]]:
        """The streams on each node's disk, by node name."""
        return {node.name: held_streams(node) for node in self._cluster.nodes}

    def last_copies(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the file streams whose complete copies are all on these nodes. ``names`` may be peer ids."""
        peers = {self.peer(name) for name in names}
        return tuple(
            sorted(key for key, replica_peers in self.copies.items() if replica_peers and replica_peers <= peers)
        )

    def unavailable_without(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams, mirrors included, that have no majority of their replicas while these nodes are down."""
        peers_down = {self.peer(name) for name in names}
        unavailable = []
        for key, assignment in (self.assignments or {}).items():
            replicas_down = len(peers_down.intersection(assignment.peers))
            if assignment.peers and 2 * replicas_down >= len(assignment.peers):
                unavailable.append(key)
        return tuple(sorted(unavailable))

    @cached_property
    def copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """By file stream, the ids of the peers that hold a complete copy of it.

        These are its assigned peers, without those that are known to lack the stream, to be behind, or to miss
        messages. Without an assignment, they are the nodes that report the stream or have it on disk. Mirrors are
        omitted, because their origin refills them, unless they are on a disk without an assignment.
        """
        peers_by_stream = self._assigned_copies()
        # servers report no peers for a stream with one replica
        for stream in self._cluster.streams:
            key = StreamKey(stream.account, stream.name)
            if key in peers_by_stream or not stream.listed_by:
                continue
            if stream.config.is_file and stream.config.mirror is None:
                peers_by_stream[key] = _interned(frozenset(map(self.peer, stream.listed_by)))
        for node_name, streams in self.unassigned.items():
            peer = self.peer(node_name)
            for key in streams:
                peers_by_stream[key] = _interned(peers_by_stream.get(key, frozenset()) | {peer})
        return peers_by_stream

    def _assigned_copies(self) -> dict[StreamKey, frozenset[str]]:
        """Return by file stream the ids of its assigned peers, without those whose copy is absent or lacks messages.

        Mirrors are omitted. A peer whose disk was not read is assumed to have its copy.
        """
        streams_by_peer = self._stored_streams_by_peer()
        incomplete_peers_by_stream = self._partial_copies
        assignments = self.assignments or self._live_assignments()
        peers_by_stream = {}
        for key, assignment in assignments.items():
            if assignment.storage != "file" or assignment.is_mirror:
                continue
            peers = []
            for peer in assignment.peers:
                lacks_stream = peer in streams_by_peer and key not in streams_by_peer[peer]
                if not lacks_stream and peer not in incomplete_peers_by_stream.get(key, ()):
                    peers.append(peer)
            peers_by_stream[key] = _interned(frozenset(peers))
        return peers_by_stream

    def _stored_streams_by_peer(self) -> dict[str, Collection[StreamKey]]:
        """Return the streams that each peer stores, by its id. A peer whose stored streams are unknown is omitted."""
        return {
            peer: held_streams(node) for peer, node in self._nodes_by_peer.items() if are_stored_streams_known(node)
        }

    @cached_property
    def _partial_copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """By stream, the ids of the peers whose replica lacks messages.

        The evidence is the leader's report and the message counts. Without a meta leader, the disks count too.
        """
        peers_by_stream = {}
        for stream in self._cluster.streams:
            if peers := frozenset(self._partial_peers(stream)):
                peers_by_stream[StreamKey(stream.account, stream.name)] = _interned(peers)
        if self._has_meta_leader:
            return peers_by_stream
        # without a meta leader, compare the last sequences on the disks, for the streams that have no entry yet
        for key, stored_copies in self._samples.stored.items():
            last_sequence = max(copy.last for copy in stored_copies.values())
            behind = frozenset(self.peer(name) for name, copy in stored_copies.items() if copy.last < last_sequence)
            peers_by_stream.setdefault(StreamKey(*key), behind)
        return peers_by_stream

    def _partial_peers(self, stream: Stream) -> Iterator[str]:
        """Yield the ids of the peers whose replica of a stream is incomplete, possibly more than once.

        A follower is incomplete if it is not current, or differs permanently from its leader. The leader is incomplete
        if it lacks messages that a sound and current follower has.
        """
        for replica in _replicas_not_current(stream):
            yield replica.peer or peer_id(replica.name)
        for comparison, leader, follower in self._follower_comparisons(stream):
            # A follower that has removed more messages than its leader has a gap. That proves nothing in a stream from
            # which acknowledgements remove messages (``acks_remove_messages``), because each replica does so at another
            # time.
            has_gap = not comparison.removals.acks_remove_messages and comparison.has_removed_more(follower, leader)
            if has_gap or comparison.relation(follower, leader) in PERSISTENT_RELATIONS:
                yield self.peer(follower.node)
            elif follower.is_current and comparison.relation(leader, follower) is ReplicaRelation.LACKING:
                yield self.peer(leader.node)

    def _follower_comparisons(
        self, stream: Stream
    ) -> Iterator[tuple[ReplicaComparison, ReplicaNumbers, ReplicaNumbers]]:
        """Yield for each follower that reports a stream: the comparison of all copies, the leader's copy, and its own.

        Nothing is yielded if no server reports the stream, or if all copies have the same counts and sequences.
        """
        if stream.state is None or not self._samples.may_differ(stream):
            return
        comparison = self._samples.comparison(stream)
        leader = replica_numbers_of(self._samples.leader(stream), stream.state, is_current=True)
        for name, replica in comparison.copies.items():
            # a copy that was read from a disk has no message count
            is_reported = replica.messages is not None
            if is_reported and self._samples.server_names[name] != stream.state.leader:
                yield comparison, leader, replica

    @cached_property
    def _samples(self) -> ReplicaSamples:
        """The message counts and sequences of each stream on each node, in this sample and in the earlier one."""
        return ReplicaSamples(self._cluster)


def _replicas_not_current(stream: Stream) -> list[Replica]:
    """Return the replicas that the leader of a stream does not report as current."""
    state = led_state(stream)
    if state is None:
        return []
    return [replica for replica in state.replicas if not replica.current]


@lru_cache(maxsize=256)
def _interned(peers: frozenset[str]) -> frozenset[str]:
    """Intern a set of peers, because thousands of streams share the same few sets."""
    return peers
