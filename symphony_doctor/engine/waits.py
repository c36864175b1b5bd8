"""Lets a remedy that waits for another finding name only that finding."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.model.finding import Blocker, Remedy, Severity
from symphony_doctor.model.report import Report, ReportedFinding


def with_waits(report: Report) -> Report:
    """Replace the words on each blocker by the codes of the root causes that report it.

    The words stay if no such finding is in the report, as after a mute. A finding that waits itself is never named, so
    no two wait for each other.
    """
    causes = [found for found in report.roots if found.severity >= Severity.ERROR and not _waits(found)]
    findings = (
        found.with_remedies(_naming(remedy, found, causes) for remedy in found.finding.remedies)
        for found in report.findings
    )
    return replace(report, findings=tuple(findings))


def _waits(found: ReportedFinding) -> bool:
    return any(remedy.blockers or remedy.after for remedy in found.finding.remedies[:1])


def _naming(remedy: Remedy, own: ReportedFinding, causes: list[ReportedFinding]) -> Remedy:
    if own.code in remedy.after:
        remedy = replace(remedy, after=tuple(code for code in remedy.after if code != own.code))
    for blocker in remedy.blockers:
        if codes := [code for code in _codes(blocker, causes) if code != own.code]:
            others = tuple(line for line in remedy.preconditions if line not in blocker.lines)
            remedy = replace(remedy, after=tuple(dict.fromkeys((*remedy.after, *codes))), preconditions=others)
    return remedy


def _codes(blocker: Blocker, causes: list[ReportedFinding]) -> Iterator[str]:
    for found in causes:
        if any((found.code, node) in blocker.causes for node in ("", *found.finding.nodes)):
            yield found.code
