"""Warns before a restart that would also load an edit which its remedy has nothing to do with."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.container_files import origin_of
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.finding import Remedy, with_precondition
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import CopyConfiguration, DeriveConfiguration, Edit, Restart, Start
from symphony_doctor.model.words import join_names

_FILES: Final = ("nats.config", "symphony.config")


def with_pending_edits(findings: tuple[ReportedFinding, ...], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Return the findings, with a precondition in each remedy that restarts a node whose files are newer than it."""
    running = [node for node in cluster.nodes if node.is_up]
    pending = {(node.name, file) for node in running for file in _FILES if is_written_since_start(cluster, node, file)}
    if not pending:
        return findings
    # the first remedy of a root cause takes such an edit back, or is about it
    for found in findings:
        if found.cause is None and found.finding.remedies and not found.finding.is_precaution:
            pending -= _corrected(found.finding.remedies[0])
    return tuple(_with_warnings(found, pending, cluster) for found in findings)


def _with_warnings(found: ReportedFinding, pending: set[tuple[str, str]], cluster: Cluster) -> ReportedFinding:
    # a finding about the file itself has said it already
    own = {(node, _place(cluster, node, file)) for node, file in pending if found.finding.subject.name.endswith(file)}
    others = {(node, _place(cluster, node, file)) for node, file in pending} - own
    return found.with_remedies(_with_warning(remedy, others) for remedy in found.finding.remedies)


def _place(cluster: Cluster, node: str, file: str) -> str:
    """Return a file, or the object that provides it: each change of that gives all its files a new time."""
    origin = origin_of(cluster.node(node), file)
    return file if origin is None else origin.owner


def _corrected(remedy: Remedy) -> set[tuple[str, str]]:
    """Return the files that a remedy changes, each after its node."""
    files: set[tuple[str, str]] = set()
    for step in remedy.procedure:
        if isinstance(step, Edit):
            files.update((step.node or "", file) for file in step.files)
        elif isinstance(step, CopyConfiguration | DeriveConfiguration):
            files.update((step.node or "", file) for file in _FILES)
    return files


def _with_warning(remedy: Remedy, pending: set[tuple[str, str]]) -> Remedy:
    restarted = {
        *remedy.restarts_by_hand,
        *(step.node for step in remedy.procedure if isinstance(step, Restart | Start)),
    }
    for file in sorted({file for _, file in pending}):
        nodes = sorted(node for node, pending_file in pending if pending_file == file and node in restarted)
        if nodes:
            warning = f"Review the recent edit of {file} on {join_names(nodes)}, which the restart would load"
            remedy = with_precondition(remedy, warning)
    return remedy
