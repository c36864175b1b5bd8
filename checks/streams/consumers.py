"""Consumers: those that deliver nothing, and those that no client uses."""

from __future__ import annotations

from functools import cache, partial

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
from symphony_doctor.internal_api import DataPlacement, node_finding, peer_label, reported_at, server_name_of

from ..common.causes import DIVIDED, DOWN, ISOLATED, STORE_OUTDATED, UNUSABLE, anywhere, of_same_account, on_same_node
from ..common.clocks import gaps_during_elections, is_young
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
from ..common.wording import account_text, listing, login, verb
from ..remedies.commands import nats, option, report, show
from ..remedies.requests import with_request
from ..remedies.starting import bring_up

_RECONNECT_SECONDS = 60.0
"""Seconds in which clients come back to a server that was restarted."""

_MAX_NAMED_CONSUMERS = 20
_EPHEMERAL_FACTOR = 10
"""Ephemeral consumers are reported only from this multiple of the limit, because the server removes them itself."""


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
    earlier_reports = reported_consumers(earlier_sample(cluster))
    earlier_consumers = {consumer_key(consumer): consumer for _, consumer in earlier_reports}
    for node, consumer in led_consumers(cluster):
        is_at_limit = 0 < consumer.limit <= consumer.unacknowledged
        # ``limit`` is max_ack_pending, and ``waiting`` counts the messages that are not delivered yet
        is_blocked = is_at_limit and consumer.waiting and not consumer.is_paused
        if not is_blocked:
            continue
        idle = reported_at(cluster, node) - consumer.active_at
        earlier = earlier_consumers.get(consumer_key(consumer))
        if idle >= idle_seconds or _is_stalled_between_samples(earlier, consumer, least_limit):
            yield _stalled_finding(cluster, node, consumer, idle)


def _is_stalled_between_samples(earlier: Consumer | None, consumer: Consumer, least_limit: int) -> bool:
    """Tell whether a consumer has made no progress since the ``earlier`` sample of it.

    A consumer whose max_ack_pending is below ``least_limit`` processes one message after the other. It may just be
    busy with one message, so two equal samples prove nothing.
    """
    is_unchanged = earlier is not None and _position(earlier) == _position(consumer)
    return is_unchanged and consumer.limit >= least_limit


def _stalled_finding(cluster: Cluster, node: str, consumer: Consumer, idle_seconds: float) -> Finding:
    """Return the finding that a consumer, led by ``node``, has reached max_ack_pending and delivers nothing."""
    check_client = Remedy(
        "Check whether the client acknowledges its messages, and may publish to $JS.ACK",
        (consumer_info(consumer),),
        preconditions=(login(cluster, consumer.account),),
    )
    list_connections = Remedy(
        "List the connections of the account, with system-account credentials",
        (report("connections", *option("--account", consumer.account)),),
    )
    expected = f"fewer unacknowledged messages than max_ack_pending {consumer.limit}"
    return node_finding(
        title=f"Consumer {consumer.name} of stream {consumer.stream} is stalled: {consumer.unacknowledged} of "
        f"{consumer.limit} messages are unacknowledged",
        detail=f"{_waiting_sentence(consumer)} The server has "
        f"recorded no acknowledgement for {duration(idle_seconds)}.",
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(node, "JSZ", expected, str(consumer.unacknowledged)),
        remedies=(check_client, list_connections),
    )


def _waiting_sentence(consumer: Consumer) -> str:
    are = "is" if consumer.waiting == 1 else "are"
    return f"{plural(consumer.waiting, 'message')} {are} waiting."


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
    Or the log of the meta group places half of a durable consumer's replicas on nodes that are down or removed. That
    needs no system account.

    What else it could be: an election. Use --wait to check again later. While no node is down, a consumer without a
    leader is not reported until settling_seconds after a server started.

    By hand: let the consumer elect another leader. If that does not help, restart the node that leads it. If it is
    offline, start its nodes. Then give it as many replicas as its stream has: `nats consumer edit --replicas`.

    Verify: `nats consumer info STREAM CONSUMER` shows a leader and current replicas.
    """
    yield from consumer_gaps(cluster)
    label_of = cache(partial(_label_of_follower, cluster))
    keys_with_leader = set()
    leaderless_reports: dict[tuple[str, str, str], dict[str, Consumer]] = {}
    offline = _offline_findings(cluster)
    yield from offline.values()
    for node, consumer in reported_consumers(cluster):
        if consumer_key(consumer) in offline:
            continue
        if not consumer.leader and cluster.size > 1:
            leaderless_reports.setdefault(consumer_key(consumer), {})[node] = consumer
            continue
        keys_with_leader.add(consumer_key(consumer))
        idle = reported_at(cluster, node) - consumer.active_at
        # these are the followers with which the leader has had no recent contact
        if consumer.unheard:
            unreachable = tuple(sorted(map(label_of, consumer.unheard)))
            fault = f"has no healthy replica on {listing(unreachable)}"
            yield _unhealthy_finding(cluster, consumer, unreachable, fault, "unreachable")
        elif _should_deliver(consumer) and idle >= idle_seconds:
            fault = "delivers nothing to a waiting client"
            yield _unhealthy_finding(cluster, consumer, (node,), fault, f"idle for {duration(idle)}")

    # a consumer is leaderless only if none of its servers reports a leader
    leaderless_keys = sorted(leaderless_reports.keys() - keys_with_leader)
    yield from _report_leaderless(cluster, [leaderless_reports[key] for key in leaderless_keys], settling_seconds)


def _offline_findings(cluster: Cluster) -> dict[tuple[str, str, str], Finding]:
    """Return a finding for each consumer that lacks a majority of its replicas, by its account, stream and name."""
    label_of = cache(partial(peer_label, cluster))
    # cached, because thousands of consumers can be on the same nodes
    start = cache(partial(bring_up, cluster))
    findings = {}
    for consumer, absent_peers in DataPlacement(cluster).offline_consumers.items():
        stream = consumer.stream
        nodes = tuple(sorted(map(label_of, absent_peers)))
        if len(consumer.peers) == 1:
            replicas = "its only replica is"
        else:
            replicas = f"{len(nodes)} of its {len(consumer.peers)} replicas {verb(len(nodes), 'is', 'are')}"
        findings[stream.account, stream.name, consumer.name] = node_finding(
            title=f"Consumer {consumer.name} of stream {stream.name} is offline: {replicas} on {listing(nodes)}",
            detail="Its clients receive no messages. Do not create it again: it would forget what they have processed.",
            subject=Subject("consumer", f"{stream.name} > {consumer.name}", stream.account),
            evidence=(EvidenceEntry(node, "log of the meta group", "a running replica", "absent") for node in nodes),
            remedies=start(nodes),
        )
    return findings


def _label_of_follower(cluster: Cluster, name_or_id: str) -> str:
    """Return what findings call a follower, which its leader reports by its server name or else by its peer ID."""
    peer = peer_id(name_or_id) if server_name_of(cluster, peer_id(name_or_id)) else name_or_id
    return peer_label(cluster, peer)


def _report_leaderless(
    cluster: Cluster, leaderless_consumers: list[dict[str, Consumer]], settling_seconds: int
) -> Iterator[Finding | Gap]:
    """Yield a finding for each consumer that has no leader. Each consumer is given as its reports, by node.

    If a server has started within ``settling_seconds``, an election may still be under way. Yield gaps instead then.
    """
    if not leaderless_consumers:
        return
    election_gaps = tuple(gaps_during_elections(cluster, settling_seconds))
    if election_gaps:
        yield from election_gaps
        return
    for reports_by_node in leaderless_consumers:
        first_report = next(iter(reports_by_node.values()))
        yield _unhealthy_finding(cluster, first_report, tuple(sorted(reports_by_node)), "has no leader", "no leader")


def _should_deliver(consumer: Consumer) -> bool:
    """Tell whether a client and messages are waiting, and no limit, pause or condition holds the messages back."""
    has_demand = consumer.has_client and bool(consumer.waiting)
    is_below_limit = not consumer.limit or consumer.unacknowledged < consumer.limit
    return has_demand and is_below_limit and not consumer.is_paused and not consumer.has_conditions


def _unhealthy_finding(
    cluster: Cluster, consumer: Consumer, nodes: tuple[str, ...], fault: str, actual: str
) -> Finding:
    """Return the finding on an unhealthy consumer. ``fault`` completes the title, and ``actual`` is the evidence.

    A consumer with a leader is asked to elect a new one. That is automatic only if a follower is reachable.
    """
    credentials = f"with credentials of account {account_text(cluster, consumer.account)}"
    # the nats command would take such a name for an option or for a file of arguments
    is_name_safe = not consumer.stream.startswith(("-", "@"))
    if consumer.leader and is_name_safe:
        step_down = nats("consumer", "cluster", "step-down", consumer.stream, name=consumer.name)
        remedy = Remedy(f"Make the consumer elect a new leader, {credentials}", (step_down,))
        # ``unheard`` are the followers with which the leader has had no recent contact
        has_reachable_follower = len(consumer.followers) > len(consumer.unheard)
        if has_reachable_follower:
            # this lets `fix` send the request itself
            remedy = with_request(remedy, "step-down-consumer", consumer)
    else:
        remedy = Remedy(f"Check whether the consumer has a leader now, {credentials}", (consumer_info(consumer),))
    return node_finding(
        title=f"Consumer {consumer.name} of stream {consumer.stream} {fault}",
        detail=_waiting_sentence(consumer),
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
    restarted_nodes = {node.name for node in cluster.nodes if is_young(cluster, node.name, _RECONNECT_SECONDS)}
    unused_by_stream = _unused_consumers(cluster, restarted_nodes, idle_seconds)

    is_count_partial = bool(gaps or restarted_nodes)
    for (account, stream), unused in sorted(unused_by_stream.items()):
        persistent_count = sum(_is_persistent(consumer) for _, consumer in unused)
        # each new leader restarts the timer that removes an ephemeral consumer, so very many of them count too
        if persistent_count > most or len(unused) > _EPHEMERAL_FACTOR * most:
            yield _abandoned_finding(cluster, account, stream, unused, is_count_partial=is_count_partial)


def _unused_consumers(
    cluster: Cluster, restarted_nodes: set[str], idle_seconds: float
) -> dict[tuple[str, str], list[tuple[str, Consumer]]]:
    """Return the consumers that have no client and were idle for ``idle_seconds``, by account and stream.

    Each consumer comes with the node that leads it. Consumers on the ``restarted_nodes`` are left out, because their
    clients may not have reconnected yet.
    """
    unused_by_stream: dict[tuple[str, str], list[tuple[str, Consumer]]] = {}
    for node, consumer in led_consumers(cluster):
        if consumer.has_client or node in restarted_nodes:
            continue
        if reported_at(cluster, node) - consumer.active_at >= idle_seconds:
            unused_by_stream.setdefault((consumer.account, consumer.stream), []).append((node, consumer))
    return unused_by_stream


def _is_persistent(consumer: Consumer) -> bool:
    """Tell whether the server keeps an unused consumer. An older bundle does not show that, so there all count."""
    return consumer.is_durable or consumer.is_kept or consumer.delivery is None


def _abandoned_finding(
    cluster: Cluster, account: str, stream: str, unused: list[tuple[str, Consumer]], *, is_count_partial: bool
) -> Finding:
    """Return the finding on the ``unused`` consumers of a stream, each given with the node that leads it."""
    at_least = "at least " if is_count_partial else ""
    return node_finding(
        title=f"Stream {stream} has {at_least}{len(unused):,} consumers that no client uses",
        detail="They use memory and can slow down the cluster.",
        subject=Subject("stream", stream, account),
        nodes=sorted({node for node, _ in unused}),
        evidence=(
            EvidenceEntry(node, "JSZ", "a client that waits for messages", f"none for consumer {consumer.name}")
            for node, consumer in unused[:_MAX_NAMED_CONSUMERS]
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
    earlier_by_consumer = earlier_deliveries(cluster)
    for node, consumer in led_consumers(cluster):
        # Sign 1: it has recently repeated many messages since its last acknowledged position.
        idle = reported_at(cluster, node) - consumer.active_at
        repeats_unacknowledged = consumer.repeated >= least_repeated and idle <= recent_seconds

        # Sign 2: most of its deliveries are repetitions. Both numbers count from the earlier sample, or without one
        # from the creation of the consumer.
        earlier = earlier_by_consumer.get(consumer_key(consumer))
        delivery_count, new_messages = progress(consumer.delivery, earlier)
        repetitions = delivery_count - new_messages
        mostly_repeats = repetitions >= max(least_repeated, new_messages)

        if repeats_unacknowledged:
            detail = (
                "The server delivers the same messages again, and has recorded no acknowledgement of "
                f"{plural(consumer.unacknowledged, 'message')} after position {consumer.acknowledged}."
            )
            yield _redelivery_finding(cluster, node, consumer, consumer.repeated, detail)
        elif mostly_repeats and earlier is not None:
            detail = (
                f"It made {delivery_count:,} deliveries for at most {plural(new_messages, 'new message')} in "
                f"{seconds_between(cluster):.0f} s. The server records no acknowledgement within ack_wait."
            )
            yield _redelivery_finding(cluster, node, consumer, repetitions, detail)
        elif mostly_repeats and is_active(cluster, consumer) and isinstance(cluster.earlier, Missing):
            # the repetitions may be old, so only a second sample can show that they continue
            yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=f"consumer {consumer.name} repeats its deliveries"))


def _redelivery_finding(cluster: Cluster, node: str, consumer: Consumer, count: int, detail: str) -> Finding:
    """Return the finding that a consumer, led by ``node``, has repeated ``count`` deliveries."""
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
    """Return the values of a consumer that change with any delivery or acknowledgement."""
    return consumer.acknowledged, consumer.unacknowledged, consumer.active_at
