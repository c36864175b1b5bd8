"""The states of each node and of the writes over time, as the terminal and the page draw them."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.timeline import DOWN, Scope, Timeline


class BarState(StrEnum):
    """The state in a part of a bar. A later one hides an earlier one."""

    UNKNOWN = "unknown"
    PARTLY = "partly"
    DOWN = "down"


class Stretch(Struct, frozen=True):
    """A part of a bar. ``begin`` and ``end`` are shares of the period, from 0 to 1."""

    state: BarState
    begin: float
    end: float


class Bar(Struct, frozen=True):
    """A bar that is good but for its stretches, which are in the order of drawing."""

    name: str
    stretches: tuple[Stretch, ...]


def bars_of(timeline: Timeline) -> list[Bar]:
    """Return a bar for each node, and one for the writes."""
    absences = [absence for each in timeline.episodes for absence in each.absences]
    periods = {
        lane.node: [
            *((BarState.UNKNOWN, *gap) for gap in timeline.gaps(lane)),
            *(
                (BarState.DOWN if each.cause.kind in DOWN else BarState.PARTLY, each.at, each.until)
                for each in absences
                if each.node == lane.node
            ),
        ]
        for lane in timeline.lanes
    }
    covered = [lane.covered for lane in timeline.lanes if lane.covered] or [(timeline.until, timeline.until)]
    writes = [
        (BarState.UNKNOWN, timeline.since, min(first for first, _ in covered)),
        (BarState.UNKNOWN, max(last for _, last in covered), timeline.until),
        *(
            (BarState.DOWN if outage.scope is Scope.ALL else BarState.PARTLY, outage.at, outage.until)
            for each in timeline.episodes
            for outage in each.outages
        ),
    ]
    return [_bar(name, parts, timeline) for name, parts in (*periods.items(), ("writes", writes))]


def share_of(at: float, timeline: Timeline) -> float:
    """Return the place of a moment in the period, from 0 to 1."""
    return min(1.0, max(0.0, (at - timeline.since) / (timeline.until - timeline.since)))


def _bar(name: str, parts: list[tuple[BarState, float, float]], timeline: Timeline) -> Bar:
    stretches = (
        Stretch(state, share_of(begin, timeline), share_of(end, timeline))
        for state, begin, end in parts
        if end >= timeline.since and begin <= timeline.until and (state is not BarState.UNKNOWN or end - begin >= 1)
    )
    return Bar(one_line(name), tuple(sorted(stretches, key=lambda each: list(BarState).index(each.state))))
