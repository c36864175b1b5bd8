"""The answer of `why`, on one screen, as JSON, or in a document."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import capitalised, first_few, plural
from symphony_doctor.reports._next_steps import NextStep
from symphony_doctor.reports._problems import Problem, problems_of, usual_repairs
from symphony_doctor.reports.text.page import Span, cut
from symphony_doctor.reports.text.recap import ROWS
from symphony_doctor.reports.text.screen import ReportPage
from symphony_doctor.why.answer import Answer, Link
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.context import LinkState, Note

SCHEMA = "symphony-doctor/why/v1"
_MARKS = {
    LinkState.PASSED: ("✓", "green"),
    LinkState.FAILED: ("✗", "bold red"),
    LinkState.NOT_SEEN: ("\N{EN DASH}", "dim"),
}
_NO_FAULT_SEEN: Span = ("\N{MIDDLE DOT}", "green")
_POSSIBLE_CAUSE: Span = ("?", "bold yellow")
_MAX_ADVISORIES = 3
_MAX_OWNERS = 2
_MAX_QUOTATIONS = 2


class Result(Struct, frozen=True):
    """The findings of ``report`` are the root causes, the most certain first, and their related findings."""

    complaint: Complaint
    answer: Answer
    report: Report
    meaning: str
    """the usual cause of the error with its remedy; empty if the evidence contradicts it"""
    other_problems: int
    next_step: tuple[str, tuple[str, ...]]
    """a heading, and the command that collects more evidence; the command can be empty"""
    old_release: str = ""
    """a sentence on a server that runs an old patch release"""
    user_file: str = ""
    """the credentials of ``--as``, if they were the only access to the servers"""


def to_document(result: Result) -> str:
    """Return the answer as JSON. The findings have the form of those of `run`."""
    from symphony_doctor.reports.json_v1 import to_json, without_commands  # noqa: PLC0415 - start-up time

    report = json.loads(to_json(result.report))
    links = []
    for link in result.answer.links:
        evidence = [{"node": note.node or None, "state": note.state, "text": note.text} for note in link.notes]
        links.append({"name": link.name, "state": link.state, "evidence": evidence})
    _, command = result.next_step
    document = {
        "schema": SCHEMA,
        **{key: report[key] for key in ("doctor", "generated_at", "cluster", "access", "problems")},
        "request": asdict(result.complaint),
        "meaning": result.meaning,
        "links": links,
        "failed_link": result.answer.failed,
        "findings": report["findings"],
        "other_problems": result.other_problems,
        "old_release": result.old_release if not result.answer.failed and result.old_release else None,
        "next_command": shell_line(*command) if command else None,
    }
    return without_commands(json.dumps(document, indent=2)) + "\n"


def to_screen(result: Result, width: int, *, color: bool, verbose: bool) -> str:
    """Return the links, then the conclusion. Unless ``verbose``, both are shortened to fit on one screen."""
    page = ReportPage(width)
    page.add((_headline(result.complaint, width), "bold"))
    for links, conclusion in _layouts(result, width, verbose=verbose):
        if verbose or page.rows() + links.rows() + conclusion.rows() <= ROWS:
            break
    page.extend(links)
    page.extend(conclusion)
    return page.text(color=color)


def _layouts(result: Result, width: int, *, verbose: bool) -> Iterator[tuple[ReportPage, ReportPage]]:
    """Yield the links and the conclusion in ever shorter forms.

    The settings go first, then the notes of the links, the further causes, the advisories, and last the next step.
    If only that step can show the cause, the count of other problems goes instead.
    """
    conclusion = _conclusion(result, width, verbose=verbose)
    for shows_settings in (True, False):
        links = ReportPage(width)
        for link in result.answer.links:
            _add_link(links, link, result.report, verbose=verbose, shows_settings=shows_settings)
        yield links, conclusion
    yield _links_by_state(result, width, shows_events=True), conclusion
    conclusion = _conclusion(result, width, verbose=False, is_short=True)
    yield _links_by_state(result, width, shows_events=True), conclusion
    links = _links_by_state(result, width, shows_events=False)
    yield links, conclusion
    if result.answer.asks_to_listen:
        yield links, _conclusion(replace(result, other_problems=0), width, verbose=False, is_short=True)
        return
    yield links, _conclusion(replace(result, next_step=("", ())), width, verbose=False, is_short=True)


def _headline(complaint: Complaint, width: int) -> str:
    """Return one line with the error and the names of a complaint. A bucket appears as its stream."""
    parts = []
    if complaint.error:
        parts.append(f'"{cut(complaint.error, width // 2)}"')
    for kind, name in asdict(complaint).items():
        if name and kind not in {"error", "bucket"}:
            parts.append(f"{kind} {name}")
    return cut(one_line(f"Why: {', '.join(parts)}"), width)


def _links_by_state(result: Result, width: int, *, shows_events: bool) -> ReportPage:
    """Return the short form of the links: one line of names for each state, and perhaps advisories and warnings."""
    page = ReportPage(width)
    links = result.answer.links
    links_by_label = by_key((_label(link), link) for link in _judged(links))
    for label, group in links_by_label.items():
        names = ", ".join(link.name for link in group)
        page.wrap([_mark_of_link(group[0]), (f" {label}: {names}", "")], indent=2, hanging=2)
    if suspects := [link.name for link in links if link.has_cause and link.state is not LinkState.FAILED]:
        page.wrap([_POSSIBLE_CAUSE, (f" possible cause: {', '.join(suspects)}", "")], indent=2, hanging=2)
    for link in links:
        has_events = link.name == "advisories" or any(note.is_quotation for note in link.notes)
        if has_events and shows_events:
            _add_link(page, link, result.report, verbose=False, shows_settings=False)
    return page


def embedded(screen: str, format_: str) -> str:
    """Return a screen without colours as a document for a ticket (``markdown``, ``paste``) or a browser (``html``)."""
    if format_ == "html":
        head = '<!DOCTYPE html>\n<html lang="en">\n<meta charset="utf-8">\n<title>symphony-doctor why</title>'
        return f"{head}\n<pre>\n{html.escape(screen)}</pre>\n</html>\n"
    if format_ == "markdown":
        longest_backtick_run = max(map(len, re.findall("`+", screen)), default=0)
        fence = "`" * max(3, longest_backtick_run + 1)
        return f"{fence}text\n{screen}{fence}\n"
    return screen


def _judged(links: tuple[Link, ...]) -> list[Link]:
    """Return the links that have failed or have no cause. A link with only a possible cause has no verdict.

    Nor have the logs and the advisories, which are evidence about the other links.
    """
    without_cause = {link.name for link in links if not link.has_cause} - {"logs", "advisories"}
    return [link for link in links if link.state is LinkState.FAILED or link.name in without_cause]


def _label(link: Link) -> str:
    """Return the state of a link as the screen names it."""
    if link.state is LinkState.PASSED:
        return "ruled out"
    return "no fault seen" if link.shows_no_fault else link.state


class _Line(Struct, frozen=True):
    """The content of a note without its node. Notes with the same content share a line on the screen."""

    state: LinkState
    is_cause: bool
    text: str
    is_listing: bool
    is_quotation: bool
    is_unchecked: bool


def _add_link(page: ReportPage, link: Link, report: Report, *, verbose: bool, shows_settings: bool) -> None:
    """Add the notes of a link: all if ``verbose``, otherwise the first, and a few of its settings and quotations.

    Equal notes of several nodes share a line. Unless ``verbose``, a line is cut to one row, or two for an advisory, a
    quotation or a read.
    """
    is_advisories = link.name == "advisories"
    # the causes among the advisories repeat other notes
    notes = [note for note in link.notes if not (is_advisories and note.cause)]
    nodes_by_line = by_key((_line_of(note), note.node) for note in notes)
    lines = list(nodes_by_line)
    if not verbose:
        lines = _main_lines(lines, _MAX_ADVISORIES if is_advisories else 1, shows_settings=shows_settings)
    for index, line in enumerate(lines):
        text = one_line(_node_prefix(nodes_by_line[line], report) + line.text)
        if not verbose:
            max_rows = 2 if is_advisories or line.is_quotation or link.name == "read" else 1
            # the indent, the mark and the name of the link take 15 columns, and wrapping leaves some unused
            text = cut(text, (page.width - 15) * max_rows - 10 * (max_rows - 1))
        mark = _mark(line, link, stands_for_link=is_advisories or not verbose)
        if line.is_quotation:
            mark = ("!", "yellow")
        elif index and line.is_listing:
            mark = (" ", "")
        heading = link.name if index == 0 else ""
        page.wrap([mark, (f" {heading:<11}", ""), (text, "")], indent=2, hanging=13)


def _line_of(note: Note) -> _Line:
    is_listing = note.is_setting and note.cause is None
    return _Line(note.state, bool(note.cause), note.text, is_listing, note.is_quotation, note.is_unchecked)


def _main_lines(lines: list[_Line], count: int, *, shows_settings: bool) -> list[_Line]:
    """Return the first ``count`` lines of a link, followed by its first quotations and settings."""
    quotations = [line for line in lines if line.is_quotation][:_MAX_QUOTATIONS]
    # a setting that is the cause is not listed again
    has_cause = lines[0].is_cause
    listings = [line for line in lines if line.is_listing and shows_settings and not has_cause][:_MAX_OWNERS]
    first = [line for line in lines if not (line.is_quotation or line.is_listing)][:count]
    # that a link was not examined is worth a row only if it has no other
    return [*(line for line in first if not line.is_unchecked), *quotations, *listings] or first[:1]


def _node_prefix(node_names: list[str], report: Report) -> str:
    """Return a prefix such as ``node1, node2: `` or ``all nodes: ``; empty if no node is named."""
    nodes = sorted({name for name in node_names if name})
    if not nodes:
        return ""
    if len(nodes) > 1 and len(nodes) == len(report.nodes):
        return "all nodes: "
    return f"{first_few(nodes, 3)}: "


def _mark(line: _Line, link: Link, *, stands_for_link: bool) -> Span:
    """Return the symbol and the style before a line: that of its state, or ``?`` for a possible cause.

    With ``stands_for_link``, a passed line gets the state of the whole link, whose worse notes may not be shown.
    """
    if line.state is not LinkState.PASSED:
        return _MARKS[line.state]
    if line.is_cause:
        return _POSSIBLE_CAUSE
    return _mark_of_link(link) if stands_for_link or link.shows_no_fault else _MARKS[line.state]


def _mark_of_link(link: Link) -> Span:
    return _NO_FAULT_SEEN if link.shows_no_fault else _MARKS[link.state]


def _conclusion(result: Result, width: int, *, verbose: bool, is_short: bool = False) -> ReportPage:
    """Return the part of the screen below the links: the causes with their remedies, and the verdict.

    ``verbose`` shows all causes in full; otherwise only the first, and the titles of the next two. ``is_short`` also
    drops those titles and the manual steps.
    """
    page = ReportPage(width)
    report = result.report
    problems = problems_of(report, verbose=True)
    if problems:
        first = problems[0]
        shown = problems if verbose else (_with_first_repair(first, is_short=is_short),)
        page.problems(shown, verbose=verbose)
    page.blank()
    if problems and report.next_reads_nodes and _gains_from_more_nodes(problems[0]):
        page.next_step(NextStep("Before a repair, read all nodes", shell_line(*report.next_command)))
    if not verbose and not is_short:
        for other in problems[1:3]:
            page.add((cut(f"Also (-v): {other.title}", page.width), ""))
    if reasons := _reasons_to_run(result):
        # `run` needs the credentials of --as if they were the only access to the servers
        run = doctor_command("run", "--creds", result.user_file) if result.user_file else doctor_command("run")
        page.wrap([(f"{run} {', and '.join(reasons)}.", "yellow")])
    if result.answer.failed:
        if result.answer.asks_to_listen:
            _add_next_step(page, result)
        page.wrap([(f"The first link that fails: {result.answer.failed}.", "bold red")])
    else:
        _add_hints(page, result)
        page.wrap([(_open_verdict(result.answer, has_possible_cause=bool(problems)), "bold yellow")])
    return page


def _reasons_to_run(result: Result) -> list[str]:
    """Return what `run` would add: the repair of a possible cause, which `why` does not offer, and other problems."""
    reasons = []
    first = next(iter(result.report.findings), None)
    if first and not result.answer.failed and any(remedy.action for remedy in first.finding.remedies[:1]):
        reasons.append(f"shows the repair of {first.code}")
    if result.other_problems:
        reasons.append(f"reports {plural(result.other_problems, 'other problem')}")
    return reasons


def _gains_from_more_nodes(problem: Problem) -> bool:
    """Tell whether a check has found the problem, and its first remedy neither has a `fix` nor reads more nodes."""
    return bool(problem.code) and not any(
        repair.fix_commands or repair.only_diagnoses for repair in problem.repairs[:1]
    )


def _with_first_repair(problem: Problem, *, is_short: bool) -> Problem:
    """Keep the first repair and its alternatives. Drop its manual steps if `fix` can do them, or if room is short."""
    if not problem.repairs:
        return problem
    repair = problem.repairs[0]
    if repair.fix_commands:
        repair = replace(repair, by_hand=())
    elif is_short and repair.by_hand:
        repair = replace(repair, title=f"{repair.title} (-v shows the steps)", by_hand=())
    alternatives = [other for other in usual_repairs(problem.repairs[1:]) if other.is_alternative]
    return replace(problem, repairs=(repair, *alternatives))


def _add_hints(page: ReportPage, result: Result) -> None:
    """Add the meaning of the error, a hint on an old release, and the command that collects more evidence."""
    # a setting that was seen is a better explanation than the usual cause
    if result.meaning and not result.answer.blames_setting:
        page.wrap([(one_line(result.meaning), "")], hanging=2)
    if result.old_release:
        page.wrap([(result.old_release, "yellow")])
    _add_next_step(page, result)


def _add_next_step(page: ReportPage, result: Result) -> None:
    heading, command = result.next_step
    if command:
        page.add((f"{heading}:", ""))
        page.add(("  ", ""), (shell_line(*command), "cyan"))


def _open_verdict(answer: Answer, *, has_possible_cause: bool) -> str:
    """Return the last line of an answer in which no link fails. It lists the links by their state."""
    verdict = "The cause above is possible, but not proven." if has_possible_cause else "No cause found."
    names_by_label = by_key((_label(link), link.name) for link in _judged(answer.links))
    for label in ("ruled out", "no fault seen", "not seen"):
        if label in names_by_label:
            verdict += f" {capitalised(label)}: {', '.join(names_by_label[label])}."
    return verdict
