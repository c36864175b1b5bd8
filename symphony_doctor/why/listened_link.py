"""The link that shows what `--listen` has seen."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from symphony_doctor.formats.nats.known_errors import KnownError, known_error
from symphony_doctor.model.lookup import items_of
from symphony_doctor.why.way import Note, Way, failed, gaps, possible


def advisories(way: Way) -> Iterator[Note]:
    """Yield the refused requests with their clients, and the other advisories."""
    if (found := way.live.advisories) is None:
        return
    lines = Counter(
        f"{it.client.label}: {it.subject.removeprefix('$JS.API.')}: {it.error}"
        if it.error
        else f"{it.stream} {it.consumer}: {it.action or it.type.rpartition('.')[2]}"
        for it in items_of(found)
    )
    notes = [*(Note(f"{count} of {line}") for line, count in lines.items()), *gaps([("", found)])]
    yield from notes or [Note("no JetStream request was refused meanwhile")]
    for event in [each for each in items_of(found) if each.error][:1]:
        known = known_error(event.error) or KnownError()
        is_sure = not known.is_routine and known == way.error
        title = f"The servers refuse {event.subject} of {event.client.label}: {event.error}"
        yield failed(title, known.advice or "Correct this request in the client", is_sure=is_sure)
    for event in [each for each in items_of(found) if each.type.endswith(("max_deliver", "terminated"))][:1]:
        fix = "Find out why its client does not acknowledge them. The server does not deliver them again"
        yield possible(f"Consumer {event.consumer} of stream {event.stream} has given up messages", fix)
