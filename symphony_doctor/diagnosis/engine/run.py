"""Runs checks over a snapshot: isolated, timed, and never mistaking a crash or a gap for health."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.isolation import Failure, attempt_each, describe, log_traceback
from symphony_doctor.legacy.api import is_version_1, results_of, with_shell_lines
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import CLUSTER_KINDS, NO_BACKUPS, Cluster, Kind
from symphony_doctor.model.evidence import EvidenceMissing, EvidenceState, Missing, Reason
from symphony_doctor.model.finding import Finding, Gap
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.membership import is_unformed
from symphony_doctor.model.probe import is_probe_stream
from symphony_doctor.model.report import CheckResult, CheckStatus

DEADLINE = 20.0
"""Seconds of CPU time that one check may take: over a hundred times what the slowest needs on a large cluster."""

MAX_FINDINGS = 100_000
"""The findings and gaps after which a check counts as endless. In a large cluster, two for each stream are allowed."""

_NO_NODE = Missing.of(Reason.NO_CONNECTION, detail="no node found")
_NO_CLUSTER = Missing.of(Reason.NOT_CLUSTERED)

_UNPROVEN = frozenset(EvidenceState) - {EvidenceState.ABSENT, EvidenceState.NOT_ASKED}


class CheckOutcome(Struct, frozen=True):
    """A check's result and its findings."""

    check: Check
    result: CheckResult
    findings: tuple[Finding, ...]

    def with_results(self, findings: Iterable[Finding], more_gaps: Iterable[Gap], cluster: Cluster) -> CheckOutcome:
        """Return the outcome with other findings and with further gaps. A crash stays as it is."""
        if self.result.status is CheckStatus.CRASHED:
            return self
        output = _CheckOutput(tuple(findings), (*self.result.gaps, *more_gaps), "", self.result.duration_ms / 1000)
        return CheckOutcome(self.check, _result_of(self.check, output, cluster), output.findings)


class _CheckOutput(Struct, frozen=True):
    """What a check has yielded, and how long it took. ``crash`` is empty if it ran to its end."""

    findings: tuple[Finding, ...]
    gaps: tuple[Gap, ...]
    crash: str
    seconds: float


class _UnusableValueError(Exception):
    """A check yielded a value that is neither a finding nor a gap."""


def run(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    deadline: float = DEADLINE,
    parameters: Mapping[str, Mapping[str, float]] | None = None,
) -> tuple[CheckOutcome, ...]:
    """Run each check and return its outcome, in the order given.

    A check that raises is ``crashed`` and keeps the findings that it had yielded before; one that does not
    return within ``deadline`` seconds of CPU time, or yields without end, is ``crashed`` and keeps none. The others
    run all the same. ``parameters`` are thresholds by check code.
    """
    selected_checks = tuple(checks)
    thresholds_by_code = parameters or {}
    calls = (partial(_run_check, check, cluster, thresholds_by_code.get(check.code, {})) for check in selected_checks)
    outcomes = []
    for check, answer in zip(selected_checks, attempt_each(calls, deadline), strict=True):
        if isinstance(answer, Failure):
            output = _CheckOutput(findings=(), gaps=(), crash=answer.text, seconds=answer.seconds)
        else:
            output = answer
        outcomes.append(CheckOutcome(check, _result_of(check, output, cluster), output.findings))
    return tuple(outcomes)


def _result_of(check: Check, output: _CheckOutput, cluster: Cluster) -> CheckResult:
    """Sum up the output of a check for the report: its status, and the reason if it has crashed or was skipped."""
    status = _status_of(output)
    is_skipped = status is CheckStatus.SKIPPED
    # evidence that the doctor tried to read and did not get, unlike evidence that was not asked for or does not exist
    has_failed_read = is_skipped and any(gap.missing.state in _UNPROVEN for gap in output.gaps)
    # a check that compares nodes cannot pass on only some of them
    passed_on = _nodes_without_gaps(output.gaps, cluster) if is_skipped and not check.compares else ()
    return CheckResult(
        code=check.code,
        name=check.name,
        status=status,
        reason=output.crash or _describe_gaps(output.gaps),
        duration_ms=round(output.seconds * 1000, 3),
        origin=check.origin,
        unproven=has_failed_read,
        severity=check.severity,
        explanation=check.explanation,
        gaps=tuple(output.gaps),
        passed_on=passed_on,
        is_applicable=status in {CheckStatus.FAILED, CheckStatus.CRASHED} or _applies(check, cluster),
        is_version_1=is_version_1(check),
        traits=check.traits,
    )


def _status_of(output: _CheckOutput) -> CheckStatus:
    """Return the status of a check. It has passed only if it yielded neither a finding nor a gap."""
    if output.crash:
        return CheckStatus.CRASHED
    if output.findings:
        return CheckStatus.FAILED
    return CheckStatus.SKIPPED if output.gaps else CheckStatus.PASSED


def _nodes_without_gaps(gaps: Iterable[Gap], cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the nodes that no gap concerns. A gap without a node concerns all of them."""
    lacking = {gap.node for gap in gaps}
    return () if None in lacking else tuple(node.name for node in cluster.nodes if node.name not in lacking)


def _applies(check: Check, cluster: Cluster) -> bool:
    """Tell whether the cluster has what a check is about. One that does not apply is not shown as skipped."""
    if check.is_about_members and is_unformed(cluster):
        return False
    if Kind.BACKUPS in check.needs and cluster.backups == NO_BACKUPS:
        return False
    return Kind.POD not in check.needs or _has_pods(cluster)


def _has_pods(cluster: Cluster) -> bool:
    """Tell whether nodes may run in containers. Those that were not read are taken to be like the others."""
    pods_of_read_nodes = [node.pod for node in cluster.nodes if node.directory is not None]
    return not pods_of_read_nodes or not all(
        isinstance(pod, Missing) and pod.reason is Reason.NO_CONTAINER for pod in pods_of_read_nodes
    )


def _describe_gaps(gaps: Iterable[Gap]) -> str:
    """Return the reasons of some gaps in one line, such as ``node1, node2: timed out; node3: permission denied``.

    A reason is left out if a longer reason for the same node contains it.
    """
    reasons_by_node = by_key((gap.node, gap.missing.why) for gap in gaps)
    nodes_by_reason: dict[str, list[str]] = {}
    for node, reasons in reasons_by_node.items():
        for reason in _without_repetitions(reasons):
            nodes = nodes_by_reason.setdefault(reason, [])
            if node is not None:
                nodes.append(node)
    return "; ".join(f"{', '.join(nodes)}: {reason}" if nodes else reason for reason, nodes in nodes_by_reason.items())


def _without_repetitions(reasons: Iterable[str]) -> Iterator[str]:
    """Yield each reason once, and leave out those that are part of a longer one."""
    distinct = dict.fromkeys(reasons)
    for reason in distinct:
        if not any(reason != other and reason in other for other in distinct):
            yield reason


def _run_check(check: Check, cluster: Cluster, thresholds: Mapping[str, float]) -> _CheckOutput:
    """Run one check, and collect its findings and gaps. Never raise: an exception becomes the output's ``crash``.

    If the check crashes, the results that it has yielded until then are kept. If it yields too many results, it is
    stopped and all of them are discarded.
    """
    if not cluster.nodes and not _works_without_nodes(check):
        # the check would find nothing, and so would seem to pass
        return _CheckOutput(findings=(), gaps=(Gap(None, _NO_NODE),), crash="", seconds=0.0)
    if check.is_about_members and is_unformed(cluster):
        return _CheckOutput(findings=(), gaps=(Gap(None, _NO_CLUSTER),), crash="", seconds=0.0)
    findings: list[Finding] = []
    gaps: list[Gap] = []
    interned_parts: dict[Any, Any] = {}  # equal parts of findings share one object, to save memory
    crash = ""
    max_results = max(MAX_FINDINGS, 2 * len(cluster.streams))
    began = time.perf_counter()
    try:
        for yielded in results_of(check, cluster, thresholds):
            result = _validated(yielded)
            if isinstance(result, Gap):
                gaps.append(result)
            # a finding on a probe's leftover bucket is dropped: that has no data, and the next `probe` removes it
            elif not _is_about_probe_bucket(result):
                # ``with_shell_lines`` converts the commands of checks that were written for version 1 of the API
                findings.append(_interned(with_shell_lines(result, check), interned_parts))
            if len(findings) + len(gaps) > max_results:
                crash = f"yielded more than {max_results} findings"
                return _CheckOutput(findings=(), gaps=(), crash=crash, seconds=time.perf_counter() - began)
    except EvidenceMissing as error:
        gaps.append(Gap(None, error.missing))
    except _UnusableValueError as error:
        crash = str(error)
    except BaseException as error:  # noqa: BLE001 - the crash of one check must not end the others
        log_traceback(error)
        crash = describe(error)
    return _CheckOutput(tuple(findings), tuple(gaps), crash, time.perf_counter() - began)


def _works_without_nodes(check: Check) -> bool:
    """Tell whether a check needs only evidence that belongs to the whole cluster, and none of a node."""
    return bool(check.needs) and CLUSTER_KINDS.issuperset(check.needs)


def _is_about_probe_bucket(finding: Finding) -> bool:
    """Tell whether a finding is about the bucket of a probe, which has no data, and which the next probe removes."""
    return finding.subject.kind == "stream" and is_probe_stream(finding.subject.name)


def _interned(finding: Finding, parts: dict[Any, Any]) -> Finding:
    """Return a finding that reuses the equal ``parts`` of earlier findings, to save memory.

    If a node is lost, every stream has nearly the same finding.
    """
    return replace(
        finding,
        detail=parts.setdefault(finding.detail, finding.detail),
        nodes=parts.setdefault(finding.nodes, finding.nodes),
        evidence=parts.setdefault(finding.evidence, finding.evidence),
        remedies=parts.setdefault(finding.remedies, finding.remedies),
    )


def _validated(yielded: object) -> Finding | Gap:
    """Return a copy of a finding or gap in which every field has its declared type, or raise ``_UnusableValueError``.

    Python does not enforce type annotations, and other code sorts, joins and writes what a check yields.
    """
    if not isinstance(yielded, Finding | Gap):
        raise _UnusableValueError(f"yielded a {type(yielded).__name__}, not a Finding or a Gap")
    try:
        fields = msgspec.to_builtins(yielded, builtin_types=(bytes, bytearray, memoryview))
        return msgspec.convert(fields, Finding) if isinstance(yielded, Finding) else msgspec.convert(fields, Gap)
    except (msgspec.ValidationError, TypeError) as error:
        raise _UnusableValueError(f"yielded a {type(yielded).__name__} that cannot be used: {error}") from None
