"""Asks a person at a terminal about the repairs that are a choice.

That person may not have seen a report with these findings, so a yes to the whole plan is not an informed decision.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from symphony_doctor.changes.repairs.plan import is_choice, proposals
from symphony_doctor.changes.session.session import ChangeSession
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.workflows.fix.planner import WholePlan


def ask_for_decisions(session: ChangeSession, report: Report, whole_plan: WholePlan, answers: dict[str, bool]) -> bool:
    """Ask whether to apply each repair of a plan that is the operator's choice, once for each check.

    Choices that the options or earlier ``answers`` have made are not asked about. The new answers are added to
    ``answers``, by finding ID. Return true if the user has declined any, so that the caller must plan again.
    """
    dialogue = session.dialogue
    if not dialogue.can_ask or session.options.dry_run:
        return False
    choices = _unanswered_choices(session, report, whole_plan, answers)
    for code, findings in by_key((reported.code, reported) for reported in choices).items():
        dialogue.notify(f"{code} needs your decision:")
        dialogue.show(f"  {line.strip()}" for line in dict.fromkeys(_explanation(findings)))
        is_wanted = dialogue.agrees(f"Add the repair of {code} to the plan?")
        answers.update({reported.id: is_wanted for reported in findings})
    return not all(answers[reported.id] for reported in choices)


def _unanswered_choices(
    session: ChangeSession, report: Report, whole_plan: WholePlan, answers: dict[str, bool]
) -> list[ReportedFinding]:
    """Return the findings that a plan repairs, now or in a later round, and that still need the operator's decision.

    The decision has been made if an option chooses the repair, or if ``answers`` has the ID of the finding.
    """
    unanswered_ids = whole_plan.repaired.union(reported.id for reported in whole_plan.foreseen) - answers.keys()
    planned = [reported for reported in report.findings if reported.id in unanswered_ids]
    return [reported for reported in planned if is_choice(reported) and not session.options.chooses(reported)]


def _explanation(findings: Sequence[ReportedFinding]) -> Iterator[str]:
    for reported in findings:
        finding = reported.finding
        yield from filter(None, (finding.title, finding.detail, finding.decision))
        for remedy in proposals(reported):
            if remedy.is_choice:
                yield from (f"{label}: {text}" for label, text in (("Repair", remedy.title), *remedy.parts))
