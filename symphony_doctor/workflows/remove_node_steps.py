"""The steps of `remove-node`: the node's data first, then its service, its peer, its routes, and the restarts.

Each step takes its work from a new plan, so a further call continues wherever one has ended.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from itertools import count
from typing import Final

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.nodes.shell import NodeFailed
from symphony_doctor.changes.repairs.actions import config, meta
from symphony_doctor.changes.repairs.step_io import StepIO
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.restarter import Restarter, in_order
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.node_steps import RestartNode
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner
from symphony_doctor.changes.session.runner.step import ChangeStep, ChecklistLine, RollbackLine
from symphony_doctor.changes.session.session import ChangeSession, ConfirmedChange
from symphony_doctor.common.polling import poll
from symphony_doctor.model.action import Action, ActionStep, Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import Operation, confirmation, doctor_command, doctor_line
from symphony_doctor.model.container_files import SAME_IN_CHART, object_with_config
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.plan import StepVerdict
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.output.reports.removal import completion_lines, preparation_lines, restore_advice
from symphony_doctor.safety.gate import AcceptedRisks, Gate, RefusalKind
from symphony_doctor.safety.only_copies import OnlyCopy, lost_with
from symphony_doctor.safety.removal import RemovalPlan, deleted_consumers, find_node
from symphony_doctor.safety.scaled_down import scale_line
from symphony_doctor.workflows.remove_node_state import SETTLE_SECONDS, RemovalState

_MAX_PREPARE_ROUNDS: Final = 4
"""How often the streams are prepared: a move can take two rounds, and clients can create new streams on the node."""


def removal_steps(state: RemovalState, accepted_risks: AcceptedRisks) -> list[ChangeStep]:
    """Return the steps for the newest plan: move the node's data, stop it, remove its peer, and remove its routes.

    The list ends early where the operator must change a Kubernetes object; a further call does the rest.
    ``accepted_risks`` has the accepted risks of stops and restarts.
    """
    removal = state.removal
    steps: list[ChangeStep] = [RecordStreams(state)]
    is_pod_ending = state.stateful_set is not None and not state.is_pod_wanted
    if removal.is_up and not is_pod_ending:
        steps.append(MoveData(state))
    if removal.is_up or state.is_pod_wanted:
        steps.append(StopLeavingNode(state, accepted_risks))
    if state.is_pod_wanted:
        return steps  # the chart owns spec.replicas, so the operator scales down, and a further call does the rest
    return [*steps, RemovePeer(state), CompleteReplicas(state), *_route_steps(state, accepted_risks)]


def _route_steps(state: RemovalState, accepted_risks: AcceptedRisks) -> list[ChangeStep]:
    """Return the steps that remove the routes to a removed node from the files, and restart the nodes that have them.

    If the routes are in a Kubernetes object, there are no restarts. The chart owns that object, so the operator must
    change it first, and a further call does the rest. ``accepted_risks`` has the accepted risks of the restarts.
    """
    removal = state.removal
    steps: list[ChangeStep] = []
    # ``routes`` are still in a nats.config; ``unread`` are the nodes that use such a route and whose file was not read
    if removal.routes or removal.unread:
        steps.append(RemoveRoutes(state))
    if removal.routes and _object_with_routes(state.session.cluster):
        return steps
    # these nodes still run with the route. After their restarts, all replicas are compared with their earlier state
    if removal.restarts:
        steps += [DropRoute(name, state, accepted_risks) for name in in_order(state.session.cluster, removal.restarts)]
        steps.append(CompareReplicas(state))
    return steps


async def remove_for_fix(change: ConfirmedChange, name: str) -> str:
    """Remove the pods that a scaling down has dropped, as a confirmed step of `fix`. Return a sentence on the result.

    ``name`` is one of them. No loss of data is accepted. The next diagnosis reports the routes that are left.
    """
    session = change.session
    state = RemovalState(name, session)
    removal = await state.replan()
    _require_pod_removable(state, removal, name)
    steps = (RecordStreams(state), RemovePeer(state), CompleteReplicas(state))
    runner = Runner(session, Checklist(session.dialogue, is_shown=False), state.record)
    # write the steps to the journal, so that `remove-node` can continue them after a failure
    state.record.plan(steps)
    try:
        await runner.run(change, steps)
    except PlanFailed as failure:
        raise RepairFailed(f"{failure}\nTo continue, run {doctor_command('remove-node', name)}") from None
    state.record.finish()
    compared = sum(len(record.streams) for record in state.stream_records)
    outcome = f"{plural(compared, 'stream')} compared: no difference"
    return f"{outcome}. The routes to {removal.names} must still be removed" if removal.routes else outcome


def _require_pod_removable(state: RemovalState, removal: RemovalPlan, name: str) -> None:
    """Raise ``RepairRefused`` if a dropped pod runs again or is about to, or if its removal could lose data."""
    if removal.is_up or state.is_pod_wanted:
        raise RepairRefused(f"{name} has started since the plan")
    if state.has_unaccepted_loss:
        risks = [copy.words for copy in removal.lost] or removal.doubts
        raise RepairRefused(f"the removal could lose data: {first_few(risks, 3)}. Scale back first")


def _object_with_routes(cluster: Cluster) -> str:
    """Return the Secret or the ConfigMap that has the nats.config of the nodes; empty if each has its own file."""
    for node in cluster.nodes:
        if config_object := object_with_config(node):
            return config_object
    return ""


class _RemovalStep(ChangeStep):
    def __init__(self, state: RemovalState, title: str) -> None:
        self.title = title
        self.where = state.where
        self._state = state
        self._plan_id = secrets.token_hex(3)
        self._numbers = count(1)

    async def _compare(self) -> None:
        """Plan again, and compare all replicas with their recorded state. Raises ``RepairFailed`` if they differ.

        The record stays, so a further call finds a loss again.
        """
        state = self._state
        await state.replan()
        differences = tuple(await state.streams.compare(state.stream_records))
        if differences:
            state.note(f"{plural(len(differences), 'difference')}: {differences[0]}", differences=differences)
            advice = (
                f"Check these streams with {doctor_command('run')}. "
                f"If they must stay as they are, accept that with {confirmation(self.where)}"
            )
            raise RepairFailed("\n".join((*differences, advice)))
        if state.facts.differences:
            state.note("no difference", differences=())

    async def _apply_action(
        self, change: ConfirmedChange, action: Action, step: ActionStep, client: JetStreamClient | None = None
    ) -> str:
        """Apply one step of an action of `fix`, with its entries in the journal. Return the text of its outcome."""
        record = change.session.journal.step_of_action(f"{self._plan_id}-{next(self._numbers)}", step)
        outcome = await action.apply(step, StepIO(client, change, change.session.access, record))
        record.write(journals.DONE, outcome)
        return outcome


class RecordStreams(_RemovalStep):
    """The record of all streams, for later comparisons. The first one counts for all calls."""

    action = "removal.record-streams"

    def __init__(self, state: RemovalState) -> None:
        super().__init__(state, "Record the state of the streams")

    async def apply(self, change: ConfirmedChange) -> None:
        """Record the state of the streams, unless an earlier call has done so.

        Raises ``RepairRefused`` if the node has started since the plan, or if the removal can delete consumers
        without a durable name and the user has not confirmed that.
        """
        state = self._state
        session = change.session
        was_up = state.removal.is_up
        removal = await state.replan()
        if removal.is_up and not was_up:
            raise RepairRefused(f"{removal.node} has started since the plan")
        # ``is_emptied``: an earlier call has stopped the node after it verified that the others have all data. If the
        # node runs again, that no longer holds
        is_emptied = state.facts.is_emptied and not removal.is_up
        state.note("begun", addresses=removal.addresses, is_emptied=is_emptied)
        await self._load_first_records()
        if state.stream_records and not deleted_consumers(session.cluster, removal, state.stream_records):
            return  # the earlier records serve, and show no consumer at risk
        # old records lack newer consumers, so only fresh ones show whether these have a durable name
        present_records = await state.streams.record()
        self._require_confirmed_deletion(deleted_consumers(session.cluster, removal, present_records), session)
        # keep the records of an earlier call: later comparisons need the state from before the removal began
        if not state.stream_records:
            state.store_stream_records(present_records)

    async def _load_first_records(self) -> None:
        """Load the records of an earlier call. The node's name gives them up if they are unreadable or still differ.

        Raises ``RepairRefused`` for unreadable ones otherwise. A difference fails the next comparison again.
        """
        state = self._state
        first_records = state.load_stream_records()
        state.stream_records = first_records or ()
        is_accepted = self.where in state.session.options.confirmed
        if state.facts.records and first_records is None:
            problem = f"Cannot read the first record of the streams, {state.facts.records}"
            if not is_accepted:
                raise RepairRefused(f"{problem}. To continue without it, use {confirmation(self.where)}")
            state.accepted_differences = (problem,)
        elif state.facts.differences and is_accepted:
            state.accepted_differences = tuple(await state.streams.compare(state.stream_records))
        if state.accepted_differences:
            state.stream_records = ()
            state.advice += [f"Check what you have accepted: {text}." for text in state.accepted_differences]

    def _require_confirmed_deletion(self, consumers: Sequence[str], session: ChangeSession) -> None:
        """Raise ``RepairRefused`` if the removal can delete some ``consumers``, and the user has not accepted that."""
        if consumers and self.where not in session.options.confirmed:
            raise RepairRefused(
                f"These consumers have no durable name, so the removal can delete them: {first_few(consumers, 3)}.\n"
                f"Upgrade to nats-server 2.15 first, or accept the loss with {confirmation(self.where)}"
            )


class MoveData(_RemovalStep):
    """The scaling or moving of streams, until other nodes have all data of the node. The new replicas stay."""

    action = "removal.move-data"

    def __init__(self, state: RemovalState) -> None:
        super().__init__(state, f"Give the other nodes all data that only {state.removal.node} has")
        self.details = tuple(preparation_lines(state.removal))

    async def is_done(self, change: ConfirmedChange) -> bool:  # noqa: ARG002 - the plan is new
        """Tell whether no stream needs the node any more."""
        return not (self._state.removal.is_up and self._state.removal.unprepared)

    async def apply(self, change: ConfirmedChange) -> None:
        """Prepare the streams in a few rounds."""
        for _ in range(_MAX_PREPARE_ROUNDS):
            self._note_doubled_streams()
            await self._state.streams.prepare()
            await self._compare()
            if await self.is_done(change):
                return

    def _note_doubled_streams(self) -> None:
        """Write down which streams get a second replica for their move, so that later plans remove it again."""
        state = self._state
        doubled = {(plan.account, plan.name) for plan in state.removal.streams if plan.needs_second_replica}
        if doubled != set(state.facts.doubled):
            state.note(
                f"{plural(len(doubled), 'stream')} move through a second replica", doubled=tuple(sorted(doubled))
            )


class StopLeavingNode(_RemovalStep):
    """The stop of the node, unless it has the only copy of some data."""

    action = "removal.stop"

    def __init__(self, state: RemovalState, accepted_risks: AcceptedRisks) -> None:
        """Choose the title: the operator scales a StatefulSet down, its pod is ending, or the node is stopped."""
        name = state.removal.node
        super().__init__(state, f"Stop {name}")
        self._accepted_risks = accepted_risks
        # ``is_pod_wanted``: the StatefulSet is not scaled down yet, so it would create the pod again
        if (stateful_set := state.stateful_set) and state.is_pod_wanted:
            self.title = f"Scale StatefulSet {stateful_set.name} down to {stateful_set.replicas - 1}"
            self.details = (
                "By hand: the doctor prints the command.",
                f"Afterwards, the same call removes {name} from the meta group and from the routes.",
            )
        elif stateful_set:
            self.title = f"Wait until pod {name} has ended"
        elif state.shell is None:
            self.details = ("By hand: the doctor cannot stop it from here.",)

    async def is_done(self, change: ConfirmedChange) -> bool:  # noqa: ARG002 - the plan is new
        """Tell whether the node is down, and no StatefulSet starts it again."""
        return not (self._state.removal.is_up or self._state.is_pod_wanted)

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Stop the node, and wait until the others have noticed that. A pod is left to its StatefulSet.

        Raises ``RepairRefused`` if the node cannot be stopped from here, or may have the only copy of some data.
        """
        state = self._state
        name = state.removal.node
        if state.stateful_set is not None:
            return await self._end_pod(change, state.stateful_set)
        if state.shell is None:
            raise RepairRefused(
                f"All data of {name} is on other nodes now, but it cannot be stopped from here.\n"
                f"Use {node_options('--ssh')}, or stop it and keep it from starting again."
            )

        def before_stop(_: Operation) -> None:
            """Verify and record that the other nodes have all data, at the last moment before the stop."""
            if state.removal.is_peer:
                _require_no_loss(change.session.cluster, name)
            # ``is_emptied`` tells a later call that no data exists only on this node. The node is still a peer, so if
            # the removal fails from here on, the error must ask for its start
            state.note(f"stop {name}", is_emptied=True)
            state.is_start_needed = True

        restarter = Restarter(change, self._accepted_risks, announce=before_stop)
        await restarter.control(state.shell, Operation.STOP)
        after_stop = await state.replan(until=lambda plan: not plan.is_up)
        if after_stop.is_up:
            raise RepairFailed(f"{name} is still up. Specify the command that stops it with --service")
        return None

    async def _end_pod(self, change: ConfirmedChange, stateful_set: StatefulSet) -> Sequence[ChecklistLine] | None:
        """Wait for the end of the node's pod if its StatefulSet is scaled down already, and return ``None``.

        Otherwise check that the pod may stop, leave the command that scales down to the operator, and return the
        result "left out". Raises ``RepairRefused`` if the pod does not end, or must not stop.
        """
        state = self._state
        name = state.removal.node
        if not state.is_pod_wanted:
            after_wait = await state.replan(until=lambda plan: not plan.is_up)
            if after_wait.is_up:
                raise RepairRefused(f"Pod {name} has not ended yet")
            return None
        if state.removal.is_up:
            _require_no_loss(change.session.cluster, name)
            if refusals := await change.session.gate_refusals((name,), Operation.STOP, self._accepted_risks):
                raise RepairRefused(f"{name} cannot be stopped: {refusals[0].sentence}")
        command = scale_line(stateful_set, stateful_set.replicas - 1)
        state.manual_steps.append(f"Scale down now, and keep the claim of {name}. {SAME_IN_CHART}:\n{command}")
        return self.result(StepVerdict.LEFT_OUT)

    async def undo(self, change: ConfirmedChange) -> Sequence[RollbackLine]:  # noqa: ARG002 - the start undoes it
        """Drop the proof that the others have all data, because the runner starts the node again."""
        self._state.note(f"start {self.where} again", is_emptied=False)
        return ()


class RemovePeer(_RemovalStep):
    """The removal of the stopped node from the meta group. From then on, a start would delete its streams."""

    action = "removal.remove-peer"

    def __init__(self, state: RemovalState) -> None:
        """Choose the title by whether the node is still a peer, and whether a StatefulSet controls it."""
        removal = state.removal
        super().__init__(state, f"Keep {removal.node} from starting again")
        if removal.is_peer:
            size = len(removal.remaining)
            self.title += ", and remove it from the meta group"
            if state.stateful_set is not None:
                self.title = f"Remove {removal.names} from the meta group"
            self.details = (f"The quorum is then {size // 2 + 1} of {size}. This cannot be undone.",)
        elif state.stateful_set is not None:
            self.title = f"Check that the StatefulSet does not start {removal.names} again"

    async def apply(self, change: ConfirmedChange) -> None:
        """Keep the stopped node from starting again, and remove its peer from the meta group.

        Raises ``RepairRefused`` before any change if its StatefulSet would start it again, or if the removal may lose
        more data than the operator has confirmed.
        """
        state = self._state
        removal = state.removal
        node = find_node(change.session.cluster, self.where, state.addresses)
        self._require_still_removable(removal)
        if removal.is_peer:
            # interest streams and consumers need protection before they get new, empty replicas
            await state.streams.protect()

        # from here on, a failure must not start the node again: it would delete its streams
        self.is_final = True
        state.is_start_needed = False
        # disable its service
        await self._retire(change)
        await self._remove_peers(change, removal)
        state.is_peer_removed = True
        # tell the operator how to restore the streams that were lost with the node
        state.advice += restore_advice(removal, str(change.session.request.backups or "DIR"))
        # later diagnoses must not read the removed node; then wait until the meta group no longer lists its peer
        removed_directories = {node.directory} if node is not None else set()
        await state.exclude_directories(removed_directories)
        await state.replan(until=lambda plan: not plan.is_peer)

    def _require_still_removable(self, removal: RemovalPlan) -> None:
        """Raise ``RepairRefused`` if a StatefulSet would start the node again, or if only the node may have data.

        A loss that the operator has accepted does not count. For any other loss, the node must start again.
        """
        state = self._state
        name = removal.node
        if state.is_pod_wanted:
            raise RepairRefused(f"The StatefulSet was scaled up since the plan, so {name} starts again")
        if state.has_unaccepted_loss:
            # withdraw the journal's note that the other nodes have all data, and make the error ask for a start
            state.note(f"{name} must start again", is_emptied=False)
            state.is_start_needed = True
            lost_data = first_few([copy.words for copy in removal.lost], 3) or "some data"
            raise RepairRefused(f"Only {name} may have {lost_data}")

    async def _remove_peers(self, change: ConfirmedChange, removal: RemovalPlan) -> None:
        """Remove the peers of a plan from the meta group, one after the other."""
        state = self._state
        system = system_account(change.session.cluster) or ""
        group_size = len(removal.remaining) + len(removal.peers)
        for peer, server in removal.peers:
            state.note(f"remove the peer {peer}")
            step = meta.removal_step(server, peer, system, group_size)
            subjects = step.access.publish if step.access else ()
            async with state.streams.clients() as clients:
                client = await clients.system(subjects)
                await self._remove_peer(change, step, client)
            group_size -= 1

    async def _retire(self, change: ConfirmedChange) -> None:
        """Disable the node's service, or else advise the operator to keep it from starting again."""
        state = self._state
        name = state.removal.node
        notify = change.session.dialogue.notify
        try:
            outcome = await change.retire(state.shell) if state.shell is not None else ""
        except NodeFailed as error:
            outcome = ""
            notify(str(error))
        if outcome:
            notify(f"{name}: {outcome}")
        # nothing was disabled, and the step's title must not claim that. A pod needs no advice: it is scaled away
        elif state.stateful_set is None:
            self.title = f"Remove {name} from the meta group"
            state.advice.insert(0, f"Make sure that nothing starts {name} again: it would delete its streams.")

    async def _remove_peer(self, change: ConfirmedChange, step: ActionStep, client: JetStreamClient) -> None:
        """Remove one peer, and retry until that works: the meta leader notices a stop only after some seconds."""
        async for attempt in poll(SETTLE_SECONDS):
            try:
                outcome = await self._apply_action(change, meta.remove_peer, step, client)
            except FAILURES:
                # the request may have worked, and only its response got lost
                newest_plan = await self._state.replan()
                remaining_peers = {peer for peer, _ in newest_plan.peers}
                if step["peer_id"] not in remaining_peers:
                    return
                if not attempt.reserve_retry():
                    raise
            else:
                change.session.dialogue.notify(outcome)
                return


class CompleteReplicas(_RemovalStep):
    """The new replicas in place of those of the node."""

    action = "removal.complete-replicas"

    def __init__(self, state: RemovalState) -> None:
        super().__init__(state, "Wait until all streams have their replicas, and compare them")
        self.details = tuple(completion_lines(state.removal))

    async def apply(self, change: ConfirmedChange) -> None:  # noqa: ARG002 - the state has the session
        """Complete the replicas, and compare them before a restart can give the lead to one that lacks messages."""
        await self._state.streams.complete(self._state.stream_records)
        await self._compare()


class RemoveRoutes(_RemovalStep):
    """The edits of nats.config on the remaining nodes. `fix undo` takes them back."""

    action = "removal.remove-routes"

    def __init__(self, state: RemovalState) -> None:
        """Choose the title, and name the files that the operator must edit by hand."""
        removal = state.removal
        nodes_with_route = [name for name, _ in removal.routes]
        # a node whose nats.config was not read may have the route too
        names = list(dict.fromkeys((*nodes_with_route, *removal.unread)))
        super().__init__(state, f"Remove the route to {removal.names} from nats.config on {join_names(names)}")
        self._config_object = _object_with_routes(state.session.cluster) if removal.routes else ""
        if self._config_object:
            self.title = f"Remove the route to {removal.names} from nats.config in {self._config_object}"
            self.details = ("By hand. Afterwards, the same call restarts the other pods one at a time.",)
        elif unreachable := [name for name in names if name not in state.session.shells]:
            self.details = (f"By hand on {join_names(unreachable)}.",)

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Remove the route from each nats.config that can be reached, and leave the other files to the operator.

        A nats.config in a Secret or a ConfigMap is always left to the operator. Return ``None`` if nothing is left.
        """
        state = self._state
        removal = state.removal
        if self._config_object:
            state.manual_steps.append(f"{self.title}. This prints the command:\n{doctor_line('run')}")
            return self.result(StepVerdict.LEFT_OUT)
        addresses = join_names(removal.addresses)
        manual_steps = [f"On {name}, remove {addresses} from cluster.routes in nats.config." for name in removal.unread]
        for name, address in removal.routes:
            try:
                await self._remove_route(change, name, address)
            except FAILURES as error:
                manual_steps.append(f"On {name}, remove {address} from cluster.routes in nats.config by hand: {error}")
        state.manual_steps += manual_steps
        # the later steps must see which files still have the route
        await state.replan()
        return self.result(StepVerdict.LEFT_OUT, "some files are left to you") if manual_steps else None

    async def _remove_route(self, change: ConfirmedChange, name: str, address: str) -> None:
        edit = {"file": "nats.config", "key": "cluster.routes", "operation": "remove", "value": address}
        steps = config.set_key.plan({**edit, "nodes": name}, change.session.cluster)
        if isinstance(steps, Refusal):
            raise RepairRefused(steps.reason)
        if not change.session.access.has_files(name):
            raise RepairRefused("its files cannot be reached")
        for step in steps:
            await self._apply_action(change, config.set_key, step)


class DropRoute(RestartNode):
    """The restart of a node that still runs with a route to the removed one."""

    def __init__(self, name: str, state: RemovalState, accepted_risks: AcceptedRisks) -> None:
        super().__init__(name, state.record, accepted_risks)
        self._state = state
        if name not in state.session.shells:
            self.details = ("By hand: the doctor cannot restart it from here.",)

    def has_stopped(self, cluster: Cluster) -> bool:  # noqa: ARG002 - the plan shows the running routes
        """Return false: an interrupted restart is finished before the plan is made."""
        return False

    async def is_done(self, change: ConfirmedChange) -> bool:  # noqa: ARG002 - the plan is new
        """Tell whether the server runs without the route."""
        return self.where not in self._state.removal.restarts

    async def apply(self, change: ConfirmedChange) -> Sequence[ChecklistLine] | None:
        """Restart the node, or leave that to the operator."""
        if manual_step := self._manual_step(change):
            self._state.manual_steps.append(manual_step)
            return self.result(StepVerdict.LEFT_OUT)
        if not change.session.has_current_report:
            await change.session.diagnose()
        return await super().apply(change)

    def _manual_step(self, change: ConfirmedChange) -> str:
        """Return an instruction for the operator if the doctor must not restart the node; else an empty string.

        It must not if the restart would lose data in memory, if it cannot be made from here, or if the node's
        nats.config may still have the route.
        """
        name = self.where
        removal = self._state.removal
        for refusal in Gate(change.session.cluster, is_preview=True).gate_refusals((name,)):
            if refusal.ground is RefusalKind.MEMORY:
                advice = f"To accept that, use {doctor_command('restart')}"
                return f"{name} was not restarted: {refusal.sentence}. {advice}."
        instruction = f"Restart {name} after the route is out of its nats.config, while the other nodes are healthy."
        if name not in change.session.shells:
            return f"{instruction} The doctor does this with {node_options('--ssh')}, or on that host."
        # ``unread`` are the nodes whose nats.config was not read, and ``routes`` the routes that are still in a file
        may_have_route = name in removal.unread or any(node == name for node, _ in removal.routes)
        return instruction if may_have_route else ""


class CompareReplicas(_RemovalStep):
    """The last comparison, after the restarts."""

    action = "removal.compare"

    def __init__(self, state: RemovalState) -> None:
        super().__init__(state, "Compare all replicas with their state before")

    async def apply(self, change: ConfirmedChange) -> None:  # noqa: ARG002 - the state has the session
        """Compare the replicas. Raises ``RepairFailed``."""
        await self._compare()


def _require_no_loss(cluster: Cluster, name: str) -> None:
    """Raise ``RepairRefused`` if a node has, or may have, the only copy of some data."""
    losses = lost_with(cluster, Operation.REMOVE, (name,))
    if not losses:
        return
    loss = losses[0]
    reason = f"only it has {loss.words}" if isinstance(loss, OnlyCopy) else f"unknown: {loss.missing.why}"
    raise RepairRefused(f"{name} was not stopped: {reason}")
