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
    ends_by_server_ids = _reported_ends(cluster)
    servers = [node.server.value for node in cluster.nodes if isinstance(node.server, Seen)]
    for first, second in combinations(servers, 2):
        first_end = ends_by_server_ids.get((first.server_id, second.server_id))
        second_end = ends_by_server_ids.get((second.server_id, first.server_id))
        if first_end is not None and second_end is not None and first.system_account == second.system_account:
            yield first_end, second_end


def _reported_ends(cluster: Cluster) -> dict[tuple[str, str], RouteEnd]:
    """Return each route as one server reports it. The key is the ID of that server and the ID of the remote server."""
    ends_by_server_ids: dict[tuple[str, str], RouteEnd] = {}
    for node in cluster.nodes:
        routes = counted_routes(node)
        if isinstance(node.server, Seen) and isinstance(routes, Seen):
            server = node.server.value
            for route in routes.value:
                ends_by_server_ids[server.server_id, route.remote_id] = RouteEnd(node, server, route)
    return ends_by_server_ids


def expected_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> tuple[frozenset[str], int]:
    """Return the pinned accounts of a route and the size of its pool (nats-server, route.go: addRoute).

    A route consists of a pool of shared connections, and one more connection for each pinned account. The larger pool
    size of the two servers applies, and the system account is always pinned. A negative size on either server turns
    pooling off, so that the route is a single connection.
    """
    pool_sizes = [end.server.route_pool_size for end in pair]
    is_pooling_off = any(size is not None and size < 0 for size in pool_sizes)
    if is_pooling_off:
        return frozenset(), 1
    pinned_accounts = _accounts_pinned_by_either(pair)
    if None in pool_sizes:
        # a bundle of an earlier release does not contain the pool size, so it must be estimated
        return pinned_accounts, _largest_observed_pool(cluster)
    system_accounts = {end.server.system_account for end in pair if end.server.system_account}
    return pinned_accounts | system_accounts, max(filter(None, pool_sizes), default=1)


def _accounts_pinned_by_either(pair: tuple[RouteEnd, RouteEnd]) -> frozenset[str]:
    """Return the accounts that have a connection of their own on any route of the two servers."""
    pinned_accounts: frozenset[str] = frozenset()
    for end in pair:
        for route in end.node.routes.get():
            pinned_accounts = pinned_accounts.union(route.accounts)
    return pinned_accounts


def _largest_observed_pool(cluster: Cluster) -> int:
    """Return the most connections that any route in the cluster has, not counting those of pinned accounts."""
    all_routes = chain.from_iterable(items_of(node.routes) for node in cluster.nodes)
    return max(route.connections - len(route.accounts) for route in all_routes)


def lacks_connections(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> bool:
    """Tell whether either server has fewer connections to the other one than it must."""
    pinned, pool = expected_connections(cluster, pair)
    return min(end.route.connections for end in pair) < pool + len(pinned)
