"""Shows symptoms that no finding explains as one finding, by what they have in common.

This is the last step before a report is written. Mutes, baselines and repairs work on the single findings, which keep
their ids and become the related findings of the summary.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.engine.explain import finding_id
from symphony_doctor.model.finding import EvidenceEntry, Finding, Remedy, Risk, Severity, Subject, account_of
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Nats
from symphony_doctor.model.words import first_few, join_names, plural

_FEWEST: Final = 3
"""Findings of one check that are worth a summary."""

_MAX_NAMED: Final = 3
_MAX_EVIDENCE: Final = 20
_MAX_REQUESTS: Final = 50
"""Remedies that a summary joins. Nobody types more by hand."""

_BY_OBJECT: Final = frozenset({"prometheus", "junit", "sarif"})
"""Formats whose readers track each object by itself."""


class _Group(Struct, frozen=True):
    """Findings of one check, and the ``nodes`` and the ``account`` that all share. ``others`` are of other checks."""

    members: list[ReportedFinding]
    nodes: tuple[str, ...]
    account: str | None
    others: list[ReportedFinding]

    def includes(self, item: ReportedFinding) -> bool:
        """Tell whether a finding has the same thing in common."""
        if self.nodes:
            return _nodes(item) == self.nodes
        return self.account is not None and account_of(item.finding.subject) == self.account


def summarise(report: Report, format_: str = "terminal") -> Report:
    """Return the report for a format, with one root finding for each group of symptoms."""
    groups = [] if format_ in _BY_OBJECT else _groups(report)
    if not groups:
        return report
    names = {each.account: each.account_name for each in report.overview.streams}
    summaries: dict[str, ReportedFinding] = {}
    for group in groups:
        summary = _summary(group, names)
        summaries |= {each.id: summary for each in (*group.members, *group.others)}
    # a summary takes the place of its first finding; each root is followed by all that it explains
    trees: dict[str, list[ReportedFinding]] = {}
    tree: list[ReportedFinding] = []
    for item in report.findings:
        if item.id in summaries:
            summary = summaries[item.id]
            tree = trees.setdefault(summary.id, [summary])
            tree.append(replace(item, cause=summary.id))
            continue
        if item.cause is None or not trees:
            tree = trees.setdefault(item.id, [])
        tree.append(item)
    return replace(report, findings=tuple(item for each in trees.values() for item in each))


def _nodes(item: ReportedFinding) -> tuple[str, ...]:
    return tuple(sorted(set(item.finding.nodes)))


def _groups(report: Report) -> list[_Group]:
    """Return the groups. The worst and largest one takes in the symptoms of other checks that share its place."""
    symptoms = [each for each in report.roots if each.symptom and each.severity > Severity.INFO]
    by_code = by_key((item.code, item) for item in symptoms)
    every = [group for items in by_code.values() for group in _divided(items, len(report.nodes))]
    every.sort(key=lambda group: (-max(each.severity for each in group.members), -len(group.members)))
    left = {each.id: each for each in symptoms}
    groups = []
    for group in every:
        members = [left[each.id] for each in group.members if each.id in left]
        if len(members) >= _FEWEST:
            first = members[0]
            # a worse finding must not disappear under the title of a lesser one
            others = [
                each
                for each in left.values()
                if each.code != first.code and each.severity <= first.severity and group.includes(each)
            ]
            groups.append(replace(group, members=members, others=others))
            for each in (*members, *others):
                del left[each.id]
    return groups


def _divided(items: list[ReportedFinding], node_count: int) -> Iterator[_Group]:
    """Divide the findings of one check: first by the nodes of most of them, unless these are all nodes."""
    while len(items) >= _FEWEST:
        nodes, count = Counter(map(_nodes, items)).most_common(1)[0]
        if count < _FEWEST or 2 * count < len(items) or len(nodes) >= node_count:
            nodes = ()
        members = [each for each in items if not nodes or _nodes(each) == nodes]
        items = [each for each in items if nodes and _nodes(each) != nodes]
        accounts = {account_of(each.finding.subject) for each in members}
        yield _Group(members, nodes, accounts.pop() if len(accounts) == 1 else None, [])


def _summary(group: _Group, names: dict[str, str]) -> ReportedFinding:
    first = group.members[0]
    every = (*group.members, *group.others)
    place = f" on {join_names(group.nodes)}" if group.nodes else ""
    if group.nodes:
        subject = Subject("node", ", ".join(group.nodes))
    else:
        subject = Subject("account", group.account) if group.account else Subject("cluster", first.name)
    if group.account:
        place += f" in account {names.get(group.account) or group.account}"
    objects = first_few(dict.fromkeys(each.finding.subject.name for each in group.members), _MAX_NAMED)
    more = f" {plural(len(group.others), 'finding')} of other checks may have the same cause." if group.others else ""
    finding = Finding(
        title=f"{len(group.members):,} {first.symptom}{place}",
        detail=f"These are {objects}. Their common cause is unknown.{more}",
        subject=subject,
        nodes=tuple(sorted({node for each in every for node in each.finding.nodes})),
        evidence=tuple(islice(_evidence(every), _MAX_EVIDENCE)),
        remedies=tuple(_remedies(group.members)),
    )
    # a single finding of the check can have the same subject
    id_ = finding_id(first.code, replace(finding, subject=replace(subject, kind=f"summary of {subject.kind}")))
    return replace(first, id=id_, finding=finding, symptom="", is_summary=True)


def _evidence(items: Sequence[ReportedFinding]) -> Iterator[EvidenceEntry]:
    for item in items:
        for entry in item.finding.evidence[:1]:
            yield replace(entry, actual=f"{item.finding.subject.name}: {entry.actual}")


def _remedies(members: Sequence[ReportedFinding]) -> Iterator[Remedy]:
    """Yield the requests of all findings, else the remedies of one. Those that do not fit all findings say so."""
    if (requests := _all_requests(members)) is not None:
        yield requests
        return
    findings = [member.finding for member in members]
    # of the findings that share a restart, only one has it
    example = next(filter(_has_shared_restart, findings), findings[0])
    for remedy in example.remedies:
        is_shared = all(_alone(remedy) in map(_alone, finding.remedies) for finding in findings)
        rest = f"Apply the remedy of each related finding: this one is only for {example.subject.name}"
        yield remedy if is_shared else replace(remedy, follow_ups=(*remedy.follow_ups, rest))


def _alone(remedy: Remedy) -> Remedy:
    return remedy.alone or remedy


def _has_shared_restart(finding: Finding) -> bool:
    return any(remedy.alone and step.operation for remedy in finding.remedies[:1] for step in remedy.procedure)


def _all_requests(members: Sequence[ReportedFinding]) -> Remedy | None:
    """Return one remedy with the first remedies that only send requests. A restart has to wait for all of them."""
    firsts = {member.finding.subject: remedy for member in members for remedy in member.finding.remedies[:1]}
    requests = {subject: remedy for subject, remedy in firsts.items() if _only_sends_requests(remedy)}
    remedies = list(dict.fromkeys(requests.values()))
    if not remedies or len(set(firsts.values())) == 1 or len(remedies) > _MAX_REQUESTS:
        return None
    title, *follow_ups = dict.fromkeys(line for remedy in remedies for line in (remedy.title, *remedy.follow_ups))
    if len(requests) < len(members):
        names = first_few((subject.name for subject in requests), _MAX_NAMED)
        follow_ups.append(f"Diagnose again: this is only for {names}")
    return replace(
        remedies[0],
        title=title,
        preconditions=tuple(dict.fromkeys(line for remedy in remedies for line in remedy.preconditions)),
        follow_ups=tuple(follow_ups),
        costs=tuple(dict.fromkeys(line for remedy in remedies for line in remedy.costs)),
        commands=tuple(command for remedy in remedies for command in remedy.commands),
        procedure=tuple(step for remedy in remedies for step in remedy.procedure),
        risk=max((remedy.risk for remedy in remedies), key=list(Risk).index),
    )


def _only_sends_requests(remedy: Remedy) -> bool:
    is_plain = remedy.action is not None and not remedy.is_choice and remedy.risk is not Risk.DESTRUCTIVE
    return is_plain and bool(remedy.procedure) and all(isinstance(step, Nats) for step in remedy.procedure)
