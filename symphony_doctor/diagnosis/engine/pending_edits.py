"""Warns before a restart that would also load an edit which its remedy has nothing to do with."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.container_files import origin_of
from symphony_doctor.model.finding import Remedy, with_precondition
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import CopyConfiguration, DeriveConfiguration, Edit, Restart, Start
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.pending_edits import edited_files

_FILES: Final = ("nats.config", "symphony.config")


def with_pending_edits(findings: tuple[ReportedFinding, ...], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Add a warning to each remedy that restarts a node whose files were edited after its start.

    The restart would load that edit too, although the remedy has nothing to do with it.
    """
    pending_edits = _files_edited_since_start(cluster)
    if not pending_edits:
        return findings
    # if the first remedy of a root cause changes such a file, the report already tells the operator about that edit
    for reported in findings:
        if reported.cause is None and reported.finding.remedies and not reported.finding.is_precaution:
            pending_edits -= _files_changed_by(reported.finding.remedies[0])
    return tuple(_with_warnings(reported, pending_edits, cluster) for reported in findings)


def _files_edited_since_start(cluster: Cluster) -> set[tuple[str, str]]:
    """Return the files of running nodes that were written after the node's start, as pairs of node and file."""
    edits: set[tuple[str, str]] = set()
    for node in cluster.nodes:
        edits.update((node.name, file) for file in edited_files(cluster, node))
    return edits


def _with_warnings(reported: ReportedFinding, pending_edits: set[tuple[str, str]], cluster: Cluster) -> ReportedFinding:
    """Warn of the pending edits in each remedy of a finding, except of a file that the finding itself is about."""
    all_edits = set()
    mentioned_edits = set()
    for node, file in pending_edits:
        edit = (node, _file_or_its_object(cluster, node, file))
        all_edits.add(edit)
        if reported.finding.subject.name.endswith(file):
            mentioned_edits.add(edit)
    unmentioned_edits = all_edits - mentioned_edits
    return reported.with_remedies(_with_warning(remedy, unmentioned_edits) for remedy in reported.finding.remedies)


def _file_or_its_object(cluster: Cluster, node: str, file: str) -> str:
    """Return the name of a file, or of its Secret or ConfigMap. Any change of that gives all its files a new time."""
    origin = origin_of(cluster.node(node), file)
    return file if origin is None else origin.owner


def _files_changed_by(remedy: Remedy) -> set[tuple[str, str]]:
    """Return the pairs of node and file that a remedy changes."""
    files: set[tuple[str, str]] = set()
    for step in remedy.procedure:
        if isinstance(step, Edit):
            files.update((step.node or "", file) for file in step.files)
        elif isinstance(step, CopyConfiguration | DeriveConfiguration):
            files.update((step.node or "", file) for file in _FILES)
    return files


def _with_warning(remedy: Remedy, pending: set[tuple[str, str]]) -> Remedy:
    """Add a precondition for each edited file on the nodes that a remedy starts. ``pending`` pairs nodes and files."""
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
