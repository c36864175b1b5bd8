"""The periods in which each node was down or had no quorum, from its own log and from those of its peers."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple

from symphony_doctor.diagnosis.timeline.log_clocks import NodeHistory
from symphony_doctor.model import timing
from symphony_doctor.model.log_history import OF_HOST, EntryKind, HistoryEntry
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.timeline import Absence, EventKind, Outage, TimelineEvent

_STALL_DELAY: Final = timing.LOST_QUORUM + timing.HEARTBEAT
"""Seconds from the last contact to the first complaint. raft.go waits 10 s, and then for the next timer of a stream."""

_ESTIMATE_ERROR: Final = 2.0
"""Seconds by which that estimate is often too early."""

_STALL_REPEATS: Final = timing.LOST_QUORUM_SIGNAL + timing.LOST_QUORUM
"""Seconds after which a server would have repeated its complaint."""

_FIRST_ELECTION: Final = timing.ELECTION_TIMEOUT_MIN + timing.HEARTBEAT
"""Seconds from the loss of a node to the first election for one of its streams; raft.go waits 4 to 9 s."""

_SOONEST_ELECTION: Final = timing.ELECTION_TIMEOUT_MIN - timing.HEARTBEAT
"""The same at least: the last heartbeat can be a second older."""

_STALE: Final = 4 * timing.ROUTE_PING
"""Seconds within which a server closes a route that does not answer its pings."""

_SAME_MOMENT: Final = 1.0
"""Seconds within which two log lines count as simultaneous."""
_AT: Final = attrgetter("at")
_CLOSED_AT: Final = attrgetter("entry.at")

_ENDS: Final = {
    EntryKind.STOPPED: EventKind.STOPPED,
    EntryKind.KILLED: EventKind.KILLED,
    EntryKind.OUT_OF_MEMORY: EventKind.OUT_OF_MEMORY,
    EntryKind.EXITED: EventKind.CRASHED,
    EntryKind.FATAL: EventKind.CRASHED,
    EntryKind.JETSTREAM_DISABLED: EventKind.JETSTREAM_DISABLED,
}


class StreamElection(NamedTuple):
    """An election of the leader of a stream. ``former_leader`` is empty if no log shows one."""

    at: float
    winner: str
    former_leader: str


class ClosedRoute(NamedTuple):
    """The entry in which the log of ``node`` reports that a route has closed."""

    node: str
    entry: HistoryEntry


class NoticedLoss(NamedTuple):
    """The time at which a node was gone, according to its peers."""

    at: float
    is_estimated: bool


class PeerLogs:
    """The closed routes and the elections of stream leaders in the logs of all nodes, sorted by time."""

    def __init__(self, histories: Sequence[NodeHistory]) -> None:
        """Collect the routes, the ends of servers and the elections from the histories of all nodes."""
        self._node_by_server_name = {history.node.peer_name: history.name for history in histories}
        self._server_by_host = _servers_by_host(histories)
        self._opened_routes = {history.name: history.of(EntryKind.ROUTE_OPENED) for history in histories}
        self.closed: list[ClosedRoute] = []
        self._server_ends: list[float] = []
        for history in histories:
            self.closed += (ClosedRoute(history.name, entry) for entry in history.of(EntryKind.ROUTE_CLOSED))
            self._server_ends += (entry.at for entry in history.of(*_ENDS))
        self.closed.sort(key=_CLOSED_AT)
        self._server_ends.sort()
        self.elections = _stream_elections(histories)

    def peer_of(self, entry: HistoryEntry) -> str:
        """Return the node at the other end of a route; empty if it is unknown."""
        server_name = entry.peer or self._server_by_host.get(entry.about, "")
        return self._node_by_server_name.get(server_name, "")

    def reopened_at(self, node: str, closed: HistoryEntry) -> float | None:
        """Return when a node had a route to the same host again, after one has ``closed``; ``None`` if it never had.

        A server closes duplicates while it opens routes. For such a duplicate, the result is the time of its closing.
        """
        opened_routes = self._opened_routes[node]
        # an entry covers a period, so the last one for each peer before the closing can still reach up to it
        first_later = bisect_right(opened_routes, closed.at, key=_AT)
        for opened in opened_routes[max(0, first_later - len(self._node_by_server_name)) :]:
            if opened.about == closed.about and opened.until >= closed.at - _SAME_MOMENT:
                return max(opened.at, closed.at)
        return None

    def elections_in(self, begin: float, end: float) -> list[StreamElection]:
        """Return the elections after ``begin``, up to ``end``."""
        return self.elections[bisect_right(self.elections, begin, key=_AT) : bisect_right(self.elections, end, key=_AT)]

    def loss_of(self, node: str, after: float, before: float) -> NoticedLoss | None:
        """Return when a node was gone according to its peers, within a period; ``None`` if they noticed nothing.

        A closed route gives the exact time. But a host that loses its power closes no connection, so an earlier
        election for one of the node's streams gives an estimate.
        """
        closed_at = self._first_closed_route_to(node, after, before)
        replaced_at = self._first_election_replacing(node, after + _SOONEST_ELECTION, min(before, closed_at or before))
        # if the route stayed open for longer than a dead one can, the election had another reason
        if replaced_at is not None and (closed_at is None or closed_at - replaced_at < _STALE):
            # the node was gone already while its followers waited for its heartbeats
            return NoticedLoss(max(after, replaced_at - _FIRST_ELECTION), is_estimated=True)
        return None if closed_at is None else NoticedLoss(closed_at, is_estimated=False)

    def _first_closed_route_to(self, node: str, after: float, before: float) -> float | None:
        """Return when a peer first lost its route to ``node`` within a period; ``None`` if none did."""
        # `self.closed` has the closed routes in the peers' logs, sorted by time
        first = bisect_right(self.closed, after, key=_CLOSED_AT)
        last = bisect_right(self.closed, before, key=_CLOSED_AT)
        closing_times = (entry.at for peer, entry in self.closed[first:last] if self._is_loss(node, peer, entry))
        return next(closing_times, None)

    def _first_election_replacing(self, node: str, after: float, before: float) -> float | None:
        """Return when a stream that ``node`` led first elected another leader within a period; ``None`` if none did."""
        times = (election.at for election in self.elections_in(after, before) if election.former_leader == node)
        return next(times, None)

    def _is_loss(self, node: str, logging_node: str, entry: HistoryEntry) -> bool:
        """Tell whether a closed route in the log of another node can mean that ``node`` was gone.

        A route to an unknown peer counts, unless a logged end of some server explains it, or it was only a duplicate.
        """
        if logging_node == node:
            return False
        if peer := self.peer_of(entry):
            return peer == node
        earlier_ends = bisect_right(self._server_ends, entry.at + _SAME_MOMENT)
        has_other_server_ended = earlier_ends > 0 and self._server_ends[earlier_ends - 1] > entry.at - _SAME_MOMENT
        return not has_other_server_ended and self.reopened_at(logging_node, entry) != entry.at


def _stream_elections(histories: Sequence[NodeHistory]) -> list[StreamElection]:
    """Return the elections of stream leaders in all logs by time. Only the winner logs one."""
    wins: list[tuple[float, str, int]] = []
    for history in histories:
        wins += ((entry.at, history.name, entry.stream) for entry in history.of(EntryKind.STREAM_LEADER))
    leader_by_stream: dict[int, str] = {}
    elections = []
    for elected_at, winner, stream in sorted(wins):
        elections.append(StreamElection(elected_at, winner, leader_by_stream.get(stream, "")))
        leader_by_stream[stream] = winner
    return elections


def _servers_by_host(histories: Sequence[NodeHistory]) -> dict[str, str]:
    """Return the name of the server at each remote host that routes lead to, where that is unambiguous.

    A log line about a route can state the name, and so can a running server's list of routes. Otherwise the name is
    found by elimination, because a server has no route to itself. If node1 and node2 both log routes to 10.0.0.3,
    and node3 does not, that host is node3.
    """
    names_by_host: defaultdict[str, set[str]] = defaultdict(set)
    logged_by: defaultdict[str, set[str]] = defaultdict(set)
    for history in histories:
        for entry in history.of(EntryKind.ROUTE_CLOSED, EntryKind.ROUTE_OPENED):
            remote_host = entry.about
            names_by_host[remote_host].add(entry.peer)  # empty if the line does not name the server
            logged_by[remote_host].add(history.node.peer_name)
        for route in items_of(history.node.routes):
            for connection in route.details:
                names_by_host[connection.host].add(route.remote_name)
    all_servers = {history.node.peer_name for history in histories}
    server_by_host = {}
    for host, names in names_by_host.items():
        stated_names = names - {""}
        candidates = stated_names or (all_servers - logged_by[host])
        if not _is_loopback(host) and len(candidates) == 1:
            server_by_host[host] = candidates.pop()
    return server_by_host


def _is_loopback(host: str) -> bool:
    return host.startswith("127.") or host == "::1"


def down_periods(history: NodeHistory, peer_logs: PeerLogs) -> Iterator[Absence]:
    """Yield the periods from each end of a node's server until it was ready again, according to its own log.

    An end is a line on a stop, a crash, a kill, or the disabling of JetStream. A start without such a line before it
    means that the server was killed. The peers' logs then show when. The last period is open if the server has not
    returned.
    """
    if history.lane.covered is None:
        return  # the node has no log with times
    log_begin, log_end = history.lane.covered
    tracker = _EndTracker(history, peer_logs)
    yield from tracker.finished_absences()
    last_end = tracker.last_end(log_begin)
    if last_end is None:
        return
    # a server that has disabled JetStream still runs, but is absent from all Raft groups
    if last_end.kind is EventKind.JETSTREAM_DISABLED or not history.node.is_up:
        yield Absence(last_end, max(log_end, last_end.at), is_open=True)


class _EndTracker:
    """A reader of one node's log that remembers whether the server has ended, and has not been ready since."""

    def __init__(self, history: NodeHistory, peer_logs: PeerLogs) -> None:
        self._history = history
        self._peer_logs = peer_logs
        self._kernel_kills = [entry.at for entry in history.of(EntryKind.KERNEL_KILL)]
        self._pending_end: TimelineEvent | None = None  # the end from which the server has not returned yet
        self._last_alive_at: float | None = None
        self._last_start_at: float | None = None

    def finished_absences(self) -> Iterator[Absence]:
        """Read the whole log, and yield each period from an end of the server until it was ready again."""
        for entry in self._history.entries:
            is_from_server = entry.kind not in OF_HOST  # systemd or the kernel can have logged the others
            if entry.kind in _ENDS:
                self._note_end(entry)
            elif entry.kind is EntryKind.STARTED:
                self._note_start(entry.at)
            elif self._pending_end is not None:
                if entry.kind is EntryKind.READY:
                    yield Absence(self._pending_end, entry.at)
                    self._pending_end = None
                elif is_from_server and _is_outlived(self._pending_end, entry, self._last_start_at):
                    self._pending_end = None  # the server went on, so that fatal line was not its end
            if is_from_server:
                self._last_alive_at = max(entry.until, self._last_alive_at or 0.0)

    def _note_end(self, entry: HistoryEntry) -> None:
        """Record a logged end of the server. Of several lines about one end, the first counts."""
        self._pending_end = self._pending_end or _logged_end(self._history.name, entry, self._kernel_kills)

    def _note_start(self, started_at: float) -> None:
        """Record a start. If the server ran before and has logged no end, it was killed in between."""
        is_same_start_again = self._last_start_at is not None and started_at - self._last_start_at < _SAME_MOMENT / 10
        if self._pending_end is None and self._last_alive_at is not None and not is_same_start_again:
            self._pending_end = _unlogged_end(
                self._history.name, self._peer_logs, self._kernel_kills, self._last_alive_at, started_at
            )
        self._last_start_at = started_at

    def last_end(self, log_begin: float) -> TimelineEvent | None:
        """Return the end from which the server has not returned. It may be a kill after the last line of its log."""
        last_alive_at = self._last_alive_at or log_begin
        return self._pending_end or _unlogged_last_end(
            self._history, self._peer_logs, self._kernel_kills, last_alive_at
        )


def _unlogged_last_end(
    history: NodeHistory, peer_logs: PeerLogs, kernel_kills: list[float], after: float
) -> TimelineEvent | None:
    """Return the end of a server that is down now and logged none, if anything tells its time."""
    if not history.node.is_down or history.node.has_process:
        return None
    end = _unlogged_end(history.name, peer_logs, kernel_kills, after, inf)
    return end if end.at < inf else None


def _logged_end(node: str, entry: HistoryEntry, kernel_kills: list[float]) -> TimelineEvent:
    """Return the event for a logged end of a server. A kill near one by the kernel means that memory ran out."""
    is_out_of_memory = entry.kind is EntryKind.KILLED and any(
        abs(killed_at - entry.at) < _FIRST_ELECTION for killed_at in kernel_kills
    )
    return TimelineEvent(entry.at, EventKind.OUT_OF_MEMORY if is_out_of_memory else _ENDS[entry.kind], node, entry.text)


def _is_outlived(cause: TimelineEvent, entry: HistoryEntry, started_at: float | None) -> bool:
    """Tell whether a server went on after a fatal line, which was then of another part of Symphony."""
    is_same_run = (started_at or 0.0) < cause.at
    return cause.kind is EventKind.CRASHED and is_same_run and entry.at - cause.at > _STALL_REPEATS


def _unlogged_end(
    node: str, peer_logs: PeerLogs, kernel_kills: list[float], after: float, before: float
) -> TimelineEvent:
    """Return the end of a server that has logged none, between its last line ``after`` and its next start ``before``.

    A kill by the kernel gives the time, if it agrees with what the peers noticed. Else the peers' logs give it. Without
    either, the time of the next start stands for it.
    """
    noticed = peer_logs.loss_of(node, after, before)
    for killed_at in kernel_kills:
        agrees_with_peers = noticed is None or abs(killed_at - noticed.at) < _FIRST_ELECTION
        if after < killed_at < before and agrees_with_peers:
            return TimelineEvent(killed_at, EventKind.OUT_OF_MEMORY, node)
    loss = noticed or NoticedLoss(before, is_estimated=True)
    return TimelineEvent(loss.at, EventKind.KILLED, node, is_estimated=loss.is_estimated)


def unlogged_periods(histories: Sequence[NodeHistory], peer_logs: PeerLogs) -> Iterator[Absence]:
    """Yield the periods in which a peer had no route to a node whose own log does not cover that time.

    A period ends when the route is open again. It stays open if the peer itself stops before, or its log ends.
    """
    history_by_name = {history.name: history for history in histories}
    # by node: the times at which its server has ended, and as the last item the end of its log
    end_times = {history.name: _end_times(history) for history in histories}
    absent_until: dict[str, float] = {}
    for peer, entry in peer_logs.closed:  # each line on a closed route, with the node that has logged it
        node = peer_logs.peer_of(entry)  # the other end of that route
        if not node or history_by_name[node].covers(entry.at):
            continue  # the node is unknown, or its own log says more
        if entry.at <= absent_until.get(node, 0.0):
            continue  # another closed route has shown this absence already
        reopened_at = peer_logs.reopened_at(peer, entry)
        until = _end_of_observed_absence(entry.at, reopened_at, end_times[peer])
        if until is not None:
            absent_until[node] = until
            yield Absence(TimelineEvent(entry.at, EventKind.LEFT, node, peer), until, is_open=until != reopened_at)


def _end_of_observed_absence(closed_at: float, reopened_at: float | None, ends_of_peer: list[float]) -> float | None:
    """Return until when a peer saw a node absent, after their route closed; ``None`` if that was only an instant.

    ``ends_of_peer`` are the times at which the peer's own server ended, followed by the end of its log. A peer that
    has stopped cannot see the node come back, so the absence lasts at most until the next of these times.
    """
    *stop_times, log_end = ends_of_peer
    next_end = bisect_right(ends_of_peer, closed_at - _SAME_MOMENT)
    observed_until = stop_times[next_end] if next_end < len(stop_times) else log_end
    if reopened_at is None and observed_until not in stop_times:
        return observed_until  # the route is still closed at the end of the log, which counts however short it is
    until = observed_until if reopened_at is None else min(reopened_at, observed_until)
    return until if until - closed_at > _SAME_MOMENT / 10 else None


def _end_times(history: NodeHistory) -> list[float]:
    """Return the times at which a node's server has ended, followed by the end of its log."""
    _, log_end = history.lane.covered or (inf, inf)
    return [*(entry.at for entry in history.of(*_ENDS)), log_end]


def stalled_periods(
    history: NodeHistory, down: Sequence[Absence], too_few: Sequence[Outage], peer_logs: PeerLogs
) -> Iterator[Absence]:
    """Yield the periods in which a running server complained that its streams had no quorum.

    A server complains only some seconds after the loss, and does not log the recovery, so both times are estimated.
    ``down`` are the periods in which any node was down, and ``too_few`` those in which half of the nodes were. A period
    in which the server also lacked a meta leader affects the whole server, and not only some streams.
    """
    if history.lane.covered is None:
        return  # the node has no log with times
    log_begin, log_end = history.lane.covered
    # the sorted times that no period reaches across: the node logged a leader, went down, or returned
    boundaries = _stall_boundaries(history, log_begin, down)
    server_ends = sorted(absence.at for absence in down)
    meta_complaints = history.of(EntryKind.NO_META_LEADER)
    for complaint in history.of(EntryKind.STALLED):
        # the period begins at the last contact with the peers, or when a server ended at about that time
        previous_boundary = boundaries[max(0, bisect_right(boundaries, complaint.at) - 1)]
        estimated_begin = max(_last_contact(history.name, complaint.at, too_few, peer_logs), previous_boundary)
        begin = _moved_to_logged_end(estimated_begin, complaint.at, server_ends)
        until, is_open = _end_of_stall(complaint, boundaries, log_end)  # `is_open`: no end is known
        lacks_meta_leader = any(meta.at < until - _SAME_MOMENT and meta.until > begin for meta in meta_complaints)
        if not lacks_meta_leader and (elections := peer_logs.elections_in(complaint.until, until)):
            # A server that still has its meta leader does not log that it follows a new leader of a stream. So the
            # period ends earlier, at the first election that a peer has logged.
            until = elections[0].at
            is_open = False
        cause = TimelineEvent(begin, EventKind.NO_QUORUM, history.name, is_estimated=True)
        yield Absence(cause, until, is_open, is_whole=lacks_meta_leader)


def _stall_boundaries(history: NodeHistory, log_begin: float, down: Sequence[Absence]) -> list[float]:
    """Return the sorted times that no stall of a node reaches across: it logged a leader, went down, or returned."""
    boundaries = [log_begin, *(entry.at for entry in history.of(EntryKind.META_LEADER, EntryKind.STREAM_LEADER))]
    for absence in down:
        if absence.node == history.name:
            boundaries += (absence.at, absence.until)
    return sorted(boundaries)


def _moved_to_logged_end(estimate: float, complained_at: float, server_ends: list[float]) -> float:
    """Move the estimated begin of a stall to an end of a server just after it, which as likely came first."""
    latest_possible = min(complained_at, estimate + _ESTIMATE_ERROR)
    ends_just_after = server_ends[bisect_right(server_ends, estimate) : bisect_right(server_ends, latest_possible)]
    return max(ends_just_after, default=estimate)


def _end_of_stall(complaint: HistoryEntry, boundaries: list[float], log_end: float) -> tuple[float, bool]:
    """Return when a stall ended, and whether it is still open at the end of the log.

    It ends at the next boundary, if that comes before the server would have complained again. Otherwise it ends with
    the last complaint.
    """
    next_index = bisect_right(boundaries, complaint.until)
    next_boundary = boundaries[next_index] if next_index < len(boundaries) else inf
    if min(next_boundary, complaint.until + _STALL_REPEATS) > log_end:
        return log_end, True
    if next_boundary - complaint.until <= _STALL_REPEATS:
        return next_boundary, False
    return complaint.until, False


def _last_contact(node: str, complained_at: float, too_few: Sequence[Outage], peer_logs: PeerLogs) -> float:
    """Estimate when a server lost its quorum: a fixed delay before its complaint, unless other logs show it better."""
    estimate = complained_at - _STALL_DELAY
    # a follower hears only its leader, so it complains sooner if that one goes last
    earlier_outages = bisect_right(too_few, complained_at, key=_AT)
    if earlier_outages and too_few[earlier_outages - 1].at > estimate:
        return too_few[earlier_outages - 1].at
    for election in peer_logs.elections_in(estimate, complained_at):
        has_lost_stream = election.former_leader == node and election.winner != node
        if has_lost_stream:
            return min(estimate, election.at - _FIRST_ELECTION)
    return estimate
