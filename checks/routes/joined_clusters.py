"""Routes into another cluster."""

from __future__ import annotations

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
    foreign = cluster.foreign_servers
    if not foreign:
        return
    names = [server.name for server in foreign]
    configured = [
        (node.name, route) for node in cluster.nodes for route in items_of(node.configured_routes) if route.is_foreign
    ]
    addresses = sorted({route.address for _, route in configured})
    nodes = tuple(dict.fromkeys(name for name, _ in configured))
    joined = tuple(sorted({name for server in foreign for name in server.routed_by}))
    suspects = () if configured else unread(cluster, Kind.CONFIGURED_ROUTES)
    yield node_finding(
        title=(
            f"{listing(nodes)} {verb(len(nodes), 'has', 'have')} a route to another cluster: {listing(addresses)}"
            if configured
            else f"A route joins this cluster to another one: {listing(names)}"
            if suspects
            else f"Another cluster has a route to this one: {listing(names)}"
        ),
        detail=(
            f"{listing(names)} {verb(len(names), 'belongs', 'belong')} to another cluster and "
            f"{verb(len(names), 'does', 'do')} not share the identity of this one."
        ),
        subject=Subject("cluster", "foreign servers"),
        nodes=nodes or joined,
        evidence=(
            *(EvidenceEntry(name, route.where, "the address of a node", route.address) for name, route in configured),
            *(
                EvidenceEntry(
                    ", ".join(server.routed_by), "ROUTEZ", "servers of this cluster", f"{server.name}: {server.why}"
                )
                for server in foreign
            ),
        ),
        remedies=find_out(cluster, suspects, "which side has the route")
        if suspects
        else _separate(cluster, configured, names),
    )


def _separate(cluster: Cluster, configured: list[tuple[str, ConfiguredRoute]], names: list[str]) -> Remedy:
    """Remove the routes, and restart all nodes together: one that stays up tells the others of the foreign servers."""
    everyone = [node.name for node in cluster.nodes]
    addresses = by_key((name, route.address) for name, route in configured)
    commands: list[AnyStep] = []
    for name, found in addresses.items():
        commands += step(
            f"1. In nats.config, remove {listing(found)} from cluster.routes", *_edits(cluster, name, found), node=name
        )
    commands += step("2. Stop all nodes, so that none of them remembers the other cluster", *on_each(everyone, STOP))
    commands += step("3. Start all nodes", *on_each(everyone, PREPARED_START))
    commands += step("4. Wait until the cluster is healthy", WAIT)
    every = listing(sorted({route.address for _, route in configured}))
    own = f"{every} from cluster.routes on {listing(addresses)}"
    what = own if configured else f"the routes to this cluster on {listing(names)}"
    return Remedy(f"Remove {what}", tuple(commands), Risk.DISRUPTIVE, follow_ups=("Restart all nodes together",))


def _edits(cluster: Cluster, name: str, addresses: list[str]) -> Iterator[AnyStep]:
    config = node_of(cluster, name).nats_config
    path = config.value.path if isinstance(config, Seen) else "nats.config"
    for address in addresses:
        yield edit_file(path, change=SettingChange("cluster.routes", "remove", address))
