"""Every message is accounted for: it waits for a consumer, is in flight, or is acknowledged."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from symphony_doctor.api import (
    Claim,
    ClaimKind,
    Cluster,
    Delivery,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Nats,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Stream,
    StreamState,
    check,
    plural,
    size_words,
)
from symphony_doctor.internal_api import (
    by_key,
    edit_stream,
    node_finding,
    reported_at,
    retention,
    selects_all,
    server_versions,
    stored_subjects,
    timing,
)

from ..common.causes import AT_RISK, UNUSABLE, of_same_subject
from ..common.consumers import (
    Reader,
    consumer_info,
    consumer_key,
    consumer_subject,
    deliveries,
    delivery_gaps,
    earlier_deliveries,
    is_active,
    progress,
    reported_consumers,
)
from ..common.ongoing_complaints import duration
from ..common.origins import Links
from ..common.samples import earlier_sample
from ..common.streams import subject_of
from ..common.wording import by_server_name, listing, login, verb
from ..remedies.commands import show
from ..remedies.redelivery import deliver_again
from ..remedies.requests import with_request

_CAUSES = (*UNUSABLE, *AT_RISK)


_LEAST_EXPECTED = 10
"""Removed messages that a consumer with a filter probably selected, from which on it is reported."""


@check(
    "CO005",
    name="messages-stuck",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    explained_by=(*_CAUSES, *of_same_subject("JS016")),
    must_last=True,
    affects_requests=RequestEffect.CERTAIN,
)
def messages_stuck(cluster: Cluster, *, unread_seconds: float = 600.0) -> Iterator[Finding | Gap]:
    """A stream has messages that no consumer will deliver.

    What it means: these messages are never processed. A consumer gave them up after max_deliver attempts, no consumer
    selects their subject, or a consumer has passed them and they were not removed. They fill a work queue until it
    refuses new messages.

    How it is seen: a consumer with max_deliver has more redelivered messages than unacknowledged ones (JSZ). Or a work
    queue or interest stream has more messages than its consumers have waiting and in flight. A work queue without any
    consumer is reported when its first message is older than unread_seconds.

    What else it could be: a client that gives up invalid messages on purpose, or a worker that was not started yet.

    By hand: correct the client, then deliver the messages again. Raising max_deliver does not deliver them.

    Verify: `nats consumer report STREAM` shows the messages as unprocessed, and then no longer.
    """
    gaps = tuple(delivery_gaps(cluster))
    yield from gaps
    readers = _by_stream(cluster)
    before = _by_stream(earlier_sample(cluster))
    for key, own in readers.items():
        stream = own[0].stream
        state = own[0].state
        # the hidden consumers of mirrors, and consumers without a leader, count too
        is_complete = not gaps and len(own) >= state.consumers
        stuck = _stuck(own, before.get(key, ()), reported_at(cluster)) if is_complete else 0
        if giving_up := [each for each in own if _given_up(each) or (stuck and _hides_given_up(each))]:
            yield _given_up_finding(cluster, giving_up, stuck)
        elif stuck and _selects_part(own):
            yield _unselected(cluster, stream, state, own, stuck)
        elif stuck and all(each.delivery.sequence <= _end(each) for each in own):  # else CO006 has the cause
            yield _passed(cluster, own, stuck)
    for stream, state in _unread(cluster, "workqueue") if not gaps else ():
        if state.messages and 0 < state.first_at < cluster.observed_at - unread_seconds:
            yield _unselected(cluster, stream, state, (), state.messages)


def _unread(cluster: Cluster, policy: str) -> Iterator[tuple[Stream, StreamState]]:
    """Yield the streams with a retention policy that neither a consumer nor another stream reads."""
    found = [
        (each, state)
        for each in cluster.streams
        # buckets, and the server's own streams for MQTT
        if not each.name.startswith(("KV_", "OBJ_", "$"))
        and (state := retention.led_state(each)) is not None
        and not state.consumers
        and retention.setting(each.config, "retention") == policy
    ]
    if found:
        # a replica counts only its own consumers, and not those of mirrors
        read = {(each.account, each.stream) for _, each in reported_consumers(cluster)}
        copied = {name for each in cluster.streams for name in (each.config.mirror, *each.config.sources)}
        yield from (
            each for each in found if (each[0].account, each[0].name) not in read and each[0].name not in copied
        )


def _by_stream(cluster: Cluster) -> dict[tuple[str, str], list[Reader]]:
    found: dict[tuple[str, str], dict[str, Reader]] = {}
    for each in deliveries(cluster):
        # during an election, two servers can report a consumer
        found.setdefault((each.stream.account, each.stream.name), {})[each.consumer.name] = each
    return {key: [own[name] for name in sorted(own)] for key, own in found.items()}


def _given_up(reader: Reader) -> int:
    """Return the least number of messages in the stream that used up max_deliver."""
    delivery = reader.delivery
    state = reader.state
    passed = min(state.messages, delivery.sequence - state.first_sequence + 1)
    return max(0, min(delivery.redelivered - reader.consumer.unacknowledged, passed)) if delivery.max_deliver else 0


def _hides_given_up(reader: Reader) -> bool:
    """Tell whether a consumer may have given up messages: with one attempt, the server does not count them."""
    return reader.delivery.max_deliver == 1 and reader.delivery.sequence >= reader.state.first_sequence


def _stuck(readers: Sequence[Reader], before: Sequence[Reader], now: float) -> int:
    """Return the least number of messages of a work queue or interest stream that no consumer has to deliver.

    The stream and its consumers are not read at the same instant, so their numbers alone prove nothing on a busy
    stream. Its first message does, if it stays although no consumer is waiting for it.
    """
    state = readers[0].state
    # schedules stay in a stream by design
    if (
        not state.messages
        or not retention.removes_acknowledged(state.config)
        or retention.setting(state.config, "allow_msg_schedules")
    ):
        return 0
    surplus = state.messages - sum(each.consumer.waiting + each.consumer.unacknowledged for each in readers)
    first = state.first_sequence
    if all(first <= each.state.last_sequence and _is_past(each, first) for each in (*readers, *before)):
        return max(1, surplus)
    is_quiet = now - max(state.last_at, *(each.consumer.active_at for each in readers)) > timing.REPLICATION
    contents = {(each.state.messages, each.state.last_sequence) for each in (*readers, *before)}
    return max(0, surplus) if is_quiet and len(contents) == 1 else 0


def _end(reader: Reader) -> int:
    """Return the stream's last sequence. A busy consumer is ahead of a state that was read before its own."""
    return max(reader.state.last_sequence, reader.delivery.stream_end)


def _is_past(reader: Reader, sequence: int) -> bool:
    """Tell whether a message is certainly neither waiting for a consumer nor in flight."""
    consumer = reader.consumer
    is_delivered = not consumer.waiting or reader.delivery.sequence >= sequence
    return consumer.acknowledged >= sequence or (is_delivered and not consumer.unacknowledged)


def _selects_part(readers: Sequence[Reader]) -> bool:
    """Tell whether the filters of all consumers together may leave out a subject of their stream."""
    filters = [one for each in readers for one in each.delivery.filters or (">",)]
    return not selects_all(filters, stored_subjects(readers[0].stream.config))


def _finding(
    cluster: Cluster,
    stream: Stream,
    state: StreamState,
    readers: Sequence[Reader],
    title: str,
    words: str,
    *remedies: Remedy,
) -> Finding:
    """Return a finding on a whole stream. ``words`` is the cause, as a sentence."""
    leader = by_server_name(cluster).get(state.leader)
    nodes = tuple(sorted({each.node for each in readers})) or ((leader.name,) if leader else ())
    is_blocked = retention.refuses_when_full(stream.config) and retention.reached_limit(state) is not None
    refusal = Claim(ClaimKind.WRITE_FAILS, accounts=(stream.account,), streams=((stream.account, stream.name),))
    return node_finding(
        title=title,
        detail=words + (" The stream is full and refuses new messages." if is_blocked else ""),
        subject=subject_of(stream),
        nodes=nodes,
        evidence=tuple(
            EvidenceEntry(
                each.node,
                f"JSZ, consumer {each.consumer.name}",
                "each message is waiting, in flight or acknowledged",
                f"{each.consumer.waiting:,} waiting, {each.consumer.unacknowledged:,} in flight, "
                f"{each.delivery.redelivered:,} redelivered; the stream has {state.messages:,}",
            )
            for each in readers[:20]
        )
        or tuple(EvidenceEntry(node, "JSZ", "a consumer", "none") for node in nodes),
        remedies=remedies,
        severity=Severity.ERROR if is_blocked else None,
        claims=(refusal,) if is_blocked else (),
    )


def _given_up_finding(cluster: Cluster, readers: Sequence[Reader], stuck: int) -> Finding:
    worst = max(readers, key=_given_up)
    stream = worst.stream
    count = _given_up(worst) or stuck
    others = [each.consumer.name for each in readers if each is not worst]
    words = (
        f"The server recorded no acknowledgement of {verb(count, 'it', 'them')} in "
        f"{plural(worst.delivery.max_deliver, 'attempt')} (max_deliver). The stream still has "
        f"{verb(count, 'it', 'them')}, but there is no further delivery."
    ) + (f" The same applies to {listing(others)}." if others else "")
    title = f"Consumer {worst.consumer.name} gave up {plural(count, 'message')} of stream {stream.name}"
    remedies = deliver_again(cluster, worst, "Find the cause, or the consumer gives them up again")
    return _finding(cluster, stream, worst.state, readers, title, words, *remedies)


def _unselected(cluster: Cluster, stream: Stream, state: StreamState, readers: Sequence[Reader], count: int) -> Finding:
    filters = [one for each in readers for one in each.delivery.filters]
    words = f"Its consumers select only {listing(filters)}." if readers else "The work queue has no consumer."
    title = f"Stream {stream.name} has {plural(count, 'message')} that no consumer selects"
    remedy = Remedy(
        "List the subjects of the messages",
        (show("stream", "subjects", name=stream.name),),
        preconditions=(login(cluster, stream.account),),
        follow_ups=("Start the client that processes them, or create a consumer with these subjects as its filter",),
    )
    if any(each.delivery.sequence >= state.first_sequence for each in readers):
        words += " A filter that is added later does not select the messages that its consumer has passed: create"
        words += " that consumer again."
    purge = Remedy(
        "Purge only these subjects (`nats stream purge --subject`)",
        (),
        Risk.DESTRUCTIVE,
        is_alternative=True,
        condition="their consumer was removed on purpose",
    )
    return _finding(
        cluster, stream, state, readers, title, f"{words} No client receives these messages.", remedy, purge
    )


def _is_leaving_2_10(cluster: Cluster) -> bool:
    """Tell whether only some servers run 2.10. Each of these removes messages alone; newer ones await a proposal."""
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    are_old = [version in server_versions.UNPROPOSED_REMOVALS for version in versions]
    return any(are_old) and not all(are_old)


def _passed(cluster: Cluster, readers: Sequence[Reader], count: int) -> Finding:
    stream = readers[0].stream
    state = readers[0].state
    words = (
        "They are neither waiting nor in flight. Either they were acknowledged and not removed, or a consumer skipped "
        f"them. The stream begins at sequence {state.first_sequence}."
    )
    furthest = max(readers, key=lambda each: each.delivery.sequence)
    title = f"Stream {stream.name} keeps {plural(count, 'message')} that its consumers have passed"
    if _is_leaving_2_10(cluster):
        words = "While a consumer's leader runs NATS 2.10, newer servers do not remove acknowledged messages."
        remedy = Remedy(
            "Complete the upgrade",
            (),
            preconditions=("Do not create the consumer again: it would repeat finished work",),
        )
        return _finding(cluster, stream, state, readers, title, words, remedy)
    remedies = deliver_again(cluster, furthest, "Make sure that the client can process a message twice")
    return _finding(cluster, stream, state, readers, title, words, *remedies)


@check(
    "CO006",
    name="consumer-ahead",
    severity=Severity.ERROR,
    needs=(Kind.JETSTREAM,),
    explained_by=_CAUSES,
    must_last=True,
    affects_requests=RequestEffect.CERTAIN,
)
def consumer_ahead(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A consumer is ahead of its stream, so it skips new messages.

    What it means: the consumer delivers nothing until the stream reaches its position, and never delivers the messages
    before that. The stream lost its last messages, or was restored or created again, and the position was kept.

    How it is seen: the last stream sequence that the consumer delivered is greater than the last sequence that the
    stream has some seconds later (JSZ).

    What else it could be: a consumer with a start sequence in the future, on purpose.

    By hand: reset the consumer, or create it again. If its client stores a start sequence, correct that too.

    Verify: `nats consumer info STREAM CONSUMER` shows a last delivered stream sequence that the stream has.
    """
    yield from delivery_gaps(cluster)
    earlier = deliveries(earlier_sample(cluster))
    before = {consumer_key(each.consumer): each.delivery.sequence for each in earlier}
    for each in deliveries(cluster):
        consumer = each.consumer
        position = each.delivery.sequence
        last = _end(each)
        if min(position, before.get(consumer_key(consumer), position)) <= last:
            continue
        yield node_finding(
            title=f"Consumer {consumer.name} is ahead of stream {consumer.stream} "
            f"by {plural(position - last, 'message')}",
            detail=f"It is at sequence {position}, and the stream ends at {last}. It will skip the next "
            f"{plural(position - last, 'message')}, and may have skipped some already.",
            subject=consumer_subject(consumer),
            evidence=EvidenceEntry(each.node, "JSZ", f"a delivered sequence of at most {last}", str(position)),
            remedies=deliver_again(cluster, each),
        )


@check(
    "CO007",
    name="messages-removed-unread",
    severity=Severity.WARNING,
    needs=(Kind.JETSTREAM,),
    explained_by=_CAUSES,
    must_last=True,
    affects_requests=RequestEffect.CERTAIN,
)
def messages_removed_unread(cluster: Cluster, *, recent_seconds: float = 60.0) -> Iterator[Finding | Gap]:
    """A stream removed messages before a consumer delivered them.

    What it means: the client never gets these messages, and gets no error. It is stopped or too slow for the stream's
    max_msgs, max_bytes or max_age. Or a stream with interest retention has no consumer, and keeps nothing.

    How it is seen: the stream's first sequence is beyond the next one of a durable consumer, and the stream is older
    than max_age or full (JSZ). A consumer with a filter is reported if its share of the remaining messages suggests a
    loss. A slow consumer without a filter is reported if it passes more sequences than it delivers between two
    samples. Streams that replace older values of a subject, such as buckets, are not reported. An interest stream is
    reported if it got a message within recent_seconds.

    What else it could be: a client that needs only recent messages, or a consumer that is no longer used.

    By hand: start the client or add workers, and raise the limit. Delete the consumer if no client needs it.

    Verify: `nats consumer info STREAM CONSUMER` shows a last delivered stream sequence that the stream has.
    """
    gaps = tuple(delivery_gaps(cluster))
    yield from gaps
    for stream, state in _unread(cluster, "interest") if not gaps else ():
        is_written = state.last_sequence > 0 and cluster.observed_at - state.last_at < recent_seconds
        if is_written and not state.messages and not retention.setting(stream.config, "republish.dest"):
            yield _discarding(cluster, stream, state)
    links = Links(cluster)
    mirrors = cache(lambda: by_key((subject_of(each.origin), each.stream) for each in links if each.is_mirror))
    earlier = earlier_deliveries(cluster)
    for each in deliveries(cluster):
        state = each.state
        removed = state.first_sequence - 1 - each.delivery.sequence
        skipped = _skipped(cluster, each, earlier.get(consumer_key(each.consumer)))
        key = _removing_limit(state) if max(removed, skipped) > 0 and each.consumer.is_durable else None
        if key is None or (key == "max_age" and not _has_aged(state, reported_at(cluster))):
            continue
        is_exact = selects_all(each.delivery.filters, links.subjects(each.stream))
        # a filter passes sequences by design
        skipped = skipped if is_exact else 0
        if not is_exact and removed * each.consumer.waiting < _LEAST_EXPECTED * max(1, state.messages):
            continue
        copies = mirrors().get(subject_of(each.stream), ())
        yield _removed(cluster, each, key, copies, skipped, is_exact=is_exact and not (skipped and not earlier))


def _skipped(cluster: Cluster, reader: Reader, before: Delivery | None) -> int:
    """Return the sequences that a consumer far behind has passed without a delivery, since the earlier sample.

    With one sample, it counts from sequence 1, although the consumer may have begun later.
    """
    state = reader.state
    is_behind = 2 * reader.consumer.waiting > state.messages
    is_new = before is None and isinstance(cluster.earlier, Seen)
    may_pass = state.deleted or reader.delivery.policy == "last_per_subject"
    if not is_behind or is_new or may_pass or not is_active(cluster, reader.consumer):
        return 0
    delivered, passed = progress(reader.delivery, before)
    return max(0, passed - delivered)


def _discarding(cluster: Cluster, stream: Stream, state: StreamState) -> Finding:
    words = (
        "It has interest retention, so it acknowledges each message and removes it at once. It has discarded "
        f"up to {plural(state.last_sequence, 'message')}."
    )
    title = f"Stream {stream.name} discards all new messages, because it has no consumer"
    remedy = Remedy(
        "Start the client that reads the stream, with a durable consumer without inactive_threshold",
        (show("stream", "info", name=stream.name),),
        preconditions=(login(cluster, stream.account),),
    )
    return _finding(cluster, stream, state, (), title, words, remedy)


def _removing_limit(state: StreamState) -> str | None:
    """Return the limit that removes the first messages of a stream; ``None`` if newer messages replace them."""
    config = state.config
    if config.name.startswith(("KV_", "OBJ_")) or retention.setting(config, "max_msgs_per_subject").isdecimal():
        return None
    reached = None if retention.refuses_when_full(config) else retention.reached_limit(state)
    return reached or ("max_age" if retention.setting(config, "max_age") else None)


def _has_aged(state: StreamState, now: float) -> bool:
    """Tell whether the times of a stream point to max_age. Clients, schedules and TTLs remove messages too."""
    age = retention.limit(state.config, "max_age") / timing.NANOSECONDS
    if state.messages and any(retention.setting(state.config, it) for it in ("allow_msg_schedules", "allow_msg_ttl")):
        return now - state.first_at >= age / 2 and now - state.created_at >= age
    return now - (state.created_at if state.messages else state.last_at) >= age


def _removed(
    cluster: Cluster, reader: Reader, key: str, mirrors: Sequence[Stream], skipped: int, *, is_exact: bool
) -> Finding:
    consumer = reader.consumer
    stream = reader.stream
    first = reader.delivery.sequence + 1
    last = reader.state.first_sequence - 1
    value = int(retention.limit(stream.config, key))
    shown = {"max_age": duration(value / timing.NANOSECONDS), "max_bytes": size_words(value)}.get(key, f"{value:,}")
    user = (login(cluster, stream.account),)
    double = Remedy(
        f"Double {key}, so that the waiting messages stay",
        (_doubled(stream, key, value),),
        preconditions=user,
        follow_ups=("Start the client, or add workers",),
    )
    kept = [each for each in mirrors if each.state and each.state.messages and each.state.first_sequence <= last]
    count = max(0, last - first + 1) + skipped
    bound = "up to " if not is_exact else "at least " if skipped else ""
    what = "keeps removing messages that are waiting" if skipped else f"removed the sequences {first} to {last}"
    return node_finding(
        title=f"Stream {stream.name} removed {bound}{plural(count, 'message')} "
        f"before consumer {consumer.name} delivered {verb(count, 'it', 'them')}",
        detail=f"Its limit {key} of {shown} {what}, so the client will not get them. "
        f"{plural(consumer.waiting, 'message')} {verb(consumer.waiting, 'is', 'are')} still waiting.",
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(reader.node, "JSZ", "a delivery for each sequence", f"{skipped:,} passed without one")
        if skipped
        else EvidenceEntry(reader.node, "JSZ", f"a first sequence of at most {first}", str(last + 1)),
        remedies=(
            with_request(double, "update", stream, **{key: 2 * value}),
            *(
                Remedy(
                    f"Read the removed messages from mirror {each.name}, which still has some or all of them",
                    (show("stream", "info", name=each.name),),
                    preconditions=(login(cluster, each.account),),
                )
                for each in kept[:1]
            ),
            Remedy("Check whether a client still uses the consumer", (consumer_info(consumer),), preconditions=user),
        ),
    )


def _doubled(stream: Stream, key: str, value: int) -> Nats:
    if key == "max_age":
        return edit_stream(stream.name, stream.config, "--max-age", f"{-(-2 * value // timing.NANOSECONDS)}s")
    return edit_stream(stream.name, stream.config, f"--{key.replace('_', '-')}", 2 * value)
