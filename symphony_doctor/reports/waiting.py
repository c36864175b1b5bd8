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
"""Lines of one kind: who waits reads the first ones, the report at the end has all."""

_PASSES = "normal while a cluster starts"
_STAYS = "needs a repair"
_UNKNOWN = "may pass by itself"


def waiting_lines(
    before: Report | None, now: Report, transient: AbstractSet[str], lasting: AbstractSet[str], left: float
) -> Iterator[str]:
    """Yield what keeps a report from healthy, with ``left`` seconds to go; nothing where that is as it was before.

    ``transient`` are the codes of the checks that see what passes by itself while a cluster starts: the
    specification's section on starting says that nodes retry for several minutes until there is a quorum.
    ``lasting`` are those whose findings only an operator can remove.
    """
    if before is not None and is_unchanged(before, now):
        return
    found = _found(now)
    lacking = _lacking(now)
    passing = [each for each in found if each.code in transient]
    staying = [each for each in found if each.code in lasting]
    others = [each for each in found if each.code not in transient | lasting]
    parts = []
    if passing:
        parts.append(f"{plural(len(passing), 'problem')} expected while a cluster starts")
    if others:
        parts.append(f"{plural(len(others), 'problem')} that may pass")
    if staying:
        parts.append(f"{plural(len(staying), 'problem')} to repair")
    if lacking:
        parts.append("missing data")
    yield f"still waiting, at most {left:.0f} s: {', '.join(parts)}"
    for kind, words in ((staying, _STAYS), (others, _UNKNOWN), (passing, _PASSES)):
        yield from (f"  {finding_line(each)}: {words}" for each in kind[:_MAX_LISTED])
        if len(kind) > _MAX_LISTED:
            yield f"  and {len(kind) - _MAX_LISTED} more: {words}"
    yield from (f"  missing: {each}" for each in lacking[:_MAX_LISTED])


def futile_line(report: Report) -> str:
    """Return why a wait has ended before its time."""
    codes = list(dict.fromkeys(each.code for each in _found(report)))
    if not codes:
        return "stopped waiting: the permissions of files do not change by themselves"
    return f"stopped waiting: {listing(codes, 3)} {'needs' if len(codes) == 1 else 'need'} a repair"


def is_unchanged(before: Report, now: Report) -> bool:
    """Tell whether the same things keep two reports from healthy."""
    return _state(before) == _state(now)


def _state(report: Report) -> object:
    return {(each.id, each.severity) for each in _found(report)}, _lacking(report)


def _found(report: Report) -> list[ReportedFinding]:
    """Return the roots that keep a cluster from healthy."""
    return [each for each in report.roots if each.severity > Severity.INFO]


def _lacking(report: Report) -> list[str]:
    reasons = (*report.unseen, *(result.reason for result in report.results if result.unproven))
    return list(dict.fromkeys(one_line(each) for each in reasons))
