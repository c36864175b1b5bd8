"""Progress lines of `run --wait`, one for each change."""

from __future__ import annotations

from collections.abc import Iterator
from collections.abc import Set as AbstractSet

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.output.reports._words import listing, plural
from symphony_doctor.output.reports.changes import finding_line

_MAX_LISTED = 8
"""The lines of one kind that are shown during the wait. The report at the end has all."""

_PASSES = "normal while a cluster starts"
_NEEDS_REPAIR = "needs a repair"
_MAY_RESOLVE = "may pass by itself"


def waiting_lines(
    before: Report | None,
    now: Report,
    transient_codes: AbstractSet[str],
    persistent_codes: AbstractSet[str],
    seconds_left: float,
) -> Iterator[str]:
    """Yield why a cluster is not healthy yet: a summary, then the problems. Yield nothing if that has not changed.

    The findings of ``transient_codes`` are normal while a cluster starts, because Symphony's nodes retry for several
    minutes until they have a quorum. Only an operator can remove the findings of ``persistent_codes``.
    """
    if before is not None and is_unchanged(before, now):
        return
    problems = _problems(now)
    missing_evidence = _missing_evidence(now)
    transient = [problem for problem in problems if problem.code in transient_codes]
    persistent = [problem for problem in problems if problem.code in persistent_codes]
    others = [problem for problem in problems if problem.code not in transient_codes | persistent_codes]
    summary = _summarize(len(transient), len(others), len(persistent), is_data_missing=bool(missing_evidence))
    yield f"still waiting, at most {seconds_left:.0f} s: {summary}"
    yield from _problem_lines(persistent, _NEEDS_REPAIR)
    yield from _problem_lines(others, _MAY_RESOLVE)
    yield from _problem_lines(transient, _PASSES)
    yield from (f"  missing: {reason}" for reason in missing_evidence[:_MAX_LISTED])


def _summarize(transient_count: int, other_count: int, persistent_count: int, *, is_data_missing: bool) -> str:
    """Count the problems that keep a cluster from being healthy, by whether waiting can help. Omit counts of 0."""
    summary = []
    if transient_count:
        summary.append(f"{plural(transient_count, 'problem')} expected while a cluster starts")
    if other_count:
        summary.append(f"{plural(other_count, 'problem')} that may pass")
    if persistent_count:
        summary.append(f"{plural(persistent_count, 'problem')} to repair")
    if is_data_missing:
        summary.append("missing data")
    return ", ".join(summary)


def _problem_lines(problems: list[ReportedFinding], outlook: str) -> Iterator[str]:
    """Yield a line for each of the first problems, and one that counts the rest. Each line ends with ``outlook``."""
    yield from (f"  {finding_line(problem)}: {outlook}" for problem in problems[:_MAX_LISTED])
    if len(problems) > _MAX_LISTED:
        yield f"  and {len(problems) - _MAX_LISTED} more: {outlook}"


def futile_line(report: Report) -> str:
    """Return why a wait has ended before its time."""
    codes = list(dict.fromkeys(problem.code for problem in _problems(report)))
    if not codes:
        return "stopped waiting: the permissions of files do not change by themselves"
    return f"stopped waiting: {listing(codes, 3)} {'needs' if len(codes) == 1 else 'need'} a repair"


def is_unchanged(before: Report, now: Report) -> bool:
    """Tell whether two reports have the same problems and lack the same evidence."""
    return _state(before) == _state(now)


def _state(report: Report) -> object:
    return {(problem.id, problem.severity) for problem in _problems(report)}, _missing_evidence(report)


def _problems(report: Report) -> list[ReportedFinding]:
    """Return the root causes that are more than notes."""
    return [root for root in report.roots if root.severity > Severity.INFO]


def _missing_evidence(report: Report) -> list[str]:
    reasons = (*report.unseen, *(result.reason for result in report.results if result.unproven))
    return list(dict.fromkeys(one_line(reason) for reason in reasons))
