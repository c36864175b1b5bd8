"""The timeline of a cluster, from the whole logs of its nodes and from the journal of repairs."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.changes.session import journal as journals
from symphony_doctor.common.errors import UsageError
from symphony_doctor.diagnosis.timeline.episodes import timeline_of
from symphony_doctor.formats.secrets.redaction import Secrets
from symphony_doctor.formats.times import DAY, TimeForm, read_time
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.timeline import EventKind, Timeline, TimelineEvent
from symphony_doctor.sources.request import Request
from symphony_doctor.workflows.gather import observe

_PHASES_WITHOUT_CHANGE = frozenset(
    {journals.PLANNED, journals.REFUSED, journals.ADDED, journals.REMOVED, journals.INEFFECTIVE, journals.HARMFUL}
)


async def read_timeline(
    request: Request, since: str, until: str, journal: Path | None, secrets: Secrets
) -> tuple[Timeline, Cluster]:
    """Read the logs and return the timeline. Raises ``UsageError`` for an empty period.

    ``since`` and ``until`` are valid times. They count from now, or from the time of a bundle.
    """
    begin, _ = _period(since, until, time.time())
    cluster = await observe(replace(request, history_since=begin, read_data=False), secrets)
    entries = journals.Journal(journal, secrets.leaks).entries() if journal is not None else ()
    begin, end = _period(since, until, cluster.observed_at)
    return timeline_of(cluster, begin, end, _repair_events(entries, cluster)), cluster


def _period(since: str, until: str, now: float) -> tuple[float, float]:
    """Return the values of ``--since`` and ``--until`` in Unix seconds. The end is at most ``now``.

    A time of day in ``until`` is the first one after the start, unless ``since`` is a duration. Otherwise, a duration
    or a time of day in ``since`` counts back from the end. Raises ``UsageError`` for an empty period.
    """
    since_time = read_time(since, now)
    until_time = read_time(until, now)
    is_duration = since_time.form in {TimeForm.DURATION, TimeForm.NUMBER}
    if until_time.form is TimeForm.TIME_OF_DAY and not is_duration:
        # `read_time` looks back from its second argument, so pass the end of the 24 hours after the start
        until_time = read_time(until, max(0.0, since_time.start) + DAY - 1)
    elif is_duration or since_time.form is TimeForm.TIME_OF_DAY:
        # counted back from the end
        since_time = read_time(since, max(0.0, min(now, until_time.start)))
    begin = max(0.0, since_time.start)
    end = min(now, until_time.start)
    if begin >= end:
        raise UsageError("--since must be before --until, and before the time of the evidence")
    return begin, end


def _repair_events(entries: Iterable[journals.JournalEntry], cluster: Cluster) -> Iterator[TimelineEvent]:
    """Yield an event for the start of each step in the journal that changed this cluster."""
    seen_steps: set[str] = set()
    for entry in entries:
        if entry.phase in _PHASES_WITHOUT_CHANGE or entry.step in seen_steps:
            continue
        if not _is_about_cluster(entry, cluster):
            continue
        seen_steps.add(entry.step)
        with suppress(ValueError):
            began_at = datetime.fromisoformat(entry.at).timestamp()
            yield TimelineEvent(began_at, EventKind.REPAIR, "", entry.title)


def _is_about_cluster(entry: journals.JournalEntry, cluster: Cluster) -> bool:
    """Tell whether an entry names this cluster. One common node is enough: the nodes can have changed since."""
    # the field is "CLUSTER: NODE, NODE", or only the cluster's name
    cluster_name, _, node_names = entry.cluster.partition(": ")
    if cluster_name != cluster.name:
        return False
    if not node_names:
        return True
    return any(cluster.node(name) for name in node_names.split(", "))
