"""Edits of one node's configuration take effect with one restart, so they are applied together or not at all."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.repairs.plan import first_remedy, refuse_step
from symphony_doctor.model.action import Action
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import PlannedStep, RefusedStep, RepairPlan, StepOutcome, StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Edit

_NOT_APPLIED: Final = frozenset({StepVerdict.REFUSED, StepVerdict.FAILED, StepVerdict.LEFT_OUT})


def _edits_configuration(action_name: str, actions: Mapping[str, Action]) -> bool:
    return action_name in actions and actions[action_name].edits_configuration


def edited_node(planned: PlannedStep, actions: Mapping[str, Action]) -> str | None:
    """Return the node whose configuration a step edits for its next start; ``None`` for other steps."""
    step = planned.step
    return step["node"] if _edits_configuration(step.action, actions) and step.waits else None


def with_one_rebuild_each(plan: RepairPlan, actions: Mapping[str, Action]) -> tuple[RepairPlan, frozenset[str]]:
    """Return a plan that rebuilds each node at most once, and the IDs of the findings that these rebuilds cover.

    A rebuild restores a node from its peers. So only the first one stays: further rebuilds and edits of that node
    are dropped, with the steps for their symptoms. The next diagnosis shows whether an edit is still needed.
    """
    rebuild_by_node = _first_rebuild_by_node(plan)
    if not rebuild_by_node:
        return plan, frozenset()

    covered_ids = set()
    kept_steps = []
    for planned in plan.steps:
        node = planned.step.rebuilds or edited_node(planned, actions)
        if node in rebuild_by_node and rebuild_by_node[node] is not planned:
            covered_ids.add(planned.finding)
        else:
            kept_steps.append(planned)
    steps = [planned for planned in kept_steps if planned.cause not in covered_ids]
    steps.sort(key=_rebuilds_first)
    return replace(plan, steps=tuple(steps)), frozenset(covered_ids)


def _rebuilds_first(planned: PlannedStep) -> int:
    """Return a sort key that puts the rebuilds for root causes first, because other repairs can need all nodes."""
    return 0 if planned.step.rebuilds and planned.cause is None else 1


def _first_rebuild_by_node(plan: RepairPlan) -> dict[str, PlannedStep]:
    rebuild_by_node: dict[str, PlannedStep] = {}
    for planned in plan.steps:
        if planned.step.rebuilds:
            rebuild_by_node.setdefault(planned.step.rebuilds, planned)
    return rebuild_by_node


def without_partial_edits(plan: RepairPlan, report: Report, actions: Mapping[str, Action]) -> RepairPlan:
    """Refuse all configuration edits of a node if one of its errors needs an edit that is refused or manual.

    The edits of a node take effect with one restart, so they are applied together or not at all.
    """
    refused_ids = {
        refused_steps.finding
        for refused_steps in plan.refused_steps
        if _edits_configuration(refused_steps.action, actions)
    }
    reason_by_node: dict[str, str] = {}
    for reported in report.roots:
        for node in _nodes_with_blocked_edit(reported, is_refused=reported.id in refused_ids):
            reason_by_node[node] = f"it works only together with the repair of {reported.code}"
    return without_edits(plan, reason_by_node, actions)


def _nodes_with_blocked_edit(reported: ReportedFinding, *, is_refused: bool) -> list[str]:
    """Return the nodes on which an error needs a configuration edit that the doctor will not make.

    That is every edit of its first remedy if the repair ``is_refused``, and otherwise those that a person must make.
    A finding that is less severe than an error blocks no node.
    """
    remedy = first_remedy(reported)
    if remedy is None or reported.severity < Severity.ERROR:
        return []
    edits = [step for step in remedy.procedure if isinstance(step, Edit)]
    return [edit.node for edit in edits if edit.node and (is_refused or _is_manual(edit))]


def _is_manual(edit: Edit) -> bool:
    """Tell whether an edit needs a person, because it names only a file or a wrong line, and not the change."""
    if edit.change is None:
        return True
    return bool(edit.change.line) and not edit.change.operation


def without_edits(plan: RepairPlan, reasons: Mapping[str, str], actions: Mapping[str, Action]) -> RepairPlan:
    """Refuse each finding that needs an edit of a node in ``reasons``, and drop the steps for its symptoms too.

    ``reasons`` has the reason for the refusal, by node name.
    """
    refused_steps: dict[str, RefusedStep] = {}
    for planned in plan.steps:
        node = edited_node(planned, actions) or ""
        if reason := reasons.get(node):
            refused_steps[planned.finding] = refuse_step(planned, reason)
    steps = [
        planned for planned in plan.steps if planned.finding not in refused_steps and planned.cause not in refused_steps
    ]
    return replace(plan, steps=tuple(steps), refused_steps=(*plan.refused_steps, *refused_steps.values()))


def partial_edits(outcomes: Sequence[StepOutcome], actions: Mapping[str, Action]) -> list[StepOutcome]:
    """Return the edits that were made although another edit of the same node or finding was not.

    Such edits work only together, so the caller undoes them. Only the edits for root causes count.
    """
    edits = [outcome for outcome in outcomes if _is_edit_for_root_cause(outcome.planned, actions)]
    not_applied = [edit.planned for edit in edits if edit.verdict in _NOT_APPLIED]
    made_edits = (edit for edit in edits if edit.verdict.is_made)
    return [edit for edit in made_edits if _shares_node_or_finding(edit.planned, not_applied, actions)]


def _is_edit_for_root_cause(planned: PlannedStep, actions: Mapping[str, Action]) -> bool:
    """Tell whether a step edits a node's configuration, for a finding that is not the symptom of another one."""
    return bool(edited_node(planned, actions)) and planned.cause is None


def _shares_node_or_finding(edit: PlannedStep, others: Sequence[PlannedStep], actions: Mapping[str, Action]) -> bool:
    """Tell whether one of the ``others`` edits the same node as ``edit``, or repairs the same finding."""
    node = edited_node(edit, actions)
    return any(edited_node(other, actions) == node or other.finding == edit.finding for other in others)
