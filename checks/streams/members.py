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
    PreflightVerdict,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Stream,
    Wait,
    check,
    plural,
    preflight_scaling,
    quorum_of,
)
from symphony_doctor.internal_api import (
    MetaStore,
    about_members,
    cluster_finding,
    gaps_of,
    is_new,
    node_finding,
    reported_at,
)

from ..common.causes import DIVIDED, DOWN, ISOLATED, anywhere
from ..common.streams import running_meta_stores, subject_of
from ..common.wording import listing, verb
from ..remedies.scaling import add_missing_replicas

_WAIT_FOR_PEERS = Wait("JS018", 6)
_ASK_FOR_PEERS = Remedy("Find out whether all nodes are peers, with the system account", (), needs_system_account=True)
_IN_META_LOG = "log of the meta group"


@about_members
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
    # these streams have fewer members than configured replicas
    short_streams = [stream for stream in cluster.streams if _leader_reports_too_few(cluster, stream)]
    do_servers_report = any(isinstance(node.jetstream, Seen) for node in cluster.nodes)
    if not do_servers_report:
        # the meta group's log on disk has the peers, and the members of each stream
        short_streams += _streams_with_too_few_assigned(cluster)
    where = "JSZ, meta_cluster" if do_servers_report else _IN_META_LOG

    quorum = quorum_of(cluster)
    non_peers = [node for node in cluster.nodes if node.name not in quorum.members and _should_be_meta_peer(node)]
    if non_peers:
        # the streams get their replicas back when these nodes are peers again, so they need no finding of their own
        for node in non_peers:
            yield _non_peer_finding(node, quorum.size, short_streams, where)
        return
    # each preflight tells whether the cluster has room for the missing replicas of one stream
    preflights = preflight_scaling(cluster, ((stream, stream.config.num_replicas) for stream in short_streams))
    for stream, preflight in zip(short_streams, preflights, strict=True):
        yield _too_few_members_finding(cluster, stream, preflight)


def _should_be_meta_peer(node: Node) -> bool:
    """Tell whether a node runs clustered JetStream. Without its own report, a response to a ping shows its routes."""
    if isinstance(node.jetstream, Seen):
        return node.is_up and node.jetstream.value.enabled and node.jetstream.value.meta is not None
    has_jetstream = isinstance(node.jetstream_enabled, Seen) and node.jetstream_enabled.value
    return has_jetstream and isinstance(node.ping, Seen)


def _streams_with_too_few_assigned(cluster: Cluster) -> Iterator[Stream]:
    """Yield the streams to which the newest log of the meta group assigns fewer peers than they have replicas.

    Yield nothing unless all nodes are peers, so that each could take a replica.
    """
    newest_log = _newest_meta_log(cluster)
    if newest_log is None or len(newest_log.peers) < cluster.size:
        return
    for assignment in newest_log.assignments or ():
        could_have_more_peers = len(assignment.peers) < assignment.replicas <= cluster.size
        if not could_have_more_peers:
            continue
        stream = cluster.stream(assignment.account, assignment.stream)
        # ``stream.assigned`` has only the peers that are known nodes, so equal lengths mean that no peer is unknown
        if stream is not None and len(stream.assigned) == len(assignment.peers) > 0:
            yield stream


def _newest_meta_log(cluster: Cluster) -> MetaStore | None:
    """Return the newest log of the meta group that assigns any streams, among those on the disks of running nodes."""
    logs = [log.value for _, log in running_meta_stores(cluster) if log.value.assignments]
    return max(logs, key=lambda log: log.index, default=None)


def _leader_reports_too_few(cluster: Cluster, stream: Stream) -> bool:
    """Tell whether a stream that is not new has fewer members than replicas, although the cluster has enough nodes."""
    state = stream.state
    return (
        state is not None
        and stream.unplaced > 0
        and stream.config.num_replicas <= cluster.size
        and not is_new(state, reported_at(cluster, state.leader))
    )


def _non_peer_finding(node: Node, peer_count: int, short_streams: list[Stream], where: str) -> Finding:
    """Return the finding that a running node is not a peer of the meta group, with the streams that lack a replica."""
    detail = "It was removed as a peer, and the meta group places no streams on it."
    if short_streams:
        names = listing(stream.name for stream in short_streams)
        detail += f" {names} {verb(len(short_streams), 'is', 'are')} missing a replica."
    actual = f"not one of its {plural(peer_count, 'peer')}"
    return node_finding(
        title=f"{node.name} is running but is not a peer of the meta group",
        detail=detail,
        evidence=EvidenceEntry(node.name, where, "a peer of the meta group", actual),
        remedies=Remedy(f"Wait 5 minutes until the meta leader adds {node.name} again", (_WAIT_FOR_PEERS,)),
    )


def _too_few_members_finding(cluster: Cluster, stream: Stream, preflight: PreflightVerdict) -> Finding:
    """Return the finding that a stream has fewer members than replicas.

    Its remedy adds replicas only if a server or a store shows the peers of the meta group. Otherwise a node that is
    not a peer can be the cause.

    ``preflight`` tells whether the cluster has room for the missing replicas.
    """
    if stream.state:
        members = [stream.state.leader, *(replica.label for replica in stream.state.replicas)]
        where = "JSZ"
    else:
        members = sorted(stream.assigned)
        where = _IN_META_LOG
    are_peers_known = any(isinstance(node.jetstream, Seen) or isinstance(node.store, Seen) for node in cluster.nodes)
    remedies = add_missing_replicas(cluster, stream, len(members), preflight) if are_peers_known else _ASK_FOR_PEERS
    return cluster_finding(
        title=f"Stream {stream.name} has {len(members)} of {stream.config.num_replicas} configured replicas",
        detail="A replica was removed and not replaced. Servers do not add it later.",
        subject=subject_of(stream),
        evidence=EvidenceEntry(members[0], where, f"{stream.config.num_replicas} replicas", listing(members)),
        remedies=remedies,
    )
