"""The nodes that have a whole copy of each stream, and the copies that differ."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Final

from msgspec import Struct

from symphony_doctor.model.copies import Copies, Vote
from symphony_doctor.model.copy_comparison import LASTING, Comparison, Copy, Relation, copy_of
from symphony_doctor.model.copy_samples import CopySamples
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

_PAIR: Final = 2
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
        """Streams of which one node has the only copy, or messages that the leader lacks: a start may delete these."""
        at_risk: list[tuple[str, StreamKey]] = []
        for stream in self._cluster.streams:
            if led_state(stream) is not None:
                continue
            if holder := self._only_holder(stream):
                at_risk.append((holder, StreamKey(stream.account, stream.name)))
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

        While clients write, any replica that responds after its leader has more, and it need not count as current.
        So a replica is certainly ahead only if it has stopped growing. It is omitted if two samples show that it grows.
        """
        late_servers = {replica.name for replica in _late_replicas(stream)}
        if not late_servers:
            return
        for comparison, leader, copy in self._follower_comparisons(stream):
            server = self._samples.server_names[copy.node]
            has_more = copy.last > leader.last and (copy.messages or 0) > (leader.messages or 0)
            if server not in late_servers or not has_more:
                continue
            if comparison.relation(leader, copy) in {Relation.SAME, Relation.DIVERGED}:
                continue
            earlier_copy = comparison.earlier(copy)
            is_unchanged = earlier_copy is not None and earlier_copy.last == copy.last
            has_stopped_growing = copy.last_at < self._samples.quiet_since or is_unchanged
            if has_stopped_growing or earlier_copy is None:
                yield _ReplicaAhead(copy.node, StreamKey(stream.account, stream.name), is_certain=has_stopped_growing)

    @cached_property
    def diverged(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By server, the streams whose copy there has diverged permanently from the copies to keep."""
        streams_by_server: dict[str, list[StreamKey]] = {}
        for vote in self._votes:
            for copy in vote.odd:
                server = self._samples.server_names[copy.node]
                streams_by_server.setdefault(server, []).append(StreamKey(vote.stream.account, vote.stream.name))
        return {server: tuple(streams) for server, streams in streams_by_server.items()}

    @cached_property
    def _votes(self) -> tuple[Vote, ...]:
        """For each stream whose copies differ permanently, the decision on which of them to keep."""
        return Copies(self._cluster).votes

    def contents(self, account: str, stream: str) -> Mapping[str, tuple[int, int]]:
        """Return the number of messages and the last sequence of a stream on each server."""
        states = self._samples.by_server(account, stream)
        return {name: (state.messages, state.last_sequence) for name, state in states.items()}

    def _only_holder(self, stream: Stream) -> str | None:
        """Return the node with the only copy of a replicated file stream that has no leader.

        ``None`` if the stream is new, if it has other copies or may have, or if the copy cannot be outvoted.
        """
        is_new = stream.state is None or self._cluster.observed_at - stream.state.created_at < NEW_STREAM_SECONDS
        if is_new or stream.leaders:
            return None
        if not stream.config.is_file or stream.config.num_replicas == 1:
            return None
        key = StreamKey(stream.account, stream.name)
        if not self._has_meta_leader or not all(map(are_stored_streams_known, self._cluster.nodes)):
            return None
        # one of two replicas has no leader until the other starts, and cannot be outvoted by it
        if stream.config.num_replicas == _PAIR and any(node.is_down for node in self._cluster.nodes):
            return None
        holders = [name for name, held in self._streams_by_node.items() if key in held]
        return holders[0] if len(holders) == 1 else None

    @cached_property
    def _streams_by_node(self) -> Mapping[str, frozenset[StreamKey]]:
        return {node.name: held_streams(node) for node in self._cluster.nodes}

    def last_copies(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the file streams whose complete copies are all on these nodes. ``names`` may be peer ids."""
        peers = {self.peer(name) for name in names}
        return tuple(sorted(key for key, copies in self.copies.items() if copies and copies <= peers))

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
        """Peers that hold a whole copy of each stream on disk.

        Peers are omitted if they are known to lack the stream, to be behind, or to miss messages. Mirrors are omitted,
        because their origin refills them.
        """
        holders = self._assigned_copies()
        # servers report no peers for a stream with one replica
        for stream in self._cluster.streams:
            key = StreamKey(stream.account, stream.name)
            if key in holders or not stream.listed_by:
                continue
            if stream.config.is_file and stream.config.mirror is None:
                holders[key] = _interned(frozenset(map(self.peer, stream.listed_by)))
        for name, streams in self.unassigned.items():
            peer = self.peer(name)
            for key in streams:
                holders[key] = _interned(holders.get(key, frozenset()) | {peer})
        return holders

    def _assigned_copies(self) -> dict[StreamKey, frozenset[str]]:
        """Return the assigned peers of each file stream but mirrors, without those whose copy is absent or partial."""
        stored_by_peer = {
            peer: held_streams(node) for peer, node in self._nodes_by_peer.items() if are_stored_streams_known(node)
        }
        partial_copies = self._partial_copies
        assignments = self.assignments or self._live_assignments()
        holders = {}
        for key, assignment in assignments.items():
            if assignment.storage != "file" or assignment.is_mirror:
                continue
            peers = []
            for peer in assignment.peers:
                lacks_stream = peer in stored_by_peer and key not in stored_by_peer[peer]
                if not lacks_stream and peer not in partial_copies.get(key, ()):
                    peers.append(peer)
            holders[key] = _interned(frozenset(peers))
        return holders

    @cached_property
    def _partial_copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """The peers whose copy of a stream lacks messages, by the leader's report, the message counts or the disks."""
        peers_by_stream = {}
        for stream in self._cluster.streams:
            if peers := frozenset(self._partial_peers(stream)):
                peers_by_stream[StreamKey(stream.account, stream.name)] = _interned(peers)
        if self._has_meta_leader:
            return peers_by_stream
        # without a meta leader, the last sequences on the disks decide
        for key, stored_copies in self._samples.stored.items():
            last_sequence = max(copy.last for copy in stored_copies.values())
            behind = frozenset(self.peer(name) for name, copy in stored_copies.items() if copy.last < last_sequence)
            peers_by_stream.setdefault(StreamKey(*key), behind)
        return peers_by_stream

    def _partial_peers(self, stream: Stream) -> Iterator[str]:
        """Yield the peers that are not current, or lack messages. A gap in a follower counts even in doubt."""
        for replica in _late_replicas(stream):
            yield replica.peer or peer_id(replica.name)
        for comparison, leader, copy in self._follower_comparisons(stream):
            has_gap = not comparison.removals.is_consumed and comparison.has_removed_more(copy, leader)
            if has_gap or comparison.relation(copy, leader) in LASTING:
                yield self.peer(copy.node)
            elif copy.is_current and comparison.relation(leader, copy) is Relation.LACKING:
                yield self.peer(leader.node)

    def _follower_comparisons(self, stream: Stream) -> Iterator[tuple[Comparison, Copy, Copy]]:
        """Yield the comparison, the leader's copy and each other reported copy, unless all have the same numbers."""
        if stream.state is None or not self._samples.may_differ(stream):
            return
        comparison = self._samples.comparison(stream)
        leader = copy_of(self._samples.leader(stream), stream.state, is_current=True)
        for name, copy in comparison.copies.items():
            is_reported = copy.messages is not None
            if is_reported and self._samples.server_names[name] != stream.state.leader:
                yield comparison, leader, copy

    @cached_property
    def _samples(self) -> CopySamples:
        return CopySamples(self._cluster)


def _late_replicas(stream: Stream) -> list[Replica]:
    """Return the replicas that the leader of a stream does not report as current."""
    state = led_state(stream)
    if state is None:
        return []
    return [replica for replica in state.replicas if not replica.current]


@lru_cache(maxsize=256)
def _interned(peers: frozenset[str]) -> frozenset[str]:
    """Intern a set of peers, because thousands of streams share the same few sets."""
    return peers
