"""The table of nodes on the verbose screen, and the notes on nodes, routes and streams below it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.overview import (
    FAULTY,
    CopyState,
    Moment,
    MomentKind,
    NodeState,
    NodeView,
    Overview,
    PlacedReplica,
    Placement,
    RouteState,
    RouteView,
)
from symphony_doctor.output.reports._words import ago, elsewhere_text, listing, plural, shorten, unplaced_text
from symphony_doctor.output.reports.html.timeline import MOMENT_WORDS

_MAX_NAME_LENGTH: Final = 18
_CONNECTED: Final = frozenset({RouteState.OPEN, RouteState.LEARNED, RouteState.ONE_WAY})
_MISSING: Final = FAULTY - {CopyState.LAGGING}
_PRESENT: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING, CopyState.HELD})
_PERSISTENT_MOMENTS: Final = frozenset({MomentKind.QUORUM_LOST, MomentKind.ROUTE})
_ROUTES_WITHOUT_NOTE: Final = frozenset({RouteState.OPEN, RouteState.DOWN, RouteState.UNKNOWN})
"""The states of routes that get no note: they are healthy or unknown, or the note on a node explains them."""


def node_rows(overview: Overview) -> Iterator[list[str]]:
    """Yield the header of the table of nodes, and then a row for each node.

    A single node has no column for routes, and a cluster without streams has no columns for them.
    """
    placement_counts = Counter(stream.copies for stream in overview.streams)
    has_unknown_leader = any(stream.has_leader is None for stream in overview.streams)
    has_routes = len(overview.nodes) > 1

    headers = ["node", "state"]
    if has_routes:
        headers.append("routes")
    if placement_counts:
        headers += ["leads", "replicas", "missing"]
    yield headers

    names = _short_names(overview.nodes)
    for index, node in enumerate(overview.nodes):
        state = f"{node.state}, meta leader" if node.is_leader else str(node.state)
        row = [names[index], state]
        if has_routes:
            row.append(_routes_cell(overview, node))
        if placement_counts:
            row += _stream_cells(placement_counts, node, index, has_unknown_leader=has_unknown_leader)
        yield row


def _routes_cell(overview: Overview, node: NodeView) -> str:
    """Return the cell of the table that counts the other nodes to which a node is connected."""
    routes = {frozenset((route.one, route.other)): route for route in overview.routes}
    peers = [other for other in overview.nodes if other is not node]
    peer_routes = [routes.get(frozenset((node.name, peer.name))) for peer in peers]
    return _route_count([_is_connected(node, route) for route in peer_routes])


def _stream_cells(
    placement_counts: Counter[tuple[PlacedReplica, ...]], node: NodeView, node_index: int, *, has_unknown_leader: bool
) -> list[str]:
    """Return how many streams a node leads, of how many it has a replica, and of how many its replica is missing.

    ``placement_counts`` has the number of streams for each arrangement of replicas, in the order of the nodes.
    """

    def count(states: Collection[CopyState]) -> int:
        return sum(streams for copies, streams in placement_counts.items() if copies[node_index].state in states)

    # the replicas of a node that is down are offline, but still on its disk, so they count as present
    on_disk = {CopyState.OFFLINE} if node.state is NodeState.DOWN else set()
    has_unknown_replica = count({CopyState.UNKNOWN}) > 0
    # a count is shown as a lower bound if some leader or replica is unknown
    return [
        _at_least(count({CopyState.LEADER}), is_partial=has_unknown_leader),
        _at_least(count(_PRESENT | on_disk), is_partial=has_unknown_replica),
        _at_least(count(_MISSING - on_disk), is_partial=has_unknown_replica),
    ]


def notes(overview: Overview, now: float) -> Iterator[str]:
    """Yield the problems of nodes, routes and streams at ``now``, in Unix seconds."""
    yield from _node_notes(overview, now)
    yield from _route_notes(overview)
    yield from dict.fromkeys(_moment_notes(overview, now))
    yield from _stream_notes(overview)


def _short_names(nodes: tuple[NodeView, ...]) -> list[str]:
    """Return names that fit into a column. Long host names lose their domain, if they stay distinct without it."""
    names = [node.name for node in nodes]
    without_domains = [name.partition(".")[0] for name in names]
    is_any_too_long = any(len(name) > _MAX_NAME_LENGTH for name in names)
    if is_any_too_long and len(set(without_domains)) == len(names):
        names = without_domains
    return [shorten(name, _MAX_NAME_LENGTH) for name in names]


def _is_connected(node: NodeView, route: RouteView | None) -> bool | None:
    """Tell whether a node has its end of a route; ``None`` if that is unknown."""
    if route is not None and node.name in route.lacking:
        return route.state is not RouteState.ONE_WAY
    return None if route is None or route.state is RouteState.UNKNOWN else route.state in _CONNECTED


def _route_count(connected: list[bool | None]) -> str:
    unknown_count = connected.count(None)
    if unknown_count == len(connected):
        return "unknown"
    text = f"{connected.count(True)} of {len(connected)}"
    return f"{text}, {unknown_count} unknown" if unknown_count else text


def _at_least(count: int, *, is_partial: bool) -> str:
    """Return a count as text. A lower bound is written as ``3+``, or as ``?`` if it is zero."""
    if not is_partial:
        return str(count)
    return f"{count}+" if count else "?"


def _node_notes(overview: Overview, now: float) -> Iterator[str]:
    for node in overview.nodes:
        if node.state is not NodeState.UP:
            last_contact = f"; last contact {ago(node.heard_at, now)}" if node.heard_at is not None else ""
            yield f"{one_line(node.name)} {_NODE_STATE_TEXTS[node.state]}: {one_line(node.how)}{last_contact}"


_NODE_STATE_TEXTS: Final = {NodeState.DOWN: "is down", NodeState.UNKNOWN: "is in an unknown state"}


def _route_notes(overview: Overview) -> Iterator[str]:
    for route in overview.routes:
        if route.state not in _ROUTES_WITHOUT_NOTE:
            yield f"{one_line(route.one)} and {one_line(route.other)}: {one_line(route.why)}"


def _moment_notes(overview: Overview, now: float) -> Iterator[str]:
    """Yield from the logs when the present faults began: a stop, a lost quorum, a route error.

    A moment is an event in the log of a node. Yield nothing if all nodes, streams and routes are healthy.
    """
    running_nodes = {node.name for node in overview.nodes if node.state is NodeState.UP}
    if len(running_nodes) == len(overview.nodes) and _are_streams_and_routes_healthy(overview):
        return
    quorum_reached_at = _last_quorum_times(overview)
    for moment in overview.moments:
        if moment.at is not None and _still_lasts(moment, running_nodes, quorum_reached_at.get(moment.node, 0.0)):
            yield f"Log of {one_line(moment.node)}: {MOMENT_WORDS[moment.kind]} {ago(moment.at, now)}"


def _are_streams_and_routes_healthy(overview: Overview) -> bool:
    has_faulty_stream = any(stream.is_faulty for stream in overview.streams)
    return not has_faulty_stream and all(route.state is RouteState.OPEN for route in overview.routes)


def _last_quorum_times(overview: Overview) -> dict[str, float]:
    """Return, by node, when its log reports that a quorum was reached."""
    return {moment.node: moment.at or 0.0 for moment in overview.moments if moment.kind is MomentKind.QUORUM_REACHED}


def _still_lasts(moment: Moment, running_nodes: set[str], quorum_reached_at: float) -> bool:
    """Tell whether the fault that began with an event in a node's log still exists.

    A stop lasts while the node is not running. A route error or a lost quorum lasts until it is marked as over. A lost
    quorum has also ended if the node reached a quorum again afterwards, at ``quorum_reached_at``.
    """
    if moment.at is None or moment.is_over:
        return False
    if moment.kind is MomentKind.STOPPED:
        return moment.node not in running_nodes
    if moment.kind is MomentKind.QUORUM_LOST and quorum_reached_at >= moment.at:
        return False
    return moment.kind in _PERSISTENT_MOMENTS


def _stream_notes(overview: Overview) -> Iterator[str]:
    """Yield the number of streams, and then a line for each group of streams with the same faults."""
    faulty = [stream for stream in overview.streams if stream.is_faulty]
    if not overview.streams:
        yield "no streams found"
    elif not faulty:
        unknown_count = sum(stream.has_leader is None for stream in overview.streams)
        caveat = f"; the leader of {unknown_count} is unknown" if unknown_count else ""
        yield f"{plural(len(overview.streams), 'stream')}, no missing leader or replica found{caveat}"
    else:
        yield f"{plural(len(overview.streams), 'stream')}, {len(faulty)} with a problem:"
        yield from _fault_lines(faulty, overview)


def _fault_lines(faulty: list[Placement], overview: Overview) -> Iterator[str]:
    """Yield a line for each group of streams with the same faults. Streams that share a name get their account too."""
    name_counts = Counter(stream.stream for stream in faulty)
    names_by_faults: dict[str, list[str]] = {}
    for stream in faulty:
        name = shorten(stream.stream, 40)
        if name_counts[stream.stream] > 1:
            name += f" of {shorten(stream.account_name or stream.account)}"
        names_by_faults.setdefault(_describe_faults(stream, overview), []).append(name)
    for faults, names in names_by_faults.items():
        yield f"- {listing(names, len(names))}: {faults}"


def _describe_faults(stream: Placement, overview: Overview) -> str:
    """Return the faults of a stream as a list in one line: ``no leader, offline on node2``."""
    faults = ["no leader"] if stream.has_leader is False else []
    for state, label in _REPLICA_FAULT_LABELS.items():
        nodes = [node.name for node, copy in zip(overview.nodes, stream.copies, strict=True) if copy.state is state]
        if nodes:
            faults.append(f"{label} {listing(nodes)}")
    if stream.elsewhere:
        faults.append(elsewhere_text(stream.elsewhere))
    if stream.unplaced:
        faults.append(unplaced_text(stream.num_replicas, stream.unplaced))
    return ", ".join(faults)


_REPLICA_FAULT_LABELS: Final = {
    CopyState.ABSENT: "missing on",
    CopyState.OFFLINE: "offline on",
    CopyState.LAGGING: "behind on",
}
