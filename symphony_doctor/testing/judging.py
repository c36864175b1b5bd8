"""One check by its code on a snapshot; a snapshot changed, or with evidence taken away."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache

from msgspec.structs import replace

from symphony_doctor.assemble import build_cluster
from symphony_doctor.engine.load import load
from symphony_doctor.engine.providers import installed_providers
from symphony_doctor.engine.run import Outcome, run
from symphony_doctor.legacy.commands import with_procedure
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, Cluster, Kind, Node
from symphony_doctor.model.evidence import Evidence, Missing, State
from symphony_doctor.model.report import Status
from symphony_doctor.steps.render import Renderer

TAKEN = Missing(State.TIMED_OUT, "taken away by a test")


@cache
def installed_checks() -> tuple[Check, ...]:
    """Return every check that is installed, the built-in ones and those of other distributions."""
    return load(installed_providers()).checks


def judge(code: str, cluster: Cluster, checks: Iterable[Check] | None = None) -> Outcome:
    """Run the check with that code over a snapshot and return its outcome.

    Raises ``LookupError`` where no check has the code, and ``AssertionError`` where the check crashes.
    """
    for check in installed_checks() if checks is None else checks:
        if check.code == code:
            outcome = run([check], cluster)[0]
            if outcome.result.status is Status.CRASHED:
                raise AssertionError(f"{code} crashed: {outcome.result.reason}")
            return _rendered(outcome, Renderer(cluster))
    raise LookupError(f"no check has the code {code}")


def judge_all(cluster: Cluster) -> dict[str, Outcome]:
    """Run every installed check over a snapshot at once, and return the outcomes by their codes.

    Raises ``AssertionError`` where a check crashes.
    """
    renderer = Renderer(cluster)
    outcomes = {each.result.code: _rendered(each, renderer) for each in run(installed_checks(), cluster)}
    crashed = [code for code, each in outcomes.items() if each.result.status is Status.CRASHED]
    if crashed:
        raise AssertionError(f"{', '.join(crashed)} crashed: {outcomes[crashed[0]].result.reason}")
    return outcomes


def _rendered(outcome: Outcome, renderer: Renderer) -> Outcome:
    typed = (replace(each, remedies=tuple(map(with_procedure, each.remedies))) for each in outcome.findings)
    findings = (replace(each, remedies=renderer.remedies(each)) for each in typed)
    return replace(outcome, findings=tuple(findings))


def changed(cluster: Cluster, node: str, **evidence: Evidence[object]) -> Cluster:
    """Return the snapshot with other evidence of one node; what follows from it is made anew."""
    return rebuilt(
        cluster,
        (replace(each, **evidence) if each.name == node else each for each in cluster.nodes),
    )


def without(cluster: Cluster, kind: Kind, nodes: Iterable[str] | None = None, missing: Missing = TAKEN) -> Cluster:
    """Return the snapshot without one kind of evidence: on some nodes or on all, or of the cluster."""
    if kind in CLUSTER_KINDS:
        return replace(cluster, **{kind.value: missing})
    for name in [node.name for node in cluster.nodes] if nodes is None else nodes:
        cluster = changed(cluster, name, **{kind.value: missing})
    return cluster


def rebuilt(cluster: Cluster, nodes: Iterable[Node]) -> Cluster:
    """Return a snapshot of other nodes, with everything that follows from them made anew."""
    made = build_cluster(nodes, cluster.observed_at)
    return replace(made, **{kind.value: getattr(cluster, kind) for kind in CLUSTER_KINDS})
