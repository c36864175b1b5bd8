"""The table of nodes on the verbose screen, and the notes on nodes, routes and streams below it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.overview import (
    FAULTY,
    Copy,
    CopyState,
    MomentKind,
    NodeState,
    NodeView,
    Overview,
    Placement,
    RouteState,
    RouteView,
)
from symphony_doctor.reports._words import ago, elsewhere_words, listing, plural, shorten, unplaced_words
from symphony_doctor.reports.html.timeline import MOMENT_WORDS

_LONGEST: Final = 18
_CONNECTED: Final = frozenset({RouteState.OPEN, RouteState.LEARNED, RouteState.ONE_WAY})
_MISSING: Final = FAULTY - {CopyState.LAGGING}
_HOLDS: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING, CopyState.HELD})
_LASTING: Final = frozenset({MomentKind.QUORUM_LOST, MomentKind.ROUTE})
_UNSAID: Final = frozenset({RouteState.OPEN, RouteState.DOWN, RouteState.UNKNOWN})
"""States of routes that their nodes tell already, or that there is nothing to tell of."""


def node_rows(overview: Overview) -> Iterator[list[str]]:
    """Yield the headers, and then for each node its state, its routes and the numbers of its streams."""
    routes = {frozenset((route.one, route.other)): route for route in overview.routes}
    placements = Counter(stream.copies for stream in overview.streams)
    is_any_unasked = any(stream.has_leader is None for stream in overview.streams)
    has_routes = len(overview.nodes) > 1
    headers = ["node", "state", "routes"] if has_routes else ["node", "state"]
    yield [*headers, "leads", "replicas", "missing"] if placements else headers
    for at, (node, name) in enumerate(zip(overview.nodes, _short_names(overview.nodes), strict=True)):
        row = [name, f"{node.state}, meta leader" if node.is_leader else str(node.state)]
        if has_routes:
            own = (routes.get(frozenset((node.name, other.name))) for other in overview.nodes if other is not node)
            row.append(_route_count([_is_connected(node, route) for route in own]))
        if placements:
            # a node that is down has its replicas on disk
            on_disk = {CopyState.OFFLINE} if node.state is NodeState.DOWN else set()
            row.append(_at_least(_copies(placements, at, {CopyState.LEADER}), is_partial=is_any_unasked))
            row += [_count(placements, at, _HOLDS | on_disk), _count(placements, at, _MISSING - on_disk)]
        yield row


def notes(overview: Overview, now: float) -> Iterator[str]:
    """Yield the problems of nodes, routes and streams at ``now``, in Unix seconds."""
    yield from _node_notes(overview, now)
    yield from _route_notes(overview)
    yield from dict.fromkeys(_moment_notes(overview, now))
    yield from _stream_notes(overview)


def _short_names(nodes: tuple[NodeView, ...]) -> list[str]:
    """Return names for the head of a column: of host names the first part, where it tells them apart."""
    names = [node.name for node in nodes]
    first = [name.partition(".")[0] for name in names]
    fit = all(len(name) <= _LONGEST for name in names)
    return [shorten(name, _LONGEST) for name in (names if fit or len(set(first)) < len(names) else first)]


def _is_connected(node: NodeView, route: RouteView | None) -> bool | None:
    """Tell whether a node has its end of a route; ``None`` if that is unknown."""
    if route is not None and node.name in route.lacking:
        return route.state is not RouteState.ONE_WAY
    return None if route is None or route.state is RouteState.UNKNOWN else route.state in _CONNECTED


def _route_count(connected: list[bool | None]) -> str:
    unknown = connected.count(None)
    if unknown == len(connected):
        return "unknown"
    return f"{connected.count(True)} of {len(connected)}{f', {unknown} unknown' if unknown else ''}"


def _count(placements: Counter[tuple[Copy, ...]], at: int, states: Collection[CopyState]) -> str:
    """Count the streams of which a node has such a copy; what is not known of others makes it the least number."""
    return _at_least(_copies(placements, at, states), is_partial=_copies(placements, at, {CopyState.UNKNOWN}) > 0)


def _copies(placements: Counter[tuple[Copy, ...]], at: int, states: Collection[CopyState]) -> int:
    return sum(streams for copies, streams in placements.items() if copies[at].state in states)


def _at_least(count: int, *, is_partial: bool) -> str:
    return "?" if is_partial and not count else f"{count}+" if is_partial else str(count)


def _node_notes(overview: Overview, now: float) -> Iterator[str]:
    for node in overview.nodes:
        if node.state is not NodeState.UP:
            heard = f"; last contact {ago(node.heard_at, now)}" if node.heard_at is not None else ""
            yield f"{one_line(node.name)} {_IS[node.state]}: {one_line(node.how)}{heard}"


_IS: Final = {NodeState.DOWN: "is down", NodeState.UNKNOWN: "is in an unknown state"}


def _route_notes(overview: Overview) -> Iterator[str]:
    for route in overview.routes:
        if route.state not in _UNSAID:
            yield f"{one_line(route.one)} and {one_line(route.other)}: {one_line(route.why)}"


def _moment_notes(overview: Overview, now: float) -> Iterator[str]:
    """Tell since when, as the logs know it, where something is not as it should be."""
    is_up = {node.name for node in overview.nodes if node.state is NodeState.UP}
    is_well = len(is_up) == len(overview.nodes) and not any(stream.is_faulty for stream in overview.streams)
    if is_well and all(route.state is RouteState.OPEN for route in overview.routes):
        return
    reached = {moment.node: moment.at or 0.0 for moment in overview.moments if moment.kind is MomentKind.QUORUM_REACHED}
    for moment in overview.moments:
        is_over = moment.is_over or (
            moment.kind is MomentKind.QUORUM_LOST and reached.get(moment.node, 0.0) >= (moment.at or 0.0)
        )
        stopped = moment.kind is MomentKind.STOPPED and moment.node not in is_up
        if moment.at is not None and not is_over and (stopped or moment.kind in _LASTING):
            yield f"Log of {one_line(moment.node)}: {MOMENT_WORDS[moment.kind]} {ago(moment.at, now)}"


def _stream_notes(overview: Overview) -> Iterator[str]:
    faulty = [stream for stream in overview.streams if stream.is_faulty]
    if not overview.streams:
        yield "no streams found"
    elif not faulty:
        unknown = sum(stream.has_leader is None for stream in overview.streams)
        known = f"; the leader of {unknown} is unknown" if unknown else ""
        yield f"{plural(len(overview.streams), 'stream')}, no missing leader or replica found{known}"
    else:
        yield f"{plural(len(overview.streams), 'stream')}, {len(faulty)} with a problem:"
        alike: dict[str, list[str]] = {}
        count = Counter(stream.stream for stream in faulty)
        for stream in faulty:
            account = f" of {shorten(stream.account_name or stream.account)}" if count[stream.stream] > 1 else ""
            alike.setdefault(_trouble(stream, overview), []).append(f"{shorten(stream.stream, 40)}{account}")
        for words, names in alike.items():
            yield f"- {listing(names, len(names))}: {words}"


def _trouble(stream: Placement, overview: Overview) -> str:
    words = ["no leader"] if stream.has_leader is False else []
    for state, said in _SAID.items():
        nodes = [node.name for node, copy in zip(overview.nodes, stream.copies, strict=True) if copy.state is state]
        if nodes:
            words.append(f"{said} {listing(nodes)}")
    if stream.elsewhere:
        words.append(elsewhere_words(stream.elsewhere))
    if stream.unplaced:
        words.append(unplaced_words(stream.num_replicas, stream.unplaced))
    return ", ".join(words)


_SAID: Final = {
    CopyState.ABSENT: "missing on",
    CopyState.OFFLINE: "offline on",
    CopyState.LAGGING: "behind on",
}
