"""Treats a file that pods get from one ConfigMap or Secret as one file: it has one finding, and needs one edit."""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Sequence
from itertools import chain
from typing import TypeAlias

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import SettingChange, doctor_command
from symphony_doctor.model.container_files import SAME_IN_CHART, ObjectKey, describe_keys, origin_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import Edit, RemedyStep, Restart, Run, Start, Wait
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.rollouts import with_stalled_rollout

_Edits: TypeAlias = dict[tuple[tuple[ObjectKey, ...], SettingChange | None], Edit]
"""The first step for each change of some shared files."""


def merge_shared_files(outcomes: Sequence[CheckOutcome], cluster: Cluster) -> Sequence[CheckOutcome]:
    """Return the outcomes with one finding for each fault of a shared file, in place of one for each pod."""
    if not _has_pods(cluster):
        return outcomes
    merged = []
    for outcome in outcomes:
        findings = tuple(_merged_findings(outcome, cluster))
        is_changed = len(findings) < len(outcome.findings)
        merged.append(outcome.with_results(findings, (), cluster) if is_changed else outcome)
    return tuple(merged)


def name_shared_files(findings: Sequence[ReportedFinding], cluster: Cluster) -> Sequence[ReportedFinding]:
    """Return the findings with the object and the key of each shared file, and with remedies for that object."""
    if not _has_pods(cluster):
        return findings
    return tuple(
        replace(reported, finding=_with_kubernetes_objects(reported.finding, cluster)) for reported in findings
    )


def restore_keys(title: str, origins: Sequence[ObjectKey]) -> Remedy:
    """Return the remedy that fills keys of ConfigMaps and Secrets from local files of the same names.

    For each object, ``kubectl create`` renders the files as JSON without creating anything, and ``kubectl patch``
    applies that, so the other keys stay.
    """
    origins_by_object = by_key(((origin.namespace, origin.kind, origin.name), origin) for origin in origins)
    steps = []
    for (namespace, kind, name), origins_in_object in origins_by_object.items():
        file_options = dict.fromkeys(f"--from-file={origin.key}" for origin in origins_in_object)
        object_type = ("secret", "generic") if kind == "secret" else (kind,)
        render = ("kubectl", "create", *object_type, name, *file_options, "--dry-run=client", "-o", "json")
        patch = ("kubectl", "-n", namespace, "patch", f"{kind}/{name}", "--patch-file=/dev/stdin")
        steps.append(Run(render, pipe=patch, heading="In the directory with the right files"))
    return Remedy(title, tuple(steps), follow_ups=(_run_fix(),), notes=(SAME_IN_CHART,))


def _run_fix() -> str:
    return f"Run {doctor_command('fix', '--restart')}"


def _has_pods(cluster: Cluster) -> bool:
    return any(isinstance(node.pod, Seen) and node.pod.value.namespace for node in cluster.nodes)


def _merged_findings(outcome: CheckOutcome, cluster: Cluster) -> Iterator[Finding]:
    """Yield the findings of a check, and merge those that have the same evidence from the same shared files.

    A shared file is one that several pods mount from the same ConfigMap or Secret. A fault in it is one fault, although
    the check reports it for each pod.
    """
    groups: dict[Hashable, list[Finding]] = {}
    for position, finding in enumerate(outcome.findings):
        # a finding that is not about a shared file is a group by itself
        group_key = _fault_key(finding, cluster) or position
        groups.setdefault(group_key, []).append(finding)
    for group in groups.values():
        yield group[0] if len(group) == 1 else _merge_findings(group, outcome.check.severity)


def _merge_findings(findings: list[Finding], default_severity: Severity) -> Finding:
    """Return one finding that names the nodes of all ``findings``, and has the worst of their severities."""
    first, *others = findings
    nodes = tuple(dict.fromkeys(chain.from_iterable(finding.nodes for finding in findings)))
    return replace(
        first,
        title=_title_for_all(first, nodes),
        nodes=nodes,
        severity=max(finding.severity or default_severity for finding in findings),
        # these let a comparison with an earlier report recognise the separate findings in the merged one
        former_subjects=(*first.former_subjects, *(other.subject for other in others)),
    )


def _title_for_all(finding: Finding, nodes: Sequence[str]) -> str:
    """Return the title of a finding so that it names all ``nodes``, and not only its own."""
    place = f" on {join_names(finding.nodes)}"
    if finding.title.endswith(place):
        return f"{finding.title.removesuffix(place)} on {join_names(nodes)}"
    others = [node for node in nodes if node not in finding.nodes]
    if others and finding.title.startswith(f"{join_names(finding.nodes)} "):
        return f"{finding.title}; the same for {join_names(others)}"
    return finding.title


def _fault_key(finding: Finding, cluster: Cluster) -> tuple[Hashable, ...]:
    """Return what the findings about one fault of a shared file have in common; nothing for any other finding."""
    origins = _shared_files_of(finding, cluster)
    evidence = frozenset((entry.where, entry.expected, entry.actual) for entry in finding.evidence)
    return (frozenset(origins), evidence) if origins else ()


def _shared_files_of(finding: Finding, cluster: Cluster) -> list[ObjectKey]:
    """Return the shared files that the first remedy of a finding edits, or else that the finding is about."""
    if finding.remedies and (edits := _edits_of_shared_files(finding.remedies[0], cluster)):
        return _files_of(edits)
    if finding.subject.kind != "file":
        return []
    paths = [(entry.source, re.sub(r"(:\d+)+$", "", entry.where)) for entry in finding.evidence]
    origins = [origin_of(cluster.node(node), path) for node, path in paths if path.startswith("/")]
    return list(filter(None, origins)) if None not in origins else []


def _edits_of_shared_files(remedy: Remedy, cluster: Cluster) -> _Edits:
    """Return the edits of a remedy if all of them change shared files; otherwise none."""
    edits: _Edits = {}
    for step in remedy.procedure or remedy.commands:
        if isinstance(step, Edit):
            origins = [origin_of(cluster.node(step.node or ""), file) for file in step.files]
            if None in origins:
                return {}
            edits.setdefault((tuple(filter(None, origins)), step.change), step)
    return edits


def _files_of(edits: _Edits) -> list[ObjectKey]:
    files: list[ObjectKey] = []
    for origins, _ in edits:
        files += origins
    return files


def _with_kubernetes_objects(finding: Finding, cluster: Cluster) -> Finding:
    """Rewrite a finding about a file that pods mount, so that it names the ConfigMap or Secret and repairs that.

    If no remedy edits that object, the only remedy is to restore the object from the deployment.
    """
    remedies = tuple(_as_edit_of_objects(remedy, cluster) for remedy in finding.remedies)
    # the keys of ConfigMaps and Secrets that the finding's files come from
    origins = _shared_files_of(finding, cluster)
    if not origins:
        return replace(finding, remedies=remedies)
    # every remedy that changes such an object has this note
    some_remedy_changes_object = any(SAME_IN_CHART in remedy.notes for remedy in remedies)
    if not some_remedy_changes_object:
        remedies = (restore_keys(f"Restore {describe_keys(origins)} from your deployment", origins),)
    elif not _edits_of_shared_files(finding.remedies[0], cluster):
        # only a later remedy edits the object, so the first one and the detail stay as they are
        return replace(finding, remedies=remedies)
    first, *others = remedies
    # a stalled rollout would continue as soon as the file is right, so the first remedy must account for that
    remedies = (with_stalled_rollout(first, cluster), *others)
    return replace(finding, detail=f"{finding.detail} The pods mount {describe_keys(origins)}.", remedies=remedies)


def _as_edit_of_objects(remedy: Remedy, cluster: Cluster) -> Remedy:
    """Turn a remedy that edits the same mounted file in each pod into one edit of its ConfigMap or Secret.

    The restarts are left to `fix`, which sees which pods need one. A remedy that does more than edit and restart
    keeps its steps, and only gets the note to change the chart too. Any other remedy is returned unchanged.
    """
    edits = _edits_of_shared_files(remedy, cluster)
    if not edits:
        return remedy
    notes = (*remedy.notes, SAME_IN_CHART)
    if not all(map(_only_edits_and_restarts, remedy.procedure or remedy.commands)):
        return replace(remedy, notes=notes)
    # the title without its restart; `edit` describes the change without naming a file or a node
    title = remedy.without_restart or remedy.title
    if remedy.edit:
        title = f"Edit {describe_keys(_files_of(edits))}: {remedy.edit}"
    return Remedy(
        title,
        tuple(edits.values()),
        is_alternative=remedy.is_alternative,
        condition=remedy.condition,
        preconditions=remedy.preconditions,
        after=remedy.after,
        follow_ups=(_run_fix(),),
        is_last_resort=remedy.is_last_resort,
        notes=notes,
    )


def _only_edits_and_restarts(step: object) -> bool:
    """Tell whether a step edits a file, loads it, or changes nothing."""
    if isinstance(step, Run) and step.arguments[:2] == ("symphony-doctor", "run"):
        return True
    return isinstance(step, Edit | Restart | Start | Wait) or (isinstance(step, RemedyStep) and step.only_reads)
