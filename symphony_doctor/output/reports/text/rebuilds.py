"""Shows the findings that one rebuild repairs as one problem."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.traits import DamagedFiles


def with_one_cause_per_rebuild(report: Report) -> Report:
    """Return the report in which the root findings that one rebuild of a node repairs form one problem.

    The most general of them becomes the cause of the others, so that the screen offers the rebuild only once.

    A root finding is one without a cause. The others get ``only_waits``: they are repaired after it, but need not
    follow from it.
    """
    new_causes: dict[str, str] = {}
    for findings in _roots_by_rebuilt_node(report).values():
        main = max(findings, key=_generality)
        new_causes |= {root.id: main.id for root in findings if root is not main}
    if not new_causes:
        return report
    # a common repair does not prove a common cause, so the others only wait for the main finding
    regrouped = [
        replace(reported, cause=new_causes[reported.id], only_waits=True) if reported.id in new_causes else reported
        for reported in report.findings
    ]
    return replace(report, findings=_causes_before_effects(regrouped))


def _roots_by_rebuilt_node(report: Report) -> dict[str, list[ReportedFinding]]:
    """Return, by node, the root findings of only that node whose first remedy is that `fix` rebuilds it."""
    roots_by_node: dict[str, list[ReportedFinding]] = {}
    for root in report.roots:
        for remedy in root.finding.remedies[:1]:
            is_offered_rebuild = remedy.rebuilds and remedy.fix_arguments
            if is_offered_rebuild and root.finding.nodes == (remedy.rebuilds,):
                roots_by_node.setdefault(remedy.rebuilds, []).append(root)
    return roots_by_node


def _generality(root: ReportedFinding) -> tuple[Severity, bool]:
    """Rank a finding by its severity, and then by whether it is about files as a whole."""
    return root.severity, DamagedFiles.WHOLE in root.traits.from_damaged_files


def _causes_before_effects(findings: list[ReportedFinding]) -> tuple[ReportedFinding, ...]:
    """Order findings so that each is followed by those that it explains. These inherit its ``only_waits``."""
    ids = {reported.id for reported in findings}
    # a finding whose cause is muted, and therefore absent, counts as a root
    effects_by_cause = by_key((reported.cause if reported.cause in ids else None, reported) for reported in findings)

    def all_effects(cause: str | None, *, only_waits: bool = False) -> Iterator[ReportedFinding]:
        for effect in effects_by_cause.get(cause, ()):
            yield replace(effect, only_waits=True) if only_waits else effect
            yield from all_effects(effect.id, only_waits=only_waits or effect.only_waits)

    return tuple(all_effects(None))
