"""The answer of `why`, on one screen, as JSON, or in a document."""

from __future__ import annotations

import html
import json
import re
from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.diagnosis.why.answer import RequestLink, WhyAnswer
from symphony_doctor.diagnosis.why.complaint import Complaint
from symphony_doctor.diagnosis.why.context import LinkState, Note
from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import capitalised, first_few, plural
from symphony_doctor.output.reports._next_steps import NextStep
from symphony_doctor.output.reports._problems import ReportProblem, problems_of, usual_repairs
from symphony_doctor.output.reports.text.page import Span, cut
from symphony_doctor.output.reports.text.recap import ROWS
from symphony_doctor.output.reports.text.screen import ReportPage

SCHEMA = "symphony-doctor/why/v1"
_SYMBOLS = {
    LinkState.PASSED: ("✓", "green"),
    LinkState.FAILED: ("✗", "bold red"),
    LinkState.NOT_SEEN: ("\N{EN DASH}", "dim"),
}
_NO_FAULT_SEEN: Span = ("\N{MIDDLE DOT}", "green")
_POSSIBLE_CAUSE: Span = ("?", "bold yellow")
_MAX_ADVISORIES = 3
_MAX_OWNERS = 2
_MAX_QUOTATIONS = 2


class WhyResult(Struct, frozen=True):
    """The answer of `why` with everything that its screen and its JSON show.

    The findings of ``report`` are the root causes, the most certain first, and their related findings.
    """

    complaint: Complaint
    answer: WhyAnswer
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


def to_document(result: WhyResult) -> str:
    """Return the answer of `why` as a JSON document. Its findings and its cluster have the same form as in `run`."""
    from symphony_doctor.output.reports.json_v1 import to_json, without_commands  # noqa: PLC0415 - start-up time

    run_document = json.loads(to_json(result.report))
    shared_fields = {key: run_document[key] for key in ("doctor", "generated_at", "cluster", "access", "problems")}
    links = []
    for link in result.answer.links:
        evidence = [{"node": note.node or None, "state": note.state, "text": note.text} for note in link.notes]
        links.append({"name": link.name, "state": link.state, "evidence": evidence})
    # an old release is a hint only while no cause is proven
    shows_old_release = result.old_release and not result.answer.failed
    _, next_command = result.next_step

    document = {
        "schema": SCHEMA,
        **shared_fields,
        "request": asdict(result.complaint),
        "meaning": result.meaning,
        "links": links,
        "failed_link": result.answer.failed,
        "findings": run_document["findings"],
        "other_problems": result.other_problems,
        "old_release": result.old_release if shows_old_release else None,
        "next_command": shell_line(*next_command) if next_command else None,
    }
    # escape `##`, because CI systems obey `##[command]` in any output
    return without_commands(json.dumps(document, indent=2)) + "\n"


def to_screen(result: WhyResult, width: int, *, color: bool, verbose: bool) -> str:
    """Return the links, then the conclusion. Unless ``verbose``, both are shortened to fit on one screen."""
    page = ReportPage(width)
    page.add((_headline(result.complaint, width), "bold"))
    for links, conclusion in _layouts(result, width, verbose=verbose):
        if verbose or page.rows() + links.rows() + conclusion.rows() <= ROWS:
            break
    page.extend(links)
    page.extend(conclusion)
    return page.text(color=color)


def _layouts(result: WhyResult, width: int, *, verbose: bool) -> Iterator[tuple[ReportPage, ReportPage]]:
    """Yield the two parts of the screen, the links and the conclusion, in ever shorter forms.

    The caller takes the first form that fits on one screen. Each form omits one more thing than the form before it.
    """
    conclusion = _conclusion(result, width, verbose=verbose)
    # each link with its notes: first with its settings, then without
    for shows_settings in (True, False):
        links = ReportPage(width)
        for link in result.answer.links:
            _add_link(links, link, result.report, verbose=verbose, shows_settings=shows_settings)
        yield links, conclusion

    # without the notes of the links
    yield _links_by_state(result, width, shows_events=True), conclusion

    # without the further causes and the manual steps
    short_conclusion = _conclusion(result, width, verbose=False, is_short=True)
    yield _links_by_state(result, width, shows_events=True), short_conclusion

    # without the advisories and the warnings
    link_names = _links_by_state(result, width, shows_events=False)
    yield link_names, short_conclusion

    # The last form omits the next step. But if that step is `--listen`, which alone can show the cause, it stays, and
    # the count of other problems is omitted instead.
    if result.answer.asks_to_listen:
        shortest_result = replace(result, other_problems=0)
    else:
        shortest_result = replace(result, next_step=("", ()))
    yield link_names, _conclusion(shortest_result, width, verbose=False, is_short=True)


def _headline(complaint: Complaint, width: int) -> str:
    """Return one line with the error and the names of a complaint. A bucket appears as its stream."""
    parts = []
    if complaint.error:
        parts.append(f'"{cut(complaint.error, width // 2)}"')
    for kind, name in asdict(complaint).items():
        if name and kind not in {"error", "bucket"}:
            parts.append(f"{kind} {name}")
    return cut(one_line(f"Why: {', '.join(parts)}"), width)


def _links_by_state(result: WhyResult, width: int, *, shows_events: bool) -> ReportPage:
    """Return the short form of the links: a line of link names for each state, and one for those with a possible cause.

    With ``shows_events``, the advisories and the quoted warnings of the logs follow.
    """
    page = ReportPage(width)
    links = result.answer.links
    links_by_state = by_key((_state_label(link), link) for link in _links_with_verdict(links))
    for state_label, links_in_state in links_by_state.items():
        symbol = _symbol_of_link(links_in_state[0])
        names = ", ".join(link.name for link in links_in_state)
        page.wrap([symbol, (f" {state_label}: {names}", "")], indent=2, hanging=2)

    suspect_names = [link.name for link in links if link.has_cause and link.state is not LinkState.FAILED]
    if suspect_names:
        page.wrap([_POSSIBLE_CAUSE, (f" possible cause: {', '.join(suspect_names)}", "")], indent=2, hanging=2)
    if shows_events:
        for link in filter(_has_events, links):
            _add_link(page, link, result.report, verbose=False, shows_settings=False)
    return page


def _has_events(link: RequestLink) -> bool:
    """Tell whether a link shows things that have happened: advisories, or quoted lines of a log."""
    return link.name == "advisories" or any(note.is_quotation for note in link.notes)


def embed_screen(screen: str, format_: str) -> str:
    """Return a screen without colours as a document for a ticket (``markdown``, ``paste``) or a browser (``html``)."""
    if format_ == "html":
        head = '<!DOCTYPE html>\n<html lang="en">\n<meta charset="utf-8">\n<title>symphony-doctor why</title>'
        return f"{head}\n<pre>\n{html.escape(screen)}</pre>\n</html>\n"
    if format_ == "markdown":
        longest_backtick_run = max(map(len, re.findall("`+", screen)), default=0)
        fence = "`" * max(3, longest_backtick_run + 1)
        return f"{fence}text\n{screen}{fence}\n"
    return screen


def _links_with_verdict(links: tuple[RequestLink, ...]) -> list[RequestLink]:
    """Return the links that have failed or have no cause. A link with only a possible cause has no verdict.

    Nor have the logs and the advisories, which are evidence about the other links.
    """
    without_cause = {link.name for link in links if not link.has_cause} - {"logs", "advisories"}
    return [link for link in links if link.state is LinkState.FAILED or link.name in without_cause]


def _state_label(link: RequestLink) -> str:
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


def _add_link(page: ReportPage, link: RequestLink, report: Report, *, verbose: bool, shows_settings: bool) -> None:
    """Add to a page the lines of one link, each with a symbol for its state. The first has the link's name.

    Equal notes of several nodes share a line. With ``verbose``, all notes are shown in full. Otherwise only the first
    (of advisories, the first few) and a few quotations and settings are shown, and long lines are cut.
    """
    nodes_by_line = by_key((_line_of(note), note.node) for note in _notes_to_show(link))
    lines = list(nodes_by_line)
    if not verbose:
        max_notes = _MAX_ADVISORIES if link.name == "advisories" else 1
        lines = _main_lines(lines, max_notes, shows_settings=shows_settings)

    for index, line in enumerate(lines):
        is_first = index == 0
        text = one_line(_node_prefix(nodes_by_line[line], report) + line.text)
        if not verbose:
            text = _cut_to_rows(text, page.width, rows=_max_rows(line, link))
        symbol = _choose_symbol(line, link, is_first=is_first, verbose=verbose)
        heading = link.name if is_first else ""
        page.wrap([symbol, (f" {heading:<11}", ""), (text, "")], indent=2, hanging=13)


def _notes_to_show(link: RequestLink) -> list[Note]:
    """Return the notes of a link. Of the advisories, omit the causes, because these repeat other notes."""
    return [note for note in link.notes if not (link.name == "advisories" and note.cause)]


def _max_rows(line: _Line, link: RequestLink) -> int:
    """Return the rows that a line may fill without -v: two for a quotation, an advisory or a read, otherwise one."""
    return 2 if line.is_quotation or link.name in {"advisories", "read"} else 1


def _choose_symbol(line: _Line, link: RequestLink, *, is_first: bool, verbose: bool) -> Span:
    """Return the symbol before a line: a warning for a quotation, none for a further listing, else that of a state."""
    if line.is_quotation:
        return ("!", "yellow")
    if line.is_listing and not is_first:
        return (" ", "")
    return _symbol_of_line(line, link, stands_for_link=link.name == "advisories" or not verbose)


def _cut_to_rows(text: str, page_width: int, *, rows: int) -> str:
    """Cut the text of a note so that it fits into some rows beside the name of its link."""
    # the indent, the symbol and the name of the link take 15 columns, and each line break leaves up to 10 unused
    return cut(text, (page_width - 15) * rows - 10 * (rows - 1))


def _line_of(note: Note) -> _Line:
    is_listing = note.is_setting and note.cause is None
    return _Line(note.state, bool(note.cause), note.text, is_listing, note.is_quotation, note.is_unchecked)


def _main_lines(lines: list[_Line], max_notes: int, *, shows_settings: bool) -> list[_Line]:
    """Return the lines of a link that a short screen shows: its first notes, then its first quotations and settings."""
    quotations = [line for line in lines if line.is_quotation][:_MAX_QUOTATIONS]
    # a setting that is the cause is not listed again
    has_cause = lines[0].is_cause
    listings = []
    if shows_settings and not has_cause:
        listings = [line for line in lines if line.is_listing][:_MAX_OWNERS]
    first_notes = [line for line in lines if not (line.is_quotation or line.is_listing)][:max_notes]
    examined_notes = [line for line in first_notes if not line.is_unchecked]
    # that a link was not examined is worth a row only if it has no other
    return [*examined_notes, *quotations, *listings] or first_notes[:1]


def _node_prefix(node_names: list[str], report: Report) -> str:
    """Return a prefix such as ``node1, node2: `` or ``all nodes: ``; empty if no node is named."""
    nodes = sorted({name for name in node_names if name})
    if not nodes:
        return ""
    if len(nodes) > 1 and len(nodes) == len(report.nodes):
        return "all nodes: "
    return f"{first_few(nodes, 3)}: "


def _symbol_of_line(line: _Line, link: RequestLink, *, stands_for_link: bool) -> Span:
    """Return the symbol and the style before a line: that of its state, or ``?`` for a possible cause.

    With ``stands_for_link``, a passed line gets the state of the whole link, whose worse notes may not be shown.
    """
    if line.state is not LinkState.PASSED:
        return _SYMBOLS[line.state]
    if line.is_cause:
        return _POSSIBLE_CAUSE
    return _symbol_of_link(link) if stands_for_link or link.shows_no_fault else _SYMBOLS[line.state]


def _symbol_of_link(link: RequestLink) -> Span:
    return _NO_FAULT_SEEN if link.shows_no_fault else _SYMBOLS[link.state]


def _conclusion(result: WhyResult, width: int, *, verbose: bool, is_short: bool = False) -> ReportPage:
    """Return the part of the screen below the links: the causes with their remedies, further advice, and the verdict.

    ``verbose`` shows all causes in full; otherwise only the first, and the titles of the next two. ``is_short`` also
    drops those titles and the manual steps.
    """
    page = ReportPage(width)
    report = result.report
    problems = problems_of(report, verbose=True)
    if problems:
        shown_problems = problems if verbose else (_with_first_repair(problems[0], is_short=is_short),)
        page.problems(shown_problems, verbose=verbose)
    page.blank()

    # some nodes are unread, and the first problem has neither a `fix` nor a remedy that reads them
    should_read_nodes = problems and report.next_reads_nodes and _gains_from_more_nodes(problems[0])
    if should_read_nodes:
        page.next_step(NextStep("Before a repair, read all nodes", shell_line(*report.next_command)))
    if not verbose and not is_short:
        for other_problem in problems[1:3]:
            page.add((cut(f"Also (-v): {other_problem.title}", page.width), ""))
    _add_advice_to_run(page, result)

    _add_verdict(page, result, has_possible_cause=bool(problems))
    return page


def _add_advice_to_run(page: ReportPage, result: WhyResult) -> None:
    """Add a line that suggests the command `run`, if there are reasons for it.

    If the credentials of --as were the only access to the servers, `run` needs them too, as --creds.
    """
    if reasons := _reasons_to_run(result):
        run_command = doctor_command("run", "--creds", result.user_file) if result.user_file else doctor_command("run")
        page.wrap([(f"{run_command} {', and '.join(reasons)}.", "yellow")])


def _add_verdict(page: ReportPage, result: WhyResult, *, has_possible_cause: bool) -> None:
    """Add the last lines of the screen: the first link that fails, or else hints and the state of all links."""
    failed_link = result.answer.failed
    if not failed_link:
        _add_hints(page, result)
        page.wrap([(_open_verdict(result.answer, has_possible_cause=has_possible_cause), "bold yellow")])
        return
    if result.answer.asks_to_listen:
        _add_next_step(page, result)
    page.wrap([(f"The first link that fails: {failed_link}.", "bold red")])


def _reasons_to_run(result: WhyResult) -> list[str]:
    """Return what `run` would add: the repair of a possible cause, which `why` does not offer, and other problems."""
    reasons = []
    if result.report.findings and not result.answer.failed:
        possible_cause = result.report.findings[0]
        remedies = possible_cause.finding.remedies
        if remedies and remedies[0].action:
            reasons.append(f"shows the repair of {possible_cause.code}")
    if result.other_problems:
        reasons.append(f"reports {plural(result.other_problems, 'other problem')}")
    return reasons


def _gains_from_more_nodes(problem: ReportProblem) -> bool:
    """Tell whether a check has found the problem, and its first remedy neither has a `fix` nor reads more nodes."""
    return bool(problem.code) and not any(
        repair.fix_commands or repair.only_diagnoses for repair in problem.repairs[:1]
    )


def _with_first_repair(problem: ReportProblem, *, is_short: bool) -> ReportProblem:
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


def _add_hints(page: ReportPage, result: WhyResult) -> None:
    """Add the meaning of the error, a hint on an old release, and the command that collects more evidence."""
    # a setting that was seen is a better explanation than the usual cause
    if result.meaning and not result.answer.blames_setting:
        page.wrap([(one_line(result.meaning), "")], hanging=2)
    if result.old_release:
        page.wrap([(result.old_release, "yellow")])
    _add_next_step(page, result)


def _add_next_step(page: ReportPage, result: WhyResult) -> None:
    heading, command = result.next_step
    if command:
        page.add((f"{heading}:", ""))
        page.add(("  ", ""), (shell_line(*command), "cyan"))


def _open_verdict(answer: WhyAnswer, *, has_possible_cause: bool) -> str:
    """Return the last line of an answer in which no link fails. It lists the links by their state."""
    verdict = "The cause above is possible, but not proven." if has_possible_cause else "No cause found."
    names_by_label = by_key((_state_label(link), link.name) for link in _links_with_verdict(answer.links))
    for label in ("ruled out", "no fault seen", "not seen"):
        if label in names_by_label:
            verdict += f" {capitalised(label)}: {', '.join(names_by_label[label])}."
    return verdict
