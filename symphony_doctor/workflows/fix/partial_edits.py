"""Edits of one node's configuration take effect with one restart, so they are applied together or not at all."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.action import Action
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import DeclinedStep, Outcome, Plan, PlannedStep, Verdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import Edit
from symphony_doctor.repairs.executor import Executor
from symphony_doctor.repairs.history import history
from symphony_doctor.repairs.plan import first_remedy

_MISSING: Final = frozenset({Verdict.REFUSED, Verdict.FAILED, Verdict.LEFT_OUT})


def _edits_configuration(action_name: str, actions: Mapping[str, Action]) -> bool:
    return action_name in actions and actions[action_name].edits_configuration


def edited_node(planned: PlannedStep, actions: Mapping[str, Action]) -> str | None:
    """Return the node whose next start a step prepares; ``None`` for other steps."""
    step = planned.step
    return step["node"] if _edits_configuration(step.action, actions) and step.waits else None


def with_one_rebuild_each(plan: Plan, actions: Mapping[str, Action]) -> tuple[Plan, frozenset[str]]:
    """Keep one rebuild of a node, and no edit of its files. Also return the findings that the rebuilds cover.

    The next diagnosis shows whether an edit is still needed.
    """
    rebuilds: dict[str, PlannedStep] = {}
    for planned in plan.steps:
        if planned.step.rebuilds:
            rebuilds.setdefault(planned.step.rebuilds, planned)

    def is_covered(planned: PlannedStep) -> bool:
        node = planned.step.rebuilds or edited_node(planned, actions) or ""
        return rebuilds.get(node, planned) is not planned

    covered = frozenset(planned.finding for planned in plan.steps if is_covered(planned))
    steps = [planned for planned in plan.steps if not is_covered(planned) and planned.cause not in covered]
    # other repairs can need all nodes
    steps.sort(key=lambda planned: not (planned.step.rebuilds and planned.cause is None))
    numbered = (replace(planned, id=f"{plan.id}-{number}") for number, planned in enumerate(steps, 1))
    return replace(plan, steps=tuple(numbered if rebuilds else steps)), covered


def without_partial_edits(plan: Plan, report: Report, actions: Mapping[str, Action]) -> Plan:
    """Decline the edits of a node that has an error for which the doctor cannot make the edit."""
    refused = {declined.finding for declined in plan.declined if _edits_configuration(declined.action, actions)}
    reasons: dict[str, str] = {}
    for found in report.roots:
        remedy = first_remedy(found)
        if remedy is None or found.severity < Severity.ERROR:
            continue
        for step in remedy.procedure:
            if isinstance(step, Edit) and step.node and (found.id in refused or _is_manual(step)):
                reasons[step.node] = f"it works only together with the repair of {found.code}"
    return without_edits(plan, reasons, actions)


def _is_manual(edit: Edit) -> bool:
    """Tell whether an edit names only a file, or a line that is wrong."""
    return edit.change is None or (bool(edit.change.line) and not edit.change.operation)


def without_edits(plan: Plan, reasons: Mapping[str, str], actions: Mapping[str, Action]) -> Plan:
    """Decline each finding that needs an edit of certain nodes. ``reasons`` has the reason for each of these nodes."""
    declined: dict[str, DeclinedStep] = {}
    for planned in plan.steps:
        if reason := reasons.get(edited_node(planned, actions) or ""):
            declined[planned.finding] = DeclinedStep(planned.finding, planned.code, planned.problem, "", reason)
    steps = tuple(planned for planned in plan.steps if declined.keys().isdisjoint((planned.finding, planned.cause)))
    return replace(plan, steps=steps, declined=(*plan.declined, *declined.values()))


def partial_edits(outcomes: Sequence[Outcome], actions: Mapping[str, Action]) -> list[Outcome]:
    """Return the edits that were made on a node, or for a finding, of which another edit was not made."""
    edits = [outcome for outcome in outcomes if edited_node(outcome.planned, actions) and outcome.planned.cause is None]
    missing = [outcome.planned for outcome in edits if outcome.verdict in _MISSING]
    nodes = {edited_node(planned, actions) for planned in missing}
    findings = {planned.finding for planned in missing}
    return [
        outcome
        for outcome in edits
        if outcome.verdict.is_made
        and (edited_node(outcome.planned, actions) in nodes or outcome.planned.finding in findings)
    ]


async def roll_back_partial_edits(executor: Executor, outcomes: Iterable[Outcome]) -> tuple[Outcome, ...]:
    """Undo the edits whose companions failed, the last one first. Return all outcomes as they are then."""
    results = {outcome.planned.id: outcome for outcome in outcomes}
    partial = partial_edits(list(results.values()), executor.actions)
    if not partial:
        return tuple(results.values())
    wanted = {outcome.planned.id for outcome in partial}
    made = (past for past in history(executor.session.journal.entries()) if past.last.step in wanted)
    for past in sorted(made, key=lambda past: past.position, reverse=True):
        if past.before is None:
            continue
        (undone,) = await executor.undo([(past.last, past.before)])
        verdict = Verdict.FAILED if undone.has_failed else Verdict.ROLLED_BACK
        words = f"it works only together with a step that was not applied; {undone.words}"
        results[undone.step] = Outcome(results[undone.step].planned, verdict, words)
        executor.tell_outcome(results[undone.step])
    await executor.session.diagnose()
    return tuple(results.values())
