"""Markdown for tickets, and a plain block to paste anywhere."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import CheckStatus, Report, ReportedFinding
from symphony_doctor.output.reports._problems import (
    MergedRemedy,
    ReportProblem,
    explained_groups,
    problems_of,
    related_text,
    remedy_lines,
    usual_repairs,
)
from symphony_doctor.output.reports._summary import footer, heading, made_by, mute_lines
from symphony_doctor.output.reports._verdict import one_line_verdict, verdict
from symphony_doctor.output.reports._words import listing
from symphony_doctor.output.reports.changes import finding_line
from symphony_doctor.output.reports.probed import LEGEND, matrix

_SPECIAL = re.compile(r"([\\`*_\[\]<>|~&])")
_LINE_START_SYNTAX = re.compile(r"^([#+=-]|\d+(?=[.)]))")
"""What makes a heading, a list or a rule at the beginning of a line."""


def to_markdown(report: Report, *, verbosity: int = 0) -> str:
    """Render a report as Markdown (GitHub's): a section for each root cause, evidence as a table, commands as code."""
    verbose = verbosity > 0
    lines = [f"# {_escape(heading(report))}", "", f"**{_escape(verdict(report).text)}**", "", _escape(made_by(report))]
    probe_rows = matrix(report.overview.probe) if report.overview.probe is not None else []
    if probe_rows:
        lines += ["", *_probe_table(probe_rows), "", LEGEND]
    for problem in problems_of(report, verbose=verbose):
        shown = problem if verbose else replace(problem, repairs=usual_repairs(problem.repairs))
        lines += ["", *_problem_section(shown)]
    lines += ["", "## Coverage", ""]
    lines += [f"- {_escape(notice.label)}: {_escape(notice.text)}" for notice in footer(report, verbose=verbose)]
    return "\n".join(lines) + "\n"


def _probe_table(rows: list[list[str]]) -> list[str]:
    """Return the matrix of a probe as a table. Its first row is the header, and its times are aligned to the right."""
    header, *body = (_table_row(map(str.strip, row)) for row in rows)
    time_column_count = len(rows[0]) - 1
    return [header, "|---|" + "--:|" * time_column_count, *body]


def _table_row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(map(_escape, cells))} |"


def _problem_section(problem: ReportProblem) -> Iterator[str]:
    """Yield the lines for one problem: its heading, details, evidence, repairs and related findings."""
    yield f"## {problem.severity.word.upper()} {_escape(problem.code)} {_escape(problem.title)}"
    yield ""
    # two spaces at the end are a line break in Markdown
    yield from (_escape(text) + "  " for text in (problem.place, *problem.details) if text)
    yield from (f"- Also: {_escape(case)}" for case in problem.cases)
    if problem.evidence:
        yield from ("", "| source | expected | actual | where |", "|---|---|---|---|")
        for entry in problem.evidence:
            yield _table_row((entry.source, entry.expected, entry.actual, entry.where))
    for repair in problem.repairs:
        yield from _repair_lines(repair)
    # the related findings get one line for each group, with their titles
    for label, findings in explained_groups(problem):
        if headlines := related_text(problem, findings):
            yield from ("", f"{label}: {_escape(headlines)}")


def _repair_lines(repair: MergedRemedy) -> Iterator[str]:
    """Yield the title of a repair, its `fix` commands and its manual steps, each after an empty line.

    ``parts`` are labelled notes on the repair. Each of the ``blocks`` is a manual step: a sentence, and then its
    command lines.
    """
    caution = f" ({repair.caution})" if repair.caution else ""
    yield from ("", f"{_escape(repair.title)}{_escape(caution)}:")
    if repair.parts:
        yield ""
        yield from (f"- **{label}:** {_escape(text)}" for label, text in repair.parts)
    if repair.fix_commands:
        yield from _fix_command_lines(repair)
    for block in repair.blocks:
        if block.text:
            yield from ("", _escape(block.text))
        if block.lines:
            yield from ("", *_code_block(block.lines))


def _fix_command_lines(repair: MergedRemedy) -> Iterator[str]:
    """Yield where to run the `fix` commands of a repair, the commands, and a lead-in if manual steps follow."""
    if repair.fix_lead:
        yield from ("", _escape(repair.fix_lead))
    yield from ("", *_code_block(repair.fix_commands))
    if repair.by_hand:
        yield from ("", "Or by hand:")


def _code_block(commands: tuple[str, ...]) -> Iterator[str]:
    """Yield commands in a fence that is longer than any run of backticks in them."""
    backtick_runs = re.findall("`+", "\n".join(commands))
    longest_run = max(map(len, backtick_runs), default=0)
    fence = "`" * max(3, longest_run + 1)
    yield from (f"{fence}sh", *commands, fence)


def _escape(text: str) -> str:
    """Escape a text, so that Markdown shows it literally and GitHub notifies no user for an ``@name`` in it."""
    return _LINE_START_SYNTAX.sub(_escape_line_start, _SPECIAL.sub(r"\\\1", one_line(text))).replace("@", "@<!-- -->")


def _escape_line_start(match: re.Match[str]) -> str:
    # a digit cannot be escaped, so an empty comment separates it from the dot or bracket that would begin a list
    return f"{match[0]}<!-- -->" if match[0].isdigit() else f"\\{match[0]}"


def to_paste(report: Report) -> str:
    """Render a report as one block for a chat or a ticket: verdict, versions, coverage, root causes, commands."""
    lines = [one_line_verdict(report), made_by(report), *_servers(report), _coverage(report)]
    lines += [f"{notice.label.lower()}: {notice.text}" for notice in mute_lines(report)]
    for root in report.roots:
        if root.severity > Severity.INFO:
            lines += ["", *_root_lines(root)]
    return "\n".join(lines) + "\n"


def _servers(report: Report) -> Iterator[str]:
    nodes_by_version = by_key((node.version or "unknown version", node.name) for node in report.overview.nodes)
    versions = [f"{one_line(version)} on {listing(names)}" for version, names in nodes_by_version.items()]
    if versions:
        yield f"nats-server {'; '.join(versions)}"


def _coverage(report: Report) -> str:
    by_sources = by_key((", ".join(node.sources) or "nothing", node.name) for node in report.nodes)
    read_from = "; ".join(f"{sources} of {listing(names)}" for sources, names in by_sources.items()) or "nothing"
    skipped_codes = [result.code for result in report.results_of(CheckStatus.SKIPPED) if result.unproven]
    return f"read: {read_from}" + (f"; skipped: {listing(skipped_codes)}" if skipped_codes else "")


def _root_lines(root: ReportedFinding) -> Iterator[str]:
    yield finding_line(root)
    for remedy in root.finding.remedies[:1]:
        yield from (f"  {line}" for line in remedy_lines(remedy))
