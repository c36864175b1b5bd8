"""The end of a report that is longer than a terminal: the title of each root cause, and the next thing to do."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.reports._next_steps import first_command
from symphony_doctor.reports._problems import Problem, foremost, problems_of, with_others
from symphony_doctor.reports._summary import access_problems
from symphony_doctor.reports._words import plural
from symphony_doctor.reports.text.page import SEVERITY_STYLES, Page, cut

ROWS: Final = 23
"""Rows of a terminal of 24 that stay visible above the prompt."""

DATA_AT_RISK: Final = "DL"
"""Findings of this family come before all others."""

_MAX_REMEDY_ROWS: Final = 9
_LABEL: Final = len("CRITICAL  ")


def add_recap(page: Page, report: Report, rows: int) -> None:
    """Add at most so many rows. The root causes that do not fit are counted."""
    problems = [each for each in problems_of(report, verbose=False) if not each.is_note]
    problems.sort(key=lambda each: not each.code.startswith(DATA_AT_RISK))
    lines = [(each.severity, each.severity.word.upper(), _title(each), each.code) for each in problems]
    lines += [(Severity.ERROR, "ACCESS", text, "") for text in access_problems(report)]
    remedy = _next_step(problems[0], report, page.width) if problems else Page(page.width)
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


def _title(problem: Problem) -> str:
    return with_others(problem.cases[0], len(problem.roots) - 1) if problem.cases else problem.title


def _next_step(problem: Problem, report: Report, width: int) -> Page:
    """Return the first remedy of a problem. Its commands are whole or not there: a part could do harm."""
    repairs, _ = foremost(problem.repairs) if problem.has_many else (problem.repairs, 0)
    repair = next((each for each in repairs if each.is_first), None)
    head = Page(width)
    commands = Page(width)
    head.blank()
    first = None if problem.code.startswith(DATA_AT_RISK) else first_command(report)
    if first and report.next_reads_nodes:
        head.wrap([("Next: ", "bold green"), (first[0], "")], hanging=2)
        head.add(("  ", ""), (first[1], "cyan"))
        return head
    if repair is None:
        head.wrap([("Next: ", "bold green"), (f"Read {problem.code} above", "")])
        return head
    title = repair.title
    # the first remedies belong to different findings, so a manual one does not have to come first
    needed = [each for each in repairs if each.is_first]
    offered = [each for each in needed if first and first[1] in each.fix_commands]
    if offered and len(needed) > 1:
        repair = replace(offered[0], caution=next((each.caution for each in needed if each.caution), ""))
        title = f"Let the doctor repair {problem.code}. It shows its plan first"
    caution = [(f" ({repair.caution})", "yellow")] if repair.caution else []
    head.wrap([("Next: ", "bold green"), (cut(title, 2 * width), ""), *caution], hanging=2)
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
        option = ", with -v" if repair.is_long else ""
        head.add((f"  The steps are under {problem.code} above{option}.", ""))
    return head
