"""Members of Raft groups: nodes that run outside the meta group, and streams with fewer members than replicas."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Stream,
    Verdict,
    Wait,
    check,
    peer_id,
    plural,
    preflight_scaling,
    quorum_of,
)
from symphony_doctor.internal_api import cluster_finding, gaps_of, is_new, node_finding, reported_at

from ..common.causes import DIVIDED, DOWN, ISOLATED, anywhere
from ..common.streams import running_meta_stores, subject_of
from ..common.wording import listing, verb
from ..remedies.scaling import add_missing_replicas

_WAIT_FOR_PEERS = Wait("JS018", 6)
_ASK_FOR_PEERS = Remedy("Find out whether all nodes are peers, with the system account", (), needs_system_account=True)
_LOG = "log of the meta group"


@check(
    "JS018",
    name="members-missing",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.JETSTREAM, Kind.SERVER_NAME, Kind.STREAMS),
    explained_by=(
        *DIVIDED,
        *DOWN,
        *ISOLATED,
        *anywhere("RT001", "RT003", "RT004", "RT007", "RT008", "JS006", "JS017", "CF002"),
    ),
    link="servers",
    affects_requests=RequestEffect.LIKELY,
)
def members_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A running node is not a peer of the meta group, or a stream has fewer members than replicas.

    What it means: the node holds no streams and does not count toward the quorum. Streams that had replicas there have
    fewer copies than they are configured with, and their leaders report no problem.

    How it is seen: the meta leader does not list the server as a peer (JSZ), or the leader of a stream names fewer
    members than num_replicas. Without the system account, the doctor reads both from the log of the meta group.

    What else it could be: a node that was removed as a peer and started again: it becomes a peer within 5 minutes.
    --wait waits for it.

    By hand: wait 5 minutes. If the node is not a peer then, restart it. Its streams get their replicas back by
    themselves. If all nodes are peers, `symphony-doctor fix` scales the stream to the replicas that exist, and back.

    Verify: `nats server report jetstream` lists all nodes as peers, and `nats stream info STREAM` all replicas.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.SERVER_NAME, Kind.STREAMS)
    is_reported = any(isinstance(node.jetstream, Seen) for node in cluster.nodes)
    outside = _reported_outside(cluster) if is_reported else _stored_outside(cluster)
    streams = [each for each in cluster.streams if _lacks_members(cluster, each)]
    streams += () if is_reported else _assigned_too_few(cluster)
    for node in outside:
        yield _outside(node, quorum_of(cluster).size, streams, "JSZ, meta_cluster" if is_reported else _LOG)
    if not outside:
        verdicts = preflight_scaling(cluster, ((each, each.config.num_replicas) for each in streams))
        yield from (_too_few(cluster, stream, verdict) for stream, verdict in zip(streams, verdicts, strict=True))


def _reported_outside(cluster: Cluster) -> list[Node]:
    members = quorum_of(cluster).members
    return [
        node
        for node in cluster.nodes
        if node.is_up and node.name not in members and isinstance(node.jetstream, Seen)
        and node.jetstream.value.enabled and node.jetstream.value.meta is not None
    ]  # fmt: skip


def _stored_outside(cluster: Cluster) -> list[Node]:
    """Return the nodes that are not peers by the disks. Their response to an account shows that they have routes."""
    metas = [meta.value for _, meta in running_meta_stores(cluster) if len(meta.value.peers) == meta.value.size]
    return [
        node
        for node in cluster.nodes
        if isinstance(node.ping, Seen) and isinstance(node.jetstream_enabled, Seen) and node.jetstream_enabled.value
        and 0 < len(metas) < 2 * sum(peer_id(node.peer_name) not in each.peers for each in metas)
        and not any(node.name in each.assigned for each in cluster.streams)
    ]  # fmt: skip


def _assigned_too_few(cluster: Cluster) -> Iterator[Stream]:
    """Yield the streams to which the meta log assigns too few peers, if all nodes could take a replica."""
    metas = [meta.value for _, meta in running_meta_stores(cluster) if meta.value.assignments]
    newest = max(metas, key=lambda each: each.index, default=None)
    for each in newest.assignments or () if newest is not None and len(newest.peers) >= cluster.size else ():
        stream = cluster.stream(each.account, each.stream) if len(each.peers) < each.replicas <= cluster.size else None
        if stream is not None and len(stream.assigned) == len(each.peers) > 0:
            yield stream


def _lacks_members(cluster: Cluster, stream: Stream) -> bool:
    state = stream.state
    return (
        state is not None
        and stream.unplaced > 0
        and stream.config.num_replicas <= cluster.size
        and not is_new(state, reported_at(cluster, state.leader))
    )


def _outside(node: Node, size: int, streams: list[Stream], where: str) -> Finding:
    names = listing(each.name for each in streams)
    return node_finding(
        title=f"{node.name} is running but is not a peer of the meta group",
        detail="It was removed as a peer, and the meta group places no streams on it."
        + (f" {names} {verb(len(streams), 'is', 'are')} missing a replica." if streams else ""),
        evidence=EvidenceEntry(node.name, where, "a peer of the meta group", f"not one of its {plural(size, 'peer')}"),
        remedies=Remedy(f"Wait 5 minutes until the meta leader adds {node.name} again", (_WAIT_FOR_PEERS,)),
    )


def _too_few(cluster: Cluster, stream: Stream, verdict: Verdict) -> Finding:
    state = stream.state
    members = [state.leader, *(each.label for each in state.replicas)] if state else sorted(stream.assigned)
    knows_peers = any(isinstance(each, Seen) for node in cluster.nodes for each in (node.jetstream, node.store))
    return cluster_finding(
        title=f"Stream {stream.name} has {len(members)} of {stream.config.num_replicas} configured replicas",
        detail="A replica was removed and not replaced. Servers do not add it later.",
        subject=subject_of(stream),
        evidence=EvidenceEntry(
            members[0], "JSZ" if state else _LOG, f"{stream.config.num_replicas} replicas", listing(members)
        ),
        remedies=add_missing_replicas(cluster, stream, len(members), verdict) if knows_peers else _ASK_FOR_PEERS,
    )
