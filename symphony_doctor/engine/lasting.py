"""Separates faults from what a busy cluster shows for a moment: a finding must be in two samples.

With one sample, a finding of a check with ``must_last`` becomes a gap with the reason ``UNCONFIRMED``. A check that
compares the samples itself yields such a gap. The gap asks the workflow for a second sample. Where none can be taken,
it stays in the report, which is then neither healthy nor an alarm.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from symphony_doctor.engine.explain import explain
from symphony_doctor.engine.run import DEADLINE, Outcome, outcome_of, run
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.finding import Finding, Gap, Severity, Subject
from symphony_doctor.model.report import Status

_MOST_NAMED: Final = 3
"""Unconfirmed findings of one check whose titles a report shows."""


def run_lasting(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    deadline: float = DEADLINE,
    parameters: Mapping[str, Mapping[str, float]] | None = None,
) -> tuple[Outcome, ...]:
    """Run the checks. Of those with ``must_last``, keep only findings whose subject the earlier sample shows too.

    A finding needs no second sample if a certain one explains it.
    """
    outcomes = run(checks, cluster, deadline=deadline, parameters=parameters)
    if not any(each.check.must_last and each.findings for each in outcomes):
        return outcomes
    doubts = _doubts(outcomes)
    before: dict[str, Outcome] = {}
    if isinstance(cluster.earlier, Seen):
        doubtful = (each.check for each in outcomes if each.check.code in doubts)
        earlier = run(doubtful, cluster.earlier.value, deadline=deadline, parameters=parameters)
        before = {each.check.code: each for each in earlier}
    return tuple(
        _lasting(each, doubts[code], before.get(code), cluster) if (code := each.check.code) in doubts else each
        for each in outcomes
    )


def unconfirmed(outcomes: Iterable[Outcome]) -> tuple[Check, ...]:
    """Return the checks that need a second sample. With ``must_last``, evidence that was changing counts too."""
    return tuple(
        each.check
        for each in outcomes
        if any(
            gap.missing.reason is Reason.UNCONFIRMED
            or (each.check.must_last and gap.missing.state is State.CONTRADICTORY)
            for gap in each.result.gaps
        )
    )


def _doubts(outcomes: Sequence[Outcome]) -> dict[str, set[Subject]]:
    """Return the subjects of the findings that must last, by the code of their check."""
    codes = {each.check.code for each in outcomes if each.check.must_last}
    findings = {each.id: each for each in explain(outcomes)}
    doubts: dict[str, set[Subject]] = {}
    for each in findings.values():
        root = each
        while root.code in codes and root.cause is not None:
            root = findings[root.cause]
        if each.code in codes and (root.code in codes or root.severity is Severity.INFO):
            doubts.setdefault(each.code, set()).add(each.finding.subject)
    return doubts


def _lasting(now: Outcome, doubts: set[Subject], before: Outcome | None, cluster: Cluster) -> Outcome:
    if now.result.status is Status.CRASHED:
        return now
    unseen = doubts - {each.subject for each in before.findings} if before is not None else doubts
    kept = [each for each in now.findings if each.subject not in unseen]
    new = [each for each in now.findings if each.subject in unseen]
    # a sample that lacked the evidence does not show that the finding was absent
    is_refuted = before is not None and _has_seen(before, now)
    gaps = (*now.result.gaps, *(() if is_refuted else _gaps(new)))
    return outcome_of(now.check, kept, gaps, now.result.duration_ms / 1000, cluster)


def _has_seen(before: Outcome, now: Outcome) -> bool:
    """Tell whether the earlier sample had the evidence of the later one."""
    own = {Reason.ONE_SAMPLE, Reason.UNCONFIRMED}
    lacking = {gap.node for gap in before.result.gaps if gap.missing.reason not in own}
    return before.result.status is not Status.CRASHED and lacking <= {gap.node for gap in now.result.gaps}


def _gaps(findings: Sequence[Finding]) -> Iterable[Gap]:
    titles = [each.title for each in findings]
    if titles:
        more = f" (and {len(titles) - _MOST_NAMED:,} more)" if len(titles) > _MOST_NAMED else ""
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail="; ".join(titles[:_MOST_NAMED]) + more))
