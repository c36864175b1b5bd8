"""Sentences about events and episodes, for all formats."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.timeline import UNPLANNED, Episode, Event, EventKind, Lane, Scope, Timeline
from symphony_doctor.reports._words import clock, duration, listing, plural

_WORDS: Final = {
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


def event_words(event: Event) -> str:
    """Return an event as a sentence without its full stop."""
    if event.kind is EventKind.ELECTION and not event.node:
        return "a peer forced new elections"
    if event.kind is EventKind.RETURNED and not event.detail:
        # the route that it had lost can still be missing
        return f"{one_line(event.node)} no longer reported a lost quorum"
    return _WORDS[event.kind].format(node=one_line(event.node), detail=one_line(event.detail)).rstrip(": ")


def cause_words(episode: Episode) -> str:
    """Return what came first, or the name of a rolling restart."""
    if episode.is_rolling_restart:
        return f"Rolling restart of {listing(dict.fromkeys(each.node for each in episode.absences), 5)}"
    return event_words(episode.first)


def effects_of(episode: Episode) -> list[str]:
    """Return what users noticed of an episode, the worst first; nothing if no node was absent and no write failed."""
    nodes = listing(dict.fromkeys(each.node for each in episode.outages if each.scope is Scope.NODE))
    labels = {Scope.ALL: "no writes", Scope.NODE: f"no writes through {nodes}", Scope.STREAMS: "some streams paused"}
    effects = []
    for scope, label in labels.items():
        seconds = episode.seconds_of(scope)
        if seconds >= 1:
            is_ongoing = any(outage.is_open for outage in episode.outages if outage.scope is scope)
            bound = "at least " if is_ongoing else ""
            effects.append(f"{label} for {bound}{duration(seconds)}")
    if episode.absences and not effects:
        effects.append("no outage in the logs" if episode.is_open else "no outage")
    return effects


def episode_words(episode: Episode) -> str:
    """Return the cause and the effect: ``node2 was killed; no writes for 65 s``."""
    return "; ".join(filter(None, (cause_words(episode), ", ".join(effects_of(episode)))))


def headline_of(episode: Episode) -> str:
    """Return the cause and only the worst effect."""
    return "; ".join((cause_words(episode), *effects_of(episode)[:1]))


def length_words(episode: Episode) -> str:
    """Return how long an episode lasted; empty for a single moment."""
    if episode.is_open:
        return "not over"
    return duration(episode.until - episode.at) if episode.until - episode.at >= 1 else ""


def time_of_day(at: float) -> str:
    """Return a moment as ``02:14:07``, in UTC."""
    return clock(at)[-8:]


def event_lines(episode: Episode) -> Iterator[tuple[str, str]]:
    """Yield the time and the sentence of each event. Equal events in a row share a line."""
    for words, alike in groupby(episode.events, key=event_words):
        first, *more = alike
        count = f" ({len(more) + 1} times)" if more else ""
        caveat = " (time estimated)" if first.is_estimated else ""
        yield time_of_day(first.at), f"{words}{count}{caveat}"


def gap_lines(timeline: Timeline) -> Iterator[str]:
    """Yield the periods without a log, and the corrections of clocks."""
    unread = by_key((one_line(lane.why) or _gap_words(timeline, lane), lane.node) for lane in timeline.lanes)
    yield from (f"No log of {listing(nodes)}: {words}" for words, nodes in unread.items() if words)
    for lane in timeline.lanes:
        if abs(lane.shift) >= 1:
            direction = "behind" if lane.shift > 0 else "ahead"
            yield f"The log of {one_line(lane.node)} is {_exact(abs(lane.shift))} {direction}; its times are corrected"


def _gap_words(timeline: Timeline, lane: Lane) -> str:
    gaps = timeline.gaps(lane)
    inner = [gap for gap in gaps if timeline.since < gap[0] and gap[1] < timeline.until]
    parts = [f"before {clock(end)[:16]}" for begin, end in gaps if begin == timeline.since]
    parts += (f"for {duration(end - at)} from {clock(at)} (journald suppressed lines)" for at, end in inner[-3:])
    parts += (f"after {clock(begin)[:16]}" for begin, end in gaps if end == timeline.until)
    return "none in this period" if (timeline.since, timeline.until) in gaps else " and ".join(parts)


def _exact(seconds: float) -> str:
    hours, rest = divmod(round(seconds), 3600)
    parts = zip((hours, *divmod(rest, 60)), ("h", "min", "s"), strict=True)
    return " ".join(f"{count} {unit}" for count, unit in parts if count)


def worst_incident(episodes: Iterable[Episode]) -> Episode | None:
    """Return the episode with the longest outage; without any, the latest unplanned end of a node."""
    incidents = (each for each in episodes if each.is_incident)
    return max(incidents, key=lambda each: (*(each.seconds_of(scope) for scope in _BY_WEIGHT), each.at), default=None)


_BY_WEIGHT: Final = (Scope.ALL, Scope.NODE, Scope.STREAMS)


def summary_words(timeline: Timeline) -> str:
    """Count outages and unplanned ends of nodes. Empty if the logs have none, but a node is still absent."""
    if all((timeline.since, timeline.until) in timeline.gaps(lane) for lane in timeline.lanes):
        return "No log covers this period"
    outages = sum(bool(each.outages) for each in timeline.episodes)
    ends = sum(event.kind in UNPLANNED for each in timeline.episodes for event in each.events)
    counts = [plural(count, word) for count, word in ((outages, "outage"), (ends, "unplanned stop")) if count]
    is_whole = not any(timeline.gaps(lane) for lane in timeline.lanes)
    none = "No outage and no unplanned stop" + ("" if is_whole else " in the logs that were read")
    return ", ".join(counts) or ("" if timeline.absent else none)


def absent_words(timeline: Timeline) -> str:
    """Name the nodes that have not returned; empty if all have."""
    return f"Still absent: {listing(timeline.absent)}" if timeline.absent else ""
