"""Comparison of a stream's copies, to find those that lack messages. A pure function of the ``Cluster``.

A copy is described by its first and last sequence, its number of messages and the time of its last message. Its gaps
are the sequences in that range without a message, which the server reports as ``num_deleted``. A damaged copy is as
likely to lead as any other, so the leader has only one vote.

While clients write, the numbers differ because the servers respond at different moments. But all replicas apply the
same log, and the number of removed messages only grows with it. So a copy has lost messages if it has removed more than
another copy without being further in the log.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import Final

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Discard
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Position, Stream, StreamConfig, StreamState

_QUIET: Final = 20.0
"""Seconds without a message after which all copies of a stream are the same."""

_UNKNOWN_CLOCK: Final = 40.0
"""Assumed lag in seconds of a server's clock that was not read."""

_CLOCKS: Final = 1.0
"""Tolerance in seconds for the times of messages, because each leader uses its own clock."""

_APPLIED: Final = 2.0
"""Seconds within which every current replica has removed a message that one of them has removed."""

_LIMITS: Final = ("max_msgs", "max_bytes", "max_msgs_per_subject")


class Copy(Struct, frozen=True, gc=False):
    """The messages of a stream on one node; ``last_at`` is in Unix seconds.

    ``messages`` is ``None`` if only the last message was read, from the disk. With ``is_current`` the server is
    healthy, and it leads the stream or the leader reports it as current.
    """

    node: str
    last: int
    last_at: float
    messages: int | None = None
    first: int = 0
    is_current: bool = False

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
    def numbers(self) -> str:
        """Return the message count and last sequence as text, such as ``5 messages up to 7 (2 deleted)``."""
        if self.messages is None:
            return f"messages up to {self.last}"
        counted = f"{self.messages} message{'' if self.messages == 1 else 's'} up to {self.last}"
        return f"{counted} ({self.gaps} deleted)" if self.gaps else counted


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


def is_other_history(shorter: Copy, longer: Copy) -> bool:
    """Tell whether two copies have diverged: ``longer`` has a higher sequence, but ``shorter`` has a newer message."""
    return longer.last > shorter.last and 0 < longer.last_at < shorter.last_at - _CLOCKS


def copy_of(node: str, state: StreamState, *, is_current: bool = False) -> Copy:
    """Return the copy that a server reports."""
    return Copy(node, state.last_sequence, state.last_at, state.messages, state.first_sequence, is_current)


class Copies:
    """The copies of all streams of a cluster. Each value is computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    @cached_property
    def votes(self) -> tuple[Vote, ...]:
        """The replicated streams whose copies differ and will not become the same."""
        found = (self._vote(stream) for stream in self._cluster.streams if self._may_differ(stream))
        return tuple(each for each in found if each is not None)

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
                    gaining.update((discarded,) if comparison.has_own(other, own) else ())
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
            or abs(state.last_at - leader.last_at) > _CLOCKS
            for _, state in self.reported(stream)
        )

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
        if not differing:
            return None
        voters = [leader, *(each for each in followers if each.is_current or each in differing)]
        whole = [each for each in voters if not any(comparison.has_own(other, each) for other in voters)]
        sides = ([other for other in voters if not comparison.differs(each, other)] for each in whole or voters)
        kept = max(sides, key=len)
        odd = tuple(each for each in voters if each not in kept)
        is_contested = any(comparison.may_have_own(each, kept[0]) for each in odd)
        return Vote(stream, tuple(kept), odd, name, is_contested)

    def _comparison(self, stream: Stream) -> _Comparison:
        copies = self.of(stream)
        if self._earlier is None:
            state = stream.state
            times = (
                *(each.last_at for each in copies.values()),
                *((state.created_at, state.led_since) if state else ()),
            )
            is_quiet = 0 < max(times, default=0.0) < self._quiet_since
            return _Comparison(stream.config, copies, {}, is_quiet=is_quiet)
        before = {name: copy_of(name, state) for name, state in self._earlier.reported(stream)}
        seconds = self._cluster.observed_at - self._cluster.earlier.get().observed_at
        return _Comparison(stream.config, copies, before, seconds=seconds)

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
        """The time before which a message has reached every replica, by the slowest clock of a server."""
        servers = (node.server for node in self._cluster.nodes if isinstance(node.jetstream, Seen))
        offsets = (each.value.clock_offset if isinstance(each, Seen) else -_UNKNOWN_CLOCK for each in servers)
        return self._cluster.observed_at + min((0.0, *offsets)) - _QUIET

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


def _is_healthy(node: Node) -> bool:
    return isinstance(node.health, Seen) and node.health.value.ok


class _Comparison:
    """The copies of one stream by node. With two samples, also the copies as they were ``seconds`` earlier."""

    def __init__(
        self,
        config: StreamConfig,
        copies: Mapping[str, Copy],
        before: Mapping[str, Copy],
        *,
        seconds: float = 0.0,
        is_quiet: bool = False,
    ) -> None:
        self.copies, self._before, self._seconds, self._is_quiet = copies, before, seconds, is_quiet
        settings = dict(config.settings)
        self._has_max_age = settings.get("max_age", "0") != "0"
        self._has_ttl = settings.get("allow_msg_ttl", "false") != "false"
        self._is_consumed = settings.get("retention", "limits").strip('"') != "limits"
        # only the Raft log removes messages, not expiry or acknowledgements
        self._is_kept = not (self._has_max_age or self._has_ttl or self._is_consumed)
        self._denies_delete = settings.get("deny_delete") == "true"
        self._overwrites = settings.get("allow_rollup_hdrs") == "true" or any(
            settings.get(name, "0") not in {"0", "-1"} for name in _LIMITS
        )

    def differs(self, one: Copy, other: Copy) -> bool:
        """Tell whether two copies differ by more than the delay between the servers' responses explains."""
        if self._is_at_rest(one, other):
            return (one.messages, one.last) != (other.messages, other.last) or _are_forked(one, other)
        if self._is_in_motion(one, other):
            return self._has_lost(one, other) or self._has_lost(other, one)
        return is_other_history(one, other) or is_other_history(other, one)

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
        if self._has_ttl or one.removed <= other.removed:
            return False
        # a deletion may not have reached a replica yet, but no later message can overtake it
        if not self._is_consumed and one.last < other.last and self._has_removed_more(one, other):
            return True
        mine, theirs = self._before.get(one.node), self._before.get(other.node)
        if mine is None or theirs is None:
            return False
        # in a bucket each removal comes with a message, and a busy bucket removes more messages than the copy lacks
        if self._denies_delete and self._has_removed_more(one, other) and self._has_removed_more(mine, theirs):
            return not self._is_consumed and one.removed - other.removed == mine.removed - theirs.removed
        return self._seconds >= _APPLIED and self._has_removed_more(mine, other)

    def _has_removed_more(self, one: Copy, other: Copy) -> bool:
        """Tell whether ``one`` has removed more messages than ``other``, though it has not received more."""
        # each server lets the oldest messages expire by its own clock
        is_comparable = not self._has_max_age or one.first == other.first
        return is_comparable and one.last <= other.last and one.removed > other.removed


def _are_forked(one: Copy, other: Copy) -> bool:
    """Tell whether each of two copies ends with a message that the other one never had."""
    if one.last != other.last:
        return is_other_history(one, other) or is_other_history(other, one)
    # a server that has removed the last message can report any time for it
    is_plain = all(each.messages and each.last_at and not each.gaps for each in (one, other))
    return is_plain and abs(one.last_at - other.last_at) > _CLOCKS
