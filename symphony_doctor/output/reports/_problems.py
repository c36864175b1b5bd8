"""Findings in reports: root causes, each with the findings that it explains."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.blocks import CommandBlock, block_lines
from symphony_doctor.model.container_files import SAME_IN_CHART
from symphony_doctor.model.finding import CommandHost, EvidenceEntry, Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding, findings_by_root
from symphony_doctor.model.steps import Doctor, OkToStop, Wait
from symphony_doctor.output.reports._alike import (
    differences,
    merge_node_names,
    names_of,
    one_sentence,
    pattern,
    short_list,
    with_others,
)
from symphony_doctor.output.reports._words import listing, paragraphs, shorten

_MIN_FINDINGS_TO_MERGE: Final = 3
"""This many root findings of one check are shown as one problem. Fewer are merged only if they are equal."""

_MAX_CASES: Final = 8
_MAX_EVIDENCE: Final = 6
_MAX_EVIDENCE_OF_MANY: Final = 3
_MAX_COMMANDS: Final = 5
"""Commands and tasks of a remedy that the screen shows without -v."""


class MergedRemedy(Struct, frozen=True):
    """A remedy for one or more findings. ``caution`` is empty where nothing can go wrong."""

    title: str
    caution: str
    fix_commands: tuple[str, ...]
    """the commands with which the doctor does it"""
    by_hand: tuple[tuple[CommandBlock, ...], ...]
    """the blocks of each finding"""
    is_first: bool
    """it is the first remedy of a finding; the others are for the case that it does not help"""
    fix_lead: str = ""
    """the sentence above ``fix_commands`` that names their machine; empty for the doctor's own"""
    is_alternative: bool = False
    calls_doctor: bool = False
    """a step by hand is a command of the doctor"""
    only_diagnoses: bool = False
    """its only step is another diagnosis"""
    is_folded: bool = False
    """the screen leaves its steps by hand to ``-v``"""
    parts: tuple[tuple[str, str], ...] = ()
    """the texts around the action, each with its label"""
    is_last_resort: bool = False
    changes_object: bool = False
    """it changes an object of Kubernetes, which `fix` leaves to a person"""

    @property
    def blocks(self) -> tuple[CommandBlock, ...]:
        """Return the manual steps of all findings in one sequence.

        If consecutive findings differ only in one final command, their commands stand together below one sentence.
        """
        merged: list[CommandBlock] = []
        previous: tuple[CommandBlock, ...] = ()
        for blocks in self.by_hand:
            if _differ_only_in_last_command(blocks, previous):
                merged[-1] = CommandBlock(merged[-1].text, merged[-1].lines + blocks[-1].lines)
            else:
                merged += blocks
            previous = blocks
        return tuple(merged)

    @property
    def length(self) -> int:
        """Return the number of commands and tasks by hand."""
        return sum(len(block.lines) or 1 for block in self.blocks)

    @property
    def is_long(self) -> bool:
        """Return whether the way by hand is too long for the screen."""
        return self.length > _MAX_COMMANDS


def _differ_only_in_last_command(blocks: tuple[CommandBlock, ...], other: tuple[CommandBlock, ...]) -> bool:
    if not blocks or not other:
        return False
    has_same_lead = blocks[:-1] == other[:-1] and blocks[-1].text == other[-1].text
    return has_same_lead and len(blocks[-1].lines) == len(other[-1].lines) == 1


class ReportProblem(Struct, frozen=True):
    """One or more root findings of one check, and the findings that they explain. Its texts are safe to print.

    ``title`` states the first finding, and those that differ from it only in names. ``cases`` state the others in the
    same way, and ``more_cases`` is the number of findings that are not listed. ``roots`` are the root findings.
    """

    severity: Severity
    code: str
    title: str
    cases: tuple[str, ...]
    more_cases: int
    place: str
    details: tuple[str, ...]
    evidence: tuple[EvidenceEntry, ...]
    explained: tuple[ReportedFinding, ...]
    repairs: tuple[MergedRemedy, ...]
    roots: tuple[ReportedFinding, ...]

    @property
    def headline(self) -> str:
        """Return the title, with the number of the root findings that it does not state."""
        return with_others(self.title, len(self.roots) - len(_title_groups(self.roots)[0]))

    @property
    def has_many(self) -> bool:
        """Tell whether its repairs are those of many findings."""
        return len(self.roots) > 1 or self.roots[0].is_summary

    @property
    def is_data_at_risk(self) -> bool:
        """Tell whether it warns of a loss of data. Such problems are shown before all others."""
        return self.code.startswith("DL")

    @property
    def is_note(self) -> bool:
        """Tell whether the problem and all findings that it explains are only information."""
        return self.severity is Severity.INFO and all(related.severity is Severity.INFO for related in self.explained)


def problems_of(report: Report, *, verbose: bool) -> tuple[ReportProblem, ...]:
    """Group the findings of a report into problems: root causes, each with the findings that it explains.

    Usually, similar root causes become one problem, and the evidence is cut short. With ``verbose``, each root cause
    stays separate, with all its evidence and with the command that repairs only that finding.
    """
    if not verbose:
        # the remedies then offer one `fix` command for all repairs, and not one for each finding
        report = report.with_one_repair()
    findings_by_id = {reported.id: reported for reported in report.findings}
    # a finding whose cause is not in the report counts as a root, so that none is lost
    findings_by_root_id = findings_by_root(report.findings)
    roots = [reported for reported in findings_by_id.values() if reported.id in findings_by_root_id]
    if verbose:
        root_groups = [[root] for root in roots]
        max_evidence = None
    else:
        root_groups = _group_similar_roots(roots)
        max_evidence = _MAX_EVIDENCE if len(root_groups) == 1 else _MAX_EVIDENCE_OF_MANY

    all_nodes = tuple(node.name for node in report.nodes)
    problems = []
    for group in root_groups:
        explained = _explained_by(group, findings_by_root_id)
        problems.append(_build_problem(group, explained, all_nodes, max_evidence=max_evidence))
    return tuple(problems)


def _explained_by(
    roots: list[ReportedFinding], findings_by_root_id: Mapping[str, Sequence[ReportedFinding]]
) -> tuple[ReportedFinding, ...]:
    """Return the findings that the ``roots`` have caused, without the roots themselves."""
    explained: list[ReportedFinding] = []
    for root in roots:
        explained += [reported for reported in findings_by_root_id[root.id] if reported.id != root.id]
    return tuple(explained)


def _group_similar_roots(roots: list[ReportedFinding]) -> list[list[ReportedFinding]]:
    """Return the root findings in groups, each of which is shown as one problem.

    Findings of the same check and severity form a group if they are many, or equal except for names.
    A group takes the place of its first finding. Every other finding is a group of its own.
    """
    roots_by_kind = by_key(((root.severity, root.code), root) for root in roots)
    merged_kinds = {
        kind for kind, similar in roots_by_kind.items() if len(similar) >= _MIN_FINDINGS_TO_MERGE or _are_equal(similar)
    }
    groups = []
    for root in roots:
        kind = (root.severity, root.code)
        similar = roots_by_kind[kind]
        if kind not in merged_kinds:
            groups.append([root])
        elif root is similar[0]:
            groups.append(similar)
    return groups


def _are_equal(roots: Sequence[ReportedFinding]) -> bool:
    """Tell whether findings differ only in names, and their details also in values."""
    details = {pattern(root.finding.detail, names_of(root.finding), without_values=True) for root in roots}
    return len(details) == len(_title_groups(roots)) == 1


def _title_groups(roots: Sequence[ReportedFinding]) -> list[list[str]]:
    """Return the titles of findings, in groups that differ only in names."""
    titles = ((one_line(root.finding.title), names_of(root.finding)) for root in roots)
    return list(by_key((pattern(title, names), title) for title, names in titles).values())


def explained_groups(problem: ReportProblem) -> list[tuple[str, list[ReportedFinding]]]:
    """Return the findings that go away with a problem, and those that can stay, each after their label."""
    following = [related for related in problem.explained if not related.only_waits]
    waiting = [related for related in problem.explained if related.only_waits]
    return [(label, group) for label, group in (("Related", following), ("Also found", waiting)) if group]


def related_text(problem: ReportProblem, findings: Iterable[ReportedFinding]) -> str:
    """Return one line with the headlines of the findings that a problem explains, the worst first.

    The findings are grouped by check. Each group shows its first headline and the number of the others; groups after
    ``_MAX_RELATED`` are only counted. A finding is omitted if a different check already has the same headline, among
    the problem's root causes or the earlier findings, because the reader has seen it.
    """
    code_by_headline = {_headline(root): root.code for root in problem.roots}
    headlines_by_code: dict[str, list[str]] = {}
    for related in sorted(findings, key=lambda related: -related.severity):
        headline = _headline(related)
        first_code = code_by_headline.setdefault(headline, related.code)
        repeats_other_check = first_code != related.code
        if not repeats_other_check:
            headlines_by_code.setdefault(related.code, []).append(headline)
    groups = list(headlines_by_code.values())
    parts = [with_others(headlines[0], len(headlines) - 1) for headlines in groups[:_MAX_RELATED]]
    unnamed_count = sum(len(headlines) for headlines in groups[_MAX_RELATED:])
    if unnamed_count:
        parts.append(f"{unnamed_count} more")
    return "; ".join(parts)


def _headline(reported: ReportedFinding) -> str:
    """Return the title of a finding up to its first colon."""
    return one_line(reported.finding.title).partition(": ")[0]


_MAX_RELATED: Final = 3


def place_of(
    nodes: tuple[str, ...], subjects: Iterable[Subject], all_nodes: tuple[str, ...], *, full: bool = False
) -> str:
    """Describe where a problem is: ``on node1; stream ORDERS of account alice``.

    Long names and long lists of nodes are shortened, unless ``full`` is set.
    """
    parts = []
    is_on_all_nodes = len(all_nodes) > 1 and set(nodes) == set(all_nodes)
    if is_on_all_nodes:
        parts.append(f"on all {len(all_nodes)} nodes")
    elif nodes:
        max_names = len(nodes) if full else 8
        parts.append(f"on {listing(nodes, max_names)}")
    for subject in subjects:
        is_already_named = subject.kind == "node" and subject.name in nodes
        if not is_already_named:
            parts.append(_describe_subject(subject, full=full))
    return "; ".join(parts)


def _describe_subject(subject: Subject, *, full: bool) -> str:
    """Return a text such as ``stream ORDERS of account alice``. Long names are shortened, unless ``full`` is set."""
    name = one_line(subject.name) if full else shorten(subject.name, 40)
    text = f"{one_line(subject.kind)} {name}"
    if subject.account:
        account = one_line(subject.account) if full else shorten(subject.account)
        text += f" of account {account}"
    return text


def _build_problem(
    roots: list[ReportedFinding],
    explained: tuple[ReportedFinding, ...],
    all_nodes: tuple[str, ...],
    *,
    max_evidence: int | None,
) -> ReportProblem:
    """Merge root findings of one check into one problem. If ``max_evidence`` is ``None``, nothing is shortened.

    ``explained`` are the findings that the roots have caused. Titles that differ only in names are merged into one
    sentence. The first sentence is the problem's title, the next few are its "cases", and the rest are only counted.
    """
    first = roots[0]
    is_single = len(roots) == 1
    nodes = distinct_nodes(roots)
    subjects = (first.finding.subject,) if is_single else ()
    evidence = _limit_evidence(distinct_evidence(roots), {one_line(node) for node in nodes}, max_evidence)

    details = tuple(dict.fromkeys(chain.from_iterable(paragraphs(root.finding.detail) for root in roots)))
    if not is_single:
        # the first paragraph explains the meaning for all cases
        details = details[:1]

    title_groups = _title_groups(roots)
    title, *cases = map(one_sentence, title_groups[:_MAX_CASES])

    return ReportProblem(
        severity=first.severity,
        code=one_line(first.code),
        title=title,
        cases=tuple(cases),
        more_cases=sum(map(len, title_groups[_MAX_CASES:])),
        place=place_of(nodes, subjects, all_nodes, full=max_evidence is None),
        details=details,
        evidence=evidence,
        explained=explained,
        repairs=repairs_of(_findings_to_repair(roots, explained)),
        roots=tuple(roots),
    )


def _findings_to_repair(roots: list[ReportedFinding], explained: tuple[ReportedFinding, ...]) -> list[Finding]:
    """Return the findings whose remedies repair a problem. Usually these are its ``roots``.

    A root that only summarises other findings is replaced by those, which are among the ``explained`` findings.
    """
    summary_ids = {root.id for root in roots if root.is_summary}
    summarised = [related for related in explained if related.cause in summary_ids]
    return [reported.finding for reported in (*roots, *summarised) if not reported.is_summary]


def distinct_nodes(findings: Iterable[ReportedFinding]) -> tuple[str, ...]:
    """Return the nodes that some findings name, in their order and without duplicates."""
    nodes = chain.from_iterable(reported.finding.nodes for reported in findings)
    return tuple(dict.fromkeys(nodes))


def distinct_evidence(findings: Iterable[ReportedFinding]) -> tuple[EvidenceEntry, ...]:
    """Return the evidence of some findings without duplicates, with each text on one line."""
    entries = chain.from_iterable(reported.finding.evidence for reported in findings)
    return tuple(dict.fromkeys(map(clean_entry, entries)))


def clean_entry(entry: EvidenceEntry) -> EvidenceEntry:
    """Return an entry with each text on one line."""
    return EvidenceEntry(*map(one_line, (entry.source, entry.where, entry.expected, entry.actual)))


def _limit_evidence(
    evidence: tuple[EvidenceEntry, ...], affected_nodes: set[str], max_entries: int | None
) -> tuple[EvidenceEntry, ...]:
    """Return at most ``max_entries`` entries in their original order. Those of the affected nodes are preferred."""
    if max_entries is None or len(evidence) <= max_entries:
        return evidence
    ranked = sorted(range(len(evidence)), key=lambda index: (evidence[index].source not in affected_nodes, index))
    return tuple(evidence[index] for index in sorted(ranked[:max_entries]))


class _SharedRemedy(Struct):
    """Remedies whose texts differ only in their costs, and the findings that have them."""

    remedies: dict[Remedy, None]
    findings: list[Finding]
    is_first: bool = False

    @property
    def remedy(self) -> Remedy:
        """Return the first remedy, with the costs of all."""
        first = next(iter(self.remedies))
        return replace(first, costs=_distinct_costs(self.remedies))

    @property
    def alone(self) -> Remedy:
        """Return the remedy as it is before findings share their restarts."""
        return self.remedy.alone or self.remedy

    @property
    def action(self) -> str:
        """Return the title without a restart that findings share."""
        return self.remedy.title if self.remedy.without_restart else self.alone.title

    @property
    def names(self) -> set[str]:
        return set().union(*map(names_of, self.findings))

    def merge_key(self) -> tuple[object, ...]:
        """Return a key that is equal for the remedies that can be shown as one.

        Their texts may differ in names. Their titles may also differ in values, unless the remedy is destructive.
        """
        names = self.names
        # several edits can share one restart. Their costs and risk are then those of the restart, so they are not
        # compared
        shares_restart = _is_edit_before_shared_restart(self.remedy)
        costs = () if shares_restart else self.remedy.costs
        risk = None if shares_restart else self.alone.risk
        parts = replace(self.alone, costs=costs).parts
        # a pattern is the text with placeholders for the names, so that "on node1" equals "on node2"
        part_patterns = tuple((label, pattern(text, names)) for label, text in parts)
        title_pattern = pattern(one_line(self.action), names, without_values=risk is not Risk.DESTRUCTIVE)
        has_no_shared_restart = self.remedy.alone is None
        return title_pattern, part_patterns, risk, has_no_shared_restart, self.remedy.fix_host, self.is_first


def _distinct_costs(remedies: Iterable[Remedy]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(chain.from_iterable(remedy.costs for remedy in remedies)))


def _is_edit_before_shared_restart(remedy: Remedy) -> bool:
    """Tell whether a remedy edits a file, and shares the restart after it with the remedies of other findings."""
    return remedy.alone is not None and bool(remedy.without_restart)


def repairs_of(findings: Iterable[Finding]) -> tuple[MergedRemedy, ...]:
    """Return the remedies of some findings as repairs. Similar remedies become one repair with the commands of all."""
    # first collect the remedies with the same text, then merge those that differ only in names and values
    shared_by_text: dict[tuple[str, Risk, CommandHost | None], _SharedRemedy] = {}
    for finding in findings:
        for position, remedy in enumerate(finding.remedies):
            # the text without the costs, which may differ
            text = replace(remedy, costs=()).text
            shared = shared_by_text.setdefault((text, remedy.risk, remedy.fix_host), _SharedRemedy({}, []))
            shared.remedies[remedy] = None  # a set that keeps its order
            shared.findings.append(finding)
            shared.is_first |= position == 0  # it is the preferred remedy of some finding, and not only a fallback
    similar_groups = by_key((shared.merge_key(), shared) for shared in shared_by_text.values())

    repairs: list[MergedRemedy] = []
    for group in similar_groups.values():
        if _has_alternatives(group):
            # two remedies of one finding are alternatives, however much they resemble each other
            repairs += [_build_repair([shared]) for shared in group]
        else:
            repairs.append(_build_repair(group))
    return tuple(repairs)


def _has_alternatives(group: Sequence[_SharedRemedy]) -> bool:
    """Tell whether two remedies of a group are for the same subject on the same nodes."""
    places: list[tuple[Subject, tuple[str, ...]]] = []
    for shared in group:
        places += {(finding.subject, finding.nodes) for finding in shared.findings}
    return len(set(places)) < len(places)


def _build_repair(group: Sequence[_SharedRemedy]) -> MergedRemedy:
    """Return one repair for similar remedies: it has one text for all of them, and the commands of each."""
    remedies = list(chain.from_iterable(shared.remedies for shared in group))
    merged = _merge_remedies(group)
    fix_commands = [remedy.fix_command for remedy in remedies if remedy.fix_command]
    manual_steps = [blocks for blocks in map(by_hand, remedies) if blocks]
    return MergedRemedy(
        title=one_line(merged.title),
        parts=parts_of(merged),
        caution="" if merged.risk is Risk.SAFE else str(merged.risk),
        fix_commands=tuple(dict.fromkeys(fix_commands)),
        by_hand=tuple(dict.fromkeys(manual_steps)),
        is_first=group[0].is_first,
        # the sentence that names the machine on which `fix` must run
        fix_lead=_fix_host_line(merged.fix_host),
        is_alternative=any(remedy.is_alternative for remedy in remedies),
        is_last_resort=all(remedy.is_last_resort for remedy in remedies),
        calls_doctor=any(map(_calls_doctor, remedies)),
        # only a remedy that changes a Kubernetes object has this note
        changes_object=SAME_IN_CHART in merged.notes,
        only_diagnoses=all(map(_only_diagnoses, remedies)),
    )


def _merge_remedies(group: Sequence[_SharedRemedy]) -> Remedy:
    """Return one remedy whose texts stand for a group of remedies that differ only in names and values.

    Where possible, its title names all nodes. Otherwise it gets the follow-up "The same for ...".
    """
    merged = group[0].remedy
    if len(group) == 1:
        return merged
    # `alone` is set only if several findings share one restart; it is the remedy with its own restart
    shares_restart = merged.alone is not None
    if shares_restart:
        # the last remedy contains the restart that all share
        last = group[-1].remedy
        # if it is a procedure that does everything, with no separate edit before the restart, it stands for all
        if _is_whole_repair(last):
            return last
        costs = _distinct_costs(shared.remedy for shared in group)
        merged = replace(merged, follow_ups=last.follow_ups, costs=costs, risk=_shared_restart_risk(group))

    titles = [one_line(shared.action) for shared in group]
    if _may_list_nodes_in_title(merged) and _have_same_parts(group, ignores_restart=shares_restart):
        # empty if the titles differ in more than "on NODE"
        title_for_all_nodes = merge_node_names(titles)
        if title_for_all_nodes:
            return replace(merged, title=title_for_all_nodes)

    same_for_others = _same_for_others(group, titles)
    if shares_restart:
        # the other edits come before the restart, which is among the follow-ups
        return replace(merged, follow_ups=(same_for_others, *merged.follow_ups))
    return replace(merged, follow_ups=(*merged.follow_ups, same_for_others))


def _is_whole_repair(remedy: Remedy) -> bool:
    """Tell whether a remedy with a shared restart has a procedure that does everything, with no edit before it."""
    title_of_edit = remedy.without_restart
    return not title_of_edit and bool(remedy.procedure)


def _may_list_nodes_in_title(remedy: Remedy) -> bool:
    """Tell whether the title of a remedy may name several nodes. It must not suggest that they may stop together."""
    return remedy.risk is Risk.SAFE or _is_edit_before_shared_restart(remedy)


def _shared_restart_risk(group: Sequence[_SharedRemedy]) -> Risk:
    """Return the highest risk of remedies that share a restart. They are safe if the last one, which has it, is."""
    last_risk = group[-1].remedy.risk
    if last_risk is Risk.SAFE:
        return last_risk
    risks = [last_risk, *(shared.alone.risk for shared in group)]
    return max(risks, key=list(Risk).index)


def _have_same_parts(group: Sequence[_SharedRemedy], *, ignores_restart: bool) -> bool:
    """Tell whether the texts around the action are equal. A shared restart adds follow-ups and costs to only some."""
    remedies = [shared.remedy for shared in group]
    if ignores_restart:
        remedies = [replace(remedy, follow_ups=(), costs=()) for remedy in remedies]
    return len({remedy.parts for remedy in remedies}) == 1


def _same_for_others(group: Sequence[_SharedRemedy], titles: Sequence[str]) -> str:
    """Return the follow-up that extends the first remedy of a group to the objects of the other remedies."""
    text = f"The same for {short_list(_other_objects(group))}"
    names = set().union(*(shared.names for shared in group))
    differ_in_values = any(not names.issuperset(words) for words in differences(titles))
    return f"{text}, with the values that -v shows" if differ_in_values else text


def _other_objects(group: Sequence[_SharedRemedy]) -> list[str]:
    """Name the subjects of all remedies but the first. If these differ only in their nodes, name the nodes."""
    first = group[0].findings[0]
    others = list(chain.from_iterable(shared.findings for shared in group[1:]))
    first_pattern = _subject_pattern(first)
    differ_only_in_nodes = all(
        finding.nodes != first.nodes and _subject_pattern(finding) == first_pattern for finding in others
    )
    if differ_only_in_nodes:
        return list(chain.from_iterable(finding.nodes for finding in others))
    return [finding.subject.name for finding in others]


def _subject_pattern(finding: Finding) -> tuple[str | None, ...]:
    """Return the words in the name of a finding's subject, with ``None`` in place of its nodes."""
    return pattern(finding.subject.name.replace("/", " "), finding.nodes)


def usual_repairs(repairs: Iterable[MergedRemedy]) -> tuple[MergedRemedy, ...]:
    """Return the repairs without the last resorts, unless nothing else is left for a finding."""
    return tuple(repair for repair in repairs if repair.is_first or not repair.is_last_resort)


def parts_of(remedy: Remedy) -> tuple[tuple[str, str], ...]:
    """Return the texts around the action of a remedy, each on one line and with its label."""
    return tuple((label, one_line(words)) for label, words in remedy.parts)


def remedy_text_lines(remedy: Remedy) -> tuple[str, ...]:
    """Return the action of a remedy and each of its parts as a line of plain text."""
    return (one_line(remedy.title), *(f"{label}: {words}" for label, words in parts_of(remedy)))


def _calls_doctor(remedy: Remedy) -> bool:
    return any(isinstance(step, Doctor | OkToStop | Wait) for step in remedy.procedure)


def _only_diagnoses(remedy: Remedy) -> bool:
    match remedy.procedure:
        case [Doctor(command="run")]:
            return True
    return False


def _fix_host_line(host: CommandHost | None) -> str:
    """Return the line above a `fix` command that names its machine; empty for the doctor's own machine."""
    if host is None:
        return ""
    ssh = ", which needs SSH to the other nodes" if host.needs_ssh else ""
    names = ", with the real names in place of the pseudonyms" if host.has_pseudonyms else ""
    return f"On {one_line(host.name)}{ssh}{names}:"


def by_hand(remedy: Remedy) -> tuple[CommandBlock, ...]:
    """Return the blocks of a remedy, unless they only repeat its ``fix_command``."""
    match remedy.procedure:
        case [Doctor(command="fix")] if remedy.fix_arguments:
            return ()
    blocks = remedy.blocks
    return () if blocks == (CommandBlock("", (remedy.fix_command,)),) else blocks


def remedy_lines(remedy: Remedy) -> tuple[str, ...]:
    """Return the `fix` command of a remedy and its manual steps as lines of plain text."""
    manual_lines = tuple(block_lines(by_hand(remedy)))
    if not remedy.fix_command:
        return manual_lines
    host_line = _fix_host_line(remedy.fix_host)
    lines = [host_line, remedy.fix_command] if host_line else [remedy.fix_command]
    if manual_lines:
        lines += ["Or by hand:", *manual_lines]
    return tuple(lines)


def limit_commands(repairs: Iterable[MergedRemedy]) -> tuple[tuple[MergedRemedy, ...], int]:
    """Shorten the repairs of many findings to a few manual commands, and show each `fix` command only once.

    Return the shortened repairs, and the number of findings whose manual steps were omitted. The steps of one finding
    are shown completely or not at all, and those of the first finding are always shown.

    ``_MAX_COMMANDS`` limits the total of manual commands. After the first omission, the steps of all later findings are
    omitted too. Risky repairs and fallbacks stay whole and do not count.
    """
    shown: list[MergedRemedy] = []
    shown_length = 0
    omitted_count = 0
    shown_fix_commands: set[str] = set()
    for repair in repairs:
        is_risky_or_fallback = repair.caution or not repair.is_first
        if is_risky_or_fallback:
            shown.append(repair)
            continue
        new_fix_commands = tuple(command for command in repair.fix_commands if command not in shown_fix_commands)
        shown_fix_commands.update(repair.fix_commands)
        short = replace(repair, fix_commands=new_fix_commands)
        short = replace(short, by_hand=()) if omitted_count else _with_steps_that_fit(short, shown_length)
        omitted_count += len(repair.by_hand) - len(short.by_hand)
        shown_length += short.length
        # drop a repair only if the shortening has left none of its commands
        if _has_commands(short) or not _has_commands(repair):
            shown.append(short)
    return tuple(shown), omitted_count


def _with_steps_that_fit(repair: MergedRemedy, shown_length: int) -> MergedRemedy:
    """Return a repair with the manual steps of as many findings as fit after the ``shown_length`` earlier commands.

    The steps of the very first finding are kept, however long they are.
    """
    short = replace(repair, by_hand=())
    for steps_of_finding in repair.by_hand:
        extended = replace(short, by_hand=(*short.by_hand, steps_of_finding))
        is_first_finding = not shown_length and not short.by_hand
        if not is_first_finding and shown_length + extended.length > _MAX_COMMANDS:
            break
        short = extended
    return short


def _has_commands(repair: MergedRemedy) -> bool:
    """Tell whether a repair has manual steps or a `fix` command."""
    return bool(repair.by_hand or repair.fix_commands)
