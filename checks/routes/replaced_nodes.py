"""Machines that were replaced, and have come back."""

from __future__ import annotations

from itertools import combinations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogKind,
    Node,
    Remedy,
    Seen,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_of, items_of, node_finding, unit_of

from ..common.ongoing_complaints import current_logs, ongoing_complaints
from ..common.route_targets import are_connected, wrong_routes
from ..common.wording import listing


@check("RT013", name="replaced-node-back", severity=Severity.ERROR, needs=(Kind.CONFIGURED_ROUTES,))
def replaced_node_back(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A machine that was replaced runs again, and connects to the cluster.

    What it means: the machine was only cut off. A single old node has no replicas any more, but can count as a fourth
    peer. Two old nodes have a quorum of their own: what clients write there never reaches this cluster.

    How it is seen: a server is connected, holds no replica, and no node has a route to it. Its own routes lack one of
    the nodes, which is its successor. Or all nodes are connected, and still refuse the route login of another machine:
    `symphony-doctor join` changes that password when it replaces a majority.

    What else it could be: a new node with incomplete routes, or without the password for routes.

    By hand: stop and disable Symphony on the old machine. Do not add routes to it. If it has become a peer again, JS007
    then reports that.

    Verify: `nats server list` shows only the present nodes, and the log has no new 'authentication error' of a route.
    """
    yield from gaps_of(cluster, Kind.CONFIGURED_ROUTES)
    for node in cluster.nodes:
        if successors := _successors(cluster, node):
            yield node_finding(
                title=f"The replaced node {node.name} is back",
                detail=f"No node has a route to it, it holds no replica, and it has no route to {listing(successors)}.",
                evidence=EvidenceEntry(node.name, node.configured_routes.where, "a stopped server", "it is connected"),
                remedies=Remedy(
                    _how_to_stop(cluster, node, node.name),
                    (),
                    condition="it was replaced",
                    follow_ups=("Run the doctor again: the stopped server can still count toward the quorum",),
                ),
            )
    yield from _refused_machines(cluster)


def _how_to_stop(cluster: Cluster, node: Node | None, place: str) -> str:
    """Describe the stop in words. The doctor does not control the old machine, so no gate could judge a command."""
    unit = unit_of(node, cluster.nodes)
    return f"Stop Symphony on {place}, disable the service {unit} there, and keep it out of the load balancer"


def _successors(cluster: Cluster, node: Node) -> list[str]:
    """Return the nodes that have probably replaced a running node: those that are missing in its own routes.

    For example, node4 has replaced node3, and then the old machine of node3 was started again. The list is empty
    unless the other nodes are a whole cluster without ``node``: an odd number of at least three, which have routes to
    each other but not to ``node``, and which have all replicas.
    """
    others = [other for other in cluster.nodes if other is not node]
    are_enough_for_cluster = len(others) > 1 and len(others) % 2 == 1
    if not node.is_up or not are_enough_for_cluster:
        return []
    if not all(_lacks_only_route_to(cluster, other, node) for other in others):
        return []
    servers_with_replicas = _servers_with_replicas(cluster)
    if not servers_with_replicas or node.peer_name in servers_with_replicas:
        return []
    _, nodes_without_route = wrong_routes(cluster, node)
    return nodes_without_route


def _lacks_only_route_to(cluster: Cluster, node: Node, target: Node) -> bool:
    """Tell whether the configured routes of ``node`` lead to all other nodes except ``target``, and nowhere else."""
    stray_routes, nodes_without_route = wrong_routes(cluster, node)
    return bool(items_of(node.configured_routes)) and not stray_routes and nodes_without_route == [target.name]


def _servers_with_replicas(cluster: Cluster) -> set[str]:
    """Return the servers that lead a stream, or that the leader of a stream lists as a replica."""
    servers: set[str] = set()
    for stream in cluster.streams:
        if stream.by_leader and stream.state is not None:
            servers.add(stream.state.leader)
            servers.update(replica.name for replica in stream.state.replicas)
    return servers


def _refused_machines(cluster: Cluster) -> Iterator[Finding]:
    """Report that the route ports keep refusing logins, which may come from a replaced machine.

    This applies only if all nodes are known to be connected to each other. The refused logins must then come from a
    host that is not a node.
    """
    if not _are_all_connected(cluster):
        return
    logs, _ = current_logs(cluster)
    ongoing = ongoing_complaints(cluster, logs, LogKind.ROUTE, lasts_seconds=10, silent_seconds=10)
    refused = [complaint for complaint in ongoing if complaint.event.about == "authorization"]
    if refused:
        # the peer is empty if the log line names no address
        machines = listing(sorted({complaint.event.peer for complaint in refused} - {""})) or "an unknown address"
        yield node_finding(
            title=f"A replaced node may be back: routes from {machines} are refused",
            detail="The password for routes keeps it out. Clients that still reach it would write to another cluster.",
            subject=Subject("cluster", "refused routes"),
            evidence=(complaint.entry("routes from nodes only") for complaint in refused),
            # no commands, only an instruction: the machine is not a known node
            remedies=Remedy(_how_to_stop(cluster, None, machines), (), condition="that machine was replaced"),
        )


def _are_all_connected(cluster: Cluster) -> bool:
    """Tell whether all nodes report their routes, and each node is connected to every other one."""
    are_routes_known = all(isinstance(node.routes, Seen) for node in cluster.nodes)
    return are_routes_known and all(are_connected(*pair) for pair in combinations(cluster.nodes, 2))
