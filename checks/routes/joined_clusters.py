"""Routes into another cluster."""

from __future__ import annotations

from itertools import chain

from symphony_doctor.api import (
    AnyStep,
    Cluster,
    ConfiguredRoute,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
    on_each,
)
from symphony_doctor.internal_api import by_key, gaps_of, items_of, node_finding, node_of

from ..common.unread import find_out, unread
from ..common.wording import listing, verb
from ..remedies.commands import PREPARED_START, STOP, WAIT, edit_file
from ..remedies.procedures import step


@check(
    "RT009",
    name="foreign-cluster",
    severity=Severity.CRITICAL,
    needs=(Kind.ROUTES, Kind.CONFIGURED_ROUTES),
    affects_requests=RequestEffect.LIKELY,
)
def foreign_cluster(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A route leads to a server of another cluster: the two clusters are joined.

    What it means: servers exchange the addresses of all servers that they know. One copied route therefore connects all
    servers of both clusters. Clients may then connect to the wrong cluster, where their credentials are refused.

    How it is seen: ROUTEZ lists a server that does not respond to requests of the system account. Its client port
    refuses the system credentials that the servers of this cluster accept.

    What else it could be: a new node of this cluster with a separate identity. In this case keep its route, add its
    directory with --node, and follow the repair of ID004.

    By hand: remove the route from cluster.routes. Then stop all nodes and start them again. Restarts of one node at a
    time do not help, because the running nodes send it the addresses of the other cluster. Data of streams with memory
    storage is lost when all nodes stop. If the other cluster can be stopped instead, do that. Give the two clusters
    different names.

    Verify: `nats server list` and ROUTEZ show the servers of this cluster only.
    """
    yield from gaps_of(cluster, Kind.ROUTES, Kind.CONFIGURED_ROUTES)
    if not cluster.foreign_servers:
        return
    outgoing_routes: list[tuple[str, ConfiguredRoute]] = []
    for node in cluster.nodes:
        outgoing_routes += ((node.name, route) for route in items_of(node.configured_routes) if route.is_foreign)
    yield _joined_finding(cluster, outgoing_routes)


def _joined_finding(cluster: Cluster, outgoing_routes: list[tuple[str, ConfiguredRoute]]) -> Finding:
    """Return the finding that routes join this cluster to the servers of another cluster.

    ``outgoing_routes`` are the routes to those servers that our own nodes have configured, each with the name of its
    node. If there are none, the route is configured in the other cluster. That is certain only if the routes of all
    our nodes were read.
    """
    foreign_names = [server.name for server in cluster.foreign_servers]
    nodes_with_route = tuple(dict.fromkeys(name for name, _ in outgoing_routes))
    joined_nodes = tuple(sorted(set(chain.from_iterable(server.routed_by for server in cluster.foreign_servers))))
    if outgoing_routes:
        addresses = listing(sorted({route.address for _, route in outgoing_routes}))
        have = verb(len(nodes_with_route), "has", "have")
        title = f"{listing(nodes_with_route)} {have} a route to another cluster: {addresses}"
        remedy = _separate(
            cluster, outgoing_routes, f"Remove {addresses} from cluster.routes on {listing(nodes_with_route)}"
        )
    elif unread_nodes := unread(cluster, Kind.CONFIGURED_ROUTES):
        title = f"A route joins this cluster to another one: {listing(foreign_names)}"
        remedy = find_out(cluster, unread_nodes, "which side has the route")
    else:
        title = f"Another cluster has a route to this one: {listing(foreign_names)}"
        remedy = _separate(cluster, outgoing_routes, f"Remove the routes to this cluster on {listing(foreign_names)}")
    evidence = _joined_evidence(cluster, outgoing_routes)
    return node_finding(
        title=title,
        detail=f"{listing(foreign_names)} {verb(len(foreign_names), 'belongs', 'belong')} to another cluster and "
        f"{verb(len(foreign_names), 'does', 'do')} not share the identity of this one.",
        subject=Subject("cluster", "foreign servers"),
        nodes=nodes_with_route or joined_nodes,
        evidence=evidence,
        remedies=remedy,
    )


def _joined_evidence(cluster: Cluster, outgoing_routes: list[tuple[str, ConfiguredRoute]]) -> list[EvidenceEntry]:
    """Return an entry for each configured route to the other cluster, and one for each of its connected servers."""
    evidence = [
        EvidenceEntry(name, route.where, "the address of a node", route.address) for name, route in outgoing_routes
    ]
    evidence += (
        EvidenceEntry(", ".join(server.routed_by), "ROUTEZ", "servers of this cluster", f"{server.name}: {server.why}")
        for server in cluster.foreign_servers
    )
    return evidence


def _separate(cluster: Cluster, outgoing_routes: list[tuple[str, ConfiguredRoute]], title: str) -> Remedy:
    """Return the remedy that removes the routes into the other cluster, and then restarts all nodes together.

    A node that stayed up would send the addresses of the foreign servers to the others again.
    """
    all_nodes = [node.name for node in cluster.nodes]
    addresses_by_node = by_key((name, route.address) for name, route in outgoing_routes)
    commands: list[AnyStep] = []
    for name, addresses in addresses_by_node.items():
        heading = f"1. In nats.config, remove {listing(addresses)} from cluster.routes"
        commands += step(heading, *_edits(cluster, name, addresses), node=name)
    commands += step("2. Stop all nodes, so that none of them remembers the other cluster", *on_each(all_nodes, STOP))
    commands += step("3. Start all nodes", *on_each(all_nodes, PREPARED_START))
    commands += step("4. Wait until the cluster is healthy", WAIT)
    return Remedy(title, tuple(commands), Risk.DISRUPTIVE, follow_ups=("Restart all nodes together",))


def _edits(cluster: Cluster, name: str, addresses: list[str]) -> Iterator[AnyStep]:
    config = node_of(cluster, name).nats_config
    path = config.value.path if isinstance(config, Seen) else "nats.config"
    for address in addresses:
        yield edit_file(path, change=SettingChange("cluster.routes", "remove", address))
