"""Targets of configured routes, and the servers that are connected."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain, permutations

from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    Cluster,
    ConfiguredRoute,
    Iterator,
    Missing,
    Node,
    Reason,
    Route,
    RouteConnection,
    Seen,
    is_address,
    pod_of,
)
from symphony_doctor.internal_api import (
    ALL_INTERFACES,
    format_address,
    is_written_since_start,
    items_of,
    node_of,
    route_addresses,
    routes_between,
)

_REFUSED_WITHIN_SECONDS = 2.0
"""Seconds in which a busy server reads that its route was refused."""


def all_configured_routes(cluster: Cluster) -> Iterator[ConfiguredRoute]:
    """Yield the configured routes of all nodes, as far as they are known."""
    for node in cluster.nodes:
        yield from items_of(node.configured_routes)


def targets_of(routes: Iterable[ConfiguredRoute]) -> set[str]:
    """Return the names of the nodes that some configured routes lead to."""
    return set(chain.from_iterable(route.targets for route in routes))


def connections_of(routes: Iterable[Route]) -> Iterator[RouteConnection]:
    """Yield the single connections of some open routes."""
    for route in routes:
        yield from route.details


def wrong_routes(cluster: Cluster, node: Node) -> tuple[list[ConfiguredRoute], list[str]]:
    """Return a node's configured routes that lead to no node, and the names of the nodes that it has no route to.

    Routes into another cluster are not included. Both lists are empty if the configured routes are unknown.
    """
    routes = node.configured_routes
    if not isinstance(routes, Seen):
        return [], []
    nodes_without_route = _other_nodes(cluster, {node.name, *targets_of(routes.value)})
    stray_routes = [route for route in routes.value if not route.targets and not route.is_foreign]
    return stray_routes, nodes_without_route


def _other_nodes(cluster: Cluster, names: Collection[str]) -> list[str]:
    """Return the names of the nodes that are not among ``names``, and do not share a server name with one of them.

    A route to one of several servers with the same name is enough, because the shared name is a problem of its own.
    """
    server_names = {node.peer_name for node in cluster.nodes if node.name in names}
    return [node.name for node in cluster.nodes if node.peer_name not in server_names]


def former_address(cluster: Cluster, node: Node) -> tuple[ConfiguredRoute, str] | None:
    """Return a node's route to the former address of another node, and the name of that node; else ``None``.

    A node has moved if it is the only one without a route, while the only route that leads to no node is
    unreachable.
    """
    stray_routes, nodes_without_route = wrong_routes(cluster, node)
    unreachable_routes = [route for route in stray_routes if isinstance(route.probe, Missing)]
    if len(unreachable_routes) != 1 or len(stray_routes) != 1 or len(nodes_without_route) != 1:
        return None
    moved = node_of(cluster, nodes_without_route[0])
    # a node whose own address is not known may be at this one
    return (unreachable_routes[0], moved.name) if route_port(moved) is not None else None


def route_port(node: Node) -> int | None:
    """Return the port that a running node's server listens on for routes."""
    if not node.is_up or not isinstance(node.server, Seen):
        return None
    return node.server.value.cluster_port or None


def address_of(cluster: Cluster, name: str) -> str | None:
    """Return the route address of a node, as any node is configured with it."""
    return next(iter(route_addresses(cluster, name)), None)


def listen_address(cluster: Cluster, name: str) -> str | None:
    """Return the address on which a node listens for routes, as the address for a new route to that node.

    Return ``None`` if a route has that address already. Also return ``None`` unless all routes of the cluster use
    listen addresses, because a name, a NAT or a certificate can demand another address.
    """
    addresses = {node.name: _listen_address(node) for node in cluster.nodes}
    route_addresses_in_use = {route.address for route in all_configured_routes(cluster)}
    are_listen_addresses = bool(route_addresses_in_use) and route_addresses_in_use <= set(addresses.values())
    if not are_listen_addresses or addresses[name] in route_addresses_in_use:
        return None
    return addresses[name]


def _listen_address(node: Node) -> str | None:
    """Return cluster.listen of a node; ``None`` if the node advertises another address or peers cannot dial it."""
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    if block is None or block.listen is None or block.advertise is not None:
        return None
    host = block.listen.host
    if not host or host in ALL_INTERFACES:
        return None
    if is_loopback(host) and (node.directory or "").startswith("ssh://"):
        return None
    return format_address(host, block.listen.port)


def are_connected(node: Node, other: Node) -> bool:
    """Return whether either server reports a route to the other, and the other has not refused it."""
    return _has_route(node, other) or _has_route(other, node)


def is_connected(cluster: Cluster, node: Node) -> bool:
    """Return whether a server has a route to any other one."""
    return any(are_connected(node, other) for other in cluster.nodes if other is not node)


def disconnected_nodes(cluster: Cluster, names: Collection[str]) -> tuple[str, ...]:
    """Return the names of both nodes of each configured route that is not open, from ``names`` to a running node."""
    disconnected: set[str] = set()
    running = [node for node in cluster.nodes if node.is_up]
    for node, other in permutations(running, 2):
        if node.name in names and isinstance(node.routes, Seen) and not are_connected(node, other):
            _, nodes_without_route = wrong_routes(cluster, node)
            # RT002 reports nodes that know each other only from a third node
            if other.name not in nodes_without_route:
                disconnected |= {node.name, other.name}
    return tuple(sorted(disconnected))


def _has_route(node: Node, other: Node) -> bool:
    """Tell whether a server lists a route to another one that is not about to be refused."""
    # a server lists a route from the greeting on, also while the other end's refusal of its login is on the way
    may_be_refused = isinstance(other.routes, Seen) and not routes_between(other, node)
    for route in routes_between(node, other):
        if not may_be_refused or not route.details:
            return True
        if any(connection.age >= _REFUSED_WITHIN_SECONDS for connection in route.details):
            return True
    return False


def is_dialled(node: Node, other: Node) -> bool:
    """Return whether a server has connected to another one by itself (ROUTEZ, ``is_configured``)."""
    return any(route.configured for route in routes_between(node, other))


def is_open(cluster: Cluster, name: str, route: ConfiguredRoute) -> bool:
    """Tell whether the servers report that a configured route is connected. A route to a node that is down is not."""
    return any(are_connected(node, other) for node, other in _ends(cluster, name, route))


def is_misspelt(cluster: Cluster, name: str, route: ConfiguredRoute) -> bool:
    """Tell whether the host in a route of the node ``name`` is a typing error, and not just unknown to the doctor.

    The host is a typing error if the doctor cannot resolve it, although the doctor reaches the nodes that the route is
    meant for (its ``targets``) at the addresses that other routes have for them.
    """
    is_unresolved = isinstance(route.probe, Missing) and route.probe.reason is Reason.UNRESOLVED
    if not is_unresolved or not route.targets:
        return False
    if _is_edited_on_this_host(cluster, node_of(cluster, name)):
        # This node resolves names as the doctor does, and has not started with the route yet. Other routes are not
        # compared, because all nodes can have the same typing error.
        return True
    if not _nodes_reached_through_routes(cluster).issuperset(route.targets):
        return False
    # if the server has opened this route itself, the host does resolve on that node
    has_opened_route = any(is_dialled(node, target) for node, target in _ends(cluster, name, route))
    return not has_opened_route


def _nodes_reached_through_routes(cluster: Cluster) -> set[str]:
    """Return the names of the nodes that responded to the doctor at the address in any configured route."""
    return targets_of(route for route in all_configured_routes(cluster) if isinstance(route.probe, Seen))


def _is_edited_on_this_host(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node resolves names as the doctor does, and has not started with its present nats.config."""
    is_local = "://" not in (node.directory or "://") and isinstance(node.instance, Seen)
    if not is_local or node.instance.get().has_own_network or pod_of(node) is not None:
        return False
    return bool(is_written_since_start(cluster, node, "nats.config"))


def _ends(cluster: Cluster, name: str, route: ConfiguredRoute) -> Iterator[tuple[Node, Node]]:
    """Pair the node ``name`` with each target of its route that is not down."""
    node = node_of(cluster, name)
    return ((node, other) for other in cluster.nodes if other.name in route.targets and not other.is_down)


def host_of(address: str) -> str:
    """Return the host of an address such as ``HOST:PORT`` or ``[HOST]:PORT``."""
    return address.rpartition(":")[0].strip("[]")


def is_loopback(host: str) -> bool:
    """Tell whether an address is one that every machine has for itself."""
    return host.strip("[]") in LOOPBACK_HOSTS or (host.startswith("127.") and is_address(host))
