"""The steps of a join for the runner. Their progress is the phase in the record of the join."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence

from symphony_doctor.changes.join.record import Phase
from symphony_doctor.changes.join.steps import Join
from symphony_doctor.changes.join.text import step_titles
from symphony_doctor.changes.session.runner.step import ChangeStep, RollbackLine, StepKey
from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.workflows.join.restore import restore_streams
from symphony_doctor.workflows.join.undo import undo_after_failure


class JoinStep(ChangeStep):
    """A step of a join. If it fails, the whole join is undone where that loses nothing."""

    def __init__(self, join: Join, title: str) -> None:
        self.title = title
        self.outcome = ""
        """after a failure, a sentence on the undo, or on how to continue"""
        self._join = join
        self._has_ended = False

    @property
    def keys(self) -> tuple[StepKey, ...]:
        """Return the identity of the step."""
        return (("join", self.title),)

    async def apply(self, change: ConfirmedChange) -> None:  # noqa: ARG002 - the join has it
        """Run the step."""
        await self._run()
        self._has_ended = True

    @abstractmethod
    async def _run(self) -> None: ...

    async def undo(self, change: ConfirmedChange) -> Sequence[RollbackLine]:
        """Undo the join if this step has failed, and keep those nodes stopped whose files may be half written."""
        if self._has_ended:
            return ()
        context = self._join.context
        self.outcome = await undo_after_failure(context)
        for node in context.nodes:
            # alone, the primary of a cluster without a quorum deletes nothing
            is_lone_primary = context.record.inherits and node is context.primary
            is_serving_member = context.record.grows and node.is_member
            if not (is_lone_primary or is_serving_member):
                change.leave_stopped(node.shell)
        return ()


class SetUpNodes(JoinStep):
    """The files and the first data of the nodes."""

    async def is_done(self, change: ConfirmedChange) -> bool:  # noqa: ARG002 - the record shows it
        """Tell whether all files are written."""
        return not self._join.is_before_start and self._join.record.phase is not Phase.PREPARED

    async def _run(self) -> None:
        await self._join.set_up()


class StartCluster(JoinStep):
    """The start of all nodes as one cluster, with all streams."""

    async def _run(self) -> None:
        await self._join.start()


class AddReplicas(JoinStep):
    """The lost streams, the replicas, and their comparison. It completes the join."""

    async def _run(self) -> None:
        await restore_streams(self._join.context)
        await self._join.complete()
        self.is_final = True


def join_steps(join: Join) -> list[JoinStep]:
    """Return the steps of a new or a continued join."""
    record = join.record
    set_up, start, add_replicas = step_titles(join.context.nodes, grows=record.grows, inherits=record.inherits)
    return [SetUpNodes(join, set_up), StartCluster(join, start), AddReplicas(join, add_replicas)]
