"""The report for people at a terminal: areas, findings, the verdict and the next command.

A pipe gets the same lines without colours. Everything from the cluster has passed ``one_line``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import zip_longest
from typing import Final

from msgspec.structs import replace
from rich.cells import cell_len

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.finding import EvidenceEntry, Severity
from symphony_doctor.model.report import CheckStatus, Report, ReportedFinding
from symphony_doctor.model.words import wrap
from symphony_doctor.output.reports._coverage import access_text
from symphony_doctor.output.reports._next_steps import NextStep
from symphony_doctor.output.reports._problems import (
    MergedRemedy,
    ReportProblem,
    explained_groups,
    limit_commands,
    problems_of,
    related_text,
)
from symphony_doctor.output.reports._summary import (
    Notice,
    ReportVerdict,
    access_problems,
    earlier_text,
    footer,
    heading,
    made_by,
    notices,
)
from symphony_doctor.output.reports._verdict import one_line_verdict, verdict
from symphony_doctor.output.reports._words import clock, plural
from symphony_doctor.output.reports.areas import Area, AreaState, areas_of, check_counts, merge_skipped
from symphony_doctor.output.reports.probed import FAILED, LEGEND, NOT_MADE, UNKNOWN, matrix, probe_lines
from symphony_doctor.output.reports.text.page import SEVERITY_STYLES, TextPage, cut
from symphony_doctor.output.reports.text.rebuilds import with_one_cause_per_rebuild
from symphony_doctor.output.reports.text.recap import ROWS, add_recap
from symphony_doctor.output.reports.text.shortening import OptionalPart, shortened
from symphony_doctor.output.reports.timeouts import timeout_lines

_MARKS: Final = {
    AreaState.PASSED: ("✓", "green"),
    AreaState.WARNING: ("!", "bold yellow"),
    AreaState.FAILED: ("✗", "bold red"),
    AreaState.SKIPPED: ("\N{EN DASH}", "dim"),
}
_STATUS_STYLES: Final = {
    CheckStatus.PASSED: "green",
    CheckStatus.FAILED: "red",
    CheckStatus.SKIPPED: "yellow",
    CheckStatus.CRASHED: "bold white on red",
}
_CELL_STYLES: Final = {FAILED: "bold red", UNKNOWN: "bold yellow", NOT_MADE: "dim"}
_AREA_NAME_WIDTH = 15
_AREA_TEXT_COLUMN = 20
_CELL_WIDTH = 6
_FEW_FAULTS = 2
_MIN_NAME_WIDTH = 12


def to_screen(
    report: Report, *, width: int = 80, color: bool = False, verbosity: int = 0, changes: Sequence[str] = ()
) -> str:
    """Return the report for a terminal, in lines of at most ``width`` columns. Commands are never wrapped.

    ``verbosity`` -1 is one line, and 0 is shortened to fit the screen. 1 adds the nodes, the evidence and what was
    read; 2 adds every check with its time. ``changes`` are the latest lines of `--watch`.
    If the first problem would scroll out of view, a recap of the root causes precedes the verdict.
    """
    if verbosity == 0:
        # merge the problems that one rebuild of a node repairs, so that the short report offers it only once
        report = with_one_cause_per_rebuild(report)
    judged = verdict(report)
    if verbosity < 0:
        page = ReportPage(width)
        style = _verdict_style(judged) if color else ""
        page.add((one_line_verdict(report), style))
        return page.text(color=color)

    verbose = verbosity > 0
    problems = problems_of(report, verbose=verbose)
    conclusion = _conclusion(report, judged, width, changes, verbose=verbose)
    free_rows = ROWS - conclusion.rows()
    if verbose:
        page = _body(report, problems, _relevant_areas(report), width, verbosity)
    else:
        page = _fitting_body(report, problems, judged.next_steps, width, free_rows)
    scrolls_away = page.first_problem is not None and page.rows(page.first_problem) > free_rows
    if scrolls_away:
        add_recap(page, report, judged.next_steps, free_rows)
    page.extend(conclusion)
    return page.text(color=color)


def _fitting_body(
    report: Report, problems: Sequence[ReportProblem], next_steps: Sequence[NextStep], width: int, max_rows: int
) -> ReportPage:
    """Return the most detailed body that has at most ``max_rows`` rows.

    Any report may omit the usual parts: the manual steps that a command replaces, and with a single fault also the
    areas, the related findings and the fallbacks. A report of a few faults at a terminal may omit every part, but only
    if that makes it fit. If it scrolls in any case, it omits just the usual parts.
    """
    fault_count = sum(not problem.is_note for problem in problems)
    last_usual_part = OptionalPart.FALLBACKS if fault_count == 1 else OptionalPart.MANUAL_STEPS
    # output to a pipe omits no more than usual: a pipe has no height, and its reader cannot add -v
    may_omit_more = report.is_interactive and 0 < fault_count <= _FEW_FAULTS
    if fault_count:
        problems = _without_repairs_of_notes(problems)
    areas = _relevant_areas(report)

    def body_without(parts: Collection[OptionalPart]) -> ReportPage:
        shown = shortened(problems, next_steps, parts)
        return _body(report, shown, _remaining_areas(areas, parts), width, 0, is_dense=OptionalPart.SPACING in parts)

    page, omitted = _omit_until_it_fits(body_without, max(OptionalPart) if may_omit_more else last_usual_part, max_rows)
    if page.rows() <= max_rows:
        return _bring_back_what_fits(body_without, page, omitted, max_rows)
    if may_omit_more:
        return body_without([part for part in omitted if part <= last_usual_part])
    return page


def _without_repairs_of_notes(problems: Sequence[ReportProblem]) -> list[ReportProblem]:
    """Remove the repairs of mere notes, which would distract from the repair of a fault."""
    return [replace(problem, repairs=()) if problem.is_note else problem for problem in problems]


def _omit_until_it_fits(
    body_without: Callable[[Collection[OptionalPart]], ReportPage], last_part: OptionalPart, max_rows: int
) -> tuple[ReportPage, list[OptionalPart]]:
    """Omit one part after another until a page has at most ``max_rows`` rows, or ``last_part`` is gone too.

    Return the page and the omitted parts. ``OptionalPart`` numbers the parts from 1, the least important first.
    """
    omitted: list[OptionalPart] = []
    page = body_without(omitted)
    while page.rows() > max_rows and last_part not in omitted:
        next_part = OptionalPart(len(omitted) + 1)
        omitted.append(next_part)
        page = body_without(omitted)
    return page, omitted


def _bring_back_what_fits(
    body_without: Callable[[Collection[OptionalPart]], ReportPage],
    page: ReportPage,
    omitted: list[OptionalPart],
    max_rows: int,
) -> ReportPage:
    """Return a page with those of its ``omitted`` parts put back that still fit into ``max_rows`` rows.

    ``omitted`` is in the order of omission, the least important part first. The last one stays out, because the page
    was too long with it. But its omission may have freed enough room for earlier ones. Of these, only the parts that
    rank above the fallback remedies are tried, the most important first.

    ``body_without`` renders the page without the given parts.
    """
    still_omitted = set(omitted)
    restorable = [part for part in omitted[:-1] if part > OptionalPart.FALLBACKS]
    for part in reversed(restorable):
        longer_page = body_without(still_omitted - {part})
        if longer_page.rows() <= max_rows:
            page = longer_page
            still_omitted.remove(part)
    return page


def _body(
    report: Report,
    problems: Sequence[ReportProblem],
    areas: Sequence[Area],
    width: int,
    verbosity: int,
    *,
    is_dense: bool = False,
) -> ReportPage:
    """Return all that stands above the verdict: the heading, urgent warnings, the areas, the problems and notices.

    Timeouts, problems of access and data at risk come before the areas. ``is_dense`` omits the line above remedies.
    """
    page = ReportPage(width)
    page.is_dense = is_dense
    verbose = verbosity > 0
    page.pair((heading(report), "bold"), (f"{clock(report.generated_at)[:16]} UTC", "dim"))
    access = access_text(report)
    if access:
        page.wrap([(f"Access: {access}", "dim")], hanging=8)
    header_height = page.height

    _add_timeouts_and_access_problems(page, report)
    at_risk = [problem for problem in problems if problem.is_data_at_risk and not problem.is_note]
    page.problems(at_risk, verbose=verbose)

    follows_access_line = bool(access) and page.height == header_height
    _add_outline(page, report, areas, follows_access_line=follows_access_line, verbose=verbose)
    if verbose and report.overview.nodes:
        page.blank()
        page.nodes(report)
    page.problems([problem for problem in problems if problem not in at_risk], verbose=verbose)
    _add_footer(page, report, verbosity)
    return page


def _add_timeouts_and_access_problems(page: ReportPage, report: Report) -> None:
    for text in timeout_lines(report):
        page.wrap([("TIMEOUT ", SEVERITY_STYLES[Severity.WARNING]), (text, "bold")], hanging=8)
    for text in access_problems(report):
        page.begin_problem()
        page.wrap([("ACCESS  ", SEVERITY_STYLES[Severity.ERROR]), (text, "bold")], hanging=8)


def _add_footer(page: ReportPage, report: Report, verbosity: int) -> None:
    """Add what follows the problems: the important notices, or with -v all notices. -vv also lists the checks."""
    if verbosity > 1:
        page.blank()
        page.checks(report)
    if verbosity > 0:
        page.blank()
        page.wrap([(made_by(report), "dim")])
        page.notices(footer(report, verbose=True))
    elif important_notices := notices(report):
        page.blank()
        page.notices(important_notices)


def _add_outline(
    page: ReportPage, report: Report, areas: Sequence[Area], *, follows_access_line: bool, verbose: bool
) -> None:
    """Add the matrix of a probe, or else the rows of the ``areas``. A verbose report also counts their checks.

    The matrix has the results of `probe`. An area is a group of checks with one row. Without -v, the skipped areas
    share a row. With ``follows_access_line``, no empty line precedes the rows.
    """
    probe = report.overview.probe
    if probe is not None:
        if rows := matrix(probe):
            page.blank()
            page.matrix(rows)
            page.wrap([(LEGEND, "dim")], indent=2)
        page.notices(Notice(label, text) for label, text in probe_lines(probe))
    elif areas:
        if not follows_access_line:
            page.blank()
        if verbose:
            page.areas(areas, check_counts(report))
        else:
            page.areas(merge_skipped(areas), {})


def _relevant_areas(report: Report) -> list[Area]:
    """Return the areas that are worth a row. An area that only repeats a finding is not."""
    areas = [area for area in areas_of(report) if not area.is_repetition]
    if report.next_command or report.findings:
        # a hint at a further option would compete with the next step
        areas = [area for area in areas if not area.is_optional]
    return areas


def _remaining_areas(areas: list[Area], omitted: Collection[OptionalPart]) -> list[Area]:
    if OptionalPart.ALL_AREAS in omitted:
        return []
    if OptionalPart.PASSED_AREAS in omitted:
        areas = [area for area in areas if area.state is not AreaState.PASSED]
    return areas


def _conclusion(
    report: Report, judged: ReportVerdict, width: int, changes: Sequence[str], *, verbose: bool
) -> ReportPage:
    """Return the end of the screen: the ``changes`` of `--watch`, an earlier outage, the verdict and the next steps."""
    page = ReportPage(width)
    if changes:
        page.blank()
        for line in changes:
            page.add((cut(line, page.width), "dim"))
    # a plain healthy report must keep to 12 lines, so it gives up the empty line if its verdict is long
    is_plain_healthy_report = judged.proven and not (report.findings or changes or verbose)
    if not (is_plain_healthy_report and _is_long_verdict(judged, page.width)):
        page.blank()
    _add_earlier_incident(page, report)
    page.wrap([(f"{judged.text}.", _verdict_style(judged))])
    for step in judged.next_steps:
        page.next_step(step)
    return page


def _is_long_verdict(judged: ReportVerdict, width: int) -> bool:
    """Tell whether a verdict has several next steps, or needs more than one line."""
    return len(judged.next_steps) > 1 or cell_len(judged.text) >= width


def _add_earlier_incident(page: ReportPage, report: Report) -> None:
    """Add one line on the worst incident of the last 24 hours, if a cluster that is healthy now had one.

    The line ends with the longest hint at `timeline` that fits.
    """
    if incident := earlier_text(report):
        hints = (f". See {doctor_command('timeline')}.", ". See `timeline`.")
        fitting_hint = next((hint for hint in hints if cell_len(incident + hint) <= page.width), "")
        page.add((cut(incident, page.width) + fitting_hint, "yellow"))


class ReportPage(TextPage):
    """A page with the parts of a report."""

    first_problem: int | None = None
    """the line in which the first problem begins"""
    is_dense = False
    """no empty line stands above a remedy"""

    def __init__(self, width: int) -> None:
        """Begin an empty page."""
        super().__init__(width)
        self._code_by_repair: dict[MergedRemedy, str] = {}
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
        """Add a row for each area, with its entry of ``counts`` below it.

        A long text takes a second line. A long name, as that of merged areas, stands in a line above its text.
        """
        text_width = self.width - _AREA_TEXT_COLUMN
        for area in areas:
            symbol, style = _MARKS[area.state]
            text_style = "dim" if area.state is AreaState.SKIPPED else ""
            label = [("  ", ""), (symbol, style), (f" {area.name:<{_AREA_NAME_WIDTH}} ", "")]
            indent = [(" " * _AREA_TEXT_COLUMN, "")]
            if len(area.name) > _AREA_NAME_WIDTH:
                self.wrap([(symbol, style), (f" {area.name}", "")], indent=2, hanging=2)
                label = indent
            first_line, *rest = wrap(area.text, text_width) or [""]
            self.add(*label, (cut(first_line, text_width), text_style))
            if rest:
                self.add(*indent, (cut(" ".join(rest), text_width), text_style))
            if counts.get(area.name):
                self.wrap([(counts[area.name], "dim")], indent=_AREA_TEXT_COLUMN)

    def matrix(self, rows: Sequence[Sequence[str]]) -> None:
        """Add the matrix of a probe. Names are cut where the times would not fit."""
        time_column_count = len(rows[0]) - 1
        max_name_width = max(_MIN_NAME_WIDTH, self.width - 2 - _CELL_WIDTH * time_column_count)
        name_width = min(max_name_width, max(cell_len(row[0]) for row in rows))
        for index, (name, *cells) in enumerate(rows):
            is_header = index == 0
            row_style = "dim" if is_header else ""
            label = cut(name, name_width)
            padding = " " * (name_width - cell_len(label))
            spans = [(f" {cell:>{_CELL_WIDTH - 1}}", _CELL_STYLES.get(cell, row_style)) for cell in cells]
            self.add(("  ", ""), (label + padding, row_style), *spans)

    def nodes(self, report: Report) -> None:
        """Add the table of nodes, and what is wrong with nodes, routes and streams."""
        from symphony_doctor.output.reports._cluster_picture import node_rows, notes  # noqa: PLC0415 - only with -v

        headers, *rows = node_rows(report.overview)
        self._table(headers, rows)
        for note in notes(report.overview, report.generated_at):
            self.wrap([(note, "")], indent=2, hanging=2)

    def problems(self, problems: Iterable[ReportProblem], *, verbose: bool) -> None:
        """Add problems, each after an empty line."""
        for problem in problems:
            if problem.is_note:
                self.blank()
            else:
                self.begin_problem()
            self._problem(problem, verbose=verbose)

    def _problem(self, problem: ReportProblem, *, verbose: bool) -> None:
        """Add a problem: its title, its details, its related findings and its repairs.

        A verbose report adds the place and the evidence. Any other limits the commands, and repeats no long repair.
        """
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
        if verbose:
            self._repairs(problem.repairs, verbose=True)
        else:
            self._brief_repairs(problem)

    def _brief_repairs(self, problem: ReportProblem) -> None:
        """Add the repairs of a problem with a limited number of commands, and without repeating a long repair."""
        repairs = problem.repairs
        omitted_count = 0
        if problem.has_many:
            repairs, omitted_count = limit_commands(repairs)
        repairs = tuple(self._without_repetition(repair, problem.code) for repair in repairs)
        self._repairs(repairs, verbose=False)
        if omitted_count:
            self.wrap([(f"and the same for {plural(omitted_count, 'more finding')} (-v lists them)", "")], indent=2)

    def _without_repetition(self, repair: MergedRemedy, code: str) -> MergedRemedy:
        """Return a repair, or a reference to an earlier problem if that has the same long repair.

        If only the texts are the same, the commands stay. A new repair is remembered under the ``code`` of its
        problem.
        """
        # `by_hand` are the manual steps, and `parts` the labelled texts around the action, such as its condition
        is_long = bool(repair.by_hand or repair.parts) or len(repair.title) > self.width
        if is_long and repair in self._code_by_repair:
            title = f"The same as for {self._code_by_repair[repair]} above"
            return replace(repair, title=title, parts=(), fix_commands=(), by_hand=())
        text_only = replace(repair, fix_commands=(), by_hand=(), is_folded=False)
        if len(repair.parts) > 1 and text_only in self._code_by_repair:
            return replace(repair, title=f"The same as for {self._code_by_repair[text_only]} above", parts=())
        self._code_by_repair[repair] = self._code_by_repair[text_only] = code
        return repair

    def _evidence(self, evidence: Iterable[EvidenceEntry]) -> None:
        """Add the evidence that differs from what was expected: as a table if that fits, and as sentences otherwise."""
        # a value with an explanation, such as "up: its server responds", equals an expected "up"
        differing = [entry for entry in evidence if entry.expected != entry.actual.partition(": ")[0]]
        headers = ["source", "expected", "found", "where"]
        rows = [[entry.source, entry.expected, entry.actual, entry.where] for entry in differing]
        if rows and _table_width(headers, rows) <= self.width:
            self._table(headers, rows)
            return
        for entry in differing:
            expected = f"; expected {entry.expected}" if entry.expected else ""
            place = f" ({entry.where})" if entry.where else ""
            spans = [(f"{entry.source}: ", "bold"), (entry.actual, ""), (expected, ""), (place, "dim")]
            self.wrap(spans, indent=2, hanging=2)

    def _explained(self, problem: ReportProblem, *, verbose: bool) -> None:
        for label, findings in explained_groups(problem):
            if verbose:
                self._related(label, findings)
            elif headlines := related_text(problem, findings):
                self.wrap([(f"{label}: ", "dim"), (headlines, "")], indent=2, hanging=2)

    def _related(self, label: str, explained: Sequence[ReportedFinding]) -> None:
        self.wrap([(f"{label}:", "dim")], indent=2)
        for item in explained:
            spans = [(f"{item.severity.word} {one_line(item.code)} ", SEVERITY_STYLES[item.severity])]
            self.wrap([*spans, (one_line(item.finding.title), "")], indent=4, hanging=2)

    def _repairs(self, repairs: Sequence[MergedRemedy], *, verbose: bool) -> None:
        """Add repairs, each with its `fix` commands and its manual steps.

        Fallbacks, for the case that the first repairs do not help, come last.
        """
        if repairs and not self.is_dense:
            self.blank()
        fallbacks_last = sorted(repairs, key=lambda repair: not repair.is_first)
        for repair, following in zip_longest(fallbacks_last, fallbacks_last[1:]):
            self.remedy(_repair_label(repair), repair, indent=2)
            if not _shares_command(repair, following):
                self._commands(repair, verbose=verbose)

    def _commands(self, repair: MergedRemedy, *, verbose: bool) -> None:
        """Add the `fix` commands of a repair, and its manual steps. Those of a fallback are shown only with -v."""
        # the lead is a sentence that names the machine on which to run the commands
        if repair.fix_lead and repair.fix_commands:
            self.wrap([(repair.fix_lead, "")], indent=2)
        for command in repair.fix_commands:
            self.add(("    ", ""), (command, "cyan"))
        shows_manual_steps = repair.is_first or repair.is_alternative or verbose
        if repair.by_hand and shows_manual_steps:
            self._by_hand(repair, verbose=verbose)

    def _by_hand(self, repair: MergedRemedy, *, verbose: bool) -> None:
        """Add the manual steps of a repair. If they are long or folded, only -v shows more than their number."""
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
            [one_line(result.code), one_line(result.name), str(result.status), f"{result.duration_ms:.1f}"]
            for result in report.results
        ]
        styles = [_STATUS_STYLES[result.status] for result in report.results]
        self._table(["check", "name", "outcome", "ms"], rows, styles)

    def _table(self, headers: Sequence[str], rows: Sequence[Sequence[str]], styles: Sequence[str] = ()) -> None:
        """Add a table; it is as wide as its longest values, which are compared by eye."""
        from tabulate import tabulate  # noqa: PLC0415 - most reports have no table

        lines = tabulate(rows, headers, tablefmt="plain", disable_numparse=True).split("\n")
        for line, style in zip(lines, ("dim", *(styles or [""] * len(rows))), strict=True):
            self.add(("  ", ""), (line.rstrip(" "), style))


def _repair_label(repair: MergedRemedy) -> str:
    """Return "Fix" for the first remedy of a finding, "Or" for an alternative to it, and "Else" for a fallback."""
    if repair.is_first:
        return "Fix"
    return "Or" if repair.is_alternative else "Else"


def _shares_command(repair: MergedRemedy, following: MergedRemedy | None) -> bool:
    """Tell whether a repair has nothing to show but the command of the ``following`` one, which then shows it once."""
    if following is None or repair.by_hand:
        return False
    return following.is_first and following.fix_commands == repair.fix_commands


def _table_width(headers: Sequence[str], rows: Sequence[Sequence[str]]) -> int:
    """Return the columns that an indented table takes. tabulate pads each header, and each column, with two spaces."""
    widths = (max(len(header) + 2, *map(cell_len, cells)) for header, *cells in zip(headers, *rows, strict=True))
    return sum(widths) + 2 * len(headers)


def _verdict_style(judged: ReportVerdict) -> str:
    if judged.proven:
        return "bold green" if judged.is_healthy else "bold"
    return SEVERITY_STYLES[max(judged.severity or Severity.WARNING, Severity.WARNING)]
