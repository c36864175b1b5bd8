"""The offers of a report for a person at a terminal."""

from __future__ import annotations

from itertools import pairwise

from msgspec.structs import replace

from symphony_doctor.model.plan import Permit
from symphony_doctor.model.report import Report, with_fix_arguments


def for_terminal(report: Report) -> Report:
    """Remove the permit options from each offered `fix`, because at a terminal `fix` asks for confirmation instead.

    A report on bundles stays the same: its commands are for another person, who may use a script.

    A permit is an option that allows a risk in advance, such as a restart.
    """
    # only a report on bundles has an origin
    if report.origin is not None:
        return report
    findings = []
    for reported in report.findings:
        remedies = [
            with_fix_arguments(remedy, _without_permits(remedy.fix_arguments)) for remedy in reported.finding.remedies
        ]
        findings.append(reported.with_remedies(remedies))
    repair_arguments = _without_permits(report.repair_arguments)
    return replace(report, findings=tuple(findings), repair_arguments=repair_arguments, is_interactive=True)


def _without_permits(arguments: tuple[str, ...]) -> tuple[str, ...]:
    permits = frozenset(Permit)
    # a tenant can name a stream like an option
    return tuple(word for previous, word in pairwise(("", *arguments)) if word not in permits or previous == "--verify")
