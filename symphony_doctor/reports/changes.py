"""Changes between two reports, one line for each new or resolved root cause."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.reports._verdict import one_line_verdict
from symphony_doctor.reports._words import listing


def change_lines(before: Report | None, now: Report) -> Iterator[str]:
    """Yield a line for each root cause that is new, resolved, or of another severity; at first the verdict.

    A root cause whose check is skipped now is unknown, not resolved. One that another finding explains now is neither.
    """
    at = datetime.fromtimestamp(now.generated_at, UTC).strftime("%H:%M:%S")
    if before is None:
        yield f"{at} {one_line_verdict(now)}"
        return
    then = {found.id: found for found in before.roots}
    left = {found.id for found in now.findings}
    undecided = {result.code for result in now.results if result.status.value in {"skipped", "crashed"}}
    # a summary lasts as long as one of its findings
    lasting = {each.cause for each in before.findings if each.id in left}
    for found in then.values():
        if found.id not in left and not (found.is_summary and found.id in lasting):
            yield f"{at} {'Unknown' if found.code in undecided else 'Resolved'}: {_title(found)}"
    for found in now.roots:
        if found.id not in then:
            yield f"{at} + {finding_line(found)}"
        elif then[found.id].severity is not found.severity:
            yield f"{at} ! {finding_line(found)}, was {then[found.id].severity.word}"
    if before.is_unproven != now.is_unproven or (now.is_healthy and not before.is_healthy):
        yield f"{at} {one_line_verdict(now)}"


def finding_line(found: ReportedFinding) -> str:
    """Return the severity, code, title and nodes of a finding."""
    return f"{found.severity.word.upper()} {_title(found)}"


def _title(found: ReportedFinding) -> str:
    where = f" (on {listing(found.finding.nodes)})" if found.finding.nodes else ""
    return f"{one_line(found.code)} {one_line(found.finding.title)}{where}"
