"""The cluster in a few lines: its nodes, who reaches whom, where streams are. ``_screen`` and ``plain`` draw it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from enum import Enum
from itertools import islice
from typing import Final

from msgspec import Struct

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

MOST_DRAWN: Final = 9
"""Nodes up to which each has a column for its routes; of more the routes are counted."""

_LONGEST: Final = 18
_MOST_NOTES: Final = 3
_MISSING: Final = FAULTY - {CopyState.LAGGING}
_HOLDS: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING, CopyState.HELD})
_LASTING: Final = frozenset({MomentKind.QUORUM_LOST, MomentKind.ROUTE})
_UNSAID: Final = frozenset({RouteState.OPEN, RouteState.DOWN, RouteState.UNKNOWN})
"""States of routes that their nodes tell already, or that there is nothing to tell of."""


class LinkState(Enum):
    """How a node reaches another: how it is drawn, its style, and what it means."""

    OPEN = ("━━", "green", "route")
    CALLED = ("◀━", "yellow", "route, but not configured on this node")
    MISSED = ("?━", "bold yellow", "route reported only by the other node")
    BROKEN = ("✖", "bold red", "no route")
    DOWN = ("╌", "red", "one of the nodes is down")
    UNKNOWN = ("?", "yellow", "unknown")

    @property
    def line(self) -> str:
        """Return how it is drawn."""
        return self.value[0]

    @property
    def style(self) -> str:
        """Return the style for rich."""
        return self.value[1]

    @property
    def legend(self) -> str:
        """Return what it means."""
        return self.value[2]


_LINK_STATES: Final = {
    RouteState.OPEN: LinkState.OPEN,
    RouteState.LEARNED: LinkState.OPEN,
    RouteState.ONE_WAY: LinkState.OPEN,
    RouteState.BROKEN: LinkState.BROKEN,
    RouteState.DOWN: LinkState.DOWN,
    RouteState.UNKNOWN: LinkState.UNKNOWN,
}


class PictureNode(Struct, frozen=True):
    """A node: how it reaches all nodes in their order, ``None`` at itself, and how many streams it has."""

    name: str
    state: NodeState
    is_leader: bool
    links: tuple[LinkState | None, ...]
    leads: str
    holds: str
    lacks: str

    @property
    def words(self) -> str:
        """Return its state in words."""
        return f"{self.state}, meta leader" if self.is_leader else str(self.state)

    @property
    def reached(self) -> str:
        """Say to how many of the others it has a route, and of how many that is not known."""
        others = [link for link in self.links if link is not None]
        unknown = others.count(LinkState.UNKNOWN)
        if unknown == len(others):
            return "unknown" if others else "-"
        there = sum(link in {LinkState.OPEN, LinkState.CALLED} for link in others)
        return f"{there} of {len(others)}{f', {unknown} unknown' if unknown else ''}"


class Picture(Struct, frozen=True):
    """The nodes, the marks to be explained, and in words what of nodes, routes and streams is not as it should be."""

    nodes: tuple[PictureNode, ...]
    has_streams: bool
    legend: tuple[LinkState, ...]
    notes: tuple[str, ...]


def picture_of(overview: Overview, now: float, *, verbose: bool = False) -> Picture:
    """Return what there is to draw at ``now``, in Unix seconds.

    Of what is not as it should be the first few, ``verbose`` all of it.
    """
    routes = {frozenset((route.one, route.other)): route for route in overview.routes}
    placements = Counter(stream.copies for stream in overview.streams)
    is_any_unasked = any(stream.has_leader is None for stream in overview.streams)
    nodes = tuple(
        PictureNode(
            name=name,
            state=node.state,
            is_leader=node.is_leader,
            links=tuple(_link_state(node, other, routes) for other in overview.nodes),
            leads=_at_least(_copies(placements, at, {CopyState.LEADER}), is_partial=is_any_unasked),
            # a node that is down has its replicas on disk
            holds=_count(placements, at, _HOLDS | ({CopyState.OFFLINE} if _is_down(node) else frozenset())),
            lacks=_count(placements, at, _MISSING - ({CopyState.OFFLINE} if _is_down(node) else frozenset())),
        )
        for at, (node, name) in enumerate(zip(overview.nodes, _short_names(overview.nodes), strict=True))
    )
    shown = {link for node in nodes for link in node.links}
    most = None if verbose else _MOST_NOTES
    return Picture(
        nodes=nodes,
        has_streams=bool(overview.streams),
        legend=tuple(link for link in LinkState if link in shown and link is not LinkState.OPEN),
        notes=(
            *_few(list(_node_notes(overview, now)), most, "node"),
            *_few(list(_route_notes(overview)), most, "route"),
            *_few(list(dict.fromkeys(_moment_notes(overview, now))), most, "moment"),
            *_stream_notes(overview, most),
        ),
    )


def _is_down(node: NodeView) -> bool:
    return node.state is NodeState.DOWN


def _short_names(nodes: tuple[NodeView, ...]) -> list[str]:
    """Return names for the head of a column: of host names the first part, where it tells them apart."""
    names = [node.name for node in nodes]
    first = [name.partition(".")[0] for name in names]
    fit = all(len(name) <= _LONGEST for name in names)
    return [shorten(name, _LONGEST) for name in (names if fit or len(set(first)) < len(names) else first)]


def _link_state(node: NodeView, other: NodeView, routes: dict[frozenset[str], RouteView]) -> LinkState | None:
    if node is other:
        return None
    route = routes.get(frozenset((node.name, other.name)))
    if route is None:
        return LinkState.UNKNOWN
    if node.name in route.lacking:
        return LinkState.MISSED if route.state is RouteState.ONE_WAY else LinkState.CALLED
    return _LINK_STATES[route.state]


def _count(placements: Counter[tuple[Copy, ...]], at: int, states: Collection[CopyState]) -> str:
    """Count the streams of which a node has such a copy; what is not known of others makes it the least number."""
    return _at_least(_copies(placements, at, states), is_partial=_copies(placements, at, {CopyState.UNKNOWN}) > 0)


def _copies(placements: Counter[tuple[Copy, ...]], at: int, states: Collection[CopyState]) -> int:
    return sum(streams for copies, streams in placements.items() if copies[at].state in states)


def _at_least(count: int, *, is_partial: bool) -> str:
    return "?" if is_partial and not count else f"{count}+" if is_partial else str(count)


def _few(notes: list[str], most: int | None, word: str) -> Iterator[str]:
    yield from notes[:most]
    if most is not None and len(notes) > most:
        yield f"and {plural(len(notes) - most, f'more {word}')}; -v lists them all"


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


def _stream_notes(overview: Overview, most: int | None) -> Iterator[str]:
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
        most_names = len(faulty) if most is None else most
        for words, names in islice(alike.items(), most):
            yield f"- {listing(names, most_names)}: {words}"
        left = sum(map(len, islice(alike.values(), most, None))) if most is not None else 0
        if left:
            yield f"and {plural(left, 'more stream')}; -v lists them all"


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
