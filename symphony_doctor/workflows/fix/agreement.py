"""The confirmation of a repair, which also holds for the same steps in its later plans."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.session.dialogue import Dialogue
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.finding import Risk
from symphony_doctor.model.plan import PlannedRestart, PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.words import join_names
from symphony_doctor.workflows.fix.planner import WholePlan

_ANY_KEY: Final = ("key",)


class Agreement:
    """The user's answers to the plans of one repair, so that later rounds ask only about new things."""

    def __init__(self, dialogue: Dialogue, confirmed_names: Collection[str]) -> None:
        """Begin without answers. The ``confirmed_names`` from the options confirm destructive steps in advance."""
        self._dialogue = dialogue
        self._confirmed_names = confirmed_names
        self._agreed_parts: set[tuple[object, ...]] = set()
        """identifiers of the confirmed steps, restarts, pauses and signing keys, such as ``("restart", node)``"""
        self._deferred_ids: set[str] = set()
        """the findings whose repair was confirmed in advance, because only a later plan has its steps"""
        self._answers_on_losses: dict[tuple[str, str, tuple[str, ...]], bool] = {}
        """the answer to each destructive step, by its finding ID, the name to type, and the lines of its changes"""

    def confirm(self, whole_plan: WholePlan) -> WholePlan:
        """Return the confirmed part of a plan. Ask once if it has anything new, and once for each destructive step.

        A destructive step depends on its separate answer, even if the plan is declined. The signing key for the system
        account (``key``) is dropped if nothing that is confirmed needs it.
        """
        is_agreed = self._agrees_to_plan(whole_plan)
        if not is_agreed:
            # a no also declines the restarts, and the findings that were to be planned later
            whole_plan = replace(whole_plan, restarts=(), deferred=(), foreseen=(), foresees_key=False)

        steps = self._confirmed_steps(whole_plan, is_agreed=is_agreed)

        # ``waiting`` has the ids of the steps that need the login to the system account; keep the confirmed ones
        waiting = whole_plan.waiting & {planned.id for planned in steps}
        restarts = tuple(restart for restart in whole_plan.restarts if self._accepts_restart(restart))
        plan = replace(whole_plan.plan, steps=tuple(steps))
        confirmed = replace(whole_plan, plan=plan, restarts=restarts, waiting=waiting)
        return confirmed if confirmed.needs_key else replace(confirmed, key=None)

    def _confirmed_steps(self, whole_plan: WholePlan, *, is_agreed: bool) -> list[PlannedStep]:
        """Return the steps that the user accepts. ``is_agreed`` is the answer to the plan as a whole.

        A destructive step gets its own question, even if the plan was declined. The exception is a step that waits for
        the signing key of the system account, because that key was declined with the plan.
        """
        steps = []
        for planned in whole_plan.plan.steps:
            if not is_agreed and planned.id in whole_plan.waiting:
                continue
            is_confirmed = self._accepts_loss(planned) if planned.step.risk is Risk.DESTRUCTIVE else is_agreed
            if is_confirmed:
                steps.append(planned)
        return steps

    def covers(self, whole_plan: WholePlan) -> bool:
        """Tell whether the answers so far leave nothing to ask about a plan."""
        destructive = [planned for planned in whole_plan.plan.steps if planned.step.risk is Risk.DESTRUCTIVE]
        losses = {_loss_identifier(planned) for planned in destructive}
        losses.update(_restart_loss_identifier(restart) for restart in whole_plan.restarts if restart.losses)
        return self._agreed_parts.issuperset(self._parts(whole_plan)) and losses <= self._answers_on_losses.keys()

    def withdraw_refused(self, outcomes: Iterable[StepOutcome]) -> None:
        """Forget the confirmation of each refused step, because the cluster may have changed since its plan.

        The step that replaces it can have the same title, and overwrite a change that the user has not seen.
        """
        for outcome in outcomes:
            if outcome.verdict is StepVerdict.REFUSED:
                self._agreed_parts.discard(_step_identifier(outcome.planned))
                self._deferred_ids.discard(outcome.planned.finding)
                self._answers_on_losses.pop(_loss_identifier(outcome.planned), None)

    def _agrees_to_plan(self, whole_plan: WholePlan) -> bool:
        """Ask whether to apply a plan, unless all its parts are confirmed already. Remember a yes for later plans.

        The parts are its steps other than destructive ones, its restarts with their pauses, and its signing key.
        """
        new_parts = set(self._parts(whole_plan)) - self._agreed_parts
        if new_parts and not self._dialogue.agrees():
            return False
        self._agreed_parts.update(new_parts)
        # These findings get their steps in a later plan. The yes covers such steps in advance, and the restarts of
        # their nodes.
        for reported in (*whole_plan.deferred, *whole_plan.foreseen):
            self._deferred_ids.add(reported.id)
            self._agreed_parts.update(("restart", name) for name in reported.finding.nodes)
        return True

    def _parts(self, whole_plan: WholePlan) -> Iterator[tuple[object, ...]]:
        """Yield an identifier for each thing that the user accepts by saying yes to a plan.

        `fix` plans in several rounds, and asks again only if a later plan has an identifier that is new. There is
        one for the signing key of the system account, for each step, for each restart, and for each cost of a
        restart, such as a pause.
        """
        yield from self._access_parts(whole_plan)
        for planned in whole_plan.plan.steps:
            if planned.step.risk is Risk.DESTRUCTIVE:
                continue  # it has a separate question
            for name in planned.step.stops:
                yield "restart", name
            # an earlier yes has confirmed the steps for these findings in advance
            if planned.finding not in self._deferred_ids:
                yield _step_identifier(planned)
        for restart in whole_plan.restarts:
            if restart.command:
                yield "restart", restart.node
                for cost in (*restart.costs, *restart.consequences):
                    yield restart.node, cost

    def _access_parts(self, whole_plan: WholePlan) -> Iterator[tuple[object, ...]]:
        """Yield the parts for the signing key, and for the repairs that only a later plan will have."""
        key = whole_plan.key
        if whole_plan.foresees_key:
            yield _ANY_KEY
        # a key that pauses all writes costs more than the foreseen one
        if key is not None and (key.pauses or _ANY_KEY not in self._agreed_parts):
            yield "key", key.node
        for reported in (*whole_plan.deferred, *whole_plan.foreseen):
            yield "later", reported.id

    def _accepts_loss(self, planned: PlannedStep) -> bool:
        return self._confirms(_loss_identifier(planned), planned.step.lines, f'The step "{planned.step.title}"')

    def _accepts_restart(self, restart: PlannedRestart) -> bool:
        if not restart.losses:
            return True
        label = f"The restart of {restart.node}"
        loss = f"{label} loses {join_names(restart.losses)}"
        return self._confirms(_restart_loss_identifier(restart), (loss,), label)

    def _confirms(self, key: tuple[str, str, tuple[str, ...]], lines: tuple[str, ...], label: str) -> bool:
        """Tell whether the user confirms a loss, by an option or by typing a name. Each loss is asked about only once.

        ``key`` identifies the loss, and has the name to type in the middle. ``lines`` describe the loss, and
        ``label`` names its step in the warning after a no.
        """
        _, name, _ = key
        if key not in self._answers_on_losses:
            is_accepted = name in self._confirmed_names or self._dialogue.agrees_to_loss(lines[0], name, *lines[1:])
            self._answers_on_losses[key] = is_accepted
            if not is_accepted:
                self._dialogue.warn(f"{label} is destructive. To confirm it, use {confirmation(name)}")
        return self._answers_on_losses[key]


def _step_identifier(planned: PlannedStep) -> tuple[str, tuple[str, ...], Risk]:
    return planned.finding, planned.step.lines, planned.step.risk


def _loss_identifier(planned: PlannedStep) -> tuple[str, str, tuple[str, ...]]:
    return planned.finding, planned.step.confirm, planned.step.changes


def _restart_loss_identifier(restart: PlannedRestart) -> tuple[str, str, tuple[str, ...]]:
    return "", restart.node, restart.losses
