"""The verdict on applied steps: whether their findings are gone, and whether they have caused new errors."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import chain

from msgspec import Struct

from symphony_doctor.changes.repairs.scaling_guard import ScalingAudit
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.model.action import Action, ActionStep
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.reason import SLOW_READS
from symphony_doctor.model.report import CheckStatus, Report, ReportedFinding, root_id
from symphony_doctor.model.steps import Restart
from symphony_doctor.safety.rollouts import awaiting_rollout

_MAX_LISTED_ERRORS = 3

_PASSING_FACTOR = 2
"""A new error gets so many times the wait for a repair's effect on top of that wait. Elections end in that time."""


class UnverifiedStep(Struct, frozen=True):
    """A step that was applied but is not verified yet. With ``has_failed``, its action's message is an error."""

    planned: PlannedStep
    message: str
    has_failed: bool = False
    is_harmful: bool = False
    """its error is a harm that its action has seen"""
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
    steps = [applied.planned.step for applied in batch]
    new_errors = NewErrors(steps, report_before, cluster_before, reveals_faults=action.reveals_faults)
    not_rolled_back = [applied for applied in batch if applied.audit is None or not applied.audit.is_rolled_back]
    await _wait_for_effect(session, not_rolled_back, new_errors, seconds)
    errors = await new_errors.lasting(session, seconds)

    remaining_ids = {reported.id for reported in session.report.findings}
    streams_of_batch = {_stream_of(step) for step in steps}
    outcomes = []
    for applied in batch:
        # a finding also disappears if the files of its node could not be read, which proves no repair
        is_gone = applied.planned.finding not in remaining_ids and not has_unread_files(applied.planned, session.report)
        own_stream = _stream_of(applied.planned.step)
        own_errors = [error for error in errors if _may_follow_from(error, own_stream, streams_of_batch)]
        outcomes.append(_outcome_of(applied, is_finding_gone=is_gone, new_errors=own_errors))
    return outcomes


def _stream_of(step: ActionStep) -> str:
    return dict(step.parameters).get("stream", "")


def _may_follow_from(error: ReportedFinding, own_stream: str, streams_of_batch: Collection[str]) -> bool:
    """Tell whether the step for ``own_stream`` can be to blame for an error: not if another step has its stream."""
    subject = error.finding.subject
    return subject.kind != "stream" or subject.name == own_stream or subject.name not in streams_of_batch


async def _wait_for_effect(
    session: ChangeSession, steps: Sequence[UnverifiedStep], new_errors: NewErrors, seconds: float
) -> None:
    """Repeat the diagnosis until the findings of these steps are gone and no new error exists, for at most ``seconds``.

    Do not wait if each step has failed or needs a restart first, because time does not help then.
    """
    repaired_ids = {applied.planned.finding for applied in steps}

    def is_verified(report: Report) -> bool:
        is_repaired = repaired_ids.isdisjoint(reported.id for reported in report.findings)
        return is_repaired and not new_errors.among(report, session.cluster)

    is_waiting_useless = all(applied.planned.step.waits or applied.has_failed for applied in steps)
    await session.wait_for(is_verified, 0.0 if is_waiting_useless else seconds, goal="for the repair to take effect")


def describe_errors(errors: Sequence[ReportedFinding]) -> str:
    """Return the codes and titles of the first few errors."""
    return "; ".join(f"{error.code} {error.finding.title}" for error in errors[:_MAX_LISTED_ERRORS])


def _outcome_of(
    applied: UnverifiedStep, *, is_finding_gone: bool, new_errors: Sequence[ReportedFinding]
) -> StepOutcome:
    """Return the outcome of an applied step. ``new_errors`` are those that appeared after it.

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
        return StepOutcome(planned, StepVerdict.WORSE, f"{applied.message}; {audit.message}", audit.differences)

    message = _message_with_clean_audit(applied, is_finding_gone=is_finding_gone)
    if new_errors:
        return StepOutcome(planned, StepVerdict.WORSE, f"{message}; new findings: {describe_errors(new_errors)}")
    if applied.is_harmful:
        return StepOutcome(planned, StepVerdict.WORSE, message)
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


class NewErrors:
    """Recognises the errors for which some steps are to blame."""

    def __init__(
        self, steps: Sequence[ActionStep], report_before: Report, cluster_before: Cluster, *, reveals_faults: bool
    ) -> None:
        """Note the facts from before the ``steps`` that can clear them of the blame for a later error."""
        self._steps = steps
        self._gaps_before = _gaps_of(report_before)
        self._earlier_ids = {reported.id for reported in report_before.findings}
        self._severities = {result.code: result.severity for result in report_before.results}
        self._revealed = RevealedFaults(steps, report_before, cluster_before) if reveals_faults else None
        """recognises old faults that become visible, if the action brings nodes or stores back"""
        self._nodes_to_restart = _nodes_to_restart_for_accounts(steps)
        """the nodes that have errors until they restart with the changed JWT of an account"""
        restarted_nodes = set(chain.from_iterable(step.stops for step in steps))
        self._nodes_in_rollout = set(awaiting_rollout(cluster_before, restarted_nodes))
        """the nodes that Kubernetes restarts after the steps, because these let a stalled rollout continue"""

    async def lasting(self, session: ChangeSession, seconds: float) -> list[ReportedFinding]:
        """Return the new errors of a session's last report that do not pass. ``seconds`` is the wait for an effect."""
        if self.among(session.report, session.cluster):
            await session.wait_for(
                lambda report: not self.among(report, session.cluster),
                _PASSING_FACTOR * seconds,
                goal="to see whether a new error passes",
            )
        return self.among(session.report, session.cluster)

    def among(self, report: Report, cluster: Cluster) -> list[ReportedFinding]:
        """Return the findings of a diagnosis after the steps that are errors which they have caused."""
        by_id = {reported.id: reported for reported in report.findings}
        closed_gaps = self._gaps_before - _gaps_of(report)
        errors = []
        for reported in report.findings:
            if not self._is_new_error(reported, cluster):
                continue
            # its check could not see the fault before, so it can be old
            was_hidden = any((reported.code, node) in closed_gaps for node in (None, *reported.finding.nodes))
            root = by_id[root_id(reported, by_id)]
            if not was_hidden and not self._have_failed_by_themselves(root.finding.nodes, cluster):
                errors.append(reported)
        return errors

    def _have_failed_by_themselves(self, names: Collection[str], cluster: Cluster) -> bool:
        """Tell whether some nodes are down, and no step has touched them. False without nodes.

        A step that neither names a node nor works through a login to NATS can have touched any node.
        """
        if not names or not {node.name for node in cluster.nodes if node.is_down}.issuperset(names):
            return False
        for step in self._steps:
            touched_nodes = {dict(step.parameters).get("node"), *step.stops} - {None}
            may_touch_any_node = not touched_nodes and step.access is None
            if may_touch_any_node or not touched_nodes.isdisjoint(names):
                return False
        return True

    def _is_new_error(self, reported: ReportedFinding, cluster: Cluster) -> bool:
        """Tell whether a finding is an error that did not exist before the steps, and that no restart is to cure."""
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


def _gaps_of(report: Report) -> set[tuple[str, str | None]]:
    """Return the code of each check that lacks evidence, with the node that lacks it; ``None`` for the cluster."""
    gaps: set[tuple[str, str | None]] = set()
    for result in report.results:
        gaps.update((result.code, gap.node) for gap in result.gaps)
    return gaps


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
