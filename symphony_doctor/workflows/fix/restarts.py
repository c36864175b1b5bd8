"""Restarts that complete a repair: one node at a time, while the others keep the quorum and no data is lost."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from symphony_doctor.changes.nodes.suspension import find_server
from symphony_doctor.changes.repairs.plan import first_remedy
from symphony_doctor.changes.session.restarter import Restarter, RestartFailed
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, StepKey
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange, GateRefused
from symphony_doctor.legacy.commands import to_typed_steps
from symphony_doctor.legacy.unmarked_copies import unmarked_copy_warning
from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.finding import Severity
from symphony_doctor.model.lookup import hangs, node_of
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.plan import PlannedRestart, PlannedStep, StepOutcome, StepVerdict
from symphony_doctor.model.report import Report, ReportedFinding
from symphony_doctor.model.stateful_sets import pod_awaited_before
from symphony_doctor.model.steps import AnyStep, OkToStop, Resume, Wait
from symphony_doctor.model.words import join_names
from symphony_doctor.output.reports._words import listing
from symphony_doctor.output.reports.plan import restart_title
from symphony_doctor.remedies.containers import pod_of
from symphony_doctor.safety.empty_voters import contested_data
from symphony_doctor.safety.gate import AcceptedRisks, Gate
from symphony_doctor.safety.lost_machines import has_lost_store, peers_to_start_first
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.separation import runs_without_jetstream

_WRONG_TEMPLATE: Final = "K8011"
"""Only a person can correct the template of a StatefulSet, and no start helps before that."""


def due_restarts(
    report: Report,
    outcomes: Iterable[StepOutcome],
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
    for name in nodes_with_new_files(successful_steps(outcomes)):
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
    if _WRONG_TEMPLATE in remedy.after:
        return {}
    operations = restarts_of(remedy.procedure)
    return {name: operation for name, operation in operations.items() if (reported.id, name) not in failed_restarts}


def effective_operation(cluster: Cluster, name: str, operation: Operation) -> Operation:
    """Turn the start of a pod with a former template into a restart, because only a new pod gets the change."""
    pod = pod_of(cluster.node(name))
    is_stuck = pod is not None and bool(pod.outdated_fields) and not pod.is_stopped
    return Operation.RESTART if is_stuck and operation is Operation.START else operation


def successful_steps(outcomes: Iterable[StepOutcome]) -> list[PlannedStep]:
    """Return the steps that succeeded, even if they still wait for a restart."""
    return [outcome.planned for outcome in outcomes if outcome.verdict in {StepVerdict.WRITTEN, StepVerdict.FIXED}]


def nodes_with_new_files(steps: Iterable[PlannedStep]) -> set[str]:
    """Return the nodes for which steps write files that take effect at a restart.

    Such a step ``waits``, and has the restarts in ``afterwards``. A new diagnosis may not demand them: a finding about
    the file is gone at once, although the server still runs with the former file.
    """
    nodes: set[str] = set()
    for planned in steps:
        if planned.step.waits:
            nodes.update(follow_up.node for follow_up in to_typed_steps(planned.step.afterwards) if follow_up.node)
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
        if _is_restart_after_inspection(step, inspected):
            break
        if isinstance(step, Resume):
            # a restart begins with the attempt to resume
            operations |= dict.fromkeys(step.nodes, Operation.RESTART)
        elif step.operation in {Operation.START, Operation.RESTART} and step.node is not None:
            operations[step.node] = step.operation
        elif step.only_reads:
            inspected.add(step.node)
        elif not isinstance(step, Wait | OkToStop):
            break
    return operations


def _is_restart_after_inspection(step: AnyStep, inspected: set[str | None]) -> bool:
    """Tell whether a step restarts a node that an earlier step has inspected. ``None`` stands for all nodes.

    A person must act on the inspection before such a restart, for example by installing a certificate.
    """
    follows_inspection = step.node in inspected or None in inspected
    return step.operation is Operation.RESTART and follows_inspection


def nodes_without_data(cluster: Cluster) -> set[str]:
    """Return the nodes that are down, and have lost their store."""
    return {node.name for node in cluster.nodes if node.is_down and has_lost_store(node)}


def restart_keys(name: str) -> tuple[StepKey, StepKey]:
    """Return the identity of a node's restart, and that of a foreseen repair which can include it."""
    return ("restart", name), foreseen_restart_key(name)


def foreseen_restart_key(name: str) -> StepKey:
    """Return the identity of a restart that a plan has named only as a possible cost."""
    return "foreseen restart", name


class Restarts:
    """The starts and restarts of one round. A node that no plan has confirmed is left to the next plan."""

    def __init__(
        self,
        session: ChangeSession,
        confirmed: Collection[PlannedRestart],
        failed_restarts: Collection[tuple[str, str]] = (),
        ignored: Collection[str] = (),
    ) -> None:
        """Prepare the ``confirmed`` restarts.

        ``failed_restarts`` are pairs of a finding ID and a node whose restart did not repair it. ``ignored`` are check
        codes and finding IDs that cause no restart.
        """
        self.restarted: set[str] = set()
        self.planned: tuple[str, ...] = ()
        """the nodes that this round has to start or restart"""
        self.confirmed = confirmed
        self._session = session
        self._failed_restarts = failed_restarts
        self._ignored = ignored

    def have_become_needless(self, planned: Iterable[PlannedRestart]) -> bool:
        """Tell whether restarts were ``planned``, and the latest diagnosis demands none of them."""
        names = {restart.node for restart in planned}
        return bool(names) and not self._still_due((), names)

    def steps(self, outcomes: Sequence[StepOutcome]) -> Iterator[ChangeStep]:
        """Yield a step for each confirmed start or restart that is still needed.

        A node needs one if the newest diagnosis demands it, or if the ``outcomes`` have changed its files. An
        attempt to resume the servers that hang comes first. The diagnosis after each step chooses the next node,
        which may no longer need its restart. The user is asked to restart the nodes that the doctor cannot control.
        """
        session = self._session
        due_nodes = due_restarts(session.report, outcomes, self._failed_restarts, self._ignored)
        # start nothing while an interrupted repair by an earlier release has left a node down with an empty store
        if due_nodes and (warning := unmarked_copy_warning(session.cluster, session.journal.directory)):
            raise RestartFailed(warning)
        _report_manual_restarts(session, [name for name in due_nodes if name not in session.shells])
        pending = self._controlled_and_confirmed(due_nodes)
        self.planned = tuple(pending)
        if hung := _worth_resuming(session.cluster, pending):
            yield ResumeServers(hung, self)
        while operations := self._still_due(outcomes, pending):
            name = _next_node(session.cluster, list(operations))
            pending.remove(name)
            operation = effective_operation(session.cluster, name, operations[name])
            yield RestartForRepair(name, operation, self, follows_changes=bool(self.restarted or outcomes))

    def _controlled_and_confirmed(self, names: Iterable[str]) -> list[str]:
        """Return those of the named nodes that the doctor can control, and whose restart the user has confirmed."""
        confirmed_names = {restart.node for restart in self.confirmed if restart.command}
        return [name for name in names if name in self._session.shells and name in confirmed_names]

    def _still_due(self, outcomes: Iterable[StepOutcome], names: Collection[str]) -> dict[str, Operation]:
        """Return the starts and restarts among some nodes that the latest diagnosis and the ``outcomes`` demand.

        The ignored checks count only for nodes that are down: once the first node runs, a different check reports the
        others, and the user may not have selected that one.
        """
        report = self._session.report
        of_all_checks = due_restarts(report, (), self._failed_restarts)
        cluster = self._session.cluster
        revivals = {name: operation for name, operation in of_all_checks.items() if _revives(cluster, name, operation)}
        operations = revivals | due_restarts(report, outcomes, self._failed_restarts, self._ignored)
        return {name: operation for name, operation in operations.items() if name in names}


def _worth_resuming(cluster: Cluster, names: Collection[str]) -> list[str]:
    """Return the named servers that hang, if they should be resumed instead of restarted.

    A resumed server reports timeouts for minutes. So the list is empty if the cluster has a quorum without these
    servers, and their restart loses nothing.
    """
    hung = [node.name for node in cluster.nodes if node.name in names and hangs(node)]
    if Gate(cluster).has_quorum and not lost_with(cluster, Operation.RESTART, hung):
        return []
    return hung


class ResumeServers(ChangeStep):
    """The attempt to resume servers that hang, because they may be suspended. Unlike a restart, that keeps memory."""

    def __init__(self, names: Sequence[str], restarts: Restarts) -> None:
        self.title = f"Resume {listing(names)}"
        self._names = names
        self._restarts = restarts

    @property
    def keys(self) -> tuple[StepKey, ...]:
        """Return the identity of the restart that it replaces."""
        return restart_keys(self._names[0])

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine]:
        """Resume the suspended processes. The others get no line, because their restart follows."""
        session = change.session
        resumed = await self._resume_oldest_first(session)
        self._restarts.restarted.update(resumed)
        if resumed:
            # its routes and its leaders are gone, which would look like reasons for a restart
            await asyncio.sleep(timing.ELECTION_TIMEOUT_MAX)
            await session.wait_for(lambda report: due_restarts(report, ()).keys().isdisjoint(resumed), timing.ELECTION)
        return [ChecklistLine(restart_keys(name), f"Resume the suspended process of {name}") for name in resumed]

    async def _resume_oldest_first(self, session: ChangeSession) -> list[str]:
        """Resume the suspended servers, so that no empty replica decides an election. Return their names.

        A server with empty replicas has started after those with the messages. So the running servers that may be empty
        are suspended too, and all go on in the order of their starts, each after the elections of the older ones.
        Nothing goes on by itself: an interruption leaves the younger servers suspended, and the next call finds them.
        """
        voters = sorted(set(chain.from_iterable(restart.empty_voters for restart in self._restarts.confirmed)))
        names = [name for name in (*self._names, *voters) if name in session.shells]
        found = dict(zip(names, await asyncio.gather(*(find_server(session.shells[n]) for n in names)), strict=True))
        waiting = {name: server for name, server in found.items() if server and server.is_suspended}
        if not waiting:
            return []

        contested = [loss.words for loss in contested_data(session.cluster)]
        if contested:
            waiting |= {name: server for name in voters if (server := found.get(name)) and server.can_be_suspended}
            _confirm_uncontrolled_votes(session, waiting, voters, contested)

        running = {node.name for node in session.cluster.nodes if node.is_up} - waiting.keys()
        order = sorted(waiting, key=lambda name: waiting[name].started_at)
        for server in waiting.values():
            if not server.is_suspended:
                await server.suspend()
        for name in order:
            if contested and name != order[0] and len(running) > 1:
                async with session.dialogue.waiting(f"for the elections without {name}"):
                    await asyncio.sleep(timing.ELECTION)
            await waiting[name].resume()
            running.add(name)
        return [name for name in self._names if name in waiting]


class RestartForRepair(ChangeStep):
    """The start or restart of a node. A refusal of the gate leaves the other nodes their turn."""

    def __init__(self, name: str, operation: Operation, restarts: Restarts, *, follows_changes: bool) -> None:
        """Plan the operation. ``follows_changes`` means that the repair has applied steps or restarted nodes."""
        self.where = name
        self.title = restart_title(name, operation)
        self._operation = operation
        self._restarts = restarts
        self._follows_changes = follows_changes

    @property
    def keys(self) -> tuple[StepKey, ...]:
        """Return the identity of the restart."""
        return restart_keys(self.where)

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Start or restart the node, and wait until it is healthy. Raises ``RestartFailed``.

        Return ``None`` after success. Return a result "left out" if the node has lost its data and could outvote
        stopped peers, if the user does not confirm a loss, or if the gate refuses.
        """
        session = change.session
        name = self.where
        if name in nodes_without_data(session.cluster):
            if stopped_peers := peers_to_start_first(session.cluster, node_of(session.cluster, name)):
                return self.result(StepVerdict.LEFT_OUT, f"it has no data, and could outvote {listing(stopped_peers)}")
            await self._wait_for_elections(session)
        outstanding = [other for other in self._restarts.planned if other not in self._restarts.restarted]
        if reason := Gate(session.cluster).refusal_of_other_starts(name, outstanding):
            return self.result(StepVerdict.LEFT_OUT, reason)
        accepted_risks = _accepted_risks(session, name, self._operation, self._restarts.confirmed)
        if accepted_risks is None:
            return self.result(StepVerdict.LEFT_OUT)

        restarter = Restarter(change, accepted_risks)
        was_down = _revives(session.cluster, name, self._operation)
        # a server without JetStream is as absent as one that is down, and alone it cannot elect a leader
        awaits_peers = runs_without_jetstream(node_of(session.cluster, name)) and not Gate(session.cluster).has_quorum
        try:
            before = await restarter.control(session.shells[name], self._operation)
        except GateRefused as refusal:
            return self.result(StepVerdict.LEFT_OUT, str(refusal))
        # a failed attempt counts as a restart too
        except RestartFailed:
            self._restarts.restarted.add(name)
            raise
        self._restarts.restarted.add(name)
        # for a node that was down, wait only until it is up: it reveals findings about the other stopped nodes, which
        # must not prevent their start
        await restarter.recover(name, before, is_up_enough=was_down or awaits_peers, is_repair=True)
        return None

    async def _wait_for_elections(self, session: ChangeSession) -> None:
        """Let the peers of a node that has lost its data elect their leaders before it starts."""
        if self._follows_changes and any(peer.is_up for peer in session.cluster.nodes):
            async with session.dialogue.waiting(f"for the elections that must precede the start of {self.where}"):
                await asyncio.sleep(timing.ELECTION)


def _memory_of_hung_server(cluster: Cluster, name: str, operation: Operation) -> list[str]:
    """Describe the data that an operation loses, if the server of the node hangs."""
    node = cluster.node(name)
    if node is None or not hangs(node):
        return []
    return [loss.words for loss in lost_with(cluster, operation, (name,)) if isinstance(loss, OnlyCopy)]


def _confirms_loss(session: ChangeSession, name: str, title: str) -> bool:
    """Ask for the name of a node whose server obeys no signal, which the plan could not know."""
    if session.confirms_loss(name, title):
        return True
    session.dialogue.warn(f"{title}. To confirm it, use {confirmation(name)}")
    return False


def _confirm_uncontrolled_votes(
    session: ChangeSession, controlled: Collection[str], voters: Collection[str], contested: list[str]
) -> None:
    """Ask for the name of each server that cannot take its turn in a resumption. Raises ``RestartFailed``."""
    hung = [node.name for node in session.cluster.nodes if hangs(node)]
    for name in (*hung, *voters):
        obstacle = f"{name} cannot be {'resumed' if name in hung else 'suspended'}"
        title = f"{obstacle}. The elections of the others can lose {join_names(contested)}"
        if name not in controlled and not _confirms_loss(session, name, title):
            raise RestartFailed(f"{obstacle}, so no server was resumed")


def _accepted_risks(
    session: ChangeSession, name: str, operation: Operation, confirmed: Collection[PlannedRestart]
) -> AcceptedRisks | None:
    """Return the pauses and losses that the user accepts for the restart of a node.

    Return ``None`` if its server hangs, and the user does not confirm the loss of its memory.
    """
    losses = _memory_of_hung_server(session.cluster, name, operation)
    if losses:
        title = f"{name} cannot be resumed. Its restart loses {join_names(losses)}"
        if not _confirms_loss(session, name, title):
            return None
    planned = [restart for restart in confirmed if restart.node == name]
    pauses = session.options.allow_pause or any(restart.costs for restart in planned)
    return AcceptedRisks(pauses=pauses, lost_items=frozenset(losses).union(*(restart.losses for restart in planned)))


def _report_manual_restarts(session: ChangeSession, names: list[str]) -> None:
    """Ask the user to restart the nodes that the doctor cannot control, if there are any."""
    if not names:
        return
    lacks_directory = any(node.directory is None for node in session.cluster.nodes if node.name in names)
    alternative = f", or use {node_options()}" if lacks_directory else ""
    session.dialogue.notify(f"Restart {listing(names)} by hand{alternative}")


def _revives(cluster: Cluster, name: str, operation: Operation) -> bool:
    """Tell whether an operation brings back a node that is down: a start, or the restart of a server that hangs."""
    if operation is Operation.START:
        return True
    node = cluster.node(name)
    return node is not None and node.is_down


def _next_node(cluster: Cluster, candidates: list[str]) -> str:
    """Choose the next node: first those that are down or cut off, then those that serve, and empty ones last.

    The restart of a serving node needs the quorum that the first ones restore. An empty node would vote for a peer
    that is behind, so those with data elect their leaders before it starts. A pod must also wait for those that its
    StatefulSet creates before it.
    """
    gate = Gate(cluster)
    empty_nodes = nodes_without_data(cluster)
    waiting = {name for name in candidates if pod_awaited_before(cluster, name)}
    return min(candidates, key=lambda name: (name in waiting, name in empty_nodes, gate.serves((name,))))
