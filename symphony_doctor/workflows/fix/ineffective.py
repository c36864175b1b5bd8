"""Finds the remedies that a call of `fix` has applied without effect, so that no later report offers them again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from symphony_doctor.changes.repairs.plan import first_remedy, proposals
from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.workflows.fix.progress import Round
from symphony_doctor.workflows.fix.restarts import restarts_for


def ineffective_remedies(rounds: Sequence[Round], final: Report) -> Iterator[tuple[ReportedFinding, Remedy]]:
    """Yield each root finding of the ``final`` report with a remedy that `fix` has applied to it without effect.

    A round is one diagnosis with its repairs. The rounds are searched from the last one backwards. The search ends
    at a round that has repaired a finding by starting or restarting nodes, because a remedy that failed before that
    can work at a second attempt. A finding counts only if it still concerns the same nodes.
    """
    remaining_ids = {reported.id for reported in final.findings}
    for round_ in reversed(rounds):
        earlier_by_id = {reported.id: reported for reported in round_.report.roots}
        if _has_repaired_by_starting_nodes(earlier_by_id, remaining_ids):
            return
        for reported in final.roots:
            earlier = earlier_by_id.get(reported.id)
            if earlier is not None and reported.finding.nodes == earlier.finding.nodes:
                for remedy in _remedies_tried_in_vain(earlier, reported, round_):
                    yield reported, remedy


def _has_repaired_by_starting_nodes(earlier_by_id: dict[str, ReportedFinding], remaining_ids: set[str]) -> bool:
    """Tell whether an earlier finding that has since disappeared had a remedy that starts or restarts nodes."""
    repaired_ids = earlier_by_id.keys() - remaining_ids
    return any(_controls_nodes(earlier_by_id[finding_id]) for finding_id in repaired_ids)


def _controls_nodes(reported: ReportedFinding) -> bool:
    remedy = first_remedy(reported)
    return remedy is not None and any(step.operation for step in remedy.procedure)


def _remedies_tried_in_vain(before: ReportedFinding, after: ReportedFinding, round_: Round) -> Iterator[Remedy]:
    """Yield the remedies that a round has applied to a finding, and that the finding still recommends ``after`` it.

    That is either a restart of the same nodes, or an action whose steps have all run without repairing the finding.
    """
    if _has_restarted_in_vain(before, after, round_):
        if restart_remedy := first_remedy(after):
            yield restart_remedy
    else:
        yield from _remedies_of_vain_actions(before, after, round_)


def _remedies_of_vain_actions(before: ReportedFinding, after: ReportedFinding, round_: Round) -> Iterator[Remedy]:
    """Yield the remedies whose action a round has run to its end without repairing a finding.

    The finding must propose the same remedy both ``before`` and ``after`` the round.
    """
    applied_actions = _actions_without_effect(after, round_)
    if not applied_actions:
        return
    proposed_before = [_identity(remedy) for remedy in proposals(before)]
    for remedy in proposals(after):
        was_applied = (remedy.action or PROCEDURE) in applied_actions and _identity(remedy) in proposed_before
        # a remedy without steps could not be repeated by hand
        if was_applied and remedy.procedure:
            yield remedy


def _has_restarted_in_vain(before: ReportedFinding, after: ReportedFinding, round_: Round) -> bool:
    """Tell whether a round has made the restarts that a finding recommended, and it recommends the same ones again."""
    restarts = restarts_for(after)
    return bool(restarts) and restarts == restarts_for(before) and round_.restarted.issuperset(restarts)


def _actions_without_effect(reported: ReportedFinding, round_: Round) -> set[str]:
    """Return the actions of a round's steps for a finding, if all these steps ran to their end without repairing it.

    Otherwise return none: a step that was refused, or that failed halfway, has not shown that its remedy is useless.
    """
    outcomes = [outcome for outcome in round_.outcomes if outcome.planned.finding == reported.id]
    if {outcome.verdict for outcome in outcomes} != {StepVerdict.NOT_FIXED}:
        return set()
    return {outcome.planned.step.action for outcome in outcomes}


def _identity(remedy: Remedy) -> tuple[object, ...]:
    return remedy.title, remedy.action, remedy.parameters
