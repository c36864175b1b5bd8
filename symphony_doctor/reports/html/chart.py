"""The episodes of the last day on the page: a lane for each node, and a list."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from symphony_doctor.model.timeline import Timeline
from symphony_doctor.reports._words import clock
from symphony_doctor.reports.episode_words import (
    absent_words,
    episode_words,
    event_lines,
    gap_lines,
    length_words,
    summary_words,
)
from symphony_doctor.reports.timeline_bars import Stretch, bars_of

_NARROWEST: Final = 0.006
"""The share of the width that the shortest trouble gets."""

_TICKS: Final = 4
_MAX_EVENTS: Final = 40
_MAX_EPISODES: Final = 100


class Block(Struct, frozen=True):
    """A part of a lane, in percent of its width."""

    state: str
    left: float
    width: float


class Item(Struct, frozen=True):
    """An episode in words. ``weight`` is ``outage``, ``incident`` or ``calm``."""

    time: str
    words: str
    length: str
    weight: str
    events: tuple[tuple[str, str], ...]


class Chart(Struct, frozen=True):
    """The lanes by their names, the labels of the time axis, and the latest episodes."""

    summary: str
    lanes: tuple[tuple[str, tuple[Block, ...]], ...]
    ticks: tuple[str, ...]
    items: tuple[Item, ...]
    left_out: int
    gaps: tuple[str, ...]


def chart_of(timeline: Timeline) -> Chart:
    """Return what the page shows of a timeline."""
    step = (timeline.until - timeline.since) / _TICKS
    episodes = timeline.episodes[-_MAX_EPISODES:]
    return Chart(
        summary=". ".join(filter(None, (summary_words(timeline), absent_words(timeline)))),
        lanes=tuple((bar.name, tuple(map(_block, bar.stretches))) for bar in bars_of(timeline)),
        ticks=tuple(clock(timeline.since + step * at)[11:16] for at in range(_TICKS + 1)),
        items=tuple(
            Item(
                time=clock(each.at),
                words=episode_words(each),
                length=length_words(each),
                weight="outage" if each.outages else "incident" if each.is_incident else "calm",
                events=tuple(event_lines(each))[:_MAX_EVENTS] if len(each.events) > 1 else (),
            )
            for each in episodes
        ),
        left_out=len(timeline.episodes) - len(episodes),
        gaps=tuple(gap_lines(timeline)),
    )


def _block(stretch: Stretch) -> Block:
    width = max(_NARROWEST, stretch.end - stretch.begin)
    return Block(stretch.state.value, round(100 * min(stretch.begin, 1 - width), 2), round(100 * width, 2))
