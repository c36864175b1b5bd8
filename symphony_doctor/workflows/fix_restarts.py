"""Restarts that complete a repair: one node at a time, while the others keep the quorum and no data is lost."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from symphony_doctor.changes.frame import Frame, GateRefused
from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.changes.restarter import Restarter, RestartFailed
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Outcome, PlannedStep, Verdict
from symphony_doctor.model.report import Report
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.reports._words import listing
from symphony_doctor.reports.plan import PlannedRestart
from symphony_doctor.safety.gate import Consent, Gate
from symphony_doctor.steps.earlier_commands import typed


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
    found = dict.fromkeys(with_new_files(outcomes), Operation.RESTART) | found
    return dict(sorted(found.items(), key=lambda each: (each[1] is not Operation.START, each[0])))


def with_new_files(outcomes: Iterable[Outcome]) -> set[str]:
    """Return the nodes for which repairs have written files that take effect at a restart.

    A finding that only the file shows is gone at once, although the server still runs with the former file.
    """
    made = (each.planned.step for each in outcomes if each.verdict in {Verdict.WRITTEN, Verdict.FIXED})
    return {each.node for step in made if step.waits for each in typed(step.afterwards) if each.node}


def restarts_of(steps: Iterable[AnyStep]) -> dict[str, Operation]:
    """Return the nodes that steps start or restart, up to the first step that needs a person."""
    found: dict[str, Operation] = {}
    inspected: set[str | None] = set()
    for step in steps:
        if step.operation is Operation.RESTART and not inspected.isdisjoint((step.node, None)):
            # a manual step must come first, such as installing a certificate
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
    frame: Frame,
    outcomes: tuple[Outcome, ...],
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
) -> frozenset[str]:
    """Start or restart the nodes that the frame's diagnosis shows to need it, and return them. Raises ``Outdated``.

    After each node the cluster is diagnosed again: it must be healthy before the next one, and may not need it then.
    """
    shells, tell = frame.shells, frame.dialogue.tell
    wanted = due(frame.report, outcomes, failed_restarts, ignored)
    left = [name for name in wanted if name in shells]
    if missing := [name for name in wanted if name not in shells]:
        is_unknown = any(node.directory is None for node in frame.cluster.nodes if node.name in missing)
        tell(f"Restart {listing(missing)} by hand{'. Use --node to let the doctor do this' if is_unknown else ''}")
    if not left or not frame.dialogue.agrees(f"Restart Symphony on {listing(left)}, one node at a time?"):
        return frozenset()
    restarted: set[str] = set()
    # a lock that cannot be written must not keep a node down
    async with frame.change("", nodes=None if Operation.RESTART in wanted.values() else ()) as change:
        restarter = Restarter(change, Consent())
        while turns := [
            each for each in due(frame.report, outcomes, failed_restarts, ignored).items() if each[0] in left
        ]:
            name, operation = turns[0]
            left.remove(name)
            try:
                before = await restarter.control(shells[name], operation)
                # a started node reveals findings about the stopped ones, which must not prevent their start
                await restarter.recover(name, before, is_up_enough=operation is Operation.START, is_repair=True)
            except GateRefused as error:
                tell(str(error))
                continue
            except RestartFailed as error:
                tell(f"{error}\nThe other nodes were not restarted")
                left.clear()
            restarted.add(name)
    return frozenset(restarted)
