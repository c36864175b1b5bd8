"""The steps of `fix` that apply actions: one for each batch of repairs, and one for edits that stay partial."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from operator import attrgetter

from symphony_doctor.changes.derivation.node_files import compose_files
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.repairs.batching import batches
from symphony_doctor.changes.repairs.executor import Executor, UndoResult
from symphony_doctor.changes.repairs.history import history
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.journal import JournalEntry
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, StepKey
from symphony_doctor.changes.session.server_resources import node_at
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.diagnosis.engine.load import load_actions
from symphony_doctor.diagnosis.engine.providers import BUILT_IN_ACTIONS, Provider
from symphony_doctor.model.action import PROCEDURE, Action
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import Permit, PlannedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.output.reports._words import ascii_only
from symphony_doctor.workflows.fix.adoption import restore_for_fix
from symphony_doctor.workflows.fix.partial_edits import partial_edits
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
        self.has_done_harm = False
        self._plan = plan
        self._permits = permits

    @property
    def outcomes(self) -> tuple[StepOutcome, ...]:
        """Return the outcomes in the order of the plan. The steps after one that has done harm have none."""
        return tuple(self.outcome_by_id[planned.id] for planned in self._plan.steps if planned.id in self.outcome_by_id)

    def steps(self) -> Iterator[ChangeStep]:
        """Yield a step for each batch, until one makes things worse. Then take back partial edits."""
        self.executor.record_plan(self._plan)
        for batch in batches(self._plan.steps, self.executor.actions):
            yield ApplyRepairs(batch, self)
            # a step that is rolled back at this point is a scaling whose audit has failed
            verdicts = {outcome.verdict for outcome in self.outcomes}
            self.has_done_harm = not verdicts.isdisjoint({StepVerdict.WORSE, StepVerdict.ROLLED_BACK})
            if self.has_done_harm:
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

    def journaled(self, steps: Iterable[PlannedStep]) -> list[tuple[PlannedStep, JournalEntry, JournalEntry]]:
        """Return those steps that have begun a change, the last one first, each with two of its journal entries.

        These are its last entry, and the one with the state that it has replaced.
        """
        planned_by_id = {planned.id: planned for planned in steps}
        past_steps = sorted(history(self.executor.session.journal.entries()), key=attrgetter("position"), reverse=True)
        return [
            (planned_by_id[past.last.step], past.last, past.before)
            for past in past_steps
            if past.last.step in planned_by_id and past.before is not None
        ]


async def undo_step(executor: Executor, last: JournalEntry, before: JournalEntry) -> UndoResult:
    """Undo one step, given its ``last`` journal entry and the one ``before`` it was applied.

    A refusal is returned as a failed result, so that the other steps are still undone.
    """
    try:
        (undone,) = await executor.undo([(last, before)])
    except FAILURES as error:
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


class UndoPartialEdits(_RepairStep):
    """The undo of edits that work only together with another one, which was not made."""

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine]:
        """Undo the edits, and diagnose again."""
        repairs = self._repairs
        lines = []
        async with repairs.access_to(self._batch):
            for planned, last, before in repairs.journaled(self._batch):
                undone = await undo_step(repairs.executor, last, before)
                verdict = StepVerdict.FAILED if undone.has_failed else StepVerdict.ROLLED_BACK
                words = f"it works only together with a step that was not applied; {undone.message}"
                repairs.outcome_by_id[planned.id] = StepOutcome(planned, verdict, words)
                lines.append(_result_of(repairs.outcome_by_id[planned.id]))
        await change.session.diagnose()
        return lines


def _leave_nodes_stopped(change: ConfirmedChange, outcome: StepOutcome) -> None:
    """Keep the runner from starting the nodes that a successful repair has left stopped on purpose."""
    if outcome.verdict is not StepVerdict.FIXED:
        return
    for stopped in tuple(change.session.launches.stopped.values()):
        node = node_at(change.session.cluster, stopped.shell)
        if stopped.shell.name in outcome.planned.step.stops and not (node and node.is_up):
            change.leave_stopped(stopped.shell)


def _result_of(outcome: StepOutcome) -> ChecklistLine:
    """Return the line for an outcome. The title of a routine success is enough, and `fix log` has the rest."""
    step = outcome.planned.step
    is_expected = outcome.verdict in {StepVerdict.FIXED, StepVerdict.WRITTEN, StepVerdict.NOT_NEEDED}
    is_routine = step.risk is Risk.SAFE or step.action == PROCEDURE
    detail = "" if is_expected and is_routine else ascii_only(outcome.words)
    return ChecklistLine(keys_of(outcome.planned), ascii_only(step.title), outcome.verdict, detail)
