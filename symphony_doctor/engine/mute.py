"""Takes findings that are known out of a report, and keeps account of them.

What a muted finding explains stays folded beneath it. A mute is over after its last day, and where the finding, or what
it explains, is worse than it was when it was muted: what is muted once is not muted whatever becomes of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, date, datetime
from fnmatch import fnmatchcase

from msgspec.structs import replace

from symphony_doctor.model.check import Check
from symphony_doctor.model.finding import Severity, Subject, account_of
from symphony_doctor.model.judging import Mute
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import MuteResult, MuteState, Report, ReportedFinding, Status


def mute(report: Report, checks: Iterable[Check], mutes: Iterable[Mute]) -> Report:
    """Return the report with the findings that are muted in ``muted``, and what became of each mute in ``mutes``."""
    every = tuple(mutes)
    if not every:
        return report
    usual = {check.code: check.severity for check in checks}
    day = datetime.fromtimestamp(report.generated_at, UTC).date()
    trees = _Trees(report.findings)
    limits = {each: each.severity or usual.get(each.code, Severity.INFO) for each in every}
    done = tuple(_apply(each, limits, report, trees, day) for each in every)
    gone = {item.id for each in done for id_ in each.findings for item in trees.below(id_)}
    return replace(
        report,
        findings=tuple(item for item in report.findings if item.id not in gone),
        muted=tuple(item for item in report.findings if item.id in gone),
        mutes=done,
    )


def has_mute(item: ReportedFinding, mutes: Iterable[Mute]) -> bool:
    """Tell whether a mute names a finding, so that the operator knows it."""
    return any(each.code == item.code and _is_meant(each, item.finding.subject) for each in mutes)


class _Trees:
    """Findings with all that they explain."""

    def __init__(self, findings: tuple[ReportedFinding, ...]) -> None:
        self._by_id = {item.id: item for item in findings}
        self._children = by_key((item.cause, item.id) for item in findings if item.cause is not None)

    def below(self, id_: str) -> Iterator[ReportedFinding]:
        """Yield a finding and all that it explains, each once."""
        pending = [id_]
        seen = {id_}
        while pending:
            at = pending.pop()
            yield self._by_id[at]
            fresh = [child for child in self._children.get(at, ()) if child not in seen]
            seen.update(fresh)
            pending += fresh


def _apply(each: Mute, limits: Mapping[Mute, Severity], report: Report, trees: _Trees, day: date) -> MuteResult:
    limit = limits[each]
    found = [
        item
        for item in report.findings
        if item.code == each.code
        and (_is_meant(each, item.finding.subject) or _is_meant_with_others(each, item, limits, trees, day))
    ]
    if day > each.until:
        return MuteResult(each, MuteState.EXPIRED, limit, (), tuple(item.id for item in found))
    if not found:
        decided = any(
            result.code == each.code and result.status in {Status.PASSED, Status.FAILED} for result in report.results
        )
        return MuteResult(each, MuteState.UNUSED if decided else MuteState.UNDECIDED, limit, (), ())
    worse = {item.id: None for item in found if any(below.severity > limit for below in trees.below(item.id))}
    return MuteResult(
        each,
        MuteState.WORSE if worse else MuteState.ACTIVE,
        limit,
        tuple(item.id for item in found if item.id not in worse),
        tuple(worse),
    )


def _is_meant_with_others(
    each: Mute, item: ReportedFinding, limits: Mapping[Mute, Severity], trees: _Trees, day: date
) -> bool:
    """Tell whether a mute is for a former subject of a finding, and mutes that still apply are for all the others."""
    former = item.finding.former_subjects
    if not any(_is_meant(each, subject) for subject in former):
        return False
    worst = max(below.severity for below in trees.below(item.id))
    valid = [other for other in limits if other.code == item.code and day <= other.until and worst <= limits[other]]
    return all(any(_is_meant(other, subject) for other in (each, *valid)) for subject in former)


def _is_meant(each: Mute, subject: Subject) -> bool:
    account = account_of(subject)
    # brackets are no pattern: they stand in addresses
    pattern = each.object.replace("[", "[[]")
    return (each.account is None or each.account == account) and fnmatchcase(subject.name, pattern)
