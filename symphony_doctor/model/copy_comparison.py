"""The relation between two copies of a stream, by their numbers in one sample or in two.

A copy is described by its first and last sequence, its number of messages and the time of its last message. Its gaps
are the sequences in that range without a message, which the server reports as ``num_deleted``. A damaged copy is as
likely to lead as any other, so the leader has only one vote.

While clients write, the numbers differ because the servers respond at different moments. But all replicas apply the
same log, and the number of removed messages only grows with it. So a copy has lost messages if it has removed more than
another copy without being further in the log.

Callers differ in how they treat ``Relation.UNKNOWN``. A finding needs a proof, and a change counts a doubt as a risk.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct

from symphony_doctor.model import retention
from symphony_doctor.model.jetstream import StreamConfig, StreamState
from symphony_doctor.model.timing import CLOCK_TOLERANCE, REPLICATION


class Relation(Enum):
    """How a copy relates to the messages of another one. It has a direction: a copy that is ahead misses nothing."""

    SAME = auto()
    """it has the messages of the other copy, except those that arrived since the earlier sample"""
    BEHIND = auto()
    """it has not reached the sequence of the earlier sample, but may catch up"""
    LACKING = auto()
    """it misses messages, and does not receive them"""
    DIVERGED = auto()
    """each copy ends with a message that the other one never had"""
    UNKNOWN = auto()
    """it seems to miss messages, but a delay or their expiry can explain that"""


LASTING: Final = frozenset((Relation.LACKING, Relation.DIVERGED))
"""The relations that do not pass with time."""


class Copy(Struct, frozen=True, gc=False):
    """The messages of a stream on one node; ``first_at`` and ``last_at`` are in Unix seconds.

    ``messages`` is ``None`` if only the last message was read, from the disk. With ``is_current`` the server is
    healthy, and it leads the stream or the leader reports it as current. ``shortfall`` is that of ``StreamState``.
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
        return max(0, self.removed - max(self.first, 1) + 1) if self.messages else 0

    @property
    def is_empty(self) -> bool:
        """Tell whether the copy is known to have no message."""
        return self.messages == 0 or self.last == 0

    @property
    def state(self) -> tuple[int | None, int, int]:
        """Return the messages and the first and last sequence. Servers report any first sequence for an empty copy."""
        return self.messages, self.first if self.messages else 0, self.last

    @property
    def numbers(self) -> str:
        """Return the message count and last sequence as text, such as ``5 messages up to 7 (2 deleted)``."""
        if self.messages is None:
            return f"messages up to {self.last}"
        counted = f"{self.messages} message{'' if self.messages == 1 else 's'} up to {self.last}"
        return f"{counted} ({self.gaps} deleted)" if self.gaps else counted


def without_numbers(text: str) -> str:
    """Remove each ``Copy.numbers`` from a text. They change with every message that a client writes."""
    return re.sub(r"([0-9]+ messages?|messages) up to [0-9]+( \([0-9]+ deleted\))?", "", text)


def copy_of(node: str, state: StreamState, *, is_current: bool = False) -> Copy:
    """Return the copy that a server reports."""
    return Copy(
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
    is_consumed: bool = True
    """acknowledgements remove messages. Each replica does so when its consumers have received them"""
    overwrites: bool = True
    denies_delete: bool = False
    history: int = 0
    """the values of each key, in a bucket in which a message replaces only those with the same key"""

    @classmethod
    def of(cls, config: StreamConfig) -> Removals:
        """Read them from a configuration."""
        has_ttl, rolls_up, denies_delete = (
            retention.setting(config, key) == "true" for key in ("allow_msg_ttl", "allow_rollup_hdrs", "deny_delete")
        )
        messages, size, per_subject = (retention.number(config, key) for key in retention.SIZE_LIMITS)
        overwrites = bool(rolls_up or messages or size or per_subject)
        history = per_subject if denies_delete and (not size or retention.refuses_when_full(config)) else 0
        is_consumed = retention.removes_acknowledged(config)
        return cls(retention.max_age(config), has_ttl, is_consumed, overwrites, denies_delete, history)

    @property
    def has_max_age(self) -> bool:
        """Tell whether the oldest messages expire, on each server by its own clock."""
        return self.max_age < inf

    @property
    def is_ordered(self) -> bool:
        """Tell whether only the Raft log makes gaps."""
        return not self.has_ttl and not self.is_consumed

    @property
    def is_logged(self) -> bool:
        """Tell whether only the Raft log removes messages, not expiry or acknowledgements."""
        return self.is_ordered and not self.has_max_age


class Comparison(Struct, frozen=True):
    """The copies of one stream by node. With two samples, ``before`` has them as they were ``seconds`` earlier.

    ``now`` is the time of the sample by the fastest clock of a server. With ``is_quiet``, the only sample was taken
    long after the last message. ``outstanding`` is the most messages that one consumer has yet to acknowledge.
    """

    copies: Mapping[str, Copy]
    before: Mapping[str, Copy] | None = None
    removals: Removals = Removals()
    now: float = 0.0
    seconds: float = 0.0
    is_quiet: bool = False
    outstanding: int = 0
    has_mixed_versions: bool = False
    """the servers may then keep acknowledged messages, except for one that has just started"""

    def relation(self, one: Copy, other: Copy) -> Relation:
        """Return how ``one`` relates to the messages of ``other``."""
        is_final = self.is_at_rest(one, other) and not self._is_expiring(one, other)
        if is_other_history(one, other) or (is_final and _end_differently(one, other)):
            return Relation.DIVERGED
        if self._is_in_motion(one, other):
            lacks = self._has_lost(one, other)
            may_lack = self._may_have_lost(one, other)
        else:
            may_lack = self._is_short(one, other)
            is_unexplained = is_final or one.last < other.last or self._has_more_gaps(one, other)
            lacks = may_lack and is_unexplained and self.is_at_rest(one, other)
        if lacks:
            return Relation.LACKING
        if self.before and self.lag(one, other):
            return Relation.BEHIND
        return Relation.UNKNOWN if may_lack else Relation.SAME

    def lag(self, one: Copy, other: Copy) -> int:
        """Return the sequences by which ``one`` is behind. Those that arrived since an earlier sample do not count."""
        due = other.last if self.before is None else max((each.last for each in self.before.values()), default=0)
        return max(0, min(due, other.last) - one.last)

    def differs(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies differ by more than the delay between the servers' responses explains."""
        return self.relation(one, other) in LASTING or self.relation(other, one) in LASTING

    def side(self, one: Copy, copies: Iterable[Copy]) -> list[Copy]:
        """Return the copies that agree with ``one``, without those that lack messages of another of them.

        While clients write, a server that responds late can seem to agree with a whole copy and with a short one.
        """
        alike = [each for each in copies if not self.differs(one, each)]
        return [
            each
            for each in alike
            if each is one or not any(self.has_own(other, each) and self.differs(other, each) for other in alike)
        ]

    def has_own(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has messages that ``other`` lacks. Doubt counts, unless both follow a busy log."""
        relation = Relation.SAME if one.is_empty or one is other else self.relation(other, one)
        return relation in LASTING or (relation is not Relation.SAME and not self._is_in_motion(one, other))

    def may_have_own(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` may have messages that ``other`` lacks. Doubt counts, unless a copy confirms ``other``.

        The servers report the number of gaps, not their positions, so ``one`` may have messages there. If only
        ``other`` has later messages, it may have received them outside the cluster, under sequences that ``one`` used
        too.
        """
        if self.has_own(one, other):
            return True
        if one.is_empty or not self.differs(one, other):
            return False
        has_gaps = other.gaps > 0 and one.removed > other.removed
        went_on = other.last > one.last and one.is_current and other.is_current and self.is_at_rest(one, other)
        if not has_gaps and not went_on:
            return False
        return not any(
            each is not other and each.is_current and not self.differs(each, other) for each in self.copies.values()
        )

    def is_undecided(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``other`` has removed more than ``one``, and only a second sample can show why."""
        return not self.before and self._is_in_motion(one, other) and self.has_removed_more(other, one)

    def is_behind_for_long(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies differ, and no message of the last moment explains it."""
        behind = min(one, other, key=lambda each: each.last)
        return one.state != other.state and behind.last_at < max(one.last_at, other.last_at, self.now) - CLOCK_TOLERANCE

    def seems_to_lack(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has removed messages that ``other`` keeps. A second sample decides."""
        if self.removals.has_ttl:
            return False
        if self.removals.is_consumed:
            # also if its server responded last, and so has received more
            has_too_few = one.removed > other.removed and (one.messages or 0) < min(
                self.outstanding, other.messages or 0
            )
            return has_too_few or self._falls_short(one, other) or self.has_removed_more(one, other)
        if self.removals.has_max_age and one.first != other.first:
            return self._has_more_gaps(one, other)
        # each later message may have replaced an earlier one
        went_on = one.last > other.last and (one.messages or 0) >= (other.messages or 0)
        return one.removed > other.removed and not (went_on and self.removals.overwrites)

    def earlier(self, copy: Copy) -> Copy | None:
        """Return a copy as it was in the earlier sample, if that has it."""
        return self.before.get(copy.node) if self.before else None

    def is_at_rest(self, *copies: Copy) -> bool:
        """Tell whether some copies are known neither to receive nor to remove messages."""
        if not self.before:
            return self.is_quiet and self.removals.is_logged
        return all(
            (then := self.earlier(each)) is not None and (then.messages, then.last) == (each.messages, each.last)
            for each in copies
        )

    def _is_in_motion(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies follow the same Raft log and may still receive messages."""
        is_one_log = one.is_current and other.is_current and not is_other_history(one, other)
        return is_one_log and not self.is_at_rest(one, other)

    def _is_short(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` would lack messages of ``other`` if both had been read at the same instant."""
        if one.last < other.last or _end_differently(one, other):
            return True
        if one.is_empty or other.is_empty or one.messages is None or other.messages is None:
            return one.is_empty and not other.is_empty
        if other.messages < self.outstanding <= one.messages:
            return False  # its gaps are acknowledged messages, and the other copy has lost some that are not
        # each later message can have replaced an earlier one
        replaced = one.last - other.last if self.removals.overwrites or not self.removals.is_logged else 0
        begins_later = not replaced and 0 < other.first < one.first
        return begins_later or max(one.removed - other.removed, one.gaps - other.gaps) > replaced

    def _may_have_lost(self, one: Copy, other: Copy) -> bool:
        """Tell whether the two numbers that only grow leave a doubt, while clients write."""
        mine = self.earlier(one) or one
        theirs = self.earlier(other) or other
        has_gap = self.removals.is_ordered and self.has_removed_more(one, other)
        return has_gap or one.last < theirs.last or mine.removed > other.removed

    def _has_lost(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` lacks messages that ``other`` keeps, while clients write."""
        # a deletion may not have reached a replica yet, but no later message can overtake it
        if self.removals.is_ordered and one.last < other.last and self.has_removed_more(one, other):
            return True
        mine = self.earlier(one)
        theirs = self.earlier(other)
        if mine is None or theirs is None:
            return False
        if self.seconds >= REPLICATION and mine.last == one.last < theirs.last:
            return True  # it counts as current, but stores nothing
        return not self.removals.has_ttl and self._keeps_lacking(one, other, mine, theirs)

    def _keeps_lacking(self, one: Copy, other: Copy, mine: Copy, theirs: Copy) -> bool:
        """Tell whether ``one`` has removed too many messages in both samples. It was ``mine``, ``other`` ``theirs``."""
        has_lasted = self.seconds >= REPLICATION
        if has_lasted and (one.gaps, other.gaps) == (mine.gaps, theirs.gaps) and self._has_more_gaps(one, other):
            return True
        if has_lasted and self._falls_short(one, other) and self._falls_short(mine, theirs):
            return True
        if one.removed <= other.removed:
            return False
        # a purge lets the numbers fall, and reaches the replicas one after the other
        is_growing = (one.messages or 0) >= (mine.messages or 0) and (other.messages or 0) >= (theirs.messages or 0)
        if is_growing and self._has_fewer_values(one, other) and self._has_fewer_values(mine, theirs):
            return True
        is_constant = one.removed - other.removed == mine.removed - theirs.removed
        # in a bucket each removal comes with a message, and a busy bucket removes more messages than the copy lacks
        if self.removals.denies_delete and self.has_removed_more(one, other) and self.has_removed_more(mine, theirs):
            return not self.removals.is_consumed and is_constant
        may_be_leftovers = self.has_mixed_versions and self.outstanding > 0
        # the replica of a consumer can lag for long, but not by the same number
        is_no_lag = (
            (is_constant and not may_be_leftovers) or not self.removals.is_consumed or self._lacked_outstanding(mine)
        )
        return has_lasted and self.has_removed_more(mine, other) and is_no_lag

    def _falls_short(self, one: Copy, other: Copy) -> bool:
        """Tell whether only ``one`` lacks unacknowledged messages, and their expiry does not explain that."""
        return bool(one.shortfall) and not other.shortfall and not self._is_expiring(one, other)

    def _lacked_outstanding(self, earlier: Copy) -> bool:
        """Tell whether a copy had removed more messages in the earlier sample than can be acknowledged by now."""
        last = max(copy.last for copy in self.copies.values())
        return earlier.removed > last - self.outstanding

    def _has_fewer_values(self, one: Copy, other: Copy) -> bool:
        """Tell whether a bucket's copy has fewer messages than the distance in the log explains.

        A message adds at most one value. It removes at most the history of its key.
        """
        ahead = one.last - other.last
        explained = ahead * (self.removals.history - 1) if ahead > 0 else -ahead
        is_bucket = self.removals.history > 0 and self.removals.is_logged
        return is_bucket and (other.messages or 0) - (one.messages or 0) > explained

    def _has_more_gaps(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has gaps that ``other`` lacks, in a stream whose messages expire in their order."""
        if not self.removals.has_max_age or self.removals.overwrites or not self.removals.is_ordered or other.is_empty:
            return False
        return one.gaps - other.gaps > max(0, other.first - one.first)

    def _is_expiring(self, one: Copy, other: Copy) -> bool:
        """Tell whether a copy begins with a message that has expired by the clock of another server."""
        oldest = min(one, other, key=lambda each: each.first)
        is_due = oldest.first_at + self.removals.max_age < self.now + REPLICATION
        return self.removals.has_max_age and one.first != other.first and is_due

    def has_removed_more(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has removed more messages than ``other``, though it has not received more."""
        # each server lets the oldest messages expire by its own clock
        is_comparable = not self.removals.has_max_age or one.first == other.first
        return is_comparable and one.last <= other.last and one.removed > other.removed


def is_other_history(one: Copy, other: Copy) -> bool:
    """Tell whether one of two copies has the higher sequence, but the other has the newer message."""
    shorter, longer = (one, other) if one.last < other.last else (other, one)
    return longer.last > shorter.last and 0 < longer.last_at < shorter.last_at - CLOCK_TOLERANCE


def _end_differently(one: Copy, other: Copy) -> bool:
    """Tell whether two copies have different messages under the same last sequence."""
    # a server that has removed the last message can report any time for it
    is_plain = one.last == other.last and all(each.messages and each.last_at and not each.gaps for each in (one, other))
    return is_plain and abs(one.last_at - other.last_at) > CLOCK_TOLERANCE
