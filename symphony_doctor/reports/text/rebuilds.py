"""Shows the findings that one rebuild repairs as one problem."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.traits import DamagedFiles


def with_one_cause_per_rebuild(report: Report) -> Report:
    """Fold the root findings for which `fix` offers the same rebuild under the most general of them."""
    by_node = by_key(
        (remedy.rebuilds, found)
        for found in report.roots
        for remedy in found.finding.remedies[:1]
        if remedy.rebuilds and remedy.fix_arguments and found.finding.nodes == (remedy.rebuilds,)
    )
    causes: dict[str, str] = {}
    for findings in by_node.values():
        first = max(findings, key=lambda found: (found.severity, DamagedFiles.WHOLE in found.traits.from_damaged_files))
        causes |= {found.id: first.id for found in findings if found is not first}
    if not causes:
        return report
    # one repair for two findings does not show that they have one cause
    folded = [
        replace(found, cause=causes[found.id], only_waits=True) if found.id in causes else found
        for found in report.findings
    ]
    ids = {found.id for found in folded}
    # a cause can be muted
    effects = by_key((found.cause if found.cause in ids else None, found) for found in folded)

    def with_effects(cause: str | None, *, only_waits: bool = False) -> Iterator[ReportedFinding]:
        for found in effects.get(cause, ()):
            yield replace(found, only_waits=True) if only_waits else found
            yield from with_effects(found.id, only_waits=only_waits or found.only_waits)

    return replace(report, findings=tuple(with_effects(None)))
