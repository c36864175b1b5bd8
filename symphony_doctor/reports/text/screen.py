"""The report for people at a terminal: areas, findings, the verdict and the next command.

A pipe gets the same lines without colours. Everything from the cluster has passed ``one_line``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace
from rich.cells import cell_len

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import EvidenceEntry, Severity
from symphony_doctor.model.report import Report, ReportedFinding, Status
from symphony_doctor.model.words import wrap
from symphony_doctor.reports._coverage import access_words
from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, Repair, explained_groups, foremost, problems_of, related_words
from symphony_doctor.reports._summary import (
    Notice,
    Verdict,
    access_problems,
    earlier_words,
    footer,
    heading,
    made_by,
    notices,
)
from symphony_doctor.reports._verdict import one_line_verdict, verdict
from symphony_doctor.reports._words import clock, plural
from symphony_doctor.reports.areas import Area, State, areas_of, check_counts, merge_skipped
from symphony_doctor.reports.probed import FAILED, LEGEND, NOT_MADE, UNKNOWN, matrix, probe_lines
from symphony_doctor.reports.text.page import SEVERITY_STYLES, Page, cut
from symphony_doctor.reports.text.rebuilds import with_one_cause_per_rebuild
from symphony_doctor.reports.text.recap import ROWS, add_recap
from symphony_doctor.reports.text.shortening import Omitted, shortened
from symphony_doctor.reports.timeouts import timeout_lines

_MARKS: Final = {
    State.PASSED: ("✓", "green"),
    State.WARNING: ("!", "bold yellow"),
    State.FAILED: ("✗", "bold red"),
    State.SKIPPED: ("\N{EN DASH}", "dim"),
}
_STATUS_STYLES: Final = {
    Status.PASSED: "green",
    Status.FAILED: "red",
    Status.SKIPPED: "yellow",
    Status.CRASHED: "bold white on red",
}
_CELL_STYLES: Final = {FAILED: "bold red", UNKNOWN: "bold yellow", NOT_MADE: "dim"}
_AREA_NAME_WIDTH = 15
_AREA_TEXT_COLUMN = 20
_CELL = 6
_FEW_FAULTS = 2
_SHORTEST_NAME = 12


def to_screen(
    report: Report, *, width: int = 80, color: bool = False, verbosity: int = 0, changes: Sequence[str] = ()
) -> str:
    """Return the report in lines of at most ``width`` columns; commands are never wrapped.

    ``verbosity`` -1 is one line; 1 adds the nodes, the evidence and what was read; 2 adds every check with its time.
    ``changes`` are the latest lines of `--watch`.
    """
    report = report if verbosity else with_one_cause_per_rebuild(report)
    judged = verdict(report)
    if verbosity < 0:
        page = ReportPage(width)
        page.add((one_line_verdict(report), _verdict_style(judged) if color else ""))
        return page.text(color=color)
    problems = problems_of(report, verbose=verbosity > 0)
    end = _end(report, judged, width, changes, verbose=verbosity > 0)
    if verbosity > 0:
        page = _body(report, problems, _relevant_areas(report), width, verbosity)
    else:
        page = _fitting_body(report, problems, judged.next_steps, width, ROWS - end.rows())
    if page.first_problem is not None and page.rows(page.first_problem) + end.rows() > ROWS:
        add_recap(page, report, judged.next_steps, ROWS - end.rows())
    page.extend(end)
    return page.text(color=color)


def _fitting_body(
    report: Report, problems: Sequence[Problem], next_steps: Sequence[NextStep], width: int, rows: int
) -> ReportPage:
    """Return the most detailed body with at most so many rows. Only a few faults give up their context for that."""
    fault_count = sum(not problem.is_note for problem in problems)
    usual = Omitted.FALLBACKS if fault_count == 1 else Omitted.MANUAL_STEPS
    # a pipe has no height, and its reader cannot add -v
    most = max(Omitted) if report.is_interactive and 0 < fault_count <= _FEW_FAULTS else usual
    if fault_count:
        # the remedy of a note would distract from the repair
        problems = [replace(problem, repairs=()) if problem.is_note else problem for problem in problems]
    areas = _relevant_areas(report)

    def without(omitted: Collection[Omitted]) -> ReportPage:
        shown = shortened(problems, next_steps, omitted)
        return _body(report, shown, _remaining_areas(areas, omitted), width, 0, is_dense=Omitted.SPACING in omitted)

    omitted: set[Omitted] = set()
    while (page := without(omitted)).rows() > rows:
        if most in omitted:  # it scrolls in any case
            return page if most is usual else without({part for part in omitted if part <= usual})
        omitted.add(Omitted(len(omitted) + 1))
    # the last part can have made room for some that were given up before it
    for part in sorted((part for part in omitted if part > Omitted.FALLBACKS), reverse=True)[1:]:
        if (longer := without(omitted - {part})).rows() <= rows:
            page = longer
            omitted.remove(part)
    return page


def _body(
    report: Report,
    problems: Sequence[Problem],
    areas: Sequence[Area],
    width: int,
    verbosity: int,
    *,
    is_dense: bool = False,
) -> ReportPage:
    """Return all that stands above the verdict."""
    page = ReportPage(width)
    page.is_dense = is_dense
    verbose = verbosity > 0
    page.pair((heading(report), "bold"), (f"{clock(report.generated_at)[:16]} UTC", "dim"))
    if words := access_words(report):
        page.wrap([(f"Access: {words}", "dim")], hanging=8)
    start = page.height if words else 0
    for text in timeout_lines(report):
        page.wrap([("TIMEOUT ", SEVERITY_STYLES[Severity.WARNING]), (text, "bold")], hanging=8)
    for text in access_problems(report):
        page.begin_problem()
        page.wrap([("ACCESS  ", SEVERITY_STYLES[Severity.ERROR]), (text, "bold")], hanging=8)
    at_risk = [problem for problem in problems if problem.is_data_at_risk and not problem.is_note]
    page.problems(at_risk, verbose=verbose)
    _add_outline(page, report, areas, is_first=page.height == start, verbose=verbose)
    if verbose and report.overview.nodes:
        page.blank()
        page.nodes(report)
    page.problems([problem for problem in problems if problem not in at_risk], verbose=verbose)
    if verbosity > 1:
        page.blank()
        page.checks(report)
    if verbose:
        page.blank()
        page.wrap([(made_by(report), "dim")])
        page.notices(footer(report, verbose=True))
    elif lines := notices(report):
        page.blank()
        page.notices(lines)
    return page


def _add_outline(page: ReportPage, report: Report, areas: Sequence[Area], *, is_first: bool, verbose: bool) -> None:
    """Add the matrix of a probe, or the areas that no finding speaks for."""
    probe = report.overview.probe
    if probe is not None:
        if rows := matrix(probe):
            page.blank()
            page.matrix(rows)
            page.wrap([(LEGEND, "dim")], indent=2)
        page.notices(Notice(label, text) for label, text in probe_lines(probe))
    elif areas:
        if not is_first:
            page.blank()
        if verbose:
            page.areas(areas, check_counts(report))
        else:
            page.areas(merge_skipped(areas), {})


def _relevant_areas(report: Report) -> list[Area]:
    areas = [area for area in areas_of(report) if not area.is_repetition]
    if report.next_command or report.findings:
        # a hint at a further option would compete with the next step
        areas = [area for area in areas if not area.is_optional]
    return areas


def _remaining_areas(areas: list[Area], omitted: Collection[Omitted]) -> list[Area]:
    if Omitted.ALL_AREAS in omitted:
        return []
    if Omitted.PASSED_AREAS in omitted:
        areas = [area for area in areas if area.state is not State.PASSED]
    return areas


def _end(report: Report, judged: Verdict, width: int, changes: Sequence[str], *, verbose: bool) -> ReportPage:
    """Return the verdict with the next steps, below the ``changes`` of `--watch` and an earlier outage."""
    end = ReportPage(width)
    if changes:
        end.blank()
        for line in changes:
            end.add((cut(line, end.width), "dim"))
    # a healthy report has 12 lines, also with two next steps or a verdict of two lines
    is_long = len(judged.next_steps) > 1 or cell_len(judged.text) >= end.width
    if not (judged.proven and is_long) or report.findings or changes or verbose:
        end.blank()
    if words := earlier_words(report):
        longest_first = (f". See {doctor_command('timeline')}.", ". See `timeline`.")
        hints = (hint for hint in longest_first if cell_len(words + hint) <= end.width)
        end.add((cut(words, end.width) + next(hints, ""), "yellow"))
    end.wrap([(f"{judged.text}.", _verdict_style(judged))])
    for step in judged.next_steps:
        end.next_step(step)
    return end


class ReportPage(Page):
    """A page with the parts of a report."""

    first_problem: int | None = None
    """the line in which the first problem begins"""
    is_dense = False
    """no empty line stands above a remedy"""

    def __init__(self, width: int) -> None:
        """Begin an empty page."""
        super().__init__(width)
        self._code_by_repair: dict[Repair, str] = {}
        """the remedies so far, each with the code of the problem under which it stands"""

    def begin_problem(self) -> None:
        """Add the empty line before a problem."""
        self.blank()
        self.first_problem = self.first_problem or self.height

    def next_step(self, step: NextStep) -> None:
        """Add a step. A long command gets a line of its own."""
        if not step.command:
            self.wrap([(step.words, "bold")])
        elif cell_len(step.line) <= self.width:
            self.add((f"{step.words}: ", "bold"), (step.command, "bold cyan"))
        else:
            self.wrap([(f"{step.words}:", "bold")])
            self.add(("  ", ""), (step.command, "bold cyan"))

    def notices(self, lines: Iterable[Notice]) -> None:
        """Add what is known besides the findings."""
        for line in lines:
            self.wrap([(f"{line.label}: ", "bold yellow" if line.loud else "dim"), (line.text, "")], hanging=2)

    def areas(self, areas: Iterable[Area], counts: Mapping[str, str]) -> None:
        """Add a row for each area. A long text takes a second line, and a list of names stands above its text."""
        room = self.width - _AREA_TEXT_COLUMN
        for area in areas:
            mark, style = _MARKS[area.state]
            text_style = "dim" if area.state is State.SKIPPED else ""
            label = [("  ", ""), (mark, style), (f" {area.name:<{_AREA_NAME_WIDTH}} ", "")]
            indent = [(" " * _AREA_TEXT_COLUMN, "")]
            if len(area.name) > _AREA_NAME_WIDTH:
                self.wrap([(mark, style), (f" {area.name}", "")], indent=2, hanging=2)
                label = indent
            first_line, *rest = wrap(area.text, room) or [""]
            self.add(*label, (cut(first_line, room), text_style))
            if rest:
                self.add(*indent, (cut(" ".join(rest), room), text_style))
            if counts.get(area.name):
                self.wrap([(counts[area.name], "dim")], indent=_AREA_TEXT_COLUMN)

    def matrix(self, rows: Sequence[Sequence[str]]) -> None:
        """Add the matrix of a probe. Names are cut where the times would not fit."""
        room = max(_SHORTEST_NAME, self.width - 2 - _CELL * (len(rows[0]) - 1))
        width = min(room, max(cell_len(row[0]) for row in rows))
        for at, (name, *cells) in enumerate(rows):
            label = cut(name, width)
            usual = "" if at else "dim"
            spans = ((f" {cell:>{_CELL - 1}}", _CELL_STYLES.get(cell, usual)) for cell in cells)
            self.add(("  ", ""), (label + " " * (width - cell_len(label)), usual), *spans)

    def nodes(self, report: Report) -> None:
        """Add the table of nodes, and what is wrong with nodes, routes and streams."""
        from symphony_doctor.reports._cluster_picture import node_rows, notes  # noqa: PLC0415 - only with -v

        headers, *rows = node_rows(report.overview)
        self._table(headers, rows)
        for note in notes(report.overview, report.generated_at):
            self.wrap([(note, "")], indent=2, hanging=2)

    def problems(self, problems: Iterable[Problem], *, verbose: bool) -> None:
        """Add problems, each after an empty line."""
        for problem in problems:
            if problem.is_note:
                self.blank()
            else:
                self.begin_problem()
            self._problem(problem, verbose=verbose)

    def _problem(self, problem: Problem, *, verbose: bool) -> None:
        """Add a problem with its consequence, its related findings and its first remedy; all of them if verbose."""
        label = f"{problem.severity.word.upper()}  "
        self.wrap(
            [(label, SEVERITY_STYLES[problem.severity]), (problem.title, "bold")], hanging=len(label), end=problem.code
        )
        for detail in problem.details:
            self.wrap([(detail, "")], indent=2)
        for case in problem.cases:
            self.wrap([("Also: ", "bold"), (case, "")], indent=2, hanging=2)
        if problem.more_cases:
            self.wrap([(f"and {problem.more_cases} more (-v lists them)", "")], indent=2)
        if verbose:
            if problem.place:
                self.wrap([(problem.place, "dim")], indent=2)
            self._evidence(problem.evidence)
        self._explained(problem, verbose=verbose)
        repairs, left = foremost(problem.repairs) if problem.has_many and not verbose else (problem.repairs, 0)
        if not verbose:
            repairs = tuple(self._once(repair, problem.code) for repair in repairs)
        self._repairs(repairs, verbose=verbose)
        if left:
            self.wrap([(f"and the same for {plural(left, 'more finding')} (-v lists them)", "")], indent=2)

    def _once(self, repair: Repair, code: str) -> Repair:
        """Return the remedy of the problem with a ``code``, or a reference to it if it is long and stands above."""
        is_long = bool(repair.by_hand or repair.parts) or len(repair.title) > self.width
        if is_long and repair in self._code_by_repair:
            title = f"The same as for {self._code_by_repair[repair]} above"
            return replace(repair, title=title, parts=(), fix_commands=(), by_hand=())
        words = replace(repair, fix_commands=(), by_hand=(), is_folded=False)
        if len(repair.parts) > 1 and words in self._code_by_repair:
            return replace(repair, title=f"The same as for {self._code_by_repair[words]} above", parts=())
        self._code_by_repair[repair] = self._code_by_repair[words] = code
        return repair

    def _evidence(self, evidence: Iterable[EvidenceEntry]) -> None:
        # "up: its server responds" is what was expected, too
        differing = [entry for entry in evidence if entry.expected != entry.actual.partition(": ")[0]]
        headers = ["source", "expected", "found", "where"]
        rows = [[entry.source, entry.expected, entry.actual, entry.where] for entry in differing]
        # tabulate adds two columns to each header
        widths = (max(len(header) + 2, *map(cell_len, cells)) for header, *cells in zip(headers, *rows, strict=True))
        if rows and sum(widths) + 2 * len(headers) <= self.width:
            self._table(headers, rows)
            return
        for source, expected, actual, where in rows:
            spans = [(f"{source}: ", "bold"), (actual, ""), (f"; expected {expected}" if expected else "", "")]
            self.wrap([*spans, (f" ({where})" if where else "", "dim")], indent=2, hanging=2)

    def _explained(self, problem: Problem, *, verbose: bool) -> None:
        for label, findings in explained_groups(problem):
            if verbose:
                self._related(label, findings)
            elif headlines := related_words(problem, findings):
                self.wrap([(f"{label}: ", "dim"), (headlines, "")], indent=2, hanging=2)

    def _related(self, label: str, explained: Sequence[ReportedFinding]) -> None:
        self.wrap([(f"{label}:", "dim")], indent=2)
        for item in explained:
            spans = [(f"{item.severity.word} {one_line(item.code)} ", SEVERITY_STYLES[item.severity])]
            self.wrap([*spans, (one_line(item.finding.title), "")], indent=4, hanging=2)

    def _repairs(self, repairs: Sequence[Repair], *, verbose: bool) -> None:
        if repairs and not self.is_dense:
            self.blank()
        # those for the case that the first ones do not help come last, without their commands
        ordered = sorted(repairs, key=lambda repair: not repair.is_first)
        for repair, following in zip_longest(ordered, ordered[1:]):
            later_label = "Or" if repair.is_alternative else "Else"
            self.remedy("Fix" if repair.is_first else later_label, repair, indent=2)
            shares_command = following and following.is_first and following.fix_commands == repair.fix_commands
            if shares_command and not repair.by_hand:
                continue
            if repair.fix_lead and repair.fix_commands:
                self.wrap([(repair.fix_lead, "")], indent=2)
            for command in repair.fix_commands:
                self.add(("    ", ""), (command, "cyan"))
            if repair.by_hand and (repair.is_first or repair.is_alternative or verbose):
                self._by_hand(repair, verbose=verbose)

    def _by_hand(self, repair: Repair, *, verbose: bool) -> None:
        label = ("Or by hand:" if repair.fix_commands else "By hand:", "bold")
        if (repair.is_long or repair.is_folded) and not verbose:
            self.wrap([label, (f" {plural(repair.length, 'step')}; -v shows them", "")], indent=2)
            return
        if repair.fix_commands:
            self.wrap([label], indent=2)
        for block in repair.blocks:
            if block.text:
                self.wrap([(block.text, "")], indent=4)
            for line in block.lines:
                self.add(("      " if block.text else "    ", ""), (line, "cyan"))

    def checks(self, report: Report) -> None:
        """Add every check with its outcome and time."""
        rows = [
            [one_line(each.code), one_line(each.name), str(each.status), f"{each.duration_ms:.1f}"]
            for each in report.results
        ]
        styles = [_STATUS_STYLES[each.status] for each in report.results]
        self._table(["check", "name", "outcome", "ms"], rows, styles)

    def _table(self, headers: Sequence[str], rows: Sequence[Sequence[str]], styles: Sequence[str] = ()) -> None:
        """Add a table; it is as wide as its longest values, which are compared by eye."""
        from tabulate import tabulate  # noqa: PLC0415 - most reports have no table

        lines = tabulate(rows, headers, tablefmt="plain", disable_numparse=True).split("\n")
        for line, style in zip(lines, ("dim", *(styles or [""] * len(rows))), strict=True):
            self.add(("  ", ""), (line.rstrip(" "), style))


def _verdict_style(judged: Verdict) -> str:
    if judged.proven:
        return "bold green"
    return SEVERITY_STYLES[max(judged.severity or Severity.WARNING, Severity.WARNING)]
