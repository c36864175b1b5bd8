"""Targets of configured routes, and the servers that are connected."""

from __future__ import annotations

from collections.abc import Collection
from itertools import permutations

from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    Cluster,
    ConfiguredRoute,
    Iterator,
    Missing,
    Node,
    Reason,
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

_REFUSED_WITHIN = 2.0
"""Seconds in which a busy server reads that its route was refused."""


def wrong_routes(cluster: Cluster, node: Node) -> tuple[list[ConfiguredRoute], list[str]]:
    """Return a node's routes that lead to no node, and the nodes that it has no route to."""
    routes = node.configured_routes
    if not isinstance(routes, Seen):
        return [], []
    targets = {target for route in routes.value for target in route.targets}
    # of several servers with one name one is enough: that they have one name is a problem of its own
    reached = {other.peer_name for other in cluster.nodes if other.name in targets or other.name == node.name}
    lacking = [
        other.name
        for other in cluster.nodes
        if other.name not in targets and other.name != node.name and other.peer_name not in reached
    ]
    return [route for route in routes.value if not route.targets and not route.is_foreign], lacking


def former_address(cluster: Cluster, node: Node) -> tuple[ConfiguredRoute, str] | None:
    """Return the only route of a node without a target, and the only node that it lacks a route to, which has moved."""
    unaimed, lacking = wrong_routes(cluster, node)
    silent = [route for route in unaimed if isinstance(route.probe, Missing)]
    if len(silent) != 1 or len(unaimed) != 1 or len(lacking) != 1:
        return None
    moved = node_of(cluster, lacking[0])
    # a node whose own address is not known may be at this one
    return (silent[0], moved.name) if route_port(moved) is not None else None


def route_port(node: Node) -> int | None:
    """Return the port that a running node's server listens on for routes."""
    if not node.is_up or not isinstance(node.server, Seen):
        return None
    return node.server.value.cluster_port or None


def address_of(cluster: Cluster, name: str) -> str | None:
    """Return the route address of a node, as any node is configured with it."""
    return next(iter(route_addresses(cluster, name)), None)


def listen_address(cluster: Cluster, name: str) -> str | None:
    """Return the address on which a node listens for routes, if all routes of the cluster use such addresses.

    Otherwise a name, a NAT or a certificate can demand another address.
    """
    addresses = {node.name: _listen_address(node) for node in cluster.nodes}
    routes = [route for node in cluster.nodes for route in items_of(node.configured_routes)]
    used = {route.address for route in routes}
    if not used or not used <= set(addresses.values()) or addresses[name] in used:
        return None
    return addresses[name]


def _listen_address(node: Node) -> str | None:
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    if block is None or block.listen is None or block.advertise is not None:
        return None
    host = block.listen.host
    if not host or host in ALL_INTERFACES:
        return None
    if is_loopback(host) and (node.directory or "").startswith("ssh://"):
        return None
    return format_address(host, block.listen.port)


def are_connected(one: Node, other: Node) -> bool:
    """Return whether either server reports a route to the other, and the other has not refused it."""
    return _has_route(one, other) or _has_route(other, one)


def is_connected(cluster: Cluster, node: Node) -> bool:
    """Return whether a server has a route to any other one."""
    return any(are_connected(node, other) for other in cluster.nodes if other is not node)


def nodes_apart(cluster: Cluster, names: Collection[str]) -> tuple[str, ...]:
    """Return both ends of each route that is missing between a named node and another running one."""
    ends = {
        each.name
        for one, other in permutations((node for node in cluster.nodes if node.is_up), 2)
        if one.name in names and isinstance(one.routes, Seen) and not are_connected(one, other)
        # RT002 reports nodes that know each other only from a third node
        if other.name not in wrong_routes(cluster, one)[1]
        for each in (one, other)
    }
    return tuple(sorted(ends))


def _has_route(one: Node, other: Node) -> bool:
    # a server lists a route from the greeting on, also while the other end's refusal of its login is on the way
    may_be_refused = isinstance(other.routes, Seen) and not routes_between(other, one)
    return any(
        not may_be_refused or not route.details or any(each.age >= _REFUSED_WITHIN for each in route.details)
        for route in routes_between(one, other)
    )


def is_dialled(one: Node, other: Node) -> bool:
    """Return whether a server has connected to another one by itself (ROUTEZ, ``is_configured``)."""
    return any(route.configured for route in routes_between(one, other))


def is_open(cluster: Cluster, name: str, route: ConfiguredRoute) -> bool:
    """Return whether the servers say that they are connected; of one that is down they notice it late."""
    return any(are_connected(node, other) for node, other in _ends(cluster, name, route))


def is_misspelt(cluster: Cluster, name: str, route: ConfiguredRoute) -> bool:
    """Return whether a name does not resolve while its node answers at another address that nodes have for it.

    Where the server itself made the route as it is configured, the name is known there. That does not hold for a file
    on the doctor's own host that was edited since, because all nodes can have the same typing error.
    """
    if not isinstance(route.probe, Missing) or route.probe.reason is not Reason.UNRESOLVED or not route.targets:
        return False
    if _is_edited_on_this_host(cluster, node_of(cluster, name)):
        return True
    every = (each for node in cluster.nodes for each in items_of(node.configured_routes))
    answering = {target for each in every if isinstance(each.probe, Seen) for target in each.targets}
    return answering.issuperset(route.targets) and not any(
        is_dialled(node, other) for node, other in _ends(cluster, name, route)
    )


def _is_edited_on_this_host(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node resolves names as the doctor does, and has not started with its present nats.config."""
    is_local = "://" not in (node.directory or "://") and isinstance(node.instance, Seen)
    if not is_local or node.instance.get().has_own_network or pod_of(node) is not None:
        return False
    return bool(is_written_since_start(cluster, node, "nats.config"))


def _ends(cluster: Cluster, name: str, route: ConfiguredRoute) -> Iterator[tuple[Node, Node]]:
    """Give the node with each that is up at the other end of its route."""
    node = node_of(cluster, name)
    return ((node, other) for other in cluster.nodes if other.name in route.targets and not other.is_down)


def host_of(address: str) -> str:
    """Return the host of an address such as ``HOST:PORT`` or ``[HOST]:PORT``."""
    return address.rpartition(":")[0].strip("[]")


def is_loopback(host: str) -> bool:
    """Tell whether an address is one that every machine has for itself."""
    return host.strip("[]") in LOOPBACK_HOSTS or (host.startswith("127.") and is_address(host))
