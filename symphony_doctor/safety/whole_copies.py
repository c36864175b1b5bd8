"""The nodes that have a whole copy of each stream, and the copies that differ."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache

from symphony_doctor.model.copies import Copies, Vote, copy_of, is_other_history, quiet_since, stream_states
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.assignments import Assignments
from symphony_doctor.safety.node_store import (
    YOUNG,
    StreamKey,
    held_streams,
    tells_streams,
)


class WholeCopies(Assignments):
    """The part of a ``Prediction`` that compares the copies of streams."""

    @cached_property
    def outvoted(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """Streams of which one node has the only copy, or messages that the leader lacks: a start may delete these."""
        found: dict[str, list[StreamKey]] = {}
        for stream in self._cluster.streams:
            if (stream.state is None or not stream.by_leader) and (only := self._only_copy(stream)) is not None:
                found.setdefault(only, []).append(StreamKey(stream.account, stream.name))
        for name, key, is_certain in self._ahead:
            if is_certain:
                found.setdefault(name, []).append(key)
        return {name: tuple(sorted(streams)) for name, streams in found.items()}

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
        quiet = quiet_since(self._cluster)
        for stream in self._cluster.streams:
            leader = stream.state
            if leader is None or not stream.by_leader:
                continue
            behind = {replica.name for replica in leader.replicas if not replica.current}
            for name, state in self._states(stream) if behind else ():
                if is_other_history(copy_of(leader.leader, leader), copy_of(name, state)):
                    continue  # each has messages that the other lacks
                if name in behind and state.last_sequence > leader.last_sequence and state.messages > leader.messages:
                    then = self._earlier_states.get(name, {}).get(stream.account, {}).get(stream.name)
                    is_certain = state.last_at < quiet or (
                        then is not None and then.last_sequence == state.last_sequence
                    )
                    if is_certain or then is None:
                        found.append((name, StreamKey(stream.account, stream.name), is_certain))
        return tuple(found)

    @cached_property
    def diverged(self) -> Mapping[str, tuple[StreamKey, ...]]:
        """By server, the streams whose copy there has diverged permanently from the copies to keep."""
        found: dict[str, list[StreamKey]] = {}
        servers = {node.name: node.peer_name for node in self._cluster.nodes}
        for vote in self._votes:
            for copy in vote.odd:
                found.setdefault(servers[copy.node], []).append(StreamKey(vote.stream.account, vote.stream.name))
        return {name: tuple(streams) for name, streams in found.items()}

    @cached_property
    def _votes(self) -> tuple[Vote, ...]:
        return Copies(self._cluster).votes

    def contents(self, account: str, stream: str) -> Mapping[str, tuple[int, int]]:
        """Return the number of messages and the last sequence of a stream on each server."""
        return {
            name: _content(state)
            for name, states in self._states_by_server.items()
            if (state := states.get(account, {}).get(stream)) is not None
        }

    def _only_copy(self, stream: Stream) -> str | None:
        """Return the one node with a copy of a replicated stream that has no leader, while all its nodes are up."""
        is_new = stream.state is None or self._cluster.observed_at - stream.state.created_at < YOUNG
        if is_new or stream.leaders or not stream.config.is_file or stream.config.num_replicas == 1:
            return None
        key = StreamKey(stream.account, stream.name)
        if not self._has_leader or not all(map(tells_streams, self._cluster.nodes)):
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
            for key, each in (self.assignments or {}).items()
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
        found: dict[StreamKey, frozenset[str]] = {}
        for stream in self._cluster.streams:
            leader = stream.state
            if leader is None or not stream.by_leader:
                continue
            key = StreamKey(stream.account, stream.name)
            behind = {replica.peer or peer_id(replica.name) for replica in leader.replicas if not replica.current}
            # the count grows with the sequence, unless messages expire or are consumed
            settings = dict(stream.config.settings)
            is_kept = settings.get("max_age", "0") == "0" and settings.get("retention") in {None, '"limits"', "limits"}
            for name, state in self._states(stream) if is_kept else ():
                missed = leader.last_sequence - state.last_sequence
                if missed >= 0 and state.messages + missed < leader.messages:
                    behind.add(peer_id(name))
            if behind:
                found[key] = _peer_set(frozenset(behind))
        for key, held in self._positions().items():
            if key not in found and not self._has_leader:
                newest = max(held.values())
                found[key] = frozenset(peer for peer, last in held.items() if last < newest)
        return found

    def _positions(self) -> Mapping[StreamKey, Mapping[str, int]]:
        found: dict[StreamKey, dict[str, int]] = {}
        for peer, node in self._peers.items():
            for each in node.store.value.positions if isinstance(node.store, Seen) else ():
                found.setdefault(StreamKey(each.account, each.stream), {})[peer] = each.last_sequence
        return found

    def _states(self, stream: Stream) -> Iterator[tuple[str, StreamState]]:
        """Yield the name of each follower of a stream, with the state that it reports."""
        for name, states in self._states_by_server.items():
            state = states.get(stream.account, {}).get(stream.name)
            if state is not None and stream.state is not None and name != stream.state.leader:
                yield name, state

    @cached_property
    def _states_by_server(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        return stream_states((node.peer_name, node) for node in self._cluster.nodes)

    @cached_property
    def _earlier_states(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        earlier = self._cluster.earlier
        return (
            stream_states((node.peer_name, node) for node in earlier.value.nodes) if isinstance(earlier, Seen) else {}
        )


@lru_cache(maxsize=256)
def _peer_set(peers: frozenset[str]) -> frozenset[str]:
    """Intern a set of peers, because thousands of streams share the same few sets."""
    return peers


def _content(state: StreamState) -> tuple[int, int]:
    return state.messages, state.last_sequence
