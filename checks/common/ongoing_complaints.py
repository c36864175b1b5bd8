"""Log complaints that are recent, or that continue until the end of the log."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Gap,
    Log,
    LogEvent,
    LogKind,
    Mapping,
    Missing,
    Node,
    Seen,
    known,
)
from symphony_doctor.internal_api import last_start, read_at, started_at, timing

from .wording import time_text

FEWEST = 3
"""The number of lines that make a complaint more than a coincidence."""

REPEATED = 5
"""The number of lines that make a complaint ongoing in a log without times."""

AFTER_START = 10.0
"""Seconds after the start of a server in which the others still complain that it was away."""

UNREACHABLE = "unreachable"
_MIN_SILENCE_SECONDS = 30.0
_MAX_SILENCE_SECONDS = 3600.0
_MAX_COPY_AGE_SECONDS = 7 * 86_400.0
_MISSED_INTERVALS = 3
_FLOOD_LINES = 100
_RECONNECTED_ROUTES = 2
_SETTLED_SECONDS = 5.0


class LogComplaint(Struct, frozen=True):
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
    all_logs, gaps = known(cluster, lambda node: node.log)
    logs: dict[str, Seen[tuple[Log, ...]]] = {}
    gaps_of_old_logs: list[Gap] = []
    for name, seen in all_logs.items():
        current = tuple(log for log in seen.value if not _is_history(cluster, name, log))
        if current or not seen.value:
            logs[name] = Seen(current, seen.where, read_at=seen.read_at)
        else:
            gaps_of_old_logs.append(_outdated_logs_gap(name, seen))
    return logs, (*gaps, *gaps_of_old_logs)


def _outdated_logs_gap(name: str, logs: Seen[tuple[Log, ...]]) -> Gap:
    """Return the gap which explains that all logs of a node are too old to be used."""
    last_at = max(log.last_at or 0.0 for log in logs.value)
    why = f"its log ends at {time_text(last_at)}, so it does not show the current state"
    return Gap(name, Missing(EvidenceState.NOT_ASKED, why, logs.where))


def _is_history(cluster: Cluster, name: str, log: Log) -> bool:
    """Tell whether a log ended too long ago to show the current state of the node ``name``."""
    node = cluster.node(name)
    if log.last_at is None or node is None or (log.is_original and node.is_up):
        return False
    is_of_earlier_process = isinstance(node.server, Seen) and not _is_of_server(node, log)
    max_age = _MAX_SILENCE_SECONDS if is_of_earlier_process else _MAX_COPY_AGE_SECONDS
    return cluster.observed_at - log.last_at > max_age


def events_of(logs: Iterable[Log], kind: LogKind) -> Iterator[LogEvent]:
    """Yield the events of one kind that still count."""
    for log in logs:
        yield from (event for event in log.events if event.kind is kind and event.count)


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
) -> Iterator[LogComplaint]:
    """Yield the log complaints of one kind that still continue, node by node.

    A complaint must have lasted ``lasts_seconds``, and its last line must be at most ``silent_seconds`` before the
    end of its log. It does not count if another node has started since, because that start may have repaired it.
    """
    starts = [started_at(node) or last_start(node) for node in cluster.nodes if node.is_up]
    for complaint, log_end in _complaints(cluster, logs, kind):
        is_ongoing = _is_ongoing(complaint.log, complaint.event, log_end, lasts_seconds, silent_seconds)
        if is_ongoing and not _precedes_start(complaint, log_end, starts):
            yield complaint


def _precedes_start(complaint: LogComplaint, end: float | None, starts: Iterable[float]) -> bool:
    """Tell whether another node has started since the last line. If that was no repair, more lines follow."""
    last_at = complaint.event.last_at
    own_start = complaint.log.started_at or 0.0
    if last_at is None or end is None:
        return False
    earliest = max(last_at - AFTER_START, own_start + AFTER_START)
    # the log can be an old copy, so ignore starts after its end
    return any(earliest < start <= end + timing.SAME_START for start in starts)


def complaints_of_missing_routes(cluster: Cluster) -> Iterator[LogComplaint]:
    """Yield the route errors of the last minute, for a caller that knows that a route is missing.

    Routes that the log shows as open do not end an error here: they may have been refused since the log was read.
    """
    logs, _ = current_logs(cluster)
    for complaint, log_end in _complaints(cluster, logs, LogKind.ROUTE):
        event = replace(complaint.event, routes_since=0)
        if _is_ongoing(complaint.log, event, log_end, lasts_seconds=0, silent_seconds=60):
            yield complaint


def _complaints(
    cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]], kind: LogKind
) -> Iterator[tuple[LogComplaint, float | None]]:
    """Yield all complaints of one kind, each with the end of its log."""
    for node in cluster.nodes:
        if node.name not in logs:
            continue
        for log in logs[node.name].value:
            log_end = end_of(cluster, node, log)
            yield from ((LogComplaint(node.name, log, event), log_end) for event in log.events if event.kind is kind)


def _is_ongoing(log: Log, event: LogEvent, log_end: float | None, lasts_seconds: float, silent_seconds: float) -> bool:
    """Tell whether a server was still repeating a complaint when its log ended. The log may be a copy that is days old.

    The complaint must have lasted ``lasts_seconds``, because a normal start or election also causes a few such lines.
    It is over if the server was stopped, has reconnected its routes, or has not repeated the line for too long.
    """
    if log.stopped or event.count < FEWEST:
        return False  # an orderly stop, or so few lines that they may be a coincidence
    if event.first_at is None or event.last_at is None or log_end is None:
        # in a log without times, only the number of lines can show that the complaint continues
        return event.count >= REPEATED and not _has_reconnected(event)
    silence = log_end - event.last_at
    if _is_ended_by_new_routes(event, silence):
        return False
    duration = event.last_at - event.first_at
    # if the complaint fills the whole part of the log that was read, it began earlier than its first line there
    has_lasted = duration >= lasts_seconds or _fills_the_tail(log, event)
    max_silence = min(silent_seconds, _longest_usual_silence(event, duration))
    return has_lasted and silence <= max_silence


def _has_reconnected(event: LogEvent) -> bool:
    """Tell whether enough routes opened after the last line of a complaint, and are still open."""
    return event.routes_since >= _RECONNECTED_ROUTES


def _is_ended_by_new_routes(event: LogEvent, silence: float) -> bool:
    """Tell whether new routes prove that a complaint is over. ``silence`` is the seconds since its last line.

    The other server can still refuse a route a moment after it has opened, so new routes count only after some
    silence. The exception is a complaint that an address is unreachable: an open route disproves that at once.
    """
    return _has_reconnected(event) and (silence >= _SETTLED_SECONDS or event.about == UNREACHABLE)


def _longest_usual_silence(event: LogEvent, duration: float) -> float:
    """Return for how many seconds a complaint may pause and still count as ongoing: a few of its usual intervals."""
    usual_interval = duration / (event.count - 1)
    return max(_MIN_SILENCE_SECONDS, _MISSED_INTERVALS * usual_interval)


def _fills_the_tail(log: Log, event: LogEvent) -> bool:
    """Tell whether a complaint floods its log, so that it began before the part that was read."""
    if not log.truncated or log.first_at is None or event.first_at is None:
        return False
    return event.count >= _FLOOD_LINES and event.first_at - log.first_at < 1.0


def end_of(cluster: Cluster, node: Node, log: Log) -> float | None:
    """Return the time until which a log is known to be complete; ``None`` if it has no times.

    The log of a running server is complete until it was read, and any other log until its last line. A log is that
    of the running server if it was read on its host, or if both started at the same moment.
    """
    if log.last_at is not None and (_is_of_server(node, log) or (log.is_original and _has_running_server(node))):
        return max(log.last_at, read_at(cluster, node.log))
    return log.last_at


def _has_running_server(node: Node) -> bool:
    """Tell whether a node's server is up. If its ports were not tested, a running process counts as up."""
    has_process = isinstance(node.instance, Seen) and node.instance.value.is_running is True
    return node.is_up or (has_process and not node.is_down)


def _is_of_server(node: Node, log: Log) -> bool:
    """Tell whether a log is that of the running server: both started at the same moment."""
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
