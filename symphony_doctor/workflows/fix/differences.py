"""Derives the files of a rebuild while it is planned, so that the plan shows their difference or the refusal."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from symphony_doctor.derivation.rebuilding import DerivedFile, derive_files
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.plan import PlannedStep
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.repairs.actions.procedure import steps_in
from symphony_doctor.repairs.plan import decline_step
from symphony_doctor.workflows.fix.planner import WholePlan

_MAX_LINES: Final = 40


async def with_differences(whole_plan: WholePlan, shells: Mapping[str, NodeShell]) -> WholePlan:
    """Return the plan with a diff of each configuration file that a step rebuilds from those of other nodes.

    A step whose files cannot be derived is declined. ``shells`` read the files, by node name.
    """
    steps = []
    declined = list(whole_plan.plan.declined)
    for planned in whole_plan.plan.steps:
        try:
            difference = await _difference(planned, shells)
            steps.append(replace(planned, difference=difference))
        except (RepairRefused, NodeFailed) as error:
            declined.append(decline_step(planned, str(error)))
    return replace(whole_plan, plan=replace(whole_plan.plan, steps=tuple(steps), declined=tuple(declined)))


async def _difference(planned: PlannedStep, shells: Mapping[str, NodeShell]) -> tuple[str, ...]:
    """Derive the configuration files of a step without writing them. Return the lines that show how they change."""

    def shell_of(name: str) -> NodeShell:
        if name not in shells:
            raise RepairRefused(f"the files of {name} cannot be read from here. Use --ssh or --node")
        return shells[name]

    lines: list[str] = []
    for step in steps_in(planned.step):
        if isinstance(step, DeriveConfiguration):
            async with shell_of(step.node or "").mounted():
                for file in await derive_files(step, shell_of):
                    lines += _describe_file(file)
    return tuple(lines)


def _describe_file(file: DerivedFile) -> Iterator[str]:
    """Yield the path of a derived file, and the first lines of its difference."""
    yield f"{file.path}:"
    if not file.difference:
        yield "  only its syntax or encoding changes"
    for line in file.difference[:_MAX_LINES]:
        yield f"  {line}"
    if len(file.difference) > _MAX_LINES:
        yield f"  and {len(file.difference) - _MAX_LINES} more"
