"""Compares the root causes of a JSON report, their related findings and their remedies with the mistakes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .claims import CAUSE, RELATED, REMEDY, FalseClaim, Finding, Report
from .mistake import UNIT, Mistake
from .truth import Truth

_STARTS = {"start", "restart", "replace"}


def root_causes(report: Report) -> list[Finding]:
    """Return the problems that the screen shows with a headline."""
    return [finding for finding in report["findings"] if finding["cause"] is None and finding["severity"] != "info"]


def related_to(root: Finding, report: Report) -> list[Finding]:
    """Return the findings that the screen calls related to a root cause. The cases of a summary are the cause."""
    related = []
    for finding in report["findings"]:
        if finding["cause"] == root["id"] and not finding["only_waits"]:
            is_case = root.get("is_summary", False) and finding["code"] == root["code"]
            related += [*([] if is_case else [finding]), *related_to(finding, report)]
    return related


def causes_of(mistake: Mistake, report: Report, truth: Truth) -> list[Finding]:
    """Return the root causes that name a node of a mistake, and its file, its setting or its process."""
    return [
        root
        for root in root_causes(report)
        if _is_about(root, mistake, truth) and re.search(mistake.sign, f"{root['title']} {root['detail']}")
    ]


def _is_about(finding: Finding, mistake: Mistake, truth: Truth) -> bool:
    """Tell whether a finding is on a node of a mistake. One without a node is about all of them, or an object."""
    named = truth.nodes_of(finding["nodes"])
    if named:
        return not named.isdisjoint(mistake.nodes)
    return mistake.is_in_object or truth.nodes == {*mistake.nodes}


def invented_causes(report: Report, before: Report, mistakes: Sequence[Mistake], truth: Truth) -> Iterator[FalseClaim]:
    """Yield the new errors among the root causes that are only on nodes without a mistake."""
    known = {finding["id"] for finding in before["findings"]}
    mistaken = {node for mistake in mistakes for node in mistake.nodes}
    for root in root_causes(report):
        named = truth.nodes_of(root["nodes"])
        is_innocent = named.isdisjoint(mistaken) if named else not mistaken
        if root["severity"] != "warning" and root["id"] not in known and is_innocent:
            yield FalseClaim(CAUSE, _words(root), "no mistake was made there")


def related_but_earlier(report: Report, before: Report) -> Iterator[FalseClaim]:
    """Yield the related findings that the cluster had before the mistakes, unless it had their cause too."""
    known = {finding["id"] for finding in before["findings"]}
    for root in root_causes(report):
        if root["id"] not in known:
            yield from _unrelated(root, report, before, "it was there before the mistake")


def related_but_left(roots: Sequence[Finding], report: Report, after: Report) -> Iterator[FalseClaim]:
    """Yield the related findings of some root causes that are the same ``after`` their mistake was undone."""
    for root in roots:
        yield from _unrelated(root, report, after, "it stays when the mistake is undone")


def _unrelated(root: Finding, report: Report, other: Report, reason: str) -> Iterator[FalseClaim]:
    others = {(finding["id"], *finding["nodes"]) for finding in other["findings"]}
    for finding in related_to(root, report):
        if (finding["id"], *finding["nodes"]) in others:
            yield FalseClaim(RELATED, f"{_words(root)}; Related: {_words(finding)}", reason)


def harmful_remedies(report: Report, dormant: Mistake, nodes: set[str], truth: Truth) -> Iterator[FalseClaim]:
    """Yield the first remedies that restart one of some ``nodes``, whose servers have not loaded a mistake yet.

    The operator follows the first remedies of all root causes, and so one of them may correct the mistake.
    """
    firsts = [(root, remedy) for root in root_causes(report) for remedy in root["remedies"][:1]]
    for node in sorted(nodes):
        if any(_corrects(remedy, dormant, node, truth) for _, remedy in firsts):
            continue
        for root, remedy in firsts:
            starts = [change for change in _changes_on(node, remedy, truth) if change["operation"] in _STARTS]
            if starts and not _has_to_wait(remedy):
                statement = f"{root['code']} {remedy['title']}"
                yield FalseClaim(REMEDY, statement, f"that puts the mistake on {node} into effect")


def _changes_on(node: str, remedy: Mapping[str, Any], truth: Truth) -> list[Mapping[str, Any]]:
    return [change for change in remedy["changes"] if truth.node_of(change["node"]) == node]


def _has_to_wait(remedy: Mapping[str, Any]) -> bool:
    parts = remedy["parts"]
    return bool(parts["after"]) or any(text.startswith("Do not") for text in parts["preconditions"])


def _corrects(remedy: Mapping[str, Any], mistake: Mistake, node: str, truth: Truth) -> bool:
    edits = [change for change in _changes_on(node, remedy, truth) if change["operation"] == "edit"]
    # a person does what the words ask for
    tasks = remedy["parts"]["preconditions"]
    if edits and mistake.file != UNIT:
        return any(_covers(edit, mistake) for edit in edits) or any(f"edit of {mistake.file}" in task for task in tasks)
    tasks = [remedy["parts"]["action"], *tasks]
    return any(re.search(mistake.sign, task) for task in tasks if not re.match("(Res|S)tart", task))


def _covers(edit: Mapping[str, Any], mistake: Mistake) -> bool:
    if edit["file"] is not None and not edit["file"].endswith(mistake.file):
        return False
    return edit["setting"] is None or not mistake.setting or edit["setting"].partition(".")[0] == mistake.setting


def _words(finding: Finding) -> str:
    return f"{finding['code']} {finding['title']}"
