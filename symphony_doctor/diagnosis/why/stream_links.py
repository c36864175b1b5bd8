"""The links of a stream and of its consumers."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.diagnosis.why import pull_notes
from symphony_doctor.diagnosis.why.consumers import consumers_of, requested_consumers
from symphony_doctor.diagnosis.why.context import (
    MISSPELT,
    Note,
    RequestContext,
    fault_note,
    gap_notes,
    note_that_no,
    possible_cause,
    suggest_names,
    unchecked_note,
    unseen_note,
)
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, listed_streams, unanswered_streams
from symphony_doctor.diagnosis.why.history import memory_loss
from symphony_doctor.diagnosis.why.responses import ConsumerState, Event, clients_in
from symphony_doctor.diagnosis.why.settings.declarations import can_refuse_declaration
from symphony_doctor.formats.nats.known_errors import known_error
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Reason, Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import own_subjects
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.output.reports._words import duration

_CONFIG_FIX = "Change the configuration of the stream, if this is not intended"
_TYPO_SIMILARITY = 0.8
"""The similarity above which a name looks like a typing error."""
_MAX_JUDGED_CONSUMERS = 20


def stream_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether the request's stream exists, has a leader, and would store a message.

    If the complaint names no stream, each stream of the account without a responding leader is a possible cause.
    """
    complaint = context.complaint
    # a subject for which no stream was found is taken as a request without JetStream
    may_use_stream = complaint.stream or not complaint.subject
    if may_use_stream:
        # the findings of the diagnosis whose checks declare that they affect a request at its stream
        yield from context.link_notes("stream")
    # The checks for damaged or differing replicas. These faults give wrong data, but rarely an error. So after an error
    # they are only possible causes here; errors.toml links them to the few errors that they do cause.
    yield from context.finding_notes("JS016", "JS025", "JS026", is_sure=not complaint.error)
    if complaint.stream:
        yield from _judge_named_stream(context)
        return
    if not complaint.subject:
        yield note_that_no("stream was named; use --bucket or --stream")
    for name in unanswered_streams(context):
        yield _leaderless_note(context, "stream", name, is_sure=False)


def _judge_named_stream(context: RequestContext) -> Iterator[Note]:
    """Yield whether the stream is leaderless or absent. If its leader responds, judge its messages and its writes."""
    stream = context.stream
    # None unless the stream's leader has reported it
    state = retention.led_state(stream)
    if state is None and context.complaint.stream in unanswered_streams(context):
        yield _leaderless_note(context, "stream", context.complaint.stream, is_sure=True)
    elif stream is None:
        yield from _judge_absent_stream(context)
    elif state is None:
        # the checks for a lost quorum and for a meta group without a leader
        yield from context.finding_notes("QU001", "JS006")
        if stream_gaps := gaps_in_streams(context):
            yield from stream_gaps
        else:
            yield unseen_note(f"response from a leader of {stream.name}")
    else:
        yield from _judge_stream_with_leader(context, stream, state)


def _judge_stream_with_leader(context: RequestContext, stream: Stream, state: StreamState) -> Iterator[Note]:
    """Yield what a stream's leader reports, whether the stream has lost messages, and whether it stores new ones.

    If the complaint is about a consumer, also point out a stream that has never had a message.
    """
    yield Note(f"{stream.name} has {plural(state.messages, 'message')}; {state.leader or 'its server'} leads it")
    loss_notes = list(memory_loss(context, stream, state))
    yield from loss_notes
    yield from _judge_storing(context, stream, state)
    # sequence 0 can also mean that a stream in memory has lost all its messages
    was_never_written = not state.last_sequence and not loss_notes
    if was_never_written and context.complaint.consumer:
        yield _never_written_note(context, stream, state)


def _leaderless_note(context: RequestContext, kind: str, name: str, *, is_sure: bool) -> Note:
    """Return the fault of a stream or a consumer (``kind``) that the meta leader knows, but whose leader is missing.

    With ``is_sure`` it fails the link; otherwise it is only a possible cause.
    """
    down_node_names = [node.name for node in context.cluster.nodes if node.is_down]
    detail = f"A {kind} needs a majority of its replicas for a leader: with one or two replicas, it needs all."
    fix = (
        f"Start {join_names(down_node_names)}"
        if down_node_names
        else "Check that the nodes of its replicas run and have routes"
    )
    return fault_note(f"{kind.capitalize()} {name} exists, but no leader of it responds", fix, detail, is_sure=is_sure)


def _judge_absent_stream(context: RequestContext) -> Iterator[Note]:
    """Yield notes on a named stream that the diagnosis has not seen. It fails only if its absence is proven.

    It is not proven if the stream exists in some account and none was named, if the meta leader lists the stream, or if
    the list of the account's streams is incomplete.
    """
    complaint = context.complaint
    streams_with_name = [stream for stream in context.cluster.streams if stream.name == complaint.stream]
    other_accounts = first_few((context.account_name(stream.account) for stream in streams_with_name), 3)
    if other_accounts and not complaint.account:
        yield note_that_no(f"account was named, and this stream exists in {other_accounts}")
        return
    stream_names = listed_streams(context)
    if complaint.stream in stream_names:
        yield unseen_note(f"response from the node that leads {complaint.stream}")
        return

    # the checks for a lost quorum, a meta group without a leader, and a missing system bucket
    yield from context.finding_notes("QU001", "JS006", "JS005")
    # the checks for streams that a server has deleted, and for a store that is unused, not mounted or temporary
    yield from context.finding_notes("DL006", "JS013", "JS020", "JS015", is_sure=False)
    if stream_gaps := gaps_in_streams(context):
        yield from stream_gaps
        if similar_names := suggest_names(complaint.stream, stream_names, _TYPO_SIMILARITY):
            yield unchecked_note(f"{complaint.stream} is not among the streams that were seen. {similar_names}")
    else:
        yield _absent_stream_note(context, stream_names, other_accounts)


def _absent_stream_note(context: RequestContext, stream_names: set[str], other_accounts: str) -> Note:
    """Return the fault that the named stream does not exist, with the similar names among ``stream_names``.

    ``other_accounts`` names the accounts that have a stream of that name. If the error may have refused the creation of
    the stream, its absence is only a result, and the note names no cause.
    """
    complaint = context.complaint
    if complaint.account:
        title = f"Account {context.account_name()} has no {complaint.stream_label}"
    else:
        title = f"No account has a {complaint.stream_label}"
    detail = suggest_names(complaint.stream, stream_names, lead=MISSPELT)
    if _may_refuse_creation(context):
        return Note(f"{title}. {detail}")
    if other_accounts:
        detail = f"It exists in account {other_accounts}. {detail}"
    fix = f"Check the name and the account. If the stream is lost, {doctor_command('backup list')} shows its backups"
    return fault_note(title, fix, detail)


def _may_refuse_creation(context: RequestContext) -> bool:
    """Tell whether the error can be the response to the request that creates the stream."""
    # LG003 is the check for failed attempts to create a bucket
    return "LG003" in context.error.checks or can_refuse_declaration(context.complaint.error)


def _judge_storing(context: RequestContext, stream: Stream, state: StreamState) -> Iterator[Note]:
    """Yield the reasons why a stream would not store a client's message: it is a mirror, or full, or refuses a trace.

    The first two do not apply if the request names a consumer or goes to the JetStream API, because it then
    publishes nothing to the stream. A trace is a test message for which the servers report its way.
    """
    config = stream.config
    label = f"Stream {stream.name}"
    subject = context.complaint.subject
    is_read = bool(context.complaint.consumer) or subject.startswith("$JS.")
    # an error that usually means a missing subscriber, such as "no responders", can come from a write to a mirror
    if config.mirror and not is_read and context.error.first_link == "subscriber":
        yield possible_cause(
            f"{label} is a mirror, which takes no writes", "Let the owner of its origin make the change"
        )
    if not is_read and retention.refuses_when_full(config) and retention.reached_limit(state):
        # the check for storage limits; a full stream is only a possible cause if the complaint is about reading a key
        yield from context.finding_notes("JS009", is_sure=not context.complaint.is_read)
    yield from _judge_traces(context, label)


def _never_written_note(context: RequestContext, stream: Stream, state: StreamState) -> Note:
    """Return the possible cause that a stream has never had a message for its consumer."""
    age = duration(context.cluster.observed_at - state.created_at)
    title = f"Stream {stream.name} has had no message since it was created {age} ago"
    detail = f"It has subjects = {first_few(own_subjects(stream.config), 3) or 'none'}."
    if _has_started_empty(context.cluster):
        detail = f"No stream is older than the start of the nodes: they started with empty stores. {detail}"
    fix = "Check the subject of the publishers. If the stream is older, see why it was lost, and restore a backup"
    return possible_cause(title, fix, detail)


def _has_started_empty(cluster: Cluster) -> bool:
    """Tell whether all streams are known, and each was created after the earliest start of the running servers."""
    starts = [node.server.value.started_at for node in cluster.nodes if isinstance(node.server, Seen)]
    if len(starts) != cluster.size or gap_notes((node.name, node.jetstream) for node in cluster.nodes):
        return False
    return all(stream.state and stream.state.created_at > min(starts) for stream in cluster.streams)


def _judge_traces(context: RequestContext, stream_label: str) -> Iterator[Note]:
    """Yield for each node whether the stream accepts, refuses or never gets a message that was traced from there."""
    for node, trace in context.live.traces.items():
        if isinstance(trace, Seen):
            yield from _judge_trace(context, stream_label, node, trace.value)
            continue
        text = f"not traced: {trace.why}"
        # if an old server or the user's permissions prevent a trace, the link can still pass on its other evidence
        is_impossible = trace.reason in {Reason.NOT_READ, Reason.NOT_ALLOWED}
        yield Note(text, node) if is_impossible else unchecked_note(text, node)


def _judge_trace(context: RequestContext, stream_label: str, node: str, events: list[Event]) -> Iterator[Note]:
    """Yield whether the stream accepts, refuses or never gets a message that was traced through one node.

    Among the trace's ``events``, ``js`` is the arrival at a stream, and ``sm`` a subject mapping.
    """
    arrivals = [event for event in events if event.type == "js"]
    for arrival in arrivals:
        if arrival.error:
            yield _refused_message_note(stream_label, arrival.error)
        else:
            yield Note("it accepts a traced message", node)

    is_mapped = any(event.type == "sm" for event in events)
    # If the complaint names no subject, the doctor has traced one of the stream's own subjects. That message must
    # arrive, unless a mapping has redirected it.
    should_arrive = not context.complaint.subject and not is_mapped
    if should_arrive and not arrivals:
        # the checks for missing, unstable and incomplete routes
        yield from context.finding_notes("RT006", "RT010", "RT011")
        title = f"{stream_label} does not get a traced message"
        yield fault_note(title, "Move its leader, and check the routes", node=node)


def _refused_message_note(stream_label: str, error_text: str) -> Note:
    """Return the fault of a stream that refuses a traced message, with the advice for that error if there is any."""
    error = known_error(error_text)
    fix = error.advice if error and error.advice else _CONFIG_FIX
    return fault_note(f"{stream_label} refuses messages: {error_text}", fix)


def consumer_link(context: RequestContext) -> Iterator[Note]:
    """Yield notes on whether the named consumer exists and delivers; without a name, on each consumer of the stream."""
    complaint = context.complaint
    evidence = consumers_of(context)
    all_consumers = items_of(evidence)
    judged_consumers = [consumer for consumer in all_consumers if complaint.consumer in {"", consumer.name}]
    yield from _consumer_findings(context, judged_consumers)
    if complaint.consumer and any(read.is_consumer_offline for read in context.live.reads):
        yield _leaderless_note(context, "consumer", complaint.consumer, is_sure=True)
        return
    stream_has_consumers = context.stream is not None and bool(all_consumers)
    if not complaint.consumer and not stream_has_consumers:
        return  # nothing suggests that the request uses a consumer

    # the reasons why the list of consumers may be incomplete
    consumer_gaps = gap_notes([("", evidence)])
    if not judged_consumers:
        other_names = [consumer.name for consumer in all_consumers]
        yield from _judge_absent_consumer(context, other_names, consumer_gaps)
        return
    yield from _judge_existing_consumers(context, judged_consumers, consumer_gaps)


def _judge_existing_consumers(
    context: RequestContext, consumers: list[ConsumerState], consumer_gaps: list[Note]
) -> Iterator[Note]:
    """Yield whether the first few consumers deliver, and then what was not checked.

    ``consumer_gaps`` say why the stream may have further consumers. That matters only if the complaint names none.
    """
    for consumer in consumers[:_MAX_JUDGED_CONSUMERS]:
        yield from _judge_delivery(context, consumer)
    if not context.complaint.consumer:
        yield from consumer_gaps
    if requested_consumers(context) is None:
        yield unchecked_note("the configuration and the waiting pulls were not read")


def _consumer_findings(context: RequestContext, consumers: list[ConsumerState]) -> Iterator[Note]:
    """Yield the pulls that failed during `--listen`, and the findings of the checks of consumers."""
    complaint = context.complaint
    # a consumer's fault is certain if that consumer is named, or if no error or subject points to another request
    is_sure = bool(complaint.consumer) or not (complaint.error or complaint.subject)
    yield from pull_notes.refused_pulls(context, is_sure=is_sure)
    yield from pull_notes.unreceived_pulls(context)
    # CO002 also reports a replica on a node that is down, but a consumer with a leader works without that
    all_have_leaders = bool(consumers) and all(consumer.leader for consumer in consumers)
    may_only_lack_replica = all_have_leaders and any(node.is_down for node in context.cluster.nodes)
    yield from context.finding_notes("CO002", is_sure=is_sure and not may_only_lack_replica)
    yield from context.link_notes("consumer", is_sure=is_sure)


def _judge_absent_consumer(
    context: RequestContext, other_names: list[str], consumer_gaps: list[Note]
) -> Iterator[Note]:
    """Yield notes on a consumer that the complaint names, but that the doctor has not seen.

    Its absence is reported as the cause of the client's problem only if the list of consumers is complete, and the
    client has no error or a vague one, such as a timeout. A specific error may be the server's refusal to create the
    consumer.

    ``other_names`` are the consumers that were seen, and ``consumer_gaps`` the reasons why some may have been
    missed.
    """
    complaint = context.complaint
    if consumer_gaps:
        yield from consumer_gaps
        if similar := suggest_names(complaint.consumer, other_names, _TYPO_SIMILARITY):
            yield unchecked_note(f"{complaint.consumer} is not among the consumers that were seen. {similar}")
        return
    if complaint.stream:
        title = f"Stream {complaint.stream} has no consumer {complaint.consumer}"
    else:
        title = f"No stream has a consumer {complaint.consumer}"
    if not context.is_error_vague:
        # the error may have refused the creation: the absence is then only its result
        yield Note(title)
        return
    detail = "Servers delete a consumer without a client after its inactive_threshold: 5 s if it has no durable_name. "
    detail += suggest_names(complaint.consumer, other_names, lead=MISSPELT)
    fix = "Check the name. Else create the consumer again, as a durable one or with a longer inactive_threshold"
    yield fault_note(title, fix, detail)


def _judge_delivery(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield the backlog of a consumer, and the reasons why it may not deliver.

    The counts are judged, and a pause is a certain cause, only if the complaint names the consumer.
    """
    name = f"Consumer {consumer.name}"
    is_named = bool(context.complaint.consumer)
    # only a leader reports true counts
    if consumer.is_of_follower:
        yield unseen_note(f"response from a leader of {consumer.name}")
        return
    readers = "".join(f", read by {peer.label}" for _, peer in clients_in(context.live.readers)[:3])
    yield Note(
        f"{consumer.name}: {consumer.num_pending:,} waiting, {consumer.num_ack_pending:,} unacknowledged{readers}"
    )
    # if the consumer's configuration was read, the judgement of its setting pause_until reports the pause instead
    if consumer.paused and "pause_until" not in consumer.config:
        yield fault_note(f"{name} is paused", "Resume it (`nats consumer resume`)", is_sure=is_named)
    yield from pull_notes.without_delivery(context, consumer)
    if is_named:
        yield from _judge_backlog(context, consumer)


def _judge_backlog(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield a possible cause if a consumer has undelivered messages but no client, or has no message to deliver.

    Having no message is normal for a consumer that has caught up. So it counts only if the client has got an error,
    or if the consumer has never delivered anything.
    """
    name = f"Consumer {consumer.name}"
    has_undelivered_messages = bool(consumer.num_pending)
    if has_undelivered_messages and not _has_client(context, consumer):
        yield possible_cause(f"{name} has messages, but no client waits for them", "Start or reconnect its client")
    is_idle = not has_undelivered_messages and not consumer.num_ack_pending
    if is_idle and (context.complaint.error or consumer.deliveries == 0):
        fix = "If messages are expected, check its filter and its deliver policy. A fetch without messages times out"
        yield possible_cause(f"{name} reports no message to deliver", fix)


def _has_client(context: RequestContext, consumer: ConsumerState) -> bool:
    """Tell whether a client uses a consumer: it waits with a pull, subscribes, owes an ack, or was seen to pull."""
    if consumer.num_waiting or consumer.push_bound or consumer.num_ack_pending:
        return True
    return bool(pull_notes.count_of_pulls(context, consumer.name))
