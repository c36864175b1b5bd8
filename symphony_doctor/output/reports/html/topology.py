"""The drawing of the cluster: nodes on a circle, the routes between them, and the marks of root causes."""

from __future__ import annotations

from collections import Counter
from math import cos, pi, sin
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.overview import NodeState, NodeView, Overview, RouteState, RouteView
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._words import clock, plural, shorten
from symphony_doctor.output.reports.html.causes import Cause

_WIDTH: Final = 340
_HEIGHT: Final = 290
"""Height of the drawing if nodes stand at the top and at the bottom of the circle."""
_RADIUS: Final = 22
_LINE_HEIGHT: Final = 16
_MARGIN: Final = _RADIUS + 2 * _LINE_HEIGHT + 8
"""Room between the centre of a node and the edge, for its name and its caption."""
_MAX_NAME_LENGTH: Final = 18
"""Characters of a name that fit beside its node."""

_MARKS: Final = {NodeState.UP: "✔", NodeState.DOWN: "✖", NodeState.UNKNOWN: "?"}
_CAUSE_MARKS: Final = {Severity.CRITICAL: "!", Severity.ERROR: "!", Severity.WARNING: "▲"}
"""Marks of what a root cause names. The cross is reserved for a node that is down and a route that is broken."""


class TopologyNode(Struct, frozen=True):
    """A node in the drawing: its centre, and its name, whole in the list and ``short`` at ``label_y``."""

    node: NodeView
    name: str
    short: str
    x: float
    y: float
    label_y: float
    caption_y: float
    heard: str
    causes: tuple[Cause, ...]
    """the root causes that name this node, worst first"""

    @property
    def mark(self) -> str:
        """Return the symbol in the circle."""
        if self.causes and self.node.state is not NodeState.DOWN:
            return _CAUSE_MARKS[self.causes[0].severity]
        return _MARKS[self.node.state]

    @property
    def caption(self) -> str:
        """Return the reason for the mark: ``down``, or the code of the worst cause and the number of others."""
        if self.node.state is NodeState.DOWN:
            return "down"
        if not self.causes:
            return ""
        worst, *others = self.causes
        return f"{worst.code} +{len(others)}" if others else worst.code


class RouteLine(Struct, frozen=True):
    """A route in the drawing, from the centre of a node to that of another."""

    route: RouteView
    words: str
    x1: float
    y1: float
    x2: float
    y2: float
    causes: tuple[Cause, ...]
    """the root causes that name this route, worst first"""

    @property
    def mark(self) -> str:
        """Return the symbol in the middle of the line; empty if there is none."""
        if self.route.state is RouteState.BROKEN:
            return "✖"
        return _CAUSE_MARKS[self.causes[0].severity] if self.causes else ""

    @property
    def middle(self) -> tuple[float, float]:
        """Return the point half way."""
        return round((self.x1 + self.x2) / 2, 1), round((self.y1 + self.y2) / 2, 1)


class Topology(Struct, frozen=True):
    """The drawing of nodes and routes, with a ``summary`` of their states in words."""

    width: int
    height: int
    radius: int
    spots: tuple[TopologyNode, ...]
    lines: tuple[RouteLine, ...]
    summary: str

    @property
    def faults(self) -> tuple[RouteLine, ...]:
        """Return the routes that a root cause names, are not open, or will not be open after a restart."""
        return tuple(line for line in self.lines if line.causes or line.route.state is not RouteState.OPEN)


def topology_of(overview: Overview, causes: tuple[Cause, ...]) -> Topology:
    """Lay the nodes out on a circle, the first on top, and mark the nodes and routes that the causes name."""
    worst_first = sorted(causes, key=lambda cause: -cause.severity)
    spots = tuple(_spot(index, node, len(overview.nodes), worst_first) for index, node in enumerate(overview.nodes))
    by_name = {spot.node.name: spot for spot in spots}
    lines = tuple(_line(route, by_name[route.one], by_name[route.other], worst_first) for route in overview.routes)
    bottom_y = max((spot.y for spot in spots), default=0)
    summary = _cause_text(spots) + _topology_text(overview)
    return Topology(_WIDTH, round(bottom_y + _MARGIN), _RADIUS, spots, lines, summary)


def _line(route: RouteView, start: TopologyNode, end: TopologyNode, causes: list[Cause]) -> RouteLine:
    """Return the line of a route between two drawn nodes, with the causes that name this route."""
    return RouteLine(
        route=route,
        words=f"{start.name} and {end.name}: {one_line(route.why)}",
        x1=start.x,
        y1=start.y,
        x2=end.x,
        y2=end.y,
        causes=tuple(cause for cause in causes if cause.names_route(route)),
    )


def _spot(index: int, node: NodeView, node_count: int, causes: list[Cause]) -> TopologyNode:
    """Place a node in the drawing of the cluster, with its name and caption on the side away from its routes."""
    x, y = _position(index, node_count)
    is_in_upper_half = y < _HEIGHT / 2
    is_label_above = is_in_upper_half and node_count > 2  # noqa: PLR2004 - one or two nodes stand on the middle line
    label_y = y - _RADIUS - 8 if is_label_above else y + _RADIUS + 17
    caption_y = label_y - _LINE_HEIGHT if is_label_above else label_y + _LINE_HEIGHT
    return TopologyNode(
        node=node,
        name=one_line(node.name),
        short=shorten(node.name, _MAX_NAME_LENGTH),
        x=x,
        y=y,
        label_y=round(label_y, 1),
        caption_y=round(caption_y, 1),
        heard="" if node.heard_at is None else f"last contact {clock(node.heard_at)} UTC",
        causes=tuple(cause for cause in causes if node.name in cause.nodes),
    )


def _position(index: int, node_count: int) -> tuple[float, float]:
    """Return the x and y of a node's centre. The nodes stand on an ellipse, clockwise from the top.

    Two nodes stand side by side, and a single node stands in the centre.
    """
    if node_count == 1:
        return round(_WIDTH / 2, 1), round(_HEIGHT / 2, 1)
    angle = 2 * pi * index / node_count - pi / 2
    if node_count == 2:  # noqa: PLR2004
        angle += pi / 2
    radius_x = _WIDTH / 2 - 60
    radius_y = _HEIGHT / 2 - _MARGIN
    return round(_WIDTH / 2 + radius_x * cos(angle), 1), round(_HEIGHT / 2 + radius_y * sin(angle), 1)


def _cause_text(spots: tuple[TopologyNode, ...]) -> str:
    """Name the marked nodes in a sentence that another one follows; empty if there are none."""
    names = [spot.name for spot in spots if spot.causes]
    return f"Problem on {join_names(names)}. " if names else ""


def _topology_text(overview: Overview) -> str:
    nodes = Counter(node.state for node in overview.nodes)
    routes = Counter(route.state for route in overview.routes)
    parts = [f"{nodes[state]} of {plural(len(overview.nodes), 'node')} {state}" for state in NodeState if nodes[state]]
    parts += [f"{plural(routes[state], 'route')} {state}" for state in RouteState if routes[state]]
    return ", ".join(parts)
