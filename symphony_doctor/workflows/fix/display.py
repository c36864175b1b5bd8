"""The output of a repair: its plans, and the commands that it leaves to the user."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from symphony_doctor.changes.session import ChangeSession
from symphony_doctor.engine.gating import Gating
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.plan import DeclinedStep, PlannedStep
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.reports.plan import (
    access_text,
    plan_text,
    restarts_text,
)
from symphony_doctor.safety.gate import Ground
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.steps.render import Renderer
from symphony_doctor.workflows.diagnose import surroundings_of
from symphony_doctor.workflows.fix.planner import WholePlan


class PlanDisplay:
    """Shows the plans of one repair."""

    def __init__(self, session: ChangeSession) -> None:
        self._session = session
        self._earlier_texts: set[str] = set()
        """the texts of the plans of earlier rounds, so that one without work is not shown twice"""
        self._earlier_steps: list[PlannedStep] = []
        """the steps of those plans"""
        self._earlier_refusals: set[DeclinedStep] = set()

    def show(self, whole_plan: WholePlan, *, is_after_changes: bool) -> None:
        """Show a plan. One without work is shown at most once, and after changes only for a new refusal."""
        session = self._session
        includes_restarts = session.options.restart or whole_plan.controls_nodes
        width = session.dialogue.width
        text = plan_text(
            whole_plan.plan,
            render=command_printer(session.cluster, session.request),
            restarts=includes_restarts,
            before=access_text(whole_plan.key.lines, whole_plan.deferred, width) if whole_plan.key else "",
            after=restarts_text(whole_plan.restarts, width) if includes_restarts else "",
            earlier=self._earlier_steps,
            width=width,
        )
        is_informative = not self._earlier_refusals.issuperset(whole_plan.plan.declined) or not is_after_changes
        is_news = is_informative and text not in self._earlier_texts
        if whole_plan.has_work or is_news:
            session.dialogue.tell(text)
        self._earlier_texts.add(text)
        self._earlier_refusals.update(whole_plan.plan.declined)
        self._earlier_steps += whole_plan.plan.steps


def command_printer(cluster: Cluster, request: Request) -> Callable[[Iterable[AnyStep | Command | str]], list[Command]]:
    """Return a function that turns the steps which a repair leaves to the user into commands."""
    gating = Gating(cluster)
    renderer = Renderer(cluster, surroundings_of(request, cluster))

    def render(manual_steps: Iterable[AnyStep | Command | str]) -> list[Command]:
        """Return the commands, with the gate's checks before the stops and its refusals as comments at the end."""
        # the repair has just written the configuration, so objections to the old one do not count
        steps = gating.steps(_with_waits(typed(manual_steps)), {Ground.CONFIGURATION})
        commands = list(renderer.commands(steps))
        refusals = [step.refusal for step in steps if isinstance(step, OkToStop) and step.refusal]
        return commands + [Command((), comment=refusal) for refusal in refusals]

    return render


def _with_waits(steps: Sequence[AnyStep]) -> Iterator[AnyStep]:
    """Yield the steps, with a wait for a healthy cluster between two consecutive operations on nodes."""
    follows_operation = False
    for step in steps:
        is_operation = step.operation is not None
        if is_operation and follows_operation:
            yield Wait()
        yield step
        follows_operation = is_operation
