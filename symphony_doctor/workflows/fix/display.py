"""The output of a repair: its plans, and the commands that it leaves to the user."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from symphony_doctor.engine.gating import Gating
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Command
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.safety.gate import Ground
from symphony_doctor.sources.request import Request
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.steps.render import Renderer
from symphony_doctor.workflows.diagnose import surroundings_of


def command_printer(cluster: Cluster, request: Request) -> Callable[[Iterable[AnyStep | Command | str]], list[Command]]:
    """Return a function that prints the steps which a repair leaves to a person, behind the gate."""
    gating = Gating(cluster)
    renderer = Renderer(cluster, surroundings_of(request, cluster))

    def commands(left: Iterable[AnyStep | Command | str]) -> list[Command]:
        # the repair has just written the configuration
        steps = gating.steps(_in_turn(typed(left)), {Ground.CONFIGURATION})
        refusals = (each.refusal for each in steps if isinstance(each, OkToStop) and each.refusal)
        return [*renderer.commands(steps), *(Command((), comment=each) for each in refusals)]

    return commands


def _in_turn(steps: Sequence[AnyStep]) -> Iterator[AnyStep]:
    for at, step in enumerate(steps):
        if at and step.operation is not None and steps[at - 1].operation is not None:
            yield Wait()
        yield step
