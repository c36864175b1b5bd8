"""Progress lines of `run --wait`, one for each change."""

from __future__ import annotations

from collections.abc import Iterator
from collections.abc import Set as AbstractSet

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.reports._words import listing, plural
from symphony_doctor.reports.changes import finding_line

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
    summary = []
    if transient:
        summary.append(f"{plural(len(transient), 'problem')} expected while a cluster starts")
    if others:
        summary.append(f"{plural(len(others), 'problem')} that may pass")
    if persistent:
        summary.append(f"{plural(len(persistent), 'problem')} to repair")
    if missing_evidence:
        summary.append("missing data")
    yield f"still waiting, at most {seconds_left:.0f} s: {', '.join(summary)}"
    for group, outlook in ((persistent, _NEEDS_REPAIR), (others, _MAY_RESOLVE), (transient, _PASSES)):
        yield from (f"  {finding_line(problem)}: {outlook}" for problem in group[:_MAX_LISTED])
        if len(group) > _MAX_LISTED:
            yield f"  and {len(group) - _MAX_LISTED} more: {outlook}"
    yield from (f"  missing: {reason}" for reason in missing_evidence[:_MAX_LISTED])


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
