"""The episodes of the last day on the page: a lane for each node, and a list."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.timeline import Episode, Timeline
from symphony_doctor.output.reports._words import clock
from symphony_doctor.output.reports.episode_text import (
    absent_text,
    episode_text,
    event_lines,
    gap_lines,
    length_text,
    summary_text,
)
from symphony_doctor.output.reports.timeline_bars import Stretch, bars_of

_MIN_BLOCK_WIDTH: Final = 0.006
"""The share of the width that even the shortest fault gets, so that it is visible."""

_TICKS: Final = 4
_MAX_EVENTS: Final = 40
_MAX_EPISODES: Final = 100

_HOUR_AND_MINUTE: Final = slice(11, 16)


class LaneBlock(Struct, frozen=True):
    """A part of a lane, in percent of its width."""

    state: str
    left: float
    width: float


class EpisodeItem(Struct, frozen=True):
    """An episode in words. ``weight`` is ``outage``, ``incident`` or ``calm``."""

    time: str
    words: str
    length: str
    weight: str
    events: tuple[tuple[str, str], ...]


class Chart(Struct, frozen=True):
    """The lanes by their names, the labels of the time axis, and the latest episodes."""

    summary: str
    lanes: tuple[tuple[str, tuple[LaneBlock, ...]], ...]
    ticks: tuple[str, ...]
    items: tuple[EpisodeItem, ...]
    left_out: int
    gaps: tuple[str, ...]


def chart_of(timeline: Timeline) -> Chart:
    """Return the lanes, the time axis and the latest episodes of a timeline, as the HTML page shows them."""
    seconds_per_tick = (timeline.until - timeline.since) / _TICKS
    tick_times = [timeline.since + seconds_per_tick * index for index in range(_TICKS + 1)]
    latest_episodes = timeline.episodes[-_MAX_EPISODES:]
    return Chart(
        summary=". ".join(filter(None, (summary_text(timeline), absent_text(timeline)))),
        lanes=tuple((bar.name, tuple(map(_block, bar.stretches))) for bar in bars_of(timeline)),
        ticks=tuple(clock(time)[_HOUR_AND_MINUTE] for time in tick_times),
        items=tuple(map(_item, latest_episodes)),
        left_out=len(timeline.episodes) - len(latest_episodes),
        gaps=tuple(gap_lines(timeline)),
    )


def _item(episode: Episode) -> EpisodeItem:
    """Return an episode as an entry of the list. Its events are listed only if it has several."""
    if episode.outages:
        weight = "outage"
    elif episode.is_incident:
        weight = "incident"
    else:
        weight = "calm"
    events = tuple(event_lines(episode)) if len(episode.events) > 1 else ()
    return EpisodeItem(
        time=clock(episode.at),
        words=episode_text(episode),
        length=length_text(episode),
        weight=weight,
        events=events[:_MAX_EVENTS],
    )


def _block(stretch: Stretch) -> LaneBlock:
    width = max(_MIN_BLOCK_WIDTH, stretch.end - stretch.begin)
    return LaneBlock(stretch.state.value, round(100 * min(stretch.begin, 1 - width), 2), round(100 * width, 2))
