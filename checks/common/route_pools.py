"""Both ends of each route, and the connections that a route must have."""

from __future__ import annotations

from itertools import combinations

from msgspec import Struct
from symphony_doctor.api import Cluster, Evidence, Iterator, Missing, Node, Reason, Route, Seen, Server
from symphony_doctor.internal_api import items_of


class RouteEnd(Struct, frozen=True):
    """A route as one of its two servers reports it."""

    node: Node
    server: Server
    route: Route


def counted_routes(node: Node) -> Evidence[tuple[Route, ...]]:
    """Return the routes of a node if their connections are known. Responses to STATZ show only that a route exists."""
    if isinstance(node.routes, Seen) and node.routes.is_inferred:
        return Missing.of(Reason.UNKNOWN, detail="the size of the route pools")
    return node.routes


def route_ends(cluster: Cluster) -> Iterator[tuple[RouteEnd, RouteEnd]]:
    """Yield both ends of each route. Servers with different identities refuse some connections, and are left out."""
    ends = {
        (node.server.value.server_id, route.remote_id): RouteEnd(node, node.server.value, route)
        for node in cluster.nodes
        if isinstance(node.server, Seen) and isinstance(routes := counted_routes(node), Seen)
        for route in routes.value
    }
    servers = [node.server.value for node in cluster.nodes if isinstance(node.server, Seen)]
    for one, other in combinations(servers, 2):
        there = ends.get((one.server_id, other.server_id))
        back = ends.get((other.server_id, one.server_id))
        if there is not None and back is not None and one.system_account == other.system_account:
            yield there, back


def expected_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> tuple[frozenset[str], int]:
    """Return the pinned accounts of a route and the size of its pool (nats-server, route.go: addRoute)."""
    sizes = [end.server.route_pool_size for end in pair]
    if any(size is not None and size < 0 for size in sizes):
        return frozenset(), 1
    routes = [route for end in pair for route in end.node.routes.get()]
    pinned = frozenset(account for route in routes for account in route.accounts)
    if None in sizes:
        # a bundle of an earlier release: the other routes are the measure
        every = (route for node in cluster.nodes for route in items_of(node.routes))
        return pinned, max(route.connections - len(route.accounts) for route in every)
    return pinned | ({end.server.system_account or "" for end in pair} - {""}), max(filter(None, sizes), default=1)


def lacks_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> bool:
    """Tell whether either server has fewer connections to the other one than it must."""
    pinned, pool = expected_connections(cluster, pair)
    return min(end.route.connections for end in pair) < pool + len(pinned)
