"""Findings on the HTML page: a card for each problem, with the findings that it explains."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain, repeat
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.finding import EvidenceEntry, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.overview import NodeState, Overview
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.reports._problems import Problem, Repair, clean_entry, place_of, problems_of
from symphony_doctor.reports._words import ago, listing, paragraphs

_MAX_ROWS: Final = 6
"""Lines of evidence that are seen before more of them are asked for."""


_MAX_ITEMS: Final = 5_000
"""Findings of one check that a problem lists: a page with a hundred thousand would not open."""


class Item(Struct, frozen=True):
    """One finding; ``nodes`` are places in the list of all nodes, by which the page filters."""

    severity: Severity
    code: str
    name: str
    title: str
    place: str
    details: tuple[str, ...]
    evidence: tuple[EvidenceEntry, ...]
    nodes: tuple[int, ...]


class Group(Struct, frozen=True):
    """The ``count`` findings of one check that a problem explains; very many are not all among the ``items``."""

    items: tuple[Item, ...]
    count: int

    @property
    def names(self) -> str:
        """Name the first few titles, so that a closed group tells what is in it."""
        unlisted = repeat("", self.count - len(self.items))
        return listing(chain((item.title for item in self.items), unlisted), 2)


class Card(Struct, frozen=True):
    """A problem: its head, its cases where it has several, what repairs it, what it explains.

    Of very many cases, ``case_count`` in all, not all are there.
    ``concerned`` are the sources of evidence that the problem is on, to be told from those that are right.
    """

    number: int
    head: Item
    cases: tuple[Item, ...]
    case_count: int
    since: str
    repairs: tuple[Repair, ...]
    rows: tuple[EvidenceEntry, ...]
    more_rows: tuple[EvidenceEntry, ...]
    concerned: frozenset[str]
    groups: tuple[Group, ...]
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


def numbered_problems(report: Report) -> dict[int, Problem]:
    """Return the problems by the numbers of their cards, in the order of the report, with the notes last."""
    problems = problems_of(report, verbose=False)
    ordered = sorted(problems, key=lambda problem: problem.is_note)
    return dict(enumerate(ordered, 1))


def findings_of(report: Report, problems: Mapping[int, Problem]) -> Findings:
    """Return a card for each numbered problem, and the choices of the filters."""
    nodes = _Nodes(report)
    cards = tuple(nodes.card(number, problem) for number, problem in problems.items())
    concerned = dict.fromkeys(name for found in report.findings for name in found.finding.nodes)
    return Findings(
        cards=cards,
        severities=tuple(sorted({found.severity for found in report.findings}, reverse=True)),
        nodes=tuple((at, one_line(name)) for name, at in nodes.places.items() if name in concerned),
        checks=tuple(sorted({(one_line(found.code), one_line(found.name)) for found in report.findings})),
        count=len(report.findings),
    )


class _Nodes:
    """The nodes of a report, and those that findings alone name, by their place."""

    def __init__(self, report: Report) -> None:
        names = [node.name for node in report.nodes]
        named = [name for found in report.findings for name in found.finding.nodes]
        self.places = {name: at for at, name in enumerate(dict.fromkeys([*names, *named]))}
        self._everywhere = tuple(names)
        self._now = report.generated_at
        self._overview = report.overview

    def card(self, number: int, problem: Problem) -> Card:
        single = len(problem.roots) == 1
        evidence = tuple(dict.fromkeys(clean_entry(entry) for root in problem.roots for entry in root.finding.evidence))
        rows = evidence if single else ()
        worst_first = sorted(problem.explained, key=lambda item: -item.severity)
        alike = by_key(((item.severity, item.code), item) for item in worst_first)
        return Card(
            number=number,
            head=Item(
                severity=problem.severity,
                code=problem.code,
                name=one_line(problem.roots[0].name),
                title=problem.title,
                place=problem.place,
                details=problem.details,
                evidence=(),
                nodes=self._numbers(name for root in problem.roots for name in root.finding.nodes),
            ),
            cases=() if single else tuple(map(self._item, problem.roots[:_MAX_ITEMS])),
            case_count=0 if single else len(problem.roots),
            since=_since(problem, self._overview, self._now),
            repairs=problem.repairs,
            rows=rows[:_MAX_ROWS],
            more_rows=rows[_MAX_ROWS:],
            concerned=frozenset(one_line(name) for root in problem.roots for name in root.finding.nodes),
            groups=tuple(Group(tuple(map(self._item, items[:_MAX_ITEMS])), len(items)) for items in alike.values()),
            separate=sum(item.only_waits for item in problem.explained),
            is_note=problem.is_note,
        )

    def _item(self, found: ReportedFinding) -> Item:
        finding = found.finding
        return Item(
            severity=found.severity,
            code=one_line(found.code),
            name=one_line(found.name),
            title=one_line(finding.title),
            place=place_of(finding.nodes, (finding.subject,), self._everywhere),
            details=paragraphs(finding.detail),
            evidence=tuple(dict.fromkeys(map(clean_entry, finding.evidence))),
            nodes=self._numbers(finding.nodes),
        )

    def _numbers(self, names: Iterable[str]) -> tuple[int, ...]:
        return tuple(sorted({self.places[name] for name in names}))


def _since(problem: Problem, overview: Overview, now: float) -> str:
    """Say since when, where a log or a leader tells: by the evidence's own line, or when a lost node was heard."""
    places = {(entry.source, entry.where) for root in problem.roots for entry in root.finding.evidence}
    begun = [
        moment.at
        for moment in overview.moments
        if moment.count and moment.at is not None and (moment.node, moment.where) in places
    ]
    if begun:
        return f"Since {ago(min(begun), now)}"
    concerned = {name for root in problem.roots for name in root.finding.nodes}
    lost = [
        node
        for node in overview.nodes
        # that a node is down is part of this problem where the evidence for both is from one place
        if node.name in concerned and node.state is NodeState.DOWN and (node.name, node.where) in places
    ]
    heard = [node.heard_at for node in lost if node.heard_at is not None]
    return f"{listing(node.name for node in lost)} last contact {ago(max(heard), now)}" if heard else ""
