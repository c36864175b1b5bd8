"""Shows symptoms that no finding explains as one finding, by what they have in common.

This is the last step before a report is written. Mutes, baselines and repairs work on the single findings, which keep
their ids and become the related findings of the summary.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.explain import finding_id
from symphony_doctor.model.finding import EvidenceEntry, Finding, Remedy, Risk, Severity, Subject, account_of
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import Nats
from symphony_doctor.model.words import first_few, join_names, plural

_MIN_GROUP_SIZE: Final = 3
"""Findings of one check that are worth a summary."""

_MAX_NAMED_OBJECTS: Final = 3
_MAX_EVIDENCE: Final = 20
_MAX_REQUESTS: Final = 50
"""Remedies that a summary joins. Nobody types more by hand."""

_FORMATS_WITHOUT_SUMMARIES: Final = frozenset({"prometheus", "junit", "sarif"})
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
            return _sorted_nodes(item) == self.nodes
        return self.account is not None and account_of(item.finding.subject) == self.account


def summarise(report: Report, format_: str = "terminal") -> Report:
    """Return the report with one summary for each group of similar symptoms that no finding explains.

    The summary is a new root cause, and takes the place of the group's first finding. Formats for tools that track
    each object get the report unchanged.
    """
    groups = [] if format_ in _FORMATS_WITHOUT_SUMMARIES else _symptom_groups(report)
    if not groups:
        return report
    account_names = {stream.account: stream.account_name for stream in report.overview.streams}
    summary_by_member_id: dict[str, ReportedFinding] = {}
    for group in groups:
        summary = _summary(group, account_names)
        summary_by_member_id |= {item.id: summary for item in (*group.members, *group.others)}
    return replace(report, findings=_insert_summaries(report.findings, summary_by_member_id))


def _insert_summaries(
    findings: Sequence[ReportedFinding], summary_by_member_id: dict[str, ReportedFinding]
) -> tuple[ReportedFinding, ...]:
    """Move each summarised finding, with all that it explains, below its summary.

    In ``findings`` and in the result, each root cause is directly followed by all that it explains.

    A tree is such a root cause with the findings that follow it. The members of one summary join a single tree, which
    begins with the summary and stands where the first of them stood.
    """
    tree_by_root_id: dict[str, list[ReportedFinding]] = {}
    current_tree: list[ReportedFinding] = []
    for item in findings:
        if item.id in summary_by_member_id:
            summary = summary_by_member_id[item.id]
            current_tree = tree_by_root_id.setdefault(summary.id, [summary])
            current_tree.append(replace(item, cause=summary.id))
            continue
        # the very first finding begins a tree even if it has a cause
        begins_tree = item.cause is None or not tree_by_root_id
        if begins_tree:
            current_tree = tree_by_root_id.setdefault(item.id, [])
        current_tree.append(item)
    return tuple(chain.from_iterable(tree_by_root_id.values()))


def _sorted_nodes(item: ReportedFinding) -> tuple[str, ...]:
    return tuple(sorted(set(item.finding.nodes)))


def _symptom_groups(report: Report) -> list[_Group]:
    """Group the unexplained warnings and errors that are only symptoms, so that each is in at most one group.

    The worst and largest groups are formed first. Each also takes in the symptoms of other checks on the same nodes or
    in the same account. A group that has too few members left after that is dropped.
    """
    symptoms = [item for item in report.roots if item.symptom and item.severity > Severity.INFO]
    ungrouped = {item.id: item for item in symptoms}
    groups = []
    for candidate in _candidate_groups(symptoms, len(report.nodes)):
        members = [ungrouped[item.id] for item in candidate.members if item.id in ungrouped]
        if len(members) < _MIN_GROUP_SIZE:
            continue
        others = _symptoms_of_other_checks(candidate, members[0], ungrouped.values())
        groups.append(replace(candidate, members=members, others=others))
        for item in (*members, *others):
            del ungrouped[item.id]
    return groups


def _candidate_groups(symptoms: list[ReportedFinding], node_count: int) -> list[_Group]:
    """Return the groups that the symptoms of each single check can form, with the worst and largest first."""
    candidates: list[_Group] = []
    for symptoms_of_check in by_key((item.code, item) for item in symptoms).values():
        candidates += _groups_of_check(symptoms_of_check, node_count)
    return sorted(candidates, key=_worst_and_largest_first)


def _symptoms_of_other_checks(
    group: _Group, first_member: ReportedFinding, ungrouped: Iterable[ReportedFinding]
) -> list[ReportedFinding]:
    """Return the ungrouped symptoms of other checks that are on the nodes or in the account of a group.

    A symptom that is more severe than the first member stays out, so that it does not disappear under a milder title.
    """
    of_other_checks = (item for item in ungrouped if item.code != first_member.code)
    return [item for item in of_other_checks if item.severity <= first_member.severity and group.includes(item)]


def _worst_and_largest_first(group: _Group) -> tuple[int, int]:
    return -max(item.severity for item in group.members), -len(group.members)


def _groups_of_check(findings: list[ReportedFinding], node_count: int) -> Iterator[_Group]:
    """Divide the findings of one check into groups, by the nodes that they are about.

    The findings about the most affected nodes form a group, and this repeats with the remaining findings. When no nodes
    stand out any more, the rest is one last group without common nodes, if it is large enough.
    """
    remaining = findings
    while len(remaining) >= _MIN_GROUP_SIZE:
        nodes = _most_affected_nodes(remaining, node_count)
        if not nodes:
            yield _new_group(remaining, nodes=())
            return
        yield _new_group([item for item in remaining if _sorted_nodes(item) == nodes], nodes)
        remaining = [item for item in remaining if _sorted_nodes(item) != nodes]


def _most_affected_nodes(findings: list[ReportedFinding], node_count: int) -> tuple[str, ...]:
    """Return the set of nodes that at least half of the findings are about; empty if there is no such set.

    These findings must be enough for a group, and the set must not be the whole cluster of ``node_count`` nodes.
    """
    ((commonest_nodes, count),) = Counter(map(_sorted_nodes, findings)).most_common(1)
    are_enough = count >= _MIN_GROUP_SIZE and 2 * count >= len(findings)
    are_only_some_nodes = 0 < len(commonest_nodes) < node_count
    return commonest_nodes if are_enough and are_only_some_nodes else ()


def _new_group(members: list[ReportedFinding], nodes: tuple[str, ...]) -> _Group:
    accounts = {account_of(item.finding.subject) for item in members}
    common_account = accounts.pop() if len(accounts) == 1 else None
    return _Group(members, nodes, common_account, [])


def _summary(group: _Group, account_names: dict[str, str]) -> ReportedFinding:
    """Return the one finding that stands for a group. Its title counts the members, and names what they share.

    The ``members`` of the group are findings of one check, and its ``others`` are related findings of other checks. A
    title is, for example, ``12 streams have no leader on node2``; ``symptom`` is the text after the number.
    """
    first = group.members[0]
    all_findings = (*group.members, *group.others)
    title = f"{len(group.members):,} {first.symptom}"
    if group.nodes:
        title += f" on {join_names(group.nodes)}"
    if group.account:
        title += f" in account {account_names.get(group.account) or group.account}"
    objects = first_few(dict.fromkeys(item.finding.subject.name for item in group.members), _MAX_NAMED_OBJECTS)
    detail = f"These are {objects}. Their common cause is unknown."
    if group.others:
        detail += f" {plural(len(group.others), 'finding')} of other checks may have the same cause."
    subject = _common_subject(group)
    nodes = set(chain.from_iterable(item.finding.nodes for item in all_findings))
    finding = Finding(
        title=title,
        detail=detail,
        subject=subject,
        nodes=tuple(sorted(nodes)),
        evidence=tuple(islice(_first_evidence_of_each(all_findings), _MAX_EVIDENCE)),
        remedies=tuple(_summary_remedies(group.members)),
    )
    # a single finding of the check can have the same subject, and must not get the same ID
    subject_for_id = replace(subject, kind=f"summary of {subject.kind}")
    summary_id = finding_id(first.code, replace(finding, subject=subject_for_id))
    # the summary keeps the check and the severity of its first member; without a symptom, it is not summarised again
    return replace(first, id=summary_id, finding=finding, symptom="", is_summary=True)


def _common_subject(group: _Group) -> Subject:
    """Return what the findings of a group share: their nodes, or else their account, or else only their check."""
    if group.nodes:
        return Subject("node", ", ".join(group.nodes))
    if group.account:
        return Subject("account", group.account)
    return Subject("cluster", group.members[0].name)


def _first_evidence_of_each(items: Sequence[ReportedFinding]) -> Iterator[EvidenceEntry]:
    for item in items:
        for entry in item.finding.evidence[:1]:
            yield replace(entry, actual=f"{item.finding.subject.name}: {entry.actual}")


def _summary_remedies(members: Sequence[ReportedFinding]) -> Iterator[Remedy]:
    """Yield the remedies of a summary: one with the requests for all members, or else those of one member.

    A remedy that not all members have gets a follow-up, which says that it repairs only that member.

    A summary is one finding that stands for many similar ones, its ``members``. If their remedies only send requests to
    NATS, they are merged into one.
    """
    if (merged_remedy := _merged_request_remedy(members)) is not None:
        yield merged_remedy
        return
    findings = [member.finding for member in members]
    # If several findings need the same restart, only one of them keeps that step. Prefer it, because its remedy is
    # complete.
    example = next(filter(_has_shared_restart, findings), findings[0])
    follow_up = f"Apply the remedy of each related finding: this one is only for {example.subject.name}"
    for remedy in example.remedies:
        original = _before_sharing_restart(remedy)
        suits_all = all(original in map(_before_sharing_restart, finding.remedies) for finding in findings)
        yield remedy if suits_all else replace(remedy, follow_ups=(*remedy.follow_ups, follow_up))


def _before_sharing_restart(remedy: Remedy) -> Remedy:
    return remedy.alone or remedy


def _has_shared_restart(finding: Finding) -> bool:
    """Tell whether the first remedy of a finding contains the restart that it shares with other findings."""
    if not finding.remedies:
        return False
    remedy = finding.remedies[0]
    return bool(remedy.alone) and any(step.operation for step in remedy.procedure)


def _merged_request_remedy(members: Sequence[ReportedFinding]) -> Remedy | None:
    """Merge the first remedies of the findings into one, as far as they only send requests to NATS.

    Remedies with a restart are left out, because a restart has to wait for all requests. Return ``None`` if there is
    nothing to merge, if all findings have the same remedy anyway, or if there are too many requests to type.
    """
    first_remedies = {
        member.finding.subject: member.finding.remedies[0] for member in members if member.finding.remedies
    }
    requests = {subject: remedy for subject, remedy in first_remedies.items() if _only_sends_requests(remedy)}
    remedies = list(dict.fromkeys(requests.values()))
    are_all_same = len(set(first_remedies.values())) == 1
    if not remedies or are_all_same or len(remedies) > _MAX_REQUESTS:
        return None
    merged = _merge_remedies(remedies)
    # the merged remedy covers only some findings, so its follow-up names them
    if len(requests) < len(members):
        names = first_few((subject.name for subject in requests), _MAX_NAMED_OBJECTS)
        return replace(merged, follow_ups=(*merged.follow_ups, f"Diagnose again: this is only for {names}"))
    return merged


def _merge_remedies(remedies: list[Remedy]) -> Remedy:
    """Return one remedy with the steps of all, and the highest of their risks. Further titles become follow-ups."""
    title, *follow_ups = _distinct_lines((remedy.title, *remedy.follow_ups) for remedy in remedies)
    return replace(
        remedies[0],
        title=title,
        preconditions=_distinct_lines(remedy.preconditions for remedy in remedies),
        follow_ups=tuple(follow_ups),
        costs=_distinct_lines(remedy.costs for remedy in remedies),
        commands=tuple(chain.from_iterable(remedy.commands for remedy in remedies)),
        procedure=tuple(chain.from_iterable(remedy.procedure for remedy in remedies)),
        risk=max((remedy.risk for remedy in remedies), key=list(Risk).index),
    )


def _distinct_lines(groups_of_lines: Iterable[Iterable[str]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(groups_of_lines)))


def _only_sends_requests(remedy: Remedy) -> bool:
    is_plain = remedy.action is not None and not remedy.is_choice and remedy.risk is not Risk.DESTRUCTIVE
    return is_plain and bool(remedy.procedure) and all(isinstance(step, Nats) for step in remedy.procedure)
