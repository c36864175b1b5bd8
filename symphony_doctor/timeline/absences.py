"""The periods in which each node was down or had no quorum, from its own log and from those of its peers."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from symphony_doctor.model import timing
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.log_history import OF_HOST, EntryKind, HistoryEntry
from symphony_doctor.model.timeline import Absence, Event, EventKind, Outage
from symphony_doctor.timeline.log_clocks import NodeHistory

_STALL_DELAY: Final = timing.LOST_QUORUM + timing.HEARTBEAT
"""Seconds from the last contact to the first complaint. raft.go waits 10 s, and then for the next timer of a stream."""

_VAGUE: Final = 2.0
"""Seconds by which that estimate is often too early."""

_STALL_REPEATS: Final = timing.LOST_QUORUM_SIGNAL + timing.LOST_QUORUM
"""Seconds after which a server would have repeated its complaint."""

_FIRST_ELECTION: Final = timing.ELECTION_TIMEOUT_MIN + timing.HEARTBEAT
"""Seconds from the loss of a node to the first election for one of its streams; raft.go waits 4 to 9 s."""

_SOONEST_ELECTION: Final = timing.ELECTION_TIMEOUT_MIN - timing.HEARTBEAT
"""The same at least: the last heartbeat can be a second older."""

_STALE: Final = 4 * timing.ROUTE_PING
"""Seconds within which a server closes a route that does not answer its pings."""

_AT_ONCE: Final = 1.0
_ENDS: Final = {
    EntryKind.STOPPED: EventKind.STOPPED,
    EntryKind.KILLED: EventKind.KILLED,
    EntryKind.OUT_OF_MEMORY: EventKind.OUT_OF_MEMORY,
    EntryKind.EXITED: EventKind.CRASHED,
    EntryKind.FATAL: EventKind.CRASHED,
    EntryKind.JETSTREAM_DISABLED: EventKind.JETSTREAM_DISABLED,
}


class Witnesses:
    """What all logs say of routes and of the leaders of streams."""

    def __init__(self, histories: Sequence[NodeHistory]) -> None:
        self._names = {each.node.peer_name: each.name for each in histories}
        self._hosts = _nodes_by_host(histories)
        self.closed = [(each.name, entry) for each in histories for entry in each.of(EntryKind.ROUTE_CLOSED)]
        self.closed.sort(key=lambda each: each[1].at)
        self._opened = {each.name: each.of(EntryKind.ROUTE_OPENED) for each in histories}
        self._stops = sorted(entry.at for each in histories for entry in each.of(*_ENDS))
        self.elections: list[tuple[float, str, str]] = []
        """the time of each election for a stream, its winner, and the leader before it if that is known"""
        leaders: dict[int, str] = {}
        every = (
            (entry.at, each.name, entry.stream) for each in histories for entry in each.of(EntryKind.STREAM_LEADER)
        )
        for at, node, stream in sorted(every):
            self.elections.append((at, node, leaders.get(stream, "")))
            leaders[stream] = node

    def peer_of(self, entry: HistoryEntry) -> str:
        """Return the node at the other end of a route; empty if it is unknown."""
        return self._names.get(entry.peer or self._hosts.get(entry.about, ""), "")

    def reopened_at(self, witness: str, closed: HistoryEntry) -> float | None:
        """Return when a route to the same host was open again. A server closes duplicates while it opens routes."""
        opened = self._opened[witness]
        later = opened[max(0, bisect_right(opened, closed.at, key=lambda each: each.at) - len(self._names)) :]
        found = (each.at for each in later if each.about == closed.about and each.until >= closed.at - _AT_ONCE)
        return next((max(each, closed.at) for each in found), None)

    def elections_in(self, begin: float, end: float) -> list[tuple[float, str, str]]:
        """Return the elections after ``begin``, up to ``end``."""
        first, last = (bisect_right(self.elections, each, key=lambda election: election[0]) for each in (begin, end))
        return self.elections[first:last]

    def loss_of(self, node: str, after: float, before: float) -> tuple[float, bool] | None:
        """Return when the peers noticed that a node was gone, and whether that time is an estimate."""
        first, last = (bisect_right(self.closed, each, key=lambda closed: closed[1].at) for each in (after, before))
        closings = (entry.at for witness, entry in self.closed[first:last] if self._is_loss(node, witness, entry))
        closed = next(closings, None)
        # a host that loses its power closes no connection
        elections = self.elections_in(after + _SOONEST_ELECTION, min(before, closed or before))
        taken = (at for at, _, former in elections if former == node)
        if (elected := next(taken, None)) is not None and (closed is None or closed - elected < _STALE):
            return max(after, elected - _FIRST_ELECTION), True
        return None if closed is None else (closed, False)

    def _is_loss(self, node: str, witness: str, entry: HistoryEntry) -> bool:
        if witness == node or self.peer_of(entry) not in {node, ""}:
            return False
        if self.peer_of(entry):
            return True
        at = bisect_right(self._stops, entry.at + _AT_ONCE)
        is_other = at > 0 and self._stops[at - 1] > entry.at - _AT_ONCE
        return not is_other and self.reopened_at(witness, entry) != entry.at


def _nodes_by_host(histories: Sequence[NodeHistory]) -> dict[str, str]:
    """Return the server at each address of a route: as a line or a server names it, else the only one without it."""
    names: defaultdict[str, set[str]] = defaultdict(set)
    seen_by: defaultdict[str, set[str]] = defaultdict(set)
    for history in histories:
        for entry in history.of(EntryKind.ROUTE_CLOSED, EntryKind.ROUTE_OPENED):
            names[entry.about].add(entry.peer)
            seen_by[entry.about].add(history.node.peer_name)
        for route in history.node.routes.value if isinstance(history.node.routes, Seen) else ():
            for connection in route.details:
                names[connection.host].add(route.remote_name)
    servers = {each.node.peer_name for each in histories}
    remote = (host for host in names if not host.startswith("127.") and host != "::1")
    candidates = {host: names[host] - {""} or servers - seen_by[host] for host in remote}
    return {host: min(found) for host, found in candidates.items() if len(found) == 1}


def down_periods(history: NodeHistory, witnesses: Witnesses) -> Iterator[Absence]:
    """Yield the periods from each end of a server until it was ready again."""
    if history.lane.covered is None:
        return
    kills = [each.at for each in history.of(EntryKind.KERNEL_KILL)]
    cause: Event | None = None
    alive_at = started_at = None
    for entry in history.entries:
        if entry.kind in _ENDS:
            cause = cause or _cause(history.name, entry, kills)
        elif entry.kind is EntryKind.STARTED:
            is_repeated = started_at is not None and entry.at - started_at < _AT_ONCE / 10
            if cause is None and alive_at is not None and not is_repeated:
                cause = _killed(history.name, witnesses, kills, alive_at, entry.at)
            started_at = entry.at
        elif entry.kind is EntryKind.READY and cause is not None:
            yield Absence(cause, entry.at)
            cause = None
        elif cause is not None and entry.kind not in OF_HOST and _is_outlived(cause, entry, started_at):
            cause = None
        if entry.kind not in OF_HOST:
            alive_at = max(entry.until, alive_at or 0.0)
    first, end = history.lane.covered
    cause = cause or _last_kill(history, witnesses, kills, alive_at or first)
    if cause is not None and (cause.kind is EventKind.JETSTREAM_DISABLED or not history.node.is_up):
        yield Absence(cause, max(end, cause.at), is_open=True)


def _last_kill(history: NodeHistory, witnesses: Witnesses, kills: list[float], after: float) -> Event | None:
    """Return the end of a server that is down now and logged none, if anything tells its time."""
    if not history.node.is_down or history.node.has_process:
        return None
    found = _killed(history.name, witnesses, kills, after, inf)
    return found if found.at < inf else None


def _cause(node: str, entry: HistoryEntry, kills: list[float]) -> Event:
    is_memory = entry.kind is EntryKind.KILLED and any(abs(at - entry.at) < _FIRST_ELECTION for at in kills)
    return Event(entry.at, EventKind.OUT_OF_MEMORY if is_memory else _ENDS[entry.kind], node, entry.text)


def _is_outlived(cause: Event, entry: HistoryEntry, started_at: float | None) -> bool:
    """Tell whether a server went on after a fatal line, which was then of another part of Symphony."""
    is_same_run = (started_at or 0.0) < cause.at
    return cause.kind is EventKind.CRASHED and is_same_run and entry.at - cause.at > _STALL_REPEATS


def _killed(node: str, witnesses: Witnesses, kills: list[float], after: float, before: float) -> Event:
    """Return the end of a server that logged none. Without a witness, the next start stands for it."""
    noticed = witnesses.loss_of(node, after, before)
    near = (at for at in kills if after < at < before and (not noticed or abs(at - noticed[0]) < _FIRST_ELECTION))
    if (killed_at := next(near, None)) is not None:
        return Event(killed_at, EventKind.OUT_OF_MEMORY, node)
    at, is_estimated = noticed or (before, True)
    return Event(at, EventKind.KILLED, node, is_estimated=is_estimated)


def unlogged_periods(histories: Sequence[NodeHistory], witnesses: Witnesses) -> Iterator[Absence]:
    """Yield the periods in which peers had no route to a node whose own log is missing."""
    by_name = {each.name: each for each in histories}
    ends = {
        each.name: [*(entry.at for entry in each.of(*_ENDS)), (each.lane.covered or (inf,))[-1]] for each in histories
    }
    back_at: dict[str, float] = {}
    for witness, entry in witnesses.closed:
        node = witnesses.peer_of(entry)
        if not node or by_name[node].covers(entry.at) or entry.at <= back_at.get(node, 0.0):
            continue
        reopened = witnesses.reopened_at(witness, entry)
        # a witness that has stopped cannot tell when the node came back
        known_until = ends[witness][min(bisect_right(ends[witness], entry.at - _AT_ONCE), len(ends[witness]) - 1)]
        until = known_until if reopened is None else min(reopened, known_until)
        is_last_word = reopened is None and known_until not in ends[witness][:-1]
        if until - entry.at > _AT_ONCE / 10 or is_last_word:
            back_at[node] = until
            yield Absence(Event(entry.at, EventKind.LEFT, node, witness), until, is_open=until != reopened)


def stalled_periods(
    history: NodeHistory, down: Sequence[Absence], too_few: Sequence[Outage], witnesses: Witnesses
) -> Iterator[Absence]:
    """Yield the periods in which a running server complained that its streams had no quorum.

    ``too_few`` are the periods in which half of the nodes were down.
    """
    if history.lane.covered is None:
        return
    first, last = history.lane.covered
    leaders = [each.at for each in history.of(EntryKind.META_LEADER, EntryKind.STREAM_LEADER)]
    bounds = sorted(
        (first, *leaders, *(at for each in down if each.node == history.name for at in (each.at, each.until)))
    )
    ends = sorted(each.at for each in down)
    meta = history.of(EntryKind.NO_META_LEADER)
    for entry in history.of(EntryKind.STALLED):
        before = bisect_right(bounds, entry.at)
        after = bisect_right(bounds, entry.until)
        begin = max(_last_contact(history.name, entry.at, too_few, witnesses), bounds[max(0, before - 1)])
        # an estimate does not precede a logged end that is as likely to have come first
        begin = max((begin, *ends[bisect_right(ends, begin) : bisect_right(ends, min(entry.at, begin + _VAGUE))]))
        recovered = bounds[after] if after < len(bounds) else inf
        is_open = min(recovered, entry.until + _STALL_REPEATS) > last
        until = last if is_open else recovered if recovered - entry.until <= _STALL_REPEATS else entry.until
        is_whole = any(each.at < until - _AT_ONCE and each.until > begin for each in meta)
        if not is_whole and (elected := witnesses.elections_in(entry.until, until)):
            # a server that still has its meta leader does not log that it follows a new leader of a stream
            until = elected[0][0]
            is_open = False
        yield Absence(Event(begin, EventKind.NO_QUORUM, history.name, is_estimated=True), until, is_open, is_whole)


def _last_contact(node: str, complained_at: float, too_few: Sequence[Outage], witnesses: Witnesses) -> float:
    """Estimate when a server lost its quorum."""
    usual = complained_at - _STALL_DELAY
    # a follower hears only its leader, so it complains sooner if that one goes last
    at = bisect_right(too_few, complained_at, key=lambda each: each.at)
    if at and too_few[at - 1].at > usual:
        return too_few[at - 1].at
    elections = witnesses.elections_in(usual, complained_at)
    taken = (at - _FIRST_ELECTION for at, winner, former in elections if former == node != winner)
    return min(usual, next(taken, usual))
