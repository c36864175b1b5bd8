"""The one loop that executes the steps of `fix`, `restart`, `remove-node` and `join`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, suppress
from itertools import takewhile
from typing import NoReturn

from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.going_back import Undo, WayBack, go_back, lost_service
from symphony_doctor.changes.session.runner.record import RUNNING, PlanJob, PlanRecord
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.changes.session.unfinished_work import PlannedWork, WorkFile
from symphony_doctor.common.errors import DoctorError, JournalError, NotDoneError
from symphony_doctor.common.polling import now, poll
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.plan import StepVerdict


class ServiceLost(NotDoneError):  # noqa: N818 - named by what it is
    """All steps have ended, but clients can do less than before."""


class PlanFailed(NotDoneError):  # noqa: N818 - named by what it is
    """A plan has ended with the error ``cause``, and the runner has gone back. ``step`` is the one that has failed."""

    def __init__(self, cause: Exception, way_back: WayBack, step: ChangeStep | None = None) -> None:
        super().__init__("\n".join(filter(None, (str(cause), way_back.text))))
        self.cause = cause
        self.way_back = way_back
        self.step = step

    def raise_if_input_is_wrong(self, notify: Callable[[str], None]) -> None:
        """Raise the cause itself if it has another exit status, such as a journal that cannot be written."""
        if isinstance(self.cause, DoctorError) and self.cause.exit_code != self.exit_code:
            notify(self.way_back.text)
            raise self.cause from None


class Runner:
    """Executes the steps of one command: a whole plan, or one part after the other.

    An interrupted plan does not go back: the same command continues it.
    """

    def __init__(
        self, session: ChangeSession, checklist: Checklist, record: PlanRecord | None = None, undo: Undo | None = None
    ) -> None:
        """Prepare to run steps. They need a ``record`` unless they write their own.

        ``undo`` is for a command that decides on all its steps together which of them to take back.
        """
        self._undo = undo
        self._session = session
        self._record = record or PlanRecord(session.journal, PlanJob.of(""))
        self._checklist = checklist
        self._before: Cluster | None = None
        """the cluster before the first step, which shows what clients could do"""
        self._begun_steps: list[ChangeStep] = []

    async def run_plan(
        self, change: ConfirmedChange, steps: Sequence[ChangeStep], work: PlannedWork | None = None
    ) -> None:
        """Write a plan to the journal, execute it, and verify that clients can work as before. Raises ``PlanFailed``.

        ``work`` describes the plan, and is written to a file beside the journal. If the plan fails or is interrupted,
        that file stays, so that the next diagnosis reports the unfinished work.
        """
        with WorkFile(self._session.journal, self._session.dialogue.warn) as work_file:
            if work is not None:
                work_file.write(work)
                # this call continues the abandoned calls of the same job, so their files are deleted (``None``)
                work_file.take_over(lambda earlier: None if earlier.is_same_job(work) else earlier)
            self._record.plan(steps)
            try:
                await self.run(change, steps)
                await self.verify_service(change)
            except PlanFailed:
                work_file.keep()
                raise

    async def run(self, change: ConfirmedChange, steps: Iterable[ChangeStep]) -> None:
        """Execute the steps that are not done, in their order. After a failure, go back and raise ``PlanFailed``.

        A generator can choose each step from the state after the one before it.
        """
        if self._before is None:
            self._before = self._session.cluster
        with ExitStack() as open_steps:
            for step in steps:
                open_steps.callback(step.close)
                await self._run_step(change, step)

    async def _run_step(self, change: ConfirmedChange, step: ChangeStep) -> None:
        """Execute one step, record it as done, and print its lines with the time that it took.

        After a failure, record and print that, undo what can safely be undone, and raise ``PlanFailed``.
        """
        number = self._checklist.number(*step.keys)
        began_at = now()
        try:
            async with self._session.dialogue.waiting(f"for step {number}"):
                results = await self._apply(change, step)
            self._record_done(step)
        except FAILURES as error:
            # a journal that cannot be written may be the failure, and must not prevent the way back
            with suppress(JournalError):
                self._record.fail(step, str(error))
            self._checklist.tick(ChecklistLine(step.keys, step.title, StepVerdict.FAILED), now() - began_at)
            await self.give_up(change, error, step)
        for result in results:
            self._checklist.tick(result, now() - began_at)

    async def _apply(self, change: ConfirmedChange, step: ChangeStep) -> Sequence[ChecklistLine]:
        """Apply a step unless it is done already, and return its lines for the screen."""
        if await step.is_done(change):
            return step.result(StepVerdict.NOT_NEEDED)
        self._begun_steps.append(step)
        # a step that an earlier call has begun keeps its phase, from which it continues
        if self._record.phase_of(step) == journals.PLANNED:
            self._record.write(step, RUNNING)
        results = await step.apply(change)
        return step.result(StepVerdict.DONE) if results is None else results

    def _record_done(self, step: ChangeStep) -> None:
        if self._record.phase_of(step) != journals.DONE:
            self._record.write(step, journals.DONE)

    async def verify_service(self, change: ConfirmedChange) -> None:
        """Check after the last step that clients can do all that they could before the first one.

        A loss of service gets the time of an election to disappear, unless a node was left stopped. If it stays, undo
        what can safely be undone, and raise ``PlanFailed``.
        """
        session = self._session
        cluster_before = self._before
        # ``_before`` is ``None`` if no step has run
        if cluster_before is None or not lost_service(session, cluster_before):
            return
        losses: list[str] = []
        async with session.dialogue.waiting("until clients can work as before") as wait:
            async for _ in poll(timing.ELECTION, every=1):
                await session.observe()
                losses = lost_service(session, cluster_before)
                if not losses:
                    return
                if _is_left_stopped(session):
                    break
                wait.blocker = losses[0]
        await self.give_up(change, ServiceLost(f"Clients can do less than before the change: {'; '.join(losses)}."))

    async def give_up(self, change: ConfirmedChange, error: Exception, step: ChangeStep | None = None) -> NoReturn:
        """Undo the begun steps as far as that is safe, start the stopped nodes again, and raise ``PlanFailed``.

        ``step`` is the one that has raised the ``error``. Afterwards the runner forgets the steps and the nodes, so
        that a later failure undoes nothing twice.
        """
        before = self._before or self._session.cluster
        # a final step cannot be undone, so the steps before it must stay too
        reversible_steps = takewhile(lambda begun: not begun.is_final, reversed(self._begun_steps))
        undos: list[Undo] = [begun.undo for begun in reversible_steps]
        if self._undo is not None:
            undos.append(self._undo)
        try:
            async with self._session.dialogue.waiting("for the way back"):
                way_back = await go_back(change, before, undos, self._checklist)
        except FAILURES as failure:
            way_back = WayBack(problems=(f"The doctor could not go back: {failure}.",))
        finally:
            self._before = None
            self._begun_steps = []
            self._session.launches.stopped.clear()
        raise PlanFailed(error, way_back, step) from None


def _is_left_stopped(session: ChangeSession) -> bool:
    """Tell whether a node that the change has stopped is down and not starting, so that no wait brings it back."""
    not_starting = session.launches.stopped.keys() - session.launches.starting.keys()
    return any(node.is_down and node.directory in not_starting for node in session.cluster.nodes)
