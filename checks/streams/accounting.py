"""Every message is accounted for: it waits for a consumer, is in flight, or is acknowledged."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import chain
from typing import NamedTuple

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
    Mapping,
    Nats,
    Remedy,
    RequestEffect,
    Risk,
    Seen,
    Severity,
    Stream,
    StreamState,
    Subject,
    check,
    format_size,
    plural,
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
    ConsumerReading,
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
from ..common.origins import OriginLinks
from ..common.samples import earlier_sample
from ..common.streams import subject_of
from ..common.wording import by_server_name, listing, login, verb
from ..remedies.commands import show
from ..remedies.redelivery import deliver_again
from ..remedies.requests import with_request

_CAUSES = (*UNUSABLE, *AT_RISK)


_MIN_PROBABLE_LOSS = 10
"""A consumer with a filter is reported once it has probably selected this many of the removed messages."""

_MAX_NAMED_CONSUMERS = 20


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
    readers_by_stream = _readers_by_stream(cluster)  # a reader is a consumer with its stream and its position
    earlier_readers = _readers_by_stream(earlier_sample(cluster))
    for key, readers in readers_by_stream.items():
        # the stream also counts the hidden consumers of mirrors, and consumers without a leader
        are_all_consumers_known = not gaps and len(readers) >= readers[0].state.consumers
        stuck_count = 0  # the stored messages that are neither waiting nor in flight for any consumer
        if are_all_consumers_known:
            stuck_count = _count_stuck(readers, earlier_readers.get(key, ()), reported_at(cluster))
        yield from _explain_undelivered(cluster, readers, stuck_count)

    # with gaps, a stream that seems to have no consumer may have one on a server that did not report
    if not gaps:
        yield from _check_unread_work_queues(cluster, unread_seconds)


def _explain_undelivered(cluster: Cluster, readers: Sequence[ConsumerReading], stuck_count: int) -> Iterator[Finding]:
    """Yield at most one finding that says why the consumers of a stream, ``readers``, leave messages undelivered.

    ``stuck_count`` is the number of stored messages that are neither waiting nor in flight for any consumer.
    """
    giving_up = [reader for reader in readers if _gives_up_messages(reader, stuck_count)]
    if giving_up:
        yield _given_up_finding(cluster, giving_up, stuck_count)
    elif not stuck_count:
        return
    elif _may_leave_out_subject(readers):
        yield _unselected_finding(cluster, readers[0].stream, readers[0].state, readers, stuck_count)
    elif any(reader.delivery.sequence > _stream_end(reader) for reader in readers):
        return  # the cause is a consumer that is ahead of its stream, which CO006 reports
    else:
        yield _passed_finding(cluster, readers, stuck_count)


def _gives_up_messages(reader: ConsumerReading, stuck_count: int) -> bool:
    """Tell whether a consumer has stopped delivering messages because they reached max_deliver.

    With max_deliver 1, the server does not count such messages. The only sign is then that the stream has stuck ones.
    """
    return bool(_count_given_up(reader) or (stuck_count and _may_hide_given_up(reader)))


def _check_unread_work_queues(cluster: Cluster, unread_seconds: float) -> Iterator[Finding]:
    """Report each work queue that has no consumer, and whose first message is older than ``unread_seconds``."""
    for stream, state in _streams_without_reader(cluster, "workqueue"):
        if state.messages and 0 < state.first_at < cluster.observed_at - unread_seconds:
            yield _unselected_finding(cluster, stream, state, (), state.messages)


def _streams_without_reader(cluster: Cluster, policy: str) -> Iterator[tuple[Stream, StreamState]]:
    """Yield each stream with this retention policy that no consumer, mirror or source reads, with its state."""
    candidates = list(_streams_whose_leader_has_no_consumer(cluster, policy))
    if not candidates:
        return

    # the leader counts only the consumers on its own server, and not those of mirrors
    with_consumer = {(consumer.account, consumer.stream) for _, consumer in reported_consumers(cluster)}
    origin_names: set[str | None] = set()
    for stream in cluster.streams:
        origin_names.update((stream.config.mirror, *stream.config.sources))
    for stream, state in candidates:
        if (stream.account, stream.name) not in with_consumer and stream.name not in origin_names:
            yield stream, state


def _streams_whose_leader_has_no_consumer(cluster: Cluster, policy: str) -> Iterator[tuple[Stream, StreamState]]:
    """Yield each stream with this retention policy whose leader reports no consumer, with the leader's state."""
    for stream in cluster.streams:
        if stream.name.startswith(("KV_", "OBJ_", "$")):
            continue  # buckets, and the server's own streams for MQTT
        state = retention.led_state(stream)
        if state is not None and not state.consumers and retention.setting(stream.config, "retention") == policy:
            yield stream, state


def _readers_by_stream(cluster: Cluster) -> dict[tuple[str, str], list[ConsumerReading]]:
    """Return the consumers of each stream, sorted by name. The key is the account and the name of the stream."""
    by_stream: dict[tuple[str, str], dict[str, ConsumerReading]] = {}
    for reader in deliveries(cluster):
        # during an election, two servers can report the same consumer
        by_name = by_stream.setdefault((reader.stream.account, reader.stream.name), {})
        by_name[reader.consumer.name] = reader
    return {
        key: sorted(by_name.values(), key=lambda reader: reader.consumer.name) for key, by_name in by_stream.items()
    }


def _count_given_up(reader: ConsumerReading) -> int:
    """Return the least number of messages in the stream that a consumer gave up after max_deliver attempts."""
    delivery = reader.delivery
    if not delivery.max_deliver:
        return 0
    state = reader.state
    passed_and_still_stored = min(state.messages, delivery.sequence - state.first_sequence + 1)
    redelivered_and_not_in_flight = delivery.redelivered - reader.consumer.unacknowledged
    return max(0, min(redelivered_and_not_in_flight, passed_and_still_stored))


def _may_hide_given_up(reader: ConsumerReading) -> bool:
    """Tell whether a consumer may have given up messages: with one attempt, the server does not count them."""
    return reader.delivery.max_deliver == 1 and reader.delivery.sequence >= reader.state.first_sequence


def _count_stuck(readers: Sequence[ConsumerReading], earlier_readers: Sequence[ConsumerReading], now: float) -> int:
    """Return how many messages of a work queue or interest stream, at least, no consumer is going to deliver.

    ``readers`` are all consumers of the stream, and ``earlier_readers`` are the same in the earlier sample. If the
    stream stores 10 messages and its consumers have 7 waiting or unacknowledged, 3 are stuck. But the stream and its
    consumers are not read at the same instant. So this surplus counts only if the stream is quiet, or if its first
    message is evidently stuck.
    """
    state = readers[0].state
    if not state.messages or not retention.removes_acknowledged(state.config):
        return 0
    if retention.setting(state.config, "allow_msg_schedules"):
        return 0  # schedules stay in a stream by design
    to_deliver = sum(reader.consumer.waiting + reader.consumer.unacknowledged for reader in readers)
    surplus = state.messages - to_deliver
    if _have_all_passed((*readers, *earlier_readers), state.first_sequence):
        return max(1, surplus)  # the first message is still stored, although no consumer needs it
    return max(0, surplus) if _is_quiet(readers, earlier_readers, now) else 0


def _have_all_passed(readers: Sequence[ConsumerReading], sequence: int) -> bool:
    """Tell whether, for each of the ``readers``, the stream had reached a sequence and the consumer was past it."""
    return all(sequence <= reader.state.last_sequence and _is_past(reader, sequence) for reader in readers)


def _is_quiet(readers: Sequence[ConsumerReading], earlier_readers: Sequence[ConsumerReading], now: float) -> bool:
    """Tell whether a stream has the same content in both samples, and neither it nor a consumer was active just now."""
    last_activity = max(readers[0].state.last_at, *(reader.consumer.active_at for reader in readers))
    contents = {(reader.state.messages, reader.state.last_sequence) for reader in (*readers, *earlier_readers)}
    return now - last_activity > timing.REPLICATION and len(contents) == 1


def _stream_end(reader: ConsumerReading) -> int:
    """Return the stream's last sequence. A busy consumer is ahead of a state that was read before its own."""
    return max(reader.state.last_sequence, reader.delivery.stream_end)


def _is_past(reader: ConsumerReading, sequence: int) -> bool:
    """Tell whether a message is certainly neither waiting for a consumer nor in flight."""
    consumer = reader.consumer
    is_delivered = not consumer.waiting or reader.delivery.sequence >= sequence
    return consumer.acknowledged >= sequence or (is_delivered and not consumer.unacknowledged)


def _may_leave_out_subject(readers: Sequence[ConsumerReading]) -> bool:
    """Tell whether the filters of all consumers together may leave out a subject of their stream."""
    filters: list[str] = []
    for reader in readers:
        filters += reader.delivery.filters or (">",)  # a consumer without a filter selects everything
    return not selects_all(filters, stored_subjects(readers[0].stream.config))


def _stream_finding(
    cluster: Cluster,
    stream: Stream,
    state: StreamState,
    readers: Sequence[ConsumerReading],
    title: str,
    detail: str,
    *remedies: Remedy,
) -> Finding:
    """Return a finding on undelivered messages of a stream, with the numbers of its consumers as evidence.

    It is placed on the nodes that lead these consumers; without any, on the stream's leader. It is an error if the
    stream is full and refuses new messages.
    """
    if readers:
        nodes = sorted({reader.node for reader in readers})
        evidence = [_consumer_evidence(reader, state) for reader in readers[:_MAX_NAMED_CONSUMERS]]
    else:
        leader = by_server_name(cluster).get(state.leader)
        nodes = [leader.name] if leader else []
        evidence = [EvidenceEntry(node, "JSZ", "a consumer", "none") for node in nodes]

    claims: tuple[Claim, ...] = ()
    refuses_writes = retention.refuses_when_full(stream.config) and retention.reached_limit(state) is not None
    if refuses_writes:
        detail += " The stream is full and refuses new messages."
        claims = (Claim(ClaimKind.WRITE_FAILS, accounts=(stream.account,), streams=((stream.account, stream.name),)),)
    return node_finding(
        title=title,
        detail=detail,
        subject=subject_of(stream),
        nodes=nodes,
        evidence=evidence,
        remedies=remedies,
        severity=Severity.ERROR if refuses_writes else None,
        claims=claims,
    )


def _consumer_evidence(reader: ConsumerReading, state: StreamState) -> EvidenceEntry:
    """Return the message counts of a consumer, next to that of its stream."""
    return EvidenceEntry(
        reader.node,
        f"JSZ, consumer {reader.consumer.name}",
        "each message is waiting, in flight or acknowledged",
        f"{reader.consumer.waiting:,} waiting, {reader.consumer.unacknowledged:,} in flight, "
        f"{reader.delivery.redelivered:,} redelivered; the stream has {state.messages:,}",
    )


def _given_up_finding(cluster: Cluster, readers: Sequence[ConsumerReading], stuck_count: int) -> Finding:
    """Return the finding that consumers gave up messages after max_deliver attempts. It names the one with the most.

    With only one attempt, the server does not count these messages. The stream's ``stuck_count`` is reported then.
    """
    worst = max(readers, key=_count_given_up)
    count = _count_given_up(worst) or stuck_count
    them = verb(count, "it", "them")
    detail = (
        f"The server recorded no acknowledgement of {them} in {plural(worst.delivery.max_deliver, 'attempt')} "
        f"(max_deliver). The stream still has {them}, but there is no further delivery."
    )
    other_names = [reader.consumer.name for reader in readers if reader is not worst]
    if other_names:
        detail += f" The same applies to {listing(other_names)}."
    title = f"Consumer {worst.consumer.name} gave up {plural(count, 'message')} of stream {worst.stream.name}"
    remedies = deliver_again(cluster, worst, "Find the cause, or the consumer gives them up again")
    return _stream_finding(cluster, worst.stream, worst.state, readers, title, detail, *remedies)


def _unselected_finding(
    cluster: Cluster, stream: Stream, state: StreamState, readers: Sequence[ConsumerReading], count: int
) -> Finding:
    """Return the finding that no consumer selects ``count`` messages of a stream. ``readers`` may be empty."""
    title = f"Stream {stream.name} has {plural(count, 'message')} that no consumer selects"
    filters = list(chain.from_iterable(reader.delivery.filters for reader in readers))
    detail = f"Its consumers select only {listing(filters)}." if readers else "The work queue has no consumer."
    has_passed_stored_message = any(reader.delivery.sequence >= state.first_sequence for reader in readers)
    if has_passed_stored_message:
        detail += " A filter that is added later does not select the messages that its consumer has passed: create"
        detail += " that consumer again."
    detail += " No client receives these messages."
    list_subjects = Remedy(
        "List the subjects of the messages",
        (show("stream", "subjects", name=stream.name),),
        preconditions=(login(cluster, stream.account),),
        follow_ups=("Start the client that processes them, or create a consumer with these subjects as its filter",),
    )
    purge = Remedy(
        "Purge only these subjects (`nats stream purge --subject`)",
        (),
        Risk.DESTRUCTIVE,
        is_alternative=True,
        condition="their consumer was removed on purpose",
    )
    return _stream_finding(cluster, stream, state, readers, title, detail, list_subjects, purge)


def _is_leaving_2_10(cluster: Cluster) -> bool:
    """Tell whether some servers run NATS 2.10, and others a newer version.

    With 2.10, each server removes acknowledged messages by itself. Newer servers wait for a Raft proposal to do so.
    """
    versions = [node.version.value for node in cluster.nodes if isinstance(node.version, Seen)]
    are_old = [version in server_versions.UNPROPOSED_REMOVALS for version in versions]
    return any(are_old) and not all(are_old)


def _passed_finding(cluster: Cluster, readers: Sequence[ConsumerReading], count: int) -> Finding:
    """Return the finding that a stream keeps ``count`` messages although all its consumers are past them.

    During an upgrade from NATS 2.10, these are acknowledged messages, which must not be delivered again.
    """
    stream = readers[0].stream
    state = readers[0].state
    title = f"Stream {stream.name} keeps {plural(count, 'message')} that its consumers have passed"
    if _is_leaving_2_10(cluster):
        detail = "While a consumer's leader runs NATS 2.10, newer servers do not remove acknowledged messages."
        remedy = Remedy(
            "Complete the upgrade",
            (),
            preconditions=("Do not create the consumer again: it would repeat finished work",),
        )
        return _stream_finding(cluster, stream, state, readers, title, detail, remedy)
    detail = (
        "They are neither waiting nor in flight. Either they were acknowledged and not removed, or a consumer skipped "
        f"them. The stream begins at sequence {state.first_sequence}."
    )
    furthest = max(readers, key=lambda reader: reader.delivery.sequence)
    remedies = deliver_again(cluster, furthest, "Make sure that the client can process a message twice")
    return _stream_finding(cluster, stream, state, readers, title, detail, *remedies)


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
    earlier_readers = deliveries(earlier_sample(cluster))
    earlier_positions = {consumer_key(reader.consumer): reader.delivery.sequence for reader in earlier_readers}
    for reader in deliveries(cluster):
        consumer = reader.consumer
        position = reader.delivery.sequence
        earlier_position = earlier_positions.get(consumer_key(consumer), position)
        stream_end = _stream_end(reader)
        # a busy consumer can seem ahead in one sample, so its earlier position must be beyond the end too
        is_ahead = min(position, earlier_position) > stream_end
        if not is_ahead:
            continue
        lead = plural(position - stream_end, "message")
        yield node_finding(
            title=f"Consumer {consumer.name} is ahead of stream {consumer.stream} by {lead}",
            detail=f"It is at sequence {position}, and the stream ends at {stream_end}. It will skip the next "
            f"{lead}, and may have skipped some already.",
            subject=consumer_subject(consumer),
            evidence=EvidenceEntry(reader.node, "JSZ", f"a delivered sequence of at most {stream_end}", str(position)),
            remedies=deliver_again(cluster, reader),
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
    # with gaps, a stream that seems to have no consumer may have one on a server that did not report
    if not gaps:
        yield from _check_unread_interest_streams(cluster, recent_seconds)

    links = OriginLinks(cluster)

    @cache
    def mirrors_by_origin() -> Mapping[Subject, Sequence[Stream]]:
        return by_key((subject_of(link.origin), link.stream) for link in links if link.is_mirror)

    earlier_by_consumer = earlier_deliveries(cluster)
    for reader in deliveries(cluster):  # each consumer, with its stream and its position in it
        loss = _loss_by_limit(cluster, links, reader, earlier_by_consumer)
        if loss is not None:
            mirrors = mirrors_by_origin().get(subject_of(reader.stream), ())
            yield _removed_finding(cluster, reader, loss, mirrors)


def _check_unread_interest_streams(cluster: Cluster, recent_seconds: float) -> Iterator[Finding]:
    """Report each interest stream that got a message within ``recent_seconds``, and kept none for lack of consumers."""
    for stream, state in _streams_without_reader(cluster, "interest"):
        is_written = state.last_sequence > 0 and cluster.observed_at - state.last_at < recent_seconds
        # a stream that republishes its messages passes them on without a consumer
        if is_written and not state.messages and not retention.setting(stream.config, "republish.dest"):
            yield _discarding_finding(cluster, stream, state)


class _LossByLimit(NamedTuple):
    """How a consumer loses messages to a limit of its stream."""

    setting: str
    """the limit that removes them: max_msgs, max_bytes or max_age"""
    skipped: int
    """the sequences that the consumer has passed without a delivery"""
    is_count_exact: bool
    """without this, the number of lost messages is only an upper bound"""


def _loss_by_limit(
    cluster: Cluster,
    links: OriginLinks,
    reader: ConsumerReading,
    earlier_by_consumer: Mapping[tuple[str, str, str], Delivery | None],
) -> _LossByLimit | None:
    """Return which limit of its stream has removed messages before a durable consumer delivered them; else ``None``.

    There are two signs: the stream begins after the consumer's next sequence, or the consumer has skipped sequences.
    For a consumer that selects all subjects, either sign proves a loss. For one with a filter, the subjects of the
    removed messages are unknown, so the loss is only estimated from its share of the remaining messages.

    ``earlier_by_consumer`` has the positions in the earlier sample, and is empty if there is only one sample.
    """
    state = reader.state
    # the sequences between the consumer's last delivery and the stream's first remaining message
    removed = state.first_sequence - 1 - reader.delivery.sequence
    skipped = _count_skipped(cluster, reader, earlier_by_consumer.get(consumer_key(reader.consumer)))
    has_missed_sequences = removed > 0 or skipped > 0
    if not has_missed_sequences or not reader.consumer.is_durable:
        return None
    setting = _responsible_limit(cluster, state)
    if setting is None:
        return None

    if selects_all(reader.delivery.filters, links.subjects(reader.stream)):
        # with one sample, the skipped sequences include those before the consumer began
        is_overestimated = skipped > 0 and not earlier_by_consumer
        return _LossByLimit(setting, skipped, is_count_exact=not is_overestimated)

    if _has_filter_probably_lost(reader, removed):
        return _LossByLimit(setting, skipped=0, is_count_exact=False)
    return None


def _responsible_limit(cluster: Cluster, state: StreamState) -> str | None:
    """Return the limit that removes a stream's messages, such as ``max_msgs``; ``None`` if something else does."""
    setting = _removing_limit(state)
    if setting == "max_age" and not _has_reached_max_age(state, reported_at(cluster)):
        return None
    return setting


def _has_filter_probably_lost(reader: ConsumerReading, removed: int) -> bool:
    """Tell whether a consumer with a filter probably wanted some of the ``removed`` messages.

    Their subjects are unknown, so assume that the filter selects the same share of them as of the remaining messages.
    If 10 of 100 remaining messages wait for the consumer, it has lost about 5 of 50 removed ones.
    """
    return removed * reader.consumer.waiting >= _MIN_PROBABLE_LOSS * max(1, reader.state.messages)


def _count_skipped(cluster: Cluster, reader: ConsumerReading, earlier: Delivery | None) -> int:
    """Count the sequences that an active consumer, which is far behind, has passed without a delivery.

    Such messages were removed before the consumer reached them. Far behind means that more than half of the stream
    is waiting. The count begins at the ``earlier`` sample. With one sample it begins at sequence 1, although the
    consumer may have begun later.
    """
    state = reader.state
    is_far_behind = 2 * reader.consumer.waiting > state.messages
    is_new_since_earlier = earlier is None and isinstance(cluster.earlier, Seen)
    # a consumer also passes the sequences of deleted messages, and with this policy the older values of a subject
    skips_by_design = state.deleted or reader.delivery.policy == "last_per_subject"
    if not is_far_behind or is_new_since_earlier or skips_by_design or not is_active(cluster, reader.consumer):
        return 0
    delivered, passed = progress(reader.delivery, earlier)
    return max(0, passed - delivered)


def _discarding_finding(cluster: Cluster, stream: Stream, state: StreamState) -> Finding:
    """Return the finding that an interest stream without a consumer keeps none of its new messages."""
    detail = (
        "It has interest retention, so it acknowledges each message and removes it at once. It has discarded "
        f"up to {plural(state.last_sequence, 'message')}."
    )
    title = f"Stream {stream.name} discards all new messages, because it has no consumer"
    remedy = Remedy(
        "Start the client that reads the stream, with a durable consumer without inactive_threshold",
        (show("stream", "info", name=stream.name),),
        preconditions=(login(cluster, stream.account),),
    )
    return _stream_finding(cluster, stream, state, (), title, detail, remedy)


def _removing_limit(state: StreamState) -> str | None:
    """Return the name of the limit that removes the oldest messages of a stream, or ``None`` if none does.

    A stream that replaces older values of a subject, such as a bucket, loses nothing that way. It gives ``None`` too.
    """
    config = state.config
    is_bucket = config.name.startswith(("KV_", "OBJ_"))
    if is_bucket or retention.setting(config, "max_msgs_per_subject").isdecimal():
        return None
    if not retention.refuses_when_full(config):
        reached_limit = retention.reached_limit(state)
        if reached_limit:
            return reached_limit
    return "max_age" if retention.setting(config, "max_age") else None


def _has_reached_max_age(state: StreamState, now: float) -> bool:
    """Tell whether a stream is so old that max_age can have removed its messages.

    Clients, schedules and TTLs remove messages too. With the last two, the first message must be old as well.
    """
    max_age = retention.limit(state.config, "max_age") / timing.NANOSECONDS
    if not state.messages:
        return now - state.last_at >= max_age
    is_stream_old = now - state.created_at >= max_age
    has_other_expiry = any(retention.setting(state.config, key) for key in ("allow_msg_schedules", "allow_msg_ttl"))
    if has_other_expiry:
        return is_stream_old and now - state.first_at >= max_age / 2
    return is_stream_old


def _removed_finding(
    cluster: Cluster, reader: ConsumerReading, loss: _LossByLimit, mirrors: Sequence[Stream]
) -> Finding:
    """Return the finding that a limit removed messages before a consumer delivered them.

    ``mirrors`` are those of the stream. One of them may still have the messages.
    """
    consumer = reader.consumer
    stream = reader.stream
    first_removed = reader.delivery.sequence + 1
    last_removed = reader.state.first_sequence - 1
    count = max(0, last_removed - first_removed + 1) + loss.skipped
    if loss.skipped:  # the consumer is active, and passes sequences that were removed before it reached them
        bound = "at least "
        effect = "keeps removing messages that are waiting"
        expected = "a delivery for each sequence"
        actual = f"{loss.skipped:,} passed without one"
    else:  # the stream begins after the consumer's position
        bound = ""
        effect = f"removed the sequences {first_removed} to {last_removed}"
        expected = f"a first sequence of at most {first_removed}"
        actual = str(reader.state.first_sequence)
    if not loss.is_count_exact:
        bound = "up to "
    limit = int(retention.limit(stream.config, loss.setting))
    return node_finding(
        title=f"Stream {stream.name} removed {bound}{plural(count, 'message')} "
        f"before consumer {consumer.name} delivered {verb(count, 'it', 'them')}",
        detail=f"Its limit {loss.setting} of {_format_limit(loss.setting, limit)} {effect}, so the client will not "
        f"get them. {plural(consumer.waiting, 'message')} {verb(consumer.waiting, 'is', 'are')} still waiting.",
        subject=consumer_subject(consumer),
        evidence=EvidenceEntry(reader.node, "JSZ", expected, actual),
        remedies=_removed_remedies(cluster, reader, loss.setting, limit, mirrors),
    )


def _format_limit(setting: str, limit: int) -> str:
    """Return the value of a stream's limit as a duration, a size or a count."""
    if setting == "max_age":
        return duration(limit / timing.NANOSECONDS)
    if setting == "max_bytes":
        return format_size(limit)
    return f"{limit:,}"


def _removed_remedies(
    cluster: Cluster, reader: ConsumerReading, setting: str, limit: int, mirrors: Sequence[Stream]
) -> Iterator[Remedy]:
    """Yield the remedies for messages that a limit removed unread: double it, read a mirror, and check the client."""
    stream = reader.stream
    credentials = (login(cluster, stream.account),)
    double_limit = Remedy(
        f"Double {setting}, so that the waiting messages stay",
        (_double_limit_command(stream, setting, limit),),
        preconditions=credentials,
        follow_ups=("Start the client, or add workers",),
    )
    yield with_request(double_limit, "update", stream, **{setting: 2 * limit})
    for mirror in mirrors:
        state = mirror.state
        has_removed_messages = state and state.messages and state.first_sequence < reader.state.first_sequence
        if has_removed_messages:
            yield Remedy(
                f"Read the removed messages from mirror {mirror.name}, which still has some or all of them",
                (show("stream", "info", name=mirror.name),),
                preconditions=(login(cluster, mirror.account),),
            )
            break
    yield Remedy(
        "Check whether a client still uses the consumer", (consumer_info(reader.consumer),), preconditions=credentials
    )


def _double_limit_command(stream: Stream, setting: str, limit: int) -> Nats:
    """Return the nats command that doubles a limit of a stream. The value of max_age is in nanoseconds."""
    if setting == "max_age":
        seconds_rounded_up = -(-2 * limit // timing.NANOSECONDS)
        return edit_stream(stream.name, stream.config, "--max-age", f"{seconds_rounded_up}s")
    return edit_stream(stream.name, stream.config, f"--{setting.replace('_', '-')}", 2 * limit)
