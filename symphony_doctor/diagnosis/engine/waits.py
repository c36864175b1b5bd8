"""Lets a remedy that waits for another finding name only that finding."""

from __future__ import annotations

from itertools import chain
from typing import TypeAlias

from msgspec.structs import replace

from symphony_doctor.model.finding import Blocker, Remedy, Severity
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.report import Report, ReportedFinding, findings_by_root, root_id

_RootCodes: TypeAlias = dict[tuple[str, str], set[str]]
"""The codes of root causes, by the code and the node of each finding that they are or explain."""


def with_waits(report: Report) -> Report:
    """Let each blocked remedy refer to the finding that must be repaired first, in place of describing the blocker.

    The remedy names the code of that finding's root cause, which is then listed before it. The description stays if
    the report has no such finding, as after a mute. A finding that waits itself is never named, so no two findings
    wait for each other.
    """
    root_codes = _root_codes(report)
    findings = []
    for item in report.findings:
        remedies = (_with_awaited_codes(remedy, item.code, root_codes) for remedy in item.finding.remedies)
        findings.append(item.with_remedies(remedies))
    return replace(report, findings=_awaited_first(findings))


def _awaited_first(findings: list[ReportedFinding]) -> tuple[ReportedFinding, ...]:
    """Reorder the root causes, so that each precedes those of the same severity whose first remedy waits for it.

    A root cause moves together with all the findings that it explains.
    """
    by_id = {item.id: item for item in findings}
    tree_by_root_id = findings_by_root(findings)
    roots = [by_id[finding_id] for finding_id in tree_by_root_id]
    roots_by_code_and_severity = by_key(((root.code, root.severity), root) for root in roots)
    ordered_trees: dict[str, list[ReportedFinding]] = {}
    for root in roots:
        for awaited_code in _codes_to_list_before(root):
            for awaited in roots_by_code_and_severity.pop((awaited_code, root.severity), ()):
                # a root cause that has been placed already stays where it is
                ordered_trees.setdefault(awaited.id, tree_by_root_id[awaited.id])
        ordered_trees.setdefault(root.id, tree_by_root_id[root.id])
    return tuple(chain.from_iterable(ordered_trees.values()))


def _codes_to_list_before(root: ReportedFinding) -> tuple[str, ...]:
    """Return the codes of the findings that must be repaired before the first remedy of a root cause can be applied.

    A code that begins with DL warns of a loss of data. No finding may move above such a warning, so it gets none.
    """
    if root.code.startswith("DL") or not root.finding.remedies:
        return ()
    return root.finding.remedies[0].after


def _root_codes(report: Report) -> _RootCodes:
    """Return the codes of the errors that a remedy can wait for, by the code and node of each finding that they end.

    An empty node stands for any node, and an empty code for any root cause on a node.
    """
    by_id = {item.id: item for item in report.findings}
    codes: _RootCodes = {}
    for item in report.findings:
        root = by_id[root_id(item, by_id)]
        if root.severity >= Severity.ERROR and not item.only_waits and not _waits_for_another(root):
            for node in ("", *item.finding.nodes):
                codes.setdefault((item.code, node), set()).add(root.code)
            for node in root.finding.nodes:
                codes.setdefault(("", node), set()).add(root.code)
    return codes


def _waits_for_another(item: ReportedFinding) -> bool:
    """Tell whether the first remedy of a finding waits for another finding, or has a blocker that one may report."""
    if not item.finding.remedies:
        return False
    remedy = item.finding.remedies[0]
    return bool(remedy.after) or any(blocker.causes for blocker in remedy.blockers)


def _with_awaited_codes(remedy: Remedy, own_code: str, root_codes: _RootCodes) -> Remedy:
    """Return a remedy that says "after CODE" instead of describing a blocker that another finding reports.

    A blocker is a reason why the remedy cannot be applied yet; its ``lines`` are among the preconditions.
    ``root_codes`` maps each possible cause of a blocker to the codes of the root causes that report it in this run. If
    there are any, they are added to ``remedy.after``, and the lines are dropped. A remedy never waits for ``own_code``,
    which is the code of its own finding.
    """
    if own_code in remedy.after:
        remedy = replace(remedy, after=tuple(code for code in remedy.after if code != own_code))
    for blocker in remedy.blockers:
        awaited_codes = _codes_that_report(blocker, root_codes) - {own_code}
        if awaited_codes:
            after = tuple(dict.fromkeys((*remedy.after, *sorted(awaited_codes))))
            preconditions = tuple(line for line in remedy.preconditions if line not in blocker.lines)
            remedy = replace(remedy, after=after, preconditions=preconditions)
    return remedy


def _codes_that_report(blocker: Blocker, root_codes: _RootCodes) -> set[str]:
    """Return the codes of the root causes in this run that report any possible cause of a blocker."""
    codes: set[str] = set()
    for cause in blocker.causes:
        codes.update(root_codes.get(cause, ()))
    return codes
