"""The timeline as JSON. Times are RFC 3339 in UTC."""

from __future__ import annotations

from typing import Any, Final

from symphony_doctor.model.timeline import Episode, Lane, Timeline, TimelineEvent
from symphony_doctor.output.reports._words import clock
from symphony_doctor.output.reports.episode_text import episode_text, event_text

SCHEMA: Final = "symphony-doctor/timeline/v1"


def timeline_document(timeline: Timeline, name: str) -> dict[str, Any]:
    """Return the document of `timeline --json`."""
    return {
        "schema": SCHEMA,
        "cluster": name,
        "since": _time(timeline.since),
        "until": _time(timeline.until),
        "nodes": [_node(timeline, lane) for lane in timeline.lanes],
        "episodes": [_episode(episode) for episode in timeline.episodes],
    }


def _node(timeline: Timeline, lane: Lane) -> dict[str, Any]:
    return {
        "name": lane.node,
        "is_absent": lane.node in timeline.absent,
        "no_log": [_period(*gap) for gap in timeline.gaps(lane)],
        "reason": lane.why,
        "corrected_seconds": round(lane.shift, 1),
    }


def _episode(episode: Episode) -> dict[str, Any]:
    """Return an episode for `timeline --json`, with its events and its outages."""
    return {
        **_period(episode.at, episode.until),
        "is_open": episode.is_open,
        "summary": episode_text(episode),
        "first": _event(episode.first),
        "events": [_event(event) for event in episode.events],
        "outages": [
            {**_period(outage.at, outage.until), "scope": outage.scope.value, "node": outage.node or None}
            for outage in episode.outages
        ],
    }


def _event(event: TimelineEvent) -> dict[str, Any]:
    return {
        "at": _time(event.at),
        "kind": event.kind.value,
        "node": event.node or None,
        "text": event_text(event),
        "is_estimated": event.is_estimated,
    }


def _period(begin: float, end: float) -> dict[str, Any]:
    return {"begin": _time(begin), "end": _time(end), "seconds": round(end - begin, 1)}


def _time(unix_time: float) -> str:
    return f"{clock(round(unix_time)).replace(' ', 'T')}Z"
