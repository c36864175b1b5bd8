"""Findings in reports: root causes, each with the findings that it explains."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.printable import one_line
from symphony_doctor.model.blocks import Block, block_lines
from symphony_doctor.model.container_files import SAME_IN_CHART
from symphony_doctor.model.finding import CommandHost, EvidenceEntry, Finding, Remedy, Risk, Severity, Subject
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding, findings_by_root
from symphony_doctor.model.steps import Doctor, OkToStop, Wait
from symphony_doctor.reports._alike import differences, named, names_of, on_all, one_sentence, pattern, with_others
from symphony_doctor.reports._words import listing, paragraphs, shorten

_ALIKE: Final = 3
"""From so many root findings of one check on, they are shown as one problem. Two must be equal for that."""

_MAX_CASES: Final = 8
_MAX_EVIDENCE: Final = 6
_MAX_EVIDENCE_OF_MANY: Final = 3
_MAX_COMMANDS: Final = 5
"""Commands and tasks of a remedy that the screen shows without -v."""


class Repair(Struct, frozen=True):
    """A remedy for one or more findings. ``caution`` is empty where nothing can go wrong."""

    title: str
    caution: str
    fix_commands: tuple[str, ...]
    """the commands with which the doctor does it"""
    by_hand: tuple[tuple[Block, ...], ...]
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
    def blocks(self) -> tuple[Block, ...]:
        """Return the blocks of all findings. Single commands after the same sentence share it."""
        found: list[Block] = []
        previous: tuple[Block, ...] = ()
        for blocks in self.by_hand:
            if (
                blocks
                and _frame(blocks) == _frame(previous)
                and all(len(each[-1].lines) == 1 for each in (blocks, previous))
            ):
                found[-1] = Block(found[-1].text, found[-1].lines + blocks[-1].lines)
            else:
                found += blocks
            previous = blocks
        return tuple(found)

    @property
    def length(self) -> int:
        """Return the number of commands and tasks by hand."""
        return sum(len(each.lines) or 1 for each in self.blocks)

    @property
    def is_long(self) -> bool:
        """Return whether the way by hand is too long for the screen."""
        return self.length > _MAX_COMMANDS


def _frame(blocks: tuple[Block, ...]) -> tuple[Block | str, ...]:
    return (*blocks[:-1], blocks[-1].text) if blocks else ()


class Problem(Struct, frozen=True):
    """One or more root findings of one check, and the findings that they explain, as harmless text.

    ``title`` states the first finding, and those that equal it but for names. ``cases`` state the others in the same
    way, and ``more_cases`` is the number of findings that are not listed. ``roots`` are the reported root findings.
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
    repairs: tuple[Repair, ...]
    roots: tuple[ReportedFinding, ...]

    @property
    def headline(self) -> str:
        """Return the title, with the number of the root findings that it does not state."""
        return with_others(self.title, len(self.roots) - len(_equal_titles(self.roots)[0]))

    @property
    def has_many(self) -> bool:
        """Tell whether its repairs are those of many findings."""
        return len(self.roots) > 1 or self.roots[0].is_summary

    @property
    def is_data_at_risk(self) -> bool:
        """Tell whether it is of the family that comes before all others."""
        return self.code.startswith("DL")

    @property
    def is_note(self) -> bool:
        """Tell whether it is only worth knowing, together with all that it explains."""
        return all(severity is Severity.INFO for severity in (self.severity, *(e.severity for e in self.explained)))


def problems_of(report: Report, *, verbose: bool) -> tuple[Problem, ...]:
    """Return the problems in the order of the report; ``verbose`` keeps every finding by itself and in full.

    Each finding then has the command that repairs only that finding.
    """
    if not verbose:
        report = report.with_one_repair()
    by_id = {item.id: item for item in report.findings}
    # a finding whose cause is not there is a root, so none is lost
    trees = findings_by_root(report.findings)
    roots = [item for item in by_id.values() if item.id in trees]
    groups = by_key(((root.severity, root.code), root) for root in roots)
    joined = {key for key, alike in groups.items() if len(alike) >= _ALIKE or _are_equal(alike)}
    units: list[list[ReportedFinding]] = []
    for root in roots:
        alike = groups[root.severity, root.code]
        if verbose or (root.severity, root.code) not in joined:
            units.append([root])
        elif alike[0] is root:
            units.append(alike)
    most = _MAX_EVIDENCE if len(units) == 1 else _MAX_EVIDENCE_OF_MANY
    everywhere = tuple(node.name for node in report.nodes)
    return tuple(
        _problem(
            unit,
            tuple(item for root in unit for item in trees[root.id] if item.id != root.id),
            everywhere,
            most=None if verbose else most,
        )
        for unit in units
    )


def _are_equal(roots: Sequence[ReportedFinding]) -> bool:
    """Tell whether findings differ only in names, and their details also in values."""
    details = {pattern(root.finding.detail, names_of(root.finding), without_values=True) for root in roots}
    return len(details) == len(_equal_titles(roots)) == 1


def _equal_titles(roots: Sequence[ReportedFinding]) -> list[list[str]]:
    """Return the titles of findings, in groups that differ only in names."""
    titles = ((one_line(root.finding.title), names_of(root.finding)) for root in roots)
    return list(by_key((pattern(title, names), title) for title, names in titles).values())


def explained_groups(problem: Problem) -> list[tuple[str, list[ReportedFinding]]]:
    """Return the findings that go away with a problem, and those that can stay, each after their label."""
    following = [found for found in problem.explained if not found.only_waits]
    waiting = [found for found in problem.explained if found.only_waits]
    return [(label, group) for label, group in (("Related", following), ("Also found", waiting)) if group]


def related_words(problem: Problem, findings: Iterable[ReportedFinding]) -> str:
    """Return the headlines of some findings below a problem, worst first. Omit those that the reader has seen.

    Of the findings of one check, only the first is named, with the number of the others.
    """
    code_by_headline = {_headline(root): root.code for root in problem.roots}
    headlines_by_code: dict[str, list[str]] = {}
    for related in sorted(findings, key=lambda related: -related.severity):
        headline = _headline(related)
        first_code = code_by_headline.setdefault(headline, related.code)
        if first_code == related.code:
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
    nodes: tuple[str, ...], subjects: Iterable[Subject], everywhere: tuple[str, ...], *, full: bool = False
) -> str:
    """Say where a problem is: on which nodes, and what it is about."""
    parts = []
    if nodes and len(everywhere) > 1 and set(nodes) == set(everywhere):
        parts.append(f"on all {len(everywhere)} nodes")
    elif nodes:
        parts.append(f"on {listing(nodes, len(nodes) if full else 8)}")
    for subject in subjects:
        if subject.kind == "node" and subject.name in nodes:
            continue
        name = one_line(subject.name) if full else shorten(subject.name, 40)
        words = f"{one_line(subject.kind)} {name}"
        if subject.account:
            words += f" of account {one_line(subject.account) if full else shorten(subject.account)}"
        parts.append(words)
    return "; ".join(parts)


def _problem(
    roots: list[ReportedFinding],
    explained: tuple[ReportedFinding, ...],
    everywhere: tuple[str, ...],
    *,
    most: int | None,
) -> Problem:
    first = roots[0]
    nodes = tuple(dict.fromkeys(node for root in roots for node in root.finding.nodes))
    details = tuple(dict.fromkeys(line for root in roots for line in paragraphs(root.finding.detail)))
    evidence = tuple(dict.fromkeys(clean_entry(entry) for root in roots for entry in root.finding.evidence))
    shown = _foremost(evidence, {one_line(node) for node in nodes}, most)
    single = len(roots) == 1
    summaries = {root.id for root in roots if root.is_summary}
    summarised = [item for item in explained if item.cause in summaries]
    groups = _equal_titles(roots)
    title, *cases = map(one_sentence, groups[:_MAX_CASES])
    return Problem(
        severity=first.severity,
        code=one_line(first.code),
        title=title,
        cases=tuple(cases),
        more_cases=sum(map(len, groups[_MAX_CASES:])),
        place=place_of(nodes, (first.finding.subject,) if single else (), everywhere, full=most is None),
        # of cases with different details the first one's says what it means
        details=details if single or len(details) == 1 else details[:1],
        evidence=shown,
        explained=explained,
        repairs=repairs_of(each.finding for each in (*roots, *summarised) if not each.is_summary),
        roots=tuple(roots),
    )


def clean_entry(entry: EvidenceEntry) -> EvidenceEntry:
    """Return an entry with each text on one line."""
    return EvidenceEntry(*map(one_line, (entry.source, entry.where, entry.expected, entry.actual)))


def _foremost(evidence: tuple[EvidenceEntry, ...], concerned: set[str], most: int | None) -> tuple[EvidenceEntry, ...]:
    """Choose the lines to show, those of the nodes concerned before the others, in their order."""
    if most is None or len(evidence) <= most:
        return evidence
    ranked = sorted(range(len(evidence)), key=lambda index: (evidence[index].source not in concerned, index))
    return tuple(evidence[index] for index in sorted(ranked[:most]))


class _Shared(Struct):
    """Remedies with the same words but for their costs, and the findings that have them."""

    remedies: dict[Remedy, None]
    findings: list[Finding]
    is_first: bool = False

    @property
    def remedy(self) -> Remedy:
        """Return the first remedy, with the costs of all."""
        costs = dict.fromkeys(cost for remedy in self.remedies for cost in remedy.costs)
        return replace(next(iter(self.remedies)), costs=tuple(costs))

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

    def kind(self) -> tuple[object, ...]:
        """Return all that equal remedies have in common. Destructive ones may differ only in names."""
        remedy = self.alone
        names = self.names
        # the cost and the risk of an edit are those of the restart that all share
        shares_restart = self.remedy.alone is not None and bool(self.remedy.without_restart)
        own_parts = replace(remedy, costs=() if shares_restart else self.remedy.costs).parts
        parts = tuple((label, pattern(words, names)) for label, words in own_parts)
        risk = None if shares_restart else remedy.risk
        title = pattern(one_line(self.action), names, without_values=risk is not Risk.DESTRUCTIVE)
        return title, parts, risk, self.remedy.alone is None, self.remedy.fix_host, self.is_first


def repairs_of(findings: Iterable[Finding]) -> tuple[Repair, ...]:
    """Return the remedies of some findings. Equal ones become one, with the commands of all."""
    by_words: dict[tuple[str, Risk, CommandHost | None], _Shared] = {}
    for finding in findings:
        for position, remedy in enumerate(finding.remedies):
            shared = by_words.setdefault(
                (replace(remedy, costs=()).text, remedy.risk, remedy.fix_host), _Shared({}, [])
            )
            shared.remedies[remedy] = None
            shared.findings.append(finding)
            shared.is_first |= position == 0
    groups = by_key((shared.kind(), shared) for shared in by_words.values()).values()
    # two remedies of one finding are alternatives, however much they resemble each other
    return tuple(
        _repair(members)
        for group in groups
        for members in ([[shared] for shared in group] if _has_alternatives(group) else [group])
    )


def _has_alternatives(group: Sequence[_Shared]) -> bool:
    places = [place for shared in group for place in {(finding.subject, finding.nodes) for finding in shared.findings}]
    return len(set(places)) < len(places)


def _repair(group: Sequence[_Shared]) -> Repair:
    remedies = [remedy for shared in group for remedy in shared.remedies]
    words = _one_remedy(group)
    return Repair(
        title=one_line(words.title),
        parts=parts_of(words),
        caution="" if words.risk is Risk.SAFE else str(words.risk),
        fix_commands=tuple(dict.fromkeys(remedy.fix_command for remedy in remedies if remedy.fix_command)),
        by_hand=tuple(dict.fromkeys(filter(None, map(by_hand, remedies)))),
        is_first=group[0].is_first,
        fix_lead=_lead(words.fix_host),
        is_alternative=any(remedy.is_alternative for remedy in remedies),
        is_last_resort=all(remedy.is_last_resort for remedy in remedies),
        calls_doctor=any(map(_calls_doctor, remedies)),
        changes_object=SAME_IN_CHART in words.notes,
        only_diagnoses=all(map(_only_diagnoses, remedies)),
    )


def _one_remedy(group: Sequence[_Shared]) -> Remedy:
    """Return the words for remedies that differ only in names and values."""
    first = group[0].remedy
    if len(group) == 1:
        return first
    if first.alone is not None:
        last = group[-1].remedy  # it has the restart that they share
        if not last.without_restart and last.procedure:
            return last
        costs = dict.fromkeys(cost for shared in group for cost in shared.remedy.costs)
        risks = [last.risk, *(shared.alone.risk for shared in group if last.risk is not Risk.SAFE)]
        first = replace(first, follow_ups=last.follow_ups, costs=tuple(costs), risk=max(risks, key=list(Risk).index))
    titles = [one_line(shared.action) for shared in group]
    # a list of nodes must not suggest that they may stop together
    is_edit = first.risk is Risk.SAFE or (first.alone is not None and bool(first.without_restart))
    parts = {
        (shared.remedy if first.alone is None else replace(shared.remedy, follow_ups=(), costs=())).parts
        for shared in group
    }
    if is_edit and len(parts) == 1 and (title := on_all(titles)):
        return replace(first, title=title)
    others = named(_other_objects(group))
    names = set().union(*(shared.names for shared in group))
    has_own_values = any(not names.issuperset(words) for words in differences(titles))
    same = f"The same for {others}{', with the values that -v shows' if has_own_values else ''}"
    return replace(first, follow_ups=(same, *first.follow_ups) if first.alone else (*first.follow_ups, same))


def _other_objects(group: Sequence[_Shared]) -> list[str]:
    """Return the objects of all remedies but the first; their nodes if that is all in which they differ."""
    first = group[0].findings[0]
    others = [finding for shared in group[1:] for finding in shared.findings]
    own_name = pattern(first.subject.name.replace("/", " "), first.nodes)
    if all(
        finding.nodes != first.nodes and pattern(finding.subject.name.replace("/", " "), finding.nodes) == own_name
        for finding in others
    ):
        return [node for finding in others for node in finding.nodes]
    return [finding.subject.name for finding in others]


def usual_repairs(repairs: Iterable[Repair]) -> tuple[Repair, ...]:
    """Return the repairs without the last resorts, unless nothing else is left for a finding."""
    return tuple(repair for repair in repairs if repair.is_first or not repair.is_last_resort)


def parts_of(remedy: Remedy) -> tuple[tuple[str, str], ...]:
    """Return the texts around the action of a remedy, each on one line and with its label."""
    return tuple((label, one_line(words)) for label, words in remedy.parts)


def described(remedy: Remedy) -> tuple[str, ...]:
    """Return the action of a remedy and each of its parts as a line of plain text."""
    return (one_line(remedy.title), *(f"{label}: {words}" for label, words in parts_of(remedy)))


def _calls_doctor(remedy: Remedy) -> bool:
    return any(isinstance(step, Doctor | OkToStop | Wait) for step in remedy.procedure)


def _only_diagnoses(remedy: Remedy) -> bool:
    match remedy.procedure:
        case [Doctor(command="run")]:
            return True
    return False


def _lead(host: CommandHost | None) -> str:
    if host is None:
        return ""
    ssh = ", which needs SSH to the other nodes" if host.needs_ssh else ""
    names = ", with the real names in place of the pseudonyms" if host.has_pseudonyms else ""
    return f"On {one_line(host.name)}{ssh}{names}:"


def by_hand(remedy: Remedy) -> tuple[Block, ...]:
    """Return the blocks of a remedy, unless they only repeat its ``fix_command``."""
    match remedy.procedure:
        case [Doctor(command="fix")] if remedy.fix_arguments:
            return ()
    blocks = remedy.blocks
    return () if blocks == (Block("", (remedy.fix_command,)),) else blocks


def remedy_lines(remedy: Remedy) -> tuple[str, ...]:
    """Return the command of the doctor and the way by hand as plain text."""
    manual = tuple(block_lines(by_hand(remedy)))
    if not remedy.fix_command:
        return manual
    return (*filter(None, (_lead(remedy.fix_host), remedy.fix_command)), *(("Or by hand:", *manual) if manual else ()))


def foremost(repairs: Iterable[Repair]) -> tuple[tuple[Repair, ...], int]:
    """Return the repairs of many findings with few commands, and for how many findings they are left out.

    Only what is safe is left out, and never a part of what one finding needs.
    """
    shown: list[Repair] = []
    length = 0
    left = 0
    offered: set[str] = set()
    for repair in repairs:
        if repair.caution or not repair.is_first:
            shown.append(repair)
            continue
        kept = replace(
            repair, by_hand=(), fix_commands=tuple(each for each in repair.fix_commands if each not in offered)
        )
        offered.update(repair.fix_commands)
        for blocks in repair.by_hand:
            longer = replace(kept, by_hand=(*kept.by_hand, blocks))
            if left or ((length or kept.by_hand) and length + longer.length > _MAX_COMMANDS):
                left += 1
            else:
                kept = longer
        length += kept.length
        if kept.by_hand or kept.fix_commands or not (repair.by_hand or repair.fix_commands):
            shown.append(kept)
    return tuple(shown), left
