"""Leaders of streams: without one, nothing is written."""

from __future__ import annotations

from typing import NamedTuple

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
from ..common.clocks import gaps_during_elections
from ..common.samples import seconds_between
from ..common.streams import PAIR, TWO_REPLICAS, subject_of
from ..common.wording import account_text, by_server_name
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
    leaderless = _leaderless_streams(cluster)
    if not leaderless:
        return

    # if a server has just started, an election may still be under way
    election_gaps = tuple(gaps_during_elections(cluster, settling_seconds))
    if election_gaps:
        yield from election_gaps
        return
    for stream in leaderless:
        yield _leaderless_finding(cluster, stream)


def _leaderless_streams(cluster: Cluster) -> list[Stream]:
    """Return the replicated streams for which the servers were asked and named no leader, except brand-new ones."""
    unanswered = _streams_without_response(cluster)
    leaderless = []
    for stream in cluster.streams:
        if stream.leaders or stream.config.num_replicas <= 1:
            continue  # it has a leader, or needs no election
        # a stream that is known only from a disk may have a leader that nobody was asked about
        was_asked = stream.state is not None or (stream.account, stream.name) in unanswered
        if was_asked and not _is_being_created(cluster, stream):
            leaderless.append(stream)
    return leaderless


def _streams_without_response(cluster: Cluster) -> set[tuple[str, str]]:
    """Return the account and name of each stream for which no leader responded to STREAM.LIST."""
    streams: set[tuple[str, str]] = set()
    for listing in cluster.listings:
        streams.update((listing.account, name) for name in listing.unanswered)
    return streams


def _leaderless_finding(cluster: Cluster, stream: Stream) -> Finding:
    """Return the finding that a stream has no leader. That writes fail is certain only if its servers report so."""
    nodes = tuple(sorted(stream.listed_by or stream.assigned))
    claims: tuple[Claim, ...] = ()
    # these nodes report the stream in JSZ, so the finding can claim that writes fail on them
    if stream.listed_by:
        where = "JSZ"
        refuse = "refuse"
        claims = (Claim(ClaimKind.WRITE_FAILS, nodes, (stream.account,), ((stream.account, stream.name),)),)
    else:
        # a listing that got no response does not tell which servers lack a leader
        where = "STREAM.LIST"
        refuse = "may refuse"
    detail = f"The servers {refuse} writes until a majority of its replicas is up, connected and able to store."

    if all(node.is_up for node in cluster.nodes):
        advice = "Look for replicas that do not respond or whose storage is full, and check their logs"
    else:
        advice = "Find the nodes that are down and start them"
    remedies = [Remedy(advice, (REPORT_JETSTREAM, LIST_SERVERS))]
    # a pair of replicas has no majority once either of them fails
    could_have_third_replica = stream.config.num_replicas == PAIR and cluster.size > PAIR
    if could_have_third_replica:
        detail += f" {TWO_REPLICAS}"
        remedies.append(Remedy("Scale it to 3 replicas", (), condition="it has a leader again"))
    return node_finding(
        title=f"Stream {stream.name} has no leader",
        detail=detail,
        subject=subject_of(stream),
        evidence=(EvidenceEntry(node, where, "a leader", "none") for node in nodes),
        remedies=remedies,
        claims=claims,
    )


def _is_being_created(cluster: Cluster, stream: Stream) -> bool:
    """Tell whether a stream is new and empty, and no node is down that could hold up its first election."""
    state = stream.state
    is_new_and_empty = state is not None and not state.last_sequence and is_new(state, reported_at(cluster))
    return is_new_and_empty and not any(node.is_down for node in cluster.nodes)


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
    changes = [*_meta_leader_changes(cluster, earlier), *_stream_leader_changes(cluster, earlier)]
    if not changes:
        return

    seconds = seconds_between(cluster)
    nodes_by_server = by_server_name(cluster)
    new_leaders = {change.new_leader for change in changes}
    evidence = [
        EvidenceEntry(
            new_leader, f"JSZ, {group}", f"led by {old_leader}, as {seconds:.0f} s earlier", f"led by {new_leader}"
        )
        for group, old_leader, new_leader in changes
    ]
    yield node_finding(
        title=f"{plural(len(changes), 'leader')} changed within {seconds:.0f} s",
        detail="A single change is harmless. Repeated changes mean that a leader does not respond in time.",
        subject=Subject("cluster", cluster.name),
        nodes=sorted({nodes_by_server[server].name for server in new_leaders if server in nodes_by_server}),
        evidence=evidence,
        remedies=Remedy("Show the current leaders", (REPORT_JETSTREAM,)),
    )


class _LeaderChange(NamedTuple):
    """A Raft group, as the evidence names it, with the servers that led it in the earlier and the latest sample."""

    group: str
    old_leader: str
    new_leader: str


def _stream_leader_changes(cluster: Cluster, earlier: Cluster) -> Iterator[_LeaderChange]:
    """Yield a change for each stream that has another leader than in the earlier sample."""
    for stream in cluster.streams:
        earlier_stream = earlier.stream(stream.account, stream.name)
        if earlier_stream is None:
            continue
        # a stream that several servers claim to lead is split, which is another problem
        has_one_leader = len(earlier_stream.leaders) == len(stream.leaders) == 1
        if has_one_leader and earlier_stream.leaders != stream.leaders:
            group = f"{stream.name} of {account_text(cluster, stream.account)}"
            yield _LeaderChange(group, earlier_stream.leaders[0], stream.leaders[0])


def _meta_leader_changes(cluster: Cluster, earlier: Cluster) -> Iterator[_LeaderChange]:
    """Yield the change of the meta leader, if the servers agree on one in each sample, and it is another."""
    old_leaders = {meta_leader(node) for node in earlier.nodes} - {""}
    new_leaders = {meta_leader(node) for node in cluster.nodes} - {""}
    if len(old_leaders) == len(new_leaders) == 1 and old_leaders != new_leaders:
        yield _LeaderChange("meta_cluster", old_leaders.pop(), new_leaders.pop())
