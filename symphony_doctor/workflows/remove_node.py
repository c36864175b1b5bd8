"""The removal of a node: its data first, then the service, the peer, the routes and the restarts of the others.

Every phase is planned again from the cluster, so a further call continues wherever one has ended.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import missing_credentials
from symphony_doctor.changes.dialogue import APPLY
from symphony_doctor.changes.removal_journal import RemovalJournal
from symphony_doctor.changes.restarter import Phase, Restarter
from symphony_doctor.changes.session import Change, ChangeSession, Declined, Outdated
from symphony_doctor.changes.system_access import lacks_system_account
from symphony_doctor.errors import NoEvidenceError, UsageError
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.model.action import Action, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, confirmation, doctor_command
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.operations.shell import NodeFailed, NodeShell
from symphony_doctor.polling import poll
from symphony_doctor.repairs.actions import config, meta
from symphony_doctor.repairs.step_io import StepIO
from symphony_doctor.reports.removal import Result, Status, balancer_advice, plan_text, restore_advice
from symphony_doctor.safety.gate import Consent, Gate, Ground
from symphony_doctor.safety.ledger import Record
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.removal import (
    Removal,
    Unready,
    deleted_consumers,
    dropped_routes,
    early_obstacle,
    find_node,
    former_nodes,
    is_known,
    plan_removal,
)
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    get_system_account,
    keys_lines,
    offer,
    propose_keys,
    ssh_option,
)
from symphony_doctor.workflows.remove_node_streams import StreamWork

_SETTLE_SECONDS: Final = 120.0
"""Seconds in which the cluster must follow a change."""

_MAX_PREPARE_ROUNDS: Final = 3
"""How often the streams are prepared: meanwhile, clients can create new ones on the node."""

_CURABLE: Final = frozenset({Ground.MEMORY, Ground.SINGLE_COPY, Ground.REPLICAS, Ground.UNKNOWN})
"""Objections of the gate that the plan or some waiting can remove."""


class NodeRemoval:
    """One call of `remove-node`."""

    _journal: RemovalJournal
    _change: Change

    def __init__(self, name: str, session: ChangeSession, consent: Consent) -> None:
        """Prepare the removal of the node ``name``. ``consent`` has the accepted costs of stops and restarts."""
        self._name = name
        self._session = session
        self._consent = consent
        self._options = session.options
        self._tell = session.dialogue.tell
        self._addresses: set[str] = set()
        """the node's route addresses, which still identify it after it has stopped"""
        self._advice: list[str] = []
        """the operator's tasks after the removal"""
        self._records: tuple[Record, ...] = ()
        """the state of each account's streams before the removal, for later comparisons"""
        self._is_peer_removed = False
        self._accepted_losses: frozenset[OnlyCopy] = frozenset()
        """the data that only this node has, as named in the confirmed plan"""
        self._accepts_doubts = False
        """the confirmed plan has warned that further data may be lost"""

    async def run(self) -> Result:
        """Plan, ask and remove. Raises ``UsageError`` for an unknown node, ``NoEvidenceError`` without access."""
        propose_keys(self._session)
        await self._survey()
        try:
            await self._finish_interrupted_restart()
            removal = await self._plan()
            if removal.is_done and not self._journal.is_continued:
                return Result(self._name, Status.REMOVED, removal, advice=tuple(self._advice))
            key_notes = keys_lines(self._session, _changed_accounts(removal))
            plan = plan_text(removal, controls=self._stoppable_shells(removal))
            self._tell("\n".join((plan, *key_notes)))
        except UsageError:
            raise
        except FAILURES as error:
            return Result(self._name, Status.REFUSED, problems=tuple(str(error).splitlines()))

        self._propose_pauses(removal)
        problems = (*self._lacking_consent(removal), *self._preflight(removal))
        if problems:
            return Result(self._name, Status.REFUSED, removal, problems)
        if self._options.dry_run:
            return Result(self._name, Status.PLANNED, removal, advice=tuple(self._advice))
        return await self._confirm_and_remove(removal)

    async def _confirm_and_remove(self, removal: Removal) -> Result:
        """Ask for confirmation, take the locks, and carry out the plan."""
        try:
            question = self._confirm_losses(removal)
            async with self._session.change(question) as change:
                self._change = change
                try:
                    problems = await self._carry_out()
                except FAILURES as error:
                    problems = tuple(str(error).splitlines())
                except asyncio.CancelledError:
                    self._tell("The same command continues the removal.")
                    raise
        except Declined:
            return Result(self._name, Status.REFUSED, removal, problems=("The plan was not confirmed.",))
        except (Outdated, RepairRefused) as error:
            return Result(self._name, Status.REFUSED, removal, problems=tuple(str(error).splitlines()))

        if problems:
            advice = tuple(self._advice) if self._is_peer_removed else ()
            return Result(self._name, Status.UNFINISHED, removal, problems=problems, advice=advice)
        compared = sum(len(record.streams) for record in self._records)
        return Result(self._name, Status.REMOVED, removal, advice=tuple(self._advice), compared=compared)

    async def _survey(self) -> None:
        """Observe the cluster, get the system account, and load the progress of an earlier call.

        The directories of nodes that were removed earlier are excluded from then on.
        """
        cluster = await self._session.observe()
        name = self._name
        if not any(node.is_up for node in cluster.nodes):
            raise NoEvidenceError(f"Could not connect to any node. Use {doctor_command('run')} to find out why")
        if lacks_system_account(cluster, self._session.access):
            await self._get_access()
            cluster = self._cluster
        self._journal = RemovalJournal(self._session.journal, name, identity=system_account(cluster) or "")
        if not is_known(cluster, name) and not self._journal.is_continued:
            node_names = join_names(node.name for node in cluster.nodes)
            raise UsageError(f"The cluster has no node {name}. Its nodes: {node_names}")

        leaving_node = find_node(cluster, name, self._journal.progress.addresses)
        removed_nodes = former_nodes(cluster)
        self._addresses = set(self._journal.progress.addresses)
        if leaving_node in removed_nodes:
            # the node has left already, but servers can still run with a route that their nats.config no longer has
            self._addresses.update(dropped_routes(cluster))
        self._advice = _cleanup_advice(cluster, leaving_node, name)
        await self._exclude_directories({node.directory for node in removed_nodes})

    async def _get_access(self) -> None:
        """Get the system account, unless the removal is known to be impossible. Raises ``NoEvidenceError``."""
        session = self._session
        name = self._name
        node = find_node(self._cluster, self._name)
        # with control of a node, the doctor could restart it for the key; avoid that if the removal must fail
        if session.shells:
            refusal = early_obstacle(self._cluster, name)
            if refusal:
                raise NoEvidenceError(refusal.reason)
        # unless the node is up, the plan for the system account's key must assume that it never returns
        if node is None:
            lost = [name]
        elif node.is_up:
            lost = []
        else:
            lost = [node.name]
        next_work = (
            f"Then give the data of {name} to the other nodes, remove {name}, and restart the others one at a time."
        )
        accounts = [stream.account for stream in self._cluster.streams]
        try:
            await get_system_account(session, next_work, accounts, lost=lost, wanted=ssh_option(session))
        except RepairRefused as error:
            raise NoEvidenceError(f"Cannot see all streams: {error}") from None

    async def _exclude_directories(self, places: set[str | None]) -> None:
        """Stop reading some node directories and observe again, unless no directory would remain."""
        request = self._session.request
        kept = tuple(directory for directory in request.directories if directory.place not in places)
        # the operator may work on the removed node, whose directory then is the only way to the others
        if kept and kept != request.directories:
            self._session.request = replace(request, directories=kept)
            await self._session.observe()

    async def _plan(self, until: Callable[[Removal], bool] = lambda _: True) -> Removal:
        """Plan the remaining steps from the last observation. Raises ``RepairRefused``.

        Observe and plan again while the cluster is unready, as in an election, or the plan does not satisfy ``until``.
        When the time is over, such a plan is returned anyway.
        """
        unready_reason = ""
        async for attempt in poll(_SETTLE_SECONDS, every=1):
            cluster = await self._session.observe() if attempt.count > 1 else self._cluster
            can_log_in = partial(self._session.access.can_log_in, cluster=cluster)
            plan = plan_removal(cluster, self._name, can_log_in, self._addresses)
            if isinstance(plan, Unready):
                if not unready_reason:
                    # cut off the sentence that suggests a command
                    without_command, _, _ = plan.reason.partition(". `")
                    self._tell(f"Waiting up to {_SETTLE_SECONDS:g} s: {without_command}")
                unready_reason = plan.reason
                continue
            if isinstance(plan, Refusal):
                raise RepairRefused(plan.reason)
            if not until(plan) and attempt.reserve_retry():
                continue
            self._addresses.update(plan.addresses)
            if self._journal.progress.is_emptied:
                # no data can be lost: the doctor stopped the node after it saw that the others have all of it
                return replace(plan, doubts=())
            return plan
        raise RepairRefused(unready_reason)

    async def _replan(self, until: Callable[[Removal], bool] = lambda _: True) -> Removal:
        """Observe the cluster and plan the remaining steps. Retry for a while ``until`` the plan meets a condition."""
        await self._session.observe()
        return await self._plan(until=until)

    @property
    def _cluster(self) -> Cluster:
        return self._session.cluster

    def _stoppable_shells(self, removal: Removal) -> dict[str, NodeShell]:
        """Return the shell of each node that the doctor can stop, by the node's name.

        The node to remove is omitted if it is a pod, because its StatefulSet would start it again.
        """
        shells = self._session.shells
        return {name: shell for name, shell in shells.items() if name != removal.node or shell.pod is None}

    def _stream_work(self, removal: Removal) -> StreamWork:
        return StreamWork(removal, self._cluster, self._session.keys)

    async def _finish_interrupted_restart(self) -> None:
        """Finish the restart of a remaining node, if the last call ended in the middle of it."""
        name = self._journal.progress.restarting
        node = self._cluster.node(name)
        if node is None or self._options.dry_run:
            return
        question = "" if node.is_up else f"The last call has stopped {name}. Start it?"
        with suppress(Declined):
            async with self._session.change(question) as change:
                await Restarter(change, self._consent).in_turn([name], begun=[name])
                self._journal.update(f"{name} is up again", restarting="")
        await self._session.observe()

    def _pausing_streams(self, removal: Removal) -> list[str]:
        """Return the streams that keep 1 or 2 replicas, and so pause; none if the doctor restarts no node."""
        shells = self._session.shells
        if not any(name in shells for name in removal.restarts):
            return []
        # only a stream that keeps 1 or 2 replicas has a reason in `why_few`
        return [stream.name for stream in removal.streams if stream.why_few]

    def _propose_pauses(self, removal: Removal) -> None:
        """In a terminal, plan as with ``--allow-pause`` if streams would pause, and require a new confirmation."""
        if not self._session.dialogue.can_ask or self._consent.pauses:
            return
        if self._pausing_streams(removal):
            self._consent = replace(self._consent, pauses=True)
            self._session.is_confirmed = False

    def _lacking_consent(self, removal: Removal) -> Iterator[str]:
        """Yield a sentence on accounts without credentials, and one on streams that would pause without consent.

        After these, yield the command with the missing options, if nothing else would prevent the removal.
        """
        cluster = self._cluster
        access = self._session.access
        inaccessible = [account for account in _changed_accounts(removal) if not access.can_log_in(account, cluster)]
        if inaccessible:
            total = f" ({plural(len(inaccessible), 'account')} in all)" if len(inaccessible) > 1 else ""
            yield f"Cannot change streams{total}: {missing_credentials(inaccessible[0], cluster)}"
        pausing = [] if self._consent.pauses else self._pausing_streams(removal)
        if pausing:
            yield f"These streams would pause while their node restarts: {first_few(pausing, 3)}."
        if not inaccessible and not pausing:
            return

        can_log_in_with_keys = partial(replace(access, makes_keys=True).can_log_in, cluster=cluster)
        keys_suffice = all(can_log_in_with_keys(account) for account in inaccessible)
        if keys_suffice and not any(self._preflight(removal)):
            plan_with_keys = plan_removal(cluster, self._name, can_log_in_with_keys, self._addresses)
            yield self._offer_for(plan_with_keys if isinstance(plan_with_keys, Removal) else removal)

    def _offer_for(self, removal: Removal) -> str:
        """Return the text that offers the typed command with all options that a plan needs."""
        options = ssh_option(self._session)
        if accounts_needing_keys(self._session, _changed_accounts(removal)):
            options.append("--temporary-keys")
        if self._pausing_streams(removal):
            options.append("--allow-pause")
        return offer(self._session, options)

    def _preflight(self, removal: Removal) -> Iterator[str]:
        """Yield the safety objections to the planned stops and restarts, except those that the plan can remove."""
        gate = Gate(self._cluster, is_preview=True)
        node = find_node(self._cluster, self._name)
        names_to_stop = list(removal.restarts)
        if node is not None and removal.is_up:
            names_to_stop.insert(0, node.name)
        # with a node down, the quorum is judged after the removal of its peer
        judged_later = _CURABLE if removal.is_up else {*_CURABLE, Ground.QUORUM}
        for name in names_to_stop:
            for objection in gate.objections((name,)):
                if objection.ground not in judged_later:
                    yield f"{name} cannot be stopped: {objection.sentence}"

    def _confirm_losses(self, removal: Removal) -> str:
        """If the plan may lose data, require the node's name, typed or as an option. Raises ``RepairRefused``.

        Return the yes/no question that must still be asked; empty if the typed name has confirmed the plan.
        """
        name = self._name
        self._accepted_losses = frozenset(removal.lost)
        self._accepts_doubts = bool(removal.doubts)
        may_lose_data = removal.lost or removal.doubts
        if not may_lose_data or name in self._options.confirmed:
            return APPLY
        if self._session.dialogue.agrees_to_loss(f"Remove {name} and lose this data", name):
            return ""
        raise RepairRefused(
            f"To keep this data, start {name} and run the command again.\n"
            f"If {name} is permanently lost, confirm the loss with {confirmation(name)}"
        )

    async def _carry_out(self) -> tuple[str, ...]:
        """Run the remaining phases of the removal. Return the steps that are left to the operator; none if complete.

        The phases: move the node's data, stop it, remove its peer, wait for replicas, edit routes, restart the others.
        """
        removal = await self._replan()
        # an earlier call's proof that the others have all data is void if the node runs again
        is_emptied = self._journal.progress.is_emptied and not removal.is_up
        self._journal.update("begun", addresses=removal.addresses, is_emptied=is_emptied)
        await self._record_streams(removal)
        if removal.is_up:
            removal = await self._evacuate(removal)
            if removal.node not in self._stoppable_shells(removal):
                return (
                    f"All data of {removal.node} is on other nodes now, but it cannot be stopped from here.",
                    (
                        f"Use {node_options('--ssh')}, or stop it and keep it from starting again. "
                        "In Kubernetes, scale the StatefulSet down."
                    ),
                )
            removal = await self._stop(removal)
        removal = await self._remove_peer(removal)
        self._tell("Wait until all streams have their replicas ...")
        await self._stream_work(removal).complete(self._records)
        # compare before the restarts, which can give the lead to a replica that lacks messages
        removal = await self._compare()
        manual_steps = await self._edit_routes(removal)
        manual_steps += await self._restart_others()
        if manual_steps:
            # drop the recorded state of the streams: it was compared, and the next call may come days later
            self._journal.update("steps are left to the operator", records="")
        else:
            self._journal.finish("removed")
        return tuple(manual_steps)

    async def _record_streams(self, removal: Removal) -> None:
        """Record the state of the streams for later comparisons, or load the records of an earlier call.

        Raises ``RepairRefused`` if consumers can be deleted, and that loss is not confirmed.
        """
        self._records = self._journal.records() if self._journal.progress.records else ()
        if self._records and not deleted_consumers(self._cluster, removal, self._records):
            return
        # old records lack newer consumers, so only fresh ones show whether these have a durable name
        present_records = await self._stream_work(removal).record()
        at_risk = deleted_consumers(self._cluster, removal, present_records)
        if at_risk and self._name not in self._options.confirmed:
            raise RepairRefused(
                f"These consumers have no durable name, so the removal can delete them: {first_few(at_risk, 3)}.\n"
                f"Upgrade to nats-server 2.15 first, or accept the loss with {confirmation(self._name)}"
            )
        if not self._records:
            self._records = present_records
            records_path = self._journal.keep(self._records)
            self._journal.update("streams recorded", records=records_path)

    async def _compare(self) -> Removal:
        """Compare all replicas with the state that was recorded before the removal, and return a fresh plan.

        On a difference, drop that record from the journal, and raise ``RepairFailed``.
        """
        self._tell("Compare all replicas ...")
        removal = await self._replan()
        differences = await self._stream_work(removal).compare(self._records)
        if differences:
            self._journal.update(f"{plural(len(differences), 'difference')}: {differences[0]}", records="")
            advice = (
                f"Check these streams with {doctor_command('run')} first: a further call compares with their new state."
            )
            raise RepairFailed("\n".join((*differences, advice)))
        return removal

    async def _evacuate(self, removal: Removal) -> Removal:
        """Scale or move streams, in a few rounds, until other nodes have all data of the node. Return the new plan."""
        for _ in range(_MAX_PREPARE_ROUNDS):
            if not removal.unprepared:
                break
            self._tell(f"Scale or move {plural(len(removal.unprepared), 'stream')} ...")
            self._journal.update(f"scale or move {first_few([stream.name for stream in removal.unprepared], 5)}")
            await self._stream_work(removal).prepare()
            removal = await self._compare()
        return removal

    async def _stop(self, removal: Removal) -> Removal:
        """Stop the node unless it has the only copy of some data. Return the plan after it is down."""
        name = removal.node

        def before_stop(*_: object) -> None:
            """Refuse the stop if only this node has some data. Otherwise, journal that the others have all of it."""
            if removal.is_peer:
                _require_no_loss(self._cluster, name)
            self._journal.update(f"stop {name}", is_emptied=True)

        restarter = Restarter(self._change, self._consent, note=before_stop)
        await restarter.control(self._session.shells[name], Operation.STOP)
        try:
            removal = await self._replan(lambda plan: not plan.is_up)
        except RepairRefused as error:
            advice = f"Start {name} again too: it is still a peer, and streams in memory can need it to elect a leader."
            raise RepairRefused(f"{error}\n{advice}") from None
        if removal.is_up:
            raise RepairFailed(f"{name} is still up. Specify the command that stops it with --service")
        return removal

    async def _remove_peer(self, removal: Removal) -> Removal:
        """Remove the stopped node from the meta group, and stop reading its directory. Return the new plan.

        First prepare the streams for new replicas, and disable the node's service. Raises ``RepairRefused`` if the
        removal may lose more data than the operator has confirmed.
        """
        name = removal.node
        node = find_node(self._cluster, self._name, self._addresses)
        if self._has_unaccepted_loss(removal):
            lost_data = first_few([copy.words for copy in removal.lost], 3) or "some data"
            self._journal.update(f"{name} must start again", is_emptied=False)
            raise RepairRefused(f"Only {name} may have {lost_data}. Start {name} again")
        if removal.is_peer:
            await self._stream_work(removal).protect()
        await self._retire(removal)
        if removal.is_peer:
            self._tell(f"{name}: remove the peer ...")
            self._journal.update(f"remove the peer {removal.peer}")
            system = system_account(self._cluster) or ""
            step = meta.removal_step(removal.server, removal.peer, system, len(removal.remaining) + 1)
            async with self._stream_work(removal).clients() as clients:
                client = await clients.system(step.access.publish if step.access else ())
                await self._retry_peer_removal(step, client)
        self._is_peer_removed = True
        self._advice += restore_advice(removal, str(self._session.request.backups or "DIR"))
        await self._exclude_directories({node.directory} if node is not None else set())
        return await self._replan(lambda plan: not plan.is_peer)

    def _has_unaccepted_loss(self, removal: Removal) -> bool:
        """Tell whether a plan may lose data beyond the losses that the operator has confirmed."""
        # `lost` is known to exist only on the node; `doubts` are reasons why more data may
        if removal.doubts and not self._accepts_doubts:
            return True
        return not self._accepted_losses.issuperset(removal.lost)

    async def _retry_peer_removal(self, step: Step, client: JetStream) -> None:
        """Apply the step until it works: the meta leader notices the stop only after some seconds."""
        async for attempt in poll(_SETTLE_SECONDS):
            try:
                outcome = await self._apply(meta.remove_peer, step, client)
            except FAILURES:
                # the request may have worked, and only its response got lost
                removal = await self._replan()
                if not removal.is_peer:
                    return
                if not attempt.reserve_retry():
                    raise
            else:
                self._tell(outcome)
                return

    async def _retire(self, removal: Removal) -> None:
        """Disable the node's service, or else advise the operator to keep it from starting again."""
        name = removal.node
        shell = self._stoppable_shells(removal).get(removal.node)
        try:
            outcome = await self._change.retire(shell) if shell is not None else ""
        except NodeFailed as error:
            outcome = ""
            self._tell(str(error))
        if outcome:
            self._tell(f"{name}: {outcome}")
        else:
            self._advice.insert(0, f"Make sure that nothing starts {name} again: it would delete its streams.")

    async def _apply(self, action: Action, step: Step, client: JetStream | None = None) -> str:
        """Apply one step of an action of `fix`, with its entries in the journal. Return the text of its outcome."""
        record = self._journal.step(step)
        outcome = await action.apply(step, StepIO(client, self._change, self._session.access, record))
        record.write(journals.DONE, outcome)
        return outcome

    async def _edit_routes(self, removal: Removal) -> list[str]:
        """Remove the routes to the node. Return a sentence for each file that the operator must edit."""
        addresses = join_names(removal.addresses)
        manual_steps = [f"On {name}, remove {addresses} from cluster.routes in nats.config." for name in removal.unread]
        for name, address in removal.routes:
            edit = {"file": "nats.config", "key": "cluster.routes", "operation": "remove", "value": address}
            steps = config.set_key.plan({**edit, "nodes": name}, self._cluster)
            try:
                if isinstance(steps, Refusal):
                    raise RepairRefused(steps.reason)
                if not self._session.access.has_files(name):
                    raise RepairRefused("its files cannot be reached")
                for step in steps:
                    await self._apply(config.set_key, step)
                self._tell(f"{name}: removed the route {address} from nats.config")
            except FAILURES as error:
                manual_steps.append(f"On {name}, remove {address} from cluster.routes in nats.config by hand: {error}")
        return manual_steps

    async def _restart_others(self) -> list[str]:
        """Restart the nodes that still run with a route to the removed one. Return instructions for the skipped ones.

        A node is skipped if its restart would lose data in memory, if it cannot be controlled from here, or if its
        nats.config may still have the route.
        """
        removal = await self._replan()
        unedited = set(removal.unread) | {name for name, _address in removal.routes}
        loss_message_by_node = _restarts_with_loss(self._cluster, removal)
        lossless = [name for name in removal.restarts if name not in loss_message_by_node]
        restartable = [name for name in lossless if name in self._session.shells and name not in unedited]
        if restartable:
            await self._session.diagnose()
            await Restarter(self._change, self._consent, note=self._note_restart).in_turn(restartable)
            await self._compare()

        manual_steps = list(loss_message_by_node.values())
        skipped = [name for name in lossless if name not in restartable]
        if skipped:
            manual_steps.append(f"Restart {join_names(skipped)}, one at a time, after the route is out of nats.config.")
        shells = self._session.shells
        if any(name not in shells for name in skipped):
            manual_steps.append(
                f"The doctor does this if you use {node_options('--ssh')}, or run the command on each of these hosts."
            )
        return manual_steps

    def _note_restart(self, name: str, phase: Phase) -> None:
        """Write the phase of a restart to the journal, so that a later call can finish it."""
        self._journal.update(f"restart of {name}: {phase}", restarting="" if phase is Phase.DONE else name)


def _changed_accounts(removal: Removal) -> list[str]:
    """Return the accounts whose streams a plan changes, each once."""
    return list(dict.fromkeys(stream.account for stream in removal.streams if stream.changes))


def _cleanup_advice(cluster: Cluster, node: Node | None, name: str) -> list[str]:
    """Return the operator's tasks after the removal of the node ``name``."""
    files = f"Its files stay in {node.directory}" if node is not None and node.directory else "Its files stay"
    return [
        *balancer_advice(cluster, node, name),
        f"Remove {name} from the inventory and from monitoring.",
        f"{files}. They contain the seeds of the cluster: protect or erase them. Never start {name} with them.",
    ]


def _require_no_loss(cluster: Cluster, name: str) -> None:
    """Raise ``RepairRefused`` if a node has, or may have, the only copy of some data."""
    losses = lost_with(cluster, Operation.REMOVE, (name,))
    if not losses:
        return
    loss = losses[0]
    reason = f"only it has {loss.words}" if isinstance(loss, OnlyCopy) else f"unknown: {loss.missing.why}"
    raise RepairRefused(f"{name} was not stopped: {reason}")


def _restarts_with_loss(cluster: Cluster, removal: Removal) -> dict[str, str]:
    """Return a message for each node whose planned restart would lose data in memory, by the node's name."""
    gate = Gate(cluster, is_preview=True)
    messages = {}
    for name in removal.restarts:
        for objection in gate.objections((name,)):
            if objection.ground is Ground.MEMORY:
                messages[name] = (
                    f"{name} was not restarted: {objection.sentence}. To accept that, use {doctor_command('restart')}."
                )
    return messages
