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
    yield from _moved(cluster)
    stale: dict[str, list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        unaimed, lacking = wrong_routes(cluster, node)
        if not lacking:
            for route in unaimed:
                said = route.probe.why if isinstance(route.probe, Missing) else f"{route.address} responds"
                stale.setdefault(route.address, []).append(
                    EvidenceEntry(node.name, route.where, "the address of a node", said)
                )
    for address, entries in sorted(stale.items()):
        nodes = tuple(entry.source for entry in entries)
        is_common = len(nodes) * 2 > cluster.size
        remove = f"remove {address} from cluster.routes"
        setting = SettingChange("cluster.routes", "remove", address)
        yield node_finding(
            title=f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} a route to {address}, which is not a node",
            detail=(
                "All peers of the meta group are up, and none uses this address. Keep the route only if a new node "
                "will start there, or if a load balancer forwards it to the nodes."
                if is_common
                else "Most nodes do not have this route, and no server of the cluster uses this address."
            ),
            subject=Subject("route", address),
            evidence=entries,
            # what all nodes have may be meant: that is for people to decide
            remedies=edit("nats.config", nodes, remove, setting=setting, is_choice=is_common),
            decision=f"Decide whether a node or a load balancer is still needed at {address}" if is_common else "",
        )


def _moved(cluster: Cluster) -> Iterator[Finding]:
    """Report routes to the former address of a node, together for all nodes that have them."""
    stale: dict[tuple[str, str], list[EvidenceEntry]] = {}
    routes: dict[str, ConfiguredRoute] = {}
    for node in cluster.nodes:
        former = former_address(cluster, node)
        if former is not None:
            route, moved = former
            routes[route.address] = route
            stale.setdefault((route.address, moved), []).append(
                EvidenceEntry(node.name, route.where, f"the address of {moved}", route.address)
            )
    for (address, moved), entries in sorted(stale.items()):
        nodes = tuple(entry.source for entry in entries)
        port = route_port(node_of(cluster, moved))
        yield node_finding(
            title=f"The route of {listing(nodes)} to {moved} is out of date: {address}",
            detail=f"{moved} now listens on port {port}. If {moved} restarts alone, the others will not reach it.",
            subject=Subject("route", address),
            evidence=entries,
            remedies=correct_route(cluster, routes[address], nodes)
            or edit(
                "nats.config",
                nodes,
                f"in cluster.routes, replace {address} with the address of {moved} and port {port}",
            ),
        )
