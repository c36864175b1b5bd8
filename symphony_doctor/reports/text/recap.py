"""The end of a report that is longer than a terminal: the title of each root cause, and the next thing to do."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, foremost, problems_of
from symphony_doctor.reports._summary import access_problems
from symphony_doctor.reports._words import plural
from symphony_doctor.reports.text.page import SEVERITY_STYLES, Page, cut
from symphony_doctor.reports.text.shortening import is_covered

ROWS: Final = 23
"""Rows of a terminal of 24 that stay visible above the prompt."""

_MAX_REMEDY_ROWS: Final = 9
_LABEL: Final = len("CRITICAL  ")


def add_recap(page: Page, report: Report, next_steps: Sequence[NextStep], rows: int) -> None:
    """Add at most so many rows. The root causes that do not fit are counted."""
    problems = [each for each in problems_of(report, verbose=False) if not each.is_note]
    problems.sort(key=lambda each: not each.is_data_at_risk)
    lines = [(each.severity, each.severity.word.upper(), each.headline, each.code) for each in problems]
    lines += [(Severity.ERROR, "ACCESS", text, "") for text in access_problems(report)]
    remedy = _first_remedy(_first_to_repair(problems), next_steps, page.width) if problems else Page(page.width)
    room = max(2, rows - remedy.rows() - 2)
    shown = lines if len(lines) <= room else lines[: room - 1]
    page.blank()
    page.add(("Root causes, the most urgent first (details above):", "bold"))
    spare_rows = max(0, room - len(lines))
    for severity, label, title, code in shown:
        lead = [(label, SEVERITY_STYLES[severity]), (" " * (_LABEL - len(label)), "")]
        uncut = Page(page.width)
        uncut.wrap([*lead, (title, "")], hanging=_LABEL, end=code)
        extra_rows = uncut.rows() - 1
        if extra_rows <= min(spare_rows, 1):
            page.extend(uncut)
            spare_rows -= extra_rows
        else:
            page.wrap([*lead, (cut(title, page.width - _LABEL - len(code) - 4), "")], end=code)
    if len(shown) < len(lines):
        page.add((" " * _LABEL + f"and {plural(len(lines) - len(shown), 'more root cause')}", ""))
    page.extend(remedy)


def _first_to_repair(problems: Sequence[Problem]) -> Problem:
    """Return the most urgent problem, or the one that its remedy waits for. A warning of a loss always comes first."""
    most_urgent = problems[0]
    remedies = most_urgent.roots[0].finding.remedies
    if most_urgent.is_data_at_risk or not remedies:
        return most_urgent
    return next((problem for problem in problems if problem.code in remedies[0].after), most_urgent)


def _first_remedy(problem: Problem, next_steps: Sequence[NextStep], width: int) -> Page:
    """Return the first remedy of a problem, unless the ``next_steps`` cover it.

    Its commands are whole or not there: a part could do harm.
    """
    repairs, _ = foremost(problem.repairs) if problem.has_many else (problem.repairs, 0)
    repair = next((each for each in repairs if each.is_first), None)
    head = Page(width)
    commands = Page(width)
    if repair is None:
        return head
    is_offered = any(is_covered(each, next_steps) for each in repairs)
    # a remedy for data at risk can forbid a restart, so its words stay in view
    if is_offered and not problem.is_data_at_risk:
        return head
    head.blank()
    head.remedy("Next", repair)
    if is_offered:
        return head
    if repair.fix_lead and repair.fix_commands:
        commands.wrap([(repair.fix_lead, "")])
    for line in repair.fix_commands:
        commands.add(("  ", ""), (line, "cyan"))
    for block in () if repair.fix_commands else repair.blocks:
        if block.text:
            commands.wrap([(block.text, "")], indent=2)
        for line in block.lines:
            commands.add(("    " if block.text else "  ", ""), (line, "cyan"))
    if head.rows() + commands.rows() <= _MAX_REMEDY_ROWS and (repair.fix_commands or not repair.is_long):
        head.extend(commands)
    else:
        option = ", with -v" if repair.is_long or repair.calls_doctor else ""
        head.add((f"  The steps are under {problem.code} above{option}.", ""))
    return head
