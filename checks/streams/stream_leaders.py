"""Leaders of streams: without one, nothing is written."""

from __future__ import annotations

from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Severity,
    Stream,
    Subject,
    check,
    plural,
)
from symphony_doctor.internal_api import gaps_of, is_new, meta_leader, node_finding, reported_at

from ..common.causes import (
    DIVIDED,
    ISOLATED,
    LESS_REDUNDANT,
    SLOW_SERVER,
    STORE_OUTDATED,
    anywhere,
    of_same_account,
    on_same_node,
)
from ..common.clocks import electing
from ..common.samples import seconds_between
from ..common.streams import PAIR, TWO_REPLICAS, subject_of
from ..common.wording import account_words, by_server_name
from ..remedies.commands import LIST_SERVERS, REPORT_JETSTREAM


@check(
    "JS004",
    name="stream-leaderless",
    severity=Severity.CRITICAL,
    transient=True,
    symptom="streams have no leader",
    needs=(Kind.JETSTREAM,),
    explained_by=(
        *anywhere("QU001"),
        *DIVIDED,
        *ISOLATED,
        *on_same_node("RT006", "RT011"),
        *of_same_account("AC012"),
        *STORE_OUTDATED,
        *LESS_REDUNDANT,
        *anywhere("JS006"),
        # an empty store outvotes the data, or does not have it
        *anywhere("DL002", "JS013"),
    ),
    affects_requests=RequestEffect.CERTAIN,
)
def stream_leaderless(cluster: Cluster, *, settling_seconds: int = 10) -> Iterator[Finding | Gap]:
    """A stream has no leader: the servers refuse writes to it.

    What it means: most replicas of the stream are down, disconnected or unable to store, or an election is in
    progress.

    How it is seen: none of the servers with the stream reports a leader. Without the system account, no leader
    responds for the stream when its account's streams are listed.

    What else it could be: an election, which takes up to 9 s. Use --wait to check again later. While no node is down,
    the check is skipped until settling_seconds after a server started, and an empty stream that is just being created
    is not reported.

    By hand: start the nodes that are down. Do not delete the stream or its files.

    Verify: `nats stream info STREAM` shows a leader.
    """
    yield from gaps_of(cluster, Kind.JETSTREAM)
    unanswered = {(each.account, name) for each in cluster.listings for name in each.unanswered}
    leaderless = [
        stream
        for stream in cluster.streams
        if (stream.state is not None or (stream.account, stream.name) in unanswered)
        and not stream.leaders
        and stream.config.num_replicas > 1
        and not _is_being_created(cluster, stream)
    ]
    young = tuple(electing(cluster, settling_seconds)) if leaderless else ()
    yield from young
    for stream in leaderless if not young else ():
        nodes = tuple(sorted(stream.listed_by or stream.assigned))
        where = "JSZ" if stream.listed_by else "STREAM.LIST"
        # a listing that got no response does not tell which servers lack a leader
        refuse = "refuse" if stream.listed_by else "may refuse"
        detail = f"The servers {refuse} writes until a majority of its replicas is up, connected and able to store."
        claim = Claim(ClaimKind.WRITE_FAILS, nodes, (stream.account,), ((stream.account, stream.name),))
        advice = "Find the nodes that are down and start them"
        if all(node.is_up for node in cluster.nodes):
            advice = "Look for replicas that do not respond or whose storage is full, and check their logs"
        remedies = [Remedy(advice, (REPORT_JETSTREAM, LIST_SERVERS))]
        if stream.config.num_replicas == PAIR < cluster.size:
            detail = f"{detail} {TWO_REPLICAS}"
            remedies.append(Remedy("Scale it to 3 replicas", (), condition="it has a leader again"))
        yield node_finding(
            title=f"Stream {stream.name} has no leader",
            detail=detail,
            subject=subject_of(stream),
            evidence=(EvidenceEntry(node, where, "a leader", "none") for node in nodes),
            remedies=remedies,
            claims=(claim,) if stream.listed_by else (),
        )


def _is_being_created(cluster: Cluster, stream: Stream) -> bool:
    """Return whether a stream is in its first election, which every node can take part in."""
    state = stream.state
    is_first = state is not None and not state.last_sequence and is_new(state, reported_at(cluster))
    return is_first and not any(node.is_down for node in cluster.nodes)


@check(
    "JS012",
    name="leader-moves",
    severity=Severity.INFO,
    needs=(Kind.JETSTREAM, Kind.EARLIER),
    explained_by=(
        *anywhere("QU001"),
        *LESS_REDUNDANT,
        *anywhere("JS004", "JS006", "RT006", "RT001", "RT004", "RT010"),
        *SLOW_SERVER,
    ),
)
def leader_moves(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The leader of a stream or of the meta group changed during the diagnosis.

    What it means: a single change is harmless, for example after a restart. Repeated changes mean that the network, or
    the disk or processor of a node, is too slow. Each election stops writes for seconds.

    How it is seen: the doctor compares the leaders in two samples (--samples 2).

    What else it could be: a rolling restart, or `nats stream cluster step-down`.

    By hand: check the log, the load and the disk of the former leader. Use --samples 5 to observe the leaders for
    longer.

    Verify: `run --samples 5` reports no changed leader.
    """
    earlier = cluster.earlier.get()
    yield from gaps_of(cluster, Kind.JETSTREAM)
    moved = [*_moved_meta(cluster, earlier), *_moved_streams(cluster, earlier)]
    if moved:
        seconds = seconds_between(cluster)
        servers = by_server_name(cluster)
        yield node_finding(
            title=f"{plural(len(moved), 'leader')} changed within {seconds:.0f} s",
            detail="A single change is harmless. Repeated changes mean that a leader does not respond in time.",
            subject=Subject("cluster", cluster.name),
            nodes=sorted({node.name for name, _, now in moved if (node := servers.get(now))}),
            evidence=(
                EvidenceEntry(now, f"JSZ, {what}", f"led by {before}, as {seconds:.0f} s earlier", f"led by {now}")
                for what, before, now in moved
            ),
            remedies=Remedy("Show the current leaders", (REPORT_JETSTREAM,)),
        )


def _moved_streams(cluster: Cluster, earlier: Cluster) -> Iterator[tuple[str, str, str]]:
    """Yield (which stream, the leader of then, the leader of now)."""
    for stream in cluster.streams:
        then = earlier.stream(stream.account, stream.name)
        # one that several servers claim to lead is split, which is another problem
        if then is not None and len(then.leaders) == len(stream.leaders) == 1 and then.leaders != stream.leaders:
            what = f"{stream.name} of {account_words(cluster, stream.account)}"
            yield what, then.leaders[0], stream.leaders[0]


def _moved_meta(cluster: Cluster, earlier: Cluster) -> Iterator[tuple[str, str, str]]:
    then, now = ({meta_leader(node) for node in each.nodes} - {""} for each in (earlier, cluster))
    if len(then) == len(now) == 1 and then != now:
        yield "meta_cluster", then.pop(), now.pop()
