"""Lets a remedy that waits for another finding name only that finding."""

from __future__ import annotations

from typing import TypeAlias

from msgspec.structs import replace

from symphony_doctor.model.finding import Remedy, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding, findings_by_root, root_id

_RootCodes: TypeAlias = dict[tuple[str, str], set[str]]
"""The codes of root causes, by the code and the node of each finding that they are or explain."""


def with_waits(report: Report) -> Report:
    """Replace the words on each blocker by the codes of the root causes that report it.

    A finding that reports a blocker can follow from another one, which is then named. The words stay if no such finding
    is in the report, as after a mute. A finding that can wait itself is never named, so no two wait for each other.
    """
    root_codes = _root_codes(report)
    findings = (
        found.with_remedies(_naming(remedy, found, root_codes) for remedy in found.finding.remedies)
        for found in report.findings
    )
    return replace(report, findings=_awaited_first(list(findings)))


def _awaited_first(findings: list[ReportedFinding]) -> tuple[ReportedFinding, ...]:
    """Move each root cause before the first one of its severity that waits for it, with all that it explains."""
    by_id = {found.id: found for found in findings}
    trees = findings_by_root(findings)
    roots = [by_id[root] for root in trees]
    roots_by_kind = by_key(((root.code, root.severity), root) for root in roots)
    ordered: dict[str, list[ReportedFinding]] = {}
    for root in roots:
        # a warning of a loss stays on top
        firsts = () if root.code.startswith("DL") else root.finding.remedies[:1]
        for code in (code for remedy in firsts for code in remedy.after):
            for awaited in roots_by_kind.pop((code, root.severity), ()):
                ordered.setdefault(awaited.id, trees[awaited.id])
        ordered.setdefault(root.id, trees[root.id])
    return tuple(found for tree in ordered.values() for found in tree)


def _root_codes(report: Report) -> _RootCodes:
    by_id = {found.id: found for found in report.findings}
    codes: _RootCodes = {}
    for found in report.findings:
        root = by_id[root_id(found, by_id)]
        if root.severity >= Severity.ERROR and not found.only_waits and not _waits(root):
            for node in ("", *found.finding.nodes):
                codes.setdefault((found.code, node), set()).add(root.code)
    return codes


def _waits(found: ReportedFinding) -> bool:
    firsts = found.finding.remedies[:1]
    return any(remedy.after or any(blocker.causes for blocker in remedy.blockers) for remedy in firsts)


def _naming(remedy: Remedy, own: ReportedFinding, root_codes: _RootCodes) -> Remedy:
    if own.code in remedy.after:
        remedy = replace(remedy, after=tuple(code for code in remedy.after if code != own.code))
    for blocker in remedy.blockers:
        if codes := {code for cause in blocker.causes for code in root_codes.get(cause, ())} - {own.code}:
            others = tuple(line for line in remedy.preconditions if line not in blocker.lines)
            remedy = replace(remedy, after=tuple(dict.fromkeys((*remedy.after, *sorted(codes)))), preconditions=others)
    return remedy
