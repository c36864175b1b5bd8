"""Members of Raft groups: nodes that run outside the meta group, and streams with fewer members than replicas."""

from __future__ import annotations

from symphony_doctor.api import (
    Because,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Same,
    Seen,
    Severity,
    Stream,
    Verdict,
    Wait,
    check,
    plural,
    preflight_scaling,
    quorum_of,
)
from symphony_doctor.internal_api import gaps_of, is_new, node_finding, reported_at

from ..common.streams import subject_of
from ..common.wording import DIVIDED, DOWN, ISOLATED, listing, verb
from ..remedies.scaling import add_missing_replicas

_WAIT_FOR_PEERS = Wait("JS018", 6)


@check(
    "JS018",
    name="members-missing",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.JETSTREAM, Kind.SERVER_NAME),
    explained_by=(
        *DIVIDED,
        *DOWN,
        *ISOLATED,
        *(
            Because(code, Same.CLUSTER)
            for code in ("RT001", "RT003", "RT004", "RT007", "RT008", "JS006", "JS017", "CF002")
        ),
    ),
)
def members_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A running node is not a peer of the meta group, or a stream has fewer members than replicas.

    What it means: the node holds no streams and does not count toward the quorum. Streams that had replicas there have
    fewer copies than they are configured with, and their leaders report no problem.

    How it is seen: the meta leader does not list the server as a peer (JSZ), or the leader of a stream names fewer
    members than num_replicas.

    What else it could be: a node that was removed as a peer and started again: it becomes a peer within 5 minutes.
    --wait waits for it.

    By hand: wait 5 minutes. If the node is not a peer then, restart it. Its streams get their replicas back by
    themselves. If all nodes are peers, scale the stream to the replicas that exist, and back.

    Verify: `nats server report jetstream` lists all nodes as peers, and `nats stream info STREAM` all replicas.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.SERVER_NAME)
    quorum = quorum_of(cluster)
    outside = [
        node
        for node in cluster.nodes
        if node.is_up and node.name not in quorum.members and isinstance(node.jetstream, Seen)
        and node.jetstream.value.enabled and node.jetstream.value.meta is not None
    ]  # fmt: skip
    streams = [each for each in cluster.streams if _lacks_members(cluster, each)]
    for node in outside:
        yield _outside(node, quorum.size, streams)
    if not outside:
        verdicts = preflight_scaling(cluster, ((each, each.config.num_replicas) for each in streams))
        yield from (_too_few(cluster, stream, verdict) for stream, verdict in zip(streams, verdicts, strict=True))


def _lacks_members(cluster: Cluster, stream: Stream) -> bool:
    state = stream.state
    return (
        state is not None
        and stream.unplaced > 0
        and stream.config.num_replicas <= cluster.size
        and not is_new(state, reported_at(cluster, state.leader))
    )


def _outside(node: Node, size: int, streams: list[Stream]) -> Finding:
    names = listing(each.name for each in streams)
    return node_finding(
        title=f"{node.name} is running but is not a peer of the meta group",
        detail="It was removed as a peer and stores no streams."
        + (f" {names} {verb(len(streams), 'is', 'are')} missing a replica." if streams else ""),
        evidence=EvidenceEntry(
            node.name, "JSZ, meta_cluster", "a peer of the meta group", f"not one of its {plural(size, 'peer')}"
        ),
        remedies=(Remedy(f"Wait 5 minutes until the meta leader adds {node.name} again", (_WAIT_FOR_PEERS,)),),
    )


def _too_few(cluster: Cluster, stream: Stream, verdict: Verdict) -> Finding:
    members = (stream.state.leader, *(each.label for each in stream.state.replicas)) if stream.state is not None else ()
    return Finding(
        title=f"Stream {stream.name} has {len(members)} of {stream.config.num_replicas} configured replicas",
        detail="A replica was removed and not replaced. Servers do not add it later.",
        subject=subject_of(stream),
        nodes=(),
        evidence=(EvidenceEntry(members[0], "JSZ", f"{stream.config.num_replicas} replicas", listing(members)),),
        remedies=(add_missing_replicas(cluster, stream, verdict),),
    )
