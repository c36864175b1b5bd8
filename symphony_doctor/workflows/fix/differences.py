"""Dry runs of the procedures of a plan, so that the plan shows the differences in their files, or their refusals."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.derivation.rebuilding import DerivedFile, derive_files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.repairs.actions.procedure import steps_in
from symphony_doctor.changes.repairs.dry_run import DryRun
from symphony_doctor.changes.repairs.plan import refuse_step
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.plan import PlannedStep, RefusedStep
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.workflows.fix.planner import WholePlan

_MAX_LINES: Final = 40


async def with_differences(whole_plan: WholePlan, cluster: Cluster, shells: Mapping[str, NodeShell]) -> WholePlan:
    """Return the plan with a diff of each configuration file that a step rebuilds from those of other nodes.

    Each step gets a dry run. A step that cannot finish is refused, and the steps for its symptoms are dropped.
    ``shells`` read the files, by node name.

    The plan may add a signing key to the system account, which takes effect only when one of its steps starts a
    node. If that step is refused, the key is dropped from the plan, and so are the repairs that wait for the key.
    """
    dry_run = DryRun(cluster, shells)
    is_key_step_refused = False
    steps = []
    refusals: list[RefusedStep] = []
    for planned in whole_plan.plan.steps:
        is_cause_refused = any(refusal.finding == planned.cause for refusal in refusals)
        if is_cause_refused:
            continue
        try:
            steps.append(await _after_dry_run(planned, dry_run, shells))
        except (RepairRefused, DoctorError) as error:
            refusals.append(refuse_step(planned, str(error)))
            if _loads_system_key(planned, whole_plan):
                is_key_step_refused = True
    plan = replace(whole_plan.plan, steps=tuple(steps), refused_steps=(*whole_plan.plan.refused_steps, *refusals))
    checked_plan = replace(whole_plan, plan=plan)
    return _without_system_key(checked_plan) if is_key_step_refused else checked_plan


async def _after_dry_run(planned: PlannedStep, dry_run: DryRun, shells: Mapping[str, NodeShell]) -> PlannedStep:
    """Return a step with the diff of its files. Raises ``RepairRefused`` or ``DoctorError`` if it cannot finish.

    A node that the dry run cannot read is no reason to refuse, because the step examines it when it is executed.
    """
    difference = await _difference(planned, shells)
    with suppress(NodeFailed):
        await dry_run.procedure(planned.step)
    return replace(planned, difference=difference)


def _without_system_key(whole_plan: WholePlan) -> WholePlan:
    """Return a plan without its new signing key for the system account, and without the repairs that wait for it."""
    steps = tuple(planned for planned in whole_plan.plan.steps if planned.id not in whole_plan.waiting)
    plan = replace(whole_plan.plan, steps=steps)
    return replace(whole_plan, plan=plan, key=None, waiting=frozenset(), deferred=())


def _loads_system_key(planned: PlannedStep, whole_plan: WholePlan) -> bool:
    """Tell whether the plan relies on this step's start of a node to load a new signing key of the system account.

    It does not if it has an extra restart just for that key.
    """
    key = whole_plan.key
    return key is not None and not key.is_extra and key.node in planned.step.stops


async def _difference(planned: PlannedStep, shells: Mapping[str, NodeShell]) -> tuple[str, ...]:
    """Derive the configuration files of a step without writing them. Return the lines that show how they change."""

    def shell_of(name: str) -> NodeShell:
        if name not in shells:
            raise RepairRefused(f"the files of {name} cannot be read from here. Use {node_options()}")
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
