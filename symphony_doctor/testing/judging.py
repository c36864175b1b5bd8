"""Runs checks on a snapshot, and changes or removes the evidence of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache

from msgspec.structs import replace

from symphony_doctor.diagnosis.assemble import build_cluster
from symphony_doctor.diagnosis.engine.load import load
from symphony_doctor.diagnosis.engine.providers import installed_providers
from symphony_doctor.diagnosis.engine.run import CheckOutcome, run
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, Cluster, Kind, Node
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.remedies.render import RemedyRenderer

TAKEN = Missing(EvidenceState.TIMED_OUT, "taken away by a test")


@cache
def installed_checks() -> tuple[Check, ...]:
    """Return every check that is installed, the built-in ones and those of other distributions."""
    return load(installed_providers()).checks


def judge(code: str, cluster: Cluster, checks: Iterable[Check] | None = None) -> CheckOutcome:
    """Run the check with that code over a snapshot, and return its outcome with the commands of its remedies.

    ``checks`` default to the installed ones. Raises ``LookupError`` if none has the code, and ``AssertionError`` if the
    check crashes.
    """
    if checks is None:
        checks = installed_checks()
    for check in checks:
        if check.code == code:
            outcome = run([check], cluster)[0]
            if outcome.result.status is CheckStatus.CRASHED:
                raise AssertionError(f"{code} crashed: {outcome.result.reason}")
            return _render_remedies(outcome, RemedyRenderer(cluster))
    raise LookupError(f"no check has the code {code}")


def judge_all(cluster: Cluster) -> dict[str, CheckOutcome]:
    """Run every installed check over a snapshot at once, and return the outcomes by their codes.

    Raises ``AssertionError`` if a check crashes.
    """
    renderer = RemedyRenderer(cluster)
    outcomes = {
        outcome.result.code: _render_remedies(outcome, renderer) for outcome in run(installed_checks(), cluster)
    }
    crashed_codes = [code for code, outcome in outcomes.items() if outcome.result.status is CheckStatus.CRASHED]
    if crashed_codes:
        first_crash = outcomes[crashed_codes[0]]
        raise AssertionError(f"{', '.join(crashed_codes)} crashed: {first_crash.result.reason}")
    return outcomes


def _render_remedies(outcome: CheckOutcome, renderer: RemedyRenderer) -> CheckOutcome:
    """Return an outcome in which the steps of all remedies are rendered as commands, as in a report."""
    findings = []
    for finding in outcome.findings:
        with_typed_steps = replace(finding, remedies=tuple(map(with_procedure, finding.remedies)))
        findings.append(replace(with_typed_steps, remedies=renderer.remedies(with_typed_steps)))
    return replace(outcome, findings=tuple(findings))


def changed(cluster: Cluster, node: str, **evidence: Evidence[object]) -> Cluster:
    """Return the snapshot with other evidence of one node. The streams and accounts are derived again."""
    nodes = (replace(member, **evidence) if member.name == node else member for member in cluster.nodes)
    return rebuilt(cluster, nodes)


def without(cluster: Cluster, kind: Kind, nodes: Iterable[str] | None = None, missing: Missing = TAKEN) -> Cluster:
    """Return the snapshot without one kind of evidence: of the cluster, or on some ``nodes``, by default on all."""
    if kind in CLUSTER_KINDS:
        return replace(cluster, **{kind.value: missing})
    if nodes is None:
        nodes = [node.name for node in cluster.nodes]
    for name in nodes:
        cluster = changed(cluster, name, **{kind.value: missing})
    return cluster


def rebuilt(cluster: Cluster, nodes: Iterable[Node]) -> Cluster:
    """Return a snapshot of other nodes. Their streams and accounts are derived; the cluster's own evidence stays."""
    new_cluster = build_cluster(nodes, cluster.observed_at)
    return replace(new_cluster, **{kind.value: getattr(cluster, kind) for kind in CLUSTER_KINDS})
