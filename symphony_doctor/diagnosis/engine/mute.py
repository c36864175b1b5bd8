"""Moves the findings that the operator has muted out of a report, and records what each mute has done.

The findings that a muted finding explains are muted with it. A mute ends after its last day. It also does not apply
if the finding, or one that it explains, has become worse than the severity that was muted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, date, datetime
from fnmatch import fnmatchcase

from msgspec.structs import replace

from symphony_doctor.model.check import Check
from symphony_doctor.model.finding import Severity, Subject, account_of
from symphony_doctor.model.judging import Mute
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import CheckStatus, MuteResult, MuteState, Report, ReportedFinding


def mute(report: Report, checks: Iterable[Check], mutes: Iterable[Mute]) -> Report:
    """Move the findings that ``mutes`` name, and all that these explain, from ``findings`` of a report to ``muted``.

    A mute applies up to its own severity, or else the default severity of its check. The report's ``mutes`` then
    list what each one has done.
    """
    all_mutes = tuple(mutes)
    if not all_mutes:
        return report
    max_severities = _max_severities(all_mutes, checks)
    today = datetime.fromtimestamp(report.generated_at, UTC).date()
    trees = _CauseTrees(report.findings)
    results = tuple(_apply_mute(entry, max_severities, report, trees, today) for entry in all_mutes)
    muted_ids = _muted_ids(results, trees)
    return replace(
        report,
        findings=tuple(item for item in report.findings if item.id not in muted_ids),
        muted=tuple(item for item in report.findings if item.id in muted_ids),
        mutes=results,
    )


def _max_severities(mutes: Iterable[Mute], checks: Iterable[Check]) -> dict[Mute, Severity]:
    """Return the worst severity that each mute hides: its own, or else the default severity of its check."""
    default_severities = {check.code: check.severity for check in checks}
    return {entry: entry.severity or default_severities.get(entry.code, Severity.INFO) for entry in mutes}


def _muted_ids(results: Iterable[MuteResult], trees: _CauseTrees) -> set[str]:
    """Return the IDs of the findings that the mutes hide, and of all findings that these explain."""
    muted_ids: set[str] = set()
    for result in results:
        for finding_id in result.findings:
            muted_ids.update(item.id for item in trees.below(finding_id))
    return muted_ids


def has_mute(item: ReportedFinding, mutes: Iterable[Mute]) -> bool:
    """Tell whether a mute names a finding, so that the operator knows it."""
    return any(entry.code == item.code and _names_subject(entry, item.finding.subject) for entry in mutes)


class _CauseTrees:
    """Findings with all that they explain."""

    def __init__(self, findings: tuple[ReportedFinding, ...]) -> None:
        self._by_id = {item.id: item for item in findings}
        self._children = by_key((item.cause, item.id) for item in findings if item.cause is not None)

    def below(self, finding_id: str) -> Iterator[ReportedFinding]:
        """Yield a finding and all that it explains, each once."""
        pending = [finding_id]
        seen = {finding_id}
        while pending:
            current_id = pending.pop()
            yield self._by_id[current_id]
            unseen_children = [child for child in self._children.get(current_id, ()) if child not in seen]
            seen.update(unseen_children)
            pending += unseen_children


def _apply_mute(
    entry: Mute, max_severities: Mapping[Mute, Severity], report: Report, trees: _CauseTrees, today: date
) -> MuteResult:
    """Return the state of one mute, with the ``findings`` that it hides, and those that it matches in vain (``over``).

    A mute is the user's request to hide findings of one check until a date. An expired mute hides nothing. Neither
    is a finding hidden if it, or one that it explains, is worse than the mute's severity in ``max_severities``.
    """
    max_severity = max_severities[entry]

    def is_named(item: ReportedFinding) -> bool:
        # a finding that merges several subjects also matches, if this mute and others cover all of them
        if _names_subject(entry, item.finding.subject):
            return True
        return _covers_merged_finding(entry, item, max_severities, trees, today)

    named_ids = tuple(item.id for item in report.findings if item.code == entry.code and is_named(item))
    if today > entry.until:
        return MuteResult(entry, MuteState.EXPIRED, max_severity, findings=(), over=named_ids)
    if not named_ids:
        return MuteResult(entry, _state_without_findings(entry, report), max_severity, findings=(), over=())
    return _hide_unless_worse(entry, max_severity, named_ids, trees)


def _state_without_findings(entry: Mute, report: Report) -> MuteState:
    """Return the state of a mute that matches no finding. It is known to be unused only if its check ran to its end."""
    statuses = (result.status for result in report.results if result.code == entry.code)
    has_check_decided = any(status in {CheckStatus.PASSED, CheckStatus.FAILED} for status in statuses)
    return MuteState.UNUSED if has_check_decided else MuteState.UNDECIDED


def _hide_unless_worse(entry: Mute, max_severity: Severity, named_ids: Iterable[str], trees: _CauseTrees) -> MuteResult:
    """Return the result of a mute that has not expired, and that names the findings with ``named_ids``.

    A finding stays visible if it, or any finding that it explains, is worse than ``max_severity``.
    """
    hidden_ids = []
    worse_ids = []
    for finding_id in named_ids:
        finding_and_symptoms = trees.below(finding_id)
        if any(item.severity > max_severity for item in finding_and_symptoms):
            worse_ids.append(finding_id)
        else:
            hidden_ids.append(finding_id)
    state = MuteState.WORSE if worse_ids else MuteState.ACTIVE
    return MuteResult(entry, state, max_severity, findings=tuple(hidden_ids), over=tuple(dict.fromkeys(worse_ids)))


def _covers_merged_finding(
    entry: Mute, item: ReportedFinding, max_severities: Mapping[Mute, Severity], trees: _CauseTrees, today: date
) -> bool:
    """Tell whether a mute, together with others, covers a finding that stands for several ``former_subjects``.

    The mute must name one of these subjects, and each of the rest must be named by a mute that still applies.

    Earlier releases reported such a finding once for each subject, and the user's mutes may still name those.
    """
    former_subjects = item.finding.former_subjects
    if not any(_names_subject(entry, subject) for subject in former_subjects):
        return False
    # the worst of the finding itself and all that it explains
    worst_severity = max(related.severity for related in trees.below(item.id))
    applying_mutes = [entry]
    for other, max_severity in max_severities.items():
        if other.code == item.code and today <= other.until and worst_severity <= max_severity:
            applying_mutes.append(other)

    def is_muted(subject: Subject) -> bool:
        return any(_names_subject(other, subject) for other in applying_mutes)

    return all(map(is_muted, former_subjects))


def _names_subject(entry: Mute, subject: Subject) -> bool:
    """Tell whether the account and the wildcard pattern of a mute match a subject."""
    account = account_of(subject)
    # brackets are no pattern: they stand in addresses
    pattern = entry.object.replace("[", "[[]")
    return (entry.account is None or entry.account == account) and fnmatchcase(subject.name, pattern)
