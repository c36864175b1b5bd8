"""Sentences about events and episodes, for all formats."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.timeline import UNPLANNED, Episode, EventKind, Lane, OutageScope, Timeline, TimelineEvent
from symphony_doctor.output.reports._words import clock, duration, listing, plural

_EVENT_TEXTS: Final = {
    EventKind.STOPPED: "{node} was stopped",
    EventKind.KILLED: "{node} was killed",
    EventKind.OUT_OF_MEMORY: "{node} was killed for lack of memory",
    EventKind.CRASHED: "{node} crashed: {detail}",
    EventKind.LEFT: "{node} stopped, or lost its route to {detail}",
    EventKind.CUT_OFF: "{node} lost the quorum while a majority kept it",
    EventKind.NO_QUORUM: "{node} lost the quorum",
    EventKind.STARTED: "{node} started",
    EventKind.RETURNED: "{node} had a route to {detail} again",
    EventKind.ROUTE_LOST: "{node} lost its route to {detail}",
    EventKind.ELECTION: "{node} became the meta leader",
    EventKind.RELOADED: "{node} reloaded its configuration",
    EventKind.RELOAD_REFUSED: "{node} refused to reload: {detail}",
    EventKind.FILE_CHANGED: "{detail} was changed on {node}",
    EventKind.STREAM_DELETED: "{node} deleted the orphaned stream {detail}",
    EventKind.DISK_FULL: "{node} ran out of disk space",
    EventKind.JETSTREAM_DISABLED: "{node} disabled JetStream for lack of space",
    EventKind.REPAIR: "symphony-doctor: {detail}",
}


def event_text(event: TimelineEvent) -> str:
    """Return an event as a sentence without its full stop."""
    if event.kind is EventKind.ELECTION and not event.node:
        return "a peer forced new elections"
    if event.kind is EventKind.RETURNED and not event.detail:
        # the route that it had lost can still be missing
        return f"{one_line(event.node)} no longer reported a lost quorum"
    return _EVENT_TEXTS[event.kind].format(node=one_line(event.node), detail=one_line(event.detail)).rstrip(": ")


def cause_text(episode: Episode) -> str:
    """Return what came first, or the name of a rolling restart."""
    if episode.is_rolling_restart:
        return f"Rolling restart of {listing(dict.fromkeys(absence.node for absence in episode.absences), 5)}"
    return event_text(episode.first)


def effects_of(episode: Episode) -> list[str]:
    """Return what users noticed of an episode, the worst first: ``no writes for 65 s``.

    The list is empty if no node was absent and no write failed.

    An episode is a period in the logs in which nodes were absent or writes failed. An outage or an episode is open if
    it has not ended yet.
    """
    cut_off_nodes = dict.fromkeys(outage.node for outage in episode.outages if outage.scope is OutageScope.NODE)
    labels = {
        OutageScope.ALL: "no writes",
        OutageScope.NODE: f"no writes through {listing(cut_off_nodes)}",
        OutageScope.STREAMS: "some streams paused",
    }
    effects = []
    for scope, label in labels.items():
        seconds = episode.seconds_of(scope)
        if seconds >= 1:
            bound = "at least " if _is_still_going_on(episode, scope) else ""
            effects.append(f"{label} for {bound}{duration(seconds)}")
    if episode.absences and not effects:
        effects.append("no outage in the logs" if episode.is_open else "no outage")
    return effects


def _is_still_going_on(episode: Episode, scope: OutageScope) -> bool:
    """Tell whether an episode has an outage of this ``scope`` that has not ended yet."""
    return any(outage.is_open for outage in episode.outages if outage.scope is scope)


def episode_text(episode: Episode) -> str:
    """Return the cause and the effect: ``node2 was killed; no writes for 65 s``."""
    return "; ".join(filter(None, (cause_text(episode), ", ".join(effects_of(episode)))))


def headline_of(episode: Episode) -> str:
    """Return the cause and only the worst effect."""
    return "; ".join((cause_text(episode), *effects_of(episode)[:1]))


def length_text(episode: Episode) -> str:
    """Return how long an episode lasted; empty for a single moment."""
    if episode.is_open:
        return "not over"
    return duration(episode.until - episode.at) if episode.until - episode.at >= 1 else ""


def time_of_day(unix_time: float) -> str:
    """Return a moment as ``02:14:07``, in UTC."""
    return clock(unix_time)[-8:]


def event_lines(episode: Episode) -> Iterator[tuple[str, str]]:
    """Yield the time and the sentence of each event. Equal events in a row share a line."""
    for words, alike in groupby(episode.events, key=event_text):
        first, *more = alike
        count = f" ({len(more) + 1} times)" if more else ""
        caveat = " (time estimated)" if first.is_estimated else ""
        yield time_of_day(first.at), f"{words}{count}{caveat}"


def gap_lines(timeline: Timeline) -> Iterator[str]:
    """Yield the periods without a log, and the corrections of clocks."""
    unread = by_key((one_line(lane.why) or _gap_text(timeline, lane), lane.node) for lane in timeline.lanes)
    yield from (f"No log of {listing(nodes)}: {words}" for words, nodes in unread.items() if words)
    for lane in timeline.lanes:
        if abs(lane.shift) >= 1:
            direction = "behind" if lane.shift > 0 else "ahead"
            offset = _exact_duration(abs(lane.shift))
            yield f"The log of {one_line(lane.node)} is {offset} {direction}; its times are corrected"


def _gap_text(timeline: Timeline, lane: Lane) -> str:
    """Describe the periods of a timeline that the log of one node does not cover; empty if it covers all of it."""
    gaps = timeline.gaps(lane)
    if (timeline.since, timeline.until) in gaps:
        return "none in this period"
    inner_gaps = [(begin, end) for begin, end in gaps if timeline.since < begin and end < timeline.until]
    parts = [f"before {clock(end)[:16]}" for begin, end in gaps if begin == timeline.since]
    for begin, end in inner_gaps[-3:]:
        parts.append(f"for {duration(end - begin)} from {clock(begin)} (journald suppressed lines)")
    parts += [f"after {clock(begin)[:16]}" for begin, end in gaps if end == timeline.until]
    return " and ".join(parts)


def _exact_duration(seconds: float) -> str:
    hours, rest = divmod(round(seconds), 3600)
    parts = zip((hours, *divmod(rest, 60)), ("h", "min", "s"), strict=True)
    return " ".join(f"{count} {unit}" for count, unit in parts if count)


def worst_incident(episodes: Iterable[Episode]) -> Episode | None:
    """Return the incident with the longest outage, or else the latest one; ``None`` if there is no incident."""

    def weight(episode: Episode) -> tuple[float, ...]:
        outage_seconds = [episode.seconds_of(scope) for scope in _BY_WEIGHT]
        return (*outage_seconds, episode.at)

    incidents = (episode for episode in episodes if episode.is_incident)
    return max(incidents, key=weight, default=None)


_BY_WEIGHT: Final = (OutageScope.ALL, OutageScope.NODE, OutageScope.STREAMS)


def summary_text(timeline: Timeline) -> str:
    """Count the outages and unplanned stops in a timeline: ``1 outage, 2 unplanned stops``.

    If there are none, say so. But return an empty string instead while a node is still absent.
    """
    # a lane is the history of one node, and its gaps are the periods that no log covers
    whole_period = (timeline.since, timeline.until)
    if all(whole_period in timeline.gaps(lane) for lane in timeline.lanes):
        return "No log covers this period"
    if counts := _count_incidents(timeline):
        return counts
    if timeline.absent:
        return ""
    has_gaps = any(timeline.gaps(lane) for lane in timeline.lanes)
    return "No outage and no unplanned stop" + (" in the logs that were read" if has_gaps else "")


def _count_incidents(timeline: Timeline) -> str:
    """Return a text such as ``1 outage, 2 unplanned stops``; an empty string if the timeline has neither."""
    outage_count = sum(bool(episode.outages) for episode in timeline.episodes)
    events = chain.from_iterable(episode.events for episode in timeline.episodes)
    stop_count = sum(event.kind in UNPLANNED for event in events)
    counts = []
    if outage_count:
        counts.append(plural(outage_count, "outage"))
    if stop_count:
        counts.append(plural(stop_count, "unplanned stop"))
    return ", ".join(counts)


def absent_text(timeline: Timeline) -> str:
    """Name the nodes that have not returned; empty if all have."""
    return f"Still absent: {listing(timeline.absent)}" if timeline.absent else ""
