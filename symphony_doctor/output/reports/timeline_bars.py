"""The states of each node and of the writes over time, as the terminal and the page draw them."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.timeline import DOWN, Lane, OutageScope, Timeline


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
    """The bar of a node or of the writes. It is healthy outside its stretches, which are in the order of drawing."""

    name: str
    stretches: tuple[Stretch, ...]


class _Period(NamedTuple):
    """A period that was not healthy or is unknown, in Unix seconds."""

    state: BarState
    begin: float
    end: float


def bars_of(timeline: Timeline) -> list[Bar]:
    """Return a bar for each node, and one for the writes."""
    periods_by_node = {lane.node: _node_periods(timeline, lane) for lane in timeline.lanes}
    node_bars = [_bar(node, periods, timeline) for node, periods in periods_by_node.items()]
    return [*node_bars, _bar("writes", _write_periods(timeline), timeline)]


def _node_periods(timeline: Timeline, lane: Lane) -> list[_Period]:
    """Return the periods in which a node has no log, was down, or ran but was absent from the cluster."""
    periods = [_Period(BarState.UNKNOWN, begin, end) for begin, end in timeline.gaps(lane)]
    for episode in timeline.episodes:
        for absence in episode.absences:
            if absence.node == lane.node:
                state = BarState.DOWN if absence.cause.kind in DOWN else BarState.PARTLY
                periods.append(_Period(state, absence.at, absence.until))
    return periods


def _write_periods(timeline: Timeline) -> list[_Period]:
    """Return the periods before the first log and after the last one, and those in which writes failed."""
    logged_periods = [lane.covered for lane in timeline.lanes if lane.covered]
    logs_begin = min((begin for begin, _ in logged_periods), default=timeline.until)
    logs_end = max((end for _, end in logged_periods), default=timeline.until)
    periods = [
        _Period(BarState.UNKNOWN, timeline.since, logs_begin),
        _Period(BarState.UNKNOWN, logs_end, timeline.until),
    ]
    for episode in timeline.episodes:
        for outage in episode.outages:
            state = BarState.DOWN if outage.scope is OutageScope.ALL else BarState.PARTLY
            periods.append(_Period(state, outage.at, outage.until))
    return periods


def share_of(unix_time: float, timeline: Timeline) -> float:
    """Return the place of a moment in the period, from 0 to 1."""
    return min(1.0, max(0.0, (unix_time - timeline.since) / (timeline.until - timeline.since)))


def _bar(name: str, periods: list[_Period], timeline: Timeline) -> Bar:
    """Return the bar with the periods that lie in the timeline. Worse states come last, so they are drawn on top."""
    stretches = []
    for state, begin, end in periods:
        is_in_timeline = end >= timeline.since and begin <= timeline.until
        is_worth_drawing = state is not BarState.UNKNOWN or end - begin >= 1
        if is_in_timeline and is_worth_drawing:
            stretches.append(Stretch(state, share_of(begin, timeline), share_of(end, timeline)))
    stretches.sort(key=lambda stretch: list(BarState).index(stretch.state))
    return Bar(one_line(name), tuple(stretches))
