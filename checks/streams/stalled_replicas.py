"""Replicas that have stopped storing messages, as their disks show. It needs neither a log nor the system account."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Mapping,
    Missing,
    Node,
    Reason,
    ReplicaNumbers,
    Seen,
    Severity,
    Stream,
    check,
)
from symphony_doctor.internal_api import (
    ReplicaSamples,
    gaps_in,
    last_start,
    node_finding,
    node_of,
    read_at,
    retention,
    timing,
)

from ..common.causes import AT_RISK, DIVIDED, ISOLATED, STORE_OUTDATED, anywhere, on_same_node
from ..common.samples import earlier_sample
from ..common.wording import listing, verb
from ..remedies.commands import restart

_START_SECONDS = 30.0
"""The time after its start in which a server may not have begun to catch up."""


@check(
    "JS039",
    name="replica-stalled",
    severity=Severity.ERROR,
    needs=(Kind.STORE,),
    explained_by=(
        *AT_RISK,
        *DIVIDED,
        *ISOLATED,
        *STORE_OUTDATED,
        *on_same_node("AC001", "AC003", "AC010", "CF002", "CF003", "CF004", "JS007", "JS016", "RT003", "RT006"),
        *anywhere("RT004", "JS006", "QU001"),
    ),
    compares=True,
)
def replica_stalled(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A running node has stopped storing the messages of a stream.

    What it means: the stream has one copy less. After a failed write, as on a full disk, a replica stays disabled even
    when the disk has room again. The log may not show that.

    How it is seen: without the system account, the doctor compares the last message of up to 39 streams in the stores.
    A majority has newer messages than one replica, whose last message is older than 10 s and is the same in a second
    sample. Interest and work queue streams are not compared. With the system account, see JS003 and JS016.

    What else it could be: a server that has started in the last 30 s, or is catching up, is not reported.

    By hand: make sure that the disk has room, and restart the node.

    Verify: `nats stream info STREAM` shows every replica current.
    """
    earlier = earlier_sample(cluster)
    samples = ReplicaSamples(cluster)
    for node in cluster.nodes:
        yield from gaps_in(node.name, node.store)
        # if the server has reported its replicas (JSZ), other checks judge them by that report instead of the files
        if node.is_down or isinstance(node.jetstream, Seen):
            continue
        yield from gaps_in(node.name, node.running)
        behind_now = _replicas_behind(cluster, samples, node)
        if not behind_now:
            continue
        # only a second sample shows whether a replica has stopped, or is catching up
        earlier_node = node_of(earlier, node.name)
        if isinstance(earlier_node.store, Missing):
            yield Gap(node.name, Missing.of(Reason.UNCONFIRMED, detail=f"a replica on {node.name} is behind"))
            continue
        behind_earlier = _replicas_behind(earlier, ReplicaSamples(earlier), earlier_node)
        # a replica has stalled if it was behind earlier too, with the very same last message
        stalled = {key: replica for key, replica in behind_now.items() if behind_earlier.get(key) == replica}
        if stalled:
            yield _finding(node, stalled)


def _replicas_behind(cluster: Cluster, samples: ReplicaSamples, node: Node) -> dict[tuple[str, str], ReplicaNumbers]:
    """Return the idle replicas of a running node that lack messages which a majority has, by account and stream."""
    now = read_at(cluster, node.stream_directories)
    if not node.is_up or now - last_start(node) < _START_SECONDS:
        return {}  # it has had no time to catch up
    # bundles can be from different times, and a store that was read much later than this one is always ahead
    comparable_nodes = _nodes_read_by(cluster, now + timing.LOST_QUORUM)
    behind = {}
    for key, replicas in samples.stored.items():
        stream = cluster.stream(*key)
        replica = replicas.get(node.name)
        if replica is None or stream is None or not _can_compare_replicas(stream, len(replicas)):
            continue
        if _is_idle(replica, now) and _is_behind_majority(replica, replicas, comparable_nodes, stream):
            behind[key] = replica
    return behind


def _nodes_read_by(cluster: Cluster, latest_time: float) -> set[str]:
    """Return the nodes whose stores were read no later than ``latest_time``.

    The bundles of several nodes can be from different times, and a store that was read much later is always ahead.
    """
    return {node.name for node in cluster.nodes if read_at(cluster, node.stream_directories) <= latest_time}


def _can_compare_replicas(stream: Stream, directory_count: int) -> bool:
    """Tell whether all directories of a stream should end with the same message.

    Interest streams and work queues remove acknowledged messages, so their last message proves nothing. If a stream has
    more directories than replicas, one of them may be a leftover that gets no messages.
    """
    return not retention.removes_acknowledged(stream.config) and directory_count <= stream.config.num_replicas


def _is_idle(replica: ReplicaNumbers, now: float) -> bool:
    """Tell whether the last message of a replica is at least 10 s old, after which a leader no longer counts a peer.

    A replica without any message does not count, because all messages of its stream may have expired.
    """
    return bool(replica.last) and now - replica.last_at >= timing.LOST_QUORUM


def _is_behind_majority(
    replica: ReplicaNumbers, replicas: Mapping[str, ReplicaNumbers], comparable_nodes: set[str], stream: Stream
) -> bool:
    """Tell whether a majority of a stream's ``replicas`` end with a later message, both by sequence and by time.

    Only the replicas on ``comparable_nodes`` count.
    """
    nodes_ahead = {
        name for name, other in replicas.items() if other.last > replica.last and other.last_at > replica.last_at
    }
    return 2 * len(nodes_ahead & comparable_nodes) > stream.config.num_replicas


def _finding(node: Node, stalled: dict[tuple[str, str], ReplicaNumbers]) -> Finding:
    """Return the finding that a node has stopped writing to some replicas, given by account and stream."""
    names = dict.fromkeys(name for _, name in stalled)
    return node_finding(
        title=f"{node.name} has stopped storing {verb(len(names), 'stream', 'streams')} {listing(names)}",
        detail="The other replicas have newer messages. After a failed write, as on a full disk, a replica stays "
        "disabled until its server restarts.",
        evidence=(
            EvidenceEntry(node.name, node.store.where, f"the newest messages of {name}", f"up to {replica.last}")
            for (_, name), replica in stalled.items()
        ),
        remedies=restart((node.name,), "its replicas then catch up"),
    )
