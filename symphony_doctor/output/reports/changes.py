"""Changes between two reports, one line for each new or resolved root cause."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import chain

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.output.reports._verdict import one_line_verdict
from symphony_doctor.output.reports._words import listing


def change_lines(before: Report | None, now: Report) -> Iterator[str]:
    """Yield a line for each root cause that is new, resolved or of another severity, as `--watch` shows it.

    The verdict follows if the cluster has become healthy, or if evidence was lost or regained. Without an earlier
    report, the verdict is the only line. Each line begins with the time.
    """
    time = datetime.fromtimestamp(now.generated_at, UTC).strftime("%H:%M:%S")
    if before is None:
        yield f"{time} {one_line_verdict(now)}"
        return
    for line in chain(_lines_of_ended_roots(before, now), _lines_of_new_and_changed_roots(before, now)):
        yield f"{time} {line}"
    has_recovered = now.is_healthy and not before.is_healthy
    if has_recovered or before.is_unproven != now.is_unproven:
        yield f"{time} {one_line_verdict(now)}"


def _lines_of_ended_roots(before: Report, now: Report) -> Iterator[str]:
    """Yield a line for each root cause of the earlier report that the current report no longer has.

    It counts as resolved only if its check has run again. If the check was skipped or has crashed, it is unknown.
    """
    skipped_codes = {result.code for result in now.results if result.status.value in {"skipped", "crashed"}}
    for root in _ended_roots(before, now):
        label = "Unknown" if root.code in skipped_codes else "Resolved"
        yield f"{label}: {_title(root)}"


def _ended_roots(before: Report, now: Report) -> Iterator[ReportedFinding]:
    """Yield the root causes of the earlier report that are not in the current one.

    A summary is a root cause that stands for several findings. It remains as long as one of those findings does.
    """
    current_ids = {reported.id for reported in now.findings}
    causes_of_remaining = {reported.cause for reported in before.findings if reported.id in current_ids}
    earlier_roots = {root.id: root for root in before.roots}
    for root in earlier_roots.values():
        remains = root.id in current_ids or (root.is_summary and root.id in causes_of_remaining)
        if not remains:
            yield root


def _lines_of_new_and_changed_roots(before: Report, now: Report) -> Iterator[str]:
    """Yield a line with `+` for each new root cause, and a line with `!` for each one whose severity has changed."""
    earlier_roots = {root.id: root for root in before.roots}
    for root in now.roots:
        if root.id not in earlier_roots:
            yield f"+ {finding_line(root)}"
        elif earlier_roots[root.id].severity is not root.severity:
            yield f"! {finding_line(root)}, was {earlier_roots[root.id].severity.word}"


def finding_line(reported: ReportedFinding) -> str:
    """Return the severity, code, title and nodes of a finding."""
    return f"{reported.severity.word.upper()} {_title(reported)}"


def _title(reported: ReportedFinding) -> str:
    where = f" (on {listing(reported.finding.nodes)})" if reported.finding.nodes else ""
    return f"{one_line(reported.code)} {one_line(reported.finding.title)}{where}"
