"""The links of JetStream: stream, mirror or source, and consumer."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream, StreamState, UpstreamState
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.reports._words import duration
from symphony_doctor.why import pull_notes
from symphony_doctor.why.complaint import Complaint, takes_subject
from symphony_doctor.why.context import Note, RequestContext, failed, gaps, nearest, possible, unchecked, unseen
from symphony_doctor.why.existence import gaps_in_streams, listed_streams, unanswered_streams
from symphony_doctor.why.history import memory_loss
from symphony_doctor.why.responses import ConsumerState, clients_in
from symphony_doctor.why.settings import consumers_of, in_effect, requested_consumers
from symphony_doctor.why.subject_links import DOMAIN_FIX, imports_of

_CONFIG_FIX = "Change the configuration of the stream, if this is not intended"
_TYPO_SIMILARITY = 0.8
"""The similarity above which a name looks like a typing error."""
_MAX_JUDGED_CONSUMERS = 20


def stream_link(context: RequestContext) -> Iterator[Note]:
    """Judge whether the stream exists, has a leader, and would store a message."""
    complaint = context.complaint
    # a subject for which no stream was found is taken as a request without JetStream
    may_use_stream = complaint.stream or not complaint.subject
    if may_use_stream:
        yield from context.link_notes("stream")
    # damaged or differing replicas rarely cause an error; errors.toml lists these checks for those that they do
    yield from context.finding_notes("JS016", "JS025", "JS026", is_sure=not complaint.error)
    if complaint.stream:
        yield from _judge_named_stream(context)
        return
    if not complaint.subject:
        yield unseen("stream was named; use --bucket or --stream")
    for name in unanswered_streams(context):
        yield _leaderless(context, name, is_sure=False)


def _judge_named_stream(context: RequestContext) -> Iterator[Note]:
    """Yield whether the stream is leaderless or absent. If its leader responds, judge its messages and its writes."""
    stream = context.stream
    state = retention.led_state(stream)
    if state is None and context.complaint.stream in unanswered_streams(context):
        yield _leaderless(context, context.complaint.stream, is_sure=True)
    elif stream is None:
        yield from _absent_stream(context)
    elif state is None:
        # the checks for a lost quorum and for a meta group without a leader
        yield from context.finding_notes("QU001", "JS006")
        if stream_gaps := gaps_in_streams(context):
            yield from stream_gaps
        else:
            yield unseen(f"response from a leader of {stream.name}")
    else:
        yield Note(f"{stream.name} has {plural(state.messages, 'message')}; {state.leader or 'its server'} leads it")
        losses = list(memory_loss(context, stream, state))
        yield from losses
        yield from _judge_storing(context, stream, state)
        if not state.messages:
            yield from _why_empty(context, f"Stream {stream.name}", state, may_be_lost=bool(losses))


def _leaderless(context: RequestContext, stream_name: str, *, is_sure: bool) -> Note:
    """Return the fault of a stream that the meta leader lists without a response from its leader.

    With ``is_sure`` it fails the link; otherwise it is only a possible cause.
    """
    down_node_names = [node.name for node in context.cluster.nodes if node.is_down]
    detail = "A stream needs a majority of its replicas for a leader: with one or two replicas, it needs all."
    fix = (
        f"Start {join_names(down_node_names)}"
        if down_node_names
        else "Check that the nodes of its replicas run and have routes"
    )
    return failed(f"Stream {stream_name} exists, but no leader of it responds", fix, detail, is_sure=is_sure)


def _absent_stream(context: RequestContext) -> Iterator[Note]:
    """Judge a named stream that the diagnosis has not seen. It fails only if the evidence proves its absence.

    Even then it is a plain note if the error may have refused the creation of the stream: the absence is its result.
    """
    complaint = context.complaint
    namesakes = [stream for stream in context.cluster.streams if stream.name == complaint.stream]
    other_accounts = first_few((context.account_name(stream.account) for stream in namesakes), 3)
    if other_accounts and not complaint.account:
        yield unseen(f"account was named, and this stream exists in {other_accounts}")
        return
    stream_names = listed_streams(context)
    if complaint.stream in stream_names:
        yield unseen(f"response from the node that leads {complaint.stream}")
        return
    # a lost quorum, a meta group without a leader, or a missing system bucket
    yield from context.finding_notes("QU001", "JS006", "JS005")
    # streams that a server has deleted, or a store that is unused, not mounted or temporary
    yield from context.finding_notes("DL006", "JS013", "JS020", "JS015", is_sure=False)
    if stream_gaps := gaps_in_streams(context):
        yield from stream_gaps
        if similar := nearest(complaint.stream, stream_names, _TYPO_SIMILARITY):
            yield unchecked(f"{complaint.stream} is not among the streams that were seen. {similar}")
        return
    if complaint.account:
        title = f"Account {context.account_name()} has no stream {complaint.stream}"
    else:
        title = f"No account has a stream {complaint.stream}"
    detail = nearest(complaint.stream, stream_names)
    if _may_refuse_creation(context.error):
        yield Note(f"{title}. {detail}")
        return
    if other_accounts:
        detail = f"It exists in account {other_accounts}. {detail}"
    fix = f"Check the name and the account. If the stream is lost, {doctor_command('backup list')} shows its backups"
    yield failed(title, fix, detail)


def _may_refuse_creation(error: KnownError) -> bool:
    """Tell whether an error can be the response to the request that creates the stream.

    ``error.needs`` describes the settings that cause the error. A setting in the request (``changed``, ``named``) or a
    limit of the account or the server can refuse a creation. One of an existing stream or consumer cannot.
    """
    if "LG003" in error.checks:  # the check for failed attempts to create a bucket
        return True
    if error.needs is None:
        return False
    if error.needs.changed or error.needs.named:
        return True
    is_rule_of_existing_stream = error.needs.patterns[0].startswith(("stream.", "consumer"))
    return not is_rule_of_existing_stream


def _judge_storing(context: RequestContext, stream: Stream, state: StreamState) -> Iterator[Note]:
    """Yield the settings, limits and traces that show why a stream would not store a message or respond."""
    config = stream.config
    label = f"Stream {stream.name}"
    subject = context.complaint.subject
    is_read = bool(context.complaint.consumer) or subject.startswith("$JS.")
    hops = context.live.hops
    # the subjects that the message has after mappings and imports
    hop_subjects = [hop.subject for hop in hops] if hops else [subject]
    stream_takes_subject = any(takes_subject(stream, hop_subject) for hop_subject in hop_subjects)
    needs_matching_subject = not (is_read or config.mirror or config.sources)
    # an error of the subscriber link, such as "no responders", can come from a write to a mirror
    if config.mirror and not is_read and context.error.first_link == "subscriber":
        yield possible(f"{label} is a mirror, which takes no writes", "Let the owner of its origin make the change")
    elif subject and needs_matching_subject and not stream_takes_subject:
        yield failed(f"{label} does not take {subject}", "Correct the subject", in_effect(context, "stream.subjects"))
    if not is_read and retention.refuses_when_full(config) and retention.reached_limit(state):
        # the check for storage limits
        yield from context.finding_notes("JS009", is_sure=not context.complaint.is_read)
    yield from _judge_traces(context, label)
    if retention.setting(config, "retention") == "interest" and not state.consumers:
        fix = "Create the consumers before clients publish, or use limits retention"
        yield possible(f"{label} has interest retention and no consumer, so it drops each message", fix)
    for key, effect in (("no_ack", "publishers time out"), ("sealed", "it refuses messages")):
        if retention.setting(config, key):
            yield possible(f"{label} has {key} set, so {effect}", _CONFIG_FIX)
    if not retention.setting(config, "allow_direct") and ".DIRECT.GET." in subject:
        yield failed(f"{label} lacks allow_direct, so a direct get has no responders", _CONFIG_FIX)


def _why_empty(context: RequestContext, label: str, state: StreamState, *, may_be_lost: bool) -> Iterator[Note]:
    """Yield why a stream is empty: max_age has removed its messages, or it never had one for the named consumer.

    ``label`` is "Stream NAME". ``may_be_lost`` means that another note already reports a possible loss of the messages.
    """
    had_messages = bool(state.last_sequence)
    if had_messages:
        # a queue is normally empty, and an expiry does not explain a transient error such as a timeout
        if retention.removes_acknowledged(state.config) or context.error.is_transient:
            return
        if max_age := in_effect(context, "stream.max_age"):
            title = f"{label} has removed all of its {plural(state.last_sequence, 'message')}"
            yield possible(title, _CONFIG_FIX, max_age)
    elif context.complaint.consumer and not may_be_lost:
        age = duration(context.cluster.observed_at - state.created_at)
        title = f"{label} has had no message since it was created {age} ago"
        detail = in_effect(context, "stream.subjects")
        if _has_started_empty(context.cluster):
            detail = f"No stream is older than the start of the nodes: they started with empty stores. {detail}"
        fix = "Check the subject of the publishers. If the stream is older, see why it was lost, and restore a backup"
        yield possible(title, fix, detail)


def _has_started_empty(cluster: Cluster) -> bool:
    """Tell whether all streams are known, and each was created after the earliest start of the running servers."""
    starts = [node.server.value.started_at for node in cluster.nodes if isinstance(node.server, Seen)]
    if len(starts) != cluster.size or gaps((node.name, node.jetstream) for node in cluster.nodes):
        return False
    return all(stream.state and stream.state.created_at > min(starts) for stream in cluster.streams)


def _judge_traces(context: RequestContext, stream_label: str) -> Iterator[Note]:
    """Yield for each node whether the stream accepts, refuses or never gets a message that was traced from there.

    In a trace, a ``js`` event is the arrival at a stream, and ``sm`` a subject mapping.
    """
    for node, trace in context.live.traces.items():
        if isinstance(trace, Missing):
            text = f"not traced: {trace.why}"
            # if an old server or the user's permissions prevent a trace, the link can still pass on its other evidence
            is_impossible = trace.reason in {Reason.NOT_READ, Reason.NOT_ALLOWED}
            yield Note(text, node) if is_impossible else unchecked(text, node)
            continue
        stream_events = [event for event in trace.value if event.type == "js"]
        for event in stream_events:
            if event.error:
                error = known_error(event.error)
                fix = error.advice if error and error.advice else _CONFIG_FIX
                yield failed(f"{stream_label} refuses messages: {event.error}", fix)
            else:
                yield Note("it accepts a traced message", node)
        is_mapped = any(event.type == "sm" for event in trace.value)
        # without a subject in the complaint, one of the stream's subjects was traced
        should_arrive = not context.complaint.subject and not is_mapped
        if should_arrive and not stream_events:
            # the checks for missing, unstable and incomplete routes
            yield from context.finding_notes("RT006", "RT010", "RT011")
            yield failed(
                f"{stream_label} does not get a traced message", "Move its leader, and check the routes", node=node
            )


def mirror_link(context: RequestContext) -> Iterator[Note]:
    """Judge the connection of a mirror or a source to its origin.

    If the stream is unknown, only the findings about mirrors count. With an error, they are only possible causes.
    """
    stream = context.stream
    if stream is None:
        yield from context.link_notes("mirror", is_sure=not context.complaint.error)
        return
    if stream.config.mirror:
        yield from _judge_origin(context, stream, stream.config.mirror, config_path="mirror")
    for index, origin in enumerate(stream.config.sources):
        if origin:
            yield from _judge_origin(context, stream, origin, config_path=f"sources.{index}")


def _judge_origin(context: RequestContext, stream: Stream, origin: str, config_path: str) -> Iterator[Note]:
    """Judge whether a stream gets messages from one origin, which is in its account, another account or a domain.

    ``origin`` is the name of that stream, and ``config_path`` its place in the configuration: ``mirror`` or
    ``sources.N``. A specific cause comes first, then the findings of checks, then the state of the connection.
    """
    external_api = retention.setting(stream.config, f"{config_path}.external.api")
    state = retention.led_state(stream)
    upstream = _upstream_state(stream, origin)
    findings = list(context.link_notes("mirror"))
    # ``active`` is negative if there has never been any contact
    has_no_contact = upstream is not None and (upstream.error or upstream.active < 0)
    is_broken = bool(findings or has_no_contact)
    is_behind = upstream is not None and upstream.lag
    has_copied_nothing = state is not None and not state.last_sequence
    # an API prefix with $JS. leads to another domain, any other to another account, and none to the same account
    if external_api.startswith("$JS."):
        if is_broken:
            yield possible(f"{stream.name} gets no response from the JetStream domain in {external_api}", DOMAIN_FIX)
    elif external_api:
        if is_broken or is_behind or has_copied_nothing:
            yield from _judge_origin_imports(context, stream, origin, config_path)
    elif is_broken:
        yield from _absent_origin(context, stream, origin)

    yield from findings
    # JS028 reports filters that match nothing; those of consumers do not belong here
    yield from (note for note in context.finding_notes("JS028") if _is_stream_finding(note))
    if upstream is None:
        yield unseen(f"state of its connection to {origin}")
    elif has_no_contact and not findings:
        title = f"{stream.name} has no contact with its origin {origin}"
        yield failed(title, "Examine the origin with --stream", upstream.error or "", is_sure=bool(upstream.error))
    else:
        yield Note(f"{plural(upstream.lag, 'message')} behind {origin}")
        yield from () if external_api or state is None else _newer_origin(context, state, origin)


def _newer_origin(context: RequestContext, state: StreamState, name: str) -> Iterator[Note]:
    """Doubt the reported lag if an origin has messages, and was created after the last one that the stream has stored.

    The checks wait until such an origin is older, and allow for clocks that differ. Here a user has complained.
    """
    origin = retention.led_state(context.cluster.stream(state.account, name))
    if origin is not None and origin.messages and 0 < state.last_at < origin.created_at:
        title = f"{state.config.name} has stored nothing since its origin {name} was created"
        detail = "If the origin was created again, its sequences began again, and the stream waits for a former one."
        fix = f"If this lasts for a minute, {doctor_command('run')} shows the repair"
        if not state.config.mirror:
            fix = f"If this lasts, give source {name} a new filter_subject that names all its subjects"
        yield possible(title, fix, detail)


def _is_stream_finding(note: Note) -> bool:
    return note.cause is not None and note.cause.finding.subject.kind == "stream"


def _upstream_state(stream: Stream, origin: str) -> UpstreamState | None:
    """Return the state of a stream's connection to an origin, if its leader has reported it."""
    state = retention.led_state(stream)
    if state is None:
        return None
    for upstream in state.upstreams:
        if upstream.name == origin:
            return upstream
    return None


def _absent_origin(context: RequestContext, stream: Stream, origin: str) -> Iterator[Note]:
    """Yield a fault if the evidence proves that the account lacks the origin of a stream."""
    if origin in listed_streams(context) or gaps_in_streams(context):
        return
    # the check for a missing system bucket of Symphony
    yield from context.finding_notes("JS005", about=Complaint(stream=origin))
    fix = "Create the origin, or correct its name. An origin in another account needs `external`"
    yield failed(f"Account {context.account_name()} has no stream {origin}, the origin of {stream.name}", fix)


def _judge_origin_imports(context: RequestContext, stream: Stream, origin: str, config_path: str) -> Iterator[Note]:
    """Judge the imports that a stream needs in order to copy from an origin in another account.

    ``config_path`` is the place of the origin in the stream's configuration: ``mirror`` or ``sources.N``.
    """
    api_prefix = retention.setting(stream.config, f"{config_path}.external.api")
    deliver_prefix = retention.setting(stream.config, f"{config_path}.external.deliver") or "$JS"
    import_kind_by_subject = {f"{api_prefix}.CONSUMER.CREATE.>": "service", f"{deliver_prefix}.>": "stream"}
    upstream = _upstream_state(stream, origin)
    # flow control begins only after many messages, so its import is suspect only after a lag or an error about it
    if upstream and (upstream.lag or "flow control" in str(upstream.error)):
        import_kind_by_subject["$JS.FC.>"] = "service"
    for subject, kind in import_kind_by_subject.items():
        if notes := list(imports_of(context, stream.account, subject, kind)):
            yield from notes
        else:
            # the JWT declares no such import. AC011 is the check for broken imports
            yield from context.finding_notes("AC011")
            fix = f"Export it as a {kind} from the account of {origin}, and import it"
            yield failed(f"Account {context.account_name()} has no {kind} import of {subject}", fix)


def consumer_link(context: RequestContext) -> Iterator[Note]:
    """Judge whether the consumer exists and delivers; without a name, each consumer of the stream."""
    complaint = context.complaint
    evidence = consumers_of(context)
    consumers = [consumer for consumer in items_of(evidence) if complaint.consumer in {"", consumer.name}]
    yield from _consumer_findings(context, consumers)
    stream_has_consumers = context.stream is not None and bool(items_of(evidence))
    if not complaint.consumer and not stream_has_consumers:
        return
    consumer_gaps = gaps([("", evidence)])
    if not consumers:
        other_names = [consumer.name for consumer in items_of(evidence)]
        yield from _absent_consumer(context, other_names, consumer_gaps)
        return
    for consumer in consumers[:_MAX_JUDGED_CONSUMERS]:
        yield from _judge_delivery(context, consumer)
    if not complaint.consumer:
        yield from consumer_gaps
    if requested_consumers(context) is None:
        yield unchecked("the configuration and the waiting pulls were not read")


def _consumer_findings(context: RequestContext, consumers: list[ConsumerState]) -> Iterator[Note]:
    """Yield the pulls that failed during `--listen`, and the findings of the checks of consumers."""
    complaint = context.complaint
    # a consumer's fault is certain if that consumer is named, or if no error or subject points to another request
    is_sure = bool(complaint.consumer) or not (complaint.error or complaint.subject)
    yield from pull_notes.refused_pulls(context, is_sure=is_sure)
    yield from pull_notes.unreceived_pulls(context)
    # CO002 also reports a replica on a node that is down, but a consumer with a leader works without that
    all_have_leaders = bool(consumers) and all(consumer.cluster.get("leader") for consumer in consumers)
    may_only_lack_replica = all_have_leaders and any(node.is_down for node in context.cluster.nodes)
    yield from context.finding_notes("CO002", is_sure=is_sure and not may_only_lack_replica)
    yield from context.link_notes("consumer", is_sure=is_sure)


def _absent_consumer(context: RequestContext, other_names: list[str], consumer_gaps: list[Note]) -> Iterator[Note]:
    """Judge a named consumer that was not seen. It fails only if the list of consumers has no gaps.

    ``other_names`` are the consumers that were seen, and ``consumer_gaps`` the reasons why some may have been missed.
    """
    complaint = context.complaint
    if consumer_gaps:
        yield from consumer_gaps
        if similar := nearest(complaint.consumer, other_names, _TYPO_SIMILARITY):
            yield unchecked(f"{complaint.consumer} is not among the consumers that were seen. {similar}")
        return
    if complaint.stream:
        title = f"Stream {complaint.stream} has no consumer {complaint.consumer}"
    else:
        title = f"No stream has a consumer {complaint.consumer}"
    if context.error.needs:
        # the error blames a setting, which may have refused the creation: the absence is then only its result
        yield Note(title)
        return
    detail = "Servers delete a consumer that has no client for its inactive_threshold: 5 s unless it is durable. "
    detail += nearest(complaint.consumer, other_names)
    fix = "Check the name. Else create the consumer again, as a durable one or with a longer inactive_threshold"
    yield failed(title, fix, detail)


def _judge_delivery(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield the backlog of a consumer, and the reasons why it may not deliver.

    The counts are judged, and a pause is a certain cause, only if the complaint names the consumer.
    """
    name = f"Consumer {consumer.name}"
    is_named = bool(context.complaint.consumer)
    # only a leader reports true counts
    if consumer.is_of_follower:
        yield unseen(f"response from a leader of {consumer.name}")
        return
    readers = "".join(f", read by {peer.label}" for _, peer in clients_in(context.live.readers)[:3])
    yield Note(
        f"{consumer.name}: {consumer.num_pending:,} waiting, {consumer.num_ack_pending:,} unacknowledged{readers}"
    )
    if consumer.paused:
        yield failed(f"{name} is paused", "Resume it (`nats consumer resume`)", is_sure=is_named)
    yield from pull_notes.without_delivery(context, consumer)
    if is_named:
        yield from _judge_backlog(context, consumer)


def _judge_backlog(context: RequestContext, consumer: ConsumerState) -> Iterator[Note]:
    """Yield possible causes in a consumer's counts: missing acknowledgements, redeliveries, no client, no message.

    ``num_pending`` counts undelivered messages, and ``num_waiting`` the pulls that wait for one.
    """
    name = f"Consumer {consumer.name}"
    config = consumer.config
    ack_settings = in_effect(
        context, "consumer.ack_wait", "consumer.backoff", "consumer.max_deliver", "consumer.max_ack_pending"
    )
    if consumer.num_pending and consumer.num_ack_pending == config.get("max_ack_pending"):
        fix = "Check whether the client acknowledges each message. If it only needs more time, raise max_ack_pending"
        yield possible(f"{name} delivers no more until the server records an acknowledgement", fix, ack_settings)
    if consumer.num_redelivered:
        fix = "Acknowledge in time, fetch fewer messages at once, or raise ack_wait. After max_deliver, delivery ends"
        yield possible(f"{name} has redelivered {plural(consumer.num_redelivered, 'message')}", fix, ack_settings)
    has_client = consumer.num_waiting or consumer.push_bound or consumer.num_ack_pending
    if consumer.num_pending and not (has_client or pull_notes.count_of_pulls(context, consumer.name)):
        detail = in_effect(
            context, "consumer.deliver_subject", "consumer.deliver_group", "consumer.max_batch", "consumer.priority*"
        )
        fix = "Start or reconnect its client"
        if "deliver_group" in config:
            fix += ". Its queue must be the deliver_group"
        yield possible(f"{name} has messages, but no client waits for them", fix, detail)
    has_backlog = consumer.num_pending or consumer.num_ack_pending
    has_never_delivered = "consumer_seq" in consumer.delivered and not consumer.delivered["consumer_seq"]
    if not has_backlog and (context.complaint.error or has_never_delivered):
        detail = in_effect(
            context, "consumer.deliver_policy", "consumer.opt_start*", "consumer.filter_subject*", "stream.subjects"
        )
        fix = "If messages are expected, check its filter and its deliver policy. A fetch without messages times out"
        yield possible(f"{name} reports no message to deliver", fix, detail)
