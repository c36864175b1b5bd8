"""Narrows a report to the findings that are new or worse since an earlier report, its baseline."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.report import BaselineChanges, EarlierFinding, Report, ReportedFinding
from symphony_doctor.output.reports.comparison import compare, severity_of
from symphony_doctor.output.reports.json_v1 import FindingV1, ReportV1, convert


def narrow_to_baseline_changes(report: Report, before: ReportV1) -> Report:
    """Return the report with only the findings that are new or worse since the baseline ``before``.

    The field ``since`` of the result lists what became of the other findings of the baseline.
    A new finding whose cause is no longer shown becomes a root cause.
    """
    # compare in the baseline's JSON format; ``still`` are unchanged findings, and ``unknown`` those that this run
    # cannot confirm or rule out
    comparison = compare(before, convert(report))
    worse_ids = {current.id for earlier, current in comparison.changed if severity_of(current) > severity_of(earlier)}
    milder = [current for _, current in comparison.changed if current.id not in worse_ids]
    shown_ids = {finding.id for finding in comparison.new} | worse_ids

    changes = BaselineChanges(
        at=before.generated_at,
        still=tuple(map(_earlier_finding, (*comparison.still, *milder))),
        gone=tuple(map(_earlier_finding, comparison.gone)),
        unknown=tuple(map(_earlier_finding, comparison.unknown)),
    )
    return replace(report, findings=_select_findings(report, shown_ids), since=changes)


def _select_findings(report: Report, ids: set[str]) -> tuple[ReportedFinding, ...]:
    """Return the findings with these IDs. A finding whose cause is not among them loses the link to that cause."""
    selected = []
    for reported in report.findings:
        if reported.id in ids:
            cause = reported.cause if reported.cause in ids else None
            selected.append(replace(reported, cause=cause))
    return tuple(selected)


def _earlier_finding(finding: FindingV1) -> EarlierFinding:
    return EarlierFinding(finding.id, finding.code, severity_of(finding), finding.title)
