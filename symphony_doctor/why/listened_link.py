"""The link "advisories": what `--listen` has seen, and what it cannot see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.why.consumers import consumers_of
from symphony_doctor.why.context import LinkState, Note, RequestContext, failed, gaps, possible
from symphony_doctor.why.listened import stored_while_listening
from symphony_doctor.why.pull_notes import count_of_pulls
from symphony_doctor.why.responses import DUPLICATE, STORED, Event, Listened

_NOT_REPORTED = "a refused publish or an unanswered request causes no advisory"


def advisories_link(context: RequestContext) -> Iterator[Note]:
    """Yield the observations of `--listen`: JetStream advisories, pulls, and counters. Yield nothing without it."""
    evidence = context.live.advisories
    listened = context.live.listened
    if evidence is None or listened is None:
        return
    events = items_of(evidence)
    for line, count in Counter(map(_line_of, events)).items():
        yield Note(f"{count} of {line}")
    yield from _write_notes(listened)
    yield from gaps([("", evidence)])
    yield from _unseen_pulls(context, listened)
    if summary := "; ".join(_summary(context, evidence, listened)):
        yield Note(f"in {listened.seconds:g} s: {summary}")
    yield from _causes(context, evidence, listened)
    are_all_seen = isinstance(evidence, Seen) and not evidence.lacking
    # some failures cause no advisory, so even a complete list without errors does not rule out this link
    has_seen_responses = any(write.response for write in listened.writes)
    if are_all_seen and not has_seen_responses and not any(event.error for event in events):
        yield Note(_NOT_REPORTED, state=LinkState.NOT_SEEN)


def _line_of(event: Event) -> str:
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


def _causes(context: RequestContext, evidence: Evidence[list[Event]], listened: Listened) -> Iterator[Note]:
    """Yield as causes the first refusal of a request and of a write, deletions, and messages that were given up.

    ``evidence`` has the advisories. A refusal is certain if it is the user's error, unless working clients get it too.
    """
    events = items_of(evidence)
    refusals = [event for event in events if event.error]
    if refusals:
        refusal = refusals[0]
        error = known_error(refusal.error) or KnownError()
        is_sure = not error.is_routine and error == context.error
        title = f"The servers refuse {refusal.subject} of {refusal.client.label}: {refusal.error}"
        yield failed(title, error.advice or "Correct this request in the client", is_sure=is_sure)
    write_refusals = [write for write in listened.writes if write.response not in {"", STORED, DUPLICATE}]
    if write_refusals:
        write = write_refusals[0]
        error = known_error(write.response) or KnownError()
        title = f"The stream refuses a write to {write.subject}: {write.response}"
        yield failed(title, error.advice or "Correct this request in the client", is_sure=error == context.error)
    named = (context.complaint.stream, context.complaint.consumer)
    deletions = [event for event in events if event.action == "delete" and (event.stream, event.consumer) == named]
    if deletions:
        what = f"Consumer {named[1]}" if named[1] else f"Stream {named[0]}"
        title = f"{what} was deleted {plural(len(deletions), 'time')} in {listened.seconds:g} s"
        yield possible(title, "Find the client that deletes it. Two clients that each create it again need two names")
    losses = [event for event in events if event.type.endswith(("max_deliver", "terminated"))]
    if losses:
        loss = losses[0]
        fix = "Check whether its client acknowledges them in time. The server does not deliver them again"
        yield possible(f"Consumer {loss.consumer} of stream {loss.stream} has given up messages", fix)


def _unseen_pulls(context: RequestContext, listened: Listened) -> Iterator[Note]:
    """Yield the reasons why pulls were not seen, each once."""
    reasons = [listened.pulls_lacking, *(watched.lacking for watched in listened.consumers.values())]
    for reason in dict.fromkeys(filter(None, reasons)):
        yield Note(f"pulls for {context.complaint.stream}: {reason.why}", state=LinkState.NOT_SEEN, missing=reason)


def _summary(context: RequestContext, evidence: Evidence[list[Event]], listened: Listened) -> Iterator[str]:
    """Yield phrases on the pulls, the stored messages and the API errors during `--listen`.

    ``evidence`` has the advisories. If they are incomplete, the error counters of the servers stand in, unless the
    doctor's own requests may have raised them.
    """
    complaint = context.complaint
    for name, count in _pulls_by_consumer(context, listened).most_common(3):
        pulls = plural(count, "pull") if count else "no pull"
        yield f"{pulls} seen for {name}"
    stored = stored_while_listening(context)
    if stored is not None:
        messages = plural(stored, "message") if stored else "no message"
        yield f"{complaint.stream} stored {messages}"
    if isinstance(evidence, Seen) and not evidence.lacking:
        if not any(event.error for event in evidence.value):
            scope = f" about {complaint.stream}" if complaint.stream else ""
            yield f"no API error was reported{scope}"
    elif not listened.has_own_errors:
        before = _api_errors(listened.before, complaint.account)
        after = _api_errors(context.cluster, complaint.account)
        if before is not None and after is not None and after > before:
            yield f"the servers counted {plural(after - before, 'API error')} of the account"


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


def _api_errors(cluster: Cluster, account: str) -> int | None:
    """Return the number of refused API requests of an account; ``None`` unless all servers have reported.

    Each server reports the sum of all servers with some delay, so the highest number is the newest.
    """
    counts = [0]
    for node in cluster.nodes:
        if not isinstance(node.jetstream, Seen) or node.jetstream.lacking:
            return None
        counts += [counter.errors for counter in node.jetstream.value.account_api if counter.account == account]
    return max(counts)
