"""Runs checks over a snapshot: isolated, timed, and never mistaking a crash or a gap for health."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.engine.isolation import Failure, attempt_each, describe, log_traceback
from symphony_doctor.legacy.api import is_version_1, results_of, with_shell_lines
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, NO_BACKUPS, Cluster, Kind
from symphony_doctor.model.evidence import EvidenceMissing, Missing, Reason, State
from symphony_doctor.model.finding import Finding, Gap
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.probe import is_probe_stream
from symphony_doctor.model.report import CheckResult, Status

DEADLINE = 20.0
"""Seconds of CPU time that one check may take: over a hundred times what the slowest needs on a large cluster."""

MAX_FINDINGS = 100_000
"""Findings and gaps that one check may yield before it is taken for one that never ends, or two for each stream."""

_NO_NODE = Missing.of(Reason.NO_CONNECTION, detail="no node found")

_UNPROVEN = frozenset(State) - {State.ABSENT, State.NOT_ASKED}


class Outcome(Struct, frozen=True):
    """A check's result and its findings."""

    check: Check
    result: CheckResult
    findings: tuple[Finding, ...]

    def with_results(self, findings: Iterable[Finding], more_gaps: Iterable[Gap], cluster: Cluster) -> Outcome:
        """Return the outcome with other findings and with further gaps. A crash stays as it is."""
        if self.result.status is Status.CRASHED:
            return self
        said = _Said(tuple(findings), (*self.result.gaps, *more_gaps), "", self.result.duration_ms / 1000)
        return Outcome(self.check, _result(self.check, said, cluster), said.findings)


class _Said(Struct, frozen=True):
    findings: tuple[Finding, ...]
    gaps: tuple[Gap, ...]
    crash: str
    seconds: float


class _Unusable(Exception):  # noqa: N818 - named by what it is
    """A check yielded a value that is neither a finding nor a gap."""


def run(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    deadline: float = DEADLINE,
    parameters: Mapping[str, Mapping[str, float]] | None = None,
) -> tuple[Outcome, ...]:
    """Run each check and return its outcome, in the order given.

    A check that raises is ``crashed`` and keeps the findings that it had yielded before; one that does not
    return within ``deadline`` seconds of CPU time, or yields without end, is ``crashed`` and keeps none. The others
    run all the same. ``parameters`` are thresholds by check code.
    """
    selected_checks = tuple(checks)
    runs = (partial(_run_one, check, cluster, (parameters or {}).get(check.code, {})) for check in selected_checks)
    outcomes = []
    for check, said in zip(selected_checks, attempt_each(runs, deadline), strict=True):
        result = _Said((), (), said.text, said.seconds) if isinstance(said, Failure) else said
        outcomes.append(Outcome(check, _result(check, result, cluster), result.findings))
    return tuple(outcomes)


def _result(check: Check, said: _Said, cluster: Cluster) -> CheckResult:
    if said.crash:
        status = Status.CRASHED
    elif said.findings:
        status = Status.FAILED
    else:
        status = Status.SKIPPED if said.gaps else Status.PASSED
    return CheckResult(
        code=check.code,
        name=check.name,
        status=status,
        reason=said.crash or _reason(said.gaps),
        duration_ms=round(said.seconds * 1000, 3),
        origin=check.origin,
        unproven=status is Status.SKIPPED and any(gap.missing.state in _UNPROVEN for gap in said.gaps),
        severity=check.severity,
        explanation=check.explanation,
        gaps=tuple(said.gaps),
        passed_on=_passed_on(said.gaps, cluster) if status is Status.SKIPPED and not check.compares else (),
        is_applicable=status in {Status.FAILED, Status.CRASHED} or _applies(check, cluster),
        is_version_1=is_version_1(check),
        traits=check.traits,
    )


def _passed_on(gaps: Iterable[Gap], cluster: Cluster) -> tuple[str, ...]:
    lacking = {gap.node for gap in gaps}
    return () if None in lacking else tuple(node.name for node in cluster.nodes if node.name not in lacking)


def _applies(check: Check, cluster: Cluster) -> bool:
    """Tell whether the cluster has what a check is about. One that does not apply is not shown as skipped."""
    if Kind.BACKUPS in check.needs and cluster.backups == NO_BACKUPS:
        return False
    return Kind.POD not in check.needs or _has_pods(cluster)


def _has_pods(cluster: Cluster) -> bool:
    """Tell whether nodes may run in containers. Those that were not read are taken to be like the others."""
    read = [node.pod for node in cluster.nodes if node.directory is not None]
    return not read or not all(isinstance(pod, Missing) and pod.reason is Reason.NO_CONTAINER for pod in read)


def _reason(gaps: Iterable[Gap]) -> str:
    """Join the reasons, each with its nodes, without those that another reason for the same node contains."""
    by_node = by_key((gap.node, gap.missing.why) for gap in gaps)
    nodes_by_why: dict[str, list[str]] = {}
    for node, every in by_node.items():
        for why in dict.fromkeys(every):
            if not any(why != other and why in other for other in every):
                nodes_by_why.setdefault(why, []).extend([node] if node is not None else [])
    return "; ".join(f"{', '.join(nodes)}: {why}" if nodes else why for why, nodes in nodes_by_why.items())


def _run_one(check: Check, cluster: Cluster, thresholds: Mapping[str, float]) -> _Said:
    if not cluster.nodes and not (check.needs and CLUSTER_KINDS.issuperset(check.needs)):
        # nothing that could be wrong was seen, and nothing that could be right
        return _Said((), (Gap(None, _NO_NODE),), "", 0.0)
    findings: list[Finding] = []
    gaps: list[Gap] = []
    parts: dict[Any, Any] = {}
    crash = ""
    most = max(MAX_FINDINGS, 2 * len(cluster.streams))
    began = time.perf_counter()
    try:
        for said in results_of(check, cluster, thresholds):
            sound = _sound(said)
            if isinstance(sound, Gap):
                gaps.append(sound)
            # the bucket of a probe holds no data, and the next probe removes it
            elif not (sound.subject.kind == "stream" and is_probe_stream(sound.subject.name)):
                findings.append(_interned(with_shell_lines(sound, check), parts))
            if len(findings) + len(gaps) > most:
                return _Said((), (), f"yielded more than {most} findings", time.perf_counter() - began)
    except EvidenceMissing as error:
        gaps.append(Gap(None, error.missing))
    except _Unusable as error:
        crash = str(error)
    except BaseException as error:  # noqa: BLE001 - one check's crash is not the run's
        log_traceback(error)
        crash = describe(error)
    return _Said(tuple(findings), tuple(gaps), crash, time.perf_counter() - began)


def _interned(finding: Finding, parts: dict[Any, Any]) -> Finding:
    """Return a finding that shares its parts with earlier ones: without a node, each stream has nearly the same."""
    return replace(
        finding,
        detail=parts.setdefault(finding.detail, finding.detail),
        nodes=parts.setdefault(finding.nodes, finding.nodes),
        evidence=parts.setdefault(finding.evidence, finding.evidence),
        remedies=parts.setdefault(finding.remedies, finding.remedies),
    )


def _sound(said: object) -> Finding | Gap:
    """Return a finding or gap whose every field is of the type that it says. Raises ``_Unusable``.

    Type annotations are not enforced, and other code sorts, joins and writes what a check yields.
    """
    if not isinstance(said, Finding | Gap):
        raise _Unusable(f"yielded a {type(said).__name__}, not a Finding or a Gap")
    try:
        fields = msgspec.to_builtins(said, builtin_types=(bytes, bytearray, memoryview))
        return msgspec.convert(fields, Finding) if isinstance(said, Finding) else msgspec.convert(fields, Gap)
    except (msgspec.ValidationError, TypeError) as error:
        raise _Unusable(f"yielded a {type(said).__name__} that cannot be used: {error}") from None
