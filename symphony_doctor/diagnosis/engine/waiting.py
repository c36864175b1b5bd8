"""Tells when ``--wait`` can end early, because only an operator can remove what is left.

Most findings about live state can pass by themselves, whether their check is ``transient`` or not. So a wait ends early
only for findings about settings, and only if no evidence is still to come.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Final

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.confirmation import CONFIGURATION, is_built_in
from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.evidence import EvidenceState, Reason, Seen
from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import RemedyStep, Wait

SETTLING_SECONDS: Final = 60.0
"""How long findings must stay the same if something may still be under way, such as a start or a rollout."""

_SETTINGS: Final = CONFIGURATION - {Kind.ACCOUNT_CLAIMS}
"""The evidence that only an operator changes. The resolvers exchange the JWTs of accounts by themselves."""

_CLOSED_FILES: Final = frozenset({Reason.PERMISSION_DENIED, Reason.REMOTE_PERMISSION_DENIED})


def needs_operator(check: Check) -> bool:
    """Tell whether the findings of a check stay until somebody repairs them. That is unknown for a user's checks."""
    if check.transient or check.must_last or not is_built_in(check):
        return False
    return _SETTINGS.issuperset(check.needs) or check.why_one_sample.startswith("only an operator changes")


def seconds_until_futile(report: Report, cluster: Cluster, checks: Iterable[Check]) -> float | None:
    """Return for how many seconds the findings of a report must stay the same before ``--wait`` gives up early.

    Return ``None`` if waiting may help, because evidence is outstanding or a root cause can pass by itself. If only an
    operator can remove the root causes, return 0, or ``SETTLING_SECONDS`` if the cluster may still be changing.
    """
    operator_only_checks = {check.code: check for check in checks if needs_operator(check)}
    root_codes = {root.code for root in _without_notes(report.roots)}
    if _awaits_evidence(report) or not root_codes.issubset(operator_only_checks):
        return None
    symptoms = _findings_that_can_pass(report, operator_only_checks)
    # a symptom stays only as long as its cause does, so waiting may help unless errors explain all symptoms
    if not _are_all_caused_by_errors(symptoms, report):
        return None
    return _seconds_to_settle(cluster, [operator_only_checks[code] for code in root_codes], symptoms)


def _findings_that_can_pass(report: Report, operator_only_codes: Collection[str]) -> list[ReportedFinding]:
    """Return the warnings and errors of a kind that can pass by itself: those whose check needs no operator."""
    return [finding for finding in _without_notes(report.findings) if finding.code not in operator_only_codes]


def _seconds_to_settle(cluster: Cluster, root_checks: list[Check], symptoms: list[ReportedFinding]) -> float:
    """Return how long to watch root causes that need an operator, before ``--wait`` gives up.

    That is no time at all, unless they have ``symptoms`` that could still pass, or the cluster may still be changing.
    """
    return SETTLING_SECONDS if symptoms or _may_still_change(cluster, root_checks) else 0.0


def _without_notes(findings: Iterable[ReportedFinding]) -> list[ReportedFinding]:
    """Return the findings that are warnings or worse."""
    return [finding for finding in findings if finding.severity > Severity.INFO]


def _are_all_caused_by_errors(symptoms: Iterable[ReportedFinding], report: Report) -> bool:
    """Tell whether the root cause of each symptom is an error.

    The doctor can misjudge a cause, and the symptom may then pass by itself after all. Giving up is still right if the
    verdict would stay an error without that symptom.
    """
    return all(_root_of(symptom, report).severity >= Severity.ERROR for symptom in symptoms)


def _may_still_change(cluster: Cluster, checks: Iterable[Check]) -> bool:
    """Tell whether the evidence for some ``checks`` may change soon, without any action of the operator.

    A node that is down may be starting, and Kubernetes replaces files and pods by itself. Symphony also changes its
    buckets soon after its start, which can affect each check that reads more than settings.
    """
    if any(node.is_down or isinstance(node.pod, Seen) for node in cluster.nodes):
        return True
    reads_more_than_settings = any(not _SETTINGS.issuperset(check.needs) for check in checks)
    return reads_more_than_settings and _may_have_just_started(cluster)


def _awaits_evidence(report: Report) -> bool:
    """Tell whether evidence is missing for another reason than the permissions of files."""
    gaps = chain.from_iterable(result.gaps for result in report.results if result.unproven)
    reasons = {
        gap.missing.reason for gap in gaps if gap.missing.state not in {EvidenceState.NOT_ASKED, EvidenceState.ABSENT}
    }
    lacks_only_permissions = bool(reasons) and reasons <= _CLOSED_FILES
    return bool(report.unseen) or (report.is_unproven and not lacks_only_permissions)


def _root_of(item: ReportedFinding, report: Report) -> ReportedFinding:
    cause = next((other for other in report.findings if other.id == item.cause), None)
    return item if cause is None else _root_of(cause, report)


def _may_have_just_started(cluster: Cluster) -> bool:
    starts = [node.server.value.started_at for node in cluster.nodes if isinstance(node.server, Seen)]
    return not starts or cluster.observed_at - max(starts) < SETTLING_SECONDS


def without_repeated_waits(outcomes: Collection[CheckOutcome], seconds: float) -> tuple[CheckOutcome, ...]:
    """Remove from all remedies the advice to wait for up to ``seconds``, because the command has done so itself.

    A finding that only an operator can remove loses such advice of any length.
    """
    revised_outcomes = []
    for outcome in outcomes:
        max_seconds = float("inf") if needs_operator(outcome.check) else seconds
        findings = []
        for finding in outcome.findings:
            remedies = tuple(_without_wait(remedy, max_seconds) for remedy in finding.remedies)
            findings.append(replace(finding, remedies=remedies))
        revised_outcomes.append(replace(outcome, findings=tuple(findings)))
    return tuple(revised_outcomes)


def _without_wait(remedy: Remedy, max_seconds: float) -> Remedy:
    """Remove the waits of at most ``max_seconds`` seconds, unless a step changes something that they could wait for."""
    remaining_steps = tuple(
        step for step in remedy.commands if not (isinstance(step, Wait) and step.minutes * 60 <= max_seconds)
    )
    only_reads = all(isinstance(step, RemedyStep) and step.only_reads for step in remaining_steps)
    return replace(remedy, commands=remaining_steps) if only_reads and remedy.action is None else remedy
