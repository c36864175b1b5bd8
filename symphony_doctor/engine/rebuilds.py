"""Adds the rebuild of a node to the findings about its configuration files, where no smaller repair fits."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.engine.tls_remedies import with_tls_remedies
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import CopyConfiguration, Doctor, Edit
from symphony_doctor.model.traits import DamagedFiles
from symphony_doctor.safety.file_damage import damage_of, has_damaged_identity, is_unusable
from symphony_doctor.steps.rebuild import rebuild


def with_rebuilds(findings: Sequence[ReportedFinding], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Return the findings, with the rebuild as a remedy of those about a node that needs one."""
    about_files = [found for found in findings if DamagedFiles.SETTINGS in found.traits.from_damaged_files]
    about_files = [found for found in about_files if found.severity > Severity.INFO and not found.finding.is_precaution]
    remedies: dict[str, Remedy] = {}
    # a node that is down has nothing to lose by its stop, and the others may need it for theirs
    for node in sorted(cluster.nodes, key=lambda node: not node.is_down):
        own = [found for found in about_files if node.name in found.finding.nodes]
        if own and _needs_rebuild(cluster, node, own) and (remedy := rebuild(cluster, node)) is not None:
            for found in own:
                remedies.setdefault(found.id, remedy)
    rebuilt = [_with_remedy(found, remedies[found.id]) if found.id in remedies else found for found in findings]
    return with_tls_remedies(rebuilt, cluster)


def _needs_rebuild(cluster: Cluster, node: Node, findings: Sequence[ReportedFinding]) -> bool:
    """Tell whether the files of a node have damage that the edit of a single setting does not mend."""
    if not damage_of(cluster, node):
        return False
    if is_unusable(node.nats_config) or is_unusable(node.symphony_config) or has_damaged_identity(cluster, node):
        return True
    roots = [found for found in findings if found.cause is None]
    return any(not _has_exact_repair(found) and not _is_culprit_unknown(cluster, found) for found in roots)


def _is_culprit_unknown(cluster: Cluster, found: ReportedFinding) -> bool:
    """Tell whether a finding names several suspects and changes none, while the files of a further node are unread."""
    steps = [step for remedy in found.finding.remedies for step in remedy.procedure]
    if len(found.finding.nodes) == 1 or not all(isinstance(step, Doctor) for step in steps):
        return False
    files = [file for node in cluster.nodes for file in (node.nats_config, node.symphony_config)]
    return any(isinstance(file, Missing) and not is_unusable(file) for file in files)


def _has_exact_repair(found: ReportedFinding) -> bool:
    return any(remedy.action is not None and not remedy.is_choice for remedy in found.finding.remedies) or any(
        remedy.values_of for remedy in found.finding.remedies
    )


def _with_remedy(found: ReportedFinding, remedy: Remedy) -> ReportedFinding:
    """Add the rebuild as the first remedy, or as the last if the first one is a manual edit."""
    others = [other for other in found.finding.remedies if not _has_step(other, CopyConfiguration)]
    if others and _has_step(others[0], Edit):
        return found.with_remedies((*others, remedy))
    return found.with_remedies((remedy, *others))


def _has_step(remedy: Remedy, kind: type) -> bool:
    return any(isinstance(step, kind) for step in remedy.commands)
