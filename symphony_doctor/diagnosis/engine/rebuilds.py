"""Adds the rebuild of a node to the findings about its configuration files, where no smaller repair fits."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from symphony_doctor.diagnosis.engine.tls_remedies import with_tls_remedies
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import CopyConfiguration, Doctor, Edit
from symphony_doctor.model.traits import DamagedFiles
from symphony_doctor.remedies.rebuild import rebuild
from symphony_doctor.safety.file_damage import damage_of, has_damaged_identity, is_unusable


def with_rebuilds(findings: Sequence[ReportedFinding], cluster: Cluster) -> tuple[ReportedFinding, ...]:
    """Add the rebuild of a node's files as a remedy, to the findings about files that no single edit can repair.

    A rebuild derives the node's configuration files from those of its peers. Afterwards, the findings about TLS get
    their own remedies.
    """
    rebuild_by_id = _choose_rebuilds(cluster, list(filter(_shows_damaged_settings, findings)))
    revised = [_with_remedy(item, rebuild_by_id[item.id]) if item.id in rebuild_by_id else item for item in findings]
    return with_tls_remedies(revised, cluster)


def _choose_rebuilds(cluster: Cluster, file_findings: list[ReportedFinding]) -> dict[str, Remedy]:
    """Return the rebuild for each finding about a node that needs one and can be rebuilt, by the ID of the finding.

    A finding about several such nodes gets the rebuild of only one. A node that is down is preferred: it need not be
    stopped, and the other nodes may need it to be up before they can be stopped.
    """
    rebuild_by_id: dict[str, Remedy] = {}
    down_nodes_first = sorted(cluster.nodes, key=lambda node: not node.is_down)
    for node in down_nodes_first:
        node_findings = [item for item in file_findings if node.name in item.finding.nodes]
        if not node_findings or not _needs_rebuild(cluster, node, node_findings):
            continue
        remedy = rebuild(cluster, node)
        if remedy is not None:
            for item in node_findings:
                rebuild_by_id.setdefault(item.id, remedy)
    return rebuild_by_id


def _shows_damaged_settings(item: ReportedFinding) -> bool:
    """Tell whether a finding is a real problem that can come from damaged settings in a file."""
    is_about_settings = DamagedFiles.SETTINGS in item.traits.from_damaged_files
    return is_about_settings and item.severity > Severity.INFO and not item.finding.is_precaution


def _needs_rebuild(cluster: Cluster, node: Node, findings: Sequence[ReportedFinding]) -> bool:
    """Tell whether the files of a node have damage that the edit of a single setting does not mend."""
    if not damage_of(cluster, node):
        return False
    if is_unusable(node.nats_config) or is_unusable(node.symphony_config) or has_damaged_identity(cluster, node):
        return True
    roots = [item for item in findings if item.cause is None]
    return any(not _has_exact_repair(item) and not _is_culprit_unknown(cluster, item) for item in roots)


def _is_culprit_unknown(cluster: Cluster, item: ReportedFinding) -> bool:
    """Tell whether a finding names several nodes and only advises to read more, while some files are still unread."""
    steps = chain.from_iterable(remedy.procedure for remedy in item.finding.remedies)
    only_runs_doctor = all(isinstance(step, Doctor) for step in steps)
    if len(item.finding.nodes) == 1 or not only_runs_doctor:
        return False
    files = chain.from_iterable((node.nats_config, node.symphony_config) for node in cluster.nodes)
    return any(isinstance(file, Missing) and not is_unusable(file) for file in files)


def _has_exact_repair(item: ReportedFinding) -> bool:
    """Tell whether `fix` can repair a finding by itself, or once the operator has chosen between known values."""
    remedies = item.finding.remedies
    is_automatic = any(remedy.action is not None and not remedy.is_choice for remedy in remedies)
    return is_automatic or any(remedy.values_of for remedy in remedies)


def _with_remedy(item: ReportedFinding, remedy: Remedy) -> ReportedFinding:
    """Add the rebuild as the first remedy, or as the last if the first one is a manual edit."""
    others = [other for other in item.finding.remedies if not _has_step(other, CopyConfiguration)]
    if others and _has_step(others[0], Edit):
        return item.with_remedies((*others, remedy))
    return item.with_remedies((remedy, *others))


def _has_step(remedy: Remedy, kind: type) -> bool:
    return any(isinstance(step, kind) for step in remedy.commands)
