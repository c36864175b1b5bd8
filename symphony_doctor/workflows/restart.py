"""Restarts that complete a repair: one node at a time, while the others keep the quorum and no data is lost."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Outcome, PlannedStep, Verdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import AnyStep, Goal, OkToStop, Wait
from symphony_doctor.remedies.node_shell import NodeFailed, NodeShell
from symphony_doctor.remedies.step_io import ELECTION
from symphony_doctor.reports._words import listing
from symphony_doctor.reports.plan import PlannedRestart
from symphony_doctor.safety.gate import Gate
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.workflows.second_sample import sampled_again

Diagnoser = Callable[[], Awaitable[tuple[Report, Cluster]]]
Tell = Callable[[str], None]

_WITHIN: Final = 180.0
"""Seconds in which a node must be healthy again before the next one is restarted."""

_CATCH_UP: Final = 60.0
"""Seconds for which a restart waits for replicas on the other nodes that are behind."""

_HEALTH: Final = frozenset(Goal.CURRENT.value.split(","))
"""Checks that must find nothing new before the next node is restarted."""

_ELECTIONS: Final = frozenset({Reason.STREAM_LEADER_CHANGED, Reason.META_LEADER_CHANGED})


def due(
    report: Report,
    outcomes: Iterable[Outcome],
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
) -> dict[str, Operation]:
    """Return the nodes that a start or restart repairs, those to be started first.

    These are the nodes of root findings whose first remedy is nothing else, and of files that a repair has written.
    ``failed_restarts`` are findings that a restart of a node did not repair. The checks and findings in ``ignored``
    cause no restart.
    """
    found: dict[str, Operation] = {}
    for item in report.roots:
        if item.severity > Severity.INFO and item.finding.remedies and not {item.code, item.id} & {*ignored}:
            services = restarts_of(item.finding.remedies[0].procedure)
            found = {name: each for name, each in services.items() if (item.id, name) not in failed_restarts} | found
    for outcome in outcomes:
        # the finding is gone where only the file shows it: the server runs with the former one all the same
        if outcome.planned.step.waits and outcome.verdict in {Verdict.WRITTEN, Verdict.FIXED}:
            nodes = {each.node for each in typed(outcome.planned.step.afterwards) if each.node}
            found = dict.fromkeys(nodes, Operation.RESTART) | found
    return dict(sorted(found.items(), key=lambda each: (each[1] is not Operation.START, each[0])))


def restarts_of(steps: Iterable[AnyStep]) -> dict[str, Operation]:
    """Return the nodes that steps start or restart, up to the first step that needs a person."""
    found: dict[str, Operation] = {}
    inspected: set[str | None] = set()
    for step in steps:
        if step.operation is Operation.RESTART and not inspected.isdisjoint((step.node, None)):
            # before it, a person does what the title says, such as installing a certificate
            break
        if step.operation in {Operation.START, Operation.RESTART} and step.node is not None:
            found[step.node] = step.operation
        elif step.only_reads:
            inspected.add(step.node)
        elif not isinstance(step, Wait | OkToStop):
            break
    return found


def obstacle(gate: Gate, name: str, operation: Operation) -> str:
    """Return why the doctor must not start or restart a node now; empty if it may."""
    return next((each.sentence for each in gate.objections((name,), operation)), "")


async def _gate(
    rediagnose: Diagnoser, seen: tuple[Report, Cluster], name: str, operation: Operation
) -> tuple[Report, Cluster, str]:
    """Return the newest diagnosis and the obstacle, after waiting for elections and for replicas that catch up."""
    report, cluster = seen

    async def observe() -> Cluster:
        nonlocal report
        report, found = await rediagnose()
        return found

    start = time.monotonic()
    while why := obstacle(gate := Gate(cluster), name, operation):
        found, waited = gate.stopping((name,)), time.monotonic() - start
        is_behind = operation is not Operation.START and any(each.behind for each in found.unavailable)
        is_passing = (_is_electing(cluster) and waited < ELECTION) or (is_behind and waited < _CATCH_UP)
        if not (found.needs_second_sample or is_passing):
            break
        cluster = await sampled_again(cluster, observe)
    return report, cluster, why


def planned_restarts(
    shells: Mapping[str, NodeShell], steps: Iterable[PlannedStep], seen: tuple[Report, Cluster]
) -> tuple[PlannedRestart, ...]:
    """Return the nodes that are started or restarted once some steps are done, as ``restart_nodes`` does it."""
    report, cluster = seen
    every = tuple(steps)
    # what these repair needs no restart any more
    repaired = {each.finding for each in every if not each.step.waits}
    left = replace(report, findings=tuple(each for each in report.findings if each.id not in repaired))
    found = []
    for name, operation in due(left, (Outcome(each, Verdict.WRITTEN, "") for each in every)).items():
        commands = shells[name].control_commands(operation) if name in shells else ()
        found.append(
            PlannedRestart(name, "; ".join(commands), obstacle(Gate(cluster, is_preview=True), name, operation))
        )
    return tuple(found)


async def restart_nodes(
    shells: Mapping[str, NodeShell],
    outcomes: tuple[Outcome, ...],
    seen: tuple[Report, Cluster],
    rediagnose: Diagnoser,
    agree: Callable[[str], bool],
    tell: Tell,
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
) -> frozenset[str]:
    """Start or restart the nodes that need it, and return them.

    After each node the cluster is diagnosed again: it must be healthy before the next one, and may not need it then.
    ``shells`` are the nodes whose services can be controlled from here, ``seen`` the cluster after the repairs.
    """
    report, cluster = seen
    wanted = due(report, outcomes, failed_restarts, ignored)
    reachable = [name for name in wanted if name in shells]
    if missing := [name for name in wanted if name not in shells]:
        is_unknown = any(node.directory is None for node in cluster.nodes if node.name in missing)
        tell(f"Restart {listing(missing)} by hand{'. Use --node to let the doctor do this' if is_unknown else ''}")
    if not reachable or not agree(f"Restart Symphony on {listing(reachable)}, one node at a time?"):
        return frozenset()
    done: set[str] = set()
    restarted: set[str] = set()
    while left := {
        name: each
        for name, each in due(report, outcomes, failed_restarts, ignored).items()
        if name in shells.keys() - done
    }:
        name, operation = next(iter(left.items()))
        done.add(name)
        report, cluster, why = await _gate(rediagnose, (report, cluster), name, operation)
        if why:
            tell(f"{name} was not restarted: {why}")
            continue
        restarted.add(name)
        tell(f"{name}: {'start' if operation is Operation.START else 'restart'} ...")
        # a node that was down uncovers faults of those that still are: these are no reason to leave them down
        before = None if operation is Operation.START else _unhealthy(report)
        try:
            await shells[name].control(operation)
        except NodeFailed as error:
            tell(str(error))
            return frozenset(restarted)
        report, cluster = await _healthy_again(rediagnose, name, before)
        if not _is_up(cluster, name) or (before is not None and set(_unhealthy(report)) - set(before)):
            tell(f"{name} is not healthy {_WITHIN:g} s after its start. The other nodes were not restarted")
            return frozenset(restarted)
        tell(f"{name}: {'restarted; some findings remain' if _concerns(report, name) else 'healthy'}")
    return frozenset(restarted)


def _is_electing(cluster: Cluster) -> bool:
    """Return whether the leader of a stream or of the meta group changed while the servers were asked."""
    return any(isinstance(each.jetstream, Missing) and each.jetstream.reason in _ELECTIONS for each in cluster.nodes)


def _unhealthy(report: Report) -> dict[str, tuple[str, ...]]:
    """Return the findings on the health of the cluster, by id, with their nodes."""
    return {
        item.id: item.finding.nodes
        for item in report.findings
        if item.severity >= Severity.ERROR and item.code in _HEALTH
    }


def _concerns(report: Report, name: str) -> bool:
    return any(name in nodes for nodes in _unhealthy(report).values())


async def caught_up(rediagnose: Diagnoser, name: str) -> bool:
    """Wait until a node that was restarted is healthy, for some minutes at most; tell whether it is."""
    start = time.monotonic()
    while True:
        report, cluster = await rediagnose()
        is_electing = report.is_unproven and time.monotonic() < start + ELECTION
        if _is_up(cluster, name) and not _concerns(report, name) and not is_electing:
            return True
        if time.monotonic() > start + _WITHIN:
            return False
        await asyncio.sleep(1)


def _is_up(cluster: Cluster, name: str) -> bool:
    node = cluster.node(name)
    return node is not None and node.is_up


async def _healthy_again(
    rediagnose: Diagnoser, name: str, before: dict[str, tuple[str, ...]] | None
) -> tuple[Report, Cluster]:
    """Diagnose until the node is up and nothing is wrong with it or worse than before, or time is over.

    Without ``before`` it is enough that the node is up.
    """
    start = time.monotonic()
    until = start + _WITHIN
    while True:
        await asyncio.sleep(1)
        report, cluster = await rediagnose()
        if report.is_unproven and time.monotonic() < start + ELECTION:
            continue
        if before is None:
            if _is_up(cluster, name) or time.monotonic() > until:
                return report, cluster
            continue
        is_settled = _is_up(cluster, name) and not _concerns(report, name) and not set(_unhealthy(report)) - set(before)
        if is_settled or time.monotonic() > until:
            return report, cluster
