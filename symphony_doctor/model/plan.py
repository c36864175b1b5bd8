"""Repair plans and their outcomes."""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.action import ActionStep
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Causes

UNNUMBERED: Final = "STEP"
"""Stands for the step id in the name of a backup. Planned steps are compared, so they cannot contain the id."""

ANY_FINDING: Final = ""
"""Stands for the ID of a finding where earlier attempts are listed by it, for the remedies that have done harm."""


class Permit(StrEnum):
    """A permission that ``--yes`` does not include. The value is the option that grants it."""

    RESTART = "--restart"
    ALLOW_PAUSE = "--allow-pause"
    SYSTEM_KEY = "--system-key"
    TEMPORARY_KEYS = "--temporary-keys"

    @classmethod
    def options(cls, permits: Collection[Permit]) -> tuple[str, ...]:
        """Return the options of some permits, always in the same order."""
        return tuple(permit.value for permit in cls if permit in permits)


class PlannedRestart(Struct, frozen=True):
    """A node that ``command`` starts or restarts after the steps, unless the gate has a ``refusal``.

    Without a command the doctor cannot do it. ``findings`` need nothing but this restart.
    """

    node: str
    command: str
    refusal: str = ""
    costs: tuple[str, ...] = ()
    permits: frozenset[Permit] = frozenset()
    findings: tuple[str, ...] = ()
    is_later: bool = False
    """only the diagnosis after the steps shows whether it is needed"""
    losses: tuple[str, ...] = ()
    """the positions of consumers that only the node's memory has; the user confirms their loss with its name"""
    losses_unless_resumed: tuple[str, ...] = ()
    """the data in the memory of a server that hangs; the user confirms its loss once a resumption has failed"""
    operation: Operation = Operation.RESTART
    consequences: tuple[str, ...] = ()
    """the edits that the node loads, and the rollout that Kubernetes continues once the node is back"""
    empty_voters: tuple[str, ...] = ()
    """the running servers that are suspended during the elections after this server is resumed"""

    @property
    def is_possible(self) -> bool:
        """Tell whether the doctor can do it."""
        return bool(self.command) and not self.refusal


class PlannedStep(Struct, frozen=True):
    """A step with the finding that it is for; ``cause`` is the finding that is repaired before it, if any."""

    id: str
    finding: str
    code: str
    problem: str
    step: ActionStep
    cause: str | None = None
    difference: tuple[str, ...] = ()
    """the lines that show how derived files change"""


class RefusedStep(Struct, frozen=True):
    """A finding that an action could repair, and the reason why the plan omits it."""

    finding: str
    code: str
    problem: str
    action: str
    reason: str
    causes: Causes = frozenset()


class RepairPlan(Struct, frozen=True):
    """The steps of a repair in order: root causes first, then by ascending risk."""

    id: str
    steps: tuple[PlannedStep, ...]
    refused_steps: tuple[RefusedStep, ...]


class StepVerdict(StrEnum):
    """Result of a repair step, as verified afterwards."""

    DONE = "done"
    """for a step that is not the repair of a finding, such as a restart"""
    FIXED = "fixed"
    WRITTEN = "restart pending"
    NOT_FIXED = "not fixed"
    WORSE = "made worse"
    ROLLED_BACK = "rolled back"
    REFUSED = "refused"
    FAILED = "failed"
    NOT_NEEDED = "no longer needed"
    LEFT_OUT = "skipped"

    @property
    def is_made(self) -> bool:
        """Tell whether the step made a change that is still in effect."""
        return self in {StepVerdict.FIXED, StepVerdict.WRITTEN, StepVerdict.NOT_FIXED, StepVerdict.WORSE}

    @property
    def is_failure(self) -> bool:
        """Tell whether the step was not made, or did not help."""
        return self in {
            StepVerdict.FAILED,
            StepVerdict.REFUSED,
            StepVerdict.NOT_FIXED,
            StepVerdict.WORSE,
            StepVerdict.ROLLED_BACK,
        }


class StepOutcome(Struct, frozen=True):
    """A step, its verdict and a sentence on it. ``differences`` are the ledger's differences that remain."""

    planned: PlannedStep
    verdict: StepVerdict
    words: str
    differences: tuple[str, ...] = ()
    is_outdated: bool = False
    """it was refused because its finding needs other steps now, which a new plan can have"""
