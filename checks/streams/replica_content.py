"""Replicas compared by content: copies of a stream that will not become the same."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Copies,
    Copy,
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
    Risk,
    Seen,
    Severity,
    Vote,
    check,
)
from symphony_doctor.internal_api import CopySamples, gaps_of, node_finding, read_at, retention, timing

from ..common.causes import DIVIDED, anywhere
from ..common.wording import listing, verb
from ..remedies.replicas import fetch_again, rebuild

_MAX_EVIDENCE = 50
"""Streams that a finding names in its evidence."""

_COMPARE = Remedy("Compare the messages in all stores", (Doctor("verify"),))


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
    have missed a deletion. Those messages then come back with the repair. Before NATS 2.10.28 and 2.11.2, a killed
    server can bring purged messages back. If only servers that started later have the first messages there, the finding
    can name their copies. In an interest or work queue stream, the finding names the copies that keep acknowledged
    messages, and otherwise the minority. There a restarted server can keep acknowledged messages for 5 minutes, which
    is not reported.

    By hand: let a node with all messages lead. Stop the other node, move its copy and its Raft logs aside, and start
    it. Reapplying the configuration or restarting the node does not help. If each copy has messages of its own, decide
    first which one stays.

    Verify: `nats stream info STREAM` shows every replica current, and `symphony-doctor run` shows no JS016.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM, Kind.HEALTH)
    copies = Copies(cluster)
    if copies.doubtful:
        names = listing(dict.fromkeys(each.name for each in copies.doubtful))
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"the replicas of {names} differ"))
    stored = tuple(_stored_votes(cluster))
    for node in cluster.nodes:
        if votes := [vote for vote in copies.votes if any(copy.node == node.name for copy in vote.odd)]:
            yield _finding(node, votes, "JSZ", rebuild(cluster, copies, node, votes))
        elif votes := [vote for vote in stored if vote.odd[0].node == node.name]:
            fetch = replace(fetch_again(cluster, node, (vote.stream for vote in votes)), risk=Risk.DESTRUCTIVE)
            # with its Raft logs the node must not give up a copy that another node needs
            yield _finding(node, votes, node.store.where, (fetch if len(votes) == len(stored) else _COMPARE,))


def _stored_votes(cluster: Cluster) -> Iterator[Vote]:
    """Yield the streams of which one store has another history than all others, if no server reports its copies."""
    if any(isinstance(node.jetstream, Seen) or not node.is_up for node in cluster.nodes):
        return
    # a replica that is catching up stamps the gaps of a stream with the present time
    settled = min((read_at(cluster, it.stream_directories) for it in cluster.nodes), default=0) - timing.NEW_STREAM

    def have_diverged(*pair: Copy) -> bool:
        short, long = sorted(pair, key=lambda each: each.last)
        return short.last < long.last and 0 < long.last_at < short.last_at < settled

    for key, stored in CopySamples(cluster).stored.items():
        stream = cluster.stream(*key)
        if stream is None or len(stored) != stream.config.num_replicas or retention.removes_acknowledged(stream.config):
            continue
        for odd in stored.values():
            kept = tuple(each for each in stored.values() if each is not odd)
            agree = len(kept) > 1 and len({(each.last, each.last_at) for each in kept}) == 1
            if agree and have_diverged(odd, kept[0]):
                yield Vote(stream, kept, (odd,), "", is_contested=True)


def _finding(node: Node, votes: list[Vote], where: str, remedies: tuple[Remedy, ...]) -> Finding:
    names = dict.fromkeys(vote.stream.name for vote in votes)
    kept = tuple(sorted({copy.node for vote in votes for copy in vote.kept}))
    streams = f"{verb(len(votes), 'Stream', 'Streams')} {listing(names)}"
    contested = dict.fromkeys(vote.stream.name for vote in votes if vote.is_contested)
    if contested:
        most = "most other nodes" if all(len(vote.kept) > len(vote.odd) for vote in votes) else listing(kept)
        others = "the leader" if all(vote.is_leader_kept for vote in votes) else most
        title = f"{streams} {verb(len(votes), 'has', 'have')} different messages on {node.name} than on {others}"
    else:
        title = f"{streams} {verb(len(votes), 'lacks', 'lack')} messages on {node.name}"
    leaders = dict.fromkeys(vote.leader for vote in votes)
    needed = leaders if all(vote.is_leader_kept for vote in votes) else kept
    return node_finding(
        title=title,
        detail=f"Do not restart {listing(needed)}. {_explanation(node, votes)}",
        nodes=(node.name,),
        evidence=(
            EvidenceEntry(node.name, where, f"{vote.stream.name} with {other.numbers}, as on {other.node}", own.numbers)
            for vote in votes[:_MAX_EVIDENCE]
            for own in vote.odd
            if own.node == node.name
            for other in vote.kept
        ),
        remedies=remedies,
        decision=f"Decide which copy of {listing(contested)} stays. Each can have messages that the other lacks"
        if contested
        else "",
    )


def _explanation(node: Node, votes: list[Vote]) -> str:
    if all(vote.has_purged for vote in votes):
        longer = sorted({copy.node for vote in votes for copy in vote.odd})
        return (
            f"Only {listing(longer)} {verb(len(longer), 'has', 'have')} the first messages. They were probably purged: "
            "NATS before 2.10.28 and 2.11.2 can bring purged messages back after a crash."
        )
    if any(vote.leader == node.name for vote in votes):
        return f"{node.name} is the leader, and would replace the messages of the other nodes."
    return f"The replica on {node.name} could become the leader, and messages that it lacks would be deleted."
