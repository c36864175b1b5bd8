"""The links of JetStream: stream, mirror or source, and consumer."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model import retention
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import Stream, StreamState
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.subjects import overlap, own_subjects
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.reports._words import duration
from symphony_doctor.why import pull_notes
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.context import Note, RequestContext, failed, gaps, nearest, possible, unchecked, unseen
from symphony_doctor.why.existence import gaps_in_streams, listed_streams, unanswered_streams
from symphony_doctor.why.history import memory_loss
from symphony_doctor.why.responses import ConsumerState, clients_in
from symphony_doctor.why.settings import consumers_of, in_effect, requested_consumers
from symphony_doctor.why.subject_links import DOMAIN, imports_of

_CHANGE = "Change the configuration of the stream, if this is not intended"
_SIMILAR = 0.8
"""The similarity from which on a name looks like a typing error."""
_MIRROR = ("JS008", "JS029")


def stream(context: RequestContext) -> Iterator[Note]:
    """Judge whether the stream exists, has a leader, and would store a message."""
    about = context.complaint
    found = context.stream
    if about.stream or not about.subject:
        yield from context.finding_notes("JS004", "JS035", "JS036", "DL003")
        yield from context.finding_notes("JS009", "JS017", "JS010", "JS003", "JS002", is_sure=False)
    # wrong content causes no error, except those whose entries name these checks
    yield from context.finding_notes("JS016", "JS025", "JS026", is_sure=not about.error)
    if not about.stream:
        yield from [unseen("stream was named; use --bucket or --stream")] * (not about.subject)
        for name in unanswered_streams(context):
            yield from _leaderless(context, name, is_sure=False)
    elif about.stream in unanswered_streams(context) and retention.led_state(found) is None:
        yield from _leaderless(context, about.stream, is_sure=True)
    elif found is None:
        yield from _absent(context)
    elif (state := retention.led_state(found)) is None:
        yield from context.finding_notes("QU001", "JS006")
        yield from gaps_in_streams(context) or [unseen(f"response from a leader of {found.name}")]
    else:
        yield Note(f"{found.name} has {plural(state.messages, 'message')}; {state.leader or 'its server'} leads it")
        losses = list(memory_loss(context, found, state))
        yield from losses
        yield from _stores(context, found, state)
        if not state.messages:
            yield from _empty(context, f"Stream {found.name}", state, may_be_lost=bool(losses))


def _leaderless(context: RequestContext, name: str, *, is_sure: bool) -> Iterator[Note]:
    """Yield the notes on a stream that the meta leader lists without a response from its leader."""
    down = [node.name for node in context.cluster.nodes if node.is_down]
    detail = "A stream needs a majority of its replicas for a leader: with one or two replicas, it needs all."
    fix = f"Start {join_names(down)}" if down else "Check that the nodes of its replicas run and have routes"
    yield failed(f"Stream {name} exists, but no leader of it responds", fix, detail, is_sure=is_sure)


def _absent(context: RequestContext) -> Iterator[Note]:
    about = context.complaint
    streams = context.cluster.streams
    others = first_few((context.name(each.account) for each in streams if each.name == about.stream), 3)
    if others and not about.account:
        yield unseen(f"account was named, and {others} have this stream")
        return
    names = listed_streams(context)
    if about.stream in names:
        yield unseen(f"response from the node that leads {about.stream}")
        return
    yield from context.finding_notes("QU001", "JS006", "JS005")
    yield from context.finding_notes("DL006", "JS013", "JS020", "JS015", is_sure=False)
    if lacking := gaps_in_streams(context):
        yield from lacking
        if similar := nearest(about.stream, names, _SIMILAR):
            yield unchecked(f"{about.stream} is not among the streams that were seen. {similar}")
        return
    title = f"{f'Account {context.name()} has no' if about.account else 'No account has a'} stream {about.stream}"
    detail = nearest(about.stream, names)
    if _may_refuse_creation(context.error):
        yield Note(f"{title}. {detail}")
    else:
        fix = (
            f"Check the name and the account. If the stream is lost, {doctor_command('backup list')} shows its backups"
        )
        yield failed(title, fix, f"It exists in account {others}. " * bool(others) + detail)


def _may_refuse_creation(error: KnownError) -> bool:
    """Tell whether an error can be the response to the request that creates the stream."""
    if "LG003" in error.checks:  # the check for failed attempts to create a bucket
        return True
    if error.needs is None:
        return False
    if error.needs.changed or error.needs.named:
        return True
    is_rule_of_existing_stream = error.needs.patterns[0].startswith(("stream.", "consumer"))
    return not is_rule_of_existing_stream


def _stores(context: RequestContext, found: Stream, state: StreamState) -> Iterator[Note]:
    config = found.config
    name = f"Stream {found.name}"
    subject = context.complaint.subject
    is_read = bool(context.complaint.consumer) or subject.startswith("$JS.")
    subjects = [each.subject for each in context.live.hops] or [subject]
    is_taken = any(overlap(it, each) for it in own_subjects(config) for each in subjects)
    if config.mirror and not is_read and context.error.first_link == "subscriber":
        yield possible(f"{name} is a mirror, which takes no writes", "Let the owner of its origin make the change")
    elif subject and not (is_read or is_taken or config.mirror or config.sources):
        yield failed(f"{name} does not take {subject}", "Correct the subject", in_effect(context, "stream.subjects"))
    if not is_read and retention.refuses_when_full(config) and retention.reached_limit(state):
        yield from context.finding_notes("JS009", is_sure=not context.complaint.is_read)
    yield from _traced(context, name)
    if retention.setting(config, "retention") == "interest" and not state.consumers:
        fix = "Create the consumers before clients publish, or use limits retention"
        yield possible(f"{name} has interest retention and no consumer, so it drops each message", fix)
    for key, effect in (("no_ack", "publishers time out"), ("sealed", "it refuses messages")):
        if retention.setting(config, key):
            yield possible(f"{name} has {key} set, so {effect}", _CHANGE)
    if not retention.setting(config, "allow_direct") and ".DIRECT.GET." in subject:
        yield failed(f"{name} lacks allow_direct, so a direct get has no responders", _CHANGE)


def _empty(context: RequestContext, name: str, state: StreamState, *, may_be_lost: bool) -> Iterator[Note]:
    if state.last_sequence and not retention.removes_acknowledged(state.config):
        if limit := in_effect(context, "stream.max_age") if not context.error.is_transient else "":
            yield possible(f"{name} has removed all of its {plural(state.last_sequence, 'message')}", _CHANGE, limit)
    elif not state.last_sequence and context.complaint.consumer and not may_be_lost:
        age = duration(context.cluster.observed_at - state.created_at)
        title = f"{name} has had no message since it was created {age} ago"
        starts = [each.server.value.started_at for each in context.cluster.nodes if isinstance(each.server, Seen)]
        is_complete = len(starts) == context.cluster.size and not gaps(
            (it.name, it.jetstream) for it in context.cluster.nodes
        )
        is_new = is_complete and all(
            each.state and each.state.created_at > min(starts) for each in context.cluster.streams
        )
        lost = "No stream is older than the start of the nodes: they started with empty stores. " * bool(is_new)
        fix = "Check the subject of the publishers. If the stream is older, see why it was lost, and restore a backup"
        yield possible(title, fix, lost + in_effect(context, "stream.subjects"))


def _traced(context: RequestContext, name: str) -> Iterator[Note]:
    for node, trace in context.live.traces.items():
        for event in (it for it in items_of(trace) if it.type == "js"):
            known = known_error(event.error)
            refusal = failed(
                f"{name} refuses messages: {event.error}", known.advice if known and known.advice else _CHANGE
            )
            yield refusal if event.error else Note("it accepts a traced message", node)
        if isinstance(trace, Missing):
            text = f"not traced: {trace.why}"
            # the checks stand in for a trace that an old server or the user's permissions rule out
            yield Note(text, node) if trace.reason in {Reason.NOT_READ, Reason.NOT_ALLOWED} else unchecked(text, node)
        elif not context.complaint.subject and not any(it.type in {"js", "sm"} for it in trace.value):
            yield from context.finding_notes("RT006", "RT010", "RT011")
            yield failed(f"{name} does not get a traced message", "Move its leader, and check the routes", node=node)


def mirror(context: RequestContext) -> Iterator[Note]:
    """Judge the connection of a mirror or a source to its origin."""
    found = context.stream
    if found is None:
        yield from context.finding_notes(*_MIRROR, is_sure=not context.complaint.error)
        return
    origins = {"mirror": found.config.mirror} | {f"sources.{at}": it for at, it in enumerate(found.config.sources)}
    state = retention.led_state(found)
    for path, name in ((path, name) for path, name in origins.items() if name):
        api, deliver = (retention.setting(found.config, f"{path}.external.{key}") for key in ("api", "deliver"))
        upstream = next((each for each in state.upstreams if each.name == name), None) if state else None
        findings = [*context.finding_notes(*_MIRROR)]
        is_broken = bool(findings or (upstream and (upstream.error or upstream.active < 0)))
        if is_broken and not api and name not in listed_streams(context) and not gaps_in_streams(context):
            yield from context.finding_notes("JS005", about=Complaint(stream=name))
            fix = "Create the origin, or correct its name. An origin in another account needs `external`"
            yield failed(f"Account {context.name()} has no stream {name}, the origin of {found.name}", fix)
        if is_broken and api.startswith("$JS."):
            yield possible(f"{found.name} gets no response from the JetStream domain in {api}", DOMAIN)
        needed = {f"{api}.CONSUMER.CREATE.>": "service", f"{deliver or '$JS'}.>": "stream"}
        # flow control begins only after many messages
        needed |= (
            {"$JS.FC.>": "service"} if upstream and (upstream.lag or "flow control" in str(upstream.error)) else {}
        )
        is_idle = is_broken or (upstream and upstream.lag) or (state and not state.last_sequence)
        for subject, kind in needed.items() if is_idle and api and not api.startswith("$JS.") else ():
            lacks = failed(
                f"Account {context.name()} has no {kind} import of {subject}",
                f"Export it as a {kind} from the account of {name}, and import it",
            )
            yield from [*imports_of(context, found.account, subject, kind)] or [*context.finding_notes("AC011"), lacks]
        yield from (
            *findings,
            *(it for it in context.finding_notes("JS028") if it.cause and it.cause.finding.subject.kind == "stream"),
        )
        if upstream is None:
            yield unseen(f"state of its connection to {name}")
        elif is_broken and not findings:
            title = f"{found.name} has no contact with its origin {name}"
            yield failed(title, "Examine the origin with --stream", upstream.error or "", is_sure=bool(upstream.error))
        else:
            yield Note(f"{plural(upstream.lag, 'message')} behind {name}")


def consumer(context: RequestContext) -> Iterator[Note]:
    """Judge whether the consumer exists and delivers; without a name, each consumer of the stream."""
    about = context.complaint
    every = consumers_of(context)
    # the fault of some consumer need not be that of this request
    is_sure = bool(about.consumer) or not (about.error or about.subject)
    found = [each for each in items_of(every) if about.consumer in {"", each.name}]
    # a consumer works without the replica on a node that is down
    is_led = found and all(it.cluster.get("leader") for it in found) and any(it.is_down for it in context.cluster.nodes)
    yield from pull_notes.refused_pulls(context, is_sure=is_sure)
    yield from pull_notes.unreceived_pulls(context)
    yield from context.finding_notes("CO002", is_sure=is_sure and not is_led)
    yield from context.finding_notes("JS028", "CO006", "CO001", "CO005", "CO004", "CO007", is_sure=is_sure)
    yield from context.finding_notes("CO003", is_sure=False)
    if not about.consumer and (context.stream is None or not items_of(every)):
        return
    lacking = gaps([("", every)])
    if found:
        yield from (note for each in found[:20] for note in _delivers(context, each))
        yield from () if about.consumer else lacking
        if requested_consumers(context) is None:
            yield unchecked("the configuration and the waiting pulls were not read")
    elif lacking:
        yield from lacking
        if similar := nearest(about.consumer, (each.name for each in items_of(every)), _SIMILAR):
            yield unchecked(f"{about.consumer} is not among the consumers that were seen. {similar}")
    else:
        title = f"{f'Stream {about.stream} has no' if about.stream else 'No stream has a'} consumer {about.consumer}"
        detail = "Servers delete a consumer that has no client for its inactive_threshold: 5 s unless it is durable. "
        fix = "Check the name. Else create the consumer again, as a durable one or with a longer inactive_threshold"
        detail += nearest(about.consumer, (each.name for each in items_of(every)))
        yield Note(title) if context.error.needs else failed(title, fix, detail)


def _delivers(context: RequestContext, found: ConsumerState) -> Iterator[Note]:
    name = f"Consumer {found.name}"
    config = found.config
    is_named = bool(context.complaint.consumer)
    if found.is_of_follower:
        yield unseen(f"response from a leader of {found.name}")
        return
    readers = "".join(f", read by {each.label}" for _, each in clients_in(context.live.readers)[:3])
    yield Note(f"{found.name}: {found.num_pending:,} waiting, {found.num_ack_pending:,} unacknowledged{readers}")
    if found.paused:
        yield failed(f"{name} is paused", "Resume it (`nats consumer resume`)", is_sure=is_named)
    yield from pull_notes.without_delivery(context, found)
    if not is_named:
        return
    timing = in_effect(
        context, "consumer.ack_wait", "consumer.backoff", "consumer.max_deliver", "consumer.max_ack_pending"
    )
    if found.num_pending and found.num_ack_pending == config.get("max_ack_pending"):
        fix = "Let the client acknowledge each message, or raise max_ack_pending"
        yield possible(f"{name} delivers no more until its client acknowledges", fix, timing)
    if found.num_redelivered:
        fix = "Acknowledge in time, fetch fewer messages at once, or raise ack_wait. After max_deliver, delivery ends"
        yield possible(f"{name} has redelivered {plural(found.num_redelivered, 'message')}", fix, timing)
    has_client = found.num_waiting or found.push_bound or found.num_ack_pending
    if found.num_pending and not (has_client or pull_notes.count_of_pulls(context, found.name)):
        detail = in_effect(
            context, "consumer.deliver_subject", "consumer.deliver_group", "consumer.max_batch", "consumer.priority*"
        )
        fix = "Start or reconnect its client" + ". Its queue must be the deliver_group" * ("deliver_group" in config)
        yield possible(f"{name} has messages, but no client waits for them", fix, detail)
    if not (found.num_pending or found.num_ack_pending) and (
        context.complaint.error or not found.delivered.get("consumer_seq", 1)
    ):
        detail = in_effect(
            context, "consumer.deliver_policy", "consumer.opt_start*", "consumer.filter_subject*", "stream.subjects"
        )
        fix = "If messages are expected, check its filter and its deliver policy. A fetch without messages times out"
        yield possible(f"{name} has no message to deliver", fix, detail)
