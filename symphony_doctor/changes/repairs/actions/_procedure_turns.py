"""Follows which nodes a procedure has stopped and started, so that a failure can take back only the last of them."""

from __future__ import annotations

from symphony_doctor.changes.repairs.actions._procedure_steps import ExecutableStep
from symphony_doctor.model.steps import Restart, Start, Stop


class ProcedureTurn:
    """The nodes that a procedure has stopped together, and then starts again.

    A procedure can have several such turns. The next one begins with a stop after all nodes of this one have
    started.
    """

    def __init__(self) -> None:
        self.stopped: list[str] = []
        self.started: list[str] = []
        """the nodes whose start was attempted"""
        self.starting = ""
        """the node whose start is being attempted"""
        self.finished: set[str] = set()
        """the nodes that earlier turns have started"""

    @property
    def nodes(self) -> list[str]:
        """Return the nodes that this turn has stopped or started."""
        return list(dict.fromkeys((*self.stopped, *self.started)))

    @property
    def has_started(self) -> bool:
        """Tell whether this turn or an earlier one has attempted a start."""
        return bool(self.started or self.finished)

    @property
    def is_independent(self) -> bool:
        """Tell whether no node of this turn has run with new files in an earlier one."""
        return self.finished.isdisjoint(self.nodes)

    def begin(self, step: ExecutableStep) -> None:
        """Record a step before it runs, so that even a failed start counts as attempted.

        A turn is a set of nodes that a procedure stops together, and then starts again. Once all of them have
        started, the next stop or restart begins a new turn, and they move to ``finished``. A restart counts as both
        a stop and a start. A plain stop is recorded only after it has run. ``starting`` is the node whose start is
        being attempted.
        """
        name = step.node or ""
        is_turn_complete = bool(self.started) and set(self.stopped) <= set(self.started)
        if isinstance(step, Stop | Restart) and is_turn_complete:
            self.finished.update(self.started)
            self.stopped = []
            self.started = []
        if isinstance(step, Start | Restart):
            self.started.append(name)
        if isinstance(step, Restart):
            self.stopped.append(name)
        if isinstance(step, Start):
            self.starting = name

    def end(self, step: ExecutableStep) -> None:
        """Note a step that has succeeded."""
        self.starting = ""
        if isinstance(step, Stop):
            self.stopped.append(step.node or "")
