"""Log complaints that are recent, or that continue until the end of the log."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Gap,
    Log,
    LogEvent,
    LogKind,
    Mapping,
    Missing,
    Node,
    Seen,
    State,
    known,
)
from symphony_doctor.internal_api import last_start, read_at, timing

from .wording import time_words

FEWEST = 3
"""Lines that make a complaint more than a coincidence."""

REPEATED = 5
"""Lines that do so where the log has no times."""

AFTER_START = 10.0
"""Seconds after the start of a server in which the others still complain that it was away."""

UNREACHABLE = "unreachable"
_SHORTEST_SILENCE = 30.0
_LONGEST_SILENCE = 3600.0
_LONGEST_COPY = 7 * 86_400.0
_MISSED = 3
_FLOOD = 100
_POOL = 2
_SETTLED = 5.0


class Complaint(Struct, frozen=True):
    """A complaint that goes on in the log of ``node``."""

    node: str
    log: Log
    event: LogEvent

    @property
    def words(self) -> str:
        """Say how often, for how long and since when."""
        times = f"{self.event.count} times"
        lasted = self.event.lasted
        return times if lasted is None else f"{times} in {duration(lasted)}, still continuing"

    def entry(self, expected: str) -> EvidenceEntry:
        """Return the last line as evidence."""
        return EvidenceEntry(self.node, self.event.where, expected, f"{self.words}: {self.event.text}")


def current_logs(cluster: Cluster) -> tuple[dict[str, Seen[tuple[Log, ...]]], tuple[Gap, ...]]:
    """Return the current logs by node, and why the others are missing.

    A copied log describes the moment of the copy. It is excluded if the server is up and has written since, or if the
    log ended more than a week ago.
    """
    found, gaps = known(cluster, lambda node: node.log)
    logs: dict[str, Seen[tuple[Log, ...]]] = {}
    ended: list[Gap] = []
    for name, seen in found.items():
        current = tuple(log for log in seen.value if not _is_history(cluster, name, log))
        if current or not seen.value:
            logs[name] = Seen(current, seen.where, read_at=seen.read_at)
        else:
            last = max(log.last_at or 0.0 for log in seen.value)
            why = f"its log ends at {time_words(last)}, so it does not show the current state"
            ended.append(Gap(name, Missing(State.NOT_ASKED, why, seen.where)))
    return logs, (*gaps, *ended)


def _is_history(cluster: Cluster, name: str, log: Log) -> bool:
    node = cluster.node(name)
    if log.last_at is None or node is None or (log.is_original and node.is_up):
        return False
    longest = _LONGEST_SILENCE if isinstance(node.server, Seen) and not _is_of_server(node, log) else _LONGEST_COPY
    return cluster.observed_at - log.last_at > longest


def events_of(logs: Iterable[Log], kind: LogKind) -> Iterator[LogEvent]:
    """Yield the events of one kind that still count."""
    return (event for log in logs for event in log.events if event.kind is kind and event.count)


def recent_events(
    cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]], kind: LogKind, seconds: float
) -> Iterator[tuple[str, LogEvent]]:
    """Yield the events of one kind whose last line is at most so many seconds old, each with its node.

    An event of a log without times counts as recent.
    """
    for node, seen in sorted(logs.items()):
        for event in events_of(seen.value, kind):
            if not event.last_at or read_at(cluster, seen) - event.last_at <= seconds:
                yield node, event


def logged_lines(events: Iterable[tuple[str, LogEvent]], expected: str) -> list[EvidenceEntry]:
    """Return the last line of each event as evidence of its node."""
    return [EvidenceEntry(node, event.where, expected, event.text) for node, event in events]


def ongoing_complaints(
    cluster: Cluster,
    logs: Mapping[str, Seen[tuple[Log, ...]]],
    kind: LogKind,
    *,
    lasts_seconds: float,
    silent_seconds: float,
) -> Iterator[Complaint]:
    """Give the complaints of one kind that still go on, node by node."""
    starts = [last_start(node) for node in cluster.nodes if node.is_up]
    for each, end in _complaints(cluster, logs, kind):
        goes_on = _goes_on(each.log, each.event, end, lasts_seconds, silent_seconds)
        if goes_on and not _precedes_start(each, end, starts):
            yield each


def _precedes_start(complaint: Complaint, end: float | None, starts: Iterable[float]) -> bool:
    """Tell whether another node has started since the last line. If that was no repair, more lines follow."""
    last_at = complaint.event.last_at
    own_start = complaint.log.started_at or 0.0
    if last_at is None or end is None:
        return False
    earliest = max(last_at - AFTER_START, own_start + AFTER_START)
    # the log can be an old copy, so ignore starts after its end
    return any(earliest < start <= end + timing.SAME_START for start in starts)


def complaints_of_missing_routes(cluster: Cluster) -> Iterator[Complaint]:
    """Yield the route errors of the last minute, for a caller that knows that a route is missing.

    Routes that the log shows as open do not end an error here: they may have been refused since the log was read.
    """
    for each, end in _complaints(cluster, current_logs(cluster)[0], LogKind.ROUTE):
        if _goes_on(each.log, replace(each.event, routes_since=0), end, lasts=0, silent=60):
            yield each


def _complaints(
    cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]], kind: LogKind
) -> Iterator[tuple[Complaint, float | None]]:
    """Yield all complaints of one kind, each with the end of its log."""
    for node in cluster.nodes:
        for log in logs[node.name].value if node.name in logs else ():
            end = end_of(cluster, node, log)
            yield from ((Complaint(node.name, log, event), end) for event in log.events if event.kind is kind)


def _goes_on(log: Log, event: LogEvent, end: float | None, lasts: float, silent: float) -> bool:
    """Judge by the log's own end: the log may be a copy that is days old.

    What is over has no line for three times its usual interval. What did not last was a start or an
    election. An orderly stop ends everything, and so do routes that were made after the last line and stand.
    """
    if log.stopped or event.count < FEWEST:
        return False
    if event.first_at is None or event.last_at is None or end is None:
        return event.count >= REPEATED and event.routes_since < _POOL
    since = end - event.last_at
    # a route that was opened can still be refused, but its address does respond
    has_settled = since >= _SETTLED or event.about == UNREACHABLE
    if event.routes_since >= _POOL and has_settled:
        return False
    lasted = event.last_at - event.first_at
    interval = lasted / (event.count - 1)
    has_lasted = lasted >= lasts or _fills_the_tail(log, event)
    return has_lasted and since <= min(silent, max(_SHORTEST_SILENCE, _MISSED * interval))


def _fills_the_tail(log: Log, event: LogEvent) -> bool:
    """Tell whether a complaint floods its log, so that it began before the part that was read."""
    if not log.truncated or log.first_at is None or event.first_at is None:
        return False
    return event.count >= _FLOOD and event.first_at - log.first_at < 1.0


def end_of(cluster: Cluster, node: Node, log: Log) -> float | None:
    """Return until when the log is known to be complete: until it was read if its server runs, else its end.

    It is that server's if it was read on its host, or if both started at the same moment.
    """
    if log.last_at is not None and (_is_of_server(node, log) or (log.is_original and _has_running_server(node))):
        return max(log.last_at, read_at(cluster, node.log))
    return log.last_at


def _has_running_server(node: Node) -> bool:
    """Tell whether a node's server is up. If its ports were not tested, a running process counts as up."""
    has_process = isinstance(node.instance, Seen) and node.instance.value.is_running is True
    return node.is_up or (has_process and not node.is_down)


def _is_of_server(node: Node, log: Log) -> bool:
    return (
        log.started_at is not None
        and isinstance(node.server, Seen)
        and abs(node.server.value.started_at - log.started_at) <= timing.SAME_START
    )


def duration(seconds: float) -> str:
    """Say a time for people: ``45 s``, ``12 min``, ``3 h``."""
    for unit, name in ((3600, "h"), (60, "min")):
        if seconds >= 2 * unit:
            return f"{seconds / unit:.0f} {name}"
    return f"{seconds:.0f} s"
