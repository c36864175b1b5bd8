"""The end of a report that is longer than a terminal: the title of each root cause, and the next thing to do."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report
from symphony_doctor.output.reports._next_steps import NextStep
from symphony_doctor.output.reports._problems import MergedRemedy, ReportProblem, limit_commands, problems_of
from symphony_doctor.output.reports._summary import access_problems
from symphony_doctor.output.reports._words import plural
from symphony_doctor.output.reports.text.page import SEVERITY_STYLES, TextPage, cut
from symphony_doctor.output.reports.text.shortening import is_covered

ROWS: Final = 23
"""Rows of a terminal of 24 that stay visible above the prompt."""

_MAX_REMEDY_ROWS: Final = 9
_LABEL_WIDTH: Final = len("CRITICAL  ")


class _RootCause(NamedTuple):
    """An entry of the recap. ``code`` is empty for a problem of the doctor's access."""

    severity: Severity
    label: str
    title: str
    code: str


def add_recap(page: TextPage, report: Report, next_steps: Sequence[NextStep], rows: int) -> None:
    """Add the titles of the root causes and the most urgent remedy, in about ``rows`` rows of the terminal.

    Problems that put data at risk come first. The root causes that do not fit are only counted.
    """
    problems = [problem for problem in problems_of(report, verbose=False) if not problem.is_note]
    problems.sort(key=lambda problem: not problem.is_data_at_risk)
    causes = [
        _RootCause(problem.severity, problem.severity.word.upper(), problem.headline, problem.code)
        for problem in problems
    ]
    causes += [_RootCause(Severity.ERROR, "ACCESS", text, "") for text in access_problems(report)]
    remedy = _first_remedy(_first_to_repair(problems), next_steps, page.width) if problems else TextPage(page.width)

    page.blank()
    page.add(("Root causes, the most urgent first (details above):", "bold"))
    heading_rows = 2
    _add_root_causes(page, causes, max(2, rows - remedy.rows() - heading_rows))
    page.extend(remedy)


def _add_root_causes(page: TextPage, causes: list[_RootCause], max_rows: int) -> None:
    """Add a row for each root cause that fits. A long title gets a second row if one is spare, and is cut otherwise."""
    # if they do not all fit, the last row counts the rest
    shown = causes if len(causes) <= max_rows else causes[: max_rows - 1]
    spare_rows = max(0, max_rows - len(causes))
    for severity, label, title, code in shown:
        label_spans = [(label, SEVERITY_STYLES[severity]), (" " * (_LABEL_WIDTH - len(label)), "")]
        # try the full title on a scratch page, to see how many rows it needs
        uncut = TextPage(page.width)
        uncut.wrap([*label_spans, (title, "")], hanging=_LABEL_WIDTH, end=code)
        extra_rows = uncut.rows() - 1
        if extra_rows <= min(spare_rows, 1):
            page.extend(uncut)
            spare_rows -= extra_rows
        else:
            short_title = cut(title, page.width - _LABEL_WIDTH - len(code) - 4)
            page.wrap([*label_spans, (short_title, "")], end=code)
    if omitted_count := len(causes) - len(shown):
        page.add((" " * _LABEL_WIDTH + f"and {plural(omitted_count, 'more root cause')}", ""))


def _first_to_repair(problems: Sequence[ReportProblem]) -> ReportProblem:
    """Return the most urgent problem, or the one that its remedy waits for. A warning of a loss always comes first."""
    most_urgent = problems[0]
    remedies = most_urgent.roots[0].finding.remedies
    if most_urgent.is_data_at_risk or not remedies:
        return most_urgent
    return next((problem for problem in problems if problem.code in remedies[0].after), most_urgent)


def _first_remedy(problem: ReportProblem, next_steps: Sequence[NextStep], width: int) -> TextPage:
    """Return the first remedy of a problem as a page. It is empty if there is none, or if ``next_steps`` offer it.

    The commands are shown completely or not at all, because a part of them could do harm.
    """
    repairs = problem.repairs
    # the problem has many findings, each with its own commands
    if problem.has_many:
        repairs, _ = limit_commands(repairs)
    first_repair = next((repair for repair in repairs if repair.is_first), None)
    page = TextPage(width)
    if first_repair is None:
        return page
    # a command at the end of the report already applies one of the repairs, or must come before it
    is_offered = any(is_covered(repair, next_steps) for repair in repairs)
    # a remedy for data at risk can forbid a restart, so its text stays in view even if it is offered
    if is_offered and not problem.is_data_at_risk:
        return page
    page.blank()
    page.remedy("Next", first_repair)
    if not is_offered:
        _add_commands(page, first_repair, problem.code, width)
    return page


def _add_commands(page: TextPage, repair: MergedRemedy, code: str, width: int) -> None:
    """Add the commands of a repair to a page if they all fit. Otherwise refer to the problem ``code`` in the report."""
    commands = _command_page(repair, width)
    fits = page.rows() + commands.rows() <= _MAX_REMEDY_ROWS
    is_short = repair.fix_commands or not repair.is_long
    if fits and is_short:
        page.extend(commands)
    else:
        # the report above shows such steps only with -v
        option = ", with -v" if repair.is_long or repair.calls_doctor else ""
        page.add((f"  The steps are under {code} above{option}.", ""))


def _command_page(repair: MergedRemedy, width: int) -> TextPage:
    """Return the `fix` commands of a repair as a page, or its manual steps if it has no such commands."""
    page = TextPage(width)
    if repair.fix_commands:
        if repair.fix_lead:
            page.wrap([(repair.fix_lead, "")])
        for command in repair.fix_commands:
            page.add(("  ", ""), (command, "cyan"))
        return page
    for block in repair.blocks:
        if block.text:
            page.wrap([(block.text, "")], indent=2)
        indent = "    " if block.text else "  "
        for line in block.lines:
            page.add((indent, ""), (line, "cyan"))
    return page
