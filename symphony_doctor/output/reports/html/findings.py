"""Findings on the HTML page: a card for each problem, with the findings that it explains."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain, repeat
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import EvidenceEntry, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import NodeState, NodeView, Overview
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.output.reports._problems import (
    MergedRemedy,
    ReportProblem,
    clean_entry,
    distinct_evidence,
    distinct_nodes,
    place_of,
    problems_of,
)
from symphony_doctor.output.reports._words import ago, listing, paragraphs

_MAX_ROWS: Final = 6
"""The rows of evidence that a card shows before the reader expands it."""


_MAX_ITEMS: Final = 5_000
"""The findings of one check that a problem lists. A page with a hundred thousand would not open."""


class FindingItem(Struct, frozen=True):
    """One finding. ``nodes`` are the numbers of its nodes, by which the page filters."""

    severity: Severity
    code: str
    name: str
    title: str
    place: str
    details: tuple[str, ...]
    evidence: tuple[EvidenceEntry, ...]
    nodes: tuple[int, ...]


class RelatedGroup(Struct, frozen=True):
    """The ``count`` findings of one check that a problem explains; very many are not all among the ``items``."""

    items: tuple[FindingItem, ...]
    count: int

    @property
    def names(self) -> str:
        """Name the first few titles, so that a closed group tells what is in it."""
        unlisted = repeat("", self.count - len(self.items))
        return listing(chain((item.title for item in self.items), unlisted), 2)


class Card(Struct, frozen=True):
    """A problem on the page: its head, its cases if it has several, its repairs, and the findings that it explains.

    ``case_count`` counts all cases, even if not all are listed. ``concerned`` are the nodes that have the problem,
    whose rows of evidence are highlighted.
    """

    number: int
    head: FindingItem
    cases: tuple[FindingItem, ...]
    case_count: int
    since: str
    repairs: tuple[MergedRemedy, ...]
    rows: tuple[EvidenceEntry, ...]
    more_rows: tuple[EvidenceEntry, ...]
    concerned: frozenset[str]
    groups: tuple[RelatedGroup, ...]
    is_note: bool
    separate: int = 0
    """the number of findings in ``groups`` that need not follow from this problem"""

    @property
    def explained(self) -> int:
        """Return the number of findings that this problem explains."""
        return sum(group.count for group in self.groups)


class Findings(Struct, frozen=True):
    """All cards, and what they can be filtered by: severities, nodes and checks that occur."""

    cards: tuple[Card, ...]
    severities: tuple[Severity, ...]
    nodes: tuple[tuple[int, str], ...]
    checks: tuple[tuple[str, str], ...]
    count: int


def numbered_problems(report: Report) -> dict[int, ReportProblem]:
    """Return the problems by the numbers of their cards, in the order of the report, with the notes last."""
    problems = problems_of(report, verbose=False)
    ordered = sorted(problems, key=lambda problem: problem.is_note)
    return dict(enumerate(ordered, 1))


def findings_of(report: Report, problems: Mapping[int, ReportProblem]) -> Findings:
    """Return the findings section of the HTML report: a card for each of ``problems``, which are keyed by number.

    The section also has the values by which the reader can filter the cards: the severities, the nodes and the checks
    that occur in any finding.
    """
    builder = _CardBuilder(report)
    cards = tuple(builder.card(number, problem) for number, problem in problems.items())
    affected_nodes = set(distinct_nodes(report.findings))
    return Findings(
        cards=cards,
        severities=tuple(sorted({reported.severity for reported in report.findings}, reverse=True)),
        nodes=tuple(
            (number, one_line(name)) for name, number in builder.node_numbers.items() if name in affected_nodes
        ),
        checks=tuple(sorted({(one_line(reported.code), one_line(reported.name)) for reported in report.findings})),
        count=len(report.findings),
    )


class _CardBuilder:
    """Builds the cards of one report. It numbers all nodes for the filter, also those that only findings name."""

    def __init__(self, report: Report) -> None:
        self._all_nodes = tuple(node.name for node in report.nodes)
        names = dict.fromkeys([*self._all_nodes, *distinct_nodes(report.findings)])
        self.node_numbers = {name: number for number, name in enumerate(names)}
        self._now = report.generated_at
        self._overview = report.overview

    def card(self, number: int, problem: ReportProblem) -> Card:
        """Return the card that shows a problem in the HTML report.

        The roots are the problem's own findings, without those that they explain. A single root shows its evidence as
        rows of a table. Several are listed as cases, each with its own evidence.
        """
        is_single = len(problem.roots) == 1
        evidence_rows = distinct_evidence(problem.roots) if is_single else ()
        cases = () if is_single else problem.roots
        nodes = distinct_nodes(problem.roots)
        head = FindingItem(
            severity=problem.severity,
            code=problem.code,
            name=one_line(problem.roots[0].name),
            title=problem.title,
            place=problem.place,
            details=problem.details,
            evidence=(),
            nodes=self._numbers(nodes),
        )
        return Card(
            number=number,
            head=head,
            cases=tuple(map(self._item, cases[:_MAX_ITEMS])),
            case_count=len(cases),
            since=_since_text(problem, self._overview, self._now),
            repairs=problem.repairs,
            rows=evidence_rows[:_MAX_ROWS],
            more_rows=evidence_rows[_MAX_ROWS:],
            # the rows of evidence of these nodes are highlighted
            concerned=frozenset(map(one_line, nodes)),
            # the findings that this problem explains
            groups=self._related_groups(problem),
            # how many of those are only repaired after this problem, and need not follow from it
            separate=sum(related.only_waits for related in problem.explained),
            is_note=problem.is_note,
        )

    def _related_groups(self, problem: ReportProblem) -> tuple[RelatedGroup, ...]:
        """Group the findings that a problem explains by severity and check, the worst first."""
        worst_first = sorted(problem.explained, key=lambda related: -related.severity)
        groups = by_key(((related.severity, related.code), related) for related in worst_first)
        return tuple(RelatedGroup(tuple(map(self._item, group[:_MAX_ITEMS])), len(group)) for group in groups.values())

    def _item(self, reported: ReportedFinding) -> FindingItem:
        """Return a finding as an entry of a list, with texts that are safe to print."""
        finding = reported.finding
        return FindingItem(
            severity=reported.severity,
            code=one_line(reported.code),
            name=one_line(reported.name),
            title=one_line(finding.title),
            place=place_of(finding.nodes, (finding.subject,), self._all_nodes),
            details=paragraphs(finding.detail),
            evidence=tuple(dict.fromkeys(map(clean_entry, finding.evidence))),
            nodes=self._numbers(finding.nodes),
        )

    def _numbers(self, names: Iterable[str]) -> tuple[int, ...]:
        return tuple(sorted({self.node_numbers[name] for name in names}))


def _since_text(problem: ReportProblem, overview: Overview, now: float) -> str:
    """Say since when a problem exists; empty if that is unknown.

    The time is that of the earliest log line in its evidence, or else the last contact with a node that is down.
    """
    # the roots are the problem's own findings, without those that they explain
    entries = chain.from_iterable(root.finding.evidence for root in problem.roots)
    evidence_places = {(entry.source, entry.where) for entry in entries}
    if start_times := _times_of_log_lines(overview, evidence_places):
        return f"Since {ago(min(start_times), now)}"

    lost_nodes = _nodes_shown_down(problem, overview, evidence_places)
    contact_times = [node.heard_at for node in lost_nodes if node.heard_at is not None]
    if not contact_times:
        return ""
    return f"{listing(node.name for node in lost_nodes)} last contact {ago(max(contact_times), now)}"


def _times_of_log_lines(overview: Overview, places: set[tuple[str, str]]) -> list[float]:
    """Return the times of the logged events at ``places``, each of which is a node and a position in its log."""
    # a moment is an event on a node, and only one from a log has a count of lines
    logged_moments = [moment for moment in overview.moments if moment.count]
    return [moment.at for moment in logged_moments if moment.at is not None and (moment.node, moment.where) in places]


def _nodes_shown_down(
    problem: ReportProblem, overview: Overview, evidence_places: set[tuple[str, str]]
) -> list[NodeView]:
    """Return the nodes of a problem that are down, if the evidence for that is also evidence for the problem.

    ``evidence_places`` has the node and the place of each entry in the problem's evidence.
    """
    affected_nodes = set(distinct_nodes(problem.roots))
    down_nodes = [node for node in overview.nodes if node.name in affected_nodes and node.state is NodeState.DOWN]
    return [node for node in down_nodes if (node.name, node.where) in evidence_places]
