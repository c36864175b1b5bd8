"""The timeline of a cluster, from the whole logs of its nodes and from the journal of repairs."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.errors import UsageError
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.timeline import Event, EventKind, Timeline
from symphony_doctor.secrets.redaction import Secrets
from symphony_doctor.sources.request import Request
from symphony_doctor.timeline.episodes import timeline_of
from symphony_doctor.workflows.gather import observe

_NO_CHANGE = frozenset({journals.PLANNED, journals.REFUSED, journals.ADDED, journals.REMOVED})


class When(Struct, frozen=True):
    """A moment in Unix seconds; with ``is_relative``, so many seconds before another one."""

    seconds: float
    is_relative: bool

    def before(self, other: float) -> float:
        """Return the moment."""
        return other - self.seconds if self.is_relative else self.seconds


async def past_of(
    request: Request, since: When, until: When, journal: Path | None, known: Secrets
) -> tuple[Timeline, Cluster]:
    """Read the logs and return the timeline. Raises ``UsageError`` for an empty period.

    ``until`` counts from now, or from the time of a bundle, and ``since`` from ``until``.
    """
    begin, _ = _period(since, until, time.time())
    cluster = await observe(replace(request, history_since=begin, read_data=False), known)
    entries = journals.Journal(journal, known.leaks).entries() if journal is not None else ()
    return timeline_of(cluster, *_period(since, until, cluster.observed_at), _repairs(entries, cluster)), cluster


def _period(since: When, until: When, now: float) -> tuple[float, float]:
    end = min(now, until.before(now))
    begin = max(0.0, since.before(end))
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
