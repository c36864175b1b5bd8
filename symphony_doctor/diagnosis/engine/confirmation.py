"""Separates faults from passing states: a finding about live state must be in two samples.

``findings_to_confirm`` are the findings that a second sample must confirm. If it ``refutes`` one, the cluster has
changed, and a third sample decides. Where no second sample can be taken, as in a bundle, the findings of one sample
count.

A check with ``must_last`` is stricter, because a healthy cluster shows its findings too. With one sample, they become a
gap with the reason ``UNCONFIRMED``, so the report is neither healthy nor an alarm. A check that measures a change
between the samples yields such a gap itself.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from symphony_doctor.diagnosis.engine.explain import explain
from symphony_doctor.diagnosis.engine.providers import GROUP
from symphony_doctor.diagnosis.engine.run import DEADLINE, CheckOutcome, run
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.finding import Finding, Gap, Severity, Subject
from symphony_doctor.model.report import CheckStatus, ReportedFinding

_MAX_TITLES: Final = 3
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


def findings_need_confirming(check: Check) -> bool:
    """Tell whether the findings of a check need a second sample."""
    if check.must_last:
        return True
    reads_live_state = not LIVE.isdisjoint(check.needs)
    return is_built_in(check) and not check.why_one_sample and reads_live_state


def findings_to_confirm(outcomes: Sequence[CheckOutcome]) -> list[ReportedFinding]:
    """Return the warnings and errors that a second sample must confirm. A related finding follows its cause."""
    checks = (outcome.check for outcome in outcomes)
    codes = {check.code for check in checks if findings_need_confirming(check) and not check.must_last}
    roots = (item for item in explain(outcomes) if item.cause is None)
    return [root for root in roots if root.code in codes and root.severity > Severity.INFO]


def refutes(second: Sequence[CheckOutcome], first: Sequence[CheckOutcome], found: Iterable[ReportedFinding]) -> bool:
    """Tell whether one of the findings ``found`` in the first sample is gone or has changed in the second.

    A check counts only if the second sample gave it all the evidence that the first one did.
    """
    first_by_code = {outcome.check.code: outcome for outcome in first}
    judged_codes = {
        outcome.check.code for outcome in second if _had_same_evidence(outcome, first_by_code[outcome.check.code])
    }
    in_second = {(item.id, item.finding.nodes, item.severity) for item in explain(second)}
    judged_findings = (item for item in found if item.code in judged_codes)
    return any((item.id, item.finding.nodes, item.severity) not in in_second for item in judged_findings)


def with_notes_on_gone_findings(
    third: Sequence[CheckOutcome], first: Sequence[CheckOutcome], found: Sequence[ReportedFinding], cluster: Cluster
) -> Iterable[CheckOutcome]:
    """Yield the outcome of each check after a third sample of the cluster, with a note on the findings that are gone.

    ``first`` and ``third`` are the outcomes of the same checks on the first and the third sample, in the same order.
    ``found`` are the findings of the first sample.

    Without the note, a fault that comes and goes would leave no trace. If the third sample lacks the evidence, it
    does not show that the findings are gone, and the check gets a gap instead.
    """
    for latest, earliest in zip(third, first, strict=True):
        # a check needs confirming if a later sample must show its findings again
        if earliest.findings and not findings_need_confirming(latest.check):
            yield earliest  # one sample is enough for this check, so its first findings stand
            continue
        gone_findings = _gone_findings(found, latest)
        if gone_findings and _had_same_evidence(latest, earliest):
            yield latest.with_results((*latest.findings, _passed_note(gone_findings)), (), cluster)
        else:
            # this adds a gap only if findings are gone
            yield latest.with_results(latest.findings, _unconfirmed_gap(gone_findings), cluster)


def _gone_findings(earlier: Sequence[ReportedFinding], latest: CheckOutcome) -> list[Finding]:
    """Return the ``earlier`` findings of a check on whose subjects its ``latest`` outcome has no finding."""
    present_subjects = {finding.subject for finding in latest.findings}
    findings_of_check = (item.finding for item in earlier if item.code == latest.check.code)
    return [finding for finding in findings_of_check if finding.subject not in present_subjects]


def run_and_confirm(
    checks: Iterable[Check],
    cluster: Cluster,
    *,
    deadline: float = DEADLINE,
    parameters: Mapping[str, Mapping[str, float]] | None = None,
) -> tuple[CheckOutcome, ...]:
    """Run the checks, and of those with ``must_last`` keep only the findings that the earlier sample shows too.

    A healthy cluster shows such findings for a moment. The earlier sample is ``cluster.earlier``. Without it, the
    findings become gaps. A finding needs no confirmation if a warning or error of another kind of check explains it.
    """
    outcomes = run(checks, cluster, deadline=deadline, parameters=parameters)
    if not any(outcome.check.must_last and outcome.findings for outcome in outcomes):
        return outcomes
    subjects_by_code = _subjects_to_confirm(outcomes)
    checks_to_repeat = (outcome.check for outcome in outcomes if outcome.check.code in subjects_by_code)
    earlier_by_code = _run_on_earlier_sample(checks_to_repeat, cluster, deadline, parameters)
    confirmed = []
    for outcome in outcomes:
        code = outcome.check.code
        if code in subjects_by_code:
            confirmed.append(
                _with_confirmed_findings(outcome, subjects_by_code[code], earlier_by_code.get(code), cluster)
            )
        else:
            confirmed.append(outcome)
    return tuple(confirmed)


def _run_on_earlier_sample(
    checks: Iterable[Check], cluster: Cluster, deadline: float, parameters: Mapping[str, Mapping[str, float]] | None
) -> dict[str, CheckOutcome]:
    """Return the outcome of each check on the cluster's earlier sample, by code; nothing without such a sample."""
    if not isinstance(cluster.earlier, Seen):
        return {}
    outcomes = run(checks, cluster.earlier.value, deadline=deadline, parameters=parameters)
    return {outcome.check.code: outcome for outcome in outcomes}


def unconfirmed_checks(outcomes: Iterable[CheckOutcome]) -> tuple[Check, ...]:
    """Return the checks that need a second sample. With ``must_last``, evidence that was changing counts too."""
    return tuple(outcome.check for outcome in outcomes if _needs_second_sample(outcome))


def _needs_second_sample(outcome: CheckOutcome) -> bool:
    gaps = outcome.result.gaps
    if any(gap.missing.reason is Reason.UNCONFIRMED for gap in gaps):
        return True
    return outcome.check.must_last and any(gap.missing.state is EvidenceState.CONTRADICTORY for gap in gaps)


def _subjects_to_confirm(outcomes: Sequence[CheckOutcome]) -> dict[str, set[Subject]]:
    """Return the subjects of the ``must_last`` findings that a second sample must confirm, by the code of their check.

    A finding is certain, and left out, if a warning or error of a check without ``must_last`` explains it.

    A check has ``must_last`` if a healthy cluster can show its findings for a moment too.
    """
    must_last_codes = {outcome.check.code for outcome in outcomes if outcome.check.must_last}
    by_id = {item.id: item for item in explain(outcomes)}
    subjects_by_code: dict[str, set[Subject]] = {}
    for item in by_id.values():
        if item.code in must_last_codes and not _has_certain_cause(item, by_id, must_last_codes):
            subjects_by_code.setdefault(item.code, set()).add(item.finding.subject)
    return subjects_by_code


def _has_certain_cause(
    finding: ReportedFinding, by_id: Mapping[str, ReportedFinding], must_last_codes: set[str]
) -> bool:
    """Tell whether a warning or error that needs no second sample explains a finding.

    The findings of the checks in ``must_last_codes`` need a second sample themselves. So the chain of causes is
    followed up to the first finding of any other check.
    """
    cause = finding
    while cause.code in must_last_codes and cause.cause is not None:
        cause = by_id[cause.cause]
    return cause.code not in must_last_codes and cause.severity is not Severity.INFO


def _with_confirmed_findings(
    latest: CheckOutcome, subjects_to_confirm: set[Subject], earlier: CheckOutcome | None, cluster: Cluster
) -> CheckOutcome:
    """Return the ``latest`` outcome of a check without the findings that its ``earlier`` outcome does not confirm.

    The two outcomes are from two samples of the cluster. A finding on one of the ``subjects_to_confirm`` stays only
    if the earlier outcome has a finding on the same subject.

    If the earlier outcome is missing, or had less evidence, it does not prove that the removed findings were absent
    then. The result then gets a gap, which says that the check could not decide on them.
    """
    earlier_subjects = {finding.subject for finding in earlier.findings} if earlier is not None else set()
    new_subjects = subjects_to_confirm - earlier_subjects
    confirmed_findings = [finding for finding in latest.findings if finding.subject not in new_subjects]
    new_findings = [finding for finding in latest.findings if finding.subject in new_subjects]
    # these gaps only say that a second sample was needed, not that evidence was missing
    ignored_reasons = {Reason.ONE_SAMPLE, Reason.UNCONFIRMED}
    were_absent = earlier is not None and _had_same_evidence(earlier, latest, ignored_reasons)
    gaps = () if were_absent else _unconfirmed_gap(new_findings)
    return latest.with_results(confirmed_findings, gaps, cluster)


def _had_same_evidence(
    outcome: CheckOutcome, reference: CheckOutcome, ignored_reasons: Collection[Reason] = ()
) -> bool:
    """Tell whether a check did not crash in ``outcome``, and had gaps only on nodes with gaps in ``reference`` too."""
    nodes_with_gaps = {gap.node for gap in outcome.result.gaps if gap.missing.reason not in ignored_reasons}
    nodes_with_gaps_in_reference = {gap.node for gap in reference.result.gaps}
    return outcome.result.status is not CheckStatus.CRASHED and nodes_with_gaps <= nodes_with_gaps_in_reference


def _unconfirmed_gap(findings: Sequence[Finding]) -> Iterable[Gap]:
    if findings:
        yield Gap(None, Missing.of(Reason.UNCONFIRMED, detail=_titles(findings)))


def _passed_note(findings: Sequence[Finding]) -> Finding:
    title = f"Some seconds earlier: {_titles(findings)}"
    detail = "The newest sample no longer has this finding. Use --watch to see whether it returns."
    return Finding(title, detail, Subject("cluster", "passing state"), (), (), (), Severity.INFO)


def _titles(findings: Sequence[Finding]) -> str:
    more = f" (and {len(findings) - _MAX_TITLES:,} more)" if len(findings) > _MAX_TITLES else ""
    return "; ".join(finding.title for finding in findings[:_MAX_TITLES]) + more
