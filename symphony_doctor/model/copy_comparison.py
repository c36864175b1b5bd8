"""The relation between two replicas of a stream, by their numbers in one sample or in two.

A replica is described by its first and last sequence, its number of messages and the time of its last message. Its
gaps are the sequences in that range without a message, which the server reports as ``num_deleted``. A damaged
replica is as likely to lead as any other, so the leader's replica counts no more than the others.

While clients write, the numbers differ because the servers respond at different moments. But all replicas apply the
same log, and the number of removed messages only grows with it. So a replica has lost messages if it has removed
more than another one without being further in the log.

Callers differ in how they treat ``ReplicaRelation.UNKNOWN``. A finding needs a proof, and a change counts a doubt as a
risk.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import Enum, auto
from math import inf
from operator import attrgetter
from typing import Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.jetstream import StreamConfig, StreamState
from symphony_doctor.model.timing import CLOCK_TOLERANCE, REPLICATION


class ReplicaRelation(Enum):
    """How a replica relates to the messages of another one. It has a direction: one that is ahead misses nothing."""

    SAME = auto()
    """it has the messages of the other replica, except those that arrived since the earlier sample"""
    BEHIND = auto()
    """it has not reached the sequence of the earlier sample, but may catch up"""
    LACKING = auto()
    """it misses messages, and does not receive them"""
    DIVERGED = auto()
    """each replica ends with a message that the other one never had"""
    UNKNOWN = auto()
    """it seems to miss messages, but a delay or their expiry can explain that"""


PERSISTENT_RELATIONS: Final = frozenset((ReplicaRelation.LACKING, ReplicaRelation.DIVERGED))
"""The relations that do not pass with time."""


class ReplicaNumbers(Struct, frozen=True, gc=False):
    """The messages in the replica of a stream on one node.

    ``first`` and ``last`` are the sequences of its first and last message, and ``first_at`` and ``last_at`` their
    times in Unix seconds. ``messages`` is their number; ``None`` if only the last message was read, from the disk.
    With ``is_current`` the server is healthy, and it leads the stream or the leader reports it as current.
    ``shortfall`` is the number of unacknowledged messages that the replica is proven to lack.
    """

    node: str
    last: int
    last_at: float
    messages: int | None = None
    first: int = 0
    is_current: bool = False
    first_at: float = 0.0
    shortfall: int = 0

    @property
    def removed(self) -> int:
        """Return the number of sequences up to the last one that have no message."""
        return 0 if self.messages is None else self.last - self.messages

    @property
    def gaps(self) -> int:
        """Return the number of sequences between the first and the last one that have no message."""
        if not self.messages:
            return 0
        removed_before_first = max(self.first, 1) - 1
        return max(0, self.removed - removed_before_first)

    @property
    def is_empty(self) -> bool:
        """Tell whether the replica is known to have no message."""
        return self.messages == 0 or self.last == 0

    @property
    def state(self) -> tuple[int | None, int, int]:
        """Return the number of messages, and the first and last sequence, for a comparison.

        The first sequence of an empty replica is 0, because servers report any value for it.
        """
        return self.messages, self.first if self.messages else 0, self.last

    @property
    def numbers(self) -> str:
        """Return the message count and last sequence as text, such as ``5 messages up to 7 (2 deleted)``."""
        if self.messages is None:
            return f"messages up to {self.last}"
        noun = "message" if self.messages == 1 else "messages"
        text = f"{self.messages} {noun} up to {self.last}"
        return f"{text} ({self.gaps} deleted)" if self.gaps else text


def without_numbers(text: str) -> str:
    """Remove each ``ReplicaNumbers.numbers`` from a text. They change with every message that a client writes."""
    return re.sub(r"([0-9]+ messages?|messages) up to [0-9]+( \([0-9]+ deleted\))?", "", text)


def replica_numbers_of(node: str, state: StreamState, *, is_current: bool = False) -> ReplicaNumbers:
    """Return the numbers of a replica from the state of the stream that the server of ``node`` reports."""
    return ReplicaNumbers(
        node=node,
        last=state.last_sequence,
        last_at=state.last_at,
        messages=state.messages,
        first=state.first_sequence,
        is_current=is_current,
        first_at=state.first_at,
        shortfall=state.shortfall,
    )


class Removals(Struct, frozen=True):
    """The ways in which a stream removes messages. The defaults allow all of them, which proves the least."""

    max_age: float = 0.0
    """seconds; infinite if messages do not expire"""
    has_ttl: bool = True
    """single messages can have their own time to live"""
    acks_remove_messages: bool = True
    """acknowledgements remove messages. Each replica does so when its consumers have received them"""
    overwrites: bool = True
    """a new message can remove older ones, through a limit or a rollup"""
    denies_delete: bool = False
    history: int = 0
    """the values of each key, in a bucket in which a message replaces only those with the same key"""

    @classmethod
    def of(cls, config: StreamConfig) -> Removals:
        """Return the ways in which a stream with this configuration removes messages."""
        # the configuration has its settings as text
        denies_delete = retention.setting(config, "deny_delete") == "true"
        allows_rollup = retention.setting(config, "allow_rollup_hdrs") == "true"
        max_messages, max_bytes, max_per_subject = (retention.number(config, key) for key in retention.SIZE_LIMITS)
        evicts_by_size = bool(max_bytes) and not retention.refuses_when_full(config)
        # Key-value buckets set deny_delete. Unless max_bytes evicts old messages, each key then keeps its last
        # ``max_per_subject`` values (``history``), whatever happens to other keys
        replaces_only_same_key = denies_delete and not evicts_by_size
        return cls(
            max_age=retention.max_age(config),
            has_ttl=retention.setting(config, "allow_msg_ttl") == "true",
            acks_remove_messages=retention.removes_acknowledged(config),
            overwrites=bool(allows_rollup or max_messages or max_bytes or max_per_subject),
            denies_delete=denies_delete,
            history=max_per_subject if replaces_only_same_key else 0,
        )

    @property
    def has_max_age(self) -> bool:
        """Tell whether the oldest messages expire, on each server by its own clock."""
        return self.max_age < inf

    @property
    def has_only_logged_gaps(self) -> bool:
        """Tell whether gaps come only from the Raft log, which all replicas apply in the same order."""
        return not self.has_ttl and not self.acks_remove_messages

    @property
    def has_only_logged_removals(self) -> bool:
        """Tell whether only the Raft log removes messages, not expiry or acknowledgements."""
        return self.has_only_logged_gaps and not self.has_max_age


class ReplicaComparison(Struct, frozen=True):
    """The replicas of one stream by node. With two samples, ``before`` has them as they were ``seconds`` earlier.

    ``now`` is the time of the sample by the fastest clock of a server. With ``is_quiet``, the only sample was taken
    long after the last message. ``outstanding`` is the most messages that one consumer has yet to acknowledge.
    """

    copies: Mapping[str, ReplicaNumbers]
    before: Mapping[str, ReplicaNumbers] | None = None
    removals: Removals = Removals()
    now: float = 0.0
    seconds: float = 0.0
    is_quiet: bool = False
    outstanding: int = 0
    has_mixed_versions: bool = False
    """the servers may then keep acknowledged messages, except for one that has just started"""

    def relation(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> ReplicaRelation:
        """Return whether ``replica`` has the messages of ``other``, is behind, lacks some for good, or has diverged.

        The servers respond at different moments, so while clients write, a difference in the numbers proves little.
        If it can be a loss as well as a delay or an expiry, the result is ``UNKNOWN``.
        """
        # replicas are at rest if they neither receive nor remove messages
        is_at_rest = self.is_at_rest(replica, other)
        if self._have_diverged(replica, other, is_at_rest=is_at_rest):
            return ReplicaRelation.DIVERGED
        # replicas that follow the Raft log while clients write need other proofs than a plain comparison of numbers
        if self._follow_busy_log(replica, other):
            is_loss_proven = self._has_lost_while_busy(replica, other)
            is_loss_possible = self._may_have_lost_while_busy(replica, other)
        else:
            is_loss_possible = self._lacks_by_numbers(replica, other)
            is_loss_proven = is_loss_possible and is_at_rest and not self._can_expiry_explain(replica, other)
        if is_loss_proven:
            return ReplicaRelation.LACKING
        # only an earlier sample (``before``) can show that a replica stays behind
        if self.before and self.lag(replica, other):
            return ReplicaRelation.BEHIND
        return ReplicaRelation.UNKNOWN if is_loss_possible else ReplicaRelation.SAME

    def _have_diverged(self, replica: ReplicaNumbers, other: ReplicaNumbers, *, is_at_rest: bool) -> bool:
        """Tell whether two replicas have different messages under the same sequence.

        A different last message proves that only if the replicas are at rest, and no messages are expiring.
        """
        numbers_are_final = is_at_rest and not self._is_expiring(replica, other)
        return is_other_history(replica, other) or (numbers_are_final and _end_differently(replica, other))

    def _can_expiry_explain(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` may have fewer messages than ``other`` only because its messages have expired first.

        Expiry removes only the oldest messages. So it cannot explain an earlier last message, or further gaps.
        """
        lacks_later_messages = replica.last < other.last or self._has_more_gaps(replica, other)
        return self._is_expiring(replica, other) and not lacks_later_messages

    def lag(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> int:
        """Return by how many sequences ``replica`` is behind ``other``, without those since the earlier sample."""
        due_sequence = other.last
        if self.before is not None:
            highest_before = max((earlier.last for earlier in self.before.values()), default=0)
            due_sequence = min(highest_before, other.last)
        return max(0, due_sequence - replica.last)

    def differs(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether two replicas differ by more than the delay between the servers' responses explains."""
        return (
            self.relation(replica, other) in PERSISTENT_RELATIONS
            or self.relation(other, replica) in PERSISTENT_RELATIONS
        )

    def agreeing_group(self, replica: ReplicaNumbers, copies: Iterable[ReplicaNumbers]) -> list[ReplicaNumbers]:
        """Return the replicas that agree with ``replica``, without those that lack messages of another of them.

        While clients write, a server that responds late can seem to agree with a whole replica and with a short one.
        """
        agreeing = [other for other in copies if not self.differs(replica, other)]
        return [other for other in agreeing if other is replica or not self._lacks_messages_of_any(other, agreeing)]

    def _lacks_messages_of_any(self, replica: ReplicaNumbers, others: Iterable[ReplicaNumbers]) -> bool:
        return any(self.has_extra_messages(other, replica) and self.differs(other, replica) for other in others)

    def has_extra_messages(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` has messages that ``other`` lacks. Doubt counts, unless both follow a busy log."""
        if replica.is_empty or replica is other:
            return False
        relation = self.relation(other, replica)
        if relation in PERSISTENT_RELATIONS:
            return True
        return relation is not ReplicaRelation.SAME and not self._follow_busy_log(replica, other)

    def may_have_extra_messages(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` may have messages that ``other`` lacks, even if their reports do not show it.

        Servers report only counts and sequences, and these can hide such messages in two cases. Both cases are
        dismissed if a third replica agrees with ``other``.
        """
        if self.has_extra_messages(replica, other):
            return True
        if replica.is_empty or not self.differs(replica, other):
            return False
        # Servers report how many gaps they have, but not where. If ``other`` lacks message 5, and ``replica`` lacks 7
        # and 8, then ``replica`` has fewer messages, and still the only copy of message 5.
        may_fill_gaps = other.gaps > 0 and replica.removed > other.removed
        if may_fill_gaps or self._may_have_run_alone(other, replica):
            return not self._is_confirmed_by_peer(other)
        return False

    def _may_have_run_alone(self, longer: ReplicaNumbers, shorter: ReplicaNumbers) -> bool:
        """Tell whether the ``longer`` replica may have received its later messages while it ran outside the cluster.

        The two replicas can then have different messages under the same sequence. The sign is that one stays ahead,
        although both count as current and neither changes.
        """
        are_both_current = shorter.is_current and longer.is_current
        return longer.last > shorter.last and are_both_current and self.is_at_rest(shorter, longer)

    def _is_confirmed_by_peer(self, replica: ReplicaNumbers) -> bool:
        """Tell whether another current replica of the stream does not differ from this one."""
        current_peers = [peer for peer in self.copies.values() if peer is not replica and peer.is_current]
        return any(not self.differs(peer, replica) for peer in current_peers)

    def needs_second_sample(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``other`` has removed more than ``replica``, and only a second sample can show why."""
        return not self.before and self._follow_busy_log(replica, other) and self.has_removed_more(other, replica)

    def is_behind_for_long(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether two replicas differ, and no message of the last moment explains it."""
        trailing = min(replica, other, key=attrgetter("last"))
        latest_time = max(replica.last_at, other.last_at, self.now)
        return replica.state != other.state and trailing.last_at < latest_time - CLOCK_TOLERANCE

    def seems_to_lack(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` seems to have removed messages that ``other`` keeps. A second sample must decide.

        The test depends on the way in which the stream removes messages. ``removed`` counts the sequences up to the
        last one that have no message.
        """
        if self.removals.has_ttl:
            return False  # any message can have expired
        if self.removals.acks_remove_messages:
            return self._seems_to_lack_in_consumed_stream(replica, other)
        if self.removals.has_max_age and replica.first != other.first:
            # the oldest messages expire by the clock of each server, so only the gaps can be compared
            return self._has_more_gaps(replica, other)
        return replica.removed > other.removed and not self._may_have_overwritten(replica, other)

    def _seems_to_lack_in_consumed_stream(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` seems to lack messages of ``other``, in a stream that removes acknowledged messages.

        A replica that was read later can have fewer messages without any loss. But it must still have the
        ``self.outstanding`` messages that are not acknowledged yet.
        """
        required_messages = min(self.outstanding, other.messages or 0)
        has_too_few = replica.removed > other.removed and (replica.messages or 0) < required_messages
        return has_too_few or self._lacks_unacknowledged(replica, other) or self.has_removed_more(replica, other)

    def _may_have_overwritten(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` is ahead of ``other``, in a stream where a new message can replace an older one."""
        is_ahead = replica.last > other.last and (replica.messages or 0) >= (other.messages or 0)
        return is_ahead and self.removals.overwrites

    def earlier(self, copy: ReplicaNumbers) -> ReplicaNumbers | None:
        """Return a replica as it was in the earlier sample; ``None`` if there is no such sample, or it lacks it."""
        return self.before.get(copy.node) if self.before else None

    def is_at_rest(self, *copies: ReplicaNumbers) -> bool:
        """Tell whether some replicas are known neither to receive nor to remove messages."""
        if not self.before:
            return self.is_quiet and self.removals.has_only_logged_removals
        for replica in copies:
            earlier = self.earlier(replica)
            if earlier is None or (earlier.messages, earlier.last) != (replica.messages, replica.last):
                return False
        return True

    def _follow_busy_log(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether two replicas follow the same Raft log and may still receive messages."""
        follow_same_log = replica.is_current and other.is_current and not is_other_history(replica, other)
        return follow_same_log and not self.is_at_rest(replica, other)

    def _lacks_by_numbers(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` would lack messages of ``other`` if both had been read at the same instant.

        It would if it ends at an earlier sequence or with another message, if only it is empty, or if it has removed
        messages without an explanation.
        """
        if replica.last < other.last or _end_differently(replica, other):
            return True
        if replica.is_empty or other.is_empty:
            return not other.is_empty
        if replica.messages is None or other.messages is None:
            return False  # only the last message is known, and ``replica`` has reached it
        # ``outstanding`` is the number of messages that a consumer has yet to acknowledge, so an intact replica has at
        # least that many. If only ``other`` has fewer, the loss is there, and ``replica`` has only removed acknowledged
        # messages.
        if other.messages < self.outstanding <= replica.messages:
            return False
        return self._has_unexplained_removals(replica, other)

    def _has_unexplained_removals(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` begins later or has removed more than its lead over ``other`` explains.

        In some streams, such as those with a limit or a rollup, each new message can replace an older one. A replica
        that is 3 sequences ahead may then have removed 3 more messages. ``removed`` counts all sequences up to the
        last one that have no message, and ``gaps`` counts only those after the first message.
        """
        can_replace = self.removals.overwrites or not self.removals.has_only_logged_removals
        explained_removals = replica.last - other.last if can_replace else 0
        lacks_first_messages = not explained_removals and 0 < other.first < replica.first
        extra_removals = max(replica.removed - other.removed, replica.gaps - other.gaps)
        return lacks_first_messages or extra_removals > explained_removals

    def _may_have_lost_while_busy(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` can lack messages of ``other``, while clients write.

        The last sequence and the number of removed messages only grow, so they can be compared across two samples.
        """
        replica_before = self.earlier(replica) or replica
        other_before = self.earlier(other) or other
        has_extra_gap = self.removals.has_only_logged_gaps and self.has_removed_more(replica, other)
        return has_extra_gap or replica.last < other_before.last or replica_before.removed > other.removed

    def _has_lost_while_busy(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` is proven to lack messages that ``other`` keeps, while clients write.

        While clients write, a replica can merely lag, so having fewer messages proves nothing. There are three proofs:
        ``replica`` has removed more messages than a replica that is ahead of it, it has stopped storing messages, or it
        lacks messages in two samples.
        """
        if self._has_removed_more_although_behind(replica, other):
            return True
        replica_before = self.earlier(replica)
        other_before = self.earlier(other)
        if replica_before is None or other_before is None:
            return False  # any other proof needs two samples
        # ``replica`` was behind in the first sample, and has stored nothing since, although it had the time to catch up
        is_stuck_behind = replica_before.last == replica.last < other_before.last
        if is_stuck_behind and self.seconds >= REPLICATION:
            return True
        if self.removals.has_ttl:
            return False  # any message can have expired
        return self._lacks_in_both_samples(replica, other, replica_before, other_before)

    def _has_removed_more_although_behind(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` is behind ``other``, and yet has removed more messages, which proves a loss.

        This holds in a stream whose gaps come only from the Raft log, and not from TTLs or acknowledgements. ``other``
        is further in that log, so it has applied every deletion that ``replica`` can have applied.
        """
        is_behind = replica.last < other.last
        return self.removals.has_only_logged_gaps and is_behind and self.has_removed_more(replica, other)

    def _lacks_in_both_samples(
        self,
        replica: ReplicaNumbers,
        other: ReplicaNumbers,
        replica_before: ReplicaNumbers,
        other_before: ReplicaNumbers,
    ) -> bool:
        """Tell whether ``replica`` lacks messages of ``other`` in both samples, so that no delay explains it.

        The ``_before`` values are from the first sample, which is ``self.seconds`` older. Any one of four signs is
        enough: the same extra gaps, missing unacknowledged messages, missing values of a bucket, or extra removals.
        """
        had_time_to_replicate = self.seconds >= REPLICATION
        if had_time_to_replicate:
            are_gaps_unchanged = (replica.gaps, other.gaps) == (replica_before.gaps, other_before.gaps)
            if are_gaps_unchanged and self._has_more_gaps(replica, other):
                return True
            if self._lacks_unacknowledged(replica, other) and self._lacks_unacknowledged(replica_before, other_before):
                return True
        # the last two signs apply only to a replica that has removed more messages
        if replica.removed <= other.removed:
            return False
        if self._lacks_values_in_both_samples(replica, other, replica_before, other_before):
            return True
        return self._keeps_extra_removals(replica, other, replica_before, other_before)

    def _lacks_values_in_both_samples(
        self,
        replica: ReplicaNumbers,
        other: ReplicaNumbers,
        replica_before: ReplicaNumbers,
        other_before: ReplicaNumbers,
    ) -> bool:
        """Tell whether ``replica`` has fewer values of a bucket than ``other``, both now and in the first sample.

        A purge reaches the replicas one after the other. So the difference proves nothing if either replica has shrunk.
        """
        may_be_purged = _has_shrunk(replica, replica_before) or _has_shrunk(other, other_before)
        lacks_values = self._has_fewer_values(replica, other) and self._has_fewer_values(replica_before, other_before)
        return lacks_values and not may_be_purged

    def _keeps_extra_removals(
        self,
        replica: ReplicaNumbers,
        other: ReplicaNumbers,
        replica_before: ReplicaNumbers,
        other_before: ReplicaNumbers,
    ) -> bool:
        """Tell whether ``replica`` has removed more messages because it lost them, and not because ``other`` lags.

        The ``_before`` values are from the first of two samples, which are ``self.seconds`` apart. If ``other`` merely
        lags, the difference in removed messages changes between the samples. After a loss, it stays the same.
        """
        is_difference_constant = replica.removed - other.removed == replica_before.removed - other_before.removed
        has_removed_more = self.has_removed_more(replica, other)
        had_removed_more = self.has_removed_more(replica_before, other_before)
        acknowledgements_remove_messages = self.removals.acks_remove_messages
        # A busy bucket replaces more values between two samples than a replica has lost, which would hide the loss from
        # the comparison across samples below. So in a bucket, the same surplus of removals in both samples is a loss.
        is_bucket = self.removals.denies_delete
        if is_bucket and has_removed_more and had_removed_more:
            return is_difference_constant and not acknowledgements_remove_messages
        # Otherwise ``other`` must still keep messages that ``replica`` had removed in the first sample, although it has
        # had the time to catch up (REPLICATION seconds). Only late acknowledgements can still explain that.
        if self.seconds < REPLICATION or not self.has_removed_more(replica_before, other):
            return False
        if acknowledgements_remove_messages:
            return not self._can_acknowledgements_explain(replica_before, is_difference_constant=is_difference_constant)
        return True

    def _can_acknowledgements_explain(self, replica_before: ReplicaNumbers, *, is_difference_constant: bool) -> bool:
        """Tell whether a replica may have removed more messages than another only because they were acknowledged.

        Acknowledgements can reach the other replica late, but the difference then changes between the samples. Servers
        of different versions can also keep acknowledged messages for good. Neither is an explanation if the replica had
        removed more messages in the first sample than can have been acknowledged.
        """
        may_keep_acknowledged = self.has_mixed_versions and self.outstanding > 0
        is_plausible = not is_difference_constant or may_keep_acknowledged
        return is_plausible and not self._had_removed_unacknowledged(replica_before)

    def _lacks_unacknowledged(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether only ``replica`` lacks unacknowledged messages, and their expiry does not explain that."""
        return bool(replica.shortfall) and not other.shortfall and not self._is_expiring(replica, other)

    def _had_removed_unacknowledged(self, earlier: ReplicaNumbers) -> bool:
        """Tell whether a replica had removed more messages in the earlier sample than can be acknowledged by now."""
        last_sequence = max(replica.last for replica in self.copies.values())
        return earlier.removed > last_sequence - self.outstanding

    def _has_fewer_values(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether the replica of a bucket has fewer messages than its distance to ``other`` in the log explains.

        A message adds at most one value. It removes at most the history of its key.
        """
        is_bucket = self.removals.history > 0 and self.removals.has_only_logged_removals
        if not is_bucket:
            return False
        sequences_ahead = replica.last - other.last
        max_net_removals = self.removals.history - 1
        explained_values = sequences_ahead * max_net_removals if sequences_ahead > 0 else -sequences_ahead
        missing_values = (other.messages or 0) - (replica.messages or 0)
        return missing_values > explained_values

    def _has_more_gaps(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` has gaps that ``other`` lacks, in a stream whose messages expire in their order."""
        expires_in_order = (
            self.removals.has_max_age and self.removals.has_only_logged_gaps and not self.removals.overwrites
        )
        if not expires_in_order or other.is_empty:
            return False
        # gaps can be among the first sequences, which have already expired in ``other``
        expired_only_in_other = max(0, other.first - replica.first)
        return replica.gaps - other.gaps > expired_only_in_other

    def _is_expiring(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether one of two replicas begins with a message that has expired by the clock of another server."""
        oldest = min(replica, other, key=attrgetter("first"))
        is_due = oldest.first_at + self.removals.max_age < self.now + REPLICATION
        return self.removals.has_max_age and replica.first != other.first and is_due

    def has_removed_more(self, replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
        """Tell whether ``replica`` has removed more messages than ``other``, though it has not received more."""
        # each server lets the oldest messages expire by its own clock
        is_comparable = not self.removals.has_max_age or replica.first == other.first
        return is_comparable and replica.last <= other.last and replica.removed > other.removed


def _has_shrunk(replica: ReplicaNumbers, before: ReplicaNumbers) -> bool:
    return (replica.messages or 0) < (before.messages or 0)


def is_other_history(replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
    """Tell whether one of two replicas has the higher sequence, but the other has the newer message."""
    shorter, longer = (replica, other) if replica.last < other.last else (other, replica)
    return longer.last > shorter.last and 0 < longer.last_at < shorter.last_at - CLOCK_TOLERANCE


def _end_differently(replica: ReplicaNumbers, other: ReplicaNumbers) -> bool:
    """Tell whether two replicas have different messages under the same last sequence, by the times of these."""
    if replica.last != other.last:
        return False
    # a server that has removed the last message can report any time for it
    are_times_reliable = all(side.messages and side.last_at and not side.gaps for side in (replica, other))
    return are_times_reliable and abs(replica.last_at - other.last_at) > CLOCK_TOLERANCE
