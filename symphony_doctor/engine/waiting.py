"""Tells when ``--wait`` can end early, because only an operator can remove what is left.

Most findings about live state can pass by themselves, whether their check is ``transient`` or not. So a wait ends early
only for findings about settings, and only if no evidence is still to come.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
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
    """Return how long the findings of a report must stay the same to end a wait; ``None`` if waiting may help."""
    lasting = {check.code: check for check in checks if needs_operator(check)}
    problems = [found for found in report.findings if found.severity > Severity.INFO]
    roots = [found for found in report.roots if found.severity > Severity.INFO]
    if _awaits_evidence(report) or any(root.code not in lasting for root in roots):
        return None
    symptoms = [found for found in problems if found.code not in lasting]
    # the cause of a symptom can be misjudged, so its end must not matter for the verdict
    if any(_root_of(symptom, report).severity < Severity.ERROR for symptom in symptoms):
        return None
    # Kubernetes replaces files and pods by itself
    is_changing = any(node.is_down or isinstance(node.pod, Seen) for node in cluster.nodes)
    # Symphony changes its buckets soon after its start
    is_about_servers = any(not _SETTINGS.issuperset(lasting[root.code].needs) for root in roots)
    return (
        SETTLING_SECONDS if symptoms or is_changing or (is_about_servers and _may_have_just_started(cluster)) else 0.0
    )


def _awaits_evidence(report: Report) -> bool:
    """Tell whether evidence is missing for another reason than the permissions of files."""
    gaps = (gap for result in report.results if result.unproven for gap in result.gaps)
    reasons = {gap.missing.reason for gap in gaps if gap.missing.state not in {State.NOT_ASKED, State.ABSENT}}
    return bool(report.unseen) or (report.is_unproven and not (reasons and reasons <= _CLOSED_FILES))


def _root_of(found: ReportedFinding, report: Report) -> ReportedFinding:
    cause = next((other for other in report.findings if other.id == found.cause), None)
    return found if cause is None else _root_of(cause, report)


def _may_have_just_started(cluster: Cluster) -> bool:
    starts = [node.server.value.started_at for node in cluster.nodes if isinstance(node.server, Seen)]
    return not starts or cluster.observed_at - max(starts) < SETTLING_SECONDS


def without_repeated_waits(outcomes: Collection[Outcome], seconds: float) -> tuple[Outcome, ...]:
    """Return the outcomes for a command that waits ``seconds``, without the remedies' advice to do just that."""
    found = []
    for outcome in outcomes:
        longest = float("inf") if needs_operator(outcome.check) else seconds
        findings = (
            replace(finding, remedies=tuple(_without_wait(remedy, longest) for remedy in finding.remedies))
            for finding in outcome.findings
        )
        found.append(replace(outcome, findings=tuple(findings)))
    return tuple(found)


def _without_wait(remedy: Remedy, longest: float) -> Remedy:
    """Remove the waits of at most ``longest`` seconds, unless a step changes something that they could wait for."""
    kept = tuple(step for step in remedy.commands if not (isinstance(step, Wait) and step.minutes * 60 <= longest))
    only_reads = all(isinstance(step, RemedyStep) and step.only_reads for step in kept)
    return replace(remedy, commands=kept) if only_reads and remedy.action is None else remedy
