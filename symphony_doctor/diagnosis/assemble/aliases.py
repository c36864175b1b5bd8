"""Route addresses that may be aliases of a node, such as its IP address beside its host name.

Operators copy one cluster block to all nodes, including each node's route to itself. They also write a host by its
name in one file and by its IP address in another. If no server responds at an address, several nodes can be candidates
for it. No check may then report that a route is missing or leads nowhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence, EvidenceState, Seen
from symphony_doctor.model.server import RouteGreeting

Probes = Mapping[str, "Evidence[RouteGreeting]"]
"""The result of connecting to each route address."""

RoutesByNode = Mapping[str, frozenset[str]]
"""The addresses in cluster.routes of each node."""


class RouteListener(Struct, frozen=True):
    """The address at which a node listens for routes.

    ``host`` is ``None`` for all interfaces. ``answers`` is true if the node's server has responded to the doctor.
    """

    node: str
    names: frozenset[str]
    host: str | None
    port: int
    advertise: str | None
    answers: bool

    def is_named(self, host: str) -> bool:
        """Tell whether the first label of a host name is the node's or its server's name."""
        return host.partition(".")[0].lower() in self.names


def alias_candidates(
    addresses: Iterable[str],
    targets: Mapping[str, str],
    routes_by_node: RoutesByNode,
    listeners: list[RouteListener],
    probes: Probes,
) -> dict[str, tuple[str, ...]]:
    """Return the nodes that each unresolved route address may be an alias of, for addresses with any candidate.

    ``targets`` has the node of each address that is already resolved.

    A list of routes that several nodes share decides first. Otherwise a node is a candidate if its route port (its
    listener) fits the address, and the nodes that list the address have no other route to it.
    """
    unresolved = [address for address in addresses if address not in targets]
    candidates = _candidates_in_shared_lists(unresolved, targets, routes_by_node, listeners, probes)
    for address in unresolved:
        possible_nodes = [listener.node for listener in listeners if _may_belong_to(address, listener, probes)]
        names = sorted(
            node for node in possible_nodes if _could_be_missing_route(address, node, targets, routes_by_node)
        )
        if names:
            candidates.setdefault(address, tuple(names))
    return candidates


def self_route_candidates(
    unresolved: Iterable[str],
    targets: Mapping[str, str],
    routes_by_node: RoutesByNode,
    listeners: list[RouteListener],
    probes: Probes,
) -> dict[str, tuple[str, ...]]:
    """Return the unresolved addresses that may be a node's route to itself, each with that node.

    For example, node1 has routes to node2, to node3 and to an unknown address that no other node lists. That address
    is probably node1 itself, if it fits node1's route port (its listener). ``targets`` has the node of each resolved
    address.
    """
    candidates: dict[str, tuple[str, ...]] = {}
    for address in unresolved:
        listing_nodes = [node for node, routes in routes_by_node.items() if address in routes]
        for listener in listeners:
            if listing_nodes != [listener.node]:
                continue
            lacks_only_itself = _reaches_all_but_itself(listener.node, routes_by_node, targets)
            if lacks_only_itself and _may_belong_to(address, listener, probes):
                candidates[address] = (listener.node,)
    return candidates


def _reaches_all_but_itself(node: str, routes_by_node: RoutesByNode, targets: Mapping[str, str]) -> bool:
    """Tell whether the resolved routes of a node lead to all other nodes, but not to the node itself."""
    reached = _reached_nodes(routes_by_node[node], targets)
    others = routes_by_node.keys() - {node}
    return bool(others) and others <= reached and node not in reached


def _candidates_in_shared_lists(
    unresolved: list[str],
    targets: Mapping[str, str],
    routes_by_node: RoutesByNode,
    listeners: list[RouteListener],
    probes: Probes,
) -> dict[str, tuple[str, ...]]:
    """Return the candidate nodes for unresolved addresses in a list of routes that several nodes have in common.

    Such a list was copied between the nodes, so it has one address for each of them. If three nodes share the list
    (a, b, c), and a and b are known to lead to node1 and node2, then c probably leads to node3.

    An address is unresolved if it is not known which node it leads to; ``targets`` has the node of the others. A
    listener is the route port of a node, and ``probes`` are the doctor's own connections to the addresses.
    """
    candidates: dict[str, tuple[str, ...]] = {}
    for routes in _shared_route_lists(routes_by_node):
        unreached = _unreached_listeners(routes, targets, routes_by_node, listeners)
        for address in unresolved:
            if address not in routes:
                continue
            names = sorted(listener.node for listener in unreached if _may_belong_to(address, listener, probes))
            # each node has only one address in the list, so two nodes cannot account for a third address
            if names and _has_node_without_address(unreached, candidates):
                candidates[address] = tuple(names)
    return candidates


def _shared_route_lists(routes_by_node: RoutesByNode) -> set[frozenset[str]]:
    """Return the lists of routes that are the same on two or more nodes, and are not empty."""
    route_lists = list(routes_by_node.values())
    return {routes for routes in route_lists if routes and route_lists.count(routes) > 1}


def _unreached_listeners(
    routes: frozenset[str], targets: Mapping[str, str], routes_by_node: RoutesByNode, listeners: list[RouteListener]
) -> list[RouteListener]:
    """Return the route ports of the nodes that have these ``routes``, but to which none of them is known to lead."""
    reached = _reached_nodes(routes, targets)
    sharing = [listener for listener in listeners if routes_by_node.get(listener.node) == routes]
    return [listener for listener in sharing if listener.node not in reached]


def _has_node_without_address(listeners: list[RouteListener], candidates: Mapping[str, tuple[str, ...]]) -> bool:
    """Tell whether the nodes of ``listeners`` can account for one more address, since each node has only one.

    If two addresses in ``candidates`` must already belong to two nodes, a third address belongs to some other node.
    """
    names = {listener.node for listener in listeners}
    taken_addresses = [address for address, nodes in candidates.items() if names.issuperset(nodes)]
    return len(taken_addresses) < len(listeners)


def _reached_nodes(addresses: Iterable[str], targets: Mapping[str, str]) -> set[str]:
    """Return the nodes that some route addresses are known to lead to."""
    return {targets[address] for address in addresses if address in targets}


def _may_belong_to(address: str, listener: RouteListener, probes: Probes) -> bool:
    """Tell whether an address may belong to a listener: it has the same port, and its probe does not rule that out."""
    port = int(address.rpartition(":")[2])
    if port != listener.port:
        return False
    probe = probes.get(address)
    has_probe_failed = probe is not None and not isinstance(probe, Seen) and probe.state is not EvidenceState.NOT_ASKED
    if not has_probe_failed or not listener.answers:
        return True
    # the node runs, so its address would have responded, unless the doctor cannot reach any route port
    has_any_probe_succeeded = any(isinstance(result, Seen) for result in probes.values())
    return not has_any_probe_succeeded


def _could_be_missing_route(address: str, node: str, targets: Mapping[str, str], routes_by_node: RoutesByNode) -> bool:
    """Tell whether an unresolved address could be the missing route to ``node``, for every node that lists it.

    It could not if ``node`` lists the address itself, or if a node that lists it already has a route to ``node``.
    """
    for listing_node, routes in routes_by_node.items():
        if address not in routes:
            continue
        if listing_node == node or node in _reached_nodes(routes, targets):
            return False
    return True
