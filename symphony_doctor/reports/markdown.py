"""Markdown for tickets, and a plain block to paste anywhere."""

from __future__ import annotations

import re
from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding, Status
from symphony_doctor.reports._problems import (
    Problem,
    explained_groups,
    problems_of,
    related_words,
    remedy_lines,
    usual_repairs,
)
from symphony_doctor.reports._summary import footer, heading, made_by, mute_lines
from symphony_doctor.reports._verdict import one_line_verdict, verdict
from symphony_doctor.reports._words import listing
from symphony_doctor.reports.changes import finding_line
from symphony_doctor.reports.probed import LEGEND, matrix

_SPECIAL = re.compile(r"([\\`*_\[\]<>|~&])")
_FIRST = re.compile(r"^([#+=-]|\d+(?=[.)]))")
"""What makes a heading, a list or a rule at the beginning of a line."""


def to_markdown(report: Report, *, verbosity: int = 0) -> str:
    """Render a report as Markdown (GitHub's): a section for each root cause, evidence as a table, commands as code."""
    verbose = verbosity > 0
    lines = [f"# {_plain(heading(report))}", "", f"**{_plain(verdict(report).text)}**", "", _plain(made_by(report))]
    if report.overview.probe is not None and (rows := matrix(report.overview.probe)):
        headers, *rest = (f"| {' | '.join(_plain(cell.strip()) for cell in row)} |" for row in rows)
        lines += ["", headers, f"|---|{'--:|' * (len(rows[0]) - 1)}", *rest, "", LEGEND]
    for problem in problems_of(report, verbose=verbose):
        lines += ["", *_problem(problem if verbose else replace(problem, repairs=usual_repairs(problem.repairs)))]
    lines += ["", "## Coverage", ""]
    lines += [f"- {_plain(each.label)}: {_plain(each.text)}" for each in footer(report, verbose=verbose)]
    return "\n".join(lines) + "\n"


def _problem(problem: Problem) -> Iterator[str]:
    yield f"## {problem.severity.word.upper()} {_plain(problem.code)} {_plain(problem.title)}"
    yield ""
    yield from (_plain(each) + "  " for each in (problem.place, *problem.details) if each)
    yield from (f"- Also: {_plain(case)}" for case in problem.cases)
    if problem.evidence:
        yield from ("", "| source | expected | actual | where |", "|---|---|---|---|")
        for each in problem.evidence:
            yield f"| {' | '.join(map(_plain, (each.source, each.expected, each.actual, each.where)))} |"
    for repair in problem.repairs:
        caution = f" ({repair.caution})" if repair.caution else ""
        yield from ("", f"{_plain(repair.title)}{_plain(caution)}:")
        if repair.parts:
            yield from ("", *(f"- **{label}:** {_plain(words)}" for label, words in repair.parts))
        if repair.fix_commands:
            yield from ("", _plain(repair.fix_lead)) if repair.fix_lead else ()
            yield from ("", *_code(repair.fix_commands), *(("", "Or by hand:") if repair.by_hand else ()))
        for block in repair.blocks:
            yield from ("", _plain(block.text)) if block.text else ()
            yield from ("", *_code(block.lines)) if block.lines else ()
    for label, findings in explained_groups(problem):
        if headlines := related_words(problem, findings):
            yield from ("", f"{label}: {_plain(headlines)}")


def _code(commands: tuple[str, ...]) -> Iterator[str]:
    # a fence is longer than any in what it holds
    longest = max((len(run) for line in commands for run in re.findall("`+", line)), default=0)
    fence = "`" * max(3, longest + 1)
    yield from (f"{fence}sh", *commands, fence)


def _plain(text: str) -> str:
    """Write a text so that Markdown shows it as it is, and no user of GitHub is called by it."""
    return _FIRST.sub(_first, _SPECIAL.sub(r"\\\1", one_line(text))).replace("@", "@<!-- -->")


def _first(match: re.Match[str]) -> str:
    # a digit cannot be escaped, what stands behind it can: an empty comment parts them
    return f"{match[0]}<!-- -->" if match[0].isdigit() else f"\\{match[0]}"


def to_paste(report: Report) -> str:
    """Render a report as one block for a chat or a ticket: verdict, versions, coverage, root causes, commands."""
    lines = [one_line_verdict(report), made_by(report), *_servers(report), _coverage(report)]
    lines += [f"{each.label.lower()}: {each.text}" for each in mute_lines(report)]
    for found in report.roots:
        if found.severity > Severity.INFO:
            lines += ["", *_root(found)]
    return "\n".join(lines) + "\n"


def _servers(report: Report) -> Iterator[str]:
    versions = by_key((node.version or "unknown version", node.name) for node in report.overview.nodes)
    if versions:
        yield f"nats-server {'; '.join(f'{one_line(each)} on {listing(names)}' for each, names in versions.items())}"


def _coverage(report: Report) -> str:
    by_sources = by_key((", ".join(node.sources) or "nothing", node.name) for node in report.nodes)
    read_from = "; ".join(f"{sources} of {listing(names)}" for sources, names in by_sources.items()) or "nothing"
    undecided = [result.code for result in report.results_of(Status.SKIPPED) if result.unproven]
    return f"read: {read_from}" + (f"; skipped: {listing(undecided)}" if undecided else "")


def _root(found: ReportedFinding) -> Iterator[str]:
    yield finding_line(found)
    for remedy in found.finding.remedies[:1]:
        yield from (f"  {line}" for line in remedy_lines(remedy))
