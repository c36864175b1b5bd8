"""The confirmation of a repair, which also holds for the same steps in its later plans."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from symphony_doctor.changes.dialogue import Dialogue
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import PlannedStep
from symphony_doctor.workflows.fix.planner import WholePlan


class Agreement:
    """The confirmed parts of a repair. ``names`` confirm destructive steps without a question."""

    def __init__(self, dialogue: Dialogue, names: Collection[str]) -> None:
        self._dialogue = dialogue
        self._names = names
        self._agreed: set[tuple[object, ...]] = set()
        self._deferred: set[str] = set()
        self._losses: dict[tuple[str, str, tuple[str, ...]], bool] = {}

    def confirm(self, whole: WholePlan) -> WholePlan:
        """Return the confirmed part of a plan. Ask once if it has anything new, and once for each destructive step."""
        parts = set(self._parts(whole))
        is_agreed = parts <= self._agreed or self._dialogue.agrees()
        if is_agreed:
            self._agreed |= parts | {("restart", name) for each in whole.deferred for name in each.finding.nodes}
            self._deferred |= {each.id for each in whole.deferred}
        else:
            whole = replace(whole, restarts=(), deferred=())
        steps = tuple(
            each
            for each in whole.plan.steps
            if is_agreed or each.id not in whole.waiting
            if (self._accepts_loss(each) if each.step.risk is Risk.DESTRUCTIVE else is_agreed)
        )
        whole = replace(whole, plan=replace(whole.plan, steps=steps), waiting=whole.waiting & {it.id for it in steps})
        return whole if whole.needs_key else replace(whole, key=None)

    def _parts(self, whole: WholePlan) -> Iterator[tuple[object, ...]]:
        """Yield what the question on the plan is about."""
        if whole.key is not None:
            yield "key", whole.key.node
        for each in (it for it in whole.plan.steps if it.step.risk is not Risk.DESTRUCTIVE):
            yield from (("restart", name) for name in each.step.stops)
            if each.finding not in self._deferred:
                yield each.finding, each.step.title, each.step.risk
        for restart in (each for each in whole.restarts if each.command):
            yield from (("restart", restart.node), *((restart.node, cost) for cost in restart.costs))

    def _accepts_loss(self, planned: PlannedStep) -> bool:
        step = planned.step
        key = planned.finding, step.confirm, step.changes
        if key not in self._losses:
            self._losses[key] = step.confirm in self._names or self._dialogue.agrees_to_loss(step.title, step.confirm)
            if not self._losses[key]:
                self._dialogue.warn(f"{planned.id} is destructive. To confirm it, use {confirmation(step.confirm)}")
        return self._losses[key]
