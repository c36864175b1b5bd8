"""Finds the remedies that a call of `fix` has applied without effect, so that no later report offers them again."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.repairs.plan import first_remedy, proposals
from symphony_doctor.workflows.fix.progress import Round
from symphony_doctor.workflows.fix.restarts import restarts_for


def ineffective_remedies(rounds: Sequence[Round], final: Report) -> Iterator[tuple[ReportedFinding, Remedy]]:
    """Yield each root finding that still recommends what a round has done for it, with that remedy.

    Only the rounds after the last successful start or restart count, because a second attempt can succeed after that.
    """
    remaining_ids = {reported.id for reported in final.findings}
    for round_ in reversed(rounds):
        earlier = {reported.id: reported for reported in round_.report.roots}
        if any(_controls_nodes(earlier[gone]) for gone in earlier.keys() - remaining_ids):
            return
        for reported in final.roots:
            if reported.id in earlier and reported.finding.nodes == earlier[reported.id].finding.nodes:
                for remedy in _repeated(earlier[reported.id], reported, round_):
                    yield reported, remedy


def _controls_nodes(reported: ReportedFinding) -> bool:
    remedy = first_remedy(reported)
    return remedy is not None and any(step.operation for step in remedy.procedure)


def _repeated(before: ReportedFinding, after: ReportedFinding, round_: Round) -> Iterator[Remedy]:
    restarts = restarts_for(after)
    if restarts and restarts == restarts_for(before) and round_.restarted.issuperset(restarts):
        yield from filter(None, (first_remedy(after),))
        return
    outcomes = [outcome for outcome in round_.outcomes if outcome.planned.finding == after.id]
    # a step that was refused, or that failed halfway, has not shown that its remedy is useless
    if {outcome.verdict for outcome in outcomes} != {Verdict.NOT_FIXED}:
        return
    actions = {outcome.planned.step.action for outcome in outcomes}
    proposed = [_identity(remedy) for remedy in proposals(before)]
    for remedy in proposals(after):
        # a remedy without steps could not be repeated by hand
        if (remedy.action or PROCEDURE) in actions and _identity(remedy) in proposed and remedy.procedure:
            yield remedy


def _identity(remedy: Remedy) -> tuple[object, ...]:
    return remedy.title, remedy.action, remedy.parameters
