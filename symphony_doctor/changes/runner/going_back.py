"""The way back from a failed change: undo the steps that are to blame, and start the servers that ran before."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from msgspec import Struct

from symphony_doctor.changes.footprints import node_at
from symphony_doctor.changes.launches import StoppedNode
from symphony_doctor.changes.restarter import Restarter, operation_for
from symphony_doctor.changes.runner.checklist import Checklist
from symphony_doctor.changes.runner.step import ChangeStep, Setback, Undoing
from symphony_doctor.changes.session import Change, ChangeSession, GateRefused
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_line
from symphony_doctor.model.plan import Verdict
from symphony_doctor.safety.client_service import could_restart, failed_nodes, lost_writes
from symphony_doctor.safety.gate import Consent, Gate


class WayBack(Struct, frozen=True):
    """The result of going back."""

    actions: tuple[str, ...] = ()
    """a line for each step that was undone, and for each node that runs again"""
    problems: tuple[str, ...] = ()
    """sentences on the nodes that stay stopped, and on undos that have failed"""

    @property
    def is_complete(self) -> bool:
        """Tell whether the runner has taken something back, and all nodes that ran before run again."""
        return bool(self.actions) and not self.problems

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


async def go_back(change: Change, before: Cluster, steps: Sequence[ChangeStep], checklist: Checklist) -> WayBack:
    """Undo the begun ``steps`` as far as that is safe, the last one first. Then start the nodes that ran ``before``.

    Every stop and start passes the gate, without the consent to any loss.
    """
    session = change.session
    await session.observe()
    setback = _setback(session, before)

    undoings: list[Undoing] = []
    for step in takewhile(lambda step: not step.is_final, reversed(steps)):
        undoings += await step.undo(change, setback)
    undone = [undoing for undoing in undoings if not undoing.has_failed]
    actions = [checklist.marked(undoing.text, Verdict.DONE) for undoing in undone]
    problems = [undoing.text for undoing in undoings if undoing.has_failed]

    for place, stopped in tuple(session.launches.stopped.items()):
        name = stopped.shell.name
        node = node_at(session.cluster, stopped.shell)
        # a process that is starting may still come up, and the error of its step describes it
        is_stopped = node is not None and node.is_down and place not in session.launches.starting
        if not is_stopped and all(undoing.node != name for undoing in undone):
            continue
        if problem := await _start_again(change, stopped, before):
            problems.append(problem)
        else:
            actions.append(checklist.marked(f"started again: {name}", Verdict.DONE))
    return WayBack(tuple(actions), tuple(problems))


def _setback(session: ChangeSession, before: Cluster) -> Setback:
    now = session.cluster
    stopped = session.launches.stopped
    restorable = set()
    for place in failed_nodes(before, now).keys() & stopped.keys():
        shell = stopped[place].shell
        earlier = node_at(before, shell)
        node = node_at(now, shell)
        if earlier is None or node is None or node.loading or not could_restart(before, earlier):
            continue
        # a running server needs a restart for its former files, so these return only if the gate allows that
        consent = _without_losses(stopped[place])
        if node.is_down or not Gate(now).without_consent((node.name,), operation_for(node), consent):
            restorable.add(shell.name)
    return Setback(frozenset(restorable), has_lost_writes=any(lost_writes(before, now)))


def _without_losses(stopped: StoppedNode) -> Consent:
    """Return the part of the consent to a node's stop that also covers its way back."""
    return Consent(pauses=stopped.consent.pauses, unknown=stopped.consent.unknown)


async def _start_again(change: Change, stopped: StoppedNode, before: Cluster) -> str:
    """Start a node that is down, or restart one whose files were restored. Return why that has failed, if it has.

    It must get the name that it had ``before``: under another one, it would join as a new peer and drop its replicas.
    """
    session = change.session
    _, cluster = await session.diagnose()
    # its former files can give the node its former name
    node = node_at(cluster, stopped.shell) or Node(stopped.shell.name)
    state = "stays stopped" if node.is_down else "still runs with the new files"
    earlier = node_at(before, stopped.shell)
    if node.is_down and earlier is not None and node.peer_name != earlier.peer_name:
        return f"{earlier.name} {state}: its nats.config now names it {node.peer_name}."

    restarter = Restarter(change, _without_losses(stopped))
    try:
        diagnosis = await restarter.control(session.shells.get(node.name, stopped.shell), operation_for(node))
        await restarter.recover(node.name, diagnosis, is_up_enough=True, is_repair=True)
    except GateRefused as refusal:
        return f"{node.name} {state}: {refusal.objection.clause}."
    except FAILURES as error:
        first_line, _, _ = str(error).partition("\n")
        return f"{node.name} could not be started again: {first_line.removesuffix('. Its last lines:')}."
    return ""
