"""Replicas compared by content: replicas of a stream that have diverged, and will not become the same."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    ClusterReplicas,
    Doctor,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Reason,
    Remedy,
    ReplicaChoice,
    ReplicaNumbers,
    Risk,
    Seen,
    Severity,
    Stream,
    check,
)
from symphony_doctor.internal_api import ReplicaSamples, gaps_of, node_finding, read_at, retention, timing

from ..common.causes import DIVIDED, anywhere
from ..common.wording import listing, verb
from ..remedies.replicas import fetch_again, rebuild

_MAX_EVIDENCE = 50
"""Streams that a finding names in its evidence."""

_COMPARE_STORES_REMEDY = Remedy("Compare the messages in all stores", (Doctor("verify"),))


@check(
    "JS016",
    name="replica-diverged",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM, Kind.HEALTH),
    explained_by=(*DIVIDED, *anywhere("DL002", "DL005", "JS006")),
    compares=True,
)
def replica_diverged(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The replicas of a stream have different messages, and do not synchronise.

    What it means: clients read different data, depending on the server. When a server restarts, the leader's copy can
    replace its own: the messages that the leader lacks are then deleted. This happens after a disk lost a part of a
    file, after some nodes were restored from a backup, or when a node comes back that had run alone.

    How it is seen: first and last sequence, number of messages, gaps (num_deleted) and time of the last message on each
    server (JSZ). The copies differ while nothing is written. Or, while clients write, a copy has removed more messages
    than its position in the log explains, or stores nothing although it counts as current. Or a copy is longer than the
    leader's and its last message is older. Or a copy of an interest stream or a work queue has removed more messages
    than a consumer has acknowledged a moment later. If one sample cannot decide, the doctor takes a second one 2 s
    later. The finding names the copy that lacks messages, also if it is the leader's. If each copy has messages of its
    own, it names the minority. Without the system account, the doctor compares the last message of up to 39 streams in
    the stores of all nodes. That shows only a longer copy with an older last message, while nothing is written.

    What else it could be: a replica that is catching up is not reported: see JS003. A copy with more messages can also
    have missed a deletion, so you decide if it is not in the majority. Before NATS 2.10.28 and 2.11.2, a killed
    server can bring purged messages back. If only servers that started later have the first messages there, the finding
    can name their copies. In an interest or work queue stream, the finding names the copies that keep acknowledged
    messages, and otherwise the minority. There a restarted server can keep acknowledged messages for 5 minutes, which
    is not reported.

    By hand: let a node with all messages lead. Stop the other node, move its copy and the stream's Raft log aside,
    and start it. After a restore of most nodes from a backup, move all its Raft logs aside. Reapplying the
    configuration or restarting the node does not help. If each copy has messages of its own, decide first which one
    stays.

    Verify: `nats stream info STREAM` shows every replica current, and `symphony-doctor run` shows no JS016.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.HEALTH)
    copies = ClusterReplicas(cluster)
    if copies.doubtful:  # streams whose replicas seem to differ, while a second sample to confirm it is missing
        names = listing(dict.fromkeys(stream.name for stream in copies.doubtful))
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"the replicas of {names} differ"))

    # each divergence divides the replicas of one stream into those that stay and those that must be rebuilt
    reported_divergences = copies.votes  # from the numbers that the servers report
    stored_divergences = tuple(_divergences_on_disk(cluster))  # from the stores, if the servers report nothing
    for node in cluster.nodes:
        reported_on_node = _diverged_on(node, reported_divergences)
        stored_on_node = _diverged_on(node, stored_divergences)
        if reported_on_node:
            remedies = rebuild(cluster, copies, node, reported_on_node)
            if any(divergence.may_revive for divergence in reported_on_node):
                remedies = tuple(replace(remedy, is_choice=True) for remedy in remedies)
            yield _finding(node, reported_on_node, "JSZ", remedies)
        elif stored_on_node:
            is_only_diverged_node = len(stored_on_node) == len(stored_divergences)
            # the repair moves the node's Raft logs aside, so it must not give up a replica that another node needs
            remedy = (
                _discard_and_fetch(cluster, node, stored_on_node) if is_only_diverged_node else _COMPARE_STORES_REMEDY
            )
            yield _finding(node, stored_on_node, node.store.where, (remedy,))


def _diverged_on(node: Node, divergences: Iterable[ReplicaChoice]) -> list[ReplicaChoice]:
    """Return the divergences in which the replica on a node is one of those that must be rebuilt."""
    return [divergence for divergence in divergences if node.name in _nodes_of(divergence.odd)]


def _nodes_of(replicas: Iterable[ReplicaNumbers]) -> set[str]:
    return {replica.node for replica in replicas}


def _discard_and_fetch(cluster: Cluster, node: Node, divergences: list[ReplicaChoice]) -> Remedy:
    """Return the remedy that lets a node fetch its diverged streams again. That loses the messages only it has."""
    return replace(fetch_again(cluster, node, divergences), risk=Risk.DESTRUCTIVE)


def _divergences_on_disk(cluster: Cluster) -> Iterator[ReplicaChoice]:
    """Yield a divergence for each stream of which one store has another history than all others.

    This compares only the last message in each store. It is the fallback for a cluster whose nodes are all up, and
    whose servers do not report their replicas. Interest and work queue streams are not compared.
    """
    if not _are_stores_only_evidence(cluster):
        return
    # a replica that is catching up stamps the gaps of a stream with the present time, so recent times prove nothing
    first_read_at = min((read_at(cluster, node.stream_directories) for node in cluster.nodes), default=0)
    settled_before = first_read_at - timing.NEW_STREAM

    for key, replicas in ReplicaSamples(cluster).stored.items():
        stream = cluster.stream(*key)
        if stream is None or retention.removes_acknowledged(stream.config):
            continue
        if len(replicas) != stream.config.num_replicas:
            continue  # a replica was not read, or a directory is surplus
        yield from _single_diverged_replica(stream, replicas.values(), settled_before)


def _are_stores_only_evidence(cluster: Cluster) -> bool:
    """Tell whether all nodes are up, while none of their servers has reported its replicas."""
    return all(not isinstance(node.jetstream, Seen) and node.is_up for node in cluster.nodes)


def _single_diverged_replica(
    stream: Stream, replicas: Collection[ReplicaNumbers], settled_before: float
) -> Iterator[ReplicaChoice]:
    """Yield a divergence if one replica has another history than two or more others that end with the same message.

    The stores show neither the leader nor which history is right. So the result is contested: a person must confirm it.
    """
    for suspect in replicas:
        others = tuple(replica for replica in replicas if replica is not suspect)
        last_messages = {(replica.last, replica.last_at) for replica in others}
        do_others_agree = len(others) > 1 and len(last_messages) == 1
        if do_others_agree and _have_diverged(suspect, others[0], settled_before):
            yield ReplicaChoice(stream, kept=others, odd=(suspect,), leader="", is_contested=True)


def _have_diverged(first: ReplicaNumbers, second: ReplicaNumbers, settled_before: float) -> bool:
    """Tell whether the longer of two replicas ends with an older message, so that the shorter is not merely behind."""
    shorter, longer = sorted((first, second), key=lambda replica: replica.last)
    return shorter.last < longer.last and 0 < longer.last_at < shorter.last_at < settled_before


def _finding(node: Node, divergences: list[ReplicaChoice], where: str, remedies: tuple[Remedy, ...]) -> Finding:
    """Return the finding on the diverged replicas of one node. ``where`` is the source of the evidence.

    Each divergence divides the replicas of one stream into the ``kept`` ones and the ``odd`` ones, which must be
    rebuilt. A stream is contested if no replica is known to have all its messages. The operator then decides which
    one stays.
    """
    count = len(divergences)
    names = dict.fromkeys(divergence.stream.name for divergence in divergences)
    streams = f"{verb(count, 'Stream', 'Streams')} {listing(names)}"
    needed_nodes, other_side = _intact_side(divergences)

    contested = dict.fromkeys(divergence.stream.name for divergence in divergences if divergence.is_contested)
    if contested:
        title = f"{streams} {verb(count, 'has', 'have')} different messages on {node.name} than on {other_side}"
        decision = f"Decide which copy of {listing(contested)} stays. Each can have messages that the other lacks"
    else:
        title = f"{streams} {verb(count, 'lacks', 'lack')} messages on {node.name}"
        removed = dict.fromkeys(divergence.stream.name for divergence in divergences if divergence.may_revive)
        question = f"Decide whether these messages of {listing(removed)} were removed on purpose"
        decision = f"{question}. The repair brings them back" if removed else ""
    return node_finding(
        title=title,
        detail=f"Do not restart {listing(needed_nodes)}. {_explanation(node, divergences)}",
        nodes=(node.name,),
        evidence=_evidence(node, divergences[:_MAX_EVIDENCE], where),
        remedies=remedies,
        decision=decision,
    )


def _intact_side(divergences: list[ReplicaChoice]) -> tuple[list[str], str]:
    """Return the nodes that must not restart because they have the intact replicas, and how a title refers to them.

    If the leader of each stream has an intact replica, only the leaders are named.
    """
    if all(divergence.is_leader_kept for divergence in divergences):
        leaders = dict.fromkeys(divergence.leader for divergence in divergences)
        return list(leaders), "the leader"
    intact_replicas = chain.from_iterable(divergence.kept for divergence in divergences)
    intact_nodes = sorted(_nodes_of(intact_replicas))
    is_majority_intact = all(len(divergence.kept) > len(divergence.odd) for divergence in divergences)
    return intact_nodes, "most other nodes" if is_majority_intact else listing(intact_nodes)


def _evidence(node: Node, divergences: list[ReplicaChoice], where: str) -> Iterator[EvidenceEntry]:
    """Yield the numbers of each diverged replica on a node, next to those of each replica that stays."""
    for divergence in divergences:
        for diverged in divergence.odd:
            if diverged.node != node.name:
                continue
            for intact in divergence.kept:
                expected = f"{divergence.stream.name} with {intact.numbers}, as on {intact.node}"
                yield EvidenceEntry(node.name, where, expected, diverged.numbers)


def _explanation(node: Node, divergences: list[ReplicaChoice]) -> str:
    """Return the sentences on the probable cause of a node's diverged replicas, or else on the danger from them."""
    if all(divergence.has_purged for divergence in divergences):
        diverged_replicas = chain.from_iterable(divergence.odd for divergence in divergences)
        longer = sorted(_nodes_of(diverged_replicas))
        return (
            f"Only {listing(longer)} {verb(len(longer), 'has', 'have')} the first messages. They were probably purged: "
            "NATS before 2.10.28 and 2.11.2 can bring purged messages back after a crash."
        )
    if any(divergence.leader == node.name for divergence in divergences):
        return f"{node.name} is the leader, and would replace the messages of the other nodes."
    return f"The replica on {node.name} could become the leader, and messages that it lacks would be deleted."
