"""The verdict on applied steps: whether their findings are gone, and whether they have caused new errors."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

from msgspec import Struct

from symphony_doctor.changes.repairs.scaling_guard import ScalingAudit
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.model.action import Action, ActionStep
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import CheckStatus, Report, ReportedFinding
from symphony_doctor.model.steps import Restart
from symphony_doctor.safety.rollouts import awaiting_rollout

_MAX_LISTED_ERRORS = 3


class UnverifiedStep(Struct, frozen=True):
    """A step that was applied but is not verified yet. With ``has_failed``, its action's message is an error."""

    planned: PlannedStep
    message: str
    has_failed: bool = False
    audit: ScalingAudit | None = None
    """the comparison of its stream before and after, if the step scaled one"""
    losses: str = ""
    """the data that servers have deleted after the step started them, and where its copy is"""


async def verify_batch(
    session: ChangeSession,
    batch: Sequence[UnverifiedStep],
    action: Action,
    *,
    report_before: Report,
    cluster_before: Cluster,
    seconds: float,
) -> list[StepOutcome]:
    """Wait at most ``seconds`` for applied steps to take effect, and return the outcome of each step, in order.

    An outcome depends on whether the step's finding is gone, and whether there are new errors. ``report_before`` and
    ``cluster_before`` are the diagnosis from before the batch, which shows the errors that are not new.
    """
    new_errors = _NewErrors([applied.planned.step for applied in batch], action, report_before, cluster_before)
    not_rolled_back = [applied for applied in batch if applied.audit is None or not applied.audit.is_rolled_back]
    await _wait_for_effect(session, not_rolled_back, new_errors, seconds)

    remaining = {reported.id: reported for reported in session.report.findings}
    error_titles = _describe_new_errors(remaining.values(), new_errors, session.cluster)
    outcomes = []
    for applied in batch:
        # a finding also disappears if the files of its node could not be read, which proves no repair
        is_gone = applied.planned.finding not in remaining and not has_unread_files(applied.planned, session.report)
        outcomes.append(_outcome_of(applied, action, is_finding_gone=is_gone, new_errors=error_titles))
    return outcomes


async def _wait_for_effect(
    session: ChangeSession, steps: Sequence[UnverifiedStep], new_errors: _NewErrors, seconds: float
) -> None:
    """Repeat the diagnosis until the findings of these steps are gone and no new error exists, for at most ``seconds``.

    Do not wait if each step has failed or needs a restart first, because time does not help then.
    """
    repaired_ids = {applied.planned.finding for applied in steps}

    def is_verified(report: Report) -> bool:
        for reported in report.findings:
            if new_errors.includes(reported, session.cluster) or reported.id in repaired_ids:
                return False
        return True

    is_waiting_useless = all(applied.planned.step.waits or applied.has_failed for applied in steps)
    await session.wait_for(is_verified, 0.0 if is_waiting_useless else seconds, goal="for the repair to take effect")


def _describe_new_errors(findings: Iterable[ReportedFinding], new_errors: _NewErrors, cluster: Cluster) -> str:
    """Return the codes and titles of the first few findings that are new errors; empty if there are none."""
    errors = [reported for reported in findings if new_errors.includes(reported, cluster)]
    return "; ".join(f"{error.code} {error.finding.title}" for error in errors[:_MAX_LISTED_ERRORS])


def _outcome_of(applied: UnverifiedStep, action: Action, *, is_finding_gone: bool, new_errors: str) -> StepOutcome:
    """Return the outcome of an applied step. ``new_errors`` lists the errors that appeared after it.

    Harm counts first: data that a started server has deleted, a scaled stream whose audit found differences, or new
    errors. Only without any of these does it matter whether the step has removed its finding.
    """
    planned = applied.planned
    if applied.losses:
        return StepOutcome(planned, StepVerdict.WORSE, f"{applied.message}; {applied.losses}")
    audit = applied.audit
    if audit is not None and audit.is_rolled_back:
        return StepOutcome(planned, StepVerdict.ROLLED_BACK, audit.message)
    if audit is not None and audit.differences:
        message = f"{applied.message}; {audit.message}. {_rollback_advice(planned, action)}"
        return StepOutcome(planned, StepVerdict.WORSE, message, audit.differences)

    message = _message_with_clean_audit(applied, is_finding_gone=is_finding_gone)
    if new_errors:
        advice = _rollback_advice(planned, action)
        return StepOutcome(planned, StepVerdict.WORSE, f"{message}; new findings: {new_errors}. {advice}")
    return StepOutcome(planned, _verdict_without_harm(applied, is_finding_gone=is_finding_gone), message)


def _message_with_clean_audit(applied: UnverifiedStep, *, is_finding_gone: bool) -> str:
    """Return a step's message followed by that of its audit, if any. Omit the audit if the step failed to repair."""
    has_failed_to_repair = applied.has_failed and not is_finding_gone
    if applied.audit is None or has_failed_to_repair:
        return applied.message
    return f"{applied.message}; {applied.audit.message}"


def _verdict_without_harm(applied: UnverifiedStep, *, is_finding_gone: bool) -> StepVerdict:
    """Return the verdict of a step that caused no loss and no new error.

    A step that reported a failure still counts as a success if its finding is gone, unless it stops nodes: it may then
    have left them down. ``WRITTEN`` means that the change is on disk, and ``waits`` for a restart to take effect.
    """
    step = applied.planned.step
    if applied.has_failed and (step.stops or not is_finding_gone):
        return StepVerdict.FAILED
    if not is_finding_gone:
        return StepVerdict.WRITTEN if step.waits else StepVerdict.NOT_FIXED
    # the file is right, but a server that still runs with the former file is not repaired until it restarts
    needs_restart = step.waits and step.afterwards
    return StepVerdict.WRITTEN if needs_restart else StepVerdict.FIXED


def _rollback_advice(planned: PlannedStep, action: Action) -> str:
    if action.undo is None:
        return f"The step cannot be rolled back: {action.why_no_undo}"
    return f"To roll it back, run {doctor_command('fix undo', planned.id)}"


def has_unread_files(planned: PlannedStep, report: Report) -> bool:
    """Tell whether the files of a step's nodes were not read in time, so that its check could not find the fault."""
    edited_node = dict(planned.step.parameters).get("node", "")
    nodes = {edited_node, *planned.step.stops}
    for result in report.results:
        if result.code != planned.code:
            continue
        if any(gap.node in nodes and gap.missing.reason in SLOW_READS for gap in result.gaps):
            return True
    return False


class _NewErrors:
    """Recognises the errors for which some steps of one action are to blame."""

    def __init__(
        self, steps: Sequence[ActionStep], action: Action, report_before: Report, cluster_before: Cluster
    ) -> None:
        """Note the facts from before the ``steps`` that can clear them of the blame for a later error."""
        self._earlier_ids = {reported.id for reported in report_before.findings}
        self._severities = {result.code: result.severity for result in report_before.results}
        self._revealed = RevealedFaults(steps, report_before, cluster_before) if action.reveals_faults else None
        """recognises old faults that become visible, if the action brings nodes or stores back"""
        self._nodes_to_restart = _nodes_to_restart_for_accounts(steps)
        """the nodes that have errors until they restart with the changed JWT of an account"""
        restarted_nodes = set(chain.from_iterable(step.stops for step in steps))
        self._nodes_in_rollout = set(awaiting_rollout(cluster_before, restarted_nodes))
        """the nodes that Kubernetes restarts after the steps, because these let a stalled rollout continue"""

    def includes(self, reported: ReportedFinding, cluster: Cluster) -> bool:
        """Tell whether a finding from the diagnosis after the steps is an error that they have caused."""
        if self._are_about_to_restart(reported.finding.nodes):
            return False
        # the fault is old, and has only become visible because the steps brought a node or a store back
        if self._revealed is not None and self._revealed.includes(reported, cluster):
            return False
        # the finding existed before, or is a late symptom of one that did
        if reported.id in self._earlier_ids or reported.cause in self._earlier_ids:
            return False
        return self._own_severity(reported) >= Severity.ERROR

    def _are_about_to_restart(self, nodes: Collection[str]) -> bool:
        """Tell whether all these nodes have a restart ahead, so that their errors are temporary. False without nodes.

        A server that has just got the JWT of an account misses that account's streams until it restarts. Kubernetes
        restarts pods when the steps have let a stalled rollout continue.
        """
        if not nodes:
            return False
        return self._nodes_to_restart.issuperset(nodes) or self._nodes_in_rollout.issuperset(nodes)

    def _own_severity(self, reported: ReportedFinding) -> Severity:
        """Return the severity of a finding, without what it inherits from the findings that it explains.

        For example, the report shows a pending restart as an error if it explains an earlier error. That does not make
        the pending restart a new error.
        """
        if not reported.finding.explains:
            return reported.severity
        return reported.finding.severity or self._severities.get(reported.code) or reported.severity


def _nodes_to_restart_for_accounts(steps: Iterable[ActionStep]) -> set[str | None]:
    """Return the nodes that must restart before the steps that change an account take effect."""
    nodes: set[str | None] = set()
    for step in steps:
        if step.waits and "account" in dict(step.parameters):
            nodes.update(follow_up.node for follow_up in step.afterwards if isinstance(follow_up, Restart))
    return nodes


class RevealedFaults:
    """Recognises the faults that some steps have only made visible."""

    def __init__(self, steps: Sequence[ActionStep], report_before: Report, cluster_before: Cluster) -> None:
        """Note the checks that were skipped before the steps, and the nodes with errors that the steps do not stop."""
        self._cluster_before = cluster_before
        self._skipped_codes = {result.code for result in report_before.results_of(CheckStatus.SKIPPED)}
        self._faulty_nodes: set[str] = set()
        for reported in report_before.findings:
            if reported.severity >= Severity.ERROR:
                self._faulty_nodes.update(reported.finding.nodes)
        for step in steps:
            self._faulty_nodes.difference_update(step.stops)
        # the name of a node can change between diagnoses, but its directory stays
        self._faulty_directories = {node.directory for node in cluster_before.nodes if node.name in self._faulty_nodes}
        self._faulty_directories.discard(None)

    def includes(self, reported: ReportedFinding, cluster: Cluster) -> bool:
        """Tell whether a finding after the steps is a fault that was hidden before.

        That holds if no server had its stream, if its check lacked the access that the start of a node has brought,
        or if it concerns only nodes that already had an error and that the steps did not touch.
        """
        subject = reported.finding.subject
        if subject.kind == "stream" and self._cluster_before.stream(subject.account or "", subject.name) is None:
            return True
        if reported.code in self._skipped_codes:
            return True
        # Find the faulty nodes by directory too, because their names can have changed: a node without files is named
        # after its host, until a peer that has started reports its server name.
        current_names = {node.name for node in cluster.nodes if node.directory in self._faulty_directories}
        faulty_nodes = self._faulty_nodes | current_names
        return bool(reported.finding.nodes) and faulty_nodes.issuperset(reported.finding.nodes)
