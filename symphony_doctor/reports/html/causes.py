"""Root causes on the HTML page, for its headline and its drawing."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import Severity
from symphony_doctor.reports._problems import Problem, with_others


class Cause(Struct, frozen=True):
    """A problem that is more than a note."""

    card_number: int
    severity: Severity
    """the worst severity of its findings, including the related ones"""
    code: str
    title: str


def causes_of(problems: Mapping[int, Problem]) -> tuple[Cause, ...]:
    """Return the root causes among the numbered problems, in the same order."""
    return tuple(_cause(number, problem) for number, problem in problems.items() if not problem.is_note)


def _cause(card_number: int, problem: Problem) -> Cause:
    findings = (*problem.roots, *problem.explained)
    first_title = one_line(problem.roots[0].finding.title)
    return Cause(
        card_number=card_number,
        severity=max(reported.severity for reported in findings),
        code=problem.code,
        title=with_others(first_title, len(problem.roots) - 1),
    )
