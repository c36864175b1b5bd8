"""The link "advisories": what `--listen` has seen, and what it cannot see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from symphony_doctor.diagnosis.why.consumers import consumers_of
from symphony_doctor.diagnosis.why.context import LinkState, Note, RequestContext, fault_note, gap_notes, possible_cause
from symphony_doctor.diagnosis.why.listened import stored_while_listening
from symphony_doctor.diagnosis.why.pull_notes import count_of_pulls
from symphony_doctor.diagnosis.why.responses import DUPLICATE, STORED, Event, Listened
from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import first_few, plural

_NOT_REPORTED = "a refused publish or an unanswered request causes no advisory"


def advisories_link(context: RequestContext) -> Iterator[Note]:
    """Yield what `--listen` has seen: JetStream advisories, writes, a summary of the traffic, and the causes in these.

    Also yield what it could not see. Yield nothing without `--listen`.
    """
    evidence = context.live.advisories
    listened = context.live.listened
    if evidence is None or listened is None:
        return

    advisories = items_of(evidence)
    counts_by_description = Counter(map(_describe_advisory, advisories))
    for description, count in counts_by_description.items():
        yield Note(f"{count} of {description}")
    yield from _write_notes(listened)
    yield from gap_notes([("", evidence)])
    yield from _unseen_pulls(context, listened)
    if summary := "; ".join(_summary_phrases(context, evidence, listened)):
        yield Note(f"in {listened.seconds:g} s: {summary}")
    yield from _refusal_causes(context, advisories, listened)
    yield from _loss_causes(context, advisories, listened)

    # some failures cause no advisory, so even a complete list without errors does not prove that all is well
    if _was_nothing_reported(evidence, listened):
        yield Note(_NOT_REPORTED, state=LinkState.NOT_SEEN)


def _was_nothing_reported(evidence: Evidence[list[Event]], listened: Listened) -> bool:
    """Tell whether `--listen` received all advisories, but saw no error in them and no response to a write."""
    are_all_seen = isinstance(evidence, Seen) and not evidence.lacking
    has_seen_responses = any(write.response for write in listened.writes)
    has_seen_errors = any(advisory.error for advisory in items_of(evidence))
    return are_all_seen and not has_seen_responses and not has_seen_errors


def _describe_advisory(event: Event) -> str:
    """Describe an advisory in one line: a refused request, or an event of a stream or a consumer."""
    if event.error:
        return f"{event.client.label}: {event.subject.removeprefix('$JS.API.')}: {event.error}"
    _, _, short_type = event.type.rpartition(".")
    return f"{event.stream} {event.consumer}: {event.action or short_type}"


def _write_notes(listened: Listened) -> Iterator[Note]:
    """Yield the writes that were seen, with the names of their headers and the responses to them."""
    if not listened.writes:
        return
    header_names = listened.header_names()
    headers = f" with {first_few(header_names, 3)}" if header_names else ""
    responses = Counter(write.response for write in listened.writes if write.response)
    outcome = ", ".join(f"{count} {response}" for response, count in responses.most_common(3))
    unseen_responses = listened.writes_lacking.why if listened.writes_lacking else "no response was seen"
    yield Note(f"{plural(len(listened.writes), 'write')}{headers}: {outcome or unseen_responses}")


def _refusal_causes(context: RequestContext, advisories: Sequence[Event], listened: Listened) -> Iterator[Note]:
    """Yield as causes the first API request and the first write that the servers refused during `--listen`."""
    yield from _refused_request_cause(context, advisories)
    yield from _refused_write_cause(context, listened)


def _refused_request_cause(context: RequestContext, advisories: Sequence[Event]) -> Iterator[Note]:
    """Yield the first API request that the servers refused as a cause.

    The cause is certain if it has the error that the user reported, unless working clients get that error too.
    """
    refused_requests = [advisory for advisory in advisories if advisory.error]
    if refused_requests:
        request = refused_requests[0]
        error = known_error(request.error) or KnownError()
        is_sure = not error.is_routine and error == context.error
        title = f"The servers refuse {request.subject} of {request.client.label}: {request.error}"
        yield fault_note(title, error.advice or "Correct this request in the client", is_sure=is_sure)


def _refused_write_cause(context: RequestContext, listened: Listened) -> Iterator[Note]:
    """Yield the first write that the stream refused as a cause. It is certain if the user reported the same error."""
    refused_writes = [write for write in listened.writes if write.response not in {"", STORED, DUPLICATE}]
    if refused_writes:
        write = refused_writes[0]
        error = known_error(write.response) or KnownError()
        title = f"The stream refuses a write to {write.subject}: {write.response}"
        yield fault_note(title, error.advice or "Correct this request in the client", is_sure=error == context.error)


def _loss_causes(context: RequestContext, advisories: Sequence[Event], listened: Listened) -> Iterator[Note]:
    """Yield as possible causes a deletion of the complaint's stream or consumer, and messages that were given up."""
    stream = context.complaint.stream
    consumer = context.complaint.consumer
    deletion_count = _count_deletions(advisories, stream, consumer)
    if deletion_count:
        label = f"Consumer {consumer}" if consumer else f"Stream {stream}"
        title = f"{label} was deleted {plural(deletion_count, 'time')} in {listened.seconds:g} s"
        yield possible_cause(
            title, "Find the client that deletes it. Two clients that each create it again need two names"
        )

    losses = [advisory for advisory in advisories if advisory.type.endswith(("max_deliver", "terminated"))]
    if losses:
        loss = losses[0]
        fix = "Check whether its client acknowledges them in time. The server does not deliver them again"
        yield possible_cause(f"Consumer {loss.consumer} of stream {loss.stream} has given up messages", fix)


def _count_deletions(advisories: Sequence[Event], stream: str, consumer: str) -> int:
    """Count the advisories that report the deletion of a consumer, or of the stream if ``consumer`` is empty."""
    deletions = [advisory for advisory in advisories if advisory.action == "delete"]
    return sum((deletion.stream, deletion.consumer) == (stream, consumer) for deletion in deletions)


def _unseen_pulls(context: RequestContext, listened: Listened) -> Iterator[Note]:
    """Yield the reasons why pulls were not seen, each once."""
    reasons = [listened.pulls_lacking, *(watched.lacking for watched in listened.consumers.values())]
    for reason in dict.fromkeys(filter(None, reasons)):
        yield Note(f"pulls for {context.complaint.stream}: {reason.why}", state=LinkState.NOT_SEEN, missing=reason)


def _summary_phrases(context: RequestContext, evidence: Evidence[list[Event]], listened: Listened) -> Iterator[str]:
    """Yield phrases on the pulls, the stored messages and the API errors during `--listen`."""
    complaint = context.complaint
    for consumer_name, pull_count in _pulls_by_consumer(context, listened).most_common(3):
        pulls = plural(pull_count, "pull") if pull_count else "no pull"
        yield f"{pulls} seen for {consumer_name}"

    stored_count = stored_while_listening(context)
    if stored_count is not None:
        messages = plural(stored_count, "message") if stored_count else "no message"
        yield f"{complaint.stream} stored {messages}"
    yield from _api_error_phrases(context, evidence, listened)


def _api_error_phrases(context: RequestContext, evidence: Evidence[list[Event]], listened: Listened) -> Iterator[str]:
    """Yield a phrase if the advisories in ``evidence`` report no API error, or if the servers have counted some.

    The counters of the servers are used only if the advisories are incomplete, and only if none of the doctor's own
    requests has failed, because those raise the counters too.
    """
    complaint = context.complaint

    if isinstance(evidence, Seen) and not evidence.lacking:
        if not any(advisory.error for advisory in evidence.value):
            scope = f" about {complaint.stream}" if complaint.stream else ""
            yield f"no API error was reported{scope}"
    elif not listened.has_own_errors:
        errors_before = _api_error_count(listened.before, complaint.account)
        errors_after = _api_error_count(context.cluster, complaint.account)
        if errors_before is not None and errors_after is not None and errors_after > errors_before:
            yield f"the servers counted {plural(errors_after - errors_before, 'API error')} of the account"


def _pulls_by_consumer(context: RequestContext, listened: Listened) -> Counter[str]:
    """Return the known numbers of pulls during `--listen`: for the named consumer, or else for all."""
    named_consumer = context.complaint.consumer
    names = [named_consumer] if named_consumer else [*listened.consumers, *listened.counted_pulls]
    consumers = items_of(consumers_of(context))
    push_consumers = {consumer.name for consumer in consumers if consumer.config.get("deliver_subject")}
    counts = Counter[str]()
    for name in names:
        count = count_of_pulls(context, name)
        if count or (count == 0 and name not in push_consumers):
            counts[name] = count
    return counts


def _api_error_count(cluster: Cluster, account: str) -> int | None:
    """Return the number of refused API requests of an account; ``None`` unless all servers have reported.

    Each server reports the sum of all servers with some delay, so the highest number is the newest.
    """
    counts = [0]
    for node in cluster.nodes:
        if not isinstance(node.jetstream, Seen) or node.jetstream.lacking:
            return None
        counts += [counter.errors for counter in node.jetstream.value.account_api if counter.account == account]
    return max(counts)
