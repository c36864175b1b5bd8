"""Restarts that complete a repair: one node at a time, while the others keep the quorum and no data is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable

from symphony_doctor.changes.restarter import Restarter, RestartFailed
from symphony_doctor.changes.session import ChangeSession, GateRefused
from symphony_doctor.model import timing
from symphony_doctor.model.command import Operation
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.plan import Outcome, PlannedRestart, PlannedStep, Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, OkToStop, Wait
from symphony_doctor.repairs.plan import first_remedy
from symphony_doctor.reports._words import listing
from symphony_doctor.safety.gate import Consent, Gate
from symphony_doctor.safety.lost_machines import has_lost_store, peers_to_start_first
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
        if item.code not in ignored and item.id not in ignored:
            found = restarts_for(item, failed_restarts) | found
    found = dict.fromkeys(with_new_files(applied(outcomes)), Operation.RESTART) | found
    return dict(sorted(found.items(), key=lambda each: (each[1] is not Operation.START, each[0])))


def restarts_for(found: ReportedFinding, failed_restarts: Collection[tuple[str, str]] = ()) -> dict[str, Operation]:
    """Return the starts and restarts with which the first remedy of a finding begins."""
    remedy = first_remedy(found)
    if remedy is None or remedy.needs_system_account or found.severity <= Severity.INFO:
        return {}
    return {name: it for name, it in restarts_of(remedy.procedure).items() if (found.id, name) not in failed_restarts}


def applied(outcomes: Iterable[Outcome]) -> list[PlannedStep]:
    """Return the steps that succeeded, even if they still wait for a restart."""
    return [each.planned for each in outcomes if each.verdict in {Verdict.WRITTEN, Verdict.FIXED}]


def with_new_files(steps: Iterable[PlannedStep]) -> set[str]:
    """Return the nodes for which steps write files that take effect at a restart.

    A finding that only the file shows is gone at once, although the server still runs with the former file.
    """
    return {it.node for each in steps if each.step.waits for it in typed(each.step.afterwards) if it.node}


def renamed_nodes(steps: Iterable[PlannedStep]) -> set[str]:
    """Return the nodes whose server_name some steps change."""
    return {planned.step["node"] for planned in steps if ("key", "server_name") in planned.step.parameters}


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


async def restart_nodes(
    session: ChangeSession,
    outcomes: tuple[Outcome, ...],
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
    confirmed: Collection[PlannedRestart] = (),
) -> frozenset[str]:
    """Start or restart the nodes that the session's diagnosis shows to need it, and return them. Raises ``Outdated``.

    After each node the cluster is diagnosed again: it must be healthy before the next one, and may not need it then.
    A node that is not among the ``confirmed`` needs ``--restart`` and a further confirmation.
    """
    shells = session.shells
    tell = session.dialogue.tell
    wanted = due(session.report, outcomes, failed_restarts, ignored)
    agreed = {each.node for each in confirmed if each.command}
    left = [name for name in wanted if name in shells and (name in agreed or session.options.restart)]
    if missing := [name for name in wanted if name not in shells]:
        is_unknown = any(node.directory is None for node in session.cluster.nodes if node.name in missing)
        tell(f"Restart {listing(missing)} by hand{', or use --ssh or --node' if is_unknown else ''}")
    further = [name for name in left if name not in agreed]
    if further and not session.dialogue.agrees(f"Restart Symphony on {listing(further)}, one node at a time?"):
        left = [name for name in left if name in agreed]
    if not left:
        return frozenset()
    restarted: set[str] = set()

    def is_revival(name: str, operation: Operation) -> bool:
        node = session.cluster.node(name)
        # a server that hangs needs a restart, not a start
        return operation is Operation.START or (node is not None and node.is_down)

    def still_due() -> dict[str, Operation]:
        # after the first start, another check reports the nodes that are still down
        every = due(session.report, (), failed_restarts)
        revivals = {name: operation for name, operation in every.items() if is_revival(name, operation)}
        return revivals | due(session.report, outcomes, failed_restarts, ignored)

    # a lock that cannot be written must not keep a node down
    async with session.change("", nodes=None if Operation.RESTART in wanted.values() else ()) as change:
        while turns := [each for each in still_due().items() if each[0] in left]:
            # the restart of any other node needs the quorum that these restore
            gate = Gate(session.cluster)
            # an empty node would vote for a peer that is behind, so those with data elect their leaders first
            empty = {node.name for node in session.cluster.nodes if node.is_down and has_lost_store(node)}
            name, operation = min(turns, key=lambda turn: (turn[0] in empty, gate.serves((turn[0],))))
            left.remove(name)
            if name in empty and not await _peers_have_voted(session, name, after_changes=bool(restarted or outcomes)):
                continue
            pauses = session.options.allow_pause or any(each.costs for each in confirmed if each.node == name)
            restarter = Restarter(change, Consent(pauses=pauses))
            was_down = is_revival(name, operation)
            try:
                before = await restarter.control(shells[name], operation)
                # a started node reveals findings about the stopped ones, which must not prevent their start
                await restarter.recover(name, before, is_up_enough=was_down, is_repair=True)
            except GateRefused as error:
                tell(str(error))
                continue
            except RestartFailed as error:
                tell(f"{error}\nThe other nodes were not restarted")
                left.clear()
            restarted.add(name)
    return frozenset(restarted)


async def _peers_have_voted(session: ChangeSession, name: str, *, after_changes: bool) -> bool:
    """Wait for the elections of the peers of an empty node. Return false if a peer that they need is down."""
    cluster = session.cluster
    tell = session.dialogue.tell
    node = cluster.node(name)
    if node is not None and (stopped := peers_to_start_first(cluster, node)):
        tell(f"{name} was not started: it has no data, and could outvote {listing(stopped)}")
        return False
    if after_changes and any(peer.is_up for peer in cluster.nodes):
        tell(f"{name}: waiting until the other nodes have elected their leaders")
        await asyncio.sleep(timing.ELECTION)
    return True
