"""Tells when ``--wait`` can end early, because only an operator can remove what is left.

Most findings about live state can pass by themselves, whether their check is ``transient`` or not. So a wait ends early
only for findings about settings, and only if no evidence is still to come.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Final

from msgspec.structs import replace

from symphony_doctor.engine.lasting import CONFIGURATION, is_built_in
from symphony_doctor.engine.run import Outcome
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, Kind
from symphony_doctor.model.evidence import Reason, Seen, State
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
    problems = [item for item in report.findings if item.severity > Severity.INFO]
    root_causes = [item for item in report.roots if item.severity > Severity.INFO]
    if _awaits_evidence(report) or any(root.code not in operator_only_checks for root in root_causes):
        return None
    # findings that could pass by themselves, but that a root cause for the operator explains
    transient_symptoms = [item for item in problems if item.code not in operator_only_checks]
    # the cause of a symptom can be misjudged, so give up only if the verdict stays an error without the symptom
    if any(_root_of(symptom, report).severity < Severity.ERROR for symptom in transient_symptoms):
        return None
    # a node may be starting, and Kubernetes replaces files and pods by itself
    may_nodes_change = any(node.is_down or isinstance(node.pod, Seen) for node in cluster.nodes)
    # Symphony changes its buckets soon after its start, which can affect each check that reads more than settings
    needs_more_than_settings = any(
        not _SETTINGS.issuperset(operator_only_checks[root.code].needs) for root in root_causes
    )
    may_buckets_change = needs_more_than_settings and _may_have_just_started(cluster)
    return SETTLING_SECONDS if transient_symptoms or may_nodes_change or may_buckets_change else 0.0


def _awaits_evidence(report: Report) -> bool:
    """Tell whether evidence is missing for another reason than the permissions of files."""
    gaps = chain.from_iterable(result.gaps for result in report.results if result.unproven)
    reasons = {gap.missing.reason for gap in gaps if gap.missing.state not in {State.NOT_ASKED, State.ABSENT}}
    lacks_only_permissions = bool(reasons) and reasons <= _CLOSED_FILES
    return bool(report.unseen) or (report.is_unproven and not lacks_only_permissions)


def _root_of(item: ReportedFinding, report: Report) -> ReportedFinding:
    cause = next((other for other in report.findings if other.id == item.cause), None)
    return item if cause is None else _root_of(cause, report)


def _may_have_just_started(cluster: Cluster) -> bool:
    starts = [node.server.value.started_at for node in cluster.nodes if isinstance(node.server, Seen)]
    return not starts or cluster.observed_at - max(starts) < SETTLING_SECONDS


def without_repeated_waits(outcomes: Collection[Outcome], seconds: float) -> tuple[Outcome, ...]:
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
