"""The nodes that have a whole copy of each stream, and the copies that differ."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from typing import Final

from symphony_doctor.model.copies import Copies, Vote
from symphony_doctor.model.copy_comparison import LASTING, Comparison, Copy, Relation, copy_of
from symphony_doctor.model.copy_samples import CopySamples
from symphony_doctor.model.jetstream import Replica, Stream
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.retention import led_state
from symphony_doctor.safety.assignments import Assignments
from symphony_doctor.safety.node_store import (
    YOUNG,
    StreamKey,
    held_streams,
    tells_streams,
)

_PAIR: Final = 2
"""The number of replicas at which an election needs all of them."""


class WholeCopies(Assignments):
    """The part of a ``Prediction`` that compares the copies of streams."""

    @cached_property
    def outvoted(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams of which one node has the only copy, or messages that the leader lacks: a start may delete these."""
        leaderless = (each for each in self._cluster.streams if led_state(each) is None)
        found = [(only, StreamKey(each.account, each.name)) for each in leaderless if (only := self._only_copy(each))]
        found += ((name, key) for name, key, is_certain in self._ahead if is_certain)
        return {name: tuple(sorted(streams)) for name, streams in by_key(found).items()}

    @cached_property
    def maybe_outvoted(self) -> tuple[StreamKey, ...]:
        """Streams of which a replica has new messages that the leader did not report. A second sample decides."""
        return tuple(sorted({key for _, key, is_certain in self._ahead if not is_certain}))

    @cached_property
    def _ahead(self) -> tuple[tuple[str, StreamKey, bool], ...]:
        """The servers and streams with more messages than their leader, and whether that is known to last.

        While clients write, any replica that responds after its leader has more, and it need not count as current.
        """
        found: list[tuple[str, StreamKey, bool]] = []
        for stream in self._cluster.streams:
            late = {each.name for each in _late_replicas(stream)}
            for comparison, leader, copy in self._followers(stream) if late else ():
                name = self._samples.server_names[copy.node]
                then = comparison.earlier(copy)
                has_more = name in late and copy.last > leader.last and (copy.messages or 0) > (leader.messages or 0)
                if has_more and comparison.relation(leader, copy) not in {Relation.SAME, Relation.DIVERGED}:
                    has_ended = copy.last_at < self._samples.quiet_since or (
                        then is not None and then.last == copy.last
                    )
                    if has_ended or then is None:
                        found.append((name, StreamKey(stream.account, stream.name), has_ended))
        return tuple(found)

    @cached_property
    def diverged(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By server, the streams whose copy there has diverged permanently from the copies to keep."""
        odd = by_key((self._samples.server_names[copy.node], vote.stream) for vote in self._votes for copy in vote.odd)
        return {name: tuple(StreamKey(each.account, each.name) for each in streams) for name, streams in odd.items()}

    @cached_property
    def _votes(self) -> tuple[Vote, ...]:
        return Copies(self._cluster).votes

    def contents(self, account: str, stream: str) -> Mapping[str, tuple[int, int]]:
        """Return the number of messages and the last sequence of a stream on each server."""
        states = self._samples.by_server(account, stream)
        return {name: (state.messages, state.last_sequence) for name, state in states.items()}

    def _only_copy(self, stream: Stream) -> str | None:
        """Return the one node with a copy of a replicated stream that has no leader, while all its nodes are up."""
        is_new = stream.state is None or self._cluster.observed_at - stream.state.created_at < YOUNG
        if is_new or stream.leaders or not stream.config.is_file or stream.config.num_replicas == 1:
            return None
        key = StreamKey(stream.account, stream.name)
        if not self._has_leader or not all(map(tells_streams, self._cluster.nodes)):
            return None
        # one of two replicas has no leader until the other starts, and cannot be outvoted by it
        if stream.config.num_replicas == _PAIR and any(node.is_down for node in self._cluster.nodes):
            return None
        holders = [name for name, held in self._held.items() if key in held]
        return holders[0] if len(holders) == 1 else None

    @cached_property
    def _held(self) -> Mapping[str, frozenset[StreamKey]]:
        return {node.name: held_streams(node) for node in self._cluster.nodes}

    def last_copies(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the file streams whose complete copies are all on these nodes. ``names`` may be peer ids."""
        gone = {self.peer(name) for name in names}
        return tuple(sorted(key for key, copies in self.copies.items() if copies and copies <= gone))

    def unavailable_without(self, names: Iterable[str]) -> tuple[StreamKey, ...]:
        """Return the streams, mirrors included, that have no majority of their replicas while these nodes are down."""
        gone = {self.peer(name) for name in names}
        return tuple(
            sorted(
                key
                for key, each in (self.assignments or {}).items()
                if each.peers and 2 * len(gone.intersection(each.peers)) >= len(each.peers)
            )
        )

    @cached_property
    def copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """Peers that hold a whole copy of each stream on disk.

        Peers are omitted if they are known to lack the stream, to be behind, or to miss messages. Mirrors are omitted,
        because their origin refills them.
        """
        lacking = {peer: held_streams(node) for peer, node in self._peers.items() if tells_streams(node)}
        partial = self._partial_copies
        found = {
            key: _peer_set(
                frozenset(
                    peer
                    for peer in each.peers
                    if (peer not in lacking or key in lacking[peer]) and peer not in partial.get(key, ())
                )
            )
            for key, each in (self.assignments or self._live_assignments()).items()
            if each.storage == "file" and not each.is_mirror
        }
        for stream in self._cluster.streams:
            # servers report no peers for a stream with one replica
            key = StreamKey(stream.account, stream.name)
            if key not in found and stream.config.is_file and stream.config.mirror is None and stream.listed_by:
                found[key] = _peer_set(frozenset(map(self.peer, stream.listed_by)))
        for name, streams in self.unassigned.items():
            peer = frozenset((self.peer(name),))
            for key in streams:
                found[key] = _peer_set(found.get(key, frozenset()) | peer)
        return found

    @cached_property
    def _partial_copies(self) -> Mapping[StreamKey, frozenset[str]]:
        """The peers whose copy of a stream lacks messages, by the leader's report, the message counts or the disks."""
        found = {
            StreamKey(stream.account, stream.name): _peer_set(peers)
            for stream in self._cluster.streams
            if (peers := frozenset(self._partial_peers(stream)))
        }
        for key, held in () if self._has_leader else self._samples.stored.items():
            newest = max(each.last for each in held.values())
            older = frozenset(self.peer(name) for name, each in held.items() if each.last < newest)
            found.setdefault(StreamKey(*key), older)
        return found

    def _partial_peers(self, stream: Stream) -> Iterator[str]:
        """Yield the peers that are not current, or lack messages. A gap in a follower counts even in doubt."""
        yield from (each.peer or peer_id(each.name) for each in _late_replicas(stream))
        for comparison, leader, copy in self._followers(stream):
            has_gap = not comparison.removals.is_consumed and comparison.has_removed_more(copy, leader)
            if has_gap or comparison.relation(copy, leader) in LASTING:
                yield self.peer(copy.node)
            elif copy.is_current and comparison.relation(leader, copy) is Relation.LACKING:
                yield self.peer(leader.node)

    def _followers(self, stream: Stream) -> Iterator[tuple[Comparison, Copy, Copy]]:
        """Yield the comparison, the leader's copy and each other reported copy, unless all have the same numbers."""
        if stream.state is not None and self._samples.may_differ(stream):
            comparison = self._samples.comparison(stream)
            leader = copy_of(self._samples.leader(stream), stream.state, is_current=True)
            for name, copy in comparison.copies.items():
                if copy.messages is not None and self._samples.server_names[name] != stream.state.leader:
                    yield comparison, leader, copy

    @cached_property
    def _samples(self) -> CopySamples:
        return CopySamples(self._cluster)


def _late_replicas(stream: Stream) -> list[Replica]:
    """Return the replicas that the leader of a stream does not report as current."""
    return [each for each in state.replicas if not each.current] if (state := led_state(stream)) else []


@lru_cache(maxsize=256)
def _peer_set(peers: frozenset[str]) -> frozenset[str]:
    """Intern a set of peers, because thousands of streams share the same few sets."""
    return peers
