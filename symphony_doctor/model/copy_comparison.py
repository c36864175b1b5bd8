"""Comparison of two copies of a stream by their numbers, in one sample or in two.

A copy is described by its first and last sequence, its number of messages and the time of its last message. Its gaps
are the sequences in that range without a message, which the server reports as ``num_deleted``. A damaged copy is as
likely to lead as any other, so the leader has only one vote.

While clients write, the numbers differ because the servers respond at different moments. But all replicas apply the
same log, and the number of removed messages only grows with it. So a copy has lost messages if it has removed more than
another copy without being further in the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.model.jetstream import StreamConfig, StreamState

CLOCKS: Final = 1.0
"""Tolerance in seconds for the times of messages, because each leader uses its own clock."""

_APPLIED: Final = 2.0
"""Seconds within which every current replica has removed a message that one of them has removed."""

_NANOSECONDS: Final = 1e9
_DIGITS: Final = 19

_LIMITS: Final = ("max_msgs", "max_bytes", "max_msgs_per_subject")


class Copy(Struct, frozen=True, gc=False):
    """The messages of a stream on one node; ``first_at`` and ``last_at`` are in Unix seconds.

    ``messages`` is ``None`` if only the last message was read, from the disk. With ``is_current`` the server is
    healthy, and it leads the stream or the leader reports it as current.
    """

    node: str
    last: int
    last_at: float
    messages: int | None = None
    first: int = 0
    is_current: bool = False
    first_at: float = 0.0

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


def is_other_history(shorter: Copy, longer: Copy) -> bool:
    """Tell whether two copies have diverged: ``longer`` has a higher sequence, but ``shorter`` has a newer message."""
    return longer.last > shorter.last and 0 < longer.last_at < shorter.last_at - CLOCKS


def copy_of(node: str, state: StreamState, *, is_current: bool = False) -> Copy:
    """Return the copy that a server reports."""
    return Copy(
        node, state.last_sequence, state.last_at, state.messages, state.first_sequence, is_current, state.first_at
    )


class Comparison:
    """The copies of one stream by node. With two samples, also the copies as they were ``seconds`` earlier.

    ``now`` is the time of the sample by the fastest clock of a server.
    """

    def __init__(
        self,
        config: StreamConfig,
        copies: Mapping[str, Copy],
        before: Mapping[str, Copy],
        *,
        now: float,
        seconds: float = 0.0,
        is_quiet: bool = False,
    ) -> None:
        self.copies, self._before, self._seconds, self._is_quiet = copies, before, seconds, is_quiet
        settings = dict(config.settings)
        self._now = now
        self._max_age = _number(settings, "max_age") / _NANOSECONDS
        self._has_max_age = settings.get("max_age", "0") != "0"
        self._has_ttl = settings.get("allow_msg_ttl", "false") != "false"
        self._is_consumed = settings.get("retention", "limits").strip('"') != "limits"
        # only the Raft log removes messages, not expiry or acknowledgements
        self._is_kept = not (self._has_max_age or self._has_ttl or self._is_consumed)
        self._denies_delete = settings.get("deny_delete") == "true"
        self._overwrites = settings.get("allow_rollup_hdrs") == "true" or any(
            settings.get(name, "0") not in {"0", "-1"} for name in _LIMITS
        )
        evicts = _number(settings, "max_bytes") and settings.get("discard", "").strip('"') != "new"
        is_bucket = self._denies_delete and self._is_kept and not evicts
        self._history = _number(settings, "max_msgs_per_subject") if is_bucket else 0

    @property
    def is_consumed(self) -> bool:
        """Tell whether acknowledgements remove messages. Each replica does so when its consumers have received them."""
        return self._is_consumed

    def is_behind_for_long(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies differ, and no message of the last moment explains it."""
        behind = min(one, other, key=lambda each: each.last)
        return one.state != other.state and behind.last_at < max(one.last_at, other.last_at, self._now) - CLOCKS

    def seems_to_lack(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has removed messages that ``other`` keeps. A second sample decides."""
        if self._has_ttl:
            return False
        if self._is_consumed:
            return self._has_removed_more(one, other)
        if self._has_max_age and one.first != other.first:
            return self._has_more_gaps(one, other)
        # each later message may have replaced an earlier one
        is_replaced = one.last > other.last and (one.messages or 0) >= (other.messages or 0) and self._overwrites
        return one.removed > other.removed and not is_replaced

    def differs(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies differ by more than the delay between the servers' responses explains."""
        if self._is_at_rest(one, other):
            if self._is_expiring(one, other):
                return one.last != other.last or self._has_more_gaps(one, other) or self._has_more_gaps(other, one)
            return one.state != other.state or _are_forked(one, other)
        if self._is_in_motion(one, other):
            return self._has_lost(one, other) or self._has_lost(other, one)
        return is_other_history(one, other) or is_other_history(other, one)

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
        """Tell whether the numbers show that ``one`` has messages that ``other`` lacks, and will not get."""
        if one.is_empty or one is other:
            return False
        if self._is_in_motion(one, other):
            return self._has_lost(other, one)
        if other.is_empty or one.last > other.last or _are_forked(one, other):
            return True
        if one.messages is None or other.messages is None:
            return False
        # each later message can have replaced an earlier one
        replaced = other.last - one.last if self._overwrites or not self._is_kept else 0
        begins_earlier = not replaced and 0 < one.first < other.first
        return begins_earlier or max(other.removed - one.removed, other.gaps - one.gaps) > replaced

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
        went_on = other.last > one.last and one.is_current and other.is_current and self._is_at_rest(one, other)
        if not has_gaps and not went_on:
            return False
        return not any(
            each is not other and each.is_current and not self.differs(each, other) for each in self.copies.values()
        )

    def is_undecided(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``other`` has removed more than ``one``, and only a second sample can show why."""
        return not self._before and self._is_in_motion(one, other) and self._has_removed_more(other, one)

    def _is_at_rest(self, *copies: Copy) -> bool:
        if not self._before:
            return self._is_quiet and self._is_kept
        return all(
            (then := self._before.get(each.node)) is not None
            and (then.messages, then.last) == (each.messages, each.last)
            for each in copies
        )

    def _is_in_motion(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies follow the same Raft log and may still receive messages."""
        is_one_log = not is_other_history(one, other) and not is_other_history(other, one)
        return one.is_current and other.is_current and is_one_log and not self._is_at_rest(one, other)

    def _has_lost(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` lacks messages that ``other`` keeps, while clients write."""
        # a deletion may not have reached a replica yet, but no later message can overtake it
        is_ordered = not self._has_ttl and not self._is_consumed
        if is_ordered and one.last < other.last and self._has_removed_more(one, other):
            return True
        mine, theirs = self._before.get(one.node), self._before.get(other.node)
        if mine is None or theirs is None:
            return False
        if self._seconds >= _APPLIED and mine.last == one.last < theirs.last:
            return True  # it counts as current, but stores nothing
        return not self._has_ttl and self._keeps_lacking(one, other, mine, theirs)

    def _keeps_lacking(self, one: Copy, other: Copy, mine: Copy, theirs: Copy) -> bool:
        """Tell whether ``one`` has removed too many messages in both samples. It was ``mine``, ``other`` ``theirs``."""
        has_lasted = self._seconds >= _APPLIED
        if has_lasted and (one.gaps, other.gaps) == (mine.gaps, theirs.gaps) and self._has_more_gaps(one, other):
            return True
        if one.removed <= other.removed:
            return False
        # a purge lets the numbers fall, and reaches the replicas one after the other
        is_growing = (one.messages or 0) >= (mine.messages or 0) and (other.messages or 0) >= (theirs.messages or 0)
        if is_growing and self._has_fewer_values(one, other) and self._has_fewer_values(mine, theirs):
            return True
        is_constant = one.removed - other.removed == mine.removed - theirs.removed
        # in a bucket each removal comes with a message, and a busy bucket removes more messages than the copy lacks
        if self._denies_delete and self._has_removed_more(one, other) and self._has_removed_more(mine, theirs):
            return not self._is_consumed and is_constant
        # the replica of a consumer can lag for long, but not by the same number
        return has_lasted and self._has_removed_more(mine, other) and (is_constant or not self._is_consumed)

    def _has_fewer_values(self, one: Copy, other: Copy) -> bool:
        """Tell whether a bucket's copy has fewer messages than the distance in the log explains.

        A message adds at most one value. It removes at most the history of its key.
        """
        ahead = one.last - other.last
        explained = ahead * (self._history - 1) if ahead > 0 else -ahead
        return self._history > 0 and (other.messages or 0) - (one.messages or 0) > explained

    def _has_more_gaps(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has gaps that ``other`` lacks, in a stream whose messages expire in their order."""
        if not self._has_max_age or self._overwrites or self._is_consumed or self._has_ttl or other.is_empty:
            return False
        return one.gaps - other.gaps > max(0, other.first - one.first)

    def _is_expiring(self, one: Copy, other: Copy) -> bool:
        """Tell whether a copy begins with a message that has expired by the clock of another server."""
        oldest = min(one, other, key=lambda each: each.first)
        is_due = oldest.first_at + self._max_age < self._now + _APPLIED
        return self._has_max_age and one.first != other.first and is_due

    def _has_removed_more(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has removed more messages than ``other``, though it has not received more."""
        # each server lets the oldest messages expire by its own clock
        is_comparable = not self._has_max_age or one.first == other.first
        return is_comparable and one.last <= other.last and one.removed > other.removed


def _number(settings: Mapping[str, str], name: str) -> int:
    """Return a limit of a stream; 0 if it has none."""
    value = settings.get(name, "")
    return int(value) if value.isdecimal() and len(value) <= _DIGITS else 0


def _are_forked(one: Copy, other: Copy) -> bool:
    """Tell whether each of two copies ends with a message that the other one never had."""
    if one.last != other.last:
        return is_other_history(one, other) or is_other_history(other, one)
    # a server that has removed the last message can report any time for it
    is_plain = all(each.messages and each.last_at and not each.gaps for each in (one, other))
    return is_plain and abs(one.last_at - other.last_at) > CLOCKS
