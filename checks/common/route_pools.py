"""Both ends of each route, and the connections that a route must have."""

from __future__ import annotations

from itertools import chain, combinations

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
    """Yield both ends of each route that both of its servers report.

    Servers with different system accounts are left out, because they refuse some connections of a route.
    """
    ends_by_server_ids: dict[tuple[str, str], RouteEnd] = {}
    for node in cluster.nodes:
        routes = counted_routes(node)
        if isinstance(node.server, Seen) and isinstance(routes, Seen):
            server = node.server.value
            for route in routes.value:
                ends_by_server_ids[server.server_id, route.remote_id] = RouteEnd(node, server, route)
    servers = [node.server.value for node in cluster.nodes if isinstance(node.server, Seen)]
    for first, second in combinations(servers, 2):
        first_end = ends_by_server_ids.get((first.server_id, second.server_id))
        second_end = ends_by_server_ids.get((second.server_id, first.server_id))
        if first_end is not None and second_end is not None and first.system_account == second.system_account:
            yield first_end, second_end


def expected_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> tuple[frozenset[str], int]:
    """Return the pinned accounts of a route and the size of its pool (nats-server, route.go: addRoute).

    Each pinned account has a connection of its own besides the pool. With a pool, the system account is always pinned.
    """
    pool_sizes = [end.server.route_pool_size for end in pair]
    is_pooling_off = any(size is not None and size < 0 for size in pool_sizes)
    if is_pooling_off:
        return frozenset(), 1
    pinned_accounts: frozenset[str] = frozenset()
    for end in pair:
        for route in end.node.routes.get():
            pinned_accounts = pinned_accounts.union(route.accounts)
    if None in pool_sizes:
        # a bundle of an earlier release lacks the setting, so the largest pool in the cluster stands for it
        all_routes = chain.from_iterable(items_of(node.routes) for node in cluster.nodes)
        return pinned_accounts, max(route.connections - len(route.accounts) for route in all_routes)
    system_accounts = {end.server.system_account for end in pair if end.server.system_account}
    return pinned_accounts | system_accounts, max(filter(None, pool_sizes), default=1)


def lacks_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> bool:
    """Tell whether either server has fewer connections to the other one than it must."""
    pinned, pool = expected_connections(cluster, pair)
    return min(end.route.connections for end in pair) < pool + len(pinned)
