"""Whether clients can write. A diagnosis writes nothing, so this follows from the leaders and the findings."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.overview import CopyState, NodeState, NodeView, Placement
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.report import CheckStatus, Report, ReportedFinding, root_id
from symphony_doctor.model.traits import DamagedFiles, RequestEffect
from symphony_doctor.output.reports._words import plural
from symphony_doctor.output.reports.areas import area_of

_ABOUT_REDUNDANCY: Final = frozenset({"QU002", "QU004", "JS001", "JS003", "JS007"})
"""The checks of lost nodes and replicas. The leaders of the streams show whether such a loss stops writes."""

_ABOUT_JWT_FILES: Final = frozenset({"AC001", "AC003"})
"""A running server keeps its accounts in memory."""

_RESPONDING: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING})


class WriteOutcome(StrEnum):
    """The result that a report expects for the write of a client."""

    WORKS = "works"
    FAILS = "fails"
    MAY_FAIL = "may-fail"
    UNKNOWN = "unknown"


class Writes(Struct, frozen=True):
    """A clause such as ``clients can write``, and what it states about ``streams``. No stream stands for all."""

    outcome: WriteOutcome
    text: str = ""
    streams: tuple[Placement, ...] = ()


def writes_of(report: Report) -> Writes:
    """Return what the report can state about the writes of clients.

    Writes fail if a stream is stopped, which means that it has no leader or no majority, and some finding shows a
    fault. Without a finding, a missing leader is only an election or a new stream, and the stream is not counted.
    """
    # clients do not write to mirrors
    streams = [stream for stream in report.overview.streams if not stream.is_mirror]
    faults = [reported for reported in (*report.findings, *report.muted) if reported.severity > Severity.INFO]
    nodes = report.overview.nodes
    absent_nodes = report.overview.separated | _down_node_names(report)
    # a leader needs some seconds to notice that, and without the system account no leader is known
    has_no_majority = bool(report.overview.separated) and 2 * len(absent_nodes) >= len(nodes)
    writable = []
    stopped = []
    for stream in streams:
        if has_no_majority and stream.num_replicas == len(nodes):
            stopped.append(stream)
        elif _is_writable(stream):
            writable.append(stream)
        elif _is_stopped(stream, nodes):
            stopped.append(stream)
    if stopped and faults:
        return _failing_writes(stopped, len(writable), len(streams))
    return _writes_without_stopped_streams(report, faults, writable, len(streams))


def _failing_writes(stopped: list[Placement], writable_count: int, stream_count: int) -> Writes:
    """Return the statement that clients cannot write at all, or cannot write to the ``stopped`` streams."""
    if len(stopped) == stream_count:
        return Writes(WriteOutcome.FAILS, "clients cannot write")
    has_unknown_streams = len(stopped) + writable_count < stream_count
    bound = "at least " if has_unknown_streams else ""
    text = f"clients cannot write to {bound}{plural(len(stopped), 'stream')}"
    return Writes(WriteOutcome.FAILS, text, tuple(stopped))


def _writes_without_stopped_streams(
    report: Report, faults: list[ReportedFinding], writable: list[Placement], stream_count: int
) -> Writes:
    """Return whether writes may fail, are unknown or work, in a cluster in which no stream is known to be stopped.

    A blocker is a fault that can fail a write although the stream has a leader, such as a full disk. The report says
    that writes work only if there is no blocker, and only of the ``writable`` streams, whose leader has a majority.
    """
    blockers = _possible_blockers(faults, _down_node_names(report))
    if any(map(_is_sign_of_failure, blockers)):
        clients = "some clients" if writable else "clients"
        return Writes(WriteOutcome.MAY_FAIL, f"{clients} may be unable to write")
    if blockers or not writable or _is_incomplete(report):
        return Writes(WriteOutcome.UNKNOWN)
    if len(writable) == stream_count and not report.overview.may_lack_streams:
        return Writes(WriteOutcome.WORKS, "clients can write")
    return _works_in_part(writable)


def _down_node_names(report: Report) -> set[str]:
    return {node.name for node in report.overview.nodes if node.state is NodeState.DOWN}


def _is_incomplete(report: Report) -> bool:
    """Tell whether the user has selected only some checks, the run was interrupted, or a check has crashed."""
    return bool(report.is_narrowed or report.is_interrupted or report.results_of(CheckStatus.CRASHED))


def _works_in_part(writable: list[Placement]) -> Writes:
    """State that clients can write to some streams. Name Symphony's buckets if all of them are among these."""
    system_buckets = tuple(stream for stream in writable if stream.stream in SYSTEM_BUCKETS)
    if {stream.stream for stream in system_buckets} == set(SYSTEM_BUCKETS):
        return Writes(WriteOutcome.WORKS, "clients can write to Symphony's buckets", system_buckets)
    text = f"clients can write to at least {plural(len(writable), 'stream')}"
    return Writes(WriteOutcome.WORKS, text, tuple(writable))


def _is_stopped(stream: Placement, nodes: tuple[NodeView, ...]) -> bool:
    """Tell whether a stream has no leader, or too few replicas on running nodes to store a message."""
    is_on_every_node = stream.num_replicas == len(nodes)
    lost_count = 0
    for node, copy in zip(nodes, stream.copies, strict=True):
        if copy.state is CopyState.OFFLINE or (is_on_every_node and node.state is NodeState.DOWN):
            lost_count += 1
    return stream.has_leader is False or 2 * lost_count >= max(stream.num_replicas, 1)


def _is_writable(stream: Placement) -> bool:
    """Tell whether the leader of a stream reports contact with a majority of its replicas."""
    responding = [copy.state for copy in stream.copies if copy.state in _RESPONDING]
    return CopyState.LEADER in responding and 2 * len(responding) > stream.num_replicas


def _possible_blockers(findings: list[ReportedFinding], down_nodes: set[str]) -> list[ReportedFinding]:
    """Return the findings that can fail a write although its stream has a leader: a full disk, a refused login."""
    by_id = {reported.id: reported for reported in findings}
    blockers = []
    for reported in findings:
        root = by_id[root_id(reported, by_id)]
        # the reason why a node is down costs no more writes than the lost node itself
        is_on_down_nodes = bool(root.finding.nodes) and down_nodes.issuperset(root.finding.nodes)
        is_about_redundancy = is_on_down_nodes or not _ABOUT_REDUNDANCY.isdisjoint((reported.code, root.code))
        if not is_about_redundancy and not _spares_writes(reported):
            blockers.append(reported)
    return blockers


def _is_sign_of_failure(reported: ReportedFinding) -> bool:
    """Tell whether a finding suggests that writes fail now. A server may not have loaded a mistake in a file yet."""
    is_about_file = DamagedFiles.SETTINGS in reported.traits.from_damaged_files or reported.code in _ABOUT_JWT_FILES
    return reported.severity > Severity.WARNING and (bool(reported.finding.claims) or not is_about_file)


def _spares_writes(reported: ReportedFinding) -> bool:
    """Tell whether a finding cannot fail a write now, because it is only about reading or about the future."""
    effect = reported.traits.affects_requests
    if reported.severity is Severity.WARNING and effect in {RequestEffect.ONLY_ERRORS, RequestEffect.POSSIBLE}:
        # a complaint in a log can be about failed writes
        return not is_of_family(reported.code, "LG")
    # browsers and HTTP clients write through these
    if reported.severity > Severity.WARNING and area_of(reported.code) in {"Services", "Load balancer"}:
        return False
    return effect is RequestEffect.NONE or reported.traits.link in {"consumer", "mirror"}
