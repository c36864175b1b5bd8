"""Routes that were left behind: to a server that is no node of the cluster."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    ConfiguredRoute,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    RequestEffect,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_of, node_finding, node_of

from ..common.route_targets import former_address, route_port, wrong_routes
from ..common.wording import listing, verb
from ..remedies.commands import edit
from ..remedies.routes import correct_route


@check(
    "RT005",
    name="route-stale",
    severity=Severity.WARNING,
    needs=(Kind.CONFIGURED_ROUTES,),
    affects_requests=RequestEffect.NONE,
)
def route_stale(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node has a route to a server that is not a node of the cluster.

    What it means: the server continues to connect to this address. A new cluster also waits for this peer
    (specification, Removing a Node).

    How it is seen: the address does not belong to a node in the given files or to a running server. Either most nodes
    do not have this route, or all peers of the meta group respond. The node has routes to all other nodes as well. If
    the route to one running node is missing, that node has moved, and this is its former address.

    What else it could be: a new node that is not started yet, or a load balancer in front of the route ports.

    By hand: remove the route from nats.config and restart the node.

    Verify: `symphony-doctor run` shows no RT005.
    """
    yield from gaps_of(cluster, Kind.CONFIGURED_ROUTES)
    yield from _routes_to_former_addresses(cluster)
    evidence_by_address: dict[str, list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        # its routes that lead to no node, and the nodes that it has no route to
        stray_routes, nodes_without_route = wrong_routes(cluster, node)
        if nodes_without_route:
            continue  # a stray route may be meant for one of these nodes
        for route in stray_routes:
            actual = route.probe.why if isinstance(route.probe, Missing) else f"{route.address} responds"
            entry = EvidenceEntry(node.name, route.where, "the address of a node", actual)
            evidence_by_address.setdefault(route.address, []).append(entry)
    for address, evidence in sorted(evidence_by_address.items()):
        yield _stale_route_finding(cluster, address, evidence)


def _stale_route_finding(cluster: Cluster, address: str, evidence: list[EvidenceEntry]) -> Finding:
    """Return the finding for an address that is not a node. ``evidence`` has an entry for each node with that route.

    A route that most nodes have may be intended, so the operator must decide on its removal.
    """
    nodes = tuple(entry.source for entry in evidence)
    is_on_most_nodes = len(nodes) * 2 > cluster.size
    if is_on_most_nodes:
        detail = (
            "All peers of the meta group are up, and none uses this address. Keep the route only if a new node "
            "will start there, or if a load balancer forwards it to the nodes."
        )
        decision = f"Decide whether a node or a load balancer is still needed at {address}"
    else:
        detail = "Most nodes do not have this route, and no server of the cluster uses this address."
        decision = ""  # the operator has nothing to decide
    removal = SettingChange("cluster.routes", "remove", address)
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} a route to {address}, which is not a node",
        detail=detail,
        subject=Subject("route", address),
        evidence=evidence,
        remedies=edit(
            "nats.config", nodes, f"remove {address} from cluster.routes", setting=removal, is_choice=is_on_most_nodes
        ),
        decision=decision,
    )


def _routes_to_former_addresses(cluster: Cluster) -> Iterator[Finding]:
    """Report routes to the former address of a node, together for all nodes that have them."""
    # by the former address and the name of the node that has moved
    evidence_by_move: dict[tuple[str, str], list[EvidenceEntry]] = {}
    route_by_address: dict[str, ConfiguredRoute] = {}
    for node in cluster.nodes:
        former = former_address(cluster, node)
        if former is not None:
            route, target = former
            route_by_address[route.address] = route
            evidence_by_move.setdefault((route.address, target), []).append(
                EvidenceEntry(node.name, route.where, f"the address of {target}", route.address)
            )
    for (address, target), entries in sorted(evidence_by_move.items()):
        nodes = tuple(entry.source for entry in entries)
        port = route_port(node_of(cluster, target))
        yield node_finding(
            title=f"The route of {listing(nodes)} to {target} is out of date: {address}",
            detail=f"{target} now listens on port {port}. If {target} restarts alone, the others will not reach it.",
            subject=Subject("route", address),
            evidence=entries,
            # an exact correction if one is possible, else an instruction to edit the file
            remedies=correct_route(cluster, route_by_address[address], nodes)
            or edit(
                "nats.config",
                nodes,
                f"in cluster.routes, replace {address} with the address of {target} and port {port}",
            ),
        )
