"""Moves a remedy behind the others if `fix` has applied it in the same circumstances, and its finding has stayed."""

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
from symphony_doctor.model.report import ReportedFinding
from symphony_doctor.model.steps import ByHand, ReadLog, on_each
from symphony_doctor.model.units import unit_start
from symphony_doctor.model.words import join_names

Ineffective: TypeAlias = Mapping[str, Mapping[str, str]]
"""When remedies were applied without effect, in RFC 3339: by the ID of the finding, and then by ``attempt_key``."""

_NOT_ERRORS: Final = frozenset({LogKind.META_LEADER, LogKind.OTHER})
"""Elections and closed routes are logged as information."""


def attempt_key(reported: ReportedFinding, remedy: Remedy, cluster: Cluster) -> str:
    """Identify a remedy with its circumstances. Once a file, a unit or a version has changed, it may help."""
    effects = [(step.operation.value, step.subject) for step in remedy.procedure if step.operation]
    circumstances = [tuple(_circumstances(node)) for node in _nodes_of(reported, cluster)]
    down = [node.name for node in cluster.nodes if node.is_down]
    parts = (system_account(cluster), remedy.action, remedy.parameters, effects, circumstances, down)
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
    for config in (node.nats_config, node.symphony_config):
        if isinstance(config, Seen):
            yield int(config.value.written_at or 0)
    if isinstance(node.nats_config, Seen):
        yield node.nats_config.value.digest  # it covers included files
    for entry in items_of(node.certificates):
        # only certificate files count, not the certificates that a running server presents
        if not entry.live and isinstance(entry.certificate, Seen):
            yield entry.certificate.value.digest
    if start := unit_start(node):
        yield start.declared, start.is_edited


def with_earlier_attempts(reported: ReportedFinding, cluster: Cluster, ineffective: Ineffective) -> ReportedFinding:
    """Revise a finding if `fix` has already applied one of its remedies in the same circumstances, without effect.

    The detail then names the last attempt and the server's last error. Unless that attempt is worth repeating, the
    untried remedies come first, and the tried ones are left to the operator.

    ``ineffective`` has the failed attempts, by the ID of the finding.
    """
    time_by_attempt = ineffective.get(reported.id)
    if not time_by_attempt:
        return reported
    finding = reported.finding
    # the time is empty for a remedy that was not tried in the present circumstances
    applied_at = {
        remedy: time_by_attempt.get(attempt_key(reported, remedy, cluster), "") for remedy in finding.remedies
    }
    tried_remedies = [remedy for remedy in finding.remedies if applied_at[remedy]]
    if not tried_remedies:
        return reported
    last_tried = max(tried_remedies, key=lambda remedy: applied_at[remedy])
    nodes = _nodes_of(reported, cluster)
    detail = _detail_with_attempt(finding.detail, last_tried, applied_at[last_tried], nodes)
    reported = replace(reported, finding=replace(finding, detail=detail))
    if _is_worth_repeating(last_tried, nodes):
        return reported
    return reported.with_remedies((*_next_remedies(finding, tried_remedies), *map(_only_by_hand, tried_remedies)))


def _is_worth_repeating(remedy: Remedy, nodes: Iterable[Node]) -> bool:
    """Tell whether a failed remedy acts on a server, for example by starting it, and all affected nodes are down.

    A node that is down loses nothing by another start. And the cause of the failure may be gone by now, even though the
    doctor sees no change.
    """
    return all(node.is_down for node in nodes) and any(step.operation for step in remedy.procedure)


def _detail_with_attempt(detail: str, remedy: Remedy, applied_at: str, nodes: list[Node]) -> str:
    """Append to a finding's detail when `fix` applied a remedy, and the last error of the first node that has one."""
    day_and_minute = applied_at[:16].replace("T", " ")
    sentences = [detail, f"`fix` {_describe(remedy)} at {day_and_minute} UTC, and this finding stayed."]
    for node in nodes:
        if error := _last_error(node):
            if error not in detail:
                sentences.append(f"The last error of {node.name}: {error}")
            break
    return " ".join(sentences)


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


def _only_by_hand(remedy: Remedy) -> Remedy:
    """Return a copy of a remedy that `fix` does not apply again. An operator can repeat it after removing the cause."""
    steps = (ByHand(heading="Remove the cause first"), *remedy.procedure)
    return Remedy(
        remedy.title,
        (),
        remedy.risk,
        procedure=steps,
        condition="you have removed the cause why it did not help",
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
