"""JS033: peers of the meta group that belong to other clusters."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Quorum,
    Remedy,
    Seen,
    Severity,
    Subject,
    check,
    plural,
    quorum_of,
)
from symphony_doctor.internal_api import gaps_of, node_finding

from ..common.causes import DIVIDED
from ..common.wording import listing, verb
from ..remedies.commands import REPORT_JETSTREAM, report


@check(
    "JS033",
    name="meta-remote-peers",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM, Kind.SERVER_NAME),
    explained_by=DIVIDED,
    link="servers",
)
def meta_remote_peers(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The meta group has more peers than the cluster has nodes, because gateways lead to other clusters.

    What it means: all servers with JetStream behind a gateway join the same meta group, and count toward its quorum.
    If the nodes alone are not a majority, a failure of the gateway stops all changes of streams and consumers here.
    The doctor does not examine those servers, or the streams on them.

    How it is seen: JSZ lists peers that are not nodes, and a node has gateways in VARZ or nats.config. It is an error
    if the peers that are up are not a majority.

    What else it could be: a supercluster that was planned; mute the finding then. A peer that is unreachable can also
    be a node that was removed from this cluster.

    By hand: if the clusters must be independent, connect them as leaf nodes with separate JetStream domains. Removing
    the gateway is not enough: its servers remain peers. Move their streams, stop them, and remove each peer while the
    meta group has a leader. Never force a quorum while they run.

    Verify: `nats server report jetstream` lists only the nodes of the cluster.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.SERVER_NAME)
    quorum = quorum_of(cluster)
    # ``remote`` are the peers behind gateways, ``remote_up`` those of them that are up, and ``members`` the peers that
    # are nodes
    if not quorum.remote:
        return

    title = f"The meta group has {quorum.size} peers, but the cluster has {plural(cluster.size, 'node')}"
    unreachable = [peer.name for peer in quorum.remote if peer not in quorum.remote_up]
    if unreachable:
        title += f"; {listing(unreachable)} {verb(len(unreachable), 'is', 'are')} unreachable"
        advice = "Check the gateways and the servers of the other clusters, and remove no peer that will return"
    else:
        advice = "Check that this is intended: independent clusters need leaf nodes with separate domains"
    evidence = _remote_peer_evidence(quorum)

    remote_clusters = listing(_gateway_names(cluster)) or "other clusters"
    remote_names = listing(peer.name for peer in quorum.remote)
    spare_nodes = len(quorum.members) - quorum.needed
    # the votes include those of the remote peers that are up
    lacks_quorum = quorum.votes(quorum.members) < quorum.needed
    yield node_finding(
        title=title,
        detail=f"The gateways to {remote_clusters} add {remote_names}. The quorum is {quorum.needed}. "
        f"Without {verb(len(quorum.remote), 'this peer', 'these peers')}, {_describe_tolerance(spare_nodes)}.",
        subject=Subject("cluster", "remote peers"),
        nodes=sorted(quorum.members),
        evidence=evidence,
        remedies=Remedy(advice, (report("gateways"), REPORT_JETSTREAM)),
        severity=Severity.ERROR if lacks_quorum else None,
    )


def _remote_peer_evidence(quorum: Quorum) -> list[EvidenceEntry]:
    """Return an entry for each peer of the meta group behind a gateway, which says whether that peer is reachable."""
    evidence = []
    for peer in quorum.remote:
        state = "active" if peer in quorum.remote_up else "unreachable"
        evidence.append(EvidenceEntry(peer.name, "JSZ, meta_cluster", "a node", state))
    return evidence


def _gateway_names(cluster: Cluster) -> list[str]:
    """Return the sorted names of the clusters to which the servers report gateways."""
    names: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.server, Seen):
            names.update(node.server.value.gateways or ())
    return sorted(names)


def _describe_tolerance(spare_nodes: int) -> str:
    """Return a clause on how many nodes could fail. ``spare_nodes`` is negative if the nodes alone have no quorum."""
    if spare_nodes < 0:
        return "the nodes would have no quorum, and streams could not be created or changed"
    failures = plural(spare_nodes, "failed node") if spare_nodes else "no failed node"
    return f"the meta group would tolerate {failures}"
