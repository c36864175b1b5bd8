"""Execution of a repair plan: diagnose before each batch of steps, apply it, and verify the result.

Only planned steps run. Before each batch, its findings are planned again from fresh evidence. A step that differs from
the original plan is refused.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import ledger
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.concurrency import AT_ONCE
from symphony_doctor.changes.nodes.shell import NodeFailed
from symphony_doctor.changes.repairs.actions.procedure import steps_in
from symphony_doctor.changes.repairs.batching import merge_access, scaled_at_once
from symphony_doctor.changes.repairs.plan import is_same_step, lack_of_room, repair_of
from symphony_doctor.changes.repairs.scaling_guard import ScalingAudit, ScalingGuard
from symphony_doctor.changes.repairs.step_io import Compose, Join, Remove, Restore, SavedFiles, StepHarmful, StepIO
from symphony_doctor.changes.repairs.verification import UnverifiedStep, has_unread_files, verify_batch
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.access import USER_LIFETIME_SECONDS, RepairAccess
from symphony_doctor.changes.session.journal import JournalEntry, StepJournal
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.changes.session.start_protection import describe_losses
from symphony_doctor.common.errors import DoctorError, JournalError
from symphony_doctor.model.action import (
    Access,
    Action,
    ActionStep,
    RepairFailed,
    RepairRefused,
    RepairUncertain,
    UndoFunction,
)
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.plan import PlannedStep, RefusedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.safety.prediction import Prediction
from symphony_doctor.safety.risky_start import changed_in_place

SETTLE_SECONDS = 20.0
"""Seconds within which the cluster's reports must show the effect of a repair."""


_SCALING_USER_SECONDS = 6 * 3600.0
"""Lifetime in seconds of a user for scaling. Servers disconnect expired users, and large streams take hours."""

_LIST_STREAMS_SECONDS = 30.0
"""Seconds in which a server must list all streams of an account."""

_MAX_FAILURES = 2
"""Failures of one kind of repair after which the others of that kind are skipped."""

_FAILED_FOR_OTHERS = "the same repair failed for others"


class UndoResult(Struct, frozen=True):
    """The result of undoing one step, in a sentence."""

    step: str
    message: str
    has_failed: bool = False


def _kind_of(planned: PlannedStep) -> tuple[str, str, str | None]:
    """Return the check, the action and the account of a step. Steps that share these tend to fail together."""
    access = planned.step.access
    return planned.code, planned.step.action, access.account if access else None


def _has_worked(verdicts: Iterable[StepVerdict]) -> bool:
    """Tell whether any of the repairs succeeded, even if it still waits for a restart."""
    return not {StepVerdict.FIXED, StepVerdict.WRITTEN}.isdisjoint(verdicts)


def _keeps_failing(verdicts: Sequence[StepVerdict]) -> bool:
    """Tell whether steps of one kind have failed repeatedly, and none of them has worked."""
    failures = [
        verdict for verdict in verdicts if verdict in {StepVerdict.FAILED, StepVerdict.REFUSED, StepVerdict.NOT_FIXED}
    ]
    return len(failures) >= _MAX_FAILURES and not _has_worked(verdicts)


def _is_unrepaired(finding_id: str | None, outcomes: Iterable[StepOutcome]) -> bool:
    """Tell whether any step for a finding has ended without repairing it."""
    verdicts = (outcome.verdict for outcome in outcomes if outcome.planned.finding == finding_id)
    return any(verdict not in {StepVerdict.FIXED, StepVerdict.NOT_NEEDED} for verdict in verdicts)


def _steps_at_once(
    batch: Sequence[PlannedStep], cluster: Cluster, client: JetStreamClient | None, guard: ScalingGuard | None
) -> int:
    """Return how many steps of a batch may run concurrently.

    Steps without a ``client`` change files, one at a time. Only steps that scale streams have a ``guard``.
    """
    if client is None:
        return 1
    if guard is not None:
        return scaled_at_once(batch, cluster)
    return AT_ONCE


def _outcome_of_replaced_step(planned: PlannedStep, new_steps: Iterable[ActionStep]) -> StepOutcome:
    """Return the outcome of a planned step whose finding now needs the ``new_steps`` instead.

    If the finding is a symptom of another one, that is expected: the repair of its cause has changed it. Otherwise the
    cluster has changed unexpectedly, and the plan is outdated.
    """
    if planned.cause is not None:
        return StepOutcome(planned, StepVerdict.LEFT_OUT, "the step no longer applies after the repair of its cause")
    has_same_action = any(step.action == planned.step.action for step in new_steps)
    reason = "the step is no longer correct" if has_same_action else "a different repair is needed"
    return StepOutcome(planned, StepVerdict.REFUSED, f"the cluster changed since the plan: {reason}", is_outdated=True)


def _with_stream_audit(
    result: UnverifiedStep | StepOutcome, audits: Mapping[str, ScalingAudit]
) -> UnverifiedStep | StepOutcome:
    """Attach the audit of its stream to an applied step. Return the outcome of a refused step unchanged."""
    if isinstance(result, UnverifiedStep):
        return replace(result, audit=audits.get(result.planned.step["stream"]))
    return result


def _with_audit(undone: UndoResult, audit: ScalingAudit | None) -> UndoResult:
    """Add the ``audit`` of a stream's data to the result of undoing its scaling. Differences make it a failure."""
    if audit is None:
        return undone
    return UndoResult(undone.step, f"{undone.message}; {audit.message}", has_failed=bool(audit.differences))


async def _audit_undone_scalings(
    guard: ScalingGuard, steps: Sequence[ActionStep], results: Sequence[UndoResult]
) -> list[UndoResult]:
    """Check the data of each stream that was scaled back successfully, and add that audit to the result of its undo.

    ``results`` are in the order of the ``steps``.
    """
    stream_results = [(step["stream"], undone) for step, undone in zip(steps, results, strict=True)]
    audits = await guard.audit([stream for stream, undone in stream_results if not undone.has_failed])
    return [_with_audit(undone, audits.get(stream)) for stream, undone in stream_results]


def _lets_other_steps_run(result: UnverifiedStep | StepOutcome, *, is_scaling: bool) -> bool:
    """Tell whether the result of a trial step allows the other steps of the same kind to run concurrently.

    A step that was applied does so unless it has failed. A step that was refused does so only if it scales a stream:
    such a step is refused for the state of its own stream, which predicts nothing about the other streams.
    """
    if isinstance(result, UnverifiedStep):
        return not result.has_failed
    return is_scaling


class Executor(Struct, frozen=True):
    """Applies and undoes the steps of actions."""

    change: ConfirmedChange
    actions: Mapping[str, Action]
    repair_access: RepairAccess
    settle: float = SETTLE_SECONDS
    """seconds within which a diagnosis must show the effect of a batch"""
    compose: Compose | None = None
    join: Join | None = None
    restore: Restore | None = None
    remove: Remove | None = None
    saved_files: SavedFiles | None = None
    io_class: type[StepIO] = StepIO

    @property
    def session(self) -> ChangeSession:
        """Return the session, which holds the journal and the latest diagnosis."""
        return self.change.session

    def record_plan(self, plan: RepairPlan) -> None:
        """Write the steps of a plan to the journal, before the first of them begins."""
        self.session.journal.append(*(self._record(planned).entry(journals.PLANNED) for planned in plan.steps))

    async def run_batch(self, batch: Sequence[PlannedStep], earlier: Collection[StepOutcome]) -> dict[str, StepOutcome]:
        """Apply and verify a batch of repair steps, and return the outcome of each by its id.

        ``earlier`` are the outcomes of the plan so far. The batch is skipped if the repair of its cause has failed.
        A single step is skipped if others of its kind have failed repeatedly, and none has worked.
        """
        # the steps of a batch have the same cause
        if _is_unrepaired(batch[0].cause, earlier):
            return {
                planned.id: StepOutcome(planned, StepVerdict.LEFT_OUT, "its cause is not repaired") for planned in batch
            }

        # steps are of one kind if they share their check, action and account
        verdicts_by_kind = by_key((_kind_of(outcome.planned), outcome.verdict) for outcome in earlier)
        outcomes: dict[str, StepOutcome] = {}
        steps_to_run = []
        for planned in batch:
            if _keeps_failing(verdicts_by_kind.get(_kind_of(planned), [])):
                outcomes[planned.id] = StepOutcome(planned, StepVerdict.LEFT_OUT, _FAILED_FOR_OTHERS)
            else:
                steps_to_run.append(planned)
        if steps_to_run:
            is_proven = _has_worked(verdicts_by_kind.get(_kind_of(steps_to_run[0]), []))
            outcomes.update(await self._apply_and_verify(steps_to_run, is_proven=is_proven))
        return outcomes

    async def _apply_and_verify(self, batch: Sequence[PlannedStep], *, is_proven: bool) -> dict[str, StepOutcome]:
        """Apply the steps that are still valid, and verify them. Return the outcomes of all steps, by id.

        With ``is_proven``, a similar step has worked before, so the batch needs no trial with a single step.
        """
        report_before = self.session.report
        cluster_before = self.session.cluster
        outcomes = self._reject_invalid_steps(batch, report_before, cluster_before)
        valid_steps = [planned for planned in batch if planned.id not in outcomes]

        applied_steps: list[UnverifiedStep] = []
        for result in await self._apply_batch(valid_steps, cluster_before, is_proven=is_proven):
            if isinstance(result, UnverifiedStep):
                applied_steps.append(result)
            else:
                outcomes[result.planned.id] = result
        if not applied_steps:
            return outcomes

        action = self.actions[batch[0].step.action]
        # if the steps have started a server, find out whether it has deleted streams
        applied_steps = await self._with_losses_at_start(applied_steps)
        # diagnose again, for at most ``settle`` seconds, until the effect of the steps shows
        verified = await verify_batch(
            self.session,
            applied_steps,
            action,
            report_before=report_before,
            cluster_before=cluster_before,
            seconds=self.settle,
        )
        self._journal_verdicts(applied_steps, verified)
        return outcomes | {outcome.planned.id: outcome for outcome in verified}

    async def _with_losses_at_start(self, applied_steps: list[UnverifiedStep]) -> list[UnverifiedStep]:
        """Return the steps, each with a description of any data that a server deleted after the steps started it.

        Such losses are found by comparing the stores of the started nodes with their restore points.
        """
        remaining_points = await self.change.start_protection.settle()
        losses = describe_losses(remaining_points)
        if not losses:
            return applied_steps
        return [replace(applied, losses=losses) for applied in applied_steps]

    def _journal_verdicts(self, applied_steps: Sequence[UnverifiedStep], outcomes: Sequence[StepOutcome]) -> None:
        """Write the verdict of each verified step to the journal. ``outcomes`` are in the order of the steps.

        Steps that failed or were rolled back are skipped, because they already have their last journal entry.
        """
        steps_and_messages = []
        for applied, outcome in zip(applied_steps, outcomes, strict=True):
            if not applied.has_failed and outcome.verdict is not StepVerdict.ROLLED_BACK:
                steps_and_messages.append((outcome.planned, f"{outcome.verdict}: {outcome.words}"))
        self._write_journal(journals.DONE, *steps_and_messages)

    def _reject_invalid_steps(
        self, batch: Sequence[PlannedStep], report: Report, cluster: Cluster
    ) -> dict[str, StepOutcome]:
        """Find the steps that must not run according to a fresh diagnosis, and write them to the journal as refused.

        A step is rejected if a new plan would not have it, if an earlier step makes the same edit, or if its replicas
        lack room. Return the outcomes of only these steps, by id.
        """
        rejections = self._reject_outdated_steps(batch, report, cluster)
        still_planned = [planned for planned in batch if planned.id not in rejections]
        rejections |= self._reject_repeated_edits(still_planned)

        valid_steps = [planned.step for planned in batch if planned.id not in rejections]
        shortages = lack_of_room(valid_steps, cluster, self.actions)
        for planned in batch:
            if planned.step in shortages:
                message = f"the cluster changed since the plan: {shortages[planned.step]}"
                rejections[planned.id] = StepOutcome(planned, StepVerdict.REFUSED, message)
            if planned.id in rejections:
                self._write_journal(journals.REFUSED, (planned, rejections[planned.id].words))
        return rejections

    def _reject_outdated_steps(
        self, batch: Sequence[PlannedStep], report: Report, cluster: Cluster
    ) -> dict[str, StepOutcome]:
        """Return the outcome of each step that a plan from this fresh diagnosis would no longer have, by id."""
        findings = {reported.id: reported for reported in report.findings}
        rejections = {}
        for planned in batch:
            rejection = self._plan_again(planned, findings.get(planned.finding), cluster)
            if rejection is not None:
                rejections[planned.id] = rejection
        return rejections

    def _reject_repeated_edits(self, steps: Sequence[PlannedStep]) -> dict[str, StepOutcome]:
        """Return the outcome of each step that repeats the configuration edit of an earlier step, by id.

        Several findings can need the same edit, which would change nothing the second time.
        """
        rejections = {}
        first_id_by_edit: dict[tuple[tuple[str, str], ...], str] = {}
        for planned in steps:
            if not self.actions[planned.step.action].edits_configuration:
                continue
            first_id = first_id_by_edit.setdefault(planned.step.parameters, planned.id)
            if first_id != planned.id:
                rejections[planned.id] = StepOutcome(
                    planned, StepVerdict.NOT_NEEDED, "an earlier step makes the same edit"
                )
        return rejections

    def _plan_again(
        self, planned: PlannedStep, reported: ReportedFinding | None, cluster: Cluster
    ) -> StepOutcome | None:
        """Plan a step's finding from fresh evidence. Return ``None`` if the step is still right, else its outcome.

        ``reported`` is the finding in that evidence; ``None`` if it is absent.
        """
        if reported is None:
            if has_unread_files(planned, self.session.report):
                return StepOutcome(planned, StepVerdict.REFUSED, "the files of its node could not be read in time")
            return StepOutcome(planned, StepVerdict.NOT_NEEDED, "the finding no longer exists")

        new_steps = repair_of(reported, cluster, self.actions, self.repair_access, self.session.options.parameters)
        if isinstance(new_steps, RefusedStep):
            return StepOutcome(planned, StepVerdict.REFUSED, f"the cluster changed since the plan: {new_steps.reason}")
        if any(is_same_step(planned.step, step) for step in new_steps):
            return None
        return _outcome_of_replaced_step(planned, new_steps)

    async def _apply_batch(
        self, batch: Sequence[PlannedStep], cluster: Cluster, *, is_proven: bool
    ) -> list[UnverifiedStep | StepOutcome]:
        """Log in once, and apply the steps. If they scale streams, also check that these have lost no data.

        A refused or skipped step gets its final ``StepOutcome``; an ``UnverifiedStep`` must still be verified. With
        ``is_proven``, a similar step has worked before, so the batch needs no trial with a single step.
        """
        if not batch:
            return []
        steps = [planned.step for planned in batch]
        async with AsyncExitStack() as stack:
            try:
                client, guard = await self._connect(stack, steps, cluster)
            except (RepairRefused, RepairFailed, RepairUncertain, DoctorError) as error:
                return [self._refuse(planned, str(error)) for planned in batch]

            results = await self._attempt_all(batch, cluster, client, guard, is_proven=is_proven)
            # only steps that scale streams have a guard
            if guard is None:
                return results
            if client is not None and client.is_closed:
                # requests sent before the connection closed may have taken effect, so log in again for the audit
                with suppress(RepairRefused, DoctorError):
                    guard.ledger = await self._open_ledger(stack, steps, cluster)
            return await self._audit_streams(results, guard)

    async def _attempt_all(
        self,
        batch: Sequence[PlannedStep],
        cluster: Cluster,
        client: JetStreamClient | None,
        guard: ScalingGuard | None,
        *,
        is_proven: bool,
    ) -> list[UnverifiedStep | StepOutcome]:
        """Apply steps concurrently, once this kind of repair ``is_proven`` to work.

        Until then they are tried one at a time, because the cause of one failure often affects all steps.
        After repeated failures the rest is skipped.

        ``client`` is ``None`` for steps that need no login. Only steps that scale streams have a ``guard``.
        """
        semaphore = asyncio.Semaphore(_steps_at_once(batch, cluster, client, guard))

        async def attempt_in_turn(planned: PlannedStep) -> UnverifiedStep | StepOutcome:
            async with semaphore:
                return await self._attempt(planned, client, guard)

        results: list[UnverifiedStep | StepOutcome] = []
        trial_steps = batch[:_MAX_FAILURES]
        for planned in trial_steps:
            if is_proven:
                break
            result = await attempt_in_turn(planned)
            results.append(result)
            is_proven = _lets_other_steps_run(result, is_scaling=guard is not None)

        remaining = batch[len(results) :]
        if is_proven:
            results.extend(await asyncio.gather(*map(attempt_in_turn, remaining)))
        else:
            results.extend(StepOutcome(planned, StepVerdict.LEFT_OUT, _FAILED_FOR_OTHERS) for planned in remaining)
        return results

    async def _attempt(
        self, planned: PlannedStep, client: JetStreamClient | None, guard: ScalingGuard | None
    ) -> UnverifiedStep | StepOutcome:
        """Apply one step, and write its result to the journal. Return a refusal as an outcome if it changed nothing.

        ``client`` is ``None`` if the step needs no login. Only a step that scales a stream has a ``guard``, which
        records the stream for a comparison afterwards.
        """
        step = planned.step
        action = self.actions[step.action]
        action_io = self._action_io(client, self._record(planned))

        try:
            if guard is not None:
                await guard.record(step["stream"], int(step["replicas"]))
            # a node whose name or store the step changes needs room for a restore point
            changed_nodes = changed_in_place(steps_in(step))
            await action_io.announce_changes(changed_nodes)
            message = await action.apply(step, action_io)
            if guard is not None and action.replaces_replicas:
                # only the leader still has an original replica, so the guard may copy from it again if others differ
                guard.copied_from(step["stream"], step["leader"])
        except (RepairRefused, RepairFailed, RepairUncertain, DoctorError) as error:
            return self._record_error(planned, error, action_io)
        except BaseException:
            if action_io.has_begun:
                self.session.dialogue.warn(f"The step was interrupted; {doctor_command('fix log')} shows the changes")
            raise
        self._write_journal(journals.DONE, (planned, message))
        return UnverifiedStep(planned, message)

    def _record_error(self, planned: PlannedStep, error: Exception, action_io: StepIO) -> UnverifiedStep | StepOutcome:
        """Write a step's error to the journal: as a refusal if the step surely changed nothing, else as a failure.

        Once a step has begun, a request that failed or got no response may have had an effect. A step may also have
        replaced a file before it refused to continue.
        """
        message = str(error)
        request_may_have_worked = action_io.has_begun and isinstance(error, RepairFailed | RepairUncertain)
        if not request_may_have_worked and not action_io.has_replaced_file:
            return self._refuse(planned, message)
        if isinstance(error, RepairUncertain):
            message += "; it is unknown whether the change was made"
        self._write_journal(journals.FAILED, (planned, message))
        return UnverifiedStep(planned, message, has_failed=True, is_harmful=isinstance(error, StepHarmful))

    def _refuse(self, planned: PlannedStep, message: str) -> StepOutcome:
        """Write the refusal of a step to the journal, and return it as an outcome."""
        self._write_journal(journals.REFUSED, (planned, message))
        return StepOutcome(planned, StepVerdict.REFUSED, f"{message}. Nothing was changed")

    async def _audit_streams(
        self, results: Sequence[UnverifiedStep | StepOutcome], guard: ScalingGuard
    ) -> list[UnverifiedStep | StepOutcome]:
        """Compare each scaled stream with its state before the scaling, and attach that audit to its step's result.

        If a stream differs, and scaling it back removes the difference, the guard does so. Such a rollback is
        written to the journal.
        """
        by_stream = {result.planned.step["stream"]: result for result in results if isinstance(result, UnverifiedStep)}
        failed_streams = {stream for stream, applied in by_stream.items() if applied.has_failed}
        audits = await guard.audit(by_stream, failed=failed_streams, rolls_back=True)

        rolled_back = []
        for stream, audit in audits.items():
            if audit.is_rolled_back:
                rolled_back.append((by_stream[stream].planned, f"rolled back: {audit.message}"))
        self._write_journal(journals.UNDONE, *rolled_back)
        return [_with_stream_audit(result, audits) for result in results]

    async def undo(self, entries: Sequence[tuple[JournalEntry, JournalEntry]]) -> list[UndoResult]:
        """Undo steps of one action and one account concurrently. If they scaled streams, check the data afterwards.

        ``entries`` has two journal entries for each step: its last one, and the ``began`` entry with the state to
        restore. Raises ``RepairRefused`` if none can be undone.
        """
        cluster = self.session.cluster
        steps = [step_of(last) for last, _ in entries]
        undo_function = self._require_undo(steps[0].action, cluster)
        semaphore = asyncio.Semaphore(AT_ONCE)
        async with AsyncExitStack() as stack:
            client = None
            guard = None
            # an undo that only restores files has not read the cluster, and needs no server
            if cluster.nodes:
                client, guard = await self._connect(stack, steps, cluster)
            undos = [self._undo_step(last, began, undo_function, client, guard, semaphore) for last, began in entries]
            results = await asyncio.gather(*undos)
            # only steps that scale streams have a guard
            if guard is None:
                return results
            return await _audit_undone_scalings(guard, steps, results)

    def _require_undo(self, action_name: str, cluster: Cluster) -> UndoFunction:
        """Return the undo of an action. Raises ``RepairRefused`` if it has none, or the cluster's state forbids it."""
        action = self.actions.get(action_name)
        if action is None:
            raise RepairRefused(f"unknown action {action_name}. Install its package, or use --checks-dir")
        if action.undo is None:
            raise RepairRefused(action.why_no_undo)
        # an undo that only restores files has not read the cluster, so its snapshot has no nodes
        if cluster.nodes:
            prediction = Prediction(cluster)
            refusal = prediction.refusal(needs_quorum=action.needs_quorum, repairs_identity=action.repairs_identity)
            if refusal:
                raise RepairRefused(refusal)
        return action.undo

    async def _undo_step(
        self,
        last: JournalEntry,
        began: JournalEntry,
        undo_function: UndoFunction,
        client: JetStreamClient | None,
        guard: ScalingGuard | None,
        semaphore: asyncio.Semaphore,
    ) -> UndoResult:
        """Undo one step, and mark it as undone. The undo is a separate step in the journal.

        ``last`` is the step's last journal entry, and ``began`` the one with the state to restore. Only a step that
        scaled a stream has a ``guard``, which records the stream for a comparison afterwards.
        """
        journal = self.session.journal
        step = step_of(last)
        undo_id = f"undo-{last.step}-{secrets.token_hex(2)}"
        record = journal.step_of_action(undo_id, replace(step, title=f"undo {last.step}"), last.finding)
        # some undos need all nodes of their step down at once, so that the stop of one stops them all
        stopped_together = began.before["nodes"] if self.actions[step.action].undo_stops_all_nodes else ()
        action_io = self._action_io(client, record, stopped_together)
        async with semaphore:
            try:
                if guard is not None:
                    former_replicas = int(step["had"])
                    await guard.record(step["stream"], former_replicas)
                message = await undo_function(step, began.before, action_io)
            except (RepairRefused, RepairFailed, RepairUncertain, NodeFailed) as error:
                return UndoResult(last.step, f"{last.step} was not undone: {error}", has_failed=True)
        StepJournal(journal, last).write(journals.UNDONE, message)
        return UndoResult(last.step, message)

    async def _connect(
        self, stack: AsyncExitStack, steps: Sequence[ActionStep], cluster: Cluster
    ) -> tuple[JetStreamClient | None, ScalingGuard | None]:
        """Log in for steps of one action and one account. The connections are closed with ``stack``.

        Return the client, or ``None`` if no step needs one. For steps that scale streams, also return a guard, which
        compares their data before and after.
        """
        action = self.actions[steps[0].action]
        if action.scales:
            account_ledger = await self._open_ledger(stack, steps, cluster)
            client = account_ledger.account
            # the scaling is not to blame for storage limits that are reached already
            reached_limits = await ledger.read_reached_limits(client, account_ledger.servers)
            return client, ScalingGuard(account_ledger, steps[0]["account"], reached_limits)

        accesses = [step.access for step in steps if step.access]
        if not accesses:
            return None, None
        client = await self._log_in(stack, merge_access(accesses), cluster, USER_LIFETIME_SECONDS)
        return client, None

    async def _open_ledger(self, stack: AsyncExitStack, steps: Sequence[ActionStep], cluster: Cluster) -> ledger.Ledger:
        """Log in for steps that scale streams, and return the ledger that compares these streams before and afterwards.

        If the system account is available, the ledger can ask every server. Otherwise it sees only the leaders. The
        connections are closed with ``stack``.
        """
        access = merge_access([Access(step["account"], ledger.subjects(step["stream"])) for step in steps])
        client = await self._log_in(stack, access, cluster, _SCALING_USER_SECONDS)
        servers = None
        system = system_account(cluster)
        if system is not None and self.repair_access.has_key(system, cluster):
            system_access = Access(system, ledger.SYSTEM_SUBJECTS)
            system_client = await self._log_in(stack, system_access, cluster, _SCALING_USER_SECONDS)
            running = [node for node in cluster.nodes if node.is_up]
            seconds = max(self.session.request.seconds, _LIST_STREAMS_SECONDS)
            servers = ledger.Servers(system_client, len(running), seconds)
        # A scaling deletes no stream or consumer, so a missing one is attributed to a client (``allows_deletion``)
        return ledger.Ledger(
            client, servers, allows_deletion=True, notify=self.session.dialogue.warn, seconds=self.settle
        )

    async def _log_in(
        self, stack: AsyncExitStack, access: Access, cluster: Cluster, lifetime: float
    ) -> JetStreamClient:
        """Return a client that is closed with ``stack``. A temporary user is valid for ``lifetime`` seconds."""
        keys = replace(self.session.keys, repair_access=self.repair_access)
        clients = await stack.enter_async_context(keys.clients(cluster, lifetime))
        return await stack.enter_async_context(clients.client(access))

    def _action_io(
        self, client: JetStreamClient | None, record: StepJournal, stopped_together: Sequence[str] = ()
    ) -> StepIO:
        """Return the object through which an action sends requests, changes files and controls nodes, for one step.

        ``record`` writes the step's journal entries. ``stopped_together`` are the nodes that an undo needs down at
        once; the stop of one stops them all. The last five arguments hand on optional functions of the executor that
        only some actions call, such as the one that joins nodes to a cluster.
        """
        action = self.actions[record.template.action]
        return self.io_class(
            client,
            self.change,
            self.repair_access,
            record,
            stopped_together=stopped_together,
            # true if the plan has already judged what the action's stops do to the quorum
            stops_are_gated=action.stops_are_gated,
            join=self.join,
            compose=self.compose,
            restore=self.restore,
            remove=self.remove,
            saved_files=self.saved_files,
        )

    def _record(self, planned: PlannedStep) -> StepJournal:
        """Return the record through which the journal entries of a step are written."""
        return self.session.journal.step_of_action(planned.id, planned.step, planned.finding)

    def _write_journal(self, phase: str, *results: tuple[PlannedStep, str]) -> None:
        """Append an entry for each step and its message. Only warn if the journal cannot be written."""
        try:
            entries = [self._record(planned).entry(phase, message) for planned, message in results]
            self.session.journal.append(*entries)
        except JournalError as error:
            # not fatal: the journal already has the replaced state, which is enough to trace the step
            self.session.dialogue.warn(str(error))


def step_of(entry: JournalEntry) -> ActionStep:
    """Rebuild a step from a journal entry, with the fields that an undo needs."""
    access = Access(entry.access["account"], tuple(entry.access["publish"])) if entry.access else None
    return ActionStep(
        action=entry.action,
        parameters=tuple(entry.parameters.items()),
        title=entry.title,
        where=entry.where,
        changes=(),
        risk=Risk.SAFE,
        access=access,
    )
