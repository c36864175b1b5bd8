"""Moves a remedy behind the others if `fix` has applied it in the same circumstances, in vain or with harm."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.finding import Finding, Remedy, Risk
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.log import LogKind
from symphony_doctor.model.lookup import items_of, logged_errors
from symphony_doctor.model.plan import ANY_FINDING
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import ByHand, Doctor, ReadLog, on_each
from symphony_doctor.model.units import unit_start
from symphony_doctor.model.words import join_names

Ineffective: TypeAlias = Mapping[str, Mapping[str, str]]
"""When remedies were applied without effect, in RFC 3339: by the ID of the finding, and then by ``attempt_key``.

Those that have made things worse are under ``ANY_FINDING``.
"""

_NOT_ERRORS: Final = frozenset({LogKind.META_LEADER, LogKind.OTHER})
"""Elections and closed routes are logged as information."""


def attempt_key(reported: ReportedFinding, remedy: Remedy, cluster: Cluster) -> str:
    """Identify a remedy with its circumstances. Once a file, a unit or a version has changed, it may help."""
    effects = [(step.operation.value, step.subject) for step in remedy.procedure if step.operation]
    circumstances = [tuple(_circumstances(node)) for node in _nodes_of(reported, cluster)]
    down = [node.name for node in cluster.nodes if node.is_down]
    parts = (system_account(cluster), remedy.action or remedy.title, remedy.parameters, effects, circumstances, down)
    return hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]


def _nodes_of(reported: ReportedFinding, cluster: Cluster) -> list[Node]:
    return [node for node in cluster.nodes if node.name in reported.finding.nodes]


def _circumstances(node: Node) -> Iterator[object]:
    """Yield the facts about a node that decide whether a remedy works: its version, files, certificates and unit.

    A remedy that has failed is offered again as soon as one of these facts changes.
    """
    yield node.name
    if isinstance(node.version, Seen):
        yield node.version.value
    if isinstance(node.symphony_config, Seen):
        yield int(node.symphony_config.value.written_at or 0)
    if isinstance(node.nats_config, Seen):
        yield node.nats_config.value.digest  # it covers included files, and an undo gives it its former value
    for entry in items_of(node.certificates):
        # only certificate files count, not the certificates that a running server presents
        if not entry.live and isinstance(entry.certificate, Seen):
            yield entry.certificate.value.digest
    if start := unit_start(node):
        yield start.declared, start.is_edited


def with_earlier_attempts(reported: ReportedFinding, cluster: Cluster, ineffective: Ineffective) -> ReportedFinding:
    """Revise a finding if `fix` has applied one of its remedies in the same circumstances, in vain or with harm.

    The detail then names the last attempt. Unless that attempt is worth repeating, the untried remedies come first,
    and the tried ones are left to the operator.
    """
    harmful_times = ineffective.get(ANY_FINDING, {})
    time_by_attempt = {**ineffective.get(reported.id, {}), **harmful_times}
    if not time_by_attempt:
        return reported
    finding = reported.finding
    keys = {remedy: attempt_key(reported, remedy, cluster) for remedy in finding.remedies}
    tried_remedies = [remedy for remedy in finding.remedies if keys[remedy] in time_by_attempt]
    if not tried_remedies:
        return reported
    harmful_remedies = [remedy for remedy in tried_remedies if keys[remedy] in harmful_times]
    last_tried = max(harmful_remedies or tried_remedies, key=lambda remedy: time_by_attempt[keys[remedy]])
    day_and_minute = time_by_attempt[keys[last_tried]][:16].replace("T", " ")
    nodes = _nodes_of(reported, cluster)
    attempt = f"`fix` {_describe(last_tried)} at {day_and_minute} UTC"
    if harmful_remedies:
        detail = f"{finding.detail} {attempt}. That made things worse, so it does not repeat it."
    else:
        detail = _with_last_error(f"{finding.detail} {attempt}, and this finding stayed.", nodes)
    reported = replace(reported, finding=replace(finding, detail=detail))
    if not harmful_remedies and _is_worth_repeating(last_tried, nodes):
        return reported
    outcome = "made things worse" if harmful_remedies else "did not help"
    by_hand = (_only_by_hand(remedy, outcome) for remedy in tried_remedies)
    return reported.with_remedies((*_next_remedies(finding, tried_remedies), *by_hand))


def _is_worth_repeating(remedy: Remedy, nodes: Iterable[Node]) -> bool:
    """Tell whether a failed remedy acts on a server, for example by starting it, and all affected nodes are down.

    A node that is down loses nothing by another start. And the cause of the failure may be gone by now, even though the
    doctor sees no change.
    """
    return all(node.is_down for node in nodes) and any(step.operation for step in remedy.procedure)


def _with_last_error(detail: str, nodes: list[Node]) -> str:
    """Append to a finding's detail the last error of the first node that has one, unless the detail quotes it."""
    for node in nodes:
        if error := _last_error(node):
            return detail if error in detail else f"{detail} The last error of {node.name}: {error}"
    return detail


def _next_remedies(finding: Finding, tried: list[Remedy]) -> list[Remedy]:
    """Return the remedies of a finding that were not tried, as choices for the operator.

    If there is none, or the next one destroys data, the advice to read the log comes first.
    """
    # the next remedy may be right only under a condition that the doctor cannot check, so the operator must choose it
    remedies = [replace(remedy, is_choice=True) for remedy in finding.remedies if remedy not in tried]
    if all(remedy.is_last_resort for remedy in remedies):
        remedies = [replace(remedy, is_last_resort=False) for remedy in remedies]  # nothing else is left
    lacks_harmless_remedy = not remedies or remedies[0].risk is Risk.DESTRUCTIVE
    if finding.nodes and lacks_harmless_remedy:
        title = f"Look for the cause in the log of {join_names(finding.nodes)}"
        remedies.insert(0, Remedy(title, (), procedure=on_each(finding.nodes, ReadLog(lines=200))))
    return remedies


def _describe(remedy: Remedy) -> str:
    """Return what `fix` did when it applied a remedy, such as ``restarted node2``."""
    operations = {step.operation for step in remedy.procedure if step.operation}
    if remedy.action or operations not in ({Operation.START}, {Operation.RESTART}):
        return "applied its repair"
    nodes = join_names(step.node for step in remedy.procedure if step.node and step.operation)
    return f"started {nodes}" if Operation.START in operations else f"restarted {nodes}"


def _only_by_hand(remedy: Remedy, outcome: str) -> Remedy:
    """Return a copy of a remedy that `fix` does not apply again. An operator can repeat it after removing the cause."""
    # the remedy of a plugin can print the `fix` command itself
    manual_steps = (step for step in remedy.procedure if not (isinstance(step, Doctor) and step.command == "fix"))
    steps = (ByHand(heading="Remove the cause first"), *manual_steps)
    return Remedy(
        remedy.title,
        (),
        remedy.risk,
        procedure=steps,
        condition=f"you have removed the cause why it {outcome}",
        preconditions=remedy.preconditions,
        after=remedy.after,
        follow_ups=remedy.follow_ups,
        costs=remedy.costs,
        notes=remedy.notes,
    )


def _last_error(node: Node) -> str:
    """Return the fatal line of a server, else its last warning or error since its start; empty without one."""
    timed_lines = [(max(line.times, default=0.0), line.message) for line in logged_errors(node) if not line.is_routine]
    for log in items_of(node.log):
        if log.fatal is not None:
            return log.fatal.text
        complaints = [event for event in log.events if event.count and event.kind not in _NOT_ERRORS]
        timed_lines += [(event.last_at or 0.0, event.text) for event in complaints]
    _, last_line = max(timed_lines, default=(0.0, ""))
    return last_line
