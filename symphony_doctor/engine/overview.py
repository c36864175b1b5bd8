"""From a snapshot to what it looks like at a glance: nodes and the routes between them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from msgspec.structs import replace

from symphony_doctor.engine.moments import moments_of
from symphony_doctor.engine.placements import may_lack_streams, placements_of
from symphony_doctor.engine.verified import verified_of
from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, Node
from symphony_doctor.model.evidence import Missing, Seen, State
from symphony_doctor.model.jetstream import Replica
from symphony_doctor.model.lookup import items_of, leader_views, meta_leader, routes_between
from symphony_doctor.model.overview import NodeState, NodeView, Overview, RouteState, RouteView
from symphony_doctor.model.timeline import DAY, Timeline
from symphony_doctor.timeline.episodes import timeline_of


def overview_of(cluster: Cluster) -> Overview:
    """Return the cluster at a glance; it judges nothing that a check judges."""
    return Overview(
        nodes=tuple(_node(node, cluster) for node in cluster.nodes),
        routes=tuple(_route(one, other) for one, other in combinations(cluster.nodes, 2)),
        streams=placements_of(cluster),
        moments=moments_of(cluster),
        verified=verified_of(cluster),
        probe=cluster.probe.value if isinstance(cluster.probe, Seen) else None,
        backup_at=_backup_at(cluster),
        timeline=_last_day(cluster),
        may_lack_streams=may_lack_streams(cluster),
    )


def _last_day(cluster: Cluster) -> Timeline | None:
    if not any(isinstance(node.log, Seen) for node in cluster.nodes):
        return None
    return timeline_of(cluster, cluster.observed_at - DAY, cluster.observed_at)


def _backup_at(cluster: Cluster) -> float | None:
    if not isinstance(cluster.backups, Seen):
        return None
    return newest.started_at if (newest := cluster.newest_backup) is not None else 0.0


def _node(node: Node, cluster: Cluster) -> NodeView:
    running = node.running
    state = NodeState.UP if node.is_up else NodeState.DOWN if node.is_down else NodeState.UNKNOWN
    return NodeView(
        name=node.name,
        state=state,
        how=running.value.how if isinstance(running, Seen) else running.why,
        version=node.version.value if isinstance(node.version, Seen) else "",
        is_leader=meta_leader(node) == node.peer_name,
        heard_at=None if node.is_up else max(_heard(node, cluster), default=None),
        where=running.where,
    )


def _heard(node: Node, cluster: Cluster) -> Iterator[float]:
    """Yield when a node was heard: by the leaders of streams and of the meta group, and in its log."""
    for log in items_of(node.log):
        if log.last_at is not None:
            yield log.last_at
    name = node.peer_name
    for replica in _replicas(cluster):
        # never heard is 0
        if replica.name == name and replica.active > 0:
            yield cluster.observed_at - replica.active


def _replicas(cluster: Cluster) -> Iterator[Replica]:
    for stream in cluster.streams:
        if stream.by_leader and stream.state is not None:
            yield from stream.state.replicas
    for view in leader_views(cluster):
        yield from view.replicas


def _route(one: Node, other: Node) -> RouteView:
    configured = (*_configured(one, other), *_configured(other, one))
    # an address that can lead to several nodes identifies no route
    addresses = tuple(route.address for route in configured if len(route.targets) == 1)
    return replace(_route_with_state(one, other), addresses=addresses)


def _route_with_state(one: Node, other: Node) -> RouteView:
    both = ((one, other), (other, one))
    if routes_between(one, other) or routes_between(other, one):
        without = tuple(here.name for here, there in both if _denies(here, there))
        if without:
            return RouteView(one.name, other.name, RouteState.ONE_WAY, f"{without[0]} does not report it", without)
        unaware = tuple(here.name for here, there in both if _is_unaware(here, there))
        if unaware:
            why = f"open, but not configured on {' and '.join(unaware)}"
            return RouteView(one.name, other.name, RouteState.LEARNED, why, unaware)
        return RouteView(one.name, other.name, RouteState.OPEN, "open")
    return RouteView(one.name, other.name, *_state_of(one, other))


def _state_of(one: Node, other: Node) -> tuple[RouteState, str]:
    """Judge a route that no server has."""
    down = [node.name for node in (one, other) if node.is_down]
    if down:
        return RouteState.DOWN, f"{' and '.join(down)} {'is' if len(down) == 1 else 'are'} down"
    if one.is_up and other.is_up and (isinstance(one.routes, Seen) or isinstance(other.routes, Seen)):
        return RouteState.BROKEN, "both are up, but have no route to each other"
    return _by_configuration(one, other)


def _by_configuration(one: Node, other: Node) -> tuple[RouteState, str]:
    """Judge a route that no server was asked for: by what answers at the addresses that the nodes are given."""
    configured = [
        (here.name, route) for here, there in ((one, other), (other, one)) for route in _configured(here, there)
    ]
    for name, route in configured:
        probe = route.probe
        if isinstance(probe, Missing) and probe.state is not State.NOT_ASKED:
            return RouteState.BROKEN, f"{route.address}, configured on {name}: {probe.why}"
    if any(isinstance(route.probe, Seen) for _, route in configured):
        return RouteState.UNKNOWN, "configured, and its address responds; unknown whether it is open"
    if configured:
        return RouteState.UNKNOWN, "configured; unknown whether it is open"
    if all(isinstance(node.configured_routes, Seen) for node in (one, other)):
        return RouteState.UNKNOWN, "configured on neither node; unknown whether it exists"
    return RouteState.UNKNOWN, "unknown"


def _denies(here: Node, there: Node) -> bool:
    """Tell whether the server of one node was asked, and has no route to the other, whose name is known."""
    return isinstance(here.routes, Seen) and isinstance(there.server_name, Seen) and not routes_between(here, there)


def _configured(here: Node, there: Node) -> tuple[ConfiguredRoute, ...]:
    return tuple(route for route in items_of(here.configured_routes) if there.name in route.targets)


def _is_unaware(here: Node, there: Node) -> bool:
    return isinstance(here.configured_routes, Seen) and not _configured(here, there)
