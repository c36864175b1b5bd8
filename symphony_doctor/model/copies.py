"""Comparison of a stream's copies, to find those that lack messages. A pure function of the ``Cluster``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import combinations, permutations
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Discard
from symphony_doctor.model.copy_comparison import CLOCKS, Comparison, Copy, copy_of, is_other_history
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Position, Replica, Stream, StreamState

__all__ = ["Conflict", "Copies", "Copy", "Cost", "Vote", "copy_of", "is_other_history", "quiet_since", "stream_states"]

_QUIET: Final = 20.0
"""Seconds without a message after which all copies of a stream are the same."""

_REACHED: Final = 2.0
"""Seconds within which a leader has contact with a replica: it sends a heartbeat each second."""

_SWEPT: Final = 300.0
"""Seconds after its start within which a server removes acknowledged messages: it checks every 120 to 150 s."""

_UNKNOWN_CLOCK: Final = 40.0
"""Assumed lag in seconds of a server's clock that was not read."""


class Vote(Struct, frozen=True):
    """The choice of the copies to keep, for a stream whose copies have diverged permanently.

    ``kept`` are the copies that have all messages of the ``odd`` ones. With ``is_contested`` no copy is known to have
    them all, and ``kept`` are only the most likely choice: a person decides.
    """

    stream: Stream
    kept: tuple[Copy, ...]
    odd: tuple[Copy, ...]
    leader: str
    is_contested: bool

    @property
    def is_leader_kept(self) -> bool:
        """Tell whether the leader's copy is kept, so that a rebuilt replica gets its messages from a kept copy."""
        return any(each.node == self.leader for each in self.kept)


class Conflict(Struct, frozen=True):
    """A copy on ``node`` that would be discarded, although it has messages that its replacement lacks.

    ``kept`` is ``None`` if no copy remains. In that case ``discarded`` is ``None`` if its numbers are unknown.
    """

    stream: Stream
    node: str
    discarded: Copy | None
    kept: Copy | None


class Cost(Struct, frozen=True):
    """The messages that are lost if some copies are discarded.

    ``unknown`` are the streams whose copies cannot be compared. With ``is_choice``, the remaining copies also have, or
    may have, messages that the discarded ones lack.
    """

    conflicts: tuple[Conflict, ...] = ()
    unknown: tuple[Stream, ...] = ()
    is_choice: bool = False

    @property
    def is_free(self) -> bool:
        """Tell whether the copies that stay are known to have all messages."""
        return not self.conflicts and not self.unknown


class Copies:
    """The copies of all streams of a cluster. Each value is computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @cached_property
    def votes(self) -> tuple[Vote, ...]:
        """The replicated streams whose copies differ and will not become the same."""
        return tuple(each for each in map(self._vote, self._unequal) if each is not None)

    @cached_property
    def doubtful(self) -> tuple[Stream, ...]:
        """The streams whose copies look different in the only sample. A second one decides whether they are."""
        if self._earlier is not None:
            return ()
        decided = {(each.stream.account, each.stream.name) for each in self.votes if not self._lacks_witness(each)}
        return tuple(
            each for each in self._unequal if (each.account, each.name) not in decided and self._is_doubtful(each)
        )

    @cached_property
    def _unequal(self) -> tuple[Stream, ...]:
        return tuple(filter(self._may_differ, self._cluster.streams))

    def cost(self, discards: Iterable[Discard]) -> Cost:
        """Return the messages that are lost if all these copies are discarded."""
        by_stream: dict[tuple[str, str], list[Discard]] = {}
        for discard in discards:
            for key in discard.streams:
                by_stream.setdefault(key, []).append(discard)
        conflicts: list[Conflict] = []
        unknown: list[Stream] = []
        gaining: set[str] = set()
        for key, every in by_stream.items():
            stream = self._cluster.stream(*key)
            if stream is None:
                continue
            comparison, is_known = self._comparison(stream), True
            for discarded, kept in self._replacements(stream, every):
                own, other = comparison.copies.get(discarded), comparison.copies.get(kept or "")
                if own is not None and own.is_empty:
                    gaining.update(() if other is None or other.is_empty else (discarded,))
                elif kept is None:
                    conflicts.append(Conflict(stream, discarded, own, None))
                    gaining.add(discarded)
                elif own is None or other is None:
                    is_known = False
                else:
                    if comparison.may_have_own(own, other):
                        conflicts.append(Conflict(stream, discarded, own, other))
                    is_stale = comparison.is_consumed and self._may_be_consumed(stream, own, other)
                    gaining.update((discarded,) if is_stale or comparison.has_own(other, own) else ())
                    is_known &= not comparison.is_undecided(own, other)
            unknown += () if is_known else (stream,)
        return Cost(tuple(conflicts), tuple(unknown), all(each.node in gaining for each in conflicts))

    def _replacements(self, stream: Stream, discards: list[Discard]) -> Iterator[tuple[str, str | None]]:
        """Yield pairs of a node that discards its copy and a node whose copy can replace it (``None`` if none can)."""
        holders, leader = self._holders(stream), self._leader(stream)
        leaving = {each.node for each in discards}
        for each in discards:
            if each.node is None:
                # the server keeps the leader, and is free to choose the other replicas
                shrinks = each.replicas < min(stream.config.num_replicas, len(holders))
                yield from ((name, leader) for name in holders if shrinks and name != leader)
            elif each.source is not None:
                yield each.node, each.source
            elif leader and leader not in leaving:
                yield each.node, leader
            else:
                # any of the others can be elected
                staying: list[str | None] = [name for name in holders if name not in leaving]
                yield from ((each.node, name) for name in staying or [None])

    def _holders(self, stream: Stream) -> list[str]:
        replicas = stream.state.replicas if stream.state is not None else ()
        named = {self._node_names.get(each.name, "") for each in replicas} | {self._leader(stream)}
        return sorted((named | stream.listed_by | stream.directories) - {""})

    def _leader(self, stream: Stream) -> str:
        state = stream.state
        return self._node_names.get(state.leader, "") if state is not None and stream.by_leader else ""

    def _may_differ(self, stream: Stream) -> bool:
        """Tell whether any copy differs from the leader's. This cheap test excludes nearly all streams."""
        leader = stream.state
        if leader is None or not stream.by_leader or not leader.replicas:
            return False
        return any(
            (state.messages, state.last_sequence) != (leader.messages, leader.last_sequence)
            or (state.messages and state.first_sequence != leader.first_sequence)
            or abs(state.last_at - leader.last_at) > CLOCKS
            for _, state in self.reported(stream)
        )

    def _is_doubtful(self, stream: Stream) -> bool:
        comparison = self._comparison(stream)
        leader = comparison.copies.get(self._leader(stream))
        if leader is None:
            return False
        followers = [copy for copy, _ in self._followers(stream, comparison.copies)]
        return any(each.is_current and comparison.is_behind_for_long(leader, each) for each in followers) or any(
            (other is leader or other.node in self._healthy) and comparison.seems_to_lack(one, other)
            for one, other in permutations((leader, *followers), 2)
        )

    def _lacks_witness(self, vote: Vote) -> bool:
        """Tell whether a contested vote lacks a replica that may be only a moment behind, and could decide it."""
        voted = {each.node for each in (*vote.kept, *vote.odd)}
        followers = self._followers(vote.stream, self.of(vote.stream))
        return vote.is_contested and any(copy.node not in voted for copy, _ in followers)

    def _followers(self, stream: Stream, copies: Mapping[str, Copy]) -> Iterator[tuple[Copy, Replica]]:
        """Yield the copies that servers report of the replicas which the leader can reach."""
        for replica in stream.state.replicas if stream.state is not None else ():
            copy = copies.get(self._node_names.get(replica.name, ""))
            is_reached = not replica.offline and (replica.current or 0 < replica.active < _REACHED)
            if copy is not None and copy.messages is not None and is_reached:
                yield copy, replica

    def _keeping_up(self, stream: Stream, comparison: Comparison, before: Mapping[str, Copy]) -> Iterator[Copy]:
        """Yield the replicas that have stored every message of the earlier sample, but do not count as current.

        Under load, a leader reports a replica as current only at times. A server can be unhealthy because of another
        stream. Its copy then counts only against itself: it may have missed deletions.
        """
        leader = comparison.copies.get(self._leader(stream))
        highest = max((each.last for each in before.values()), default=0)
        for copy, replica in self._followers(stream, comparison.copies):
            then = before.get(copy.node)
            if leader is None or then is None or copy.last < highest or not (replica.current or copy.last > then.last):
                continue
            if copy.node in self._healthy or (copy.removed > leader.removed and not comparison.is_consumed):
                yield copy

    def _vote(self, stream: Stream) -> Vote | None:
        comparison, name = self._comparison(stream), self._leader(stream)
        leader = comparison.copies.get(name)
        if leader is None or stream.state is None:
            return None
        replicas = {self._node_names.get(each.name) for each in stream.state.replicas}
        followers = [each for each in comparison.copies.values() if each.node in replicas and each.messages is not None]
        # a replica that catches up has no vote
        differing = [
            each
            for each in followers
            if is_other_history(leader, each)
            or (
                comparison.differs(leader, each)
                and (each.is_current or (each.last > leader.last and each.node in self._healthy))
            )
        ]
        voters = [leader, *(each for each in followers if each.is_current or each in differing)]
        # a leader that responds late can seem to agree with two replicas that differ
        if not differing and not any(comparison.differs(one, other) for one, other in combinations(voters[1:], 2)):
            return None
        if comparison.is_consumed:
            voters = [each for each in voters if not self._has_leftovers(each, voters, comparison)]
        whole = [each for each in voters if not any(comparison.has_own(other, each) for other in voters)]
        kept = max((comparison.side(each, voters) for each in whole or voters), key=len, default=[])
        if comparison.is_consumed:
            # if acknowledgements remove messages, the larger copy can be the outdated one
            kept = max((kept, *(comparison.side(each, voters) for each in voters)), key=len)
            shortest = max(voters, key=lambda each: each.removed, default=leader)
            if any(self._may_be_consumed(stream, each, shortest) for each in kept):
                kept = comparison.side(shortest, voters)
        odd = tuple(each for each in voters if each not in kept)
        if not odd:
            return None
        is_contested = any(comparison.may_have_own(each, kept[0]) for each in odd)
        return Vote(stream, tuple(kept), odd, name, is_contested)

    def _may_be_consumed(self, stream: Stream, fuller: Copy, other: Copy) -> bool:
        """Tell whether ``fuller`` differs only by old messages that were acknowledged.

        That is not a proof: a consumer also moves past messages that its server has lost.
        """
        if not fuller.messages or other.first <= fuller.first or other.gaps > fuller.gaps:
            return False
        floor = self._ack_floors.get((stream.account, stream.name))
        if floor is None and stream.state is not None and (stream.account, stream.name) in self._origins:
            # servers do not report the consumer of a mirror or a source
            floor = stream.state.first_sequence - 1
        return floor is not None and other.first - 1 <= floor

    @cached_property
    def _ack_floors(self) -> Mapping[tuple[str, str], int]:
        """The sequence up to which all consumers have acknowledged, by account and name of their stream."""
        floors: dict[tuple[str, str], int] = {}
        for node in self._cluster.nodes:
            for each in node.jetstream.value.consumers if isinstance(node.jetstream, Seen) else ():
                key = each.account, each.stream
                floors[key] = min(each.acknowledged, floors.get(key, each.acknowledged))
        return floors

    @cached_property
    def _origins(self) -> frozenset[tuple[str, str]]:
        """The streams that a mirror or a source of their account reads."""
        states = (each.state for each in self._cluster.streams if each.state is not None)
        return frozenset((state.account, each.name) for state in states for each in state.upstreams)

    def _has_leftovers(self, copy: Copy, voters: Iterable[Copy], comparison: Comparison) -> bool:
        """Tell whether a copy alone has more messages because they were acknowledged while its server was down."""
        node = self._cluster.node(copy.node)
        if node is None or not isinstance(node.server, Seen) or self._now - node.server.value.started_at > _SWEPT:
            return False
        others = [each for each in voters if each is not copy]
        return all(comparison.differs(copy, each) and not is_other_history(each, copy) for each in others) and any(
            each.removed > copy.removed for each in others
        )

    def _comparison(self, stream: Stream) -> Comparison:
        copies = self.of(stream)
        if self._earlier is None:
            state = stream.state
            times = (
                *(each.last_at for each in copies.values()),
                *((state.created_at, state.led_since) if state else ()),
            )
            is_quiet = 0 < max(times, default=0.0) < self._quiet_since
            return Comparison(stream.config, copies, {}, now=self._now, is_quiet=is_quiet)
        before = {name: copy_of(name, state) for name, state in self._earlier.reported(stream)}
        seconds = self._cluster.observed_at - self._cluster.earlier.get().observed_at
        comparison = Comparison(stream.config, copies, before, now=self._now, seconds=seconds)
        current = {each.node: replace(each, is_current=True) for each in self._keeping_up(stream, comparison, before)}
        comparison.copies = copies | current
        return comparison

    def of(self, stream: Stream) -> dict[str, Copy]:
        """Return the known copies of a stream by node, from the servers or else from the disks."""
        found = {
            name: Copy(name, each.last_sequence, each.written_at)
            for name, each in self._positions.get((stream.account, stream.name), {}).items()
        }
        leader, states = self._leader(stream), dict(self.reported(stream))
        current: set[str | None] = set()
        if leader and stream.state is not None:
            states[leader] = stream.state
            current = {self._node_names.get(each.name) for each in stream.state.replicas if each.current}
        for name, state in states.items():
            found[name] = copy_of(name, state, is_current=name == leader or (name in current and name in self._healthy))
        return found

    def reported(self, stream: Stream) -> Iterator[tuple[str, StreamState]]:
        """Yield the state of a stream on each server that reports it, with the name of the node."""
        for name, by_account in self._states.items():
            state = by_account.get(stream.account, {}).get(stream.name)
            if state is not None:
                yield name, state

    @cached_property
    def _states(self) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
        return stream_states((node.name, node) for node in self._cluster.nodes)

    @cached_property
    def _positions(self) -> Mapping[tuple[str, str], Mapping[str, Position]]:
        found: dict[tuple[str, str], dict[str, Position]] = {}
        for node in self._cluster.nodes:
            for each in node.store.value.positions if isinstance(node.store, Seen) else ():
                found.setdefault((each.account, each.stream), {})[node.name] = each
        return found

    @cached_property
    def _quiet_since(self) -> float:
        return quiet_since(self._cluster)

    @cached_property
    def _now(self) -> float:
        """The time of the sample by the fastest clock of a server."""
        return self._cluster.observed_at + max(_offsets(self._cluster, 0.0), default=0.0)

    @cached_property
    def _earlier(self) -> Copies | None:
        return Copies(self._cluster.earlier.value) if isinstance(self._cluster.earlier, Seen) else None

    @cached_property
    def _node_names(self) -> Mapping[str, str]:
        """The node names by server name."""
        return {node.peer_name: node.name for node in self._cluster.nodes}

    @cached_property
    def _healthy(self) -> frozenset[str]:
        return frozenset(node.name for node in self._cluster.nodes if _is_healthy(node))


def stream_states(nodes: Iterable[tuple[str, Node]]) -> Mapping[str, Mapping[str, Mapping[str, StreamState]]]:
    """Return the states by the given name, account and stream. A tuple key would double the memory of each state."""
    found: dict[str, dict[str, dict[str, StreamState]]] = {}
    for name, node in nodes:
        if isinstance(node.jetstream, Seen):
            by_account = found[name] = {}
            for each in node.jetstream.value.streams:
                by_account.setdefault(each.account, {})[each.config.name] = each
    return found


def quiet_since(cluster: Cluster) -> float:
    """Return the time before which a message has reached every replica, by the slowest clock of a server."""
    return cluster.observed_at + min((0.0, *_offsets(cluster, -_UNKNOWN_CLOCK))) - _QUIET


def _offsets(cluster: Cluster, unknown: float) -> Iterator[float]:
    servers = (node.server for node in cluster.nodes if isinstance(node.jetstream, Seen))
    return (each.value.clock_offset if isinstance(each, Seen) else unknown for each in servers)


def _is_healthy(node: Node) -> bool:
    return isinstance(node.health, Seen) and node.health.value.ok
