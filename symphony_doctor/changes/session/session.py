"""The session of every change: plan, confirm, lock, diagnose again, run, record.

A command plans with a ``ChangeSession``, and runs its steps in ``async with session.change() as change``.
Only that ``ConfirmedChange`` can stop or start a node.
"""

from __future__ import annotations

import asyncio
import copy
import posixpath
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from msgspec.structs import replace

from symphony_doctor.changes.nodes import services
from symphony_doctor.changes.nodes.processes import Launch, ServerResources, has_no_process, sign_of_life, unit_state
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.dialogue import APPLY, Dialogue
from symphony_doctor.changes.session.interest_protection import InterestProtection
from symphony_doctor.changes.session.journal import default_directory, open_journal
from symphony_doctor.changes.session.launches import Launches, StoppedNode
from symphony_doctor.changes.session.locks import Locks
from symphony_doctor.changes.session.repair_access import repair_access_of, shells_of
from symphony_doctor.changes.session.repair_options import RepairOptions
from symphony_doctor.changes.session.server_resources import node_at, server_resources_in
from symphony_doctor.changes.session.start_protection import StartProtection, StartProtectionState, StreamsAtRisk
from symphony_doctor.changes.session.stop_lease import stop_lease
from symphony_doctor.changes.session.temporary_keys import TemporaryKeys
from symphony_doctor.changes.session.unlogged_replicas import UnloggedReplicas, find_unlogged_replicas
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.common.polling import poll
from symphony_doctor.model import timing
from symphony_doctor.model.action import RepairFailed
from symphony_doctor.model.check import Check
from symphony_doctor.model.cluster import Cluster, with_earlier
from symphony_doctor.model.command import Operation, confirmation, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.keys import push_cost
from symphony_doctor.model.report import Report
from symphony_doctor.model.restore_points import UNFINISHED_COPY
from symphony_doctor.model.stateful_sets import namespace_of
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.safety.empty_start import at_risk_in_start
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind
from symphony_doctor.safety.gate_retry import seconds_to_wait
from symphony_doctor.sources.deadline import pause_after
from symphony_doctor.sources.kubernetes.discovery import with_containers
from symphony_doctor.sources.request import Request

Diagnosis = tuple[Report, Cluster]

_RETRY_PAUSE_SECONDS: Final = 0.5


class Declined(NotDoneError):  # noqa: N818 - named by what it is
    """The plan was not confirmed."""


class ClusterChanged(NotDoneError):  # noqa: N818 - named by what it is
    """The cluster changed after planning, so the plan was not applied."""

    def __init__(self, difference: str) -> None:
        super().__init__(f"The cluster changed since the plan: {difference}. Run the same command again for a new plan")


class GateRefused(NotDoneError, RepairFailed):  # noqa: N818 - named by what it is
    """The gate has refused a stop or a start, so the nodes were not touched."""

    def __init__(self, names: Iterable[str], operation: Operation, gate_refusal: GateRefusal) -> None:
        self.gate_refusal = gate_refusal
        nodes = tuple(names)
        verb = "stopped" if operation is Operation.STOP else f"{operation}ed"
        was_or_were = "were" if len(nodes) > 1 else "was"
        super().__init__(f"{join_names(nodes)} {was_or_were} not {verb}: {gate_refusal.sentence}")


class Observer(Protocol):
    """The source of fresh evidence."""

    async def observe(self, request: Request) -> Cluster:
        """Return the present state."""

    async def diagnose(self, request: Request, checks: Sequence[Check], wait: float | None) -> Diagnosis:
        """Return the present state with the findings of some checks."""


class ChangeSession:
    """One command's view of its cluster, with its journal and its locks.

    ``cluster`` is the newest state, and ``report`` the newest result of the ``checks``.
    """

    report: Report
    has_current_report = False
    """the newest read was a diagnosis with all ``checks``"""
    is_confirmed = False
    """the confirmation of the access covers the plan that follows it"""

    def __init__(
        self,
        request: Request,
        options: RepairOptions,
        dialogue: Dialogue,
        observer: Observer,
        checks: Sequence[Check] = (),
    ) -> None:
        """Prepare a session for the cluster that ``request`` describes. Nothing is read or locked yet.

        ``observer`` reads the cluster, and ``checks`` are those that a diagnosis runs by default.
        """
        self.request = request
        self.options = options
        self.dialogue = dialogue
        self.checks = checks
        self.journal = open_journal(options.journal or default_directory(request.environment), dialogue.secrets)
        self.locks = Locks(self.journal)
        self.cluster = Cluster(0.0, "", ())
        """the newest state; empty until the first read"""
        self.elections = timing.ELECTION
        """seconds for which the safety check before a stop waits for elections to end"""
        self.key_starts: dict[str, Callable[[], AbstractAsyncContextManager[None]]] = {}
        """by node name: a context to enter around its next start, which adds a signing key to the system account"""
        self.launches = Launches(dialogue.secrets)
        self.protection_state = StartProtectionState()
        self._confirmed_losses: set[tuple[str, str]] = set()
        self._observer = observer
        self._keeps_left_keys = False
        """the user has declined to remove the temporary signing keys of interrupted commands"""
        self._slow_reads = request.slow_reads
        """the longer timeouts granted to slow nodes, shared by all reads of this command"""
        self._nodes_that_reported: set[str] = set()
        """the nodes that have listed their streams before; a missing response from them is worth a retry"""

    def at(
        self,
        request: Request | None = None,
        *,
        options: RepairOptions | None = None,
        dialogue: Dialogue | None = None,
        checks: Sequence[Check] | None = None,
        elections: float | None = None,
    ) -> ChangeSession:
        """Return a copy of this session in which the given settings are replaced. The copy has read no snapshot yet.

        Both sessions share the journal, the locks, and the record of started and stopped nodes.
        """
        other = copy.copy(self)
        other.request = request or self.request
        other.options = options or self.options
        other.dialogue = dialogue or self.dialogue
        other.checks = self.checks if checks is None else checks
        other.elections = self.elections if elections is None else elections
        other.cluster = Cluster(0.0, "", ())
        return other

    @contextmanager
    def using(self, request: Request | None = None, *, options: RepairOptions | None = None) -> Iterator[None]:
        """Use another request or other options during a block."""
        former_request = self.request
        former_options = self.options
        self.request = request or former_request
        self.options = options or former_options
        try:
            yield
        finally:
            if request is not None:
                self.request = former_request
            self.options = former_options

    def read_from(self, request: Request) -> None:
        """Use another request for the next reads, because the command has changed the nodes or got a login."""
        self.request = request

    def allow_temporary_keys(self, *, are_allowed: bool = True) -> None:
        """Switch ``--temporary-keys`` on or off. Switch it on only if a person will confirm a plan with the keys."""
        self.options = replace(self.options, temporary_keys=are_allowed)

    def confirm_next_plan(self) -> None:
        """Let the last confirmation cover the plan that follows it."""
        self.is_confirmed = True

    def ask_again(self) -> None:
        """Require a confirmation for the next plan, because it has a cost that the last one did not cover."""
        self.is_confirmed = False

    def confirms_loss(self, name: str, loss: str) -> bool:
        """Tell whether the user accepts a ``loss`` on the node ``name``, by an option or by typing that name once."""
        is_confirmed = name in self.options.confirmed or (name, loss) in self._confirmed_losses
        if not is_confirmed and not self.dialogue.agrees_to_loss(loss, name):
            return False
        self._confirmed_losses.add((name, loss))
        return True

    @property
    def access(self) -> RepairAccess:
        """Return the credentials and files that the command can use."""
        return repair_access_of(self.request, self.options, self.cluster)

    @property
    def shells(self) -> dict[str, NodeShell]:
        """Return the nodes whose files and services can be reached, by name."""
        return shells_of(self.request, self.options, self.cluster)

    @property
    def keys(self) -> TemporaryKeys:
        """Return the logins to accounts, which record their temporary keys in the journal."""
        return TemporaryKeys(
            repair_access=self.access,
            journal=self.journal,
            notify=self.dialogue.warn,
            seconds=self.request.seconds,
            are_lasting=self.options.lasting_keys,
        )

    def remember(self, cluster: Cluster) -> Cluster:
        """Store the newest state of the cluster, and return it. Later journal entries name this cluster."""
        self.cluster = cluster
        self.has_current_report = False
        self.launches.note(cluster)
        self.protection_state.note(cluster)
        self.journal.cluster = f"{cluster.name}: {', '.join(node.name for node in cluster.nodes)}"
        self._nodes_that_reported.update(node.name for node in cluster.nodes if isinstance(node.jetstream, Seen))
        return cluster

    def remember_report(self, report: Report) -> None:
        """Store a report on the newest state."""
        self.report = report

    def with_retries(self, request: Request) -> Request:
        """Return a request that retries slow reads, and shares its timeouts with all others of this command."""
        return replace(request, slow_reads=request.slow_reads or self._slow_reads)

    async def observe(self) -> Cluster:
        """Read the cluster again for the gate: without checks, and without a costly log whose server still runs."""
        cluster = await self._observer.observe(replace(self.with_retries(self.request), reuses_costly_logs=True))
        await self._add_new_pods(cluster)
        return self.remember(cluster)

    async def diagnose(self, checks: Sequence[Check] | None = None, wait: float | None = None) -> Diagnosis:
        """Read the cluster again, run ``checks`` (by default those of the session), and store the result.

        With ``wait`` in seconds, even 0, this works like `run --wait`: findings count only if they last.
        """
        if checks is None:
            checks = self.checks
        self.report, cluster = await self._observer.diagnose(self.with_retries(self.request), checks, wait)
        await self._add_new_pods(cluster)
        self.remember(cluster)
        self.has_current_report = len(checks) == len(self.checks)
        return self.report, cluster

    async def _add_new_pods(self, cluster: Cluster) -> None:
        """Let later steps reach the pods that a StatefulSet has created since the command began."""
        request = self.request
        known_directories = {directory.place for directory in request.directories}
        pod_directories = {
            node.directory for node in cluster.nodes if node.directory and namespace_of(cluster, node.name)
        }
        if not pod_directories <= known_directories:
            directories = await asyncio.to_thread(
                with_containers, request.directories, request.environment, adds_pods=True
            )
            self.request = replace(request, directories=directories)

    async def wait_for(
        self,
        is_reached: Callable[[Report], bool],
        seconds: float,
        checks: Sequence[Check] | None = None,
        *,
        awaits_start: bool = False,
        goal: str = "for the cluster to settle",
    ) -> bool:
        """Diagnose repeatedly until ``is_reached`` accepts a report, at most for ``seconds``. Return true if it does.

        After a timeout, one more diagnosis decides, which ignores transient findings. If ``seconds`` is 0, only one
        ordinary diagnosis runs.

        ``checks`` replace those of the session. With ``awaits_start``, raise ``NodeFailed`` as soon as a started
        process has exited. ``goal`` follows the word "waiting" on the screen.
        """
        async with self.dialogue.waiting(goal):
            async for attempt in poll(seconds):
                cpu_time_before = time.process_time()
                report, _ = await self.diagnose(checks)
                if is_reached(report):
                    return True
                if awaits_start:
                    await self.launches.require_running()
                cpu_seconds = time.process_time() - cpu_time_before
                # pause longer after an expensive diagnosis, to limit the use of the CPU
                attempt.every = pause_after(cpu_seconds, _RETRY_PAUSE_SECONDS)
        if seconds > 0:
            # a diagnosis with any value of `wait`, even 0, reports only persistent findings
            report, _ = await self.diagnose(checks, wait=0.0)
            return is_reached(report)
        return False

    async def gate_refusals(
        self, names: Sequence[str], operation: Operation, accepted_risks: AcceptedRisks
    ) -> tuple[GateRefusal, ...]:
        """Return why an operation on the nodes ``names`` is unsafe, except for the ``accepted_risks``.

        Read the cluster repeatedly while the answer can still change: elections end, and replicas catch up.
        """
        is_restart_for_key = operation is not Operation.START and self.key_starts.keys() == set(names)
        if is_restart_for_key:
            # this restart gives the doctor its system login; until then it cannot see all streams, so accept that risk
            accepted_risks = replace(accepted_risks, unknown=True)
        gate = Gate(self.cluster)
        async for attempt in poll(every=timing.SAMPLE_PAUSE):
            # the first attempt uses the stored state; later ones compare a new sample with the previous one
            if attempt.count > 1:
                earlier = self.cluster
                current = await self.observe()
                cluster = self.remember(with_earlier(current, earlier))
                gate = Gate(cluster)
            waited_seconds = attempt.waited
            # how long the present refusals are worth waiting for
            useful_seconds = seconds_to_wait(
                gate, names, operation, accepted_risks, self._nodes_that_reported, self.elections
            )
            if waited_seconds >= useful_seconds:
                break
        return gate.unaccepted_refusals(names, operation, accepted_risks)

    @asynccontextmanager
    async def change(
        self, question: str = APPLY, *, nodes: Collection[NodeShell | Path] | None = None, is_exclusive: bool = True
    ) -> AsyncIterator[ConfirmedChange]:
        """Get a plan confirmed, take the locks, and provide the ``ConfirmedChange`` through which the block acts.

        The user is asked ``question``, unless it is empty or the plan is confirmed already. ``nodes`` must be locked,
        by default those that are up; all others are locked if they can be. Without ``is_exclusive``, no node is locked
        by default, only the journal.

        Under the locks, check that the nodes which were up when the plan was made still are, and remove the temporary
        signing keys that interrupted commands have left. After the block, compare the restore points of risky starts
        with the stores, and raise ``NotDoneError`` if a server has deleted data.

        Such blocks may be nested. Also raises ``Declined``, ``LockedError`` or ``ClusterChanged``.
        """
        must_ask = bool(question) and not self.is_confirmed
        if must_ask and not self.dialogue.agrees(question):
            raise Declined("Nothing was changed")

        planned_cluster = self.cluster
        shells = self.shells
        lockable_shells = shells if is_exclusive else {}
        if nodes is None:
            nodes = _shells_of_running_nodes(planned_cluster, lockable_shells)

        async with self.locks.held(required=nodes, others=_shells_of_reachable_hosts(planned_cluster, lockable_shells)):
            # without nodes, the command has not read the cluster, so there is no earlier state to compare
            if planned_cluster.nodes:
                await self._require_nodes_still_up(planned_cluster)
                if await self._remove_left_keys():
                    await self._refresh()
            # from here on, an error must not claim that nothing was changed
            self.locks.has_changed = True
            change = ConfirmedChange(self)
            async with change.start_protection.comparing_at_end():
                yield change

    async def _require_nodes_still_up(self, planned: Cluster) -> None:
        """Read the cluster again, and raise ``ClusterChanged`` if a node that was up for the plan is no longer up."""
        # try twice, because one request to a busy server can fail
        async for attempt in poll(every=_RETRY_PAUSE_SECONDS):
            await self._refresh()
            lost = _nodes_no_longer_up(planned, self.cluster)
            if not lost:
                return
            if attempt.count > 1:
                verb = "are" if len(lost) > 1 else "is"
                raise ClusterChanged(f"{join_names(lost)} {verb} no longer up")

    async def _refresh(self) -> None:
        """Read the cluster again, and run the session's checks if it has any."""
        if self.checks:
            await self.diagnose()
        else:
            await self.observe()

    async def offer_to_remove_left_keys(self) -> bool:
        """Before a plan is made, remove the temporary signing keys of interrupted commands if the user agrees.

        Return true if the removal was tried. After a no, the keys also stay during the changes of this command.
        """
        accounts = {account for account, _ in self.keys.leftovers(self.cluster)}
        if not accounts or self.options.dry_run:
            return False
        # if the doctor cannot edit the accounts, the removal only prints a warning, and so needs no question
        has_agreed = self.dialogue.yes or self.is_confirmed
        needs_answer = not has_agreed and self.access.can_edit_accounts(self.cluster)
        if needs_answer:
            if not self.dialogue.can_ask:
                return False
            notice = f"An interrupted command has left a temporary signing key in {plural(len(accounts), 'account')}."
            self.dialogue.show([notice, *push_cost(accounts, self.cluster)])
            self._keeps_left_keys = not self.dialogue.agrees("Remove these keys first?")
        return await self._remove_left_keys()

    async def _remove_left_keys(self) -> bool:
        """Try to remove the temporary signing keys that interrupted commands have left in account JWTs.

        Return true if any were found, even if their removal failed. Do nothing in a dry run, or after a no.
        """
        if self.options.dry_run or self._keeps_left_keys:
            return False
        keys = self.keys
        if not keys.leftovers(self.cluster):
            return False
        async with self.locks.held():
            await keys.remove_leftovers(self.cluster)
        return True


def _shells_of_running_nodes(cluster: Cluster, shells: Mapping[str, NodeShell]) -> list[NodeShell]:
    """Return those ``shells`` whose node is up."""
    return [shells[node.name] for node in cluster.nodes if node.name in shells and node.is_up]


def _shells_of_reachable_hosts(cluster: Cluster, shells: Mapping[str, NodeShell]) -> list[NodeShell]:
    """Return those ``shells`` whose node is up, or whose nats.config was read. The host of any other may be gone."""
    nodes = [node for node in cluster.nodes if node.name in shells]
    return [shells[node.name] for node in nodes if node.is_up or isinstance(node.nats_config, Seen)]


def _nodes_no_longer_up(earlier: Cluster, current: Cluster) -> list[str]:
    """Return the names of the nodes that were up earlier, and that match no running node by name or address."""
    up_nodes = [node for node in current.nodes if node.is_up]
    # a node can get its name from evidence that the earlier state did not have
    names_and_urls = {node.name for node in up_nodes}
    names_and_urls.update(node.client_url for node in up_nodes if node.client_url)
    lost = []
    for node in earlier.nodes:
        is_still_up = node.name in names_and_urls or node.client_url in names_and_urls
        if node.is_up and not is_still_up:
            lost.append(node.name)
    return lost


class ConfirmedChange:
    """A confirmed change that holds the locks. Only ``ChangeSession.change`` makes one.

    Its methods raise ``NodeFailed``.
    """

    def __init__(self, session: ChangeSession) -> None:
        self.session = session
        self.start_protection = StartProtection(
            session.protection_state, session.launches, session.observe, session.dialogue.warn
        )

    async def stop(
        self,
        nodes: Sequence[NodeShell],
        accepted_risks: AcceptedRisks,
        operation: Operation = Operation.STOP,
        *,
        ready: Callable[[], Awaitable[None]] | None = None,
        resources_by_node: Mapping[str, ServerResources] | None = None,
    ) -> None:
        """Read the cluster again, and stop or restart nodes in turn if the gate finds that safe now.

        ``accepted_risks`` has the risks that the user has accepted. ``ready`` runs between the gate's agreement and the
        first stop. ``resources_by_node`` has the store and the ports of nodes that the session's snapshot lacks, by
        name; these show whether a server has ended. Raises ``GateRefused``, also if a server outlives its stop.
        """
        session = self.session
        names = [node.name for node in nodes]
        async with AsyncExitStack() as lease:
            # a planned outage accepts every risk, and waiting for the gate would prolong the outage
            if nodes and not accepted_risks.is_outage:
                # the gate's answer holds only until another doctor stops a node
                await lease.enter_async_context(
                    stop_lease(session.cluster, names, session.access, session.request.seconds)
                )
                await session.observe()
                await self._ask_gate(names, operation, accepted_risks)
            await self._stop_in_turn(nodes, accepted_risks, operation, ready, resources_by_node)

    async def _stop_in_turn(
        self,
        nodes: Sequence[NodeShell],
        accepted_risks: AcceptedRisks,
        operation: Operation,
        ready: Callable[[], Awaitable[None]] | None,
        resources_by_node: Mapping[str, ServerResources] | None,
    ) -> None:
        risky_starts: set[str] = set()
        if operation is Operation.RESTART:
            risky_starts = await self._check_before_restart(nodes)
        if ready is not None:
            await ready()

        for node in nodes:
            if resources_by_node:
                resources = resources_by_node[node.name]
            else:
                resources = server_resources_in(self.session.cluster, node)
            self._remember_if_running(node, accepted_risks)
            if operation is Operation.STOP:
                await self._end(node, resources, operation)
            else:
                await self._restart(node, resources, is_risky=node.name in risky_starts)

    def _remember_if_running(self, node: NodeShell, accepted_risks: AcceptedRisks) -> None:
        """Record that a node ran before the doctor stopped it, so that the runner starts it again after a failure."""
        observed = node_at(self.session.cluster, node)
        if observed is not None and observed.is_up:
            self.session.launches.stopped[node.place.place] = StoppedNode(node, accepted_risks)

    async def _check_before_restart(self, nodes: Sequence[NodeShell]) -> set[str]:
        """Check that nodes may start again, before any of them stops. Raises ``GateRefused``.

        Return the names of those whose store needs work between the stop and the start.
        """
        for node in nodes:
            self._require_start_permitted(node, Operation.RESTART)
        risky_starts = set()
        for node in nodes:
            at_risk = await self.examine(node, Operation.RESTART)
            unlogged = await self._unlogged_replicas(node, Operation.RESTART)
            if at_risk.needs_restore_point or unlogged.replaceable:
                risky_starts.add(node.name)
        return risky_starts

    async def start(self, node: NodeShell, accepted_risks: AcceptedRisks, *, is_changed: bool = False) -> None:
        """Read the cluster again, and start a node if the gate finds that safe now. Raises ``GateRefused``.

        The gate is not asked during a planned outage. But no ``accepted_risks`` override an absolute refusal, or an
        unfinished copy of the store.

        Before the start, copy the streams that the server could delete to a restore point, and move replicas without
        their Raft log aside. If that is needed while an earlier server process still runs, wait for its end; if it
        does not end, warn and do not start. ``is_changed`` means that the command has changed the node's store or name.
        """
        cluster = await self.session.observe()
        observed = node_at(cluster, node)
        if not accepted_risks.is_outage:
            name = observed.name if observed else node.name
            await self._ask_gate([name], Operation.START, accepted_risks)
        self._require_start_permitted(node, Operation.START)
        resources = server_resources_in(cluster, node)
        store = await self.start_protection.find_store(node, cluster)
        await self._require_whole_store(node, store)

        has_running_process = bool(await sign_of_life(node, resources))
        if not has_running_process:
            await self._prepare_store(node, is_changed=is_changed)
        else:
            at_risk = await self.start_protection.examine(node, cluster, is_changed=is_changed)
            unlogged = await self._unlogged_replicas(node, Operation.START)
            if at_risk.needs_restore_point or unlogged.replaceable:
                # if this server is shutting down, the next one would start without a restore point
                if why_not_ended := await services.wait_for_end(node, resources):
                    self.session.dialogue.warn(f"{node.name}: not started, because {why_not_ended}")
                    return
                await self.session.observe()
                await self._prepare_store(node, is_changed=is_changed)

        # a server that starts with an empty store can drop the messages of interest streams
        empty_servers = [observed.peer_name] if observed and at_risk_in_start(cluster, observed) else []
        async with self.protecting_interest_streams(empty_servers, node.name):
            await self._launch(node, resources)

    @asynccontextmanager
    async def protecting_interest_streams(self, servers: Sequence[str], name: str = "") -> AsyncIterator[None]:
        """Protect the interest streams during a block in which ``servers`` get empty replicas, or refuse that block.

        ``name`` is the node that starts, by default the first of the servers. Raises ``GateRefused``.
        """
        if not servers:
            yield
            return
        session = self.session
        protection = InterestProtection(
            session.cluster,
            servers,
            session.keys,
            session.dialogue,
            has_failed=session.launches.has_any_exited,
            accept=partial(self._accept_unprotected, name or servers[0]),
        )
        async with (await protection.with_leaders(session.observe)).around():
            yield

    def _accept_unprotected(self, name: str, streams: Sequence[Stream]) -> None:
        """Raise ``GateRefused`` unless a node may start empty, although some interest streams are not protected."""
        session = self.session
        access = session.access
        can_refill = access.makes_keys or all(access.has_key(stream.account, session.cluster) for stream in streams)
        if name in session.key_starts and can_refill:
            return  # no earlier start can bring the system account, with which the new replicas are compared
        stream_names = first_few([stream.name for stream in streams], 3)
        loss = f"The empty store of {name} can get only a part of these interest streams: {stream_names}"
        if all(stream.by_leader for stream in streams) and can_refill:
            alternative = "Raise their limits if they are nearly full, and try again"
        else:
            alternative = "Start the nodes that have them first, and use --system-key and --temporary-keys"
        self._require_confirmed(name, Operation.START, loss, alternative)

    def _require_confirmed(self, name: str, operation: Operation, loss: str, alternative: str) -> None:
        """Raise ``GateRefused`` unless the user accepts a possible ``loss`` at the next start of a node."""
        if not self.session.confirms_loss(name, loss):
            advice = f"{alternative}. To accept the risk instead, use {confirmation(name)}"
            raise GateRefused((name,), operation, GateRefusal(RefusalKind.NEXT_START, loss, advice=advice))

    async def _unlogged_replicas(self, node: NodeShell, operation: Operation) -> UnloggedReplicas:
        """Return the replicas of a node that lack their Raft log. Raises ``GateRefused`` if its start can cut one."""
        session = self.session
        unlogged = await find_unlogged_replicas(node, session.cluster, self.start_protection, session.shells)
        if unlogged.endangered:
            streams = first_few([key.name for key in unlogged.endangered], 3)
            loss = f"{node.name} lacks the Raft log of {streams}, and can lose messages by repeating a purge"
            alternative = "To copy these again, it needs room for them, and the other nodes up and read with --ssh"
            self._require_confirmed(node.name, operation, loss, alternative)
        return unlogged

    async def _prepare_store(self, node: NodeShell, *, is_changed: bool = False) -> None:
        """Make the restore point of a stopped node, and let it start without the messages that lack their Raft log."""
        unlogged = await self._unlogged_replicas(node, Operation.START)
        await self.keep_streams(node, is_changed=is_changed)
        if unlogged.replaceable:
            replicas = plural(len(unlogged.replaceable), "replica")
            self.session.dialogue.warn(f"{node.name}: move {replicas} without a Raft log to {unlogged.backup} ...")
            await unlogged.move_aside(node)

    async def start_saved(self, node: NodeShell, resources: ServerResources) -> None:
        """Start a node during a planned outage, for a command that has saved its store and compares it itself."""
        await self._require_whole_store(node, resources.store)
        await self._launch(node, resources)

    async def examine(
        self, node: NodeShell, operation: Operation, *, is_changed: bool = False, changed_with: Collection[str] = ()
    ) -> StreamsAtRisk:
        """Return the streams that a node's next start endangers. Raises ``GateRefused`` if their copy lacks room."""
        at_risk = await self.start_protection.examine(
            node, self.session.cluster, is_changed=is_changed, changed_with=changed_with
        )
        if at_risk.refusal:
            raise GateRefused((node.name,), operation, GateRefusal(RefusalKind.NEXT_START, at_risk.refusal))
        return at_risk

    async def _ask_gate(self, names: Sequence[str], operation: Operation, accepted_risks: AcceptedRisks) -> None:
        """Raise ``GateRefused`` if an operation on these nodes has a risk that ``accepted_risks`` does not accept."""
        if refusals := await self.session.gate_refusals(names, operation, accepted_risks):
            raise GateRefused(names, operation, refusals[0])

    def _require_start_permitted(self, node: NodeShell, operation: Operation) -> None:
        """Raise ``GateRefused`` if the gate forbids the next start of a node, whatever risks the user accepts."""
        cluster = self.session.cluster
        observed = node_at(cluster, node)
        if observed is None:
            return
        if refusal := Gate(cluster).absolute_refusal(observed):
            raise GateRefused((node.name,), operation, refusal)

    @staticmethod
    async def _require_whole_store(node: NodeShell, store: str) -> None:
        """Raise ``GateRefused`` if the copy of a store to this node is unfinished. The user cannot override that."""
        if store and await node.exists(f"{posixpath.dirname(store)}/{UNFINISHED_COPY}"):
            gate_refusal = GateRefusal(
                RefusalKind.NEXT_START, "The copy of its store is not complete", advice=repair_advice()
            )
            raise GateRefused((node.name,), Operation.START, gate_refusal)

    async def keep_streams(self, node: NodeShell, *, is_changed: bool = False) -> None:
        """Copy the endangered streams of a node to a restore point. The node must be down in the newest snapshot."""
        at_risk = await self.examine(node, Operation.START, is_changed=is_changed)
        await self.start_protection.keep(node, at_risk, self.session.cluster)

    async def _restart(self, node: NodeShell, resources: ServerResources, *, is_risky: bool) -> None:
        """Restart a node. If its start ``is_risky``, prepare its store while it is down.

        Otherwise prefer a single restart command of the service manager, which completes even if the doctor exits.
        """
        if not is_risky and resources.outside_process is None and await services.restarts_in_one_step(node):
            await self._launch(node, resources, Operation.RESTART)
            return
        await self._end(node, resources, Operation.RESTART)
        if is_risky:
            await self.session.observe()
            await self._prepare_store(node)
        await self._launch(node, resources)

    async def _end(self, node: NodeShell, resources: ServerResources, operation: Operation) -> None:
        """Stop a node, and raise ``GateRefused`` unless its server has ended."""
        launches = self.session.launches
        launches.starting.pop(node.place.place, None)
        launches.failed.discard(node.place.place)
        launches.unstopped.discard(node.place.place)
        if units := resources.dependent_units:
            launches.stopped_units[node.place.place] = units
            self.session.dialogue.warn(f"{node.name}: systemd also stops {', '.join(units)}")
        if why_not_ended := await services.stop(node, resources):
            launches.unstopped.add(node.place.place)
            text = f"`{node.service_command('stop')}` does not stop it, and {why_not_ended}"
            advice = "If it was started by hand, end it and start its service. Otherwise use --service"
            raise GateRefused((node.name,), operation, GateRefusal(RefusalKind.UNKNOWN, text, advice=advice))

    async def _launch(
        self, node: NodeShell, resources: ServerResources, operation: Operation = Operation.START
    ) -> None:
        """Start or restart a node's service, and record the attempt. Raises ``NodeFailed`` with the last log lines.

        If a server runs outside of the service, only warn and do not start: two servers must never share a store.

        The start is recorded in ``launches`` as failed or as in progress, so that later waits notice if the process
        exits.

        ``key_starts`` can have a context manager for the node, which adds a signing key to the system account's JWT.
        The command then runs inside that context, because the server reads the JWT when it starts.
        """
        launches = self.session.launches
        directory = node.place.place
        # look for a process again, because the copy to a restore point can have taken hours
        if operation is Operation.START and await sign_of_life(node, resources):
            # a live server is outside of the service if stopping the service did not end it, or the unit has no process
            has_outlived_stop = directory in launches.unstopped
            if has_outlived_stop or has_no_process(await unit_state(node)):
                self.session.dialogue.warn(f"{node.name}: not started, because a server runs outside of its service")
                return
        launch = await Launch.before_start(node, resources)
        self.session.protection_state.note_start(node)
        adding_key = self.session.key_starts.pop(node.name, None)
        around_start = adding_key() if adding_key else nullcontext()
        async with around_start:
            try:
                await services.control(node, operation)
            except NodeFailed as error:
                launches.failed.add(directory)
                last_lines = await launches.quote(launch)
                raise NodeFailed(f"{error}{last_lines}") from None
            launches.failed.discard(directory)
            launches.starting[directory] = launch
        if units := launches.stopped_units.pop(directory, ()):
            try:
                await services.start_units(node, units)
            except NodeFailed as error:
                self.session.dialogue.warn(str(error))

    def leave_stopped(self, node: NodeShell) -> None:
        """Note that a node which this change has stopped must stay down, even after a failure of the plan."""
        self.session.launches.stopped.pop(node.place.place, None)

    async def retire(self, node: NodeShell) -> str:
        """Keep a node that is down from starting again. Return the result; empty if its service cannot be disabled."""
        # stop it although it is down: its service manager may still try to start it, or its process may hang
        self.leave_stopped(node)
        await self.stop([node], AcceptedRisks(down=True))
        return await services.disable(node)
