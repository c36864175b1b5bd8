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
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.removal_journal import RemovalJournal
from symphony_doctor.changes.restarter import Phase, Restarter
from symphony_doctor.changes.session import Change, ChangeSession, Declined, Outdated
from symphony_doctor.changes.system_access import lacks_system_account
from symphony_doctor.errors import NoEvidenceError, UsageError
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.model.action import Action, Refusal, RepairFailed, RepairRefused, Step
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, confirmation, doctor_command
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.words import first_few, join_names, plural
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
    get_system_account,
    keys_lines,
    needing_keys,
    offer,
    propose_keys,
    ssh_option,
)
from symphony_doctor.workflows.remove_node_streams import StreamWork

_SETTLES: Final = 120.0
"""Seconds in which the cluster must follow a change."""

_ROUNDS: Final = 3
"""How often the streams are prepared: meanwhile, clients can create new ones on the node."""

_CURABLE: Final = frozenset({Ground.MEMORY, Ground.SINGLE_COPY, Ground.REPLICAS, Ground.UNKNOWN})
"""Objections of the gate that the plan or some waiting can remove."""


class NodeRemoval:
    """One call of `remove-node`."""

    _book: RemovalJournal
    _change: Change

    def __init__(self, name: str, session: ChangeSession, consent: Consent) -> None:
        self._name = name
        self._session = session
        self._consent = consent
        self._options = session.options
        self._tell = session.dialogue.tell
        self._addresses: set[str] = set()
        self._advice: list[str] = []
        self._records: tuple[Record, ...] = ()
        self._is_out = False
        self._accepted: frozenset[OnlyCopy] | None = None

    async def run(self) -> Result:
        """Plan, ask and remove. Raises ``UsageError`` for an unknown node, ``NoEvidenceError`` without access."""
        propose_keys(self._session)
        await self._survey()
        try:
            await self._start_interrupted()
            removal = await self._plan()
            if removal.is_done and not self._book.is_continued:
                return Result(self._name, Status.REMOVED, removal, advice=tuple(self._advice))
            keys = keys_lines(self._session, (each.account for each in removal.streams if each.changes))
            self._tell("\n".join((plan_text(removal, controls=self._controls(removal)), *keys)))
        except FAILURES as error:
            if isinstance(error, UsageError):
                raise
            return Result(self._name, Status.REFUSED, problems=tuple(str(error).splitlines()))
        self._propose_pauses(removal)
        if problems := (*self._lacking_consent(removal), *self._preflight(removal)):
            return Result(self._name, Status.REFUSED, removal, problems)
        if self._options.dry_run:
            return Result(self._name, Status.PLANNED, removal, advice=tuple(self._advice))
        try:
            async with self._session.change(self._question(removal)) as self._change:
                try:
                    problems = await self._carry_out()
                except FAILURES as error:
                    problems = tuple(str(error).splitlines())
                except asyncio.CancelledError:
                    self._tell("The same command continues the removal.")
                    raise
        except (Declined, Outdated, RepairRefused) as error:
            why = "The plan was not confirmed." if isinstance(error, Declined) else str(error)
            return Result(self._name, Status.REFUSED, removal, tuple(why.splitlines()))
        if problems:
            return Result(self._name, Status.UNFINISHED, removal, problems, tuple(self._advice) if self._is_out else ())
        compared = sum(len(each.streams) for each in self._records)
        return Result(self._name, Status.REMOVED, removal, advice=tuple(self._advice), compared=compared)

    async def _survey(self) -> None:
        """Observe the cluster, and leave out the directories of nodes that were removed earlier."""
        cluster = await self._session.observe()
        name = self._name
        if not any(each.is_up for each in cluster.nodes):
            raise NoEvidenceError(f"Could not connect to any node. Use {doctor_command('run')} to find out why")
        if lacks_system_account(cluster, self._session.access):
            await self._get_access()
            cluster = self._cluster
        self._book = RemovalJournal(self._session.journal, name, system_account(cluster) or "")
        if not (is_known(cluster, name) or self._book.is_continued):
            raise UsageError(f"The cluster has no node {name}. Its nodes: {join_names(n.name for n in cluster.nodes)}")
        node = find_node(cluster, name, self._book.progress.addresses)
        former = former_nodes(cluster)
        self._addresses = {*self._book.progress.addresses, *(dropped_routes(cluster) if node in former else ())}
        files = f"Its files stay in {node.directory}" if node is not None and node.directory else "Its files stay"
        self._advice = [
            *balancer_advice(cluster, node, name),
            f"Remove {name} from the inventory and from monitoring.",
            f"{files}. They contain the seeds of the cluster: protect or erase them. Never start {name} with them.",
        ]
        await self._leave_out({each.directory for each in former})

    async def _get_access(self) -> None:
        session = self._session
        name = self._name
        node = find_node(self._cluster, self._name)
        if session.shells and (refusal := early_obstacle(self._cluster, name)):
            raise NoEvidenceError(refusal.reason)
        lost = [name] if node is None else [] if node.is_up else [node.name]
        then = f"Then give the data of {name} to the other nodes, remove {name}, and restart the others one at a time."
        accounts = [each.account for each in self._cluster.streams]
        try:
            await get_system_account(session, then, accounts, lost=lost, wanted=ssh_option(session))
        except RepairRefused as error:
            raise NoEvidenceError(f"Cannot see all streams: {error}") from None

    async def _leave_out(self, places: set[str | None]) -> None:
        request = self._session.request
        kept = tuple(each for each in request.directories if each.place not in places)
        # the operator may work on the removed node, whose directory then is the only way to the others
        if kept and kept != request.directories:
            self._session.request = replace(request, directories=kept)
            await self._session.observe()

    async def _plan(self, until: Callable[[Removal], bool] = lambda _: True) -> Removal:
        """Plan from the last observation, and from new ones during an election or ``until`` a change shows.

        Raises ``RepairRefused``.
        """
        reason = ""
        async for attempt in poll(_SETTLES, 1):
            cluster = await self._session.observe() if attempt.count > 1 else self._cluster
            found = plan_removal(
                cluster, self._name, partial(self._session.access.can, cluster=cluster), self._addresses
            )
            if isinstance(found, Removal) and (until(found) or not attempt.reserve_retry()):
                self._addresses.update(found.addresses)
                return replace(found, doubts=()) if self._book.progress.is_emptied else found
            if isinstance(found, Refusal):
                if not isinstance(found, Unready):
                    raise RepairRefused(found.reason)
                if not reason:
                    self._tell(f"Waiting up to {_SETTLES:g} s: {found.reason.partition('. `')[0]}")
                reason = found.reason
        raise RepairRefused(reason)

    async def _replan(self, until: Callable[[Removal], bool] = lambda _: True) -> Removal:
        await self._session.observe()
        return await self._plan(until=until)

    @property
    def _cluster(self) -> Cluster:
        return self._session.cluster

    def _controls(self, removal: Removal) -> dict[str, NodeShell]:
        """Return the nodes that the doctor can stop. A StatefulSet would start the pod of the removed one again."""
        return {name: each for name, each in self._session.shells.items() if name != removal.node or each.pod is None}

    def _work(self, removal: Removal) -> StreamWork:
        return StreamWork(removal, self._cluster, self._session.keys)

    async def _start_interrupted(self) -> None:
        """Finish the restart of a remaining node, if the last call ended in the middle of it."""
        name = self._book.progress.restarting
        node = self._cluster.node(name)
        if node is None or self._options.dry_run:
            return
        with suppress(Declined):
            async with self._session.change(
                "" if node.is_up else f"The last call has stopped {name}. Start it?"
            ) as change:
                await Restarter(change, self._consent).in_turn([name], begun=[name])
                self._book.update(f"{name} is up again", restarting="")
        await self._session.observe()

    def _paused(self, removal: Removal) -> list[str]:
        restarts = not self._session.shells.keys().isdisjoint(removal.restarts)
        return [each.name for each in removal.streams if each.why_few and restarts]

    def _propose_pauses(self, removal: Removal) -> None:
        if self._session.dialogue.can_ask and not self._consent.pauses and self._paused(removal):
            self._consent = replace(self._consent, pauses=True)
            self._session.is_confirmed = False

    def _lacking_consent(self, removal: Removal) -> Iterator[str]:
        """Yield what the options do not allow, and the command that would."""
        session = self._session
        cluster = self._cluster
        access = self._session.access
        accounts = dict.fromkeys(each.account for each in removal.streams if each.changes)
        if lacking := [each for each in accounts if not access.can(each, cluster)]:
            more = f" ({plural(len(lacking), 'account')} in all)" if len(lacking) > 1 else ""
            yield f"Cannot change streams{more}: {missing_credentials(lacking[0], cluster)}"
        if few := [] if self._consent.pauses else self._paused(removal):
            yield f"These streams would pause while their node restarts: {first_few(few, 3)}."
        can = partial(replace(access, makes_keys=True).can, cluster=cluster)
        if (lacking or few) and all(map(can, lacking)) and not any(self._preflight(removal)):
            best = plan_removal(cluster, self._name, can, self._addresses)
            best = best if isinstance(best, Removal) else removal
            options = ["--temporary-keys"] * bool(needing_keys(session, (s.account for s in best.streams if s.changes)))
            yield offer(session, (*ssh_option(session), *options, *["--allow-pause"] * bool(self._paused(best))))

    def _preflight(self, removal: Removal) -> Iterator[str]:
        """Yield what would keep the plan from being completed."""
        gate = Gate(self._cluster, is_preview=True)
        node = find_node(self._cluster, self._name)
        stopped = [*([node.name] if node is not None and removal.is_up else []), *removal.restarts]
        for name in stopped:
            # with a node down, the quorum is judged after the removal of its peer
            later = _CURABLE if removal.is_up else {*_CURABLE, Ground.QUORUM}
            yield from (
                f"{name} cannot be stopped: {e.sentence}" for e in gate.objections((name,)) if e.ground not in later
            )

    def _question(self, removal: Removal) -> str:
        """Ask by name for a loss, and return the question that is left. Raises ``RepairRefused``."""
        name = self._name
        if removal.lost or removal.doubts:
            self._accepted = frozenset(removal.lost)
        if self._accepted is None or name in self._options.confirmed:
            return APPLY
        if self._session.dialogue.agrees_to_loss(f"Remove {name} and lose this data", name):
            return ""
        raise RepairRefused(
            f"To keep this data, start {name} and run the command again.\n"
            f"If {name} is permanently lost, confirm the loss with {confirmation(name)}"
        )

    async def _carry_out(self) -> tuple[str, ...]:
        """Run the phases that are left. Return what the operator must do before the removal is complete."""
        removal = await self._replan()
        # a node that has run again can have new data
        is_emptied = self._book.progress.is_emptied and not removal.is_up
        self._book.update("begun", addresses=removal.addresses, is_emptied=is_emptied)
        await self._record(removal)
        if removal.is_up:
            removal = await self._empty(removal)
            if removal.node not in self._controls(removal):
                return (
                    f"All data of {removal.node} is on other nodes now, but it cannot be stopped from here.",
                    "Use --ssh, or stop it and keep it from starting again. In Kubernetes, scale the StatefulSet down.",
                )
            removal = await self._stop(removal)
        removal = await self._remove_peer(removal)
        self._tell("Wait until all streams have their replicas ...")
        await self._work(removal).complete(self._records)
        # a restart can give the lead to a replica that lacks messages
        removal = await self._compare()
        left = [*await self._edit_routes(removal)]
        left += await self._restart_others()
        if left:
            # the operator may take days, and the streams were compared
            self._book.update("steps are left to the operator", records="")
        else:
            self._book.finish("removed")
        return tuple(left)

    async def _record(self, removal: Removal) -> None:
        """Take the records of the ledger, unless an earlier call has taken them."""
        self._records = self._book.records() if self._book.progress.records else ()
        if not self._records:
            self._records = await self._work(removal).record()
            exposed = deleted_consumers(self._cluster, removal, self._records)
            if exposed and self._name not in self._options.confirmed:
                raise RepairRefused(
                    f"These consumers have no durable name, so the removal can delete them: {first_few(exposed, 3)}.\n"
                    f"Upgrade to nats-server 2.15 first, or accept the loss with {confirmation(self._name)}"
                )
            self._book.update("streams recorded", records=self._book.keep(self._records))

    async def _compare(self) -> Removal:
        """Compare all replicas with the records, and return the new plan. Raises ``RepairFailed`` on a difference."""
        self._tell("Compare all replicas ...")
        removal = await self._replan()
        if differences := await self._work(removal).compare(self._records):
            self._book.update(f"{plural(len(differences), 'difference')}: {differences[0]}", records="")
            advice = (
                f"Check these streams with {doctor_command('run')} first: a further call compares with their new state."
            )
            raise RepairFailed("\n".join((*differences, advice)))
        return removal

    async def _empty(self, removal: Removal) -> Removal:
        """Change streams until the node has no only copy."""
        for _ in range(_ROUNDS):
            if not removal.unprepared:
                break
            self._tell(f"Scale or move {plural(len(removal.unprepared), 'stream')} ...")
            self._book.update(f"scale or move {first_few([each.name for each in removal.unprepared], 5)}")
            await self._work(removal).prepare()
            removal = await self._compare()
        return removal

    async def _stop(self, removal: Removal) -> Removal:
        name = removal.node

        def before_stop(*_: object) -> None:
            for each in lost_with(self._cluster, Operation.REMOVE, (name,)) if removal.is_peer else ():
                why = f"only it has {each.words}" if isinstance(each, OnlyCopy) else f"unknown: {each.missing.why}"
                raise RepairRefused(f"{name} was not stopped: {why}")
            self._book.update(f"stop {name}", is_emptied=True)

        await Restarter(self._change, self._consent, note=before_stop).control(
            self._session.shells[name], Operation.STOP
        )
        try:
            removal = await self._replan(lambda found: not found.is_up)
        except RepairRefused as error:
            advice = f"Start {name} again too: it is still a peer, and streams in memory can need it to elect a leader."
            raise RepairRefused(f"{error}\n{advice}") from None
        if removal.is_up:
            raise RepairFailed(f"{name} is still up. Specify the command that stops it with --service")
        return removal

    async def _remove_peer(self, removal: Removal) -> Removal:
        """Remove the peer of the node, which is down, and leave its directory out from then on."""
        name = removal.node
        node = find_node(self._cluster, self._name, self._addresses)
        if (removal.doubts and self._accepted is None) or not {*removal.lost} <= (self._accepted or set()):
            what = first_few([each.words for each in removal.lost], 3) or "some data"
            self._book.update(f"{name} must start again", is_emptied=False)
            raise RepairRefused(f"Only {name} may have {what}. Start {name} again")
        if removal.is_peer:
            await self._work(removal).protect()
        await self._retire(removal)
        if removal.is_peer:
            self._tell(f"{name}: remove the peer ...")
            self._book.update(f"remove the peer {removal.peer}")
            system = system_account(self._cluster) or ""
            step = meta.removal_step(removal.server, removal.peer, system, len(removal.remaining) + 1)
            async with self._work(removal).clients() as clients:
                client = await clients.system(step.access.publish if step.access else ())
                await self._until_removed(step, client)
        self._is_out = True
        self._advice += restore_advice(removal, str(self._session.request.backups or "DIR"))
        await self._leave_out({node.directory} if node is not None else set())
        return await self._replan(lambda found: not found.is_peer)

    async def _until_removed(self, step: Step, client: JetStream) -> None:
        """Apply the step until it works: the meta leader notices the stop only after some seconds."""
        async for attempt in poll(_SETTLES):
            try:
                await self._apply(meta.remove_peer, step, client)
            except FAILURES:
                # the response can get lost
                if not (await self._replan()).is_peer:
                    return
                if not attempt.reserve_retry():
                    raise
            else:
                return

    async def _retire(self, removal: Removal) -> None:
        """Keep the node from starting again, or tell the operator to do so."""
        name = removal.node
        shell = self._controls(removal).get(removal.node)
        try:
            done = await self._change.retire(shell) if shell is not None else ""
        except NodeFailed as error:
            done = ""
            self._tell(str(error))
        if done:
            self._tell(f"{name}: {done}")
        else:
            self._advice.insert(0, f"Make sure that nothing starts {name} again: it would delete its streams.")

    async def _apply(self, action: Action, step: Step, client: JetStream | None = None) -> str:
        """Apply one step of an action of `fix`, with its entries in the journal."""
        record = self._book.step(step)
        words = await action.apply(step, StepIO(client, self._change, self._session.access, record))
        record.write(journals.DONE, words)
        return words

    async def _edit_routes(self, removal: Removal) -> list[str]:
        """Remove the routes to the node. Return a sentence for each file that the operator must edit."""
        addresses = join_names(removal.addresses)
        left = [f"On {each}, remove {addresses} from cluster.routes in nats.config." for each in removal.unread]
        for name, address in removal.routes:
            change = {"file": "nats.config", "key": "cluster.routes", "operation": "remove", "value": address}
            steps = config.set_key.plan({**change, "nodes": name}, self._cluster)
            try:
                if isinstance(steps, Refusal) or not self._session.access.has_files(name):
                    raise RepairRefused(steps.reason if isinstance(steps, Refusal) else "its files cannot be reached")
                for step in steps:
                    await self._apply(config.set_key, step)
                self._tell(f"{name}: removed the route {address} from nats.config")
            except FAILURES as error:
                left.append(f"On {name}, remove {address} from cluster.routes in nats.config by hand: {error}")
        return left

    async def _restart_others(self) -> list[str]:
        """Restart the nodes that still run with the route. Return a sentence for those that cannot be."""
        removal = await self._replan()
        unedited = {*removal.unread, *(name for name, _ in removal.routes)}
        gate = Gate(self._cluster, is_preview=True)
        losing = {
            name: f"{name} was not restarted: {each.sentence}. To accept that, use {doctor_command('restart')}."
            for name in removal.restarts
            for each in gate.objections((name,))
            if each.ground is Ground.MEMORY
        }
        names = [each for each in removal.restarts if each in self._session.shells and each not in {*unedited, *losing}]
        if names:

            def note(name: str, phase: Phase) -> None:
                self._book.update(f"restart of {name}: {phase}", restarting="" if phase is Phase.DONE else name)

            await self._session.diagnose()
            await Restarter(self._change, self._consent, note=note).in_turn(names)
            await self._compare()
        left = [*losing.values()]
        if others := [each for each in removal.restarts if each not in {*names, *losing}]:
            left.append(f"Restart {join_names(others)}, one at a time, after the route is out of nats.config.")
        if not self._session.shells.keys() >= {*others}:
            left.append("The doctor does this if you use --ssh, or run the command on each of these hosts.")
        return left
