"""The steps of `fix` that apply actions: one for each batch of repairs, and one for edits that stay partial."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from operator import attrgetter

from symphony_doctor.changes.derivation.node_files import compose_files
from symphony_doctor.changes.repairs.batching import batches
from symphony_doctor.changes.repairs.executor import Executor, UndoResult
from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.journal import JournalEntry
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, RollbackLine, Setback, StepKey
from symphony_doctor.changes.session.server_resources import node_at
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.model.action import PROCEDURE, Action, RepairRefused
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import Permit, PlannedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.output.reports._words import ascii_only
from symphony_doctor.workflows.fix.adoption import restore_for_fix
from symphony_doctor.workflows.fix.partial_edits import edited_node, partial_edits
from symphony_doctor.workflows.fix.planner import with_permits
from symphony_doctor.workflows.fix.saved_identity import SavedIdentities
from symphony_doctor.workflows.join.run import join_for_fix
from symphony_doctor.workflows.remove_node_steps import remove_for_fix


def all_actions(providers: Iterable[Provider], notify: Callable[[str], None]) -> dict[str, Action]:
    """Load the built-in actions and those of the ``providers``. ``notify`` gets a message for each failure."""
    loaded = load_actions([BUILT_IN_ACTIONS, *providers])
    for broken in loaded.broken:
        notify(f"not loaded: {broken.origin}: {broken.error}")
    return loaded.actions


def executor_of(change: ConfirmedChange, access: RepairAccess, actions: Mapping[str, Action]) -> Executor:
    """Return the executor of plans and undos. It runs every check, whichever were selected."""
    return Executor(
        change=change,
        actions=actions,
        repair_access=access,
        join=join_for_fix,
        compose=compose_files,
        restore=restore_for_fix,
        remove=remove_for_fix,
        saved_files=SavedIdentities(change.session.options.backup_secret).files,
    )


def keys_of(planned: PlannedStep) -> tuple[StepKey, StepKey]:
    """Return the identity of a repair, and that of the step which an earlier plan has foreseen for its finding."""
    return ("repair", planned.finding, planned.step.title, planned.step.where), foreseen_key(planned.finding)


def foreseen_key(finding_id: str) -> StepKey:
    """Return the identity of the step for a finding whose repair is planned only after earlier steps."""
    return "finding", finding_id


class Repairs:
    """The repairs of one plan, with their outcomes so far."""

    def __init__(self, plan: RepairPlan, executor: Executor, permits: frozenset[Permit] = frozenset()) -> None:
        """Prepare the repairs of a confirmed ``plan``, which may use some ``permits``."""
        self.executor = executor
        self.outcome_by_id: dict[str, StepOutcome] = {}
        self._plan = plan
        self._permits = permits

    @property
    def outcomes(self) -> tuple[StepOutcome, ...]:
        """Return the outcomes in the order of the plan. The steps after one that has done harm have none."""
        return tuple(self.outcome_by_id[planned.id] for planned in self._plan.steps if planned.id in self.outcome_by_id)

    def steps(self) -> Iterator[ChangeStep]:
        """Yield a step for each batch, until one does harm or is rolled back. Then take back partial edits."""
        self.executor.record_plan(self._plan)
        for batch in batches(self._plan.steps, self.executor.actions):
            yield ApplyRepairs(batch, self)
            if any(outcome.verdict in {StepVerdict.WORSE, StepVerdict.ROLLED_BACK} for outcome in self.outcomes):
                break
        if edits := partial_edits(self.outcomes, self.executor.actions):
            yield UndoPartialEdits([edit.planned for edit in edits], self)

    @asynccontextmanager
    async def access_to(self, batch: Iterable[PlannedStep]) -> AsyncIterator[None]:
        """Provide the permits of the plan during a block, and the files of the nodes that some steps edit."""
        names = edited_nodes(batch)
        async with AsyncExitStack() as stack:
            for shell in self.executor.repair_access.remote.values():
                if shell.name in names:
                    # the files of a pod that fails to start can be reached only through a helper pod
                    await stack.enter_async_context(shell.mounted())
            session = self.executor.session
            # a step that joins nodes into a cluster reads its permits from the options of the session
            with session.using(options=with_permits(session.options, self._permits)):
                yield

    async def undo(self, steps: Sequence[PlannedStep], reason: str) -> list[tuple[StepOutcome, UndoResult]]:
        """Undo some applied steps, the last one first. Return the new outcome of each with the result of its undo."""
        planned_by_id = {planned.id: planned for planned in steps}
        journal = self.executor.session.journal
        past_steps = [past for past in history(journal.entries()) if past.last.step in planned_by_id]
        results = []
        async with self.access_to(steps):
            for past in sorted(past_steps, key=attrgetter("position"), reverse=True):
                if past.before is None:
                    continue  # the journal has no former state to restore
                undone = await self._undo_step(past.last, past.before)
                verdict = StepVerdict.FAILED if undone.has_failed else StepVerdict.ROLLED_BACK
                outcome = StepOutcome(planned_by_id[undone.step], verdict, f"{reason}; {undone.message}")
                self.outcome_by_id[undone.step] = outcome
                results.append((outcome, undone))
        return results

    async def _undo_step(self, last: JournalEntry, before: JournalEntry) -> UndoResult:
        """Undo one step, given its ``last`` journal entry and the one ``before`` it was applied.

        A refusal is returned as a failed result, so that the other steps are still undone.
        """
        try:
            (undone,) = await self.executor.undo([(last, before)])
        except RepairRefused as error:
            return UndoResult(last.step, f"{last.step} was not undone: {error}", has_failed=True)
        return undone


def edited_nodes(steps: Iterable[PlannedStep]) -> set[str | None]:
    """Return the nodes whose files some steps change.

    A step without a NATS login (``access``) works on files. If it names no node, it adds ``None``, so that the result
    is not empty and the caller still takes the locks.
    """
    nodes = set()
    for planned in steps:
        step = planned.step
        if step.access is None:
            nodes.add(dict(step.parameters).get("node"))
        if step.rebuilds:
            nodes.add(step.rebuilds)
    return nodes


class _RepairStep(ChangeStep):
    def __init__(self, batch: Sequence[PlannedStep], repairs: Repairs) -> None:
        self.title = ascii_only(batch[0].step.title)
        self._batch = batch
        self._repairs = repairs

    @property
    def keys(self) -> tuple[StepKey, ...]:
        return keys_of(self._batch[0])


class ApplyRepairs(_RepairStep):
    """Repairs that share one login, and that one diagnosis verifies. Each is planned again right before."""

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine]:
        """Apply and verify the repairs. A failure of one is its outcome, and does not end the plan."""
        repairs = self._repairs
        async with repairs.access_to(self._batch):
            outcomes = await repairs.executor.run_batch(self._batch, earlier=repairs.outcomes)
        repairs.outcome_by_id.update(outcomes)
        for outcome in outcomes.values():
            _leave_nodes_stopped(change, outcome)
        return [_result_of(outcomes[planned.id]) for planned in self._batch]

    async def undo(self, change: ConfirmedChange, setback: Setback) -> Sequence[RollbackLine]:  # noqa: ARG002 - the executor has it
        """Undo the edits after which a node no longer serves, and the steps that have cost clients their writes."""
        actions = self._repairs.executor.actions
        outcomes = [self._repairs.outcome_by_id.get(planned.id) for planned in self._batch]
        blamed = [outcome.planned for outcome in outcomes if outcome and _is_to_blame(outcome, actions, setback)]
        if not blamed:
            return ()
        undoings = []
        for outcome, undone in await self._repairs.undo(blamed, "clients could do less with it"):
            text = f"{undone.message}." if undone.has_failed else f"undone: {ascii_only(outcome.planned.step.title)}"
            undoings.append(RollbackLine(text, edited_node(outcome.planned, actions) or "", undone.has_failed))
        return undoings


class UndoPartialEdits(_RepairStep):
    """The undo of edits that work only together with another one, which was not made."""

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine]:
        """Undo the edits, and diagnose again."""
        undone = await self._repairs.undo(self._batch, "it works only together with a step that was not applied")
        await change.session.diagnose()
        return [_result_of(outcome) for outcome, _ in undone]


def _is_to_blame(outcome: StepOutcome, actions: Mapping[str, Action], setback: Setback) -> bool:
    """Tell whether a step has probably caused a setback, and its undo cannot lose data."""
    if not outcome.verdict.is_made:
        return False
    if node := edited_node(outcome.planned, actions):
        return node in setback.restorable_nodes
    step = outcome.planned.step
    action = actions[step.action]
    # the undo of a scaling drops replicas, and that of a step which stops nodes replaces their stores
    has_safe_undo = action.undo is not None and not action.scales and not step.stops
    return has_safe_undo and setback.has_lost_writes and outcome.verdict is StepVerdict.WORSE


def _leave_nodes_stopped(change: ConfirmedChange, outcome: StepOutcome) -> None:
    """Keep the runner from starting the nodes that a repair has left stopped on purpose.

    A procedure restores its nodes without the runner, because their files can be incomplete.
    """
    step = outcome.planned.step
    if outcome.verdict is not StepVerdict.FIXED and step.action != PROCEDURE:
        return
    for stopped in tuple(change.session.launches.stopped.values()):
        node = node_at(change.session.cluster, stopped.shell)
        if stopped.shell.name in step.stops and not (node and node.is_up):
            change.leave_stopped(stopped.shell)


def _result_of(outcome: StepOutcome) -> ChecklistLine:
    """Return the line for an outcome. The title of a routine success is enough, and `fix log` has the rest."""
    step = outcome.planned.step
    is_expected = outcome.verdict in {StepVerdict.FIXED, StepVerdict.WRITTEN, StepVerdict.NOT_NEEDED}
    is_routine = step.risk is Risk.SAFE or step.action == PROCEDURE
    detail = "" if is_expected and is_routine else ascii_only(outcome.words)
    return ChecklistLine(keys_of(outcome.planned), ascii_only(step.title), outcome.verdict, detail)
