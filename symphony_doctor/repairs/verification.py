"""The verdict on applied steps: whether their findings are gone, and whether they have caused new errors."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

from msgspec import Struct

from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.model.action import Action, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Outcome, PlannedStep, Verdict
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import Report, ReportedFinding, Status
from symphony_doctor.model.steps import Restart
from symphony_doctor.repairs.scaling_guard import Audit
from symphony_doctor.safety.rollouts import awaiting_rollout

_MAX_LISTED_ERRORS = 3


class AppliedStep(Struct, frozen=True):
    """A step that was applied but is not verified yet. With ``has_failed``, its action's message is an error."""

    planned: PlannedStep
    message: str
    has_failed: bool = False
    audit: Audit | None = None
    """the comparison of its stream before and after, if the step scaled one"""
    losses: str = ""
    """the data that servers have deleted after the step started them, and where its copy is"""


async def verify_batch(
    session: ChangeSession,
    batch: Sequence[AppliedStep],
    action: Action,
    *,
    report_before: Report,
    cluster_before: Cluster,
    seconds: float,
) -> list[Outcome]:
    """Diagnose until the findings of applied steps are gone without new errors, at most for ``seconds``.

    Return the outcome of each step, in order. An error is new if ``report_before`` and ``cluster_before``, from
    before the
    batch, do not explain it.
    """
    new_errors = _NewErrors([applied.planned.step for applied in batch], action, report_before, cluster_before)
    in_effect = [applied for applied in batch if applied.audit is None or not applied.audit.is_rolled_back]
    repaired_ids = {applied.planned.finding for applied in in_effect}

    def is_verified(report: Report) -> bool:
        for reported in report.findings:
            if new_errors.includes(reported, session.cluster) or reported.id in repaired_ids:
                return False
        return True

    # time does not help a step that has failed, or that needs a restart first
    is_waiting_useless = all(applied.planned.step.waits or applied.has_failed for applied in in_effect)
    await session.wait_for(is_verified, 0.0 if is_waiting_useless else seconds, goal="for the repair to take effect")

    remaining = {reported.id: reported for reported in session.report.findings}
    errors = [reported for reported in remaining.values() if new_errors.includes(reported, session.cluster)]
    error_titles = "; ".join(f"{error.code} {error.finding.title}" for error in errors[:_MAX_LISTED_ERRORS])
    outcomes = []
    for applied in batch:
        is_gone = applied.planned.finding not in remaining and not has_unread_files(applied.planned, session.report)
        outcomes.append(_outcome_of(applied, action, is_finding_gone=is_gone, new_errors=error_titles))
    return outcomes


def _outcome_of(applied: AppliedStep, action: Action, *, is_finding_gone: bool, new_errors: str) -> Outcome:
    """Return the outcome of an applied step. ``new_errors`` lists the errors that appeared after it.

    The first of these decides: data that a started server has deleted; a rollback or a difference in the audit, which
    only a step that scaled a stream has; new errors; whether the finding is gone, even after a failure. ``WRITTEN``
    means that the change ``waits`` for a restart.
    """
    planned = applied.planned
    message = applied.message
    if applied.losses:
        return Outcome(planned, Verdict.WORSE, f"{message}; {applied.losses}")
    audit = applied.audit
    if audit is not None:
        if audit.is_rolled_back:
            return Outcome(planned, Verdict.ROLLED_BACK, audit.message)
        if audit.differences:
            message = f"{message}; {audit.message}. {_rollback_advice(planned, action)}"
            return Outcome(planned, Verdict.WORSE, message, audit.differences)
        if is_finding_gone or not applied.has_failed:
            message = f"{message}; {audit.message}"

    if new_errors:
        message = f"{message}; new findings: {new_errors}. {_rollback_advice(planned, action)}"
        return Outcome(planned, Verdict.WORSE, message)
    # a step that stops nodes and fails halfway can remove its finding, and leave nodes down
    is_half_done = applied.has_failed and bool(planned.step.stops)
    if is_finding_gone and not is_half_done:
        # a server that still runs with the former file is not repaired until it restarts
        needs_restart = planned.step.waits and planned.step.afterwards
        return Outcome(planned, Verdict.WRITTEN if needs_restart else Verdict.FIXED, message)
    if applied.has_failed:
        return Outcome(planned, Verdict.FAILED, message)
    return Outcome(planned, Verdict.WRITTEN if planned.step.waits else Verdict.NOT_FIXED, message)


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

    def __init__(self, steps: Sequence[Step], action: Action, report_before: Report, cluster_before: Cluster) -> None:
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
        nodes = reported.finding.nodes
        # a server that gets the JWT of an account misses its streams until the restart that follows
        if nodes and self._nodes_to_restart.issuperset(nodes):
            return False
        if nodes and self._nodes_in_rollout.issuperset(nodes):
            return False
        if self._revealed is not None and self._revealed.includes(reported, cluster):
            return False
        # a symptom of an earlier fault can appear late
        if reported.id in self._earlier_ids or reported.cause in self._earlier_ids:
            return False
        # a pending restart can take its severity from an earlier finding that it explains
        own_severity = reported.finding.severity or self._severities.get(reported.code) or reported.severity
        severity = own_severity if reported.finding.explains else reported.severity
        return severity >= Severity.ERROR


def _nodes_to_restart_for_accounts(steps: Iterable[Step]) -> set[str | None]:
    """Return the nodes that must restart before the steps that change an account take effect."""
    nodes: set[str | None] = set()
    for step in steps:
        if step.waits and "account" in dict(step.parameters):
            nodes.update(follow_up.node for follow_up in step.afterwards if isinstance(follow_up, Restart))
    return nodes


class RevealedFaults:
    """Recognises the faults that some steps have only made visible."""

    def __init__(self, steps: Sequence[Step], report_before: Report, cluster_before: Cluster) -> None:
        """Note the checks that were skipped before the steps, and the nodes with errors that the steps do not stop."""
        self._cluster_before = cluster_before
        self._skipped_codes = {result.code for result in report_before.results_of(Status.SKIPPED)}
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
