"""Separates faults from passing states: a finding about live state must be in two samples.

``suspects`` are the findings that a second sample must confirm. If it ``refutes`` one, the cluster has changed, and a
third sample decides. Where no second sample can be taken, as in a bundle, the findings of one sample count.

A check with ``must_last`` is stricter, because a healthy cluster shows its findings too. With one sample, they become a
gap with the reason ``UNCONFIRMED``, so the report is neither healthy nor an alarm. A check that measures a change
between the samples yields such a gap itself.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from symphony_doctor.engine.explain import explain
from symphony_doctor.engine.providers import GROUP
from symphony_doctor.engine.run import DEADLINE, Outcome, run
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.finding import Finding, Gap, Severity, Subject
from symphony_doctor.model.report import ReportedFinding, Status

_MAX_NAMED: Final = 3
"""Unconfirmed findings of one check whose titles a report shows."""

CONFIGURATION: Final = frozenset({
    Kind.SYMPHONY_CONFIG, Kind.NATS_CONFIG, Kind.SERVER_NAME, Kind.CLUSTER_NAME, Kind.OPERATOR, Kind.SYSTEM_ACCOUNT,
    Kind.PRELOAD, Kind.JETSTREAM_ENABLED, Kind.ACCOUNT_CLAIMS, Kind.LISTENERS, Kind.VERSION, Kind.ROUTE_TLS,
    Kind.CERTIFICATES, Kind.LOAD_BALANCERS, Kind.CREDENTIALS,
})  # fmt: skip
_HISTORY: Final = frozenset({Kind.LOG, Kind.LOST_CLIENTS, Kind.BACKUPS, Kind.PROBE})
LIVE: Final = frozenset(Kind) - CONFIGURATION - _HISTORY
"""The evidence that can be different a moment later without an operator's action."""


def is_built_in(check: Check) -> bool:
    """Tell whether a check is one of the doctor's own."""
    return str(getattr(check.function, "__module__", "")).startswith(f"{GROUP}.")


def is_confirmed(check: Check) -> bool:
    """Tell whether the findings of a check need a second sample."""
    return check.must_last or (is_built_in(check) and not check.why_one_sample and not LIVE.isdisjoint(check.needs))


def suspects(outcomes: Sequence[Outcome]) -> list[ReportedFinding]:
    """Return the warnings and errors that a second sample must confirm. A related finding follows its cause."""
    codes = {each.check.code for each in outcomes if is_confirmed(each.check) and not each.check.must_last}
    roots = (each for each in explain(outcomes) if each.cause is None)
    return [each for each in roots if each.code in codes and each.severity > Severity.INFO]


def refutes(second: Sequence[Outcome], first: Sequence[Outcome], found: Iterable[ReportedFinding]) -> bool:
    """Tell whether the second sample has the evidence for a finding of the first one, and does not show it."""
    before = {each.check.code: each for each in first}
    judged = {each.check.code for each in second if _has_seen(each, before[each.check.code])}
    again = {(each.id, each.finding.nodes, each.severity) for each in explain(second)}
    return any(each.code in judged and (each.id, each.finding.nodes, each.severity) not in again for each in found)


def with_passed(
    third: Sequence[Outcome], first: Sequence[Outcome], found: Sequence[ReportedFinding], cluster: Cluster
) -> Iterable[Outcome]:
    """Yield the outcomes of the third sample, with a note on each finding of the first one that is gone.

    Without the note, a fault that comes and goes would leave no trace.
    """
    for now, before in zip(third, first, strict=True):
        subjects = {each.subject for each in now.findings}
        gone = [each.finding for each in found if each.code == now.check.code and each.finding.subject not in subjects]
        if before.findings and not is_confirmed(now.check):
            yield before
        elif gone and _has_seen(now, before):
            yield now.with_results((*now.findings, _note(gone)), (), cluster)
        else:
            yield now.with_results(now.findings, _gaps(gone), cluster)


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
    unseen = doubts - {each.subject for each in before.findings} if before is not None else doubts
    kept = [each for each in now.findings if each.subject not in unseen]
    new = [each for each in now.findings if each.subject in unseen]
    # a sample that lacked the evidence does not show that the finding was absent
    is_refuted = before is not None and _has_seen(before, now, {Reason.ONE_SAMPLE, Reason.UNCONFIRMED})
    return now.with_results(kept, () if is_refuted else _gaps(new), cluster)


def _has_seen(one: Outcome, other: Outcome, ignored: Collection[Reason] = ()) -> bool:
    """Tell whether a check had all the evidence in one sample that it had in the other."""
    lacking = {gap.node for gap in one.result.gaps if gap.missing.reason not in ignored}
    return one.result.status is not Status.CRASHED and lacking <= {gap.node for gap in other.result.gaps}


def _gaps(findings: Sequence[Finding]) -> Iterable[Gap]:
    if findings:
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=_titles(findings)))


def _note(findings: Sequence[Finding]) -> Finding:
    title = f"Some seconds earlier: {_titles(findings)}"
    detail = "The newest sample no longer has this finding. Use --watch to see whether it returns."
    return Finding(title, detail, Subject("cluster", "passing state"), (), (), (), Severity.INFO)


def _titles(findings: Sequence[Finding]) -> str:
    more = f" (and {len(findings) - _MAX_NAMED:,} more)" if len(findings) > _MAX_NAMED else ""
    return "; ".join(each.title for each in findings[:_MAX_NAMED]) + more
