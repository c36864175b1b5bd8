"""Groups findings under the findings that explain them, and puts root causes first.

A check names its possible causes in ``explained_by``, and a finding names its symptoms in ``explains``. This module
only matches them, so it knows no check by name. Of several causes, the first that the check names wins. The result
does not depend on the order in which nodes were read or findings were yielded.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import TypeAlias

from msgspec.structs import replace

from symphony_doctor.diagnosis.engine.run import CheckOutcome
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.check import Because, Check, Same
from symphony_doctor.model.cluster import Kind
from symphony_doctor.model.finding import Finding, Severity, Subject, account_of
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import ReportedFinding

DOCS = "docs/rules.md#{}"

_NUMBERS = lazy_pattern(r"(\d+)")
_MAX_DIGITS = 20

_MatchKey: TypeAlias = tuple[Subject | None, str | None, str | None]
"""What two findings must share: subject, account, node; ``None`` where it does not matter."""


def explain(outcomes: Iterable[CheckOutcome]) -> tuple[ReportedFinding, ...]:
    """Return all findings with their IDs and causes. Each root cause is followed by what it explains, worst first."""
    all_outcomes = tuple(outcomes)
    checks = {outcome.check.code: outcome.check for outcome in all_outcomes}
    codes_protecting_data = {code for code, check in checks.items() if check.protects_data}
    findings = _with_causes(_reported_findings(all_outcomes), checks)
    return _in_report_order(findings, codes_protecting_data)


def _with_causes(unsorted: Iterable[ReportedFinding], checks: Mapping[str, Check]) -> list[ReportedFinding]:
    """Return the findings sorted by ID, each with the ID of the one finding that explains it, if there is any.

    First, each finding looks for a cause among those that its check names. Then each finding claims its symptoms that
    have no cause yet. No link may close a cycle.
    """
    findings = sorted(unsorted, key=lambda item: item.id)
    index = _FindingIndex(findings)
    # a finding that is explained on only some of its nodes stays a root cause
    partly_explained = {
        item.id for item in findings if _lacks_cause_on_a_node(item, checks[item.code], findings, index)
    }
    # by the ID of a symptom, the ID of its cause
    causes = _causes_named_by_checks(findings, checks, index, partly_explained)
    severities = _claim_symptoms(findings, index, causes, partly_explained)
    # these are listed under a cause, but can stay when only that is repaired
    waiting_ids = _ids_that_only_wait(findings, checks, index, causes)
    return [
        replace(item, cause=causes.get(item.id), severity=severities[item.id], only_waits=item.id in waiting_ids)
        for item in findings
    ]


def _causes_named_by_checks(
    findings: list[ReportedFinding], checks: Mapping[str, Check], index: _FindingIndex, root_ids: set[str]
) -> dict[str, str]:
    """Map the ID of each finding to that of the first cause that its check names. The ``root_ids`` get no cause."""
    causes: dict[str, str] = {}
    for item in findings:
        if item.id in root_ids:
            continue
        cause = _first_cause(item, checks[item.code], index, causes)
        if cause is not None:
            causes[item.id] = cause
    return causes


def _claim_symptoms(
    findings: list[ReportedFinding], index: _FindingIndex, causes: dict[str, str], root_ids: set[str]
) -> dict[str, Severity]:
    """Record each finding in ``causes`` as the cause of the symptoms that it claims. Return the new severities by ID.

    ``causes`` maps the ID of a symptom to that of its cause. A symptom cannot be claimed if it has a cause already, is
    among the ``root_ids``, or is itself a cause of the claiming finding, which would close a cycle.

    A cause takes the place of its symptom among the root causes, so it becomes at least as severe as that symptom.
    """
    severities = {item.id: item.severity for item in findings}
    for item in findings:
        for symptom in index.symptoms_of(item):
            can_be_claimed = symptom.id not in causes and symptom.id not in root_ids
            if can_be_claimed and not _follows_from(item.id, symptom.id, causes):
                causes[symptom.id] = item.id
                severities[item.id] = max(severities[item.id], symptom.severity)
    return severities


def _lacks_cause_on_a_node(
    item: ReportedFinding, check: Check, findings: list[ReportedFinding], index: _FindingIndex
) -> bool:
    """Tell whether a finding needs a cause on each of its nodes, and one of them has none.

    A node has a cause if another finding there claims to explain this code, or matches ``explained_by`` of the
    ``check``.
    """
    if not item.finding.needs_cause_on_each_node:
        return False
    explained_nodes: set[str] = set()
    for other in findings:
        if item.code in other.finding.explains:
            explained_nodes.update(other.finding.nodes)
    for because in check.explained_by:
        for cause in index.matches(item, because):
            # a cause that need not be on the same node explains the finding everywhere
            explained_nodes.update(cause.finding.nodes if Same.NODES in because.same else item.finding.nodes)
    return not explained_nodes.issuperset(item.finding.nodes)


def _ids_that_only_wait(
    findings: list[ReportedFinding], checks: Mapping[str, Check], index: _FindingIndex, causes: dict[str, str]
) -> set[str]:
    """Return the IDs of the explained findings that can stay when their root cause alone is repaired.

    These are separate faults that are only listed under a cause, symptoms that a second fault explains too, and all
    that such findings explain. ``causes`` maps the ID of each explained finding to that of its cause.
    """
    explained = [item for item in findings if item.id in causes]
    separate_faults = _ids_of_separate_faults(findings, checks, causes)

    def fault_of(item_id: str) -> str:
        """Return the ID of the nearest separate fault or root cause at or above a finding."""
        chain = _chain_of_causes(item_id, causes)
        return next(above for above in chain if above in separate_faults or above not in causes)

    # a second fault can explain a finding in two ways: the finding's check names it, or it claims the finding
    staying_ids = {
        *separate_faults,
        *_ids_with_second_cause(explained, checks, index, fault_of),
        *_ids_claimed_by_second_fault(findings, index, causes, fault_of),
    }
    # the chain of causes begins with the finding itself
    return {item.id for item in explained if not staying_ids.isdisjoint(_chain_of_causes(item.id, causes))}


def _ids_of_separate_faults(
    findings: list[ReportedFinding], checks: Mapping[str, Check], causes: dict[str, str]
) -> set[str]:
    """Return the IDs of the findings that are listed under a cause, although they cannot be its consequence."""
    by_id = {item.id: item for item in findings}
    explained = (item for item in findings if item.id in causes)
    return {item.id for item in explained if not _can_follow(item, checks[item.code], by_id[causes[item.id]])}


def _ids_with_second_cause(
    explained: list[ReportedFinding], checks: Mapping[str, Check], index: _FindingIndex, fault_of: Callable[[str], str]
) -> Iterator[str]:
    """Yield the IDs of the ``explained`` findings that could also be a symptom of another fault than their own.

    ``fault_of`` maps the ID of a finding to that of the fault from which it stems. ``explained_by`` of a finding's
    check describes its possible causes. The finding has a second cause if one of those that exist is worse than
    information, and stems from another fault. An ID can be yielded more than once.
    """
    # a cache, because thousands of findings can have the same possible causes
    faults_by_match: dict[tuple[Because, tuple[_MatchKey, ...]], set[str]] = {}
    for item in explained:
        for because in checks[item.code].explained_by:
            if because.code not in index.codes:
                continue  # that check has no finding
            # ``because.same`` says what cause and symptom must share, such as a node. Findings with equal values have
            # the same possible causes
            match = because, tuple(_match_keys(item, because.same))
            if match not in faults_by_match:
                problems = (other for other in index.matches(item, because) if other.severity > Severity.INFO)
                faults_by_match[match] = {fault_of(problem.id) for problem in problems}
            has_other_fault = not faults_by_match[match] <= {fault_of(item.id)}
            if has_other_fault:
                yield item.id


def _ids_claimed_by_second_fault(
    findings: list[ReportedFinding], index: _FindingIndex, causes: dict[str, str], fault_of: Callable[[str], str]
) -> Iterator[str]:
    """Yield the IDs of the explained findings that a finding of another fault lists among its symptoms too."""
    for item in findings:
        for symptom in index.symptoms_of(item):
            if symptom.id in causes and fault_of(symptom.id) != fault_of(item.id):
                yield symptom.id


def _can_follow(item: ReportedFinding, check: Check, cause: ReportedFinding) -> bool:
    """Tell whether a finding is a consequence of ``cause``, and so ends when the cause is repaired.

    It is if it concerns the state of a server (a transient check) or its log, or if the cause claims to explain it. An
    error in a file is a consequence only if the cause is on the same nodes. Anything else stays: the settings and the
    content of streams, and mere information.
    """
    if item.severity is Severity.INFO:
        return False
    is_about_state_or_log = check.transient or Kind.LOG in check.needs
    if is_about_state_or_log or _claims(cause, item):
        return True
    is_about_files = bool(check.traits.from_damaged_files) or Kind.NATS_CONFIG in check.needs
    is_damage = is_about_files and item.severity >= Severity.ERROR
    return is_damage and set(item.finding.nodes) <= set(cause.finding.nodes)


def _claims(cause: ReportedFinding, symptom: ReportedFinding) -> bool:
    """Tell whether ``explains`` of one finding names the code or a setting of another."""
    return any(name in cause.finding.explains for name in _reference_names(symptom))


def finding_id(code: str, finding: Finding) -> str:
    """Return the id of a finding: the same for the same problem in every run.

    It is made of the code and the subject alone, so it stays while severity, evidence and the nodes
    concerned change.
    """
    subject = finding.subject
    return f"{code}-{_digest(code, subject.kind, subject.account or '', subject.name)[:10]}"


def _digest(*parts: str) -> str:
    return hashlib.sha256("\x1f".join(parts).encode("utf-8", "surrogatepass")).hexdigest()


def _reported_findings(outcomes: tuple[CheckOutcome, ...]) -> Iterator[ReportedFinding]:
    """Yield each distinct finding with its ID and with the properties of its check, but without a cause yet."""
    for outcome in outcomes:
        code = outcome.check.code
        docs = DOCS.format(code.lower())
        for unique_id, finding in _with_unique_ids(code, dict.fromkeys(outcome.findings)):
            yield ReportedFinding(
                id=unique_id,
                code=code,
                name=outcome.check.name,
                severity=finding.severity or outcome.check.severity,
                finding=finding,
                cause=None,
                docs=docs,
                symptom=outcome.check.symptom,
                traits=outcome.check.traits,
            )


def _with_unique_ids(code: str, findings: Iterable[Finding]) -> Iterator[tuple[str, Finding]]:
    """Yield each finding of one check with a unique ID.

    Findings with the same subject would share an ID, so each gets a suffix. It is a digest of the nodes, or of the
    nodes and the title if the nodes are the same too. A counter is the last resort.
    """
    by_id = by_key((finding_id(code, finding), finding) for finding in findings)
    for base_id, same_subject in by_id.items():
        if len(same_subject) == 1:
            yield base_id, same_subject[0]
            continue
        findings_per_nodes = Counter(map(_digest_of_nodes, same_subject))
        uses_of_suffix: Counter[str] = Counter()
        # sorted, so that the counter does not depend on the order in which the check yields
        for finding in sorted(same_subject, key=_content_sort_key):
            suffix = _digest_of_nodes(finding)
            if findings_per_nodes[suffix] > 1:
                suffix = _digest(suffix, finding.title)
            uses_of_suffix[suffix] += 1
            counter = f"-{uses_of_suffix[suffix]}" if uses_of_suffix[suffix] > 1 else ""
            yield f"{base_id}-{suffix[:6]}{counter}", finding


def _digest_of_nodes(finding: Finding) -> str:
    return _digest(*sorted(finding.nodes))


def _content_sort_key(finding: Finding) -> tuple[str, str, list[str], str]:
    return finding.title, finding.detail, sorted(map(repr, finding.evidence)), repr(finding)


class _FindingIndex:
    """An index of findings by code, and by subject, account and node, so that thousands of them are matched fast."""

    def __init__(self, findings: Iterable[ReportedFinding]) -> None:
        self._by_code: dict[str, list[ReportedFinding]] = {}
        for item in findings:
            for name in _reference_names(item):
                self._by_code.setdefault(name, []).append(item)
        self.codes = self._by_code.keys()
        self._tables: dict[Because, dict[_MatchKey, list[ReportedFinding]]] = {}

    def matches(self, item: ReportedFinding, because: Because) -> Iterator[ReportedFinding]:
        """Yield the findings with the code of ``because`` that share with ``item`` what ``because`` demands."""
        if because.code not in self._by_code:
            return
        if because not in self._tables:
            self._tables[because] = self._build_table(because)
        for key in _match_keys(item, because.same):
            yield from self._tables[because].get(key, ())

    def _build_table(self, because: Because) -> dict[_MatchKey, list[ReportedFinding]]:
        table: dict[_MatchKey, list[ReportedFinding]] = {}
        for item in self._by_code[because.code]:
            if _can_be_cause(item, because):
                for key in _match_keys(item, because.same):
                    table.setdefault(key, []).append(item)
        return table

    def symptoms_of(self, item: ReportedFinding) -> Iterator[ReportedFinding]:
        """Yield the findings that ``item`` claims to explain. A finding about a stream explains no other stream."""
        subject = item.finding.subject
        for code in item.finding.explains:
            for other in self.matches(item, Because(code, Same.NODES)):
                are_streams = subject.kind == other.finding.subject.kind == "stream"
                if not are_streams or subject == other.finding.subject:
                    yield other


def _reference_names(item: ReportedFinding) -> tuple[str, ...]:
    """Return the names by which ``Finding.explains`` can refer to a finding."""
    return (item.code, *item.finding.from_settings)


def _can_be_cause(item: ReportedFinding, because: Because) -> bool:
    """Tell whether a finding has the kind of subject and the severity that ``because`` demands, and is a real fault."""
    if item.finding.is_precaution:
        return False
    if because.kind is not None and item.finding.subject.kind != because.kind:
        return False
    return because.severity is None or item.severity >= because.severity


def _match_keys(item: ReportedFinding, same: Same) -> Iterator[_MatchKey]:
    """Yield one key for each way in which another finding can share with ``item`` what ``same`` demands."""
    account = account_of(item.finding.subject) if Same.ACCOUNT in same else None
    if Same.ACCOUNT in same and not account:
        return
    subject = item.finding.subject if Same.SUBJECT in same else None
    nodes = sorted(set(item.finding.nodes)) if Same.NODES in same else [None]
    for node in nodes:
        yield subject, account, node


def _first_cause(item: ReportedFinding, check: Check, index: _FindingIndex, causes: dict[str, str]) -> str | None:
    """Return the ID of the first finding that explains ``item`` according to its check, or ``None``.

    ``causes`` are the links so far, from symptom to cause. A cause that would close a cycle is passed over.
    """
    if item.finding.is_independent:
        return None
    # each entry describes findings of another check that can cause those of this one
    for because in check.explained_by:
        for other in index.matches(item, because):
            # an informational finding does not cause a problem
            can_explain = other.severity > Severity.INFO or item.severity is Severity.INFO
            # skip a finding that ``item`` itself claims to explain, or that the links already make its symptom
            if can_explain and not _claims(item, other) and not _follows_from(other.id, item.id, causes):
                return other.id
    return None


def _follows_from(symptom_id: str, cause_id: str, causes: dict[str, str]) -> bool:
    """Tell whether a finding is another finding, or a direct or indirect symptom of it."""
    return cause_id in _chain_of_causes(symptom_id, causes)


def _chain_of_causes(start_id: str, causes: dict[str, str]) -> Iterator[str]:
    """Yield the ID of a finding, that of its cause, and so on up to the root cause."""
    current_id: str | None = start_id
    while current_id is not None:
        yield current_id
        current_id = causes.get(current_id)


def _natural_sort_key(name: str) -> str:
    """Return a sort key in which numbers are padded to one length, so that orders_9 comes before orders_10."""
    return "\0".join([part.zfill(_MAX_DIGITS) if part.isdigit() else part for part in _NUMBERS.split(name)])


def _in_report_order(
    findings: list[ReportedFinding], codes_protecting_data: Collection[str]
) -> tuple[ReportedFinding, ...]:
    """Sort the findings depth first: each finding is directly followed by all that it explains.

    Among findings with the same cause, or without any, warnings of a loss of data come first. Then the worst ones
    follow, then those that explain the most, and then the code, the account and the name decide.
    """
    symptoms_by_cause = by_key((item.cause, item) for item in findings)

    def rank(item: ReportedFinding) -> tuple[bool, int, int, str, str, str, str]:
        is_ordinary = item.code not in codes_protecting_data
        symptom_count = len(symptoms_by_cause.get(item.id, ()))
        subject = item.finding.subject
        name = _natural_sort_key(subject.name)
        return (is_ordinary, -item.severity, -symptom_count, item.code, subject.account or "", name, item.id)

    ordered: list[ReportedFinding] = []
    # Begin with the findings that have no cause (None). The order is reversed, because the stack is emptied from its
    # end
    stack = sorted(symptoms_by_cause.get(None, ()), key=rank, reverse=True)
    while stack:
        item = stack.pop()
        ordered.append(item)
        stack += sorted(symptoms_by_cause.get(item.id, ()), key=rank, reverse=True)
    return tuple(ordered)
