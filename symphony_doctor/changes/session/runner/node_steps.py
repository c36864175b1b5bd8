"""The steps that several commands share: the restart of a node, and the signing key of the system account."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.restarter import (
    RECOVERY_SECONDS,
    Restarter,
    RestartFailed,
    operation_for,
    shell_to_restart,
    without_findings_on,
    wrong_service_advice,
)
from symphony_doctor.changes.session.runner.record import STARTING, PlanRecord
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, RollbackLine
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange, GateRefused
from symphony_doctor.changes.session.system_access import KeyAddition, KeyPlan, adding_key
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, repair_advice
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import plural
from symphony_doctor.safety.gate import AcceptedRisks
from symphony_doctor.safety.recovery import server_id

STOPPING: Final = "stopping"
RUNNING_COMMAND: Final = "running the command"


class RestartNode(ChangeStep):
    """The restart of a serving node, until it has its data again. A ``command`` runs while the node is down."""

    action = "node.rolling-restart"

    def __init__(
        self,
        name: str,
        record: PlanRecord,
        accepted_risks: AcceptedRisks,
        *,
        command: str = "",
        within: float = RECOVERY_SECONDS,
        later_nodes: Collection[str] = (),
    ) -> None:
        """Plan the restart of the node ``name``, whose progress is written to ``record``.

        ``accepted_risks`` has the risks that the user accepts. ``command`` is a shell command to run while the node is
        down. The node must recover ``within`` so many seconds. ``later_nodes`` are restarted after this one.
        """
        self.where = name
        self.title = f"Restart {name}"
        self._record = record
        self._accepted_risks = accepted_risks
        self._command = command
        self._within = within
        self._later_nodes = later_nodes

    def has_restarted(self, cluster: Cluster) -> bool:
        """Tell whether an earlier call has completed this step, and the node is still up."""
        return self._record.phase_of(self) == journals.DONE and node_of(cluster, self.where).is_up

    def has_stopped(self, cluster: Cluster) -> bool:
        """Tell whether an earlier call has stopped the node and run the command, so that at most a start is left."""
        last = self._record.last_of(self)
        if last is None:
            return False
        if last.phase == STOPPING and not self._command:
            # the call ended during the restart, which took place if the server has a new id
            old_id = last.parameters.get("server")
            return bool(old_id) and server_id(cluster, self.where) not in {old_id, ""}
        return last.phase in {STARTING, journals.DONE}

    async def is_done(self, change: ConfirmedChange) -> bool:
        """Tell whether an earlier call has restarted the node."""
        return self.has_restarted(change.session.cluster)

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Restart the node and wait until it has recovered. Raises ``GateRefused`` or ``RestartFailed``.

        If the step has a command, stop the node, run the command, and start the node. If an interrupted call has
        already stopped the node and run the command, do only the rest.
        """
        name = self.where
        cluster = change.session.cluster
        restarter = Restarter(
            change, self._accepted_risks, self._within, announce=partial(self._record_operation, change)
        )
        # while other nodes are down, this one may have no quorum, so wait only until it is up
        is_up_enough = any(node_of(cluster, other).is_down for other in self._later_nodes)
        was_stopped_earlier = self.has_stopped(cluster)
        if was_stopped_earlier and node_of(cluster, name).is_up:
            # only the wait is left; the node's state before the stop is unknown, so every finding on it counts as new
            baseline = without_findings_on(restarter.diagnosis, name)
            await restarter.recover(name, baseline, is_up_enough=is_up_enough)
            return None

        runs_command = bool(self._command) and not was_stopped_earlier
        shell = shell_to_restart(change.session, name)
        operation = Operation.STOP if runs_command else operation_for(node_of(cluster, name))
        baseline = await restarter.control(shell, operation)
        _, cluster_before = baseline
        if not node_of(cluster_before, name).is_up:
            # the recovery tolerates earlier findings, but those of a node that was down must all disappear
            baseline = without_findings_on(baseline, name)
        if runs_command:
            await self._run_command(change.session, shell)
            await self._start(restarter, shell)
        await restarter.recover(name, baseline, is_up_enough=is_up_enough, former=server_id(cluster_before, name))
        return None

    def _record_operation(self, change: ConfirmedChange, operation: Operation) -> None:
        """Record an operation right before it. The ID of the stopping server lets a later call detect the restart."""
        if operation is Operation.START:
            self._record.write(self, STARTING)
        else:
            self._record.write(self, STOPPING, server=server_id(change.session.cluster, self.where))

    async def _run_command(self, session: ChangeSession, shell: NodeShell) -> None:
        """Run the operator's command for the stopped node. Raises ``RestartFailed`` if it fails, or the node is up."""
        # the stop itself cannot check the processes of a container
        if node_of(await session.observe(), shell.name).is_up:
            advice = wrong_service_advice(shell, "stop")
            raise RestartFailed(f"{shell.name} is still up, so the command was not run. {advice}")
        self._record.write(self, RUNNING_COMMAND)
        try:
            await shell.maintain(self._command)
        except NodeFailed as error:
            raise RestartFailed(str(error)) from None

    async def _start(self, restarter: Restarter, shell: NodeShell) -> None:
        try:
            await restarter.operate(shell, Operation.START)
        except GateRefused as refusal:
            raise RestartFailed(f"{shell.name} is down, and was not started: {refusal.gate_refusal.sentence}") from None


def missing_accounts(report: Report) -> set[str]:
    """Return the IDs of the findings on account JWTs that some nodes lack."""
    return {finding.id for finding in report.findings if finding.code == "AC001"}


async def await_new_accounts(session: ChangeSession, missing_before: set[str], seconds: float) -> None:
    """Wait for the accounts that were created while a node was down. Its resolver gets them at its next sync.

    ``missing_before`` are the ``missing_accounts`` from before the restarts. A timeout only prints advice.
    """
    finding_ids = missing_accounts(session.report) - missing_before
    if not finding_ids:
        return
    goal = f"until all nodes have {plural(len(finding_ids), 'new account')}"
    if not await session.wait_for(lambda report: finding_ids.isdisjoint(missing_accounts(report)), seconds, goal=goal):
        session.dialogue.notify(f"Some nodes still lack new accounts. {repair_advice()}")


class AddSystemKey(ChangeStep):
    """The step that adds a signing key to the system account. It restarts a node if no server accepts the key yet."""

    title = "Get access to the system account"
    where = "system account"

    def __init__(self, plan: KeyPlan) -> None:
        self._plan = plan
        self.details = plan.lines

    async def apply(self, change: ConfirmedChange) -> None:
        """Add the key, and push it to all servers. Raises ``KeyFailed``."""
        async with adding_key(change, self._plan):
            pass


class PrepareSystemKey(ChangeStep):
    """The step that schedules the system account's signing key for a node that a later step starts anyway."""

    title = "Prepare access to the system account"
    where = AddSystemKey.where

    def __init__(self, plan: KeyPlan, session: ChangeSession) -> None:
        self.addition = KeyAddition(session, plan)
        self.details = plan.lines

    async def apply(self, change: ConfirmedChange) -> None:  # noqa: ARG002 - the addition has the session
        """Schedule the key for the next start of its node."""
        await self.addition.begin()

    async def undo(self, change: ConfirmedChange) -> Sequence[RollbackLine]:  # noqa: ARG002 - the addition has the session
        """Push a key that was written, or remove it if only a node that is cut off has it. The addition prints that."""
        # a failure must not keep the stopped nodes from being started again
        with suppress(*FAILURES):
            await self.addition.finish()
        return ()

    def close(self) -> None:
        """Keep a start after this plan from adding the key."""
        self.addition.cancel()


class SpreadSystemKey(ChangeStep):
    """The step that completes a ``PrepareSystemKey`` after the start of its node."""

    title = "Check that the servers accept the key of the system account"
    where = "system account on all nodes"

    def __init__(self, preparation: PrepareSystemKey) -> None:
        self._addition = preparation.addition

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine]:  # noqa: ARG002 - the addition has the session
        """Push the key to the nodes that may still lack it. A failure does not end the plan."""
        if self._addition.awaits_start:
            return self.result(StepVerdict.LEFT_OUT, "the node that was to read the key has not started")
        await self._addition.finish()
        return self.result(StepVerdict.DONE if self._addition.is_accepted else StepVerdict.FAILED)


def key_steps(plan: KeyPlan | None, session: ChangeSession) -> tuple[list[ChangeStep], list[ChangeStep]]:
    """Return the steps for the key of the system account: those before the other steps, and those after them."""
    if plan is None:
        return [], []
    if plan.is_extra:
        return [AddSystemKey(plan)], []
    preparation = PrepareSystemKey(plan, session)
    return [preparation], [SpreadSystemKey(preparation)]
