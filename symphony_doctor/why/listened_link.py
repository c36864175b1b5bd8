"""The link "advisories": what `--listen` has seen, and what it cannot see."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import plural
from symphony_doctor.why.context import LinkState, Note, RequestContext, failed, gaps, possible
from symphony_doctor.why.pull_notes import count_of_pulls
from symphony_doctor.why.responses import Event, Listened

_NOT_REPORTED = "a refused publish or an unanswered request causes no advisory"


def advisories(context: RequestContext) -> Iterator[Note]:
    """Yield the refused requests with their clients, the other advisories, the pulls, and the counters."""
    found = context.live.advisories
    listened = context.live.listened
    if found is None or listened is None:
        return
    events = items_of(found)
    for line, count in Counter(map(_line_of, events)).items():
        yield Note(f"{count} of {line}")
    yield from gaps([("", found)])
    yield from _pulls(context, listened)
    if summary := "; ".join(_summary(context, found, listened)):
        yield Note(f"in {listened.seconds:g} s: {summary}")
    yield from _causes(context, found)
    if isinstance(found, Seen) and not found.lacking and not any(event.error for event in events):
        yield Note(_NOT_REPORTED, state=LinkState.NOT_SEEN)


def _line_of(event: Event) -> str:
    if event.error:
        return f"{event.client.label}: {event.subject.removeprefix('$JS.API.')}: {event.error}"
    return f"{event.stream} {event.consumer}: {event.action or event.type.rpartition('.')[2]}"


def _causes(context: RequestContext, found: Evidence[list[Event]]) -> Iterator[Note]:
    events = items_of(found)
    if refused := next((event for event in events if event.error), None):
        known = known_error(refused.error) or KnownError()
        is_sure = not known.is_routine and known == context.error
        title = f"The servers refuse {refused.subject} of {refused.client.label}: {refused.error}"
        yield failed(title, known.advice or "Correct this request in the client", is_sure=is_sure)
    if lost := next((event for event in events if event.type.endswith(("max_deliver", "terminated"))), None):
        fix = "Find out why its client does not acknowledge them. The server does not deliver them again"
        yield possible(f"Consumer {lost.consumer} of stream {lost.stream} has given up messages", fix)


def _pulls(context: RequestContext, listened: Listened) -> Iterator[Note]:
    """Yield the reasons why pulls were not seen, each once."""
    reasons = [listened.pulls_lacking, *(watched.lacking for watched in listened.consumers.values())]
    for reason in dict.fromkeys(filter(None, reasons)):
        yield Note(f"pulls for {context.complaint.stream}: {reason.why}", state=LinkState.NOT_SEEN, missing=reason)


def _summary(context: RequestContext, found: Evidence[list[Event]], listened: Listened) -> Iterator[str]:
    """Yield what the subscriptions and the counters show of the whole time."""
    named = context.complaint.consumer
    names = [named] if named else dict.fromkeys([*listened.consumers, *listened.counted_pulls])
    counts = {name: count for name in names if (count := count_of_pulls(context, name)) is not None}
    for name in sorted(counts, key=counts.__getitem__, reverse=True)[:3]:
        yield f"{plural(counts[name], 'pull') if counts[name] else 'no pull'} seen for {name}"
    if (stored := _stored_messages(context, listened.before)) is not None:
        yield f"{context.complaint.stream} stored {plural(stored, 'message') if stored else 'no message'}"
    if isinstance(found, Seen) and not found.lacking:
        if not any(event.error for event in found.value):
            yield "no API error was reported" + (
                f" about {context.complaint.stream}" if context.complaint.stream else ""
            )
    elif not listened.has_own_errors:
        before, after = (
            _api_errors(cluster, context.complaint.account) for cluster in (listened.before, context.cluster)
        )
        if before is not None and after is not None and after > before:
            yield f"the servers counted {plural(after - before, 'API error')} of the account"


def _stored_messages(context: RequestContext, before: Cluster) -> int | None:
    """Return the increase of the last sequence, if a leader has reported both values."""
    streams = before.stream(context.complaint.account, context.complaint.stream), context.stream
    first, last = (retention.led_state(stream) if stream else None for stream in streams)
    if first is None or last is None or last.last_sequence < first.last_sequence:
        return None
    return last.last_sequence - first.last_sequence if first.created_at == last.created_at else None


def _api_errors(cluster: Cluster, account: str) -> int | None:
    """Return the refused requests of an account. Each server reports the sum of all, with some delay."""
    counts = [0]
    for node in cluster.nodes:
        if not isinstance(node.jetstream, Seen) or node.jetstream.lacking:
            return None
        counts += [counter.errors for counter in node.jetstream.value.account_api if counter.account == account]
    return max(counts)
