"""Restarts that complete a repair: one node at a time, while the others keep the quorum and no data is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable

from symphony_doctor.changes.node_services import services_in
from symphony_doctor.changes.restarter import Restarter, RestartFailed
from symphony_doctor.changes.session import ChangeSession, GateRefused
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import hangs, node_of
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.plan import Outcome, PlannedRestart, PlannedStep, Verdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.steps import AnyStep, OkToStop, Resume, Wait
from symphony_doctor.model.words import join_names
from symphony_doctor.operations.processes import resume
from symphony_doctor.repairs.plan import first_remedy
from symphony_doctor.reports._words import listing
from symphony_doctor.safety.gate import Consent, Gate
from symphony_doctor.safety.lost_machines import has_lost_store, peers_to_start_first
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.steps.earlier_commands import typed
from symphony_doctor.workflows.unfinished import unmarked_copy_warning


def due(
    report: Report,
    outcomes: Iterable[Outcome],
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
) -> dict[str, Operation]:
    """Return the nodes that need a start, and then those that need a restart, each sorted by name.

    A node needs one if the first remedy of a root finding begins with it, or if a repair has written its files.
    ``failed_restarts`` are pairs of a finding and a node whose restart did not repair it. The checks and findings in
    ``ignored`` cause no restart.
    """
    operations: dict[str, Operation] = {}
    for reported in report.roots:
        if reported.code in ignored or reported.id in ignored:
            continue
        for name, operation in restarts_for(reported, failed_restarts).items():
            operations.setdefault(name, operation)
    for name in nodes_with_new_files(applied(outcomes)):
        operations.setdefault(name, Operation.RESTART)
    starts_first = sorted(operations, key=lambda name: (operations[name] is not Operation.START, name))
    return {name: operations[name] for name in starts_first}


def restarts_for(reported: ReportedFinding, failed_restarts: Collection[tuple[str, str]] = ()) -> dict[str, Operation]:
    """Return the starts and restarts, by node, with which the preferred remedy of a finding begins.

    Return none for the severity INFO, or if the right repair is known only with the system account.
    ``failed_restarts`` are pairs of a finding ID and a node whose restart did not repair it; these are omitted.
    """
    remedy = first_remedy(reported)
    if remedy is None or remedy.needs_system_account or reported.severity <= Severity.INFO:
        return {}
    operations = restarts_of(remedy.procedure)
    return {name: operation for name, operation in operations.items() if (reported.id, name) not in failed_restarts}


def applied(outcomes: Iterable[Outcome]) -> list[PlannedStep]:
    """Return the steps that succeeded, even if they still wait for a restart."""
    return [outcome.planned for outcome in outcomes if outcome.verdict in {Verdict.WRITTEN, Verdict.FIXED}]


def nodes_with_new_files(steps: Iterable[PlannedStep]) -> set[str]:
    """Return the nodes for which steps write files that take effect at a restart.

    Such a step ``waits``, and has the restarts in ``afterwards``. A new diagnosis may not demand them: a finding about
    the file is gone at once, although the server still runs with the former file.
    """
    nodes: set[str] = set()
    for planned in steps:
        if planned.step.waits:
            nodes.update(follow_up.node for follow_up in typed(planned.step.afterwards) if follow_up.node)
    return nodes


def renamed_nodes(steps: Iterable[PlannedStep]) -> set[str]:
    """Return the nodes whose server_name some steps change."""
    return {planned.step["node"] for planned in steps if ("key", "server_name") in planned.step.parameters}


def restarts_of(steps: Iterable[AnyStep]) -> dict[str, Operation]:
    """Return the nodes that steps start or restart, up to the first step that needs a person.

    Waits, safety checks and inspections, which only read, are passed over. Any other step needs a person, and so does
    the restart of a node after its inspection.
    """
    operations: dict[str, Operation] = {}
    inspected: set[str | None] = set()
    for step in steps:
        # an inspection without a node concerns all nodes
        follows_inspection = step.node in inspected or None in inspected
        if step.operation is Operation.RESTART and follows_inspection:
            # a person must act on the inspection first, for example by installing a certificate
            break
        if step.operation in {Operation.START, Operation.RESTART} and step.node is not None:
            operations[step.node] = step.operation
        elif isinstance(step, Resume) and step.node is not None:
            operations[step.node] = Operation.RESTART  # which begins with the attempt to resume
        elif step.only_reads:
            inspected.add(step.node)
        elif not isinstance(step, Wait | OkToStop):
            break
    return operations


async def restart_nodes(
    session: ChangeSession,
    outcomes: tuple[Outcome, ...],
    failed_restarts: Collection[tuple[str, str]] = (),
    ignored: Collection[str] = (),
    confirmed: Collection[PlannedRestart] = (),
) -> frozenset[str]:
    """Start or restart the nodes that the session's diagnosis shows to need it, and return them. Raises ``Outdated``.

    After each node the cluster is diagnosed again: it must be healthy before the next one, and may not need it then.
    A node that is not among the ``confirmed`` needs a further confirmation; without a terminal also ``--restart``.

    The ``outcomes`` of repair steps show which nodes have new files to load. ``failed_restarts`` are pairs of a finding
    ID and a node whose restart did not repair it. ``ignored`` are check codes and finding IDs that cause no restart.
    """
    shells = session.shells
    wanted = due(session.report, outcomes, failed_restarts, ignored)
    if wanted and (warning := unmarked_copy_warning(session.cluster, session.journal.directory)):
        raise RestartFailed(warning)
    _report_manual_restarts(session, [name for name in wanted if name not in shells])
    pending = _confirm_nodes(session, [name for name in wanted if name in shells], confirmed)
    if not pending:
        return frozenset()

    restarted: set[str] = set()
    # Restarts require the locks of all running nodes (``None``). Starts alone require none, so that a lock which cannot
    # be written does not keep a node down.
    only_starts = Operation.RESTART not in wanted.values()
    async with session.change("", nodes=() if only_starts else None) as change:
        restarted.update(await _resume_suspended(session, pending))
        while True:
            operations = _still_due(session, outcomes, failed_restarts, ignored)
            candidates = [name for name in operations if name in pending]
            if not candidates:
                break
            empty_nodes = {node.name for node in session.cluster.nodes if node.is_down and has_lost_store(node)}
            name = _next_node(session.cluster, candidates, empty_nodes)
            pending.remove(name)
            if name in empty_nodes:
                may_start = await _wait_for_elections(session, name, after_changes=bool(restarted or outcomes))
                if not may_start:
                    continue

            consent = _consent(session, name, operations[name], confirmed)
            if consent is None:
                continue
            restarter = Restarter(change, consent)
            was_down = _revives(session.cluster, name, operations[name])
            try:
                before = await restarter.control(shells[name], operations[name])
                # for a node that was down, wait only until it is up: it reveals findings about the other stopped nodes,
                # which must not prevent their start
                await restarter.recover(name, before, is_up_enough=was_down, is_repair=True)
            except GateRefused as error:
                session.dialogue.tell(str(error))
                continue
            except RestartFailed as error:
                session.dialogue.tell(f"{error}\nThe other nodes were not restarted")
                pending.clear()
            restarted.add(name)
    _report_skipped_restarts(session, [name for name in pending if name not in restarted])
    return frozenset(restarted)


async def _resume_suspended(session: ChangeSession, names: Collection[str]) -> list[str]:
    """Resume the servers that hang because they are suspended. Unlike a restart, that keeps their memory.

    If that memory is not needed, a restart is better: a resumed server reports timeouts for minutes.
    """
    hung = [node.name for node in session.cluster.nodes if node.name in names and hangs(node)]
    if Gate(session.cluster).has_quorum and not lost_with(session.cluster, Operation.RESTART, hung):
        return []
    resumed = [name for name in hung if await resume(session.shells[name])]
    if resumed:
        session.dialogue.tell(f"{listing(resumed)}: the process was suspended, and runs again")
        # its routes and its leaders are gone, which would look like reasons for a restart
        await asyncio.sleep(timing.ELECTION_TIMEOUT_MAX)
        await session.wait_for(lambda report: due(report, ()).keys().isdisjoint(resumed), timing.ELECTION)
    return resumed


def _memory_of_hung_server(cluster: Cluster, name: str, operation: Operation) -> list[str]:
    """Describe the data that an operation loses, if the server of the node hangs."""
    node = cluster.node(name)
    if node is None or not hangs(node):
        return []
    return [loss.words for loss in lost_with(cluster, operation, (name,)) if isinstance(loss, OnlyCopy)]


def _confirms_loss(session: ChangeSession, name: str, losses: list[str]) -> bool:
    """Ask for the name of a node that still hangs. The plan could not know that it cannot be resumed."""
    title = f"{name} cannot be resumed. Its restart loses {join_names(losses)}"
    if name in session.options.confirmed or session.dialogue.agrees_to_loss(title, name):
        return True
    session.dialogue.warn(f"{title}. To confirm it, use {confirmation(name)}")
    return False


def _consent(
    session: ChangeSession, name: str, operation: Operation, confirmed: Collection[PlannedRestart]
) -> Consent | None:
    """Return the pauses and losses that the user accepts for a node; ``None`` if a server that hangs must stay."""
    losses = _memory_of_hung_server(session.cluster, name, operation)
    if losses and not _confirms_loss(session, name, losses):
        return None
    planned = [restart for restart in confirmed if restart.node == name]
    pauses = session.options.allow_pause or any(restart.costs for restart in planned)
    return Consent(pauses=pauses, lost_items=frozenset(losses).union(*(restart.losses for restart in planned)))


def _report_manual_restarts(session: ChangeSession, names: list[str]) -> None:
    """Ask the user to restart the nodes that the doctor cannot control, if there are any."""
    if not names:
        return
    lacks_directory = any(node.directory is None for node in session.cluster.nodes if node.name in names)
    alternative = f", or use {node_options()}" if lacks_directory else ""
    session.dialogue.tell(f"Restart {listing(names)} by hand{alternative}")


def _report_skipped_restarts(session: ChangeSession, names: list[str]) -> None:
    if names:
        session.dialogue.tell(f"Skipped {listing(names)}: the latest diagnosis does not advise a start or restart.")


def _confirm_nodes(session: ChangeSession, names: list[str], confirmed: Collection[PlannedRestart]) -> list[str]:
    """Return the nodes that may restart. Those that no plan has ``confirmed`` need a further yes."""
    confirmed_names = {restart.node for restart in confirmed if restart.command}
    unconfirmed = [name for name in names if name not in confirmed_names]
    if unconfirmed and (session.options.restart or _may_ask_to_restart(session, unconfirmed)):
        question = f"Restart Symphony on {listing(unconfirmed)}, one node at a time?"
        if session.dialogue.agrees(question):
            return names
    return [name for name in names if name in confirmed_names]


def _may_ask_to_restart(session: ChangeSession, names: Collection[str]) -> bool:
    """Tell whether a person can confirm the restarts, and no node is a local directory with an unknown service."""
    if not session.dialogue.can_ask:
        return False
    services = services_in(session.cluster, session.request)
    known_places = {directory.place for directory in session.request.directories if directory.host is not None}
    known_places.update(place for place, command in services.items() if command)
    return all(node_of(session.cluster, name).directory in known_places for name in names)


def _still_due(
    session: ChangeSession,
    outcomes: Iterable[Outcome],
    failed_restarts: Collection[tuple[str, str]],
    ignored: Collection[str],
) -> dict[str, Operation]:
    """Return the starts and restarts, by node, that the latest diagnosis and the edits in ``outcomes`` demand.

    ``failed_restarts`` are pairs of a finding ID and a node whose restart did not repair it. The checks and findings in
    ``ignored`` count only for nodes that are down: once the first node runs, a different check reports the others, and
    the user may not have selected that one.
    """
    of_all_checks = due(session.report, (), failed_restarts)
    revivals = {
        name: operation for name, operation in of_all_checks.items() if _revives(session.cluster, name, operation)
    }
    return revivals | due(session.report, outcomes, failed_restarts, ignored)


def _revives(cluster: Cluster, name: str, operation: Operation) -> bool:
    """Tell whether an operation brings back a node that is down: a start, or the restart of a server that hangs."""
    if operation is Operation.START:
        return True
    node = cluster.node(name)
    return node is not None and node.is_down


def _next_node(cluster: Cluster, candidates: list[str], empty_nodes: Collection[str]) -> str:
    """Choose the next node: first those that are down or cut off, then those that serve, and empty ones last.

    The restart of a serving node needs the quorum that the first ones restore. An empty node would vote for a peer
    that is behind, so those with data elect their leaders before it starts.
    """
    gate = Gate(cluster)
    return min(candidates, key=lambda name: (name in empty_nodes, gate.serves((name,))))


async def _wait_for_elections(session: ChangeSession, name: str, *, after_changes: bool) -> bool:
    """Let the peers of the node ``name``, which has lost its data, elect their leaders before it starts.

    Return false if it must stay down, because it could outvote a stopped peer. Wait only with ``after_changes``, which
    means that this repair has already applied steps or restarted nodes.
    """
    cluster = session.cluster
    node = cluster.node(name)
    if node is not None:
        stopped_peers = peers_to_start_first(cluster, node)
        if stopped_peers:
            session.dialogue.tell(f"{name} was not started: it has no data, and could outvote {listing(stopped_peers)}")
            return False
    if after_changes and any(peer.is_up for peer in cluster.nodes):
        async with session.dialogue.waiting(f"for the elections that must precede the start of {name}"):
            await asyncio.sleep(timing.ELECTION)
    return True
