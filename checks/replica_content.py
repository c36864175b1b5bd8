"""Replicas compared by content: copies of a stream that will not become the same."""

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
    Prediction,
    Same,
    Seen,
    Severity,
    Stream,
    StreamKey,
    StreamState,
    Subject,
    check,
    known,
    quorum_of,
)

from ._procedures import fetch_again
from ._wording import DIVIDED, by_server_name, listing, plural, verb

_MOST_EVIDENCE = 50
"""Streams that a finding names in its evidence."""


@check(
    "JS016",
    name="replica-diverged",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM, Kind.HEALTH),
    explained_by=(*DIVIDED, *(Because(code, Same.CLUSTER) for code in ("DL002", "DL005", "JS006"))),
    compares=True,
)
def replica_diverged(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A replica of a stream has different messages than its leader, and does not synchronise.

    What it means: clients read different data, depending on the server. When the leader restarts, the other copy can
    become the leader: the messages that only the present leader has are then deleted. This happens after some nodes
    were restored from a backup, or when a node comes back that had run alone.

    How it is seen: number of messages, last sequence and time of the last message on each server (JSZ). The copy is
    longer than the leader's and its last message is older; or two healthy servers differ while nothing is written,
    by --samples 2 or because the last message is a minute old.

    What else it could be: a replica that is catching up is not reported: see JS003.

    By hand: decide which copy is right. If it is the leader's, stop the other node, move its copy and its Raft logs
    aside, and start it. Reapplying the configuration or restarting the node does not help.

    Verify: `nats stream info STREAM` shows every replica current, and `symphony-doctor run` shows no JS016.
    """
    _, gaps = known(cluster, lambda node: node.jetstream)
    yield from gaps
    _, gaps = known(cluster, lambda node: node.health)
    yield from gaps
    nodes = by_server_name(cluster)
    for name, keys in sorted(Prediction(cluster).diverged.items()):
        streams = [found for key in keys if (found := cluster.stream(key.account, key.name)) is not None]
        if name in nodes and streams:
            yield _finding(cluster, nodes[name], streams)


def _finding(cluster: Cluster, node: Node, streams: list[Stream]) -> Finding:
    leaders = tuple(
        dict.fromkeys(each.state.leader for each in streams if each.state is not None and each.state.leader)
    )
    leads = node.peer_name in leaders
    right = tuple(each.name for each in cluster.nodes if each is not node) if leads else leaders
    copies = {StreamKey(each.account, each.config.name): each for each in node.jetstream.get().streams}
    return Finding(
        title=f"{verb(len(streams), 'Stream', 'Streams')} {listing(dict.fromkeys(each.name for each in streams))} "
        f"{verb(len(streams), 'has', 'have')} different messages on {node.name} than on "
        f"{'most other nodes' if leads else 'the leader'}",
        detail=f"Do not restart {listing(right)}. "
        + (
            f"{node.name} is the leader, and would replace the messages of the other nodes."
            if leads
            else f"The replica on {node.name} could become the leader, and newer messages would be deleted."
        ),
        subject=Subject("node", node.name),
        nodes=(node.name,),
        evidence=tuple(
            EvidenceEntry(
                node.name,
                "JSZ",
                f"{each.name} with {_content(there)}, as on {name}",
                _content(copies[StreamKey(each.account, each.name)]),
            )
            for each in streams[:_MOST_EVIDENCE]
            for name, there in _other_copy(cluster, node, each)
        ),
        remedies=(fetch_again(cluster, node, streams, right),) if _can_fetch(cluster, node) else (),
    )


def _other_copy(cluster: Cluster, node: Node, stream: Stream) -> Iterator[tuple[str, StreamState]]:
    """Yield the leader's copy of a stream, or where ``node`` is the leader that of another node."""
    if stream.state is not None and stream.state.leader and stream.state.leader != node.peer_name:
        yield stream.state.leader, stream.state
        return
    yield from (
        (other.name, copy)
        for other in cluster.nodes
        if other is not node and isinstance(other.jetstream, Seen)
        for copy in other.jetstream.value.streams
        if (copy.account, copy.config.name) == (stream.account, stream.name)
    )


def _can_fetch(cluster: Cluster, node: Node) -> bool:
    """Return whether the other nodes have a quorum without this one."""
    quorum = quorum_of(cluster)
    others = [each for each in cluster.nodes if each.name in quorum.members and each.is_up and each is not node]
    return len(others) >= quorum.needed and isinstance(node.system_account, Seen)


def _content(state: StreamState) -> str:
    return f"{plural(state.messages, 'message')} up to {state.last_sequence}"
