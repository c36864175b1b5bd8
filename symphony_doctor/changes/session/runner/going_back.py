"""The way back from a failed change: undo the steps that are to blame, and start the servers that ran before."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Sequence
from typing import TypeAlias

from msgspec import Struct

from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.session.launches import StoppedNode
from symphony_doctor.changes.session.restarter import Restarter, operation_for
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.step import RollbackLine
from symphony_doctor.changes.session.server_resources import node_at
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange, GateRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_line
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.safety.client_service import failed_nodes, lost_writes
from symphony_doctor.safety.gate import AcceptedRisks, RefusalKind

Undo: TypeAlias = Callable[[ConfirmedChange], Awaitable[Sequence[RollbackLine]]]


class WayBack(Struct, frozen=True):
    """The result of going back."""

    actions: tuple[str, ...] = ()
    """a line for each step that was undone, and for each node that runs again"""
    problems: tuple[str, ...] = ()
    """sentences on the nodes that stay stopped, and on undos that have failed"""

    @property
    def lines(self) -> tuple[str, ...]:
        """Return the actions and the problems under a heading; nothing without any."""
        return ("Going back:", *self.actions, *self.problems) if self.actions or self.problems else ()

    @property
    def next_command(self) -> str:
        """Return the command to type if there are problems, with its purpose; else nothing."""
        return f"To see the repair, run:\n  {doctor_line('run')}" if self.problems else ""

    @property
    def text(self) -> str:
        """Return the ``lines`` and the ``next_command``."""
        return "\n".join(filter(None, (*self.lines, self.next_command)))


def lost_service(session: ChangeSession, before: Cluster) -> list[str]:
    """Return what clients could do ``before`` a change, and cannot do in the newest state of its session.

    A node counts only if the change has stopped it.
    """
    failures = failed_nodes(before, session.cluster)
    losses = [failures[place] for place in session.launches.stopped if place in failures]
    return [*losses, *lost_writes(before, session.cluster)]


async def go_back(change: ConfirmedChange, before: Cluster, undos: Sequence[Undo], checklist: Checklist) -> WayBack:
    """Run the ``undos`` of a failed change in their order.

    Then start the nodes that the change has stopped, and restart those that have got their former files back.
    ``before`` is the cluster before the change. Every stop and start passes the gate, and no loss of data is accepted.
    """
    await change.session.observe()
    undo_results: list[RollbackLine] = []
    for undo in undos:
        undo_results += await undo(change)
    successes = [result for result in undo_results if not result.has_failed]
    # a step that has changed several nodes has the same text for each
    actions = dict.fromkeys(checklist.marked(result.text, StepVerdict.DONE) for result in successes)
    problems = [result.text for result in undo_results if result.has_failed]

    nodes_with_restored_files = {result.node for result in successes}
    restarts = await _start_stopped_nodes(change, before, nodes_with_restored_files, checklist)
    return WayBack((*actions, *restarts.actions), (*problems, *restarts.problems))


async def _start_stopped_nodes(
    change: ConfirmedChange, before: Cluster, nodes_with_restored_files: Container[str | None], checklist: Checklist
) -> WayBack:
    """Start the nodes that a failed change has stopped, and return what succeeded and what failed.

    A node that already runs again is restarted only if its former files were restored, so that it loads them.
    ``before`` is the cluster before the change.
    """
    actions = []
    problems = []
    for directory, stopped in tuple(change.session.launches.stopped.items()):
        name = stopped.shell.name
        needs_start = _is_still_stopped(change.session, directory, stopped) or name in nodes_with_restored_files
        if not needs_start:
            continue
        if problem := await _start_again(change, stopped, before):
            problems.append(problem)
        else:
            actions.append(checklist.marked(f"started again: {name}", StepVerdict.DONE))
    return WayBack(tuple(actions), tuple(problems))


def _is_still_stopped(session: ChangeSession, directory: str, stopped: StoppedNode) -> bool:
    """Tell whether the stopped node in ``directory`` is down, and has no starting process that may still come up."""
    node = node_at(session.cluster, stopped.shell)
    return node is not None and node.is_down and directory not in session.launches.starting


async def _start_again(change: ConfirmedChange, stopped: StoppedNode, before: Cluster) -> str:
    """Start a node that is down, or restart one whose files were restored, and wait until it is up.

    Return a sentence on the failure; empty after a success. A node that is down starts only under the name that it had
    ``before`` the change: under another one, it would join as a new peer and drop its replicas.
    """
    session = change.session
    _, cluster = await session.diagnose()
    # find the node again, because its former files can give it its former name
    node = node_at(cluster, stopped.shell) or Node(stopped.shell.name)
    consequence = "stays stopped" if node.is_down else "still runs with the new files"
    node_before = node_at(before, stopped.shell)
    if node.is_down and node_before is not None and node.peer_name != node_before.peer_name:
        return f"{node_before.name} {consequence}: its nats.config now names it {node.peer_name}."

    # a loss that the user has accepted for the first stop is not accepted again
    accepted = stopped.accepted_risks
    pauses = accepted.pauses or RefusalKind.SINGLE_COPY in accepted.planned
    unknown = accepted.unknown or RefusalKind.UNKNOWN in accepted.planned
    restarter = Restarter(change, AcceptedRisks(pauses=pauses, unknown=unknown))
    try:
        shell = session.shells.get(node.name, stopped.shell)
        diagnosis_before = await restarter.control(shell, operation_for(node))
        await restarter.recover(node.name, diagnosis_before, is_up_enough=True, is_repair=True)
    except GateRefused as refusal:
        return f"{node.name} {consequence}: {refusal.gate_refusal.clause}."
    except FAILURES as error:
        # omit the quoted lines of the server's log, with their heading
        first_line, _, _ = str(error).partition("\n")
        return f"{node.name} could not be started again: {first_line.removesuffix('. Its last lines:')}."
    return ""
