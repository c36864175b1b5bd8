"""Whether clients can write. A diagnosis writes nothing, so this follows from the leaders and the findings."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.check import is_of_family
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.overview import CopyState, NodeState, NodeView, Placement
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.report import Report, ReportedFinding, Status
from symphony_doctor.model.traits import RequestEffect
from symphony_doctor.reports._problems import root_id
from symphony_doctor.reports._words import plural
from symphony_doctor.reports.areas import area_of

_ABOUT_REDUNDANCY: Final = frozenset({"QU002", "QU004", "JS001", "JS003", "JS007"})
"""The checks of lost nodes and replicas. The leaders of the streams show whether such a loss stops writes."""

_RESPONDING: Final = frozenset({CopyState.LEADER, CopyState.REPLICA, CopyState.LAGGING})


def write_status(report: Report) -> str:
    """Return a clause such as ``clients can write``; empty if that is unknown."""
    # clients do not write to mirrors
    streams = [stream for stream in report.overview.streams if not stream.is_mirror]
    findings = [found for found in (*report.findings, *report.muted) if found.severity > Severity.INFO]
    writable = []
    stopped_count = 0
    for stream in streams:
        if _is_writable(stream):
            writable.append(stream)
        elif _is_stopped(stream, report.overview.nodes):
            stopped_count += 1
    # without a finding, a missing leader is an election or a new stream
    if stopped_count and findings:
        if stopped_count == len(streams):
            return "clients cannot write"
        bound = "at least " if stopped_count + len(writable) < len(streams) else ""
        return f"clients cannot write to {bound}{plural(stopped_count, 'stream')}"
    down = {node.name for node in report.overview.nodes if node.state is NodeState.DOWN}
    if _may_stop_writes(findings, down):
        return "some clients may be unable to write" if writable else "clients may be unable to write"
    if not writable or report.is_narrowed or report.is_interrupted or report.results_of(Status.CRASHED):
        return ""
    if len(writable) == len(streams) and not report.overview.may_lack_streams:
        return "clients can write"
    if {stream.stream for stream in writable} >= set(SYSTEM_BUCKETS):
        return "clients can write to Symphony's buckets"
    return f"clients can write to at least {plural(len(writable), 'stream')}"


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


def _may_stop_writes(findings: list[ReportedFinding], down: set[str]) -> bool:
    """Tell whether a write can fail although its stream has a leader, as with a full disk or a refused login."""
    by_id = {found.id: found for found in findings}
    for found in findings:
        root = by_id[root_id(found, by_id)]
        # the reason why a node is down costs no more writes than the lost node itself
        is_on_down_nodes = bool(root.finding.nodes) and down.issuperset(root.finding.nodes)
        is_about_redundancy = is_on_down_nodes or not _ABOUT_REDUNDANCY.isdisjoint((found.code, root.code))
        if not is_about_redundancy and not _spares_writes(found):
            return True
    return False


def _spares_writes(found: ReportedFinding) -> bool:
    """Tell whether a finding is only about reading, or about the future."""
    effect = found.traits.affects_requests
    if found.severity is Severity.WARNING and effect in {RequestEffect.ONLY_ERRORS, RequestEffect.POSSIBLE}:
        # a complaint in a log can be about failed writes
        return not is_of_family(found.code, "LG")
    # browsers and HTTP clients write through these
    if found.severity > Severity.WARNING and area_of(found.code) in {"Services", "Load balancer"}:
        return False
    return effect is RequestEffect.NONE or found.traits.link in {"consumer", "mirror"}
