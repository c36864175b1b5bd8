"""Folds findings under the ones that explain them, and puts root causes first.

What explains what is said by each check (``explained_by``) or by a finding (``explains``); here is only how it is
matched, so no check is known by name. Of several explanations the first that the check names wins. The order in which
nodes were looked at and checks yielded does not matter.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import TypeAlias

from msgspec.structs import replace

from symphony_doctor.engine.run import Outcome
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.check import Because, Check, Same
from symphony_doctor.model.cluster import Kind
from symphony_doctor.model.finding import Finding, Severity, Subject, account_of
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import ReportedFinding

DOCS = "docs/rules.md#{}"

_NUMBERS = lazy_pattern(r"(\d+)")
_LONGEST_NUMBER = 20

_Shared: TypeAlias = tuple[Subject | None, str | None, str | None]
"""What two findings must share: subject, account, node; ``None`` where it does not matter."""


def explain(outcomes: Iterable[Outcome]) -> tuple[ReportedFinding, ...]:
    """Return all findings with ids and causes: each root cause, then what it explains, worst first."""
    every = tuple(outcomes)
    checks = {outcome.check.code: outcome.check for outcome in every}
    protecting = {code for code, check in checks.items() if check.protects_data}
    return _root_first(_with_causes(_identified(every), checks), protecting)


def _with_causes(findings: Iterable[ReportedFinding], checks: Mapping[str, Check]) -> list[ReportedFinding]:
    found = sorted(findings, key=lambda item: item.id)
    candidates = _Candidates(found)
    causes: dict[str, str] = {}
    partly_explained = {item.id for item in found if _lacks_cause_on_a_node(item, checks[item.code], found, candidates)}
    for item in found:
        cause = None if item.id in partly_explained else _cause(item, checks[item.code], candidates, causes)
        if cause is not None:
            causes[item.id] = cause
    severities = {item.id: item.severity for item in found}
    for item in found:
        for symptom in candidates.symptoms_of(item):
            is_open = symptom.id not in causes and symptom.id not in partly_explained
            if is_open and not _leads_to(item.id, symptom.id, causes):
                causes[symptom.id] = item.id
                # the cause takes the place of its symptom among the root causes
                severities[item.id] = max(severities[item.id], symptom.severity)
    waiting = _only_waiting(found, checks, candidates, causes)
    return [
        replace(item, cause=causes.get(item.id), severity=severities[item.id], only_waits=item.id in waiting)
        for item in found
    ]


def _lacks_cause_on_a_node(
    item: ReportedFinding, check: Check, found: list[ReportedFinding], candidates: _Candidates
) -> bool:
    """Tell whether a finding needs a cause on each of its nodes, and one of them has none."""
    if not item.finding.needs_cause_on_each_node:
        return False
    explained = {node for other in found if item.code in other.finding.explains for node in other.finding.nodes}
    for because in check.explained_by:
        for other in candidates.of(item, because):
            explained.update(other.finding.nodes if Same.NODES in because.same else item.finding.nodes)
    return not explained.issuperset(item.finding.nodes)


def _only_waiting(
    found: list[ReportedFinding], checks: Mapping[str, Check], candidates: _Candidates, causes: dict[str, str]
) -> set[str]:
    """Return the IDs of the explained findings that can stay when their root cause alone is repaired.

    These are faults of their own, symptoms that another fault explains too, and all that such findings explain.
    """
    by_id = {item.id: item for item in found}
    explained = [item for item in found if item.id in causes]
    separate = {item.id for item in explained if not _can_follow(item, checks[item.code], by_id[causes[item.id]])}

    def fault_of(finding_id: str) -> str:
        return next(above for above in _upwards(finding_id, causes) if above in separate or above not in causes)

    # thousands of findings can have the same candidates
    faults_by_match: dict[tuple[Because, tuple[_Shared, ...]], set[str]] = {}
    waiting = set(separate)
    for item in explained:
        for because in checks[item.code].explained_by:
            if because.code not in candidates.codes:
                continue
            match = because, tuple(_keys(item, because.same))
            if match not in faults_by_match:
                problems = (other for other in candidates.of(item, because) if other.severity > Severity.INFO)
                faults_by_match[match] = {fault_of(other.id) for other in problems}
            if not faults_by_match[match] <= {fault_of(item.id)}:
                waiting.add(item.id)
    for item in found:
        symptoms = (symptom for symptom in candidates.symptoms_of(item) if symptom.id in causes)
        waiting.update(symptom.id for symptom in symptoms if fault_of(symptom.id) != fault_of(item.id))
    return {item.id for item in explained if not waiting.isdisjoint(_upwards(item.id, causes))}


def _can_follow(item: ReportedFinding, check: Check, cause: ReportedFinding) -> bool:
    """Tell whether a finding is of a kind that its cause brings about.

    The state of servers and the complaints in their logs follow other faults. An error in a file does so only from
    damage on its own node. The settings and the content of streams stay as they are, and so can a note.
    """
    if item.severity is Severity.INFO:
        return False
    if check.transient or Kind.LOG in check.needs or any(name in cause.finding.explains for name in _names(item)):
        return True
    is_about_files = bool(check.traits.from_damaged_files) or Kind.NATS_CONFIG in check.needs
    is_damage = is_about_files and item.severity >= Severity.ERROR
    return is_damage and set(item.finding.nodes) <= set(cause.finding.nodes)


def finding_id(code: str, finding: Finding) -> str:
    """Return the id of a finding: the same for the same problem in every run.

    It is made of the code and the subject alone, so it stays while severity, evidence and the nodes
    concerned change.
    """
    subject = finding.subject
    return f"{code}-{_digest(code, subject.kind, subject.account or '', subject.name)[:10]}"


def _digest(*parts: str) -> str:
    return hashlib.sha256("\x1f".join(parts).encode("utf-8", "surrogatepass")).hexdigest()


def _identified(outcomes: tuple[Outcome, ...]) -> Iterator[ReportedFinding]:
    for outcome in outcomes:
        code = outcome.check.code
        docs = DOCS.format(code.lower())
        for name, finding in _named(code, dict.fromkeys(outcome.findings)):
            yield ReportedFinding(
                id=name,
                code=code,
                name=outcome.check.name,
                severity=finding.severity or outcome.check.severity,
                finding=finding,
                cause=None,
                docs=docs,
                symptom=outcome.check.symptom,
                traits=outcome.check.traits,
            )


def _named(code: str, findings: Iterable[Finding]) -> Iterator[tuple[str, Finding]]:
    """Give each finding an id of its own: of several on one subject the nodes tell them apart, then the title."""
    by_id = by_key((finding_id(code, finding), finding) for finding in findings)
    for name, several in by_id.items():
        if len(several) == 1:
            yield name, several[0]
            continue
        nodes = [_digest(*sorted(finding.nodes)) for finding in several]
        count = Counter(nodes)
        taken: Counter[str] = Counter()
        for finding, digest in sorted(zip(several, nodes, strict=True), key=lambda pair: _content(pair[0])):
            own = digest if count[digest] == 1 else _digest(digest, finding.title)
            taken[own] += 1
            again = f"-{taken[own]}" if taken[own] > 1 else ""
            yield f"{name}-{own[:6]}{again}", finding


def _content(finding: Finding) -> tuple[str, str, list[str], str]:
    return finding.title, finding.detail, sorted(map(repr, finding.evidence)), repr(finding)


class _Candidates:
    """The findings by code and by what must be shared with them, so that many of them are matched fast."""

    def __init__(self, found: Iterable[ReportedFinding]) -> None:
        self._by_code = by_key((name, item) for item in found for name in _names(item))
        self.codes = self._by_code.keys()
        self._tables: dict[Because, dict[_Shared, list[ReportedFinding]]] = {}

    def of(self, item: ReportedFinding, because: Because) -> Iterator[ReportedFinding]:
        """Yield the findings of that code which share with ``item`` what they must."""
        if because.code not in self._by_code:
            return
        if because not in self._tables:
            fitting = (each for each in self._by_code[because.code] if _fits(each, because))
            self._tables[because] = by_key((key, each) for each in fitting for key in _keys(each, because.same))
        for key in _keys(item, because.same):
            yield from self._tables[because].get(key, ())

    def symptoms_of(self, item: ReportedFinding) -> Iterator[ReportedFinding]:
        """Yield the findings that ``item`` claims to explain. One about a stream explains no other stream."""
        subject = item.finding.subject
        for code in item.finding.explains:
            for other in self.of(item, Because(code, Same.NODES)):
                are_streams = subject.kind == other.finding.subject.kind == "stream"
                if not are_streams or subject == other.finding.subject:
                    yield other


def _names(item: ReportedFinding) -> tuple[str, ...]:
    """Return the names by which ``Finding.explains`` can refer to a finding."""
    return (item.code, *item.finding.from_settings)


def _fits(item: ReportedFinding, because: Because) -> bool:
    if item.finding.is_precaution:
        return False
    if because.kind is not None and item.finding.subject.kind != because.kind:
        return False
    return because.severity is None or item.severity >= because.severity


def _keys(item: ReportedFinding, same: Same) -> Iterator[_Shared]:
    account = account_of(item.finding.subject) if Same.ACCOUNT in same else None
    if Same.ACCOUNT in same and not account:
        return
    subject = item.finding.subject if Same.SUBJECT in same else None
    nodes = sorted(set(item.finding.nodes)) if Same.NODES in same else [None]
    for node in nodes:
        yield subject, account, node


def _cause(item: ReportedFinding, check: Check, candidates: _Candidates, causes: dict[str, str]) -> str | None:
    for because in () if item.finding.is_independent else check.explained_by:
        for other in candidates.of(item, because):
            # an informational finding does not cause a problem
            can_explain = other.severity > Severity.INFO or item.severity is Severity.INFO
            is_own_symptom = any(name in item.finding.explains for name in _names(other))
            if can_explain and not is_own_symptom and not _leads_to(other.id, item.id, causes):
                return other.id
    return None


def _leads_to(start: str, goal: str, causes: dict[str, str]) -> bool:
    return goal in _upwards(start, causes)


def _upwards(start: str, causes: dict[str, str]) -> Iterator[str]:
    """Yield the ID of a finding, that of its cause, and so on up to the root cause."""
    at: str | None = start
    while at is not None:
        yield at
        at = causes.get(at)


def _as_people_sort(name: str) -> str:
    """Return a name in parts, with numbers of equal length: orders_9 comes before orders_10."""
    return "\0".join([part.zfill(_LONGEST_NUMBER) if part.isdigit() else part for part in _NUMBERS.split(name)])


def _root_first(found: list[ReportedFinding], protecting: Collection[str]) -> tuple[ReportedFinding, ...]:
    def rank(item: ReportedFinding) -> tuple[bool, int, int, str, str, str, str]:
        """Order data at risk first, then the worst, then by how much a finding explains, then by account and name."""
        explained = len(children.get(item.id, ()))
        subject = item.finding.subject
        name = (subject.account or "", _as_people_sort(subject.name))
        return (item.code not in protecting, -item.severity, -explained, item.code, *name, item.id)

    children = by_key((item.cause, item) for item in found)
    ordered: list[ReportedFinding] = []
    pending = sorted(children.get(None, ()), key=rank, reverse=True)
    while pending:
        item = pending.pop()
        ordered.append(item)
        pending += sorted(children.get(item.id, ()), key=rank, reverse=True)
    return tuple(ordered)
