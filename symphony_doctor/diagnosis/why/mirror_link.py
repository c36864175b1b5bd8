"""The link of a mirror or a source: the way of the server's request to its origin, and of the messages back."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import (
    Note,
    RequestContext,
    fault_note,
    gap_notes,
    possible_cause,
    suggest_names,
    unseen_note,
)
from symphony_doctor.diagnosis.why.existence import gaps_in_streams, listed_streams
from symphony_doctor.diagnosis.why.library_read import DOMAIN_FIX
from symphony_doctor.diagnosis.why.paths import API_PREFIX, OriginConfig, exported_subject, origins_of
from symphony_doctor.diagnosis.why.sharing import imports_for, judge_imports, nearest_import
from symphony_doctor.diagnosis.why.subject_links import can_leave_cluster
from symphony_doctor.model import retention
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.jetstream import Stream, StreamState, UpstreamState
from symphony_doctor.model.subjects import overlap
from symphony_doctor.model.words import plural


def mirror_link(context: RequestContext) -> Iterator[Note]:
    """Judge the connection of a mirror or a source to its origin.

    If the stream is unknown, only the findings about mirrors count. With an error, they are only possible causes.
    """
    stream = context.stream
    if stream is None:
        yield from context.link_notes("mirror", is_sure=not context.complaint.error)
        return
    for origin in origins_of(stream):
        yield from _judge_origin(context, stream, origin)


def _judge_origin(context: RequestContext, stream: Stream, origin: OriginConfig) -> Iterator[Note]:
    """Yield notes on whether a mirror or a sourcing stream gets messages from one origin, the stream that it copies.

    A specific cause comes first, then the findings of checks, then the state of the connection to the origin.
    """
    upstream = _upstream_state(stream, origin.name)
    findings = list(context.link_notes("mirror"))
    # ``active`` is negative if there has never been any contact
    has_no_contact = upstream is not None and (upstream.error or upstream.active < 0)

    yield from _judge_origin_settings(context, stream, origin, is_broken=bool(findings or has_no_contact))
    yield from findings
    # the check JS028 reports subject filters that match nothing. Take those of streams, and skip those of consumers
    yield from (note for note in context.finding_notes("JS028") if _is_stream_finding(note))

    if upstream is None:
        yield unseen_note(f"state of its connection to {origin.name}")
    elif has_no_contact and not findings:
        title = f"{stream.name} has no contact with its origin {origin.name}"
        yield fault_note(title, "Examine the origin with --stream", upstream.error or "", is_sure=bool(upstream.error))
    else:
        yield from _judge_lag(context, stream, origin, upstream)


def _judge_lag(
    context: RequestContext, stream: Stream, origin: OriginConfig, upstream: UpstreamState
) -> Iterator[Note]:
    """Yield how far a stream is behind its origin, and whether an origin in the same account seems recreated."""
    yield Note(f"{plural(upstream.lag, 'message')} behind {origin.name}")
    state = retention.led_state(stream)
    is_in_same_account = not origin.api_prefix
    if state is not None and is_in_same_account:
        yield from _suspect_recreated_origin(context, state, origin.name)


def _judge_origin_settings(
    context: RequestContext, stream: Stream, origin: OriginConfig, *, is_broken: bool
) -> Iterator[Note]:
    """Yield the names and imports that can keep a stream from reaching its origin.

    What is judged depends on where the origin is: in the same account, in another JetStream domain, or in another
    account. ``is_broken`` means that the stream has no contact with the origin, or that a check reports a fault.
    """
    if not origin.api_prefix:
        if is_broken:
            yield from _judge_origin_in_account(context, stream, origin)
    elif _is_in_other_domain(context, stream, origin):
        if is_broken:
            title = f"{stream.name} gets no response from the JetStream domain in {origin.api_prefix}"
            yield possible_cause(
                title, DOMAIN_FIX, f"The stream has {origin.field}.external.api = {origin.api_prefix}."
            )
    # The origin is in another account. Its imports are judged even without a known fault if the stream is behind or has
    # never stored a message, or if nothing but an import can lead out of its account.
    elif is_broken or _may_be_stuck(stream, origin) or _needs_imports(context, stream.account):
        yield from _judge_imports_from_origin(context, stream, origin)


def _is_in_other_domain(context: RequestContext, stream: Stream, origin: OriginConfig) -> bool:
    """Tell whether an origin is in another JetStream domain: its API prefix begins with $JS. and is not imported."""
    request = origin.request_subject(origin.api_prefix)
    return origin.api_prefix.startswith("$JS.") and not imports_for(context, stream.account, request)


def _may_be_stuck(stream: Stream, origin: OriginConfig) -> bool:
    """Tell whether a stream is behind its origin, or has never stored a message."""
    state = retention.led_state(stream)
    upstream = _upstream_state(stream, origin.name)
    is_behind = upstream is not None and bool(upstream.lag)
    has_copied_nothing = state is not None and not state.last_sequence
    return is_behind or has_copied_nothing


def _judge_imports_from_origin(context: RequestContext, stream: Stream, origin: OriginConfig) -> Iterator[Note]:
    """Yield notes on the imports that a stream needs to copy from another account: requests, messages, flow control.

    Flow control begins only after many messages, so its import is judged only after a lag or an error about it.
    """
    yield from _judge_request_import(context, stream, origin)
    yield from _judge_delivery_import(context, stream, origin)
    upstream = _upstream_state(stream, origin.name)
    if upstream and (upstream.lag or "flow control" in str(upstream.error)):
        yield from _judge_needed_import(context, stream, "$JS.FC.>", "service", "")


def _needs_imports(context: RequestContext, account: str) -> bool:
    """Tell whether only imports can lead out of an account: it has no mappings, leaf nodes or gateways."""
    states = context.live.in_effect(account).values()
    return bool(states) and not any(state.mappings for state in states) and not can_leave_cluster(context, account)


def _judge_request_import(context: RequestContext, stream: Stream, origin: OriginConfig) -> Iterator[Note]:
    """Yield notes on the service import through which a stream asks its origin in another account for a consumer.

    If the import leads to the JetStream API, it must lead to the right request, in an account that has the origin.
    """
    request = origin.request_subject(origin.api_prefix)
    api_setting = f"{origin.field}.external.api = {origin.api_prefix}"
    yield from _judge_needed_import(context, stream, request, "service", api_setting)

    imports = imports_for(context, stream.account, request, "service")
    # the notes above have reported an absent import
    if not imports:
        return
    share = imports[0]
    arriving_subject = exported_subject(share, request)
    if not arriving_subject.startswith("$JS.API."):
        return
    expected_subject = origin.request_subject(API_PREFIX)
    if overlap(arriving_subject, expected_subject):
        yield from _judge_origin_in_exporter(context, stream, origin, share.account)
    else:
        title = f"The request of {stream.name} for its consumer arrives as {_with_wildcards(arriving_subject)}"
        detail = f"The import has subject = {share.subject} and local_subject = {share.local}."
        yield fault_note(title, f"Let the import lead to {_with_wildcards(expected_subject)}", detail)


def _judge_delivery_import(context: RequestContext, stream: Stream, origin: OriginConfig) -> Iterator[Note]:
    """Yield notes on the stream import through which the messages of an origin in another account arrive.

    The origin sends on the same subject on which the stream listens, so the import must not change that subject.
    """
    delivery_subject = origin.delivery_subject
    deliver_setting = f"{origin.field}.external.deliver = {origin.deliver_prefix or 'none'}"
    yield from _judge_needed_import(context, stream, delivery_subject, "stream", deliver_setting)

    imports = imports_for(context, stream.account, delivery_subject, "stream")
    # the notes above have reported an absent import
    if not imports:
        return
    share = imports[0]
    if exported_subject(share, delivery_subject) != delivery_subject:
        title = f"The import for the messages of {stream.name} changes their subject"
        detail = (
            f"The origin sends them on {_with_wildcards(delivery_subject)}, because the stream has {deliver_setting}. "
            f"The import has subject = {share.subject} and local_subject = {share.local}."
        )
        yield fault_note(title, "Import that subject without a local_subject", detail)


def _judge_needed_import(
    context: RequestContext, stream: Stream, subject: str, kind: str, setting: str
) -> Iterator[Note]:
    """Yield whether the import that a mirror or a source needs for a subject is in effect, or that it is absent.

    ``kind`` is ``service`` or ``stream``. ``setting`` is the stream's setting that causes the subject, as a text, or
    empty.
    """
    if notes := list(judge_imports(context, stream.account, subject, kind)):
        yield from notes
        return
    title = f"Account {context.account_name()} has no {kind} import of {_with_wildcards(subject)}"
    reason = f"Stream {stream.name} uses it, because it has {setting}. " if setting else ""
    detail = reason + nearest_import(context, stream.account, subject, kind)
    yield fault_note(title, f"Export it as a {kind} from the account of the origin, and import it", detail)
    # the check for broken imports
    yield from context.finding_notes("AC011")


def _with_wildcards(subject: str) -> str:
    """Return a subject with a wildcard for the token that the server chooses."""
    return ".".join("*" if token == "x" else token for token in subject.split("."))  # noqa: S105 - not a password


def _judge_origin_in_exporter(
    context: RequestContext, stream: Stream, origin: OriginConfig, exporter: str
) -> Iterator[Note]:
    """Yield a fault if all servers have listed their streams, and the exporting account lacks the origin."""
    nodes = context.cluster.nodes
    names = [other.name for other in context.cluster.streams if other.account == exporter]
    if origin.name in names or not nodes or gap_notes((node.name, node.jetstream) for node in nodes):
        return
    title = f"Account {context.account_name(exporter)} has no stream {origin.name}, the origin of {stream.name}"
    detail = f"The stream has {origin.field}.name = {origin.name}, and the import leads to that account."
    fix = "Create the origin, or correct its name or the account of the import"
    yield fault_note(title, fix, f"{detail} {suggest_names(origin.name, names)}".strip())


def _judge_origin_in_account(context: RequestContext, stream: Stream, origin: OriginConfig) -> Iterator[Note]:
    """Yield a fault if the evidence proves that the account lacks the origin of a stream."""
    if origin.name in listed_streams(context) or gaps_in_streams(context):
        return
    # the check for a missing system bucket of Symphony
    yield from context.finding_notes("JS005", about=Complaint(stream=origin.name))
    title = f"Account {context.account_name()} has no stream {origin.name}, the origin of {stream.name}"
    detail = f"The stream has {origin.field}.name = {origin.name}, and no {origin.field}.external.api."
    yield fault_note(
        title, "Create the origin, or correct its name. An origin in another account needs `external`", detail
    )


def _suspect_recreated_origin(context: RequestContext, state: StreamState, name: str) -> Iterator[Note]:
    """Yield a possible cause if the origin ``name`` has messages, and was created after the stream last stored one.

    The origin may then have been created again, and the stream's reported lag is not to be trusted. The checks wait
    until such an origin is older, and allow for clocks that differ. This does not wait, because a user has
    complained.
    """
    origin = retention.led_state(context.cluster.stream(state.account, name))
    if origin is not None and origin.messages and 0 < state.last_at < origin.created_at:
        title = f"{state.config.name} has stored nothing since its origin {name} was created"
        detail = "If the origin was created again, its sequences began again, and the stream waits for a former one."
        fix = f"If this lasts for a minute, {doctor_command('run')} shows the repair"
        if not state.config.mirror:
            fix = f"If this lasts, give source {name} a new filter_subject that names all its subjects"
        yield possible_cause(title, fix, detail)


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
