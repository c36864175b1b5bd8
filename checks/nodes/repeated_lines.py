"""Warnings and errors that the servers repeat, and that no other check knows."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterable,
    Iterator,
    Kind,
    Log,
    Missing,
    Node,
    Remedy,
    RepeatedLine,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import exact_error, node_finding, remedy_from_advice, server_versions

from ..common.causes import DIVIDED, LESS_REDUNDANT, REJECTED, SLOW_SERVER, STORE_OUTDATED, anywhere, on_same_node
from ..common.ongoing_complaints import current_logs, duration, end_of
from ..common.settings import setting_of
from ..common.streams import subject_of
from ..common.wording import account_text, listing, verb
from ..remedies.commands import check_log, edit, show

_OUTAGES = ("QU001", "JS006", "JS019", "CF002", "DL002", "DL007", "RT001", "RT004", "RT006", "RT007", "RT008", "RT009",
            "RT010", "RT011", "SV008", "AC009")  # fmt: skip
"""Faults about which every server complains, in many ways."""

_OF_NODE = ("SV004", "SV006", "SV019", "JS016", "JS018", "AC003", "AC010", "CF004", "DL001")

_SETTLING_SECONDS = 10.0
"""Seconds after a start, an election or a reload in which lines do not count."""

_ROUTINE_SECONDS = 60.0
_ROUTINE_LINES = 10
"""For how long and how often a server must write a line that is normal for a while."""

_BURST_LINES = 20
"""Lines that are a problem even within a moment."""

_MIN_PAUSE_SECONDS = 10.0
_MAX_PAUSE_SECONDS = 300.0
_MISSED_INTERVALS = 3
_MAX_MESSAGE_CHARACTERS = 120
_MAX_EVIDENCE = 10


class _Complaint(Struct, frozen=True):
    """A repeated line of a node. ``pause`` is the seconds since the last one, ``None`` in a log without times."""

    node: str
    line: RepeatedLine
    pause: float | None
    is_ongoing: bool


@check(
    "LG005",
    name="log-repeated-complaint",
    severity=Severity.WARNING,
    transient=True,
    is_fallback=True,
    symptom="complaints repeat in the log",
    needs=(Kind.LOG,),
    explained_by=(
        *DIVIDED,
        REJECTED,
        *LESS_REDUNDANT,
        *SLOW_SERVER,
        *STORE_OUTDATED,
        *anywhere(*_OUTAGES),
        *on_same_node(*_OF_NODE, severity=Severity.ERROR),
    ),
)
def log_repeated_complaint(
    cluster: Cluster, *, least_lines: float = 5, lasts_seconds: float = 10, recent_seconds: float = 900
) -> Iterator[Finding | Gap]:
    """A server repeats a warning or an error, and no other finding explains it.

    What it means: something fails again and again. The doctor shows the server's own line. If its table of errors has
    the line, it adds the cause and the remedy. Findings that follow from the line are shown as related, such as the
    failed health check of a node with a damaged store. The line then has their severity.

    How it is seen: the log contains at least least_lines warnings or errors that differ only in names and numbers. Only
    lines after the last start, election, reload or reconnection of a server count. They are a warning if they still
    continue, and have lasted lasts_seconds or are at least 20. Otherwise they are information for recent_seconds. Lines
    that are normal during a catch-up or a peak of load count only if they continue for a minute. The finding is dropped
    if its stream or account has another one, or if a node or route fails. `--select LG005` shows it in any case.
    A line of Symphony itself is only information, because Symphony does not document its lines.

    What else it could be: a client that repeats a mistake. The lines that health checks cause are never reported.

    By hand: read the log around the line, and check the stream, account or client that it names.

    Verify: the log contains no new lines of this kind.
    """
    logs, gaps = current_logs(cluster)
    yield from gaps
    node_logs = list(_logs_with_their_nodes(cluster, logs))
    # the times of starts, stops, elections, reloads and reconnections
    disturbances = list(_disturbances(cluster, (log for _, log in node_logs)))
    complaints: list[_Complaint] = []
    for node, log in node_logs:
        if log.repeated is None:
            yield Gap(
                node.name, Missing(EvidenceState.NOT_ASKED, "an earlier release did not count these lines", log.path)
            )
        if log.stopped:
            continue
        in_log = _complaints_in_log(cluster, node, log, disturbances, least_lines, lasts_seconds)
        # `pause` is the time in seconds from the last such line to the end of the log
        recent = [complaint for complaint in in_log if (complaint.pause or 0.0) <= recent_seconds]
        # drop the summary of a kind of line if another complaint names the stream or account
        complaints += _most_specific(recent)
    for subject, of_subject in _by_subject(cluster, complaints).items():
        yield _finding(cluster, subject, of_subject)


def _logs_with_their_nodes(cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]]) -> Iterator[tuple[Node, Log]]:
    for node in cluster.nodes:
        if node.name in logs:
            for log in logs[node.name].value:
                yield node, log


def _disturbances(cluster: Cluster, logs: Iterable[Log]) -> Iterator[float]:
    """Yield the times of events that cause complaints, or that may have ended them."""
    for node in cluster.nodes:
        if isinstance(node.server, Seen):
            yield from (node.server.value.started_at, node.server.value.config_loaded_at)
    for log in logs:
        yield from filter(None, (log.started_at, log.quorum_at, log.routed_at, log.last_at if log.stopped else None))


def _complaints_in_log(
    cluster: Cluster, node: Node, log: Log, disturbances: list[float], least_lines: float, lasts_seconds: float
) -> Iterator[_Complaint]:
    """Yield the lines that a log repeats often enough after the cluster had settled from its last disturbance.

    ``disturbances`` are the times of events after which servers complain for a while, such as elections. A line must
    occur ``least_lines`` times. To count as ongoing, it must last ``lasts_seconds`` or come in a burst.
    """
    if not log.repeated:
        return
    log_end = end_of(cluster, node, log) or inf
    # a disturbance long after the end of the log cannot have caused its lines
    last_disturbance = max((time for time in disturbances if time <= log_end + _SETTLING_SECONDS), default=-inf)
    for line in log.repeated:
        if line.is_refusal and isinstance(node.lost_clients, Seen):
            continue  # the server has listed the clients that it refused, and SV010 reports them from that list
        # a line counts only if it was written after the cluster had settled. A line about a client's invalid request
        # always counts, because an election neither causes nor ends such requests
        calm_at = -inf if line.request_flaw else last_disturbance + _SETTLING_SECONDS
        if complaint := _as_complaint(node.name, line, calm_at, log_end, least_lines, lasts_seconds):
            yield complaint


def _as_complaint(
    node: str, line: RepeatedLine, calm_at: float, log_end: float, least_lines: float, lasts_seconds: float
) -> _Complaint | None:
    """Return a line as a complaint if the server wrote it at least ``least_lines`` times after ``calm_at``.

    The complaint is ongoing if the line continues until ``log_end``, and has lasted ``lasts_seconds`` or is a burst.
    A routine line, which healthy servers write for a while, is a complaint only if it has continued for a minute.
    """
    if not line.times:
        return _as_undated_complaint(node, line, least_lines)
    repeats = _repeats_after(line, calm_at)
    min_count = max(least_lines, _ROUTINE_LINES if line.is_routine else 1)
    if repeats is None or repeats.total < min_count:
        return None
    pause = max(0.0, log_end - repeats.last_at)
    continues = pause <= repeats.longest_normal_pause
    if line.is_routine:
        has_persisted = continues and repeats.seconds >= _ROUTINE_SECONDS
        return _Complaint(node, line, pause, is_ongoing=True) if has_persisted else None
    is_serious = repeats.seconds >= lasts_seconds or repeats.total >= _BURST_LINES
    return _Complaint(node, line, pause, is_ongoing=continues and is_serious)


def _as_undated_complaint(node: str, line: RepeatedLine, least_lines: float) -> _Complaint | None:
    """Judge a line of a log without timestamps by its count alone. It is never known to be ongoing."""
    is_frequent = line.count >= least_lines and not line.is_routine
    return _Complaint(node, line, None, is_ongoing=False) if is_frequent else None


class _Repeats(NamedTuple):
    """How often and for how long a server has repeated a line. All times are in seconds."""

    total: int
    seconds: float
    last_at: float
    usual_interval: float

    @property
    def longest_normal_pause(self) -> float:
        """The pause up to which the line counts as continuing: a few of its usual intervals, within fixed bounds."""
        return min(_MAX_PAUSE_SECONDS, max(_MIN_PAUSE_SECONDS, _MISSED_INTERVALS * self.usual_interval))


def _repeats_after(line: RepeatedLine, start: float) -> _Repeats | None:
    """Summarise the occurrences of a line after the time ``start``, or return ``None`` if there are none.

    ``line.count`` counts all occurrences, but ``line.times`` has only the times of the latest ones. If all of these
    times are after ``start``, the earlier occurrences are assumed to be after it too.
    """
    times = sorted(time for time in line.times if time > start)
    if not times:
        return None
    includes_earlier_lines = len(times) == len(line.times) and line.count > len(times)
    if includes_earlier_lines:
        total = line.count
        first_at = max(start, line.first_at or times[0])
    else:
        total = len(times)
        first_at = times[0]
    usual_interval = (times[-1] - times[0]) / len(times)
    return _Repeats(total, seconds=times[-1] - first_at, last_at=times[-1], usual_interval=usual_interval)


def _most_specific(complaints: list[_Complaint]) -> list[_Complaint]:
    """Leave out the summary of a pattern if another complaint with that pattern names its stream or account."""
    specific_patterns = {complaint.line.pattern for complaint in complaints if _names_object(complaint.line)}
    return [
        complaint
        for complaint in complaints
        if _names_object(complaint.line) or complaint.line.pattern not in specific_patterns
    ]


def _names_object(line: RepeatedLine) -> bool:
    return bool(line.account or line.stream or line.raft_group)


def _by_subject(cluster: Cluster, complaints: list[_Complaint]) -> dict[Subject, list[_Complaint]]:
    """Group complaints by their stream, else by their account, else by their pattern.

    A line that names no account gets the account of its stream, if exactly one stream has that name or Raft group. The
    pattern is the text of a line without its names and numbers.
    """
    streams_by_name = _streams_named_in(cluster, complaints)
    by_subject: dict[Subject, list[_Complaint]] = {}
    for complaint in complaints:
        line = complaint.line
        matching_streams = streams_by_name.get(line.raft_group or line.stream, [])
        if line.account:
            subject = Subject("stream", line.stream, line.account) if line.stream else Subject("account", line.account)
        elif len(matching_streams) == 1:
            subject = matching_streams[0]
        else:
            subject = Subject("stream", line.stream) if line.stream else Subject("cluster", line.pattern)
        by_subject.setdefault(subject, []).append(complaint)
    return by_subject


def _streams_named_in(cluster: Cluster, complaints: list[_Complaint]) -> dict[str, list[Subject]]:
    """Return the streams that each Raft group in some lines, and each stream name without an account, can mean."""
    if not complaints:
        return {}
    stream_names = {complaint.line.stream for complaint in complaints if not complaint.line.account}
    raft_groups = {complaint.line.raft_group for complaint in complaints} - {""}
    streams_by_name: dict[str, list[Subject]] = {}
    for stream in cluster.streams:
        raft_group = stream.state.raft_group if stream.state is not None else ""
        for name in ({stream.name} & stream_names) | ({raft_group} & raft_groups):
            streams_by_name.setdefault(name, []).append(subject_of(stream))
    return streams_by_name


def _finding(cluster: Cluster, subject: Subject, complaints: list[_Complaint]) -> Finding:
    """Return the finding for the log lines that servers repeat about one subject. Its title quotes the worst line.

    If that line is about a client's invalid request, the remedy is to update the client. For any other line, the
    remedies show the logs, and the table of known errors may add a cause.
    """
    complaints = sorted(complaints, key=_worst_first)
    worst = complaints[0]
    nodes = _nodes_to_name(complaints, is_ongoing=worst.is_ongoing)
    is_invalid_request = bool(worst.line.request_flaw)
    has_unknown_field = worst.line.request_flaw == "field"
    is_field_ignored = has_unknown_field and _all_ignore_unknown_fields(cluster, nodes)
    if is_invalid_request:
        effect = "The field is ignored" if is_field_ignored else "The requests fail"
        remedies = [Remedy("Update the client that sends this request, or its NATS library", ())]
        if has_unknown_field and not is_field_ignored:
            remedies.append(_ignore_unknown_fields(cluster))
    else:
        effect = "No other finding explains it"
        remedies = _inspections(cluster, subject, nodes)
    finding = node_finding(
        title=_title(cluster, subject, nodes, worst),
        detail=f"The log of {worst.node} contains this line {_frequency(worst)}. {effect}.",
        subject=subject,
        nodes=nodes,
        evidence=map(_evidence_of, complaints[:_MAX_EVIDENCE]),
        remedies=remedies,
        severity=_lowered_severity(worst, is_field_ignored=is_field_ignored),
    )
    return finding if is_invalid_request else _with_cause(finding, worst)


def _worst_first(complaint: _Complaint) -> tuple[bool, int, str]:
    """Return a sort key that puts the lines that still continue first, and among them the most frequent."""
    return not complaint.is_ongoing, -complaint.line.count, complaint.node


def _nodes_to_name(complaints: list[_Complaint], *, is_ongoing: bool) -> tuple[str, ...]:
    """Return the sorted nodes whose lines continue, or without ``is_ongoing`` those whose lines have stopped."""
    return tuple(sorted({complaint.node for complaint in complaints if complaint.is_ongoing is is_ongoing}))


def _evidence_of(complaint: _Complaint) -> EvidenceEntry:
    line = complaint.line
    return EvidenceEntry(complaint.node, line.where, "no such lines", f"{_frequency(complaint)}: {line.text}")


def _lowered_severity(worst: _Complaint, *, is_field_ignored: bool) -> Severity | None:
    """Return ``INFO`` if a line has stopped, is about an ignored field, or is one of Symphony itself.

    ``None`` keeps the check's severity.
    """
    return None if worst.is_ongoing and worst.line.is_of_server and not is_field_ignored else Severity.INFO


def _all_ignore_unknown_fields(cluster: Cluster, names: tuple[str, ...]) -> bool:
    return all(_ignores_fields(node) for node in cluster.nodes if node.name in names)


def _title(cluster: Cluster, subject: Subject, nodes: tuple[str, ...], complaint: _Complaint) -> str:
    """Return a title that quotes a line. The quote is shortened, and has the name of an account instead of its key."""
    account = account_text(cluster, subject.account or subject.name)
    about = {"stream": f" with stream {subject.name}", "account": f" with account {account}"}.get(subject.kind, "")
    message = complaint.line.message
    if account_key := complaint.line.account:
        account_name, _, _ = account_text(cluster, account_key).partition(" (")
        message = message.replace(account_key, account_name)
    if len(message) > _MAX_MESSAGE_CHARACTERS:
        message = f"{message[: _MAX_MESSAGE_CHARACTERS - 1]}…"
    reports = verb(len(nodes), "reports", "report") if complaint.is_ongoing else "reported"
    return f"{listing(nodes)} repeatedly {reports} a problem{about}: {message}"


def _inspections(cluster: Cluster, subject: Subject, nodes: tuple[str, ...]) -> list[Remedy]:
    """Return the remedies that show the logs, and the stream if the subject is an existing one."""
    remedies = [check_log(nodes, 500, "around these lines")]
    if subject.account and cluster.stream(subject.account, subject.name) is not None:
        title = f"Check the stream, with credentials of account {account_text(cluster, subject.account)}"
        remedies.append(Remedy(title, (show("stream", "info", name=subject.name),)))
    return remedies


def _ignore_unknown_fields(cluster: Cluster) -> Remedy:
    """Return the remedy that lets all servers accept JetStream requests with unknown fields."""
    change = "set strict: false in the jetstream block to ignore unknown fields"
    setting = SettingChange("jetstream.strict", "set", "false")
    return edit("nats.config", (node.name for node in cluster.nodes), change, setting=setting)


def _with_cause(finding: Finding, complaint: _Complaint) -> Finding:
    """Add the cause, the remedy and the symptoms of a line that the table of errors has."""
    known_error = exact_error(complaint.line.text)
    if known_error is None or not complaint.line.is_of_server:
        return finding
    symptoms = known_error.symptoms if complaint.is_ongoing else ()
    return replace(
        finding,
        detail=f"{known_error.cause}. The log of {complaint.node} contains this line {_frequency(complaint)}.",
        remedies=(remedy_from_advice(known_error.advice), *finding.remedies),
        explains=symptoms,
    )


def _ignores_fields(node: Node) -> bool:
    """Tell whether a server only logs unknown fields. In 2.11 that is the default."""
    if setting := setting_of(node, "jetstream.strict"):
        return setting.shown == "false"
    return isinstance(node.version, Seen) and node.version.value in server_versions.LOGS_UNKNOWN_FIELDS


def _frequency(complaint: _Complaint) -> str:
    """Say how often and for how long a line was written, and whether it continues."""
    line = complaint.line
    if complaint.pause is None:
        return f"{line.count:,} times"
    lasted = max(line.times) - (line.first_at or min(line.times))
    ending = "still continuing" if complaint.is_ongoing else f"last {duration(complaint.pause)} ago"
    return f"{line.count:,} times in {duration(max(1.0, lasted))}, {ending}"
