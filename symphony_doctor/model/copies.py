"""The copies of a stream to keep, and the cost of discarding some. A pure function of the ``Cluster``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from itertools import combinations, permutations
from typing import Final

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Discard
from symphony_doctor.model.copy_comparison import Comparison, Copy, Relation, is_other_history
from symphony_doctor.model.copy_samples import CopySamples, server_with
from symphony_doctor.model.forgotten_purges import may_have_forgotten_purge
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import by_key, reported_consumers

_SWEPT: Final = 2 * timing.INTEREST_SWEEP
"""Seconds after its start within which a server removes acknowledged messages."""

_SETTLING: Final = timing.ELECTION_ROUND
"""Seconds after its start in which a server can be unhealthy without a finding."""


class Vote(Struct, frozen=True):
    """The choice of the copies to keep, for a stream whose copies have diverged permanently.

    ``kept`` are the copies that have all messages of the ``odd`` ones. With ``is_contested`` no copy is known to have
    them all, and ``kept`` are only the most likely choice: a person decides. With ``has_purged``, the further
    messages of the odd copies are probably purged ones, which a server has brought back.
    """

    stream: Stream
    kept: tuple[Copy, ...]
    odd: tuple[Copy, ...]
    leader: str
    is_contested: bool
    has_purged: bool = False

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
        self._samples = CopySamples(cluster)

    def of(self, stream: Stream) -> dict[str, Copy]:
        """Return the known copies of a stream by node, from the servers or else from the disks."""
        return self._samples.of(stream)

    def reported(self, stream: Stream) -> Iterator[tuple[str, StreamState]]:
        """Yield the state of a stream on each server that reports it, with the name of the node."""
        return self._samples.reported(stream.account, stream.name)

    @cached_property
    def votes(self) -> tuple[Vote, ...]:
        """The replicated streams whose copies differ and will not become the same."""
        return tuple(each for each in map(self._vote, self._unequal) if each is not None)

    @cached_property
    def doubtful(self) -> tuple[Stream, ...]:
        """The streams whose copies look different in the only sample. A second one decides whether they are."""
        if self._samples.earlier is not None:
            return ()
        decided = {(each.stream.account, each.stream.name) for each in self.votes if not self._lacks_witness(each)}
        return tuple(
            each for each in self._unequal if (each.account, each.name) not in decided and self._is_doubtful(each)
        )

    @cached_property
    def _unequal(self) -> tuple[Stream, ...]:
        return tuple(filter(self._samples.may_differ, self._cluster.streams))

    def cost(self, discards: Iterable[Discard]) -> Cost:
        """Return the messages that are lost if all these copies are discarded."""
        by_stream = by_key((key, discard) for discard in discards for key in discard.streams)
        conflicts: list[Conflict] = []
        unknown: list[Stream] = []
        gaining: set[str] = set()
        for key, every in by_stream.items():
            stream = self._cluster.stream(*key)
            if stream is None:
                continue
            comparison = self._samples.comparison(stream)
            is_known = True
            for discarded, kept in self._replacements(stream, every):
                own = comparison.copies.get(discarded)
                other = comparison.copies.get(kept or "")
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
                    is_stale = comparison.removals.is_consumed and self._may_be_consumed(stream, own, other)
                    is_stale |= self._may_have_purged(own, comparison)
                    gaining.update((discarded,) if is_stale or comparison.has_own(other, own) else ())
                    is_known &= not comparison.is_undecided(own, other)
            unknown += () if is_known else (stream,)
        return Cost(tuple(conflicts), tuple(unknown), all(each.node in gaining for each in conflicts))

    def _replacements(self, stream: Stream, discards: list[Discard]) -> Iterator[tuple[str, str | None]]:
        """Yield pairs of a node that discards its copy and a node whose copy can replace it (``None`` if none can)."""
        holders = self._holders(stream)
        leader = self._samples.leader(stream)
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
        named = {self._samples.node_names.get(each.name, "") for each in replicas} | {self._samples.leader(stream)}
        return sorted((named | stream.listed_by | stream.directories) - {""})

    def _is_doubtful(self, stream: Stream) -> bool:
        comparison = self._samples.comparison(stream)
        leader = comparison.copies.get(self._samples.leader(stream))
        if leader is None:
            return False
        followers = [copy for copy, _ in self._samples.followers(stream, comparison.copies)]
        current = [each for each in followers if each.is_current]
        reported = [each for each in comparison.copies.values() if each.messages is not None]
        # a server that has just started can be healthy in the second sample, which must then compare its copies too
        settling = [each for each in reported if comparison.now - self._started_at(each) < _SETTLING]
        return any(comparison.is_behind_for_long(leader, each) for each in (*current, *settling)) or any(
            (other is leader or other.node in self._samples.healthy) and comparison.seems_to_lack(one, other)
            for one, other in permutations((leader, *followers), 2)
        )

    def _lacks_witness(self, vote: Vote) -> bool:
        """Tell whether a contested vote lacks a replica that may be only a moment behind, and could decide it."""
        voted = {each.node for each in (*vote.kept, *vote.odd)}
        followers = self._samples.followers(vote.stream, self.of(vote.stream))
        return vote.is_contested and any(copy.node not in voted for copy, _ in followers)

    def _vote(self, stream: Stream) -> Vote | None:
        comparison = self._samples.comparison(stream)
        leader = self._samples.leader(stream)
        voters = self._voters(stream, comparison)
        # all pairs: a leader that responds late can seem to agree with two replicas that differ
        if not any(comparison.differs(one, other) for one, other in combinations(voters, 2)):
            return None
        voters = [each for each in voters if not self._has_leftovers(each, voters, comparison)]
        candidates = [each for each in voters if not self._may_have_purged(each, comparison)]
        kept = self._kept(stream, comparison, candidates) if candidates else []
        odd = tuple(each for each in voters if each not in kept)
        if not odd or not kept:
            return None
        is_contested = any(comparison.may_have_own(each, kept[0]) for each in odd)
        has_purged = not any(each in candidates for each in odd)
        return Vote(stream, tuple(kept), odd, leader, is_contested, has_purged)

    def _may_have_purged(self, copy: Copy, comparison: Comparison) -> bool:
        """Tell whether a copy can begin earlier than others because a server has forgotten a purge."""
        reported = [each for each in comparison.copies.values() if each.messages is not None]
        later = [each for each in reported if each.first > copy.first and comparison.differs(copy, each)]
        # such a purge leaves no gap, and takes no message that a consumer still waits for
        shorter = [each for each in later if each.gaps <= copy.gaps and not each.shortfall]
        if not copy.messages or not shorter:
            return False
        longer = [each for each in reported if each is copy or not comparison.differs(copy, each)]
        return may_have_forgotten_purge(self._cluster, longer, shorter)

    def _voters(self, stream: Stream, comparison: Comparison) -> list[Copy]:
        """Return the leader's copy, and those that the servers of its replicas report, unless they catch up."""
        leader = comparison.copies.get(self._samples.leader(stream))
        if leader is None or stream.state is None:
            return []
        replicas = {self._samples.node_names.get(each.name) for each in stream.state.replicas}
        followers = (each for each in comparison.copies.values() if each.node in replicas and each.messages is not None)
        return [leader, *(each for each in followers if each.is_current or self._has_left(each, leader, comparison))]

    def _has_left(self, copy: Copy, leader: Copy, comparison: Comparison) -> bool:
        """Tell whether a replica has messages that did not come from its leader."""
        relation = comparison.relation(leader, copy) if copy.last > leader.last else Relation.SAME
        return relation is Relation.DIVERGED or (relation is Relation.LACKING and copy.node in self._samples.healthy)

    def _kept(self, stream: Stream, comparison: Comparison, voters: list[Copy]) -> list[Copy]:
        """Return the largest group of copies that agree, if possible of those that lack nothing."""
        whole = [each for each in voters if not any(comparison.has_own(other, each) for other in voters)]
        if not comparison.removals.is_consumed:
            return max((comparison.side(each, voters) for each in whole or voters), key=len)
        # if acknowledgements remove messages, the larger copy can be the outdated one
        kept = max((comparison.side(each, voters) for each in (*whole, *voters)), key=len)
        shortest = max(voters, key=lambda each: each.removed)
        is_outdated = any(self._may_be_consumed(stream, each, shortest) for each in kept)
        return comparison.side(shortest, voters) if is_outdated else kept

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
        consumers = reported_consumers(*self._cluster.nodes)
        floors = by_key(((each.account, each.stream), each.acknowledged) for each in consumers)
        return {key: min(each) for key, each in floors.items()}

    @cached_property
    def _origins(self) -> frozenset[tuple[str, str]]:
        """The streams that a mirror or a source of their account reads."""
        states = (each.state for each in self._cluster.streams if each.state is not None)
        return frozenset((state.account, each.name) for state in states for each in state.upstreams)

    def _has_leftovers(self, copy: Copy, voters: Iterable[Copy], comparison: Comparison) -> bool:
        """Tell whether a copy has more messages because they were acknowledged while its server was down."""
        if not comparison.removals.is_consumed or comparison.now - self._started_at(copy) > _SWEPT:
            return False
        others = [each for each in voters if each is not copy]
        shorter = [each for each in others if each.removed > copy.removed and comparison.differs(copy, each)]
        if not shorter or any(is_other_history(each, copy) for each in others):
            return False
        alike = [each for each in others if not comparison.differs(copy, each)]
        if not alike:
            return True
        # in a rolling restart, each server that was down keeps such messages, and so confirms the others
        first_start = min(map(self._started_at, (copy, *alike)))
        has_kept_running = any(0 < self._started_at(each) < first_start and not each.shortfall for each in shorter)
        return has_kept_running and comparison.now - first_start <= _SWEPT

    def _started_at(self, copy: Copy) -> float:
        """Return the time at which the server of a copy has started; 0 if it is unknown."""
        server = server_with(self._cluster, copy)
        return server.started_at if server is not None else 0.0
