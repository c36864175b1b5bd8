"""Repair plans and their outcomes."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from symphony_doctor.model.action import Step


class PlannedStep(Struct, frozen=True):
    """A step with the finding that it is for; ``cause`` is the finding that is repaired before it, if any."""

    id: str
    finding: str
    code: str
    problem: str
    step: Step
    cause: str | None = None


class DeclinedStep(Struct, frozen=True):
    """A finding that an action could repair, and the reason why the plan omits it."""

    finding: str
    code: str
    problem: str
    action: str
    reason: str


class Plan(Struct, frozen=True):
    """The steps of a repair in order: root causes first, then by ascending risk."""

    id: str
    steps: tuple[PlannedStep, ...]
    declined: tuple[DeclinedStep, ...]


class Verdict(StrEnum):
    """Result of a repair step, as verified afterwards."""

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
        return self in {Verdict.FIXED, Verdict.WRITTEN, Verdict.NOT_FIXED, Verdict.WORSE}

    @property
    def is_failure(self) -> bool:
        """Tell whether the step was not made, or did not help."""
        return self in {Verdict.FAILED, Verdict.REFUSED, Verdict.NOT_FIXED, Verdict.WORSE, Verdict.ROLLED_BACK}


class Outcome(Struct, frozen=True):
    """A step, its verdict and a sentence on it. ``differences`` are the ledger's differences that remain."""

    planned: PlannedStep
    verdict: Verdict
    words: str
    differences: tuple[str, ...] = ()
