"""The answer of `why`, on one screen, as JSON, or in a document."""

from __future__ import annotations

import html
import json
import re

from msgspec import Struct
from msgspec.structs import asdict, replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.command import doctor_command, shell_line
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.reports._next_steps import first_command
from symphony_doctor.reports._problems import problems_of
from symphony_doctor.reports.text.page import cut
from symphony_doctor.reports.text.recap import ROWS
from symphony_doctor.reports.text.screen import ReportPage
from symphony_doctor.why.answer import Answer, Link
from symphony_doctor.why.complaint import Complaint
from symphony_doctor.why.context import LinkState

SCHEMA = "symphony-doctor/why/v1"
_MARKS = {
    LinkState.PASSED: ("✓", "green"),
    LinkState.FAILED: ("✗", "bold red"),
    LinkState.NOT_SEEN: ("\N{EN DASH}", "dim"),
}
_MAX_ADVISORIES = 3


class Result(Struct, frozen=True):
    """The findings of ``report`` are the root causes, the most certain first, and their related findings."""

    complaint: Complaint
    answer: Answer
    report: Report
    meaning: str
    """the usual cause of the error with its remedy"""
    settings: str
    """the settings in effect that concern the error"""
    other_problems: int
    next_step: tuple[str, tuple[str, ...]]
    old_release: str = ""
    """a sentence on a server that runs an old patch release"""
    user_file: str = ""
    """the credentials of ``--as``, if they were the only access to the servers"""

    @property
    def explanation(self) -> str:
        """Return the meaning and the settings."""
        return f"{self.meaning} {self.settings}".strip()


def to_document(result: Result) -> str:
    """Return the answer as JSON. The findings have the form of those of `run`."""
    from symphony_doctor.reports.json_v1 import to_json, without_commands  # noqa: PLC0415 - start-up time

    report = json.loads(to_json(result.report))
    links = [
        {
            "name": each.name,
            "state": each.state,
            "evidence": [{"node": it.node or None, "state": it.state, "text": it.text} for it in each.notes],
        }
        for each in result.answer.links
    ]
    document = {
        "schema": SCHEMA,
        **{key: report[key] for key in ("doctor", "generated_at", "cluster", "access", "problems")},
        "request": asdict(result.complaint),
        "meaning": result.explanation,
        "links": links,
        "failed_link": result.answer.failed,
        "findings": report["findings"],
        "other_problems": result.other_problems,
        "old_release": result.old_release if not result.answer.failed and result.old_release else None,
        "next_command": shell_line(*command) if (command := result.next_step[1]) else None,
    }
    return without_commands(json.dumps(document, indent=2)) + "\n"


def to_screen(result: Result, width: int, *, color: bool, verbose: bool) -> str:
    """Return the links, then the cause. If both do not fit, the links that did not fail share lines."""
    page = ReportPage(width)
    end = _conclusion(result, width, verbose=verbose)
    links = result.answer.links
    names = (
        f"{kind} {name}" for kind, name in asdict(result.complaint).items() if name and kind not in {"error", "bucket"}
    )
    error = result.complaint.error and f'"{cut(result.complaint.error, width // 2)}"'
    page.add((cut(one_line(f"Why: {', '.join(filter(None, (error, *names)))}"), width), "bold"))
    whole = ReportPage(width)
    for link in links:
        _add_link(whole, link, result.report, verbose=verbose)
    if verbose or page.rows() + whole.rows() + end.rows() <= ROWS:
        page.extend(whole)
    else:
        for (state, label), some in by_key(((it.state, _label(it)), it.name) for it in _judged(links)).items():
            page.wrap([_MARKS[state], (f" {label}: {', '.join(some)}", "")], indent=2, hanging=2)
        for link in (each for each in links if each.name == "advisories"):
            _add_link(page, link, result.report, verbose=False)
    # the meaning of the error always stays
    for shorter in (replace(result, settings=""), replace(result, settings="", next_step=("", ()))):
        if not verbose and page.rows() + end.rows() > ROWS:
            end = _conclusion(shorter, width, verbose=False, is_short=True)
    page.extend(end)
    return page.text(color=color)


def embedded(screen: str, format_: str) -> str:
    """Return a screen without colours as a document for a ticket (``markdown``, ``paste``) or a browser (``html``)."""
    if format_ == "html":
        head = '<!DOCTYPE html>\n<html lang="en">\n<meta charset="utf-8">\n<title>symphony-doctor why</title>'
        return f"{head}\n<pre>\n{html.escape(screen)}</pre>\n</html>\n"
    if format_ == "markdown":
        fence = "`" * max(3, 1 + max(map(len, re.findall("`+", screen)), default=0))
        return f"{fence}text\n{screen}{fence}\n"
    return screen


def _judged(links: tuple[Link, ...]) -> list[Link]:
    """Return the links without those that have a possible cause: they have not failed, and are not ruled out."""
    return [it for it in links if it.state is LinkState.FAILED or not it.has_cause]


def _label(link: Link) -> str:
    return "partly seen" if link.is_partly_seen else link.state


def _add_link(page: ReportPage, link: Link, report: Report, *, verbose: bool) -> None:
    is_list = link.name == "advisories"
    notes = by_key(((it.state, bool(it.cause), it.text), it.node) for it in link.notes if not (is_list and it.cause))
    for at, ((state, is_cause, text), names) in enumerate(
        [*notes.items()][: None if verbose else _MAX_ADVISORIES if is_list else 1]
    ):
        nodes = sorted({*names} - {""})
        line = one_line(
            f"{'all nodes' if len(nodes) == len(report.nodes) > 1 else first_few(nodes, 3)}: " * bool(nodes) + text
        )
        if state is LinkState.PASSED and link.is_partly_seen and not (is_cause or verbose or is_list):
            line = f"partly seen; {line}"
        mark = (
            ("?", "bold yellow")
            if is_cause and state is LinkState.PASSED
            else _MARKS[link.state if state is LinkState.PASSED and (is_list or not verbose) else state]
        )
        shown = line if verbose else cut(line, (page.width - 15) * (1 + is_list))
        page.wrap([mark, (f" {'' if at else link.name:<11}", ""), (shown, "")], indent=2, hanging=13)


def _conclusion(result: Result, width: int, *, verbose: bool, is_short: bool = False) -> ReportPage:
    page = ReportPage(width)
    answer = result.answer
    report = result.report
    first, *others = problems_of(report, verbose=True) or [None]
    if first is not None:
        page.first_command = first_command(report) if first.code and report.next_reads_nodes else None
        short = tuple(replace(it, by_hand=() if it.fix_commands else it.by_hand) for it in first.repairs[:1])
        if is_short and short and short[0].by_hand:
            short = (replace(short[0], title=f"{short[0].title} (-v shows the steps)", by_hand=()),)
        page.problems(
            filter(None, (first, *others)) if verbose else [replace(first, repairs=short)],
            verbose=verbose,
        )
    page.blank()
    for other in filter(None, [] if verbose or is_short else others[:2]):
        page.add((cut(f"Also (-v): {other.title}", page.width), ""))
    if result.other_problems:
        # the diagnosis has also used the credentials of --as
        run = doctor_command("run", *(("--creds", result.user_file) if result.user_file else ()))
        page.wrap([(f"{run} reports {plural(result.other_problems, 'other problem')}.", "yellow")])
    if answer.failed:
        page.wrap([(f"The first link that fails: {answer.failed}.", "bold red")])
        return page
    if result.explanation:
        page.wrap([(one_line(result.explanation), "")], hanging=2)
    if result.old_release:
        page.wrap([(result.old_release, "yellow")])
    if result.next_step[1]:
        page.add((f"{result.next_step[0]}:", ""))
        page.add(("  ", ""), (shell_line(*result.next_step[1]), "cyan"))
    names_of = by_key((_label(link), link.name) for link in _judged(answer.links))
    headings = {"passed": "Ruled out", "partly seen": "Partly seen", "not seen": "Not seen"}
    words = (f" {heading}: {', '.join(names_of[label])}." for label, heading in headings.items() if label in names_of)
    page.wrap(
        [
            (
                ("The cause above is possible, but not proven." if first else "No cause found.") + "".join(words),
                "bold yellow",
            )
        ]
    )
    return page
