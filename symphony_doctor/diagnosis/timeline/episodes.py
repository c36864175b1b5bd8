"""The timeline of a cluster: the events in all logs, grouped into episodes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.diagnosis.timeline.absences import PeerLogs, down_periods, stalled_periods, unlogged_periods
from symphony_doctor.diagnosis.timeline.log_clocks import NodeHistory, clock_offset, histories_of
from symphony_doctor.diagnosis.timeline.outages import SHORTEST, is_logged_by_majority, outages_of, without_majority
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.timeline import (
    DOWN,
    Absence,
    Episode,
    EventKind,
    Lane,
    Outage,
    OutageScope,
    Timeline,
    TimelineEvent,
)

_AFTERMATH: Final = 15.0
"""Seconds after an episode in which elections still belong to it."""

_LEAD_TIME: Final = 60.0
"""Seconds before an absence in which a full disk or a repair counts as its begin."""

_MAX_SECONDS_BETWEEN_RESTARTS: Final = 600.0
_SAME_EVENT: Final = 3.0
"""Seconds within which the times of one event agree on all nodes, estimates included."""

_CAUSES: Final = frozenset({EventKind.DISK_FULL, EventKind.REPAIR})
_AS_EVENTS: Final = {
    EntryKind.RELOADED: EventKind.RELOADED,
    EntryKind.RELOAD_REFUSED: EventKind.RELOAD_REFUSED,
    EntryKind.STREAM_DELETED: EventKind.STREAM_DELETED,
    EntryKind.DISK_FULL: EventKind.DISK_FULL,
}


def timeline_of(cluster: Cluster, since: float, until: float, repairs: Iterable[TimelineEvent] = ()) -> Timeline:
    """Return what the logs show of a cluster between two Unix times, grouped into episodes.

    The absences of nodes give the outages. Those that overlap form an episode, which also gets the elections, reloads
    and ``repairs`` of its time. An episode is included if any part of it lies within the period.
    """
    # a history has the merged log entries of one node; the logs of its peers can show that it was absent
    histories = histories_of(cluster)
    peer_logs = PeerLogs(histories)
    absences = _all_absences(histories, peer_logs)
    outages = outages_of(histories, absences, peer_logs)
    # a node that had no quorum while the others had one gets the cause "cut off"
    absences = list(_with_cut_off_nodes(absences, histories))
    events = sorted((*_instant_events(histories, peer_logs), *repairs), key=attrgetter("at"))
    episodes = sorted(_episodes(_drafts(absences, outages), events), key=attrgetter("at"))
    # planned restarts of one node after another become one episode
    episodes = _with_rolling_restarts(episodes)
    episodes_in_period = tuple(episode for episode in episodes if episode.until >= since and episode.at <= until)
    # a lane tells which period the logs of a node cover
    lanes = tuple(map(_lane_with_gaps, histories))
    return Timeline(since, until, lanes, episodes_in_period, tuple(_still_absent(cluster, lanes, absences, until)))


def _all_absences(histories: Sequence[NodeHistory], peer_logs: PeerLogs) -> list[Absence]:
    """Return the periods in which any node was down, unreachable or without a quorum, sorted by their begin."""
    down: list[Absence] = []
    for history in histories:
        down += (_with_container(absence, history) for absence in down_periods(history, peer_logs))
    down += unlogged_periods(histories, peer_logs)
    majority_down = list(without_majority(down, len(histories)))
    stalled: list[Absence] = []
    for history in histories:
        stalled += stalled_periods(history, down, majority_down, peer_logs)
    return sorted((*down, *stalled), key=attrgetter("at"))


def _lane_with_gaps(history: NodeHistory) -> Lane:
    """Return a node's lane with the periods in which journald has dropped its lines."""
    # journald drops lines for up to 30 s, and those of systemd itself still pass
    gaps = tuple((min(entry.at, entry.until - 30), entry.until) for entry in history.of(EntryKind.SUPPRESSED))
    return replace(history.lane, suppressed=gaps)


def _still_absent(cluster: Cluster, lanes: Sequence[Lane], absences: Sequence[Absence], until: float) -> Iterator[str]:
    """Yield the names of the nodes that are still absent at ``until``, the end of the timeline.

    Either the logs show that a node has left and not returned, or the timeline reaches the present and the node is
    down or cut off now.
    """
    cause_by_absent_node = _absences_at_end_of_logs(lanes, absences, until)
    reaches_present = until >= cluster.observed_at
    for node in cluster.nodes:
        cause = cause_by_absent_node.get(node.name)
        is_absent_by_log = cause is not None and not _has_returned(node, cause)
        if is_absent_by_log or (reaches_present and _is_down_or_cut_off(cluster, node)):
            yield node.name


def _absences_at_end_of_logs(lanes: Sequence[Lane], absences: Sequence[Absence], until: float) -> dict[str, EventKind]:
    """Return the cause of each absence that began by ``until`` and still lasts when a log ends, by node.

    A lane has the period that the logs of one node cover. An absence counts only if it concerns all streams of its
    node (``is_whole``), and is more than a lack of a quorum.
    """
    # ``covered`` is the begin and the end of the logs
    log_ends = {lane.covered[1] for lane in lanes if lane.covered}
    cause_by_node: dict[str, EventKind] = {}
    for absence in absences:
        lasts_to_end_of_log = absence.is_open and absence.at <= until and absence.until in log_ends
        if lasts_to_end_of_log and absence.is_whole and absence.cause.kind is not EventKind.NO_QUORUM:
            cause_by_node[absence.node] = absence.cause.kind
    return cause_by_node


def _has_returned(node: Node, cause_of_absence: EventKind) -> bool:
    """Tell whether a node that is absent in the logs has routes again, for example because it has a new address.

    A server that has disabled JetStream keeps its routes all along, so they do not show its return.
    """
    return bool(items_of(node.routes)) and cause_of_absence is not EventKind.JETSTREAM_DISABLED


def _is_down_or_cut_off(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node is down, or is known to have no route while other nodes have routes."""
    has_any_node_routes = any(items_of(other.routes) for other in cluster.nodes)
    is_cut_off = has_any_node_routes and isinstance(node.routes, Seen) and not items_of(node.routes)
    return node.is_down or is_cut_off


def _with_container(absence: Absence, history: NodeHistory) -> Absence:
    """Take the reason of a kill from the last exit of the node's container."""
    last_exit = history.node.pod.value.last_exit if isinstance(history.node.pod, Seen) else None
    if (
        last_exit
        and last_exit.out_of_memory
        and last_exit.at
        and absence.at - _SAME_EVENT <= last_exit.at <= absence.until + _SAME_EVENT
    ):
        return replace(
            absence, cause=TimelineEvent(min(last_exit.at, absence.at), EventKind.OUT_OF_MEMORY, absence.node)
        )
    return absence


def _with_cut_off_nodes(absences: Sequence[Absence], histories: Sequence[NodeHistory]) -> Iterator[Absence]:
    """Yield the absences, and rename the cause "no quorum" to "cut off" if the logs show that the others had one."""
    outages = list(without_majority(absences, len(histories)))
    for absence in absences:
        earlier_outages = bisect_right(outages, absence.at + _SAME_EVENT / 2, key=attrgetter("at"))
        is_during_outage = earlier_outages > 0 and outages[earlier_outages - 1].until > absence.at
        others_had_quorum = not is_during_outage and is_logged_by_majority(histories, absence)
        if others_had_quorum and absence.cause.kind is EventKind.NO_QUORUM:
            yield replace(absence, cause=replace(absence.cause, kind=EventKind.CUT_OFF))
        else:
            yield absence


class _EpisodeDraft(Struct):
    """An episode that is still being collected."""

    at: float
    until: float
    absences: list[Absence] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    events: list[TimelineEvent] = field(default_factory=list)


def _drafts(absences: Sequence[Absence], outages: Sequence[Outage]) -> list[_EpisodeDraft]:
    """Group the absences and outages that overlap or closely follow each other, and return the groups by time.

    An absence is a period in which one node was down or had no quorum, and an outage one in which writes failed. Each
    group is the draft of an episode.
    """
    drafts: list[_EpisodeDraft] = []
    absence_begins = {absence.at for absence in absences}
    periods: list[Absence | Outage] = [*absences, *outages]
    for period in sorted(periods, key=attrgetter("at")):
        # A period that begins with a node's absence has a cause of its own, unless it follows at once. An outage
        # without an absence is a late election, which belongs to the episode for longer.
        max_gap = _SAME_EVENT if period.at in absence_begins else _AFTERMATH
        if not drafts or period.at > drafts[-1].until + max_gap:
            drafts.append(_EpisodeDraft(period.at, period.until))
        draft = drafts[-1]
        draft.until = max(draft.until, period.until)
        if isinstance(period, Outage):
            draft.outages.append(period)
        else:
            draft.absences.append(period)
            draft.events += _begin_and_end(period, draft)
    return drafts


def _begin_and_end(absence: Absence, draft: _EpisodeDraft) -> list[TimelineEvent]:
    """Return the events that show an absence in its episode: its cause, and the node's return if that is known.

    An absence is a period in which a node was down or had no quorum. It ``is_open`` if its end is not in the logs. The
    node returns with STARTED if its server had ended, and else with RETURNED. The end of a mere lack of a quorum gets
    no event.
    """
    # omit the absence of a running node that only follows from the episode: it was brief, or began in a total outage
    if _is_only_consequence(absence, draft):
        return []
    kind = absence.cause.kind
    if absence.is_open or kind is EventKind.NO_QUORUM:
        return [absence.cause]
    # LEFT only means that a peer has lost its route to the node, which does not show that the server ended
    has_server_ended = kind in DOWN and kind is not EventKind.LEFT
    if has_server_ended:
        return [absence.cause, TimelineEvent(absence.until, EventKind.STARTED, absence.node)]
    return [absence.cause, TimelineEvent(absence.until, EventKind.RETURNED, absence.node, absence.cause.detail)]


def _is_only_consequence(absence: Absence, draft: _EpisodeDraft) -> bool:
    """Tell whether the absence of a running node only follows from the earlier events of an episode.

    It does if it was shorter than the shortest election, or if it began while the whole cluster had an outage.
    """
    was_running = absence.cause.kind not in DOWN
    if not was_running or not draft.events:
        return False
    is_brief = absence.until - absence.at < SHORTEST and not absence.is_open
    total_outages = (outage for outage in draft.outages if outage.scope is OutageScope.ALL)
    # the margin excludes an absence that began together with the outage, as the times in logs are not exact
    return is_brief or any(outage.at + _SAME_EVENT / 2 < absence.at < outage.until for outage in total_outages)


def _instant_events(histories: Sequence[NodeHistory], peer_logs: PeerLogs) -> Iterator[TimelineEvent]:
    """Yield the events without a duration: changes of the meta leader, events of single nodes, and lost routes."""
    yield from _meta_leader_changes(histories)
    for history in histories:
        yield from _events_of_node(history)
    for node, entry in peer_logs.closed:
        was_only_duplicate = peer_logs.reopened_at(node, entry) == entry.at
        if not was_only_duplicate:
            yield TimelineEvent(entry.at, EventKind.ROUTE_LOST, node, peer_logs.peer_of(entry) or entry.about)


def _meta_leader_changes(histories: Sequence[NodeHistory]) -> Iterator[TimelineEvent]:
    """Yield one event for each new leader of the meta group. Every node logs it, and again when it returns."""
    node_by_server_name = {history.node.peer_name: history.name for history in histories}
    logged_leaders = []
    for history in histories:
        for entry in history.of(EntryKind.META_LEADER):
            # the leader's own line names no server
            name = node_by_server_name.get(entry.about, "") if entry.about else history.name
            logged_leaders.append(TimelineEvent(entry.at, EventKind.ELECTION, name))
    present_leader = ""
    for election in sorted(logged_leaders, key=attrgetter("at")):
        # the name is empty if the leader is not a known node
        if election.node and election.node != present_leader:
            present_leader = election.node
            yield election


def _events_of_node(history: NodeHistory) -> Iterator[TimelineEvent]:
    """Yield a node's starts, reloads, deleted streams and full disks, and the last change of its nats.config.

    The running server reports its last start and reload too. These count only if its log does not cover them.
    """
    node = history.node
    # the node's clock can differ from the doctor's; the log entries are corrected already, the other times are not
    skew = clock_offset(node) or 0.0
    for entry in history.entries:
        # these are the reloads, the deleted streams and the full disks
        if entry.kind in _AS_EVENTS:
            yield TimelineEvent(entry.at, _AS_EVENTS[entry.kind], history.name, entry.about or entry.text)
        elif entry.kind is EntryKind.READY:
            yield TimelineEvent(entry.at, EventKind.STARTED, history.name)
    yield from _start_and_reload_outside_logs(history, skew)
    # in a copy of the directory, the time of the file would be that of the copying
    is_original_directory = isinstance(node.instance, Seen)
    if is_original_directory and isinstance(node.nats_config, Seen) and node.nats_config.value.written_at:
        yield TimelineEvent(
            node.nats_config.value.written_at - skew, EventKind.FILE_CHANGED, history.name, "nats.config"
        )


def _start_and_reload_outside_logs(history: NodeHistory, skew: float) -> Iterator[TimelineEvent]:
    """Yield the last start and the last reload that a running server reports, unless its logs cover those times.

    ``skew`` is the number of seconds by which the node's clock is ahead of the doctor's.
    """
    server = history.node.server
    if not isinstance(server, Seen):
        return
    started_at = server.value.started_at - skew
    loaded_at = server.value.config_loaded_at - skew
    if not history.covers(started_at + _SAME_EVENT):
        yield TimelineEvent(started_at, EventKind.STARTED, history.name)
    was_reloaded = loaded_at - started_at > _SAME_EVENT
    if was_reloaded and not history.covers(loaded_at):
        yield TimelineEvent(loaded_at, EventKind.RELOADED, history.name)


def _episodes(drafts: list[_EpisodeDraft], events: Iterable[TimelineEvent]) -> Iterator[Episode]:
    """Add each of the sorted ``events`` to the draft of its time, and yield the finished episodes, in no order.

    Events outside all drafts become episodes of their own. Those that are related and close together share one.

    A draft is a period of absences or outages that is still being built.
    """
    quiet_episodes: list[list[TimelineEvent]] = []
    for event in events:
        draft = _draft_of(event, drafts)
        if draft is not None:
            # skip a start or a lost route that an absence in the draft shows already
            if not _is_explained(event, draft):
                draft.events.append(event)
        elif quiet_episodes and _continues(event, quiet_episodes[-1]):
            quiet_episodes[-1].append(event)
        else:
            quiet_episodes.append([event])
    for related_events in quiet_episodes:
        # an episode is given by its end and its events
        yield Episode(related_events[-1].at, tuple(related_events))
    yield from map(_finish_episode, drafts)


def _draft_of(event: TimelineEvent, drafts: list[_EpisodeDraft]) -> _EpisodeDraft | None:
    """Return the draft that an event falls into, or ``None``. A cause may precede it, and a consequence follow it.

    A draft is an episode of trouble that is still being built. It lasts from ``at`` to ``until``, and ``drafts`` are
    sorted by time. Only the last one that has begun by the time of the event can contain it.
    """
    # a full disk or a repair can come well before the trouble that it causes
    if event.kind in _CAUSES:
        seconds_before = _LEAD_TIME
    elif event.kind is EventKind.ROUTE_LOST:
        # the nodes log one failure at slightly different times
        seconds_before = _SAME_EVENT
    else:
        seconds_before = 0.0
    # elections, starts, lost routes and repairs still belong to an episode shortly after its end
    seconds_after = _AFTERMATH if event.kind in _FOLLOWING else 0.0
    begun_count = bisect_right(drafts, event.at + seconds_before, key=attrgetter("at"))
    if not begun_count:
        return None
    latest_draft = drafts[begun_count - 1]
    return latest_draft if event.at <= latest_draft.until + seconds_after else None


def _finish_episode(draft: _EpisodeDraft) -> Episode:
    """Sort the events of a draft, and return it as an episode that begins with its cause."""
    # a route can close just before the estimated begin of an absence, which stays first
    begin = draft.at if draft.absences else 0.0
    events = sorted(draft.events, key=partial(_position, begin=begin))
    if not events or events[0].at > draft.at:
        # nothing explains the begin: a peer has forced an election without being absent
        events.insert(0, TimelineEvent(draft.at, EventKind.ELECTION, ""))
    return Episode(draft.until, tuple(events), tuple(draft.absences), tuple(draft.outages))


def _position(event: TimelineEvent, begin: float) -> float:
    return max(event.at, begin) if event.kind is EventKind.ROUTE_LOST else event.at


_FOLLOWING: Final = frozenset({EventKind.ELECTION, EventKind.ROUTE_LOST, EventKind.STARTED, EventKind.REPAIR})


def _continues(event: TimelineEvent, earlier_events: list[TimelineEvent]) -> bool:
    """Tell whether an event soon follows some others, and is of their kind or a consequence of their start."""
    first = earlier_events[0]
    is_soon = event.at - earlier_events[-1].at < _LEAD_TIME
    follows_start = first.kind is EventKind.STARTED and event.kind in _FOLLOWING - _CAUSES
    return is_soon and (event.kind is first.kind or follows_start)


def _is_explained(event: TimelineEvent, draft: _EpisodeDraft) -> bool:
    """Tell whether a start or a lost route only repeats what an absence in the draft shows already."""
    if event.kind is EventKind.STARTED:
        returns = (absence.until for absence in draft.absences if absence.node == event.node)
        return any(abs(returned_at - event.at) < _SAME_EVENT for returned_at in returns)
    if event.kind is not EventKind.ROUTE_LOST or not draft.absences:
        return False
    # the routes that a node without a quorum has lost show whether it still reached some peers
    is_only_this_node_cut_off = all(
        absence.cause.kind is EventKind.CUT_OFF and absence.node == event.node for absence in draft.absences
    )
    return not is_only_this_node_cut_off


def _with_rolling_restarts(episodes: Iterable[Episode]) -> list[Episode]:
    """Join the restarts of different nodes that follow each other without an outage into one episode."""
    joined_episodes: list[Episode] = []
    for episode in episodes:
        index = _index_of_recent_absence(joined_episodes)
        rolling_restart = None if index is None else _as_rolling_restart(joined_episodes[index:], episode)
        if rolling_restart is None:
            joined_episodes.append(episode)
        else:
            joined_episodes[index:] = [rolling_restart]
    return joined_episodes


def _index_of_recent_absence(episodes: list[Episode]) -> int | None:
    """Return the position of the last episode with an absence, if it is among the last three; else ``None``."""
    last_positions = range(max(0, len(episodes) - 3), len(episodes))
    return max((index for index in last_positions if episodes[index].absences), default=None)


def _as_rolling_restart(earlier: list[Episode], episode: Episode) -> Episode | None:
    """Join an episode with the ``earlier`` ones, of which only the first has absences, if they are a rolling restart.

    Return ``None`` if they are not, if they are too far apart, or if a node would be absent twice.
    """
    previous_restart = earlier[0]
    if not episode.absences or episode.at - previous_restart.until >= _MAX_SECONDS_BETWEEN_RESTARTS:
        return None
    events = tuple(chain.from_iterable(part.events for part in (*earlier, episode)))
    absences = previous_restart.absences + episode.absences
    joined = Episode(episode.until, events, absences, previous_restart.outages + episode.outages)
    is_each_node_absent_once = len({absence.node for absence in absences}) == len(absences)
    return joined if joined.is_rolling_restart and is_each_node_absent_once else None
