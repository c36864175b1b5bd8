"""The comparison of two saved reports: which findings are new, gone, unchanged, worse or better."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.output.reports._words import ascii_only, listing, plural
from symphony_doctor.output.reports.json_v1 import FindingV1, ReportV1, SubjectV1

SCHEMA: Final = "symphony-doctor/compare/v1"


class ReportComparison(Struct, frozen=True):
    """The findings of two reports, by what became of them.

    ``changed`` has the earlier and the current finding where the severity differs. ``undecided`` has the codes of the
    checks that ran only for the earlier report. Their findings may still exist, so they are ``unknown``, not ``gone``.
    """

    new: tuple[FindingV1, ...]
    gone: tuple[FindingV1, ...]
    still: tuple[FindingV1, ...]
    changed: tuple[tuple[FindingV1, FindingV1], ...]
    unknown: tuple[FindingV1, ...]
    undecided: tuple[str, ...]

    @property
    def is_worse(self) -> bool:
        """Tell whether something above info is new, or a finding is worse than it was."""
        has_new_problem = any(severity_of(finding) > Severity.INFO for finding in self.new)
        return has_new_problem or any(severity_of(after) > severity_of(before) for before, after in self.changed)


def compare(before: ReportV1, after: ReportV1) -> ReportComparison:
    """Sort the findings of two reports by what became of them.

    Findings are matched by ID, which is the same for the same problem in every run. Summaries are ignored.
    """
    current_by_id = {finding.id: finding for finding in _without_summaries(after.findings)}
    # muted findings take part in the matching, so that one whose mute has ended does not count as new
    earlier_findings = _without_summaries((*before.findings, *before.muted))
    earlier_by_id = _by_current_id(earlier_findings, (*current_by_id.values(), *after.muted))

    new = []
    unchanged = []
    changed = []
    for finding_id, current in current_by_id.items():
        earlier = earlier_by_id.get(finding_id)
        if earlier is None:
            new.append(current)
        elif earlier.severity == current.severity:
            unchanged.append(current)
        else:
            changed.append((earlier, current))

    absent = _absent_from(after, earlier_by_id)
    # only a check that ran again shows that its finding is gone
    checked_codes = _completed_check_codes(after)
    return ReportComparison(
        new=tuple(new),
        gone=tuple(finding for finding in absent if finding.code in checked_codes),
        still=tuple(unchanged),
        changed=tuple(changed),
        unknown=tuple(finding for finding in absent if finding.code not in checked_codes),
        # the checks that were completed only for the earlier report
        undecided=tuple(sorted(_completed_check_codes(before) - checked_codes)),
    )


def _without_summaries(findings: Iterable[FindingV1]) -> list[FindingV1]:
    """Return the findings except those that only stand for several others."""
    return [finding for finding in findings if not finding.is_summary]


def _absent_from(report: ReportV1, earlier_by_id: dict[str, FindingV1]) -> list[FindingV1]:
    """Return the earlier findings that a report no longer has. A finding that is muted in the report still exists."""
    existing_ids = {finding.id for finding in (*_without_summaries(report.findings), *report.muted)}
    return [finding for finding_id, finding in earlier_by_id.items() if finding_id not in existing_ids]


def _completed_check_codes(report: ReportV1) -> set[str]:
    return {check.code for check in report.checks if check.status in {"passed", "failed"}}


def _by_current_id(earlier: Iterable[FindingV1], current: Iterable[FindingV1]) -> dict[str, FindingV1]:
    """Return the earlier findings by the IDs that they have in the current report.

    One current finding can replace several earlier ones, for example when the findings about three pods are merged
    into one about their shared file. The worst of those then takes the current ID, and the others are dropped.
    """
    earlier_by_id = {finding.id: finding for finding in earlier}
    earlier_by_subject = {(finding.code, finding.subject): finding for finding in earlier_by_id.values()}
    for finding in current:
        if finding.id in earlier_by_id or not finding.former_subjects:
            continue
        if predecessors := _predecessors(finding, earlier_by_subject):
            for predecessor in predecessors:
                earlier_by_id.pop(predecessor.id, None)
            earlier_by_id[finding.id] = max(predecessors, key=severity_of)
    return earlier_by_id


def _predecessors(finding: FindingV1, earlier_by_subject: dict[tuple[str, SubjectV1], FindingV1]) -> list[FindingV1]:
    """Return the earlier finding of the same check for each former subject of a finding; none if one is missing."""
    former_keys = [(finding.code, subject) for subject in finding.former_subjects]
    if not all(key in earlier_by_subject for key in former_keys):
        return []
    return [earlier_by_subject[key] for key in former_keys]


def list_comparison(before: ReportV1, after: ReportV1, comparison: ReportComparison) -> str:
    """Return the comparison as text: a line with the counts, then a line for each finding, the new ones first."""
    counts = [f"{len(comparison.new)} new", f"{len(comparison.gone)} gone"]
    if comparison.changed:
        counts.append(f"{len(comparison.changed)} with a different severity")
    if comparison.unknown:
        counts.append(f"{len(comparison.unknown)} unknown")
    counts.append(f"{len(comparison.still)} unchanged")
    lines = [f"{one_line(before.generated_at)} to {one_line(after.generated_at)}: {', '.join(counts)}"]
    if before.cluster.name != after.cluster.name:
        lines.append(f"different clusters: {one_line(before.cluster.name)} and {one_line(after.cluster.name)}")

    lines += _labelled_lines("new", comparison.new)
    for earlier, current in comparison.changed:
        label = "worse" if severity_of(current) > severity_of(earlier) else "better"
        lines.append(f"{label:8}{_finding_line(current)}, was {earlier.severity}")
    lines += _labelled_lines("gone", comparison.gone)
    lines += _labelled_lines("unknown", comparison.unknown)
    lines += _labelled_lines("still", comparison.still)
    if comparison.undecided:
        lines.append(f"{plural(len(comparison.undecided), 'check')} no longer ran: {listing(comparison.undecided, 20)}")
    return ascii_only("\n".join(lines)) + "\n"


def comparison_json(before: ReportV1, after: ReportV1, comparison: ReportComparison) -> str:
    """Return the comparison as JSON. It has only the IDs of the findings, because the reports have the rest."""
    document = {
        "schema": SCHEMA,
        "before": before.generated_at,
        "after": after.generated_at,
        "new": [finding.id for finding in comparison.new],
        "gone": [finding.id for finding in comparison.gone],
        "unknown": [finding.id for finding in comparison.unknown],
        "still": [finding.id for finding in comparison.still],
        "changed": [
            {"id": finding.id, "before": earlier.severity, "after": finding.severity}
            for earlier, finding in comparison.changed
        ],
        "undecided": list(comparison.undecided),
    }
    return json.dumps(document, indent=2) + "\n"


def _labelled_lines(label: str, findings: Iterable[FindingV1]) -> list[str]:
    ordered = sorted(findings, key=lambda finding: (-severity_of(finding), finding.code, finding.id))
    return [f"{label:8}{_finding_line(finding)}" for finding in ordered]


def _finding_line(finding: FindingV1) -> str:
    return f"{finding.severity.upper()} {one_line(finding.code)} {one_line(finding.title)}"


def severity_of(finding: FindingV1) -> Severity:
    """Return the severity of a finding in a saved report."""
    return Severity[finding.severity.upper()]
