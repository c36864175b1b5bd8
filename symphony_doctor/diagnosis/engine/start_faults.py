"""Gives the gate the findings about the next start of each node, whichever checks the operator selects or mutes."""

from __future__ import annotations

from functools import cache

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.load import LoadedChecks, load
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ORIGIN, GROUP, Provider
from symphony_doctor.diagnosis.engine.run import run
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.report import CheckStatus
from symphony_doctor.model.start_faults import StartFault, StartFaultKind


def with_start_faults(cluster: Cluster) -> Cluster:
    """Return a snapshot with the faults that its findings declare. A check that fails makes every start unknown."""
    loaded = _built_in_checks()
    failures = [f"a check was not loaded: {failure.error}" for failure in loaded.broken]
    faults: list[StartFault] = []
    for outcome in run((check for check in loaded.checks if check.judges_start), cluster):
        code = outcome.check.code
        if outcome.result.status is CheckStatus.CRASHED:
            failures.append(f"check {code} has crashed")
        for finding in outcome.findings:
            faults += (replace(fault, code=code) for fault in finding.start_faults)
    for failure in failures:
        reason = f"whether it would start again, because {failure}"
        faults += (StartFault(node.name, reason, StartFaultKind.UNKNOWN) for node in cluster.nodes)
    return replace(cluster, start_faults=tuple(faults))


@cache
def _built_in_checks() -> LoadedChecks:
    return load((Provider(GROUP, BUILT_IN_ORIGIN),))
