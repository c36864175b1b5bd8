"""Finds the remedies that a call of `fix` has applied without effect, so that no later report offers them again."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.model.action import PROCEDURE
from symphony_doctor.model.finding import Remedy
from symphony_doctor.model.plan import Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.repairs.plan import first_remedy, proposals
from symphony_doctor.workflows.fix.progress import Progress
from symphony_doctor.workflows.fix.restarts import restarts_for


def ineffective_remedies(before: Report, after: Report, progress: Progress) -> Iterator[tuple[ReportedFinding, Remedy]]:
    """Yield each root finding that still recommends what the repair has done for it, with that remedy.

    Yield none if the repair has removed another finding by a start or a restart: a second attempt can then succeed.
    """
    remaining_ids = {reported.id for reported in after.findings}
    for reported in before.roots:
        remedy = first_remedy(reported)
        if reported.id not in remaining_ids and remedy and any(step.operation for step in remedy.procedure):
            return
    earlier = {reported.id: reported for reported in before.roots}
    for reported in after.roots:
        if reported.id in earlier and reported.finding.nodes == earlier[reported.id].finding.nodes:
            for remedy in _repeated(earlier[reported.id], reported, progress):
                yield reported, remedy


def _repeated(before: ReportedFinding, after: ReportedFinding, progress: Progress) -> Iterator[Remedy]:
    restarts = restarts_for(after)
    if restarts and restarts == restarts_for(before) and not restarts_for(after, progress.tried):
        yield from filter(None, (first_remedy(after),))
        return
    outcomes = [outcome for outcome in progress.outcomes if outcome.planned.finding == after.id]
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
