"""Root causes on the HTML page, for its headline and its drawing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import Struct

from symphony_doctor.model.finding import Severity, Subject
from symphony_doctor.model.overview import RouteState, RouteView
from symphony_doctor.output.reports._problems import ReportProblem, distinct_nodes


class Cause(Struct, frozen=True):
    """A problem that is more than a note."""

    card_number: int
    severity: Severity
    """the severity of its card; for a note, that of the worst finding that it explains"""
    code: str
    title: str
    nodes: frozenset[str]
    """the nodes of the root findings. Related findings also name healthy nodes that only observe the fault"""
    subjects: frozenset[Subject]
    """the subjects of its findings, including the related ones, but not those of notes"""

    def names_route(self, route: RouteView) -> bool:
        """Tell whether one of its findings is about this route."""
        return not self.subjects.isdisjoint(_route_subjects(route))


def causes_of(problems: Mapping[int, ReportProblem]) -> tuple[Cause, ...]:
    """Return the root causes among the numbered problems, in the same order."""
    return tuple(_cause(number, problem) for number, problem in problems.items() if not problem.is_note)


def _cause(card_number: int, problem: ReportProblem) -> Cause:
    """Return a problem as a cause, with the nodes and subjects that the drawing marks for it.

    A problem has root findings, and the findings that these explain. A note is a problem of severity INFO. Only the
    nodes of the roots are marked, because the other findings also name healthy nodes that observe the fault.
    """
    findings = (*problem.roots, *problem.explained)
    faults = [reported for reported in findings if reported.severity > Severity.INFO]
    # a note marks no node, but the faults that it explains do
    origins = faults if problem.severity is Severity.INFO else problem.roots
    return Cause(
        card_number=card_number,
        severity=max(reported.severity for reported in origins),
        code=problem.code,
        title=problem.headline,
        nodes=frozenset(distinct_nodes(origins)),
        subjects=frozenset(reported.finding.subject for reported in faults),
    )


def _route_subjects(route: RouteView) -> Iterator[Subject]:
    """Yield the subjects by which checks identify a route. The name of one node stands for all its routes."""
    for source, target in ((route.one, route.other), (route.other, route.one)):
        yield Subject("route", source)
        yield Subject("route", f"{source} -> {target}")
        yield Subject("route", f"{source} <-> {target}")
        yield Subject("route", f"{source} {target}")
    # the address of a node that is down fails because of that node, which has the mark
    if route.state is not RouteState.DOWN:
        yield from (Subject("route", address) for address in route.addresses)
