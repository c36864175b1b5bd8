"""Which replicas of a stream to keep, and the cost of discarding some. A pure function of the ``Cluster``."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import combinations, permutations
from typing import Final, NamedTuple

from msgspec import Struct

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Discard
from symphony_doctor.model.copy_comparison import ReplicaComparison, ReplicaNumbers, ReplicaRelation, is_other_history
from symphony_doctor.model.copy_samples import ReplicaSamples, server_with
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.forgotten_purges import may_have_forgotten_purge
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import by_key, node_of, reported_consumers
from symphony_doctor.model.server_versions import UNPROPOSED_REMOVALS

_MAX_ACK_CLEANUP_SECONDS: Final = 2 * timing.INTEREST_CLEANUP
"""Seconds after its start within which a server removes acknowledged messages."""

_MAX_SETTLING_SECONDS: Final = timing.ELECTION_ROUND
"""Seconds after its start in which a server can be unhealthy without a finding."""


class ReplicaChoice(Struct, frozen=True):
    """The choice of the replicas to keep, for a stream whose replicas have diverged permanently.

    ``kept`` are the replicas to keep, and ``odd`` the diverged ones. ``leader`` is the node that leads the stream.
    Usually the kept replicas have all messages of the diverged ones. With ``is_contested`` no replica is known to
    have them all, and ``kept`` are only the most likely choice: a person decides. With ``has_purged``, the further
    messages of the diverged replicas are probably purged ones, which a server has brought back. With
    ``may_revive``, the kept replicas may have missed the removal of their further messages: a person decides too.
    """

    stream: Stream
    kept: tuple[ReplicaNumbers, ...]
    odd: tuple[ReplicaNumbers, ...]
    leader: str
    is_contested: bool
    has_purged: bool = False
    may_revive: bool = False

    @property
    def is_leader_kept(self) -> bool:
        """Tell whether the leader's replica is kept, so that a rebuilt replica gets the right messages from it."""
        return any(replica.node == self.leader for replica in self.kept)


class ReplicaConflict(Struct, frozen=True):
    """A replica on ``node`` that would be discarded, although it has messages that its replacement lacks.

    ``kept`` is the replacement; ``None`` if no replica remains. In that case ``discarded`` is ``None`` if its
    numbers are unknown.
    """

    stream: Stream
    node: str
    discarded: ReplicaNumbers | None
    kept: ReplicaNumbers | None


class DiscardCost(Struct, frozen=True):
    """The messages that are lost if some replicas are discarded.

    ``unknown`` are the streams whose replicas cannot be compared. With ``is_choice``, the remaining replicas also
    have, or may have, messages that the discarded ones lack.
    """

    conflicts: tuple[ReplicaConflict, ...] = ()
    unknown: tuple[Stream, ...] = ()
    is_choice: bool = False

    @property
    def is_free(self) -> bool:
        """Tell whether the replicas that stay are known to have all messages."""
        return not self.conflicts and not self.unknown


class _ReplacementEffect(NamedTuple):
    """What happens if a node discards its replica of one stream, and gets another replica in its place."""

    conflict: ReplicaConflict | None = None
    """set if messages can be lost"""
    may_gain: bool = False
    """the discarded replica is, or may be, the worse one: it lacks messages, or has outdated ones"""
    is_known: bool = True
    """the two replicas can be compared"""


class ClusterReplicas:
    """The replicas of all streams of a cluster, compared with each other. Each value is computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._samples = ReplicaSamples(cluster)

    def of(self, stream: Stream) -> dict[str, ReplicaNumbers]:
        """Return the known replicas of a stream by node, from the servers or else from the disks."""
        return self._samples.of(stream)

    def reported(self, stream: Stream) -> Iterator[tuple[str, StreamState]]:
        """Yield the state of a stream on each server that reports it, with the name of the node."""
        return self._samples.reported(stream.account, stream.name)

    @cached_property
    def votes(self) -> tuple[ReplicaChoice, ...]:
        """The choice of replicas for each stream whose replicas differ and will not become the same."""
        choices = map(self._choose_replicas, self._unequal_streams)
        return tuple(choice for choice in choices if choice is not None)

    @cached_property
    def doubtful(self) -> tuple[Stream, ...]:
        """The streams whose replicas seem to differ in the only sample; none with two samples, which decide that."""
        if self._samples.earlier is not None:
            return ()
        final_choices = [choice for choice in self.votes if not self._awaits_another_replica(choice)]
        decided_streams = {(choice.stream.account, choice.stream.name) for choice in final_choices}
        return tuple(
            stream
            for stream in self._unequal_streams
            if (stream.account, stream.name) not in decided_streams and self._seems_to_differ(stream)
        )

    @cached_property
    def _unequal_streams(self) -> tuple[Stream, ...]:
        return tuple(filter(self._samples.may_differ, self._cluster.streams))

    def cost(self, discards: Iterable[Discard]) -> DiscardCost:
        """Return the messages that are lost if all these replicas are discarded, and copied again from others.

        A conflict is a discarded replica with messages that its replacement lacks. A gaining node is one whose own
        replica may be the worse one, because it lacks messages or has outdated ones.
        """
        conflicts: list[ReplicaConflict] = []
        incomparable_streams: list[Stream] = []
        gaining_nodes: set[str] = set()
        for (account, name), stream_discards in _discards_by_stream(discards).items():
            stream = self._cluster.stream(account, name)
            if stream is None:
                continue  # the cluster does not have it
            comparison = self._samples.comparison(stream)
            is_known = True
            for node, source_node in self._replacements(stream, stream_discards):
                effect = self._effect_of_replacement(stream, comparison, node, source_node)
                if effect.conflict is not None:
                    conflicts.append(effect.conflict)
                if effect.may_gain:
                    gaining_nodes.add(node)
                is_known = is_known and effect.is_known
            if not is_known:
                incomparable_streams.append(stream)
        # If each node that loses messages may also gain some, neither side is clearly right, and a person must choose.
        # Otherwise the discard is a plain loss.
        is_choice = all(conflict.node in gaining_nodes for conflict in conflicts)
        return DiscardCost(tuple(conflicts), tuple(incomparable_streams), is_choice)

    def _effect_of_replacement(
        self, stream: Stream, comparison: ReplicaComparison, node: str, source_node: str | None
    ) -> _ReplacementEffect:
        """Return what happens if ``node`` discards its replica, and copies that of ``source_node``.

        ``source_node`` is ``None`` if no other replica remains. The effect has a conflict if messages can be lost. With
        ``may_gain``, the discarded replica may be the worse one: it lacks messages, or has outdated ones. ``is_known``
        is false if the two replicas cannot be compared.
        """
        discarded = comparison.copies.get(node)
        replacement = comparison.copies.get(source_node or "")
        # an empty replica has nothing to lose
        if discarded is not None and discarded.is_empty:
            return _ReplacementEffect(may_gain=replacement is not None and not replacement.is_empty)
        # the last replica is discarded, with all its messages
        if source_node is None:
            return _ReplacementEffect(ReplicaConflict(stream, node, discarded, kept=None), may_gain=True)
        if discarded is None or replacement is None:
            return _ReplacementEffect(is_known=False)
        may_lose_messages = self._may_lose_messages(stream, comparison, discarded, replacement)
        conflict = ReplicaConflict(stream, node, discarded, replacement) if may_lose_messages else None
        is_outdated = self._has_outdated_messages(stream, comparison, discarded, replacement)
        lacks_messages = comparison.has_extra_messages(replacement, discarded)
        needs_second_sample = comparison.needs_second_sample(discarded, replacement)
        return _ReplacementEffect(conflict, may_gain=is_outdated or lacks_messages, is_known=not needs_second_sample)

    def _has_outdated_messages(
        self, stream: Stream, comparison: ReplicaComparison, replica: ReplicaNumbers, reference: ReplicaNumbers
    ) -> bool:
        """Tell whether ``replica`` may still have messages that ``reference`` has removed on purpose.

        A work queue or an interest stream removes messages after their acknowledgement, and any stream can be purged.
        """
        removes_acknowledged = comparison.removals.acks_remove_messages
        if removes_acknowledged and self._has_only_acknowledged_extras(stream, replica, reference):
            return True
        return self._may_have_purged_messages(replica, comparison)

    def _replacements(self, stream: Stream, discards: list[Discard]) -> Iterator[tuple[str, str | None]]:
        """Yield each node that discards its replica, paired with each node whose replica may then replace it.

        The second node is ``None`` if no replica remains.

        A ``Discard`` either names the ``node`` that discards, and optionally the ``source`` that it copies from. Or it
        has no node, and scales the stream to ``replicas``.
        """
        replica_nodes = self._replica_nodes(stream)
        leader = self._samples.leader(stream)
        discarding_nodes = {discard.node for discard in discards}
        for discard in discards:
            if discard.node is None:
                yield from ((node, leader) for node in _dropped_by_scaling(stream, discard, replica_nodes, leader))
            elif discard.source is not None:
                yield discard.node, discard.source
            elif leader and leader not in discarding_nodes:
                yield discard.node, leader
            else:
                # the present leader does not stay, and any of the remaining nodes can be elected
                yield from ((discard.node, node) for node in _possible_leaders(replica_nodes, discarding_nodes))

    def _replica_nodes(self, stream: Stream) -> list[str]:
        """Return the nodes that have a replica of a stream, according to its Raft group, their server or their disk."""
        peers = stream.state.replicas if stream.state is not None else ()
        group_nodes = {self._samples.node_names.get(peer.name, "") for peer in peers}
        group_nodes.add(self._samples.leader(stream))
        return sorted((group_nodes | stream.listed_by | stream.directories) - {""})

    def _seems_to_differ(self, stream: Stream) -> bool:
        """Tell whether the replicas of a stream differ enough in one sample to be worth a second sample.

        They do if one is behind its leader for more than a moment, or if one seems to lack messages of another.
        """
        comparison = self._samples.comparison(stream)
        leader = comparison.copies.get(self._samples.leader(stream))
        if leader is None:
            return False
        followers = [replica for replica, _peer in self._samples.followers(stream, comparison.copies)]
        if self._is_any_behind_for_long(comparison, leader, followers):
            return True
        return self._does_any_seem_to_lack(comparison, leader, followers)

    def _is_any_behind_for_long(
        self, comparison: ReplicaComparison, leader: ReplicaNumbers, followers: list[ReplicaNumbers]
    ) -> bool:
        """Tell whether a follower that counts as current, or a server that has just started, is long behind."""
        current_followers = [replica for replica in followers if replica.is_current]
        # a server that has just started can be healthy in the second sample, which must then compare its replicas too
        just_started = [
            replica
            for replica in _reported_by_servers(comparison)
            if comparison.now - self._started_at(replica) < _MAX_SETTLING_SECONDS
        ]
        return any(comparison.is_behind_for_long(leader, replica) for replica in (*current_followers, *just_started))

    def _does_any_seem_to_lack(
        self, comparison: ReplicaComparison, leader: ReplicaNumbers, followers: list[ReplicaNumbers]
    ) -> bool:
        """Tell whether some replica seems to lack messages that the leader or a healthy server has."""
        for replica, reference in permutations((leader, *followers), 2):
            is_reliable = reference is leader or reference.node in self._samples.healthy
            if is_reliable and comparison.seems_to_lack(replica, reference):
                return True
        return False

    def _awaits_another_replica(self, choice: ReplicaChoice) -> bool:
        """Tell whether a contested choice omits a follower that may be only a moment behind, and could decide it."""
        compared_nodes = {replica.node for replica in (*choice.kept, *choice.odd)}
        followers = self._samples.followers(choice.stream, self.of(choice.stream))
        return choice.is_contested and any(replica.node not in compared_nodes for replica, _peer in followers)

    def _choose_replicas(self, stream: Stream) -> ReplicaChoice | None:
        """Divide the replicas of a stream into those to keep and the diverged ones; ``None`` if none has diverged.

        A replica does not count if it differs only by acknowledged messages that its server is about to remove. A
        replica that may have brought purged messages back is never kept.
        """
        comparison = self._samples.comparison(stream)
        leader = self._samples.leader(stream)
        comparable = self._comparable_replicas(stream, comparison)
        if not _does_any_pair_differ(comparison, comparable):
            return None
        replicas = self._without_pending_ack_cleanup(comparable, comparison)
        candidates = self._replicas_that_may_be_kept(replicas, comparison)
        best = self._best_group(stream, comparison, candidates) if candidates else []
        diverged = tuple(replica for replica in replicas if replica not in best)
        if not diverged or not best:
            return None
        # if a diverged replica may have messages that the kept replicas lack, a person must decide which ones to keep
        is_contested = any(self._may_lose_messages(stream, comparison, replica, best[0]) for replica in diverged)
        # true if the only reason to discard the diverged replicas is that they may have brought purged messages back
        has_purged = all(replica not in candidates for replica in diverged)
        may_revive = self._may_have_missed_removal(comparison, best, diverged)
        return ReplicaChoice(stream, tuple(best), diverged, leader, is_contested, has_purged, may_revive)

    def _may_lose_messages(
        self, stream: Stream, comparison: ReplicaComparison, discarded: ReplicaNumbers, kept: ReplicaNumbers
    ) -> bool:
        """Tell whether a ``discarded`` replica may have messages that the ``kept`` one lacks.

        A current one that ends earlier may have other messages under the same sequences, as when the other nodes were
        restored from a backup and went on. Only a comparison of the content rules that out.
        """
        if comparison.may_have_extra_messages(discarded, kept):
            return True
        ends_earlier = discarded.is_current and not discarded.is_empty and discarded.last < kept.last
        is_stuck = ends_earlier and comparison.is_behind_for_long(discarded, kept)
        if not stream.config.is_file or not is_stuck or not comparison.differs(discarded, kept):
            return False
        verified = node_of(self._cluster, discarded.node).stored_copies
        if not isinstance(verified, Seen):
            return True
        for copy in verified.value.copies:
            if (copy.account, copy.stream) == (stream.account, stream.name):
                return copy.is_contested or copy.unverified is not None or not copy.compared
        return True

    def _may_have_missed_removal(
        self, comparison: ReplicaComparison, kept: Sequence[ReplicaNumbers], diverged: Sequence[ReplicaNumbers]
    ) -> bool:
        """Tell whether the further messages of the ``kept`` replicas may be deleted, purged or acknowledged ones.

        A server misses a removal only at a stop, and a majority does not. But each server of NATS 2.10 keeps what was
        acknowledged while it was down.
        """
        if any(0 < self._started_at(replica) <= replica.first_at for replica in kept):
            return False
        # a replica with a shortfall lacks messages that a consumer waits for, which proves a loss
        emptier = [replica for replica in diverged if replica.removed > kept[0].removed and not replica.shortfall]
        if len(emptier) >= len(kept):
            return True
        if not emptier or not comparison.removals.acks_remove_messages:
            return False
        running_since = min(map(self._started_at, emptier))
        servers = (server_with(self._cluster, replica) for replica in kept)
        return all(
            server is not None and server.version in UNPROPOSED_REMOVALS and server.started_at > running_since
            for server in servers
        )

    def _without_pending_ack_cleanup(
        self, replicas: Sequence[ReplicaNumbers], comparison: ReplicaComparison
    ) -> list[ReplicaNumbers]:
        """Omit the replicas that differ only by acknowledged messages, which their servers are about to remove."""
        return [replica for replica in replicas if not self._awaits_ack_cleanup(replica, replicas, comparison)]

    def _replicas_that_may_be_kept(
        self, replicas: Iterable[ReplicaNumbers], comparison: ReplicaComparison
    ) -> list[ReplicaNumbers]:
        """Omit the replicas that may have brought purged messages back, because keeping one would undo the purge."""
        return [replica for replica in replicas if not self._may_have_purged_messages(replica, comparison)]

    def _may_have_purged_messages(self, replica: ReplicaNumbers, comparison: ReplicaComparison) -> bool:
        """Tell whether a replica can begin earlier than others because a server has forgotten a purge in a crash."""
        reported = _reported_by_servers(comparison)
        beginning_later = [
            other for other in reported if other.first > replica.first and comparison.differs(replica, other)
        ]
        # such a purge leaves no gap, and takes no message that a consumer still waits for
        shorter = [other for other in beginning_later if other.gaps <= replica.gaps and not other.shortfall]
        if not replica.messages or not shorter:
            return False
        longer = [other for other in reported if other is replica or not comparison.differs(replica, other)]
        return may_have_forgotten_purge(self._cluster, longer, shorter)

    def _comparable_replicas(self, stream: Stream, comparison: ReplicaComparison) -> list[ReplicaNumbers]:
        """Return the leader's replica and those of its followers that are not catching up; none without a leader.

        A follower counts if it is current, or if it has messages that did not come from the leader.
        """
        leader = comparison.copies.get(self._samples.leader(stream))
        if leader is None or stream.state is None:
            return []
        follower_nodes = {self._samples.node_names.get(peer.name) for peer in stream.state.replicas}
        replicas = [leader]
        for replica in _reported_by_servers(comparison):
            if replica.node not in follower_nodes:
                continue
            if replica.is_current or self._has_foreign_messages(replica, leader, comparison):
                replicas.append(replica)
        return replicas

    def _has_foreign_messages(
        self, replica: ReplicaNumbers, leader: ReplicaNumbers, comparison: ReplicaComparison
    ) -> bool:
        """Tell whether a replica ends with messages that did not come from its leader."""
        if replica.last <= leader.last:
            return False
        relation = comparison.relation(leader, replica)
        is_healthy = replica.node in self._samples.healthy
        return relation is ReplicaRelation.DIVERGED or (relation is ReplicaRelation.LACKING and is_healthy)

    def _best_group(
        self, stream: Stream, comparison: ReplicaComparison, replicas: list[ReplicaNumbers]
    ) -> list[ReplicaNumbers]:
        """Return the replicas to keep: the largest group that agrees, if possible of those that lack no message.

        In an interest or work queue stream (``acks_remove_messages``), acknowledgements remove messages, so a replica
        with more messages can be the outdated one. The largest group is then chosen among all replicas. But if its
        additional messages are all acknowledged, it is outdated, and the group of the replica that has removed the most
        wins.
        """
        complete = _replicas_lacking_nothing(comparison, replicas)
        if not comparison.removals.acks_remove_messages:
            groups = [comparison.agreeing_group(replica, replicas) for replica in complete or replicas]
            return max(groups, key=len)
        # the complete replicas come first, so that their group wins a tie
        groups = [comparison.agreeing_group(replica, replicas) for replica in (*complete, *replicas)]
        largest_group = max(groups, key=len)
        shortest = max(replicas, key=lambda replica: replica.removed)
        is_outdated = any(self._has_only_acknowledged_extras(stream, replica, shortest) for replica in largest_group)
        return comparison.agreeing_group(shortest, replicas) if is_outdated else largest_group

    def _has_only_acknowledged_extras(self, stream: Stream, fuller: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``fuller`` has more than ``other`` only by old messages that all consumers have acknowledged.

        That is not a proof: a consumer also moves past messages that its server has lost.
        """
        # `other` begins at a later sequence, and lacks no more messages in between
        differs_only_at_start = other.first > fuller.first and other.gaps <= fuller.gaps
        if not fuller.messages or not differs_only_at_start:
            return False
        stream_key = (stream.account, stream.name)
        # the sequence up to which all consumers have acknowledged; None if no consumer is reported
        ack_floor = self._ack_floors.get(stream_key)
        if ack_floor is None and stream.state is not None and stream_key in self._origins:
            # A mirror or a source reads this stream, but the servers do not report its consumer. So assume that it has
            # acknowledged all messages that the stream has removed.
            ack_floor = stream.state.first_sequence - 1
        last_extra_sequence = other.first - 1
        return ack_floor is not None and last_extra_sequence <= ack_floor

    @cached_property
    def _ack_floors(self) -> Mapping[tuple[str, str], int]:
        """The sequence up to which all consumers have acknowledged, by account and name of their stream."""
        consumers = reported_consumers(*self._cluster.nodes)
        floors_by_stream = by_key(
            ((consumer.account, consumer.stream), consumer.acknowledged) for consumer in consumers
        )
        return {stream_key: min(floors) for stream_key, floors in floors_by_stream.items()}

    @cached_property
    def _origins(self) -> frozenset[tuple[str, str]]:
        """The streams that a mirror or a source of their account reads."""
        origins: set[tuple[str, str]] = set()
        for stream in self._cluster.streams:
            if stream.state is not None:
                for upstream in stream.state.upstreams:
                    origins.add((stream.state.account, upstream.name))
        return frozenset(origins)

    def _awaits_ack_cleanup(
        self, replica: ReplicaNumbers, replicas: Iterable[ReplicaNumbers], comparison: ReplicaComparison
    ) -> bool:
        """Tell whether a replica has more messages only because they were acknowledged while its server was down.

        In a work queue or an interest stream, the server removes such messages within minutes after its start. So
        this is assumed if the server has started recently, and another replica has removed more messages. If further
        replicas have the same extra messages, a rolling restart must explain them all.
        """
        if not self._may_still_remove_acked_messages(replica, comparison):
            return False
        others = [other for other in replicas if other is not replica]
        shorter = _have_removed_more(comparison, replica, others)
        if not shorter:
            return False
        if any(is_other_history(other, replica) for other in others):
            return False  # the replicas have received different messages, which no cleanup explains
        agreeing = [other for other in others if not comparison.differs(replica, other)]
        if not agreeing:
            return True  # only this replica has the extra messages, so its restart explains them
        return self._is_rolling_restart([replica, *agreeing], shorter, comparison.now)

    def _may_still_remove_acked_messages(self, replica: ReplicaNumbers, comparison: ReplicaComparison) -> bool:
        """Tell whether a stream removes acknowledged messages, and the replica's server may not have done that yet.

        A server removes them within ``_MAX_ACK_CLEANUP_SECONDS`` after its start.
        """
        if not comparison.removals.acks_remove_messages:
            return False
        return comparison.now - self._started_at(replica) <= _MAX_ACK_CLEANUP_SECONDS

    def _is_rolling_restart(self, longer: list[ReplicaNumbers], shorter: list[ReplicaNumbers], now: float) -> bool:
        """Tell whether a rolling restart explains why the ``longer`` replicas have messages that the ``shorter`` lack.

        Each server that was down keeps the messages that were acknowledged meanwhile. So the servers of all longer
        replicas must have started recently, and the server of a shorter replica must have been running since before.
        """
        first_start = min(map(self._started_at, longer))
        # a start time of 0 is unknown. A replica with a shortfall does not count: it lacks unacknowledged messages too
        has_kept_running = any(0 < self._started_at(other) < first_start and not other.shortfall for other in shorter)
        return has_kept_running and now - first_start <= _MAX_ACK_CLEANUP_SECONDS

    def _started_at(self, replica: ReplicaNumbers) -> float:
        """Return the time at which the server of a replica has started; 0 if it is unknown."""
        server = server_with(self._cluster, replica)
        return server.started_at if server is not None else 0.0


def _have_removed_more(
    comparison: ReplicaComparison, replica: ReplicaNumbers, others: list[ReplicaNumbers]
) -> list[ReplicaNumbers]:
    """Return those of the ``others`` that differ from ``replica``, and have removed more messages than it has."""
    return [other for other in others if other.removed > replica.removed and comparison.differs(replica, other)]


def _does_any_pair_differ(comparison: ReplicaComparison, replicas: Iterable[ReplicaNumbers]) -> bool:
    """Tell whether any two replicas differ.

    It is not enough to compare each with the leader: one that responds late can seem to agree with two that differ.
    """
    return any(comparison.differs(first, second) for first, second in combinations(replicas, 2))


def _dropped_by_scaling(stream: Stream, discard: Discard, replica_nodes: Collection[str], leader: str) -> list[str]:
    """Return the nodes that may lose their replica if a stream is scaled to ``discard.replicas``.

    In a scale-down, the server keeps the leader and is free to choose among the others, so any of them may be dropped.
    """
    is_scaled_down = discard.replicas < min(stream.config.num_replicas, len(replica_nodes))
    return [node for node in replica_nodes if node != leader] if is_scaled_down else []


def _possible_leaders(replica_nodes: Iterable[str], discarding_nodes: Collection[str | None]) -> list[str | None]:
    """Return the nodes that keep their replica, and so can be elected; ``[None]`` if all nodes discard theirs."""
    remaining_nodes: list[str | None] = [node for node in replica_nodes if node not in discarding_nodes]
    return remaining_nodes or [None]


def _reported_by_servers(comparison: ReplicaComparison) -> list[ReplicaNumbers]:
    """Return the replicas that servers report. Of those that were read from a disk, only the last message is known."""
    return [replica for replica in comparison.copies.values() if replica.messages is not None]


def _replicas_lacking_nothing(comparison: ReplicaComparison, replicas: list[ReplicaNumbers]) -> list[ReplicaNumbers]:
    """Return those replicas that have all messages of the others."""
    complete = []
    for replica in replicas:
        lacks_messages = any(comparison.has_extra_messages(other, replica) for other in replicas)
        if not lacks_messages:
            complete.append(replica)
    return complete


def _discards_by_stream(discards: Iterable[Discard]) -> dict[tuple[str, str], list[Discard]]:
    """Return the discards that concern each stream, by its account and name."""
    by_stream: dict[tuple[str, str], list[Discard]] = {}
    for discard in discards:
        for stream_key in discard.streams:
            by_stream.setdefault(stream_key, []).append(discard)
    return by_stream
