"""The timeline of a cluster, from the whole logs of its nodes and from the journal of repairs."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.errors import UsageError
from symphony_doctor.formats.times import DAY, TimeForm, read_time
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.timeline import Event, EventKind, Timeline
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.request import Request
from symphony_doctor.timeline.episodes import timeline_of
from symphony_doctor.workflows.gather import observe

_NO_CHANGE = frozenset({journals.PLANNED, journals.REFUSED, journals.ADDED, journals.REMOVED})


async def past_of(
    request: Request, since: str, until: str, journal: Path | None, secrets: Secrets
) -> tuple[Timeline, Cluster]:
    """Read the logs and return the timeline. Raises ``UsageError`` for an empty period.

    ``since`` and ``until`` are valid times. They count from now, or from the time of a bundle.
    """
    begin, _ = _period(since, until, time.time())
    cluster = await observe(replace(request, history_since=begin, read_data=False), secrets)
    entries = journals.Journal(journal, secrets.leaks).entries() if journal is not None else ()
    return timeline_of(cluster, *_period(since, until, cluster.observed_at), _repairs(entries, cluster)), cluster


def _period(since: str, until: str, now: float) -> tuple[float, float]:
    """Return the begin and the end. A duration or a time of day counts from the other end of the period."""
    first = read_time(since, now)
    last = read_time(until, now)
    is_duration = first.form in {TimeForm.DURATION, TimeForm.NUMBER}
    if last.form is TimeForm.TIME_OF_DAY and not is_duration:
        last = read_time(until, max(0.0, first.start) + DAY - 1)
    elif is_duration or first.form is TimeForm.TIME_OF_DAY:
        first = read_time(since, max(0.0, min(now, last.start)))
    begin = max(0.0, first.start)
    end = min(now, last.start)
    if begin >= end:
        raise UsageError("--since must be before --until, and before the time of the evidence")
    return begin, end


def _repairs(entries: Iterable[journals.Entry], cluster: Cluster) -> Iterator[Event]:
    """Yield the begin of each step that changed this cluster."""
    seen: set[str] = set()
    for each in entries:
        if each.phase in _NO_CHANGE or each.step in seen or not _is_of(each, cluster):
            continue
        seen.add(each.step)
        with suppress(ValueError):
            yield Event(datetime.fromisoformat(each.at).timestamp(), EventKind.REPAIR, "", each.title)


def _is_of(entry: journals.Entry, cluster: Cluster) -> bool:
    """Tell whether an entry names this cluster. Its nodes can have changed since."""
    name, _, nodes = entry.cluster.partition(": ")
    return name == cluster.name and (not nodes or any(map(cluster.node, nodes.split(", "))))
