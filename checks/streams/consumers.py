"""Consumers: those that deliver nothing, and those that no client uses."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    Consumer,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Reason,
    Remedy,
    RequestEffect,
    Severity,
    Subject,
    check,
    peer_id,
    plural,
)
from symphony_doctor.internal_api import node_finding, reported_at

from ..common.causes import DIVIDED, DOWN, ISOLATED, STORE_OUTDATED, UNUSABLE, anywhere, of_same_account, on_same_node
from ..common.clocks import electing, is_young
from ..common.consumers import (
    consumer_gaps,
    consumer_info,
    consumer_key,
    consumer_subject,
    earlier_deliveries,
    is_active,
    led_consumers,
    progress,
    reported_consumers,
)
from ..common.ongoing_complaints import duration
from ..common.samples import earlier_sample, seconds_between
from ..common.wording import account_words, by_server_name, listing, login
from ..remedies.commands import nats, option, report, show
from ..remedies.requests import with_request

_STARTED = 60.0
"""Seconds in which clients come back to a server that was restarted."""

_MAX_NAMED = 20
_EPHEMERAL_FACTOR = 10


@check(
    "CO001",
    name="consumer-stalled",
    symptom="consumers deliver nothing",
    severity=Severity.WARNING,
    transient=True,
    needs=(Kind.JETSTREAM,),
    explained_by=UNUSABLE,
    affects_requests=RequestEffect.CERTAIN,
)
def consumer_stalled(cluster: Cluster, *, idle_seconds: float = 30.0, least_limit: int = 10) -> Iterator[Finding | Gap]:
    """A consumer delivers nothing while messages wait: its limit of unacknowledged messages is reached.

    What it means: the server has delivered messages, and has recorded no acknowledgement of them. It delivers no
    further message until it records one, or until ack_wait is over.

    How it is seen: num_ack_pending has reached max_ack_pending, messages wait, and nothing was delivered or
    acknowledged for idle_seconds, or between two samples (--samples 2). Consumers with a limit below least_limit
    process one message after the other: two samples do not prove that they stall.

    What else it could be: a client that needs a long time for each message. Or its acknowledgements have no effect: it
    lacks the permission for $JS.ACK, or the server ignores them.

    By hand: find the client that reads this consumer, and check whether it acknowledges.

    Verify: `nats consumer info STREAM CONSUMER` shows fewer outstanding acks than the maximum.
    """
    yield from consumer_gaps(cluster)
    samples = reported_consumers(earlier_sample(cluster))
    earlier = {consumer_key(each): each for _, each in samples}
    for node, each in led_consumers(cluster):
        if each.is_paused or not each.waiting or not 0 < each.limit <= each.unacknowledged:
            continue
        idle = reported_at(cluster, node) - each.active_at
        before = earlier.get(consumer_key(each))
        is_still = before is not None and each.limit >= least_limit and _position(before) == _position(each)
        if idle < idle_seconds and not is_still:
            continue
        yield node_finding(
            title=f"Consumer {each.name} of stream {each.stream} is stalled: {each.unacknowledged} of "
            f"{each.limit} messages are unacknowledged",
            detail=f"{plural(each.waiting, 'message')} {'is' if each.waiting == 1 else 'are'} waiting. The server has "
            f"recorded no acknowledgement for {duration(idle)}.",
            subject=consumer_subject(each),
            evidence=EvidenceEntry(
                node,
                "JSZ",
                f"fewer unacknowledged messages than max_ack_pending {each.limit}",
                str(each.unacknowledged),
            ),
            remedies=(
                Remedy(
                    "Check whether the client acknowledges its messages, and may publish to $JS.ACK",
                    (consumer_info(each),),
                    preconditions=(login(cluster, each.account),),
                ),
                Remedy(
                    "List the connections of the account, with system-account credentials",
                    (report("connections", *option("--account", each.account)),),
                ),
            ),
        )


@check(
    "CO002",
    name="consumer-unhealthy",
    symptom="consumers are not healthy",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.JETSTREAM,),
    explained_by=(
        *UNUSABLE,
        *DIVIDED,
        # an empty store outvotes the data, or does not have it
        *anywhere("DL002", "JS013"),
        *DOWN,
        *ISOLATED,
        *STORE_OUTDATED,
        *on_same_node("JS003", "JS007", "JS016", "JS018", "RT006", "RT011"),
        *of_same_account("AC012"),
    ),
)
def consumer_unhealthy(
    cluster: Cluster, *, idle_seconds: float = 60.0, settling_seconds: int = 10
) -> Iterator[Finding | Gap]:
    """A consumer has no leader, has missing replicas, or delivers nothing to a waiting client.

    What it means: its clients receive no messages, or the loss of one more node stops them. The stream itself can be
    healthy, because a consumer has a separate Raft group.

    How it is seen: none of the servers with the consumer reports a leader, or the leader had no contact with a replica
    for 10 s. Or messages and clients wait, no limit is reached, and there was no delivery for idle_seconds (JSZ).

    What else it could be: an election. Use --wait to check again later. While no node is down, a consumer without a
    leader is not reported until settling_seconds after a server started.

    By hand: let the consumer elect another leader. If that does not help, restart the node that leads it.

    Verify: `nats consumer info STREAM CONSUMER` shows a leader and current replicas.
    """
    yield from consumer_gaps(cluster)
    nodes = by_server_name(cluster)
    nodes = {peer_id(name): node for name, node in nodes.items()} | nodes
    leaderless: dict[tuple[str, str, str], dict[str, Consumer]] = {}
    led = set()
    for node, each in reported_consumers(cluster):
        if not each.leader and cluster.size > 1:
            leaderless.setdefault(consumer_key(each), {})[node] = each
            continue
        led.add(consumer_key(each))
        idle = reported_at(cluster, node) - each.active_at
        has_room = not each.limit or each.unacknowledged < each.limit
        is_stuck = each.has_client and each.waiting and has_room and not each.is_paused and not each.has_conditions
        if each.unheard:
            missing = tuple(sorted(nodes[name].name if name in nodes else name for name in each.unheard))
            yield _unhealthy(cluster, each, missing, f"has no healthy replica on {listing(missing)}", "unreachable")
        elif is_stuck and idle >= idle_seconds:
            yield _unhealthy(
                cluster, each, (node,), "delivers nothing to a waiting client", f"idle for {duration(idle)}"
            )
    without = [every for key, every in sorted(leaderless.items()) if key not in led]
    young = tuple(electing(cluster, settling_seconds)) if without else ()
    yield from young
    for every in without if not young else ():
        each = next(iter(every.values()))
        yield _unhealthy(cluster, each, tuple(sorted(every)), "has no leader", "no leader")


def _unhealthy(cluster: Cluster, consumer: Consumer, nodes: tuple[str, ...], what: str, actual: str) -> Finding:
    user = f"with credentials of account {account_words(cluster, consumer.account)}"
    remedy = Remedy(f"Check whether the consumer has a leader now, {user}", (consumer_info(consumer),))
    if consumer.leader and not consumer.stream.startswith(("-", "@")):
        step_down = nats("consumer", "cluster", "step-down", consumer.stream, name=consumer.name)
        remedy = Remedy(f"Make the consumer elect a new leader, {user}", (step_down,))
        if len(consumer.followers) > len(consumer.unheard):
            remedy = with_request(remedy, "step-down-consumer", consumer)
    return node_finding(
        title=f"Consumer {consumer.name} of stream {consumer.stream} {what}",
        detail=f"{plural(consumer.waiting, 'message')} {'is' if consumer.waiting == 1 else 'are'} waiting.",
        subject=consumer_subject(consumer),
        nodes=nodes,
        evidence=(EvidenceEntry(node, "JSZ", "a healthy consumer", actual) for node in nodes),
        remedies=remedy,
    )


@check(
    "CO003",
    name="consumers-abandoned",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    explained_by=UNUSABLE,
    affects_requests=RequestEffect.LIKELY,
)
def consumers_abandoned(cluster: Cluster, *, most: int = 100, idle_seconds: float = 10.0) -> Iterator[Finding | Gap]:
    """Many consumers on a stream that no client uses.

    What it means: each consumer needs memory, and in a cluster also a Raft group. A stream that deletes messages once
    all consumers have them keeps every message. The usual cause is a client that creates a new durable consumer at each
    start.

    How it is seen: more than `most` consumers of one stream for which no client waits, and that were idle for
    idle_seconds. Ephemeral consumers that the server removes within an hour count from ten times as many.

    What else it could be: clients that are stopped temporarily.

    By hand: delete the consumers that no client needs. Let the client use one name, or set inactive_threshold.

    Verify: `nats consumer report STREAM` shows the consumers in use.
    """
    gaps = tuple(consumer_gaps(cluster))
    yield from gaps
    found: dict[tuple[str, str], list[tuple[str, Consumer]]] = {}
    young = {node.name for node in cluster.nodes if is_young(cluster, node.name, _STARTED)}
    for node, each in led_consumers(cluster):
        if not each.has_client and node not in young and reported_at(cluster, node) - each.active_at >= idle_seconds:
            found.setdefault((each.account, each.stream), []).append((node, each))
    at_least = "at least " if gaps or young else ""
    for (account, stream), consumers in sorted(found.items()):
        # each new leader restarts the timer that removes an ephemeral one; older bundles do not tell them apart
        lasting = sum(each.is_durable or each.is_kept or each.delivery is None for _, each in consumers)
        if lasting <= most and len(consumers) <= _EPHEMERAL_FACTOR * most:
            continue
        yield node_finding(
            title=f"Stream {stream} has {at_least}{len(consumers):,} consumers that no client uses",
            detail="They use memory and can slow down the cluster.",
            subject=Subject("stream", stream, account),
            nodes=sorted({node for node, _ in consumers}),
            evidence=(
                EvidenceEntry(node, "JSZ", "a client that waits for messages", f"none for consumer {each.name}")
                for node, each in consumers[:_MAX_NAMED]
            ),
            remedies=Remedy(
                "List the consumers, and delete those that no client needs",
                (show("consumer", "report", name=stream),),
                preconditions=(login(cluster, account),),
            ),
        )


@check(
    "CO004",
    name="messages-redelivered",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    explained_by=UNUSABLE,
    affects_requests=RequestEffect.CERTAIN,
)
def messages_redelivered(
    cluster: Cluster, *, least_repeated: int = 10, recent_seconds: float = 600
) -> Iterator[Finding | Gap]:
    """A consumer delivers the same messages repeatedly: the server records no acknowledgement in time.

    What it means: usually the client fails while it processes a message, often the same one. It does its work several
    times, and other messages wait. After max_deliver attempts, the message is never processed.

    How it is seen: since the last acknowledged position, the consumer delivered at least least_repeated messages more
    than the stream contains (JSZ), the last one within recent_seconds. Or between two samples it makes that many
    repetitions, and at least as many as first deliveries. Acknowledgements then arrive, but too late.

    What else it could be: a client that asks for a later delivery on purpose.

    By hand: read the first message that is not acknowledged, and the log of the client. Correct the client, or delete
    the message if it is not needed. Raise ack_wait if it is shorter than the client needs for one message.

    Verify: `nats consumer info STREAM CONSUMER` shows no redelivered messages.
    """
    yield from consumer_gaps(cluster)
    earlier = earlier_deliveries(cluster)
    for node, each in led_consumers(cluster):
        idle = reported_at(cluster, node) - each.active_at
        before = earlier.get(consumer_key(each))
        delivered, passed = progress(each.delivery, before)
        is_repeating = delivered - passed >= max(least_repeated, passed)
        if each.repeated >= least_repeated and idle <= recent_seconds:
            detail = (
                "The server delivers the same messages again, and has recorded no acknowledgement of "
                f"{plural(each.unacknowledged, 'message')} after position {each.acknowledged}."
            )
            yield _repeats(cluster, node, each, each.repeated, detail)
        elif is_repeating and before is not None:
            detail = (
                f"It made {delivered:,} deliveries for at most {plural(passed, 'new message')} in "
                f"{seconds_between(cluster):.0f} s. The server records no acknowledgement within ack_wait."
            )
            yield _repeats(cluster, node, each, delivered - passed, detail)
        elif is_repeating and is_active(cluster, each) and isinstance(cluster.earlier, Missing):
            # the counters run since its creation, and the client may be correct by now
            yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"consumer {each.name} repeats its deliveries"))


def _repeats(cluster: Cluster, node: str, consumer: Consumer, count: int, detail: str) -> Finding:
    return node_finding(
        title=f"Consumer {consumer.name} of stream {consumer.stream} redelivered {plural(count, 'time')}",
        detail=detail,
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(node, "JSZ", "each message is delivered once", f"{count} repetitions"),
        remedies=Remedy(
            "Check the log of the client, and increase ack_wait if it needs more time for a message",
            (consumer_info(consumer),),
            preconditions=(login(cluster, consumer.account),),
        ),
    )


def _position(consumer: Consumer) -> tuple[int, int, float]:
    return consumer.acknowledged, consumer.unacknowledged, consumer.active_at
