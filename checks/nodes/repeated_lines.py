"""Warnings and errors that the servers repeat, and that no other check knows."""

from __future__ import annotations

from math import inf

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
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
    State,
    Subject,
    check,
)
from symphony_doctor.internal_api import advised, exact_error, node_finding, server_versions

from ..common.causes import DIVIDED, LESS_REDUNDANT, REJECTED, SLOW_SERVER, STORE_OUTDATED, anywhere, on_same_node
from ..common.ongoing_complaints import current_logs, duration, end_of
from ..common.settings import setting_of
from ..common.streams import subject_of
from ..common.wording import account_words, listing, verb
from ..remedies.commands import check_log, edit, show

_OUTAGES = ("QU001", "JS006", "JS019", "CF002", "DL002", "DL007", "RT001", "RT004", "RT006", "RT007", "RT008", "RT009",
            "RT010", "RT011", "SV008", "AC009")  # fmt: skip
"""Faults about which every server complains, in many ways."""

_OF_NODE = ("SV004", "SV006", "SV019", "JS016", "JS018", "AC003", "AC010", "CF004", "DL001")

_SETTLING = 10.0
"""Seconds after a start, an election or a reload in which lines do not count."""

_ROUTINE_SECONDS = 60.0
_ROUTINE_LINES = 10
"""For how long and how often a server must write a line that is normal for a while."""

_BURST = 20
"""Lines that are a problem even within a moment."""

_SHORTEST_PAUSE = 10.0
_LONGEST_PAUSE = 300.0
_MISSED = 3
_LONGEST_TITLE = 120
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

    What else it could be: a client that repeats a mistake. The lines that health checks cause are never reported.

    By hand: read the log around the line, and check the stream, account or client that it names.

    Verify: the log contains no new lines of this kind.
    """
    logs, gaps = current_logs(cluster)
    yield from gaps
    every = [(node, log) for node in cluster.nodes if node.name in logs for log in logs[node.name].value]
    changes = list(_changes(cluster, (log for _, log in every)))
    complaints: list[_Complaint] = []
    for node, log in every:
        if log.repeated is None:
            yield Gap(node.name, Missing(State.NOT_ASKED, "an earlier release did not count these lines", log.path))
        if not log.repeated or log.stopped:
            continue
        end = end_of(cluster, node, log) or inf
        calm_at = max((at for at in changes if at <= end + _SETTLING), default=-inf) + _SETTLING
        found = [
            complaint
            for line in log.repeated
            # SV010 has the server's own list of these clients
            if not (line.is_refusal and isinstance(node.lost_clients, Seen))
            and (complaint := _judged(node.name, line, calm_at, end, least_lines, lasts_seconds))
            and (complaint.pause or 0.0) <= recent_seconds
        ]
        named = {each.line.pattern for each in found if _names_object(each.line)}
        complaints += (each for each in found if _names_object(each.line) or each.line.pattern not in named)
    for subject, some in _by_subject(cluster, complaints).items():
        yield _finding(cluster, subject, some)


def _changes(cluster: Cluster, logs: Iterable[Log]) -> Iterator[float]:
    """Yield the times of events that cause complaints, or that may have ended them."""
    for node in cluster.nodes:
        if isinstance(node.server, Seen):
            yield from (node.server.value.started_at, node.server.value.config_loaded_at)
    for log in logs:
        yield from filter(None, (log.started_at, log.quorum_at, log.routed_at, log.last_at if log.stopped else None))


def _judged(node: str, line: RepeatedLine, calm_at: float, end: float, least: float, lasts: float) -> _Complaint | None:
    """Return a line as a complaint, if the server repeated it often enough after ``calm_at``."""
    calm_at = -inf if line.request_flaw else calm_at  # no election causes or ends these
    if not line.times:
        return _Complaint(node, line, None, is_ongoing=False) if line.count >= least and not line.is_routine else None
    times = sorted(at for at in line.times if at > calm_at)
    # only the latest times are known
    is_cut = len(times) == len(line.times) < line.count
    count = line.count if is_cut else len(times)
    if count < max(least, _ROUTINE_LINES if line.is_routine else 1):
        return None
    lasted = times[-1] - (max(calm_at, line.first_at or times[0]) if is_cut else times[0])
    interval = max((times[-1] - times[0]) / len(times), 0.0)
    pause = max(0.0, end - times[-1])
    continues = pause <= min(_LONGEST_PAUSE, max(_SHORTEST_PAUSE, _MISSED * interval))
    if line.is_routine:
        return _Complaint(node, line, pause, is_ongoing=True) if continues and lasted >= _ROUTINE_SECONDS else None
    return _Complaint(node, line, pause, is_ongoing=continues and (lasted >= lasts or count >= _BURST))


def _names_object(line: RepeatedLine) -> bool:
    return bool(line.account or line.stream or line.raft_group)


def _by_subject(cluster: Cluster, complaints: list[_Complaint]) -> dict[Subject, list[_Complaint]]:
    """Group complaints by their stream, else by their account, else by their words."""
    names = {each.line.stream for each in complaints if not each.line.account}
    groups = {each.line.raft_group for each in complaints} - {""}
    streams: dict[str, list[Subject]] = {}
    for stream in cluster.streams if complaints else ():
        group = stream.state.raft_group if stream.state is not None else ""
        for key in ({stream.name} & names) | ({group} & groups):
            streams.setdefault(key, []).append(subject_of(stream))
    found: dict[Subject, list[_Complaint]] = {}
    for each in complaints:
        line = each.line
        matches = streams.get(line.raft_group or line.stream, [])
        if line.account:
            subject = Subject("stream", line.stream, line.account) if line.stream else Subject("account", line.account)
        elif len(matches) == 1:
            subject = matches[0]
        else:
            subject = Subject("stream", line.stream) if line.stream else Subject("cluster", line.pattern)
        found.setdefault(subject, []).append(each)
    return found


def _finding(cluster: Cluster, subject: Subject, complaints: list[_Complaint]) -> Finding:
    complaints = sorted(complaints, key=lambda each: (not each.is_ongoing, -each.line.count, each.node))
    first = complaints[0]
    nodes = tuple(sorted({each.node for each in complaints if each.is_ongoing is first.is_ongoing}))
    account = account_words(cluster, subject.account or subject.name)
    about = {"stream": f" with stream {subject.name}", "account": f" with account {account}"}.get(subject.kind, "")
    message = first.line.message
    if key := first.line.account:
        message = message.replace(key, account_words(cluster, key).partition(" (")[0])
    message = message if len(message) <= _LONGEST_TITLE else f"{message[: _LONGEST_TITLE - 1]}…"
    reports = verb(len(nodes), "reports", "report") if first.is_ongoing else "reported"
    remedies = [check_log(nodes, 500, "around these lines")]
    if subject.account and cluster.stream(subject.account, subject.name) is not None:
        inspection = show("stream", "info", name=subject.name)
        remedies.append(Remedy(f"Check the stream, with credentials of account {account}", (inspection,)))
    flaw = first.line.request_flaw
    is_accepted = False
    if flaw:
        remedies = [Remedy("Update the client that sends this request, or its NATS library", ())]
    if flaw == "field" and not (is_accepted := all(_ignores_fields(it) for it in cluster.nodes if it.name in nodes)):
        change = "set strict: false in the jetstream block to ignore unknown fields"
        setting = SettingChange("jetstream.strict", "set", "false")
        remedies.append(edit("nats.config", (node.name for node in cluster.nodes), change, setting=setting))
    effect = "The field is ignored" if is_accepted else "The requests fail" if flaw else "No other finding explains it"
    finding = node_finding(
        title=f"{listing(nodes)} repeatedly {reports} a problem{about}: {message}",
        detail=f"The log of {first.node} contains this line {_frequency(first)}. {effect}.",
        subject=subject,
        nodes=nodes,
        evidence=(
            EvidenceEntry(each.node, each.line.where, "no such lines", f"{_frequency(each)}: {each.line.text}")
            for each in complaints[:_MAX_EVIDENCE]
        ),
        remedies=remedies,
        severity=None if first.is_ongoing and not is_accepted else Severity.INFO,
    )
    return finding if flaw else _with_cause(finding, first)


def _with_cause(finding: Finding, complaint: _Complaint) -> Finding:
    """Add the cause, the remedy and the symptoms of a line that the table of errors has."""
    known = exact_error(complaint.line.text)
    if known is None:
        return finding
    symptoms = known.symptoms if complaint.is_ongoing else ()
    return replace(
        finding,
        detail=f"{known.cause}. The log of {complaint.node} contains this line {_frequency(complaint)}.",
        remedies=(advised(known.advice), *finding.remedies),
        explains=symptoms,
    )


def _ignores_fields(node: Node) -> bool:
    """Tell whether a server only logs unknown fields. In 2.11 that is the default."""
    if setting := setting_of(node, "jetstream.strict"):
        return setting.shown == "false"
    return isinstance(node.version, Seen) and node.version.value in server_versions.LOGS_UNKNOWN_FIELDS


def _frequency(complaint: _Complaint) -> str:
    line = complaint.line
    if complaint.pause is None:
        return f"{line.count:,} times"
    lasted = max(line.times) - (line.first_at or min(line.times))
    ending = "still continuing" if complaint.is_ongoing else f"last {duration(complaint.pause)} ago"
    return f"{line.count:,} times in {duration(max(1.0, lasted))}, {ending}"
