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
    """The confirmed parts of a repair. ``confirmed_names`` confirm destructive steps without a question."""

    def __init__(self, dialogue: Dialogue, confirmed_names: Collection[str]) -> None:
        self._dialogue = dialogue
        self._confirmed_names = confirmed_names
        self._agreed_parts: set[tuple[object, ...]] = set()
        self._deferred_ids: set[str] = set()
        self._answers_on_losses: dict[tuple[str, str, tuple[str, ...]], bool] = {}

    def confirm(self, whole_plan: WholePlan) -> WholePlan:
        """Return the confirmed part of a plan. Ask once if it has anything new, and once for each destructive step."""
        is_agreed = self._agrees_to_plan(whole_plan)
        if not is_agreed:
            whole_plan = replace(whole_plan, restarts=(), deferred=())

        steps = []
        for planned in whole_plan.plan.steps:
            # a waiting step needs the key for the system account, which was declined with the plan
            if not is_agreed and planned.id in whole_plan.waiting:
                continue
            is_confirmed = self._accepts_loss(planned) if planned.step.risk is Risk.DESTRUCTIVE else is_agreed
            if is_confirmed:
                steps.append(planned)

        waiting = whole_plan.waiting & {planned.id for planned in steps}
        confirmed = replace(whole_plan, plan=replace(whole_plan.plan, steps=tuple(steps)), waiting=waiting)
        return confirmed if confirmed.needs_key else replace(confirmed, key=None)

    def _agrees_to_plan(self, whole_plan: WholePlan) -> bool:
        """Ask whether to apply a plan, unless all its parts are confirmed already. Remember a yes for later plans."""
        new_parts = set(self._parts(whole_plan)) - self._agreed_parts
        if new_parts and not self._dialogue.agrees():
            return False
        self._agreed_parts.update(new_parts)
        # the yes also covers the repairs that a later plan has for the deferred findings
        for reported in whole_plan.deferred:
            self._deferred_ids.add(reported.id)
            self._agreed_parts.update(("restart", name) for name in reported.finding.nodes)
        return True

    def _parts(self, whole_plan: WholePlan) -> Iterator[tuple[object, ...]]:
        """Yield an identifier for each thing that a yes to a plan covers: its key, steps, restarts and their costs."""
        if whole_plan.key is not None:
            yield "key", whole_plan.key.node
        for planned in whole_plan.plan.steps:
            if planned.step.risk is Risk.DESTRUCTIVE:
                continue  # it has a separate question
            for name in planned.step.stops:
                yield "restart", name
            if planned.finding not in self._deferred_ids:
                yield planned.finding, planned.step.title, planned.step.risk
        for restart in whole_plan.restarts:
            if restart.command:
                yield "restart", restart.node
                for cost in restart.costs:
                    yield restart.node, cost

    def _accepts_loss(self, planned: PlannedStep) -> bool:
        """Tell whether the user confirms a destructive step, by an option or when asked. Each is asked about once."""
        step = planned.step
        key = (planned.finding, step.confirm, step.changes)
        if key in self._answers_on_losses:
            return self._answers_on_losses[key]
        is_accepted = step.confirm in self._confirmed_names
        if not is_accepted:
            is_accepted = self._dialogue.agrees_to_loss(step.title, step.confirm)
        self._answers_on_losses[key] = is_accepted
        if not is_accepted:
            self._dialogue.warn(f"{planned.id} is destructive. To confirm it, use {confirmation(step.confirm)}")
        return is_accepted
