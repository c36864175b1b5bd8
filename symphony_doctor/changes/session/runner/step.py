"""The interface between the commands, which plan steps, and the runner, which executes them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TypeAlias

from msgspec import Struct

from symphony_doctor.changes.session.session import ConfirmedChange
from symphony_doctor.model.plan import StepVerdict

StepKey: TypeAlias = tuple[str, ...]
"""The identity of a step within a command. It stays the same if the step is planned again."""


class ChecklistLine(Struct, frozen=True):
    """The line that reports the end of a step on the screen. A ``detail`` gets a further line.

    ``keys`` identify the step. The line gets the number that the plan has for the first of them.
    """

    keys: tuple[StepKey, ...]
    title: str
    verdict: StepVerdict = StepVerdict.DONE
    detail: str = ""


class RollbackLine(Struct, frozen=True):
    """The line that reports the undo of a step. ``node`` is a node that must start to load its former files."""

    text: str
    node: str = ""
    has_failed: bool = False
    """the step stays, and ``text`` is a sentence on the reason"""


class ChangeStep(ABC):
    """One step of a plan. It must be safe to run again after an interruption at any point.

    A step that stops a node needs no ``undo`` for that: after a failure, the runner starts such nodes again,
    unless the step has called ``ConfirmedChange.leave_stopped``.
    """

    action = ""
    """its name in the journal; empty if it writes its own entries"""
    where = ""
    """the node that it concerns, if any; with ``action``, this identifies the step in a continued plan"""
    title = ""
    """one line that begins with an imperative verb"""
    details: Sequence[str] = ()
    """further lines for the plan"""
    is_final = False
    """it has made a change that cannot be undone, so that the steps before it must stay too"""

    @property
    def keys(self) -> tuple[StepKey, ...]:
        """Return the identity of the step, followed by those of the steps that an earlier plan has in its place."""
        return ((self.action, self.where),)

    async def is_done(self, change: ConfirmedChange) -> bool:  # noqa: ARG002 - for subclasses
        """Tell whether the cluster, or the record of an earlier call, shows that nothing is left to do."""
        return False

    @abstractmethod
    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Make the change, and check its effect. Raise one of ``FAILURES`` to end the plan.

        Return the lines for the screen; ``None`` for one line that reports the step as done.
        """

    async def undo(self, change: ConfirmedChange) -> Sequence[RollbackLine]:  # noqa: ARG002 - for subclasses
        """Take the step back after a failure of its plan, as far as that is safe. By default it stays."""
        return ()

    def close(self) -> None:  # noqa: B027 - few steps need it
        """Release what the step has kept for the steps after it. This is called however the plan ends."""

    def result(self, verdict: StepVerdict, detail: str = "") -> Sequence[ChecklistLine]:
        """Return the one line of this step."""
        return (ChecklistLine(self.keys, self.title, verdict, detail),)
