"""The timeline of a cluster: the events in all logs, grouped into episodes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.timeline import DOWN, Absence, Episode, Event, EventKind, Lane, Outage, Scope, Timeline
from symphony_doctor.timeline.absences import Witnesses, down_periods, stalled_periods, unlogged_periods
from symphony_doctor.timeline.log_clocks import NodeHistory, clock_offset, histories_of
from symphony_doctor.timeline.outages import SHORTEST, has_witnesses, outages_of, without_majority

_AFTERMATH: Final = 15.0
"""Seconds after an episode in which elections still belong to it."""

_BEFORE: Final = 60.0
"""Seconds before an absence in which a full disk or a repair counts as its begin."""

_NEXT_RESTART: Final = 600.0
_SAME: Final = 3.0
"""Seconds within which the times of one event agree on all nodes, estimates included."""

_CAUSES: Final = frozenset({EventKind.DISK_FULL, EventKind.REPAIR})
_AS_EVENTS: Final = {
    EntryKind.RELOADED: EventKind.RELOADED,
    EntryKind.RELOAD_REFUSED: EventKind.RELOAD_REFUSED,
    EntryKind.STREAM_DELETED: EventKind.STREAM_DELETED,
    EntryKind.DISK_FULL: EventKind.DISK_FULL,
}


def timeline_of(cluster: Cluster, since: float, until: float, repairs: Iterable[Event] = ()) -> Timeline:
    """Return the episodes that reach into a period, in Unix seconds."""
    histories = histories_of(cluster)
    witnesses = Witnesses(histories)
    down = [_with_container(one, each) for each in histories for one in down_periods(each, witnesses)]
    down += unlogged_periods(histories, witnesses)
    too_few = list(without_majority(down, len(histories)))
    stalled = (one for each in histories for one in stalled_periods(each, down, too_few, witnesses))
    absences = sorted((*down, *stalled), key=attrgetter("at"))
    outages = outages_of(histories, absences, witnesses)
    absences = list(_named(absences, histories))
    drafts = _drafts(absences, outages)
    events = sorted((*_events(histories, witnesses), *repairs), key=attrgetter("at"))
    episodes = _with_rolling_restarts(sorted(_episodes(drafts, events), key=attrgetter("at")))
    within = (each for each in episodes if each.until >= since and each.at <= until)
    # journald drops lines for up to 30 s, and those of systemd itself still pass
    gaps = ([(min(one.at, one.until - 30), one.until) for one in each.of(EntryKind.SUPPRESSED)] for each in histories)
    lanes = tuple(replace(each.lane, suppressed=tuple(its)) for each, its in zip(histories, gaps, strict=True))
    return Timeline(since, until, lanes, tuple(within), tuple(_still_absent(cluster, lanes, absences, until)))


def _still_absent(cluster: Cluster, lanes: Sequence[Lane], absences: Sequence[Absence], until: float) -> Iterator[str]:
    """Yield the nodes whose absence lasts to the end of a log, or that are down or cut off from the rest now."""
    ends = {each.covered[1] for each in lanes if each.covered}
    lasting = (each for each in absences if each.is_open and each.is_whole and each.at <= until and each.until in ends)
    logged = {each.node: each.cause.kind for each in lasting if each.cause.kind is not EventKind.NO_QUORUM}
    has_routes = any(items_of(node.routes) for node in cluster.nodes)
    for node in cluster.nodes:
        # a log shows neither the return of a peer at another address, nor that each new route is rejected
        peers = {each.remote_name for each in items_of(node.routes)}
        is_gone = node.is_down or (has_routes and isinstance(node.routes, Seen) and not peers)
        is_disabled = logged.get(node.name) is EventKind.JETSTREAM_DISABLED
        if is_disabled or (node.name in logged and not peers) or (is_gone and until >= cluster.observed_at):
            yield node.name


def _with_container(absence: Absence, history: NodeHistory) -> Absence:
    """Take the reason of a kill from the last exit of the node's container."""
    ended = history.node.pod.value.last_exit if isinstance(history.node.pod, Seen) else None
    if ended and ended.out_of_memory and ended.at and absence.at - _SAME <= ended.at <= absence.until + _SAME:
        return replace(absence, cause=Event(min(ended.at, absence.at), EventKind.OUT_OF_MEMORY, absence.node))
    return absence


def _named(absences: Sequence[Absence], histories: Sequence[NodeHistory]) -> Iterator[Absence]:
    """Call a node without a quorum cut off if the others still had one."""
    lost = list(without_majority(absences, len(histories)))
    for each in absences:
        at = bisect_right(lost, each.at + _SAME / 2, key=attrgetter("at"))
        is_alone = not (at and lost[at - 1].until > each.at) and has_witnesses(histories, each)
        is_cut_off = is_alone and each.cause.kind is EventKind.NO_QUORUM
        yield replace(each, cause=replace(each.cause, kind=EventKind.CUT_OFF)) if is_cut_off else each


class _Draft(Struct):
    at: float
    until: float
    absences: list[Absence] = field(default_factory=list)
    outages: list[Outage] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)


def _drafts(absences: Sequence[Absence], outages: Sequence[Outage]) -> list[_Draft]:
    drafts: list[_Draft] = []
    begins = {each.at for each in absences}
    every: list[Absence | Outage] = [*absences, *outages]
    for each in sorted(every, key=attrgetter("at")):
        # a node that is lost after all was well again has a cause of its own
        if not drafts or each.at > drafts[-1].until + (_SAME if each.at in begins else _AFTERMATH):
            drafts.append(_Draft(each.at, each.until))
        draft = drafts[-1]
        draft.until = max(draft.until, each.until)
        if isinstance(each, Outage):
            draft.outages.append(each)
            continue
        draft.absences.append(each)
        draft.events += _begin_and_end(each, draft)
    return drafts


def _begin_and_end(absence: Absence, draft: _Draft) -> list[Event]:
    """Return the events of an absence; none for complaints that only follow from the trouble before them."""
    kind = absence.cause.kind
    is_brief = absence.until - absence.at < SHORTEST and not absence.is_open
    is_known = any(each.at + _SAME / 2 < absence.at < each.until and each.scope is Scope.ALL for each in draft.outages)
    if kind not in DOWN and draft.events and (is_brief or is_known):
        return []
    if absence.is_open or kind is EventKind.NO_QUORUM:
        return [absence.cause]
    if kind in DOWN - {EventKind.LEFT}:
        return [absence.cause, Event(absence.until, EventKind.STARTED, absence.node)]
    return [absence.cause, Event(absence.until, EventKind.RETURNED, absence.node, absence.cause.detail)]


def _events(histories: Sequence[NodeHistory], witnesses: Witnesses) -> Iterator[Event]:
    """Yield the events that take no time."""
    names = {each.node.peer_name: each.name for each in histories}
    leader = Event(0.0, EventKind.ELECTION, "")
    elections = ((entry.at, each, entry) for each in histories for entry in each.of(EntryKind.META_LEADER))
    for at, history, entry in sorted(elections, key=lambda each: each[0]):
        # a node that returns logs the leader that it finds
        if (name := names.get(entry.about, "") if entry.about else history.name) not in {"", leader.node}:
            leader = Event(at, EventKind.ELECTION, name)
            yield leader
    for history in histories:
        yield from _own_events(history)
    for witness, entry in witnesses.closed:
        if witnesses.reopened_at(witness, entry) != entry.at:
            yield Event(entry.at, EventKind.ROUTE_LOST, witness, witnesses.peer_of(entry) or entry.about)


def _own_events(history: NodeHistory) -> Iterator[Event]:
    node = history.node
    skew = clock_offset(history.node) or 0.0
    for entry in history.entries:
        if entry.kind in _AS_EVENTS:
            yield Event(entry.at, _AS_EVENTS[entry.kind], history.name, entry.about or entry.text)
        elif entry.kind is EntryKind.READY:
            yield Event(entry.at, EventKind.STARTED, history.name)
    if isinstance(node.server, Seen):
        started = node.server.value.started_at - skew
        loaded = node.server.value.config_loaded_at - skew
        if not history.covers(started + _SAME):
            yield Event(started, EventKind.STARTED, history.name)
        if loaded - started > _SAME and not history.covers(loaded):
            yield Event(loaded, EventKind.RELOADED, history.name)
    # the time of a copy is that of the copying
    if isinstance(node.instance, Seen) and isinstance(node.nats_config, Seen) and node.nats_config.value.written_at:
        yield Event(node.nats_config.value.written_at - skew, EventKind.FILE_CHANGED, history.name, "nats.config")


def _episodes(drafts: list[_Draft], events: Iterable[Event]) -> Iterator[Episode]:
    """Give each event to the draft that it falls into; the others become episodes of their own."""
    loose: list[list[Event]] = []
    for event in events:
        lead = _BEFORE if event.kind in _CAUSES else _SAME if event.kind is EventKind.ROUTE_LOST else 0.0
        at = bisect_right(drafts, event.at + lead, key=attrgetter("at"))
        if at and event.at <= drafts[at - 1].until + (_AFTERMATH if event.kind in _FOLLOWING else 0.0):
            if not _is_explained(event, drafts[at - 1]):
                drafts[at - 1].events.append(event)
        elif loose and event.at - loose[-1][-1].at < _BEFORE and _belongs_to(event, loose[-1][0]):
            loose[-1].append(event)
        else:
            loose.append([event])
    yield from (Episode(each[-1].at, tuple(each)) for each in loose)
    for draft in drafts:
        # a route can close just before the estimated begin of an absence, which stays first
        ordered = sorted(draft.events, key=partial(_position, begin=draft.at if draft.absences else 0.0))
        if not ordered or ordered[0].at > draft.at:
            # a peer has forced an election without being absent
            ordered.insert(0, Event(draft.at, EventKind.ELECTION, ""))
        yield Episode(draft.until, tuple(ordered), tuple(draft.absences), tuple(draft.outages))


def _position(event: Event, begin: float) -> float:
    return max(event.at, begin) if event.kind is EventKind.ROUTE_LOST else event.at


_FOLLOWING: Final = frozenset({EventKind.ELECTION, EventKind.ROUTE_LOST, EventKind.STARTED, EventKind.REPAIR})


def _belongs_to(event: Event, first: Event) -> bool:
    return event.kind is first.kind or (first.kind is EventKind.STARTED and event.kind in _FOLLOWING - _CAUSES)


def _is_explained(event: Event, draft: _Draft) -> bool:
    """Tell whether an event only repeats an absence."""
    if event.kind is EventKind.STARTED:
        return any(each.node == event.node and abs(each.until - event.at) < _SAME for each in draft.absences)
    # the routes that a node without a quorum has lost tell whether it still reached some peers
    is_of_cut_off = {(each.cause.kind, each.node == event.node) for each in draft.absences} == {
        (EventKind.CUT_OFF, True)
    }
    return event.kind is EventKind.ROUTE_LOST and bool(draft.absences) and not is_of_cut_off


def _with_rolling_restarts(episodes: Iterable[Episode]) -> list[Episode]:
    """Join the restarts of different nodes that follow each other without an outage."""
    found: list[Episode] = []
    for each in episodes:
        at = next((at for at in range(len(found) - 1, max(-1, len(found) - 4), -1) if found[at].absences), None)
        if at is not None and each.absences and each.at - found[at].until < _NEXT_RESTART:
            events = tuple(event for one in (*found[at:], each) for event in one.events)
            joined = Episode(each.until, events, found[at].absences + each.absences, found[at].outages + each.outages)
            if joined.is_rolling_restart and len({one.node for one in joined.absences}) == len(joined.absences):
                found[at:] = [joined]
                continue
        found.append(each)
    return found
