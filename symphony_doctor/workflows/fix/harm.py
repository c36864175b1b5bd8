"""A step that has made things worse ends `fix`: find it, take it back without losing messages, and record it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.nodes import files as node_files
from symphony_doctor.changes.repairs.actions._procedure_steps import ReplacedPath
from symphony_doctor.changes.repairs.actions.procedure import steps_in
from symphony_doctor.changes.repairs.lossless_io import LosslessIO, may_hold_messages
from symphony_doctor.changes.repairs.plan import proposals
from symphony_doctor.changes.repairs.verification import NewErrors, describe_errors
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.attempts import record_attempt
from symphony_doctor.changes.session.journal import JournalEntry, StepJournal
from symphony_doctor.changes.session.runner.step import RollbackLine
from symphony_doctor.changes.session.server_resources import node_at
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange, Diagnosis
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.diagnosis.engine.ineffective import attempt_key
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.plan import PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import MoveTorn
from symphony_doctor.model.words import first_few
from symphony_doctor.output.reports._words import ascii_only
from symphony_doctor.safety.client_service import could_restart, failed_nodes, serving_nodes
from symphony_doctor.safety.recovery import server_id
from symphony_doctor.safety.risky_start import LastRun
from symphony_doctor.workflows.fix.partial_edits import edited_node
from symphony_doctor.workflows.fix.restarts import nodes_with_new_files
from symphony_doctor.workflows.fix.steps import Repairs, undo_step


class MadeWorse(NotDoneError):  # noqa: N818 - named by what it is
    """A step has made things worse."""


class AppliedStep(NamedTuple):
    """A step that was applied, with the diagnosis from before its round."""

    outcome: StepOutcome
    before: Diagnosis


class Harm:
    """The harm that the steps of one round can do: at once, or when a restart loads their edits."""

    def __init__(self, repairs: Repairs, earlier_edits: Sequence[AppliedStep]) -> None:
        """Watch the ``repairs`` of a round that is about to begin. ``earlier_edits`` still wait for their restarts."""
        self.blamed: list[AppliedStep] = []
        self.undone: list[StepOutcome] = []
        """the new outcomes of the blamed steps that were taken back"""
        self._repairs = repairs
        self._earlier_edits = earlier_edits
        self._session: ChangeSession = repairs.executor.session
        self._before: Diagnosis = self._session.report, self._session.cluster
        self._unfinished_ids: set[str] = set()
        """the blamed steps that have failed halfway"""
        self._recorded_keys: set[str] = set()

    @property
    def _applied_steps(self) -> list[AppliedStep]:
        outcomes = (outcome for outcome in self._repairs.outcomes if outcome.verdict.is_made)
        return [*self._earlier_edits, *(AppliedStep(outcome, self._before) for outcome in outcomes)]

    async def find(self) -> MadeWorse | None:
        """Blame the steps that have made things worse, and return the error that ends the command; else ``None``."""
        if self._repairs.has_done_harm:
            self.blamed = [applied for applied in self._applied_steps if applied.outcome.verdict is StepVerdict.WORSE]
            message = "That step has made things worse, so the repair ends here."
        else:
            loaded_edits, errors = await self._errors_after_restarts()
            if not errors:
                return None
            self.blamed = loaded_edits
            message = f"The edited files have made things worse, so the repair ends here: {describe_errors(errors)}."
        # at once, because the doctor can be killed on its way back
        for applied in self.blamed:
            self._record(applied, applied.before[1])
        return MadeWorse(message)

    async def _errors_after_restarts(self) -> tuple[list[AppliedStep], list[ReportedFinding]]:
        """Return the edits that serving nodes have loaded in this round, and the lasting errors that are new since."""
        session = self._session
        report_before, cluster_before = self._before
        served_before = serving_nodes(cluster_before)
        # a node that is back in the cluster shows its older faults, and those of its streams
        if not served_before.issuperset(serving_nodes(session.cluster)):
            return [], []
        edits = self._edits_of({name for name in served_before if self._has_restarted(name, cluster_before)})
        if not edits:
            return [], []
        steps = [applied.outcome.planned.step for applied in edits]
        new_errors = NewErrors(steps, report_before, cluster_before, reveals_faults=False)
        return edits, await new_errors.lasting(session, self._repairs.executor.settle)

    def _has_restarted(self, name: str, before: Cluster) -> bool:
        return server_id(self._session.cluster, name) != server_id(before, name)

    def _nodes_of_edit(self, planned: PlannedStep) -> set[str]:
        """Return the nodes that load a step's change at their next start; none if it takes effect at once."""
        node = edited_node(planned, self._repairs.executor.actions)
        return {node} if node else nodes_with_new_files([planned])

    def _edits_of(self, names: Iterable[str]) -> list[AppliedStep]:
        names = set(names)
        return [applied for applied in self._applied_steps if names & self._nodes_of_edit(applied.outcome.planned)]

    async def go_back(self, change: ConfirmedChange) -> Sequence[RollbackLine]:  # noqa: ARG002 - the executor has it
        """Take back the steps that are to blame for the end of a plan, the last one first. Say why any of them stays.

        The other edits for the same findings go with them, so that no later restart loads these.
        """
        session = self._session
        if not self.blamed:
            _, cluster_before = self._before
            lost_directories = failed_nodes(cluster_before, session.cluster).keys() & session.launches.stopped.keys()
            self.blamed = self._edits_of(session.launches.stopped[lost].shell.name for lost in lost_directories)
            if not lost_directories:
                await self.find()
        finding_ids = {applied.outcome.planned.finding for applied in self.blamed}
        for applied in self._applied_steps:
            planned = applied.outcome.planned
            if applied not in self.blamed and planned.finding in finding_ids and self._nodes_of_edit(planned):
                self.blamed.append(applied)

        applied_by_id = {applied.outcome.planned.id: applied for applied in self.blamed}
        steps = [applied.outcome.planned for applied in self.blamed]
        journaled = self._repairs.journaled(steps)
        journaled_ids = {planned.id for planned, _, _ in journaled}
        lines = [_stays(step, "it has recorded no former state") for step in steps if step.id not in journaled_ids]
        async with self._repairs.access_to(steps):
            for planned, last, began in journaled:
                if last.phase == journals.FAILED:
                    self._unfinished_ids.add(planned.id)
                take_back = self._restore_files if planned.step.action == PROCEDURE else self._undo_action
                step_lines = await take_back(applied_by_id[planned.id], last, began)
                if not any(line.has_failed for line in step_lines):
                    self.undone.append(StepOutcome(planned, StepVerdict.ROLLED_BACK, "it made things worse"))
                lines += step_lines
        return lines

    async def _undo_action(self, applied: AppliedStep, last: JournalEntry, began: JournalEntry) -> list[RollbackLine]:
        """Run the undo of a step's action, which may do nothing that can delete messages."""
        planned = applied.outcome.planned
        action = self._repairs.executor.actions[planned.step.action]
        # the step itself can have cost the quorum or the common identity, which would forbid any other undo
        action = replace(action, needs_quorum=False, repairs_identity=True)
        executor = replace(self._repairs.executor, actions={action.name: action}, io_class=LosslessIO)
        if action.scales:
            return [_stays(planned, "to scale back would delete replicas")]
        edited_nodes = sorted(self._nodes_of_edit(planned))
        for name in (*edited_nodes, *planned.step.stops):
            if reason := self._why_keeps_files(name, applied):
                return [_stays(planned, reason)]
        undone = await undo_step(executor, last, began)
        if undone.has_failed:
            return [_stays(planned, undone.message.removeprefix(f"{last.step} was not undone: "))]
        _, cluster_before = applied.before
        # only a server that has loaded the edit must restart
        restarted_nodes = [name for name in edited_nodes if self._has_restarted(name, cluster_before)]
        return [RollbackLine(f"undone: {ascii_only(planned.step.title)}", name) for name in restarted_nodes or [""]]

    async def _restore_files(self, applied: AppliedStep, last: JournalEntry, began: JournalEntry) -> list[RollbackLine]:
        """Put back the files that a procedure has replaced, except for stores, to which servers have written since.

        Unlike `fix undo`, this does not stop all its nodes together. The runner restarts them one at a time.
        """
        planned = applied.outcome.planned
        if began.before["owners"] or any(isinstance(part, MoveTorn) for part in steps_in(planned.step)):
            return [_stays(planned, "its nodes could not run with their former data")]
        replaced = msgspec.convert(began.before["replaced"], type=tuple[ReplacedPath, ...])
        lines = []
        for name in planned.step.stops:
            lines += await self._restore_node(name, applied, [entry for entry in replaced if entry.node == name])
        if not any(line.has_failed for line in lines):
            StepJournal(self._session.journal, last).write(journals.UNDONE, "restored the former files")
        return lines

    async def _restore_node(self, name: str, applied: AppliedStep, replaced: list[ReplacedPath]) -> list[RollbackLine]:
        cluster = self._session.cluster
        shell = self._session.shells[name]
        # a procedure that has failed has not reached some paths, and has restored others
        changed = [entry for entry in replaced if await shell.exists(entry.path if entry.is_new else entry.kept)]
        stores = [entry for entry in changed if may_hold_messages(cluster, shell, entry.path)]
        files = [entry for entry in changed if entry not in stores]
        reason = self._why_keeps_files(name, applied)
        # only a running server shows that the former files lead to the store that it uses now
        if stores and not node_of(cluster, name).is_up:
            reason = f"{name} may have written to its new store"
        if changed and reason:
            return [RollbackLine(f"The files of {name} stay as they are: {reason}.", has_failed=True)]

        lines = []
        for entry in reversed(files):
            await node_files.put_back(shell, entry.path, entry.kept, is_new=entry.is_new)
        if files:
            lines.append(RollbackLine(f"restored on {name}: {first_few([entry.path for entry in files], 3)}", name))
        if stores:
            former = "" if stores[0].is_new else f" The former data is in {stores[0].kept}."
            text = f"{name} keeps its present store, which can have newer messages.{former}"
            lines.append(RollbackLine(text, has_failed=True))
        return lines

    def _why_keeps_files(self, name: str, applied: AppliedStep) -> str:
        """Return why a node must not get back the files that it had before a step; empty if it may."""
        session = self._session
        _, cluster_before = applied.before
        node_before = node_of(cluster_before, name)
        shell = session.shells.get(name)
        node = node_at(session.cluster, shell) if shell is not None else None
        if node is None or not self._has_restarted(node.name, cluster_before):
            return ""  # no server has loaded the new files
        if node.loading:
            return f"{name} is still loading its streams, and may come up"
        if not could_restart(cluster_before, node_before):
            return f"{name} could not run with its former files"
        if not session.protection_state.last_runs[node.directory].has_data_of(LastRun.of(node_before)):
            return f"{name} has run with another store, name, identity or cluster, and may have newer messages"
        return ""

    def record(self) -> None:
        """Write the blamed steps to the journal, after the way back, so that no later `fix` repeats them."""
        cluster = self._session.cluster
        undone_ids = {outcome.planned.id for outcome in self.undone}
        innocent_ids = set()
        for applied in self.blamed:
            planned = applied.outcome.planned
            # a node that does not start with its former files either has an older fault
            is_still_down = any(node_of(cluster, name).is_down for name in self._nodes_of_edit(planned))
            if planned.id in undone_ids and is_still_down:
                innocent_ids.add(planned.finding)
        for applied in self.blamed:
            planned = applied.outcome.planned
            if planned.finding in innocent_ids:
                continue
            self._record(applied, applied.before[1])
            # The command's own changes are no new circumstances. But the next `fix` may have to finish a failed step
            if planned.id not in self._unfinished_ids:
                self._record(applied, cluster)

    def _record(self, applied: AppliedStep, cluster: Cluster) -> None:
        """Record the remedy of a step as harmful in the circumstances of a snapshot."""
        report, _ = applied.before
        planned = applied.outcome.planned
        for reported in report.findings:
            if reported.id != planned.finding:
                continue
            for remedy in proposals(reported, self._session.options.value_of):
                key = attempt_key(reported, remedy, cluster)
                if (remedy.action or PROCEDURE) == planned.step.action and key not in self._recorded_keys:
                    self._recorded_keys.add(key)
                    record_attempt(self._session.journal, reported.id, remedy.title, key, is_harmful=True)


def _stays(planned: PlannedStep, reason: str) -> RollbackLine:
    return RollbackLine(f"Not undone: {ascii_only(planned.step.title)}: {reason}.", has_failed=True)
