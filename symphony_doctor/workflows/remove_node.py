"""The command `remove-node`: find the node, plan its removal, check that it can finish, and ask."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.session.access import RepairAccess, missing_credentials
from symphony_doctor.changes.session.dialogue import APPLY
from symphony_doctor.changes.session.restarter import RECOVERY_SECONDS
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.node_steps import (
    STOPPING,
    RestartNode,
    await_new_accounts,
    missing_accounts,
)
from symphony_doctor.changes.session.runner.record import STARTING
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner
from symphony_doctor.changes.session.runner.step import ChangeStep
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged, ConfirmedChange, Declined
from symphony_doctor.changes.session.system_access import lacks_system_account
from symphony_doctor.common.errors import NoEvidenceError, UsageError
from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import confirmation, doctor_command
from symphony_doctor.model.stateful_sets import stateful_set_of
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.output.reports.removal import RemovalResult, RemovalStatus, balancer_advice, plan_text
from symphony_doctor.safety.gate import AcceptedRisks, Gate, RefusalKind
from symphony_doctor.safety.removal import (
    RemovalPlan,
    dropped_routes,
    early_removal_refusal,
    find_node,
    former_nodes,
    is_known,
    plan_removal,
)
from symphony_doctor.safety.scaled_down import dropped_pods, way_back_line
from symphony_doctor.workflows.access_step import (
    accounts_needing_keys,
    get_system_account,
    keys_lines,
    offer,
    propose_keys,
    ssh_option,
)
from symphony_doctor.workflows.begun_work import removal_work
from symphony_doctor.workflows.remove_node_state import RemovalState
from symphony_doctor.workflows.remove_node_steps import removal_steps

_CURABLE: Final = frozenset({RefusalKind.MEMORY, RefusalKind.SINGLE_COPY, RefusalKind.REPLICAS, RefusalKind.UNKNOWN})
"""Refusals of the gate that the plan or some waiting can remove."""


class NodeRemoval:
    """One call of `remove-node`."""

    _state: RemovalState

    def __init__(self, name: str, session: ChangeSession, accepted_risks: AcceptedRisks) -> None:
        """Prepare the removal of the node ``name``. ``accepted_risks`` has the accepted costs of stops and restarts."""
        self._name = name
        self._session = session
        self._accepted_risks = accepted_risks
        self._options = session.options
        self._print = session.dialogue.notify
        self._checklist = Checklist(session.dialogue)

    async def run(self) -> RemovalResult:
        """Plan the removal, show the plan, and apply it after a confirmation. Return the result.

        A refusal is a result too, and a dry run ends after the plan. Raises ``UsageError`` for an unknown node, and
        ``NoEvidenceError`` without access to the cluster.
        """
        # at a terminal, a person confirms the plan, so it may use temporary keys and pauses without their options
        propose_keys(self._session)
        await self._survey()
        state = self._state
        try:
            await self._finish_interrupted_restart()
            removal = await state.plan()
        except UsageError:
            raise
        except FAILURES as error:
            return RemovalResult(self._name, RemovalStatus.REFUSED, problems=tuple(str(error).splitlines()))
        if removal.is_done and not state.is_continued:
            return RemovalResult(self._name, RemovalStatus.REMOVED, removal, advice=tuple(state.advice))

        self._propose_pauses(removal)
        steps = removal_steps(state, self._accepted_risks)
        key_notes = keys_lines(self._session, _changed_accounts(removal))
        self._print("\n".join((plan_text(removal, self._checklist.plan_lines(steps)), *key_notes)))
        problems = (*self._missing_permits(removal), *self._stop_refusals(removal))
        if problems:
            return RemovalResult(self._name, RemovalStatus.REFUSED, removal, problems)
        if self._options.dry_run:
            return RemovalResult(self._name, RemovalStatus.PLANNED, removal, advice=tuple(state.advice))
        return await self._confirm_and_remove(removal, steps)

    async def _confirm_and_remove(self, removal: RemovalPlan, steps: Sequence[ChangeStep]) -> RemovalResult:
        """Ask for confirmation, take the locks, and execute the steps. Return the result of the command.

        The result has the advice on cleaning up only once the node has left the meta group. After a complete removal,
        it also counts the streams that were compared with their earlier state.
        """
        state = self._state
        try:
            question = self._confirm_losses(removal)
            async with self._session.change(question) as change:
                problems = await self._remove(change, steps)
        except Declined:
            return RemovalResult(self._name, RemovalStatus.REFUSED, removal, problems=("The plan was not confirmed.",))
        except (ClusterChanged, RepairRefused) as error:
            return RemovalResult(self._name, RemovalStatus.REFUSED, removal, problems=tuple(str(error).splitlines()))

        if problems:
            advice = tuple(state.advice) if state.is_peer_removed else ()
            return RemovalResult(self._name, RemovalStatus.UNFINISHED, removal, problems=problems, advice=advice)
        # the streams were not compared with their state before the removal if a difference was accepted
        compared = 0 if state.accepted_differences else sum(len(record.streams) for record in state.stream_records)
        return RemovalResult(self._name, RemovalStatus.REMOVED, removal, advice=tuple(state.advice), compared=compared)

    async def _remove(self, change: ConfirmedChange, steps: Sequence[ChangeStep]) -> tuple[str, ...]:
        """Run the steps. Return the errors, or the steps left to the operator; nothing if the removal is complete.

        After the steps, wait until the accounts that have gone missing during them are back. The removal's entry in the
        journal stays unfinished while manual steps remain, so that a later call continues it.
        """
        state = self._state
        missing_before = missing_accounts(self._session.report)
        work = removal_work(self._session, self._name, (state.removal.node, *state.removal.restarts))
        try:
            await Runner(self._session, self._checklist, state.record).run_plan(change, steps, work)
        except PlanFailed as failure:
            return self._failure_lines(failure)
        except asyncio.CancelledError:
            self._print("The same command continues the removal.")
            raise
        await await_new_accounts(self._session, missing_before, RECOVERY_SECONDS)
        if state.manual_steps:
            state.note("steps are left to the operator")
        else:
            state.record.finish()
        return tuple(state.manual_steps)

    def _failure_lines(self, failure: PlanFailed) -> tuple[str, ...]:
        """Return the lines of a failure. If the node is down and still a peer, they ask for its start."""
        state = self._state
        lines = [*str(failure.cause).splitlines(), *failure.way_back.lines]
        node = find_node(self._cluster, self._name, state.addresses)
        if state.is_start_needed and not (node and node.is_up):
            name = state.removal.node
            sentence = f"Start {name} again too: it is still a peer, and can have data that the others need."
            scale_up_command = way_back_line(self._cluster)  # only for a pod that a scaling down has dropped
            lines.append(f"{sentence}\n{scale_up_command}" if scale_up_command else sentence)
        if failure.way_back.problems:
            lines.append(failure.way_back.next_command)
        return tuple(lines)

    async def _survey(self) -> None:
        """Observe the cluster, get the system account, and load the progress of an earlier call into ``_state``.

        Then note what the operator must clean up after the removal, and exclude the directories of nodes that were
        removed earlier from all further reads. Raises ``NoEvidenceError`` if no node is up, and ``UsageError`` for an
        unknown node, unless an earlier call has begun its removal.
        """
        cluster = await self._session.observe()
        name = self._name
        if not any(node.is_up for node in cluster.nodes):
            raise NoEvidenceError(f"Could not connect to any node. Use {doctor_command('run')} to find out why")
        if lacks_system_account(cluster, self._session.access):
            await self._get_access()
            cluster = self._cluster
        self._state = RemovalState(name, self._session)
        state = self._state
        _require_known_node(cluster, name, state)

        leaving_node = find_node(cluster, name, state.addresses)
        removed_nodes = former_nodes(cluster)
        if leaving_node in removed_nodes:
            # the node has left already, but servers can still run with a route that their nats.config no longer has.
            # Such routes count as addresses of the node
            state.addresses.update(dropped_routes(cluster))
        state.advice = _cleanup_advice(cluster, leaving_node, name)
        await state.exclude_directories({node.directory for node in removed_nodes})

    async def _get_access(self) -> None:
        """Get access to the system account, which the removal needs to see all streams. Raises ``NoEvidenceError``.

        That can take the restart of a node. So a removal that is already known to be impossible is refused first.
        """
        session = self._session
        name = self._name
        # the doctor may restart a node that it controls to get the access, which is in vain if the removal must fail
        if session.shells:
            refusal = early_removal_refusal(self._cluster, name)
            if refusal:
                raise NoEvidenceError(refusal.reason)
        lost = self._nodes_gone_for_good()
        next_work = (
            f"Then give the data of {name} to the other nodes, remove {name}, and restart the others one at a time."
        )
        accounts = [stream.account for stream in self._cluster.streams]
        try:
            await get_system_account(session, next_work, accounts, lost=lost, wanted=ssh_option(session))
        except RepairRefused as error:
            raise NoEvidenceError(f"Cannot see all streams: {error}") from None

    def _nodes_gone_for_good(self) -> list[str]:
        """Return the nodes that never return, which a plan for access to the system account must not rely on.

        There are none if the node to remove is up. Otherwise they are that node and the scaled-down pods.
        """
        node = find_node(self._cluster, self._name)
        if node is not None and node.is_up:
            return []
        leaving_name = self._name if node is None else node.name
        return [leaving_name, *(pod.node for pod in dropped_pods(self._cluster))]

    @property
    def _cluster(self) -> Cluster:
        return self._session.cluster

    async def _finish_interrupted_restart(self) -> None:
        """Finish the restart of a remaining node, if the last call ended in the middle of it.

        The removal cannot be planned before that. The user is asked before a node that is down is started.
        """
        record = self._state.record
        for node in self._cluster.nodes:
            restart = RestartNode(node.name, record, self._accepted_risks)
            was_interrupted = record.phase_of(restart) in {STOPPING, STARTING}
            if self._options.dry_run or not was_interrupted:
                continue
            # if the stop has not happened, the new plan has it again
            if node.is_up and not restart.has_stopped(self._cluster):
                continue
            question = "" if node.is_up else f"The last call has stopped {node.name}. Start it?"
            with suppress(Declined):
                async with self._session.change(question) as change:
                    runner = Runner(self._session, Checklist(self._session.dialogue), record)
                    await runner.run(change, [restart])
            await self._session.observe()

    def _pausing_streams(self, removal: RemovalPlan) -> list[str]:
        """Return the streams that keep 1 or 2 replicas, and so pause; none if the doctor restarts no node."""
        shells = self._session.shells
        if not any(name in shells for name in removal.restarts):
            return []
        # only a stream that keeps 1 or 2 replicas has a reason in `why_few`
        return [stream.name for stream in removal.streams if stream.why_few]

    def _propose_pauses(self, removal: RemovalPlan) -> None:
        """In a terminal, plan as with ``--allow-pause`` if streams would pause, and require a new confirmation."""
        if not self._session.dialogue.can_ask or self._accepted_risks.pauses:
            return
        if self._pausing_streams(removal):
            self._accepted_risks = replace(self._accepted_risks, pauses=True)
            self._session.ask_again()

    def _missing_permits(self, removal: RemovalPlan) -> Iterator[str]:
        """Yield the reasons why the plan lacks access or permits; nothing if it has all.

        One sentence names the accounts without credentials, and one the streams that would pause without
        ``--allow-pause``. After these, yield the command with the missing options, if nothing else would prevent the
        removal.
        """
        cluster = self._cluster
        access = self._session.access
        inaccessible = [account for account in _changed_accounts(removal) if not access.can_log_in(account, cluster)]
        if inaccessible:
            yield _describe_missing_access(cluster, inaccessible)
        pausing = [] if self._accepted_risks.pauses else self._pausing_streams(removal)
        if pausing:
            yield f"These streams would pause while their node restarts: {first_few(pausing, 3)}."
        if inaccessible or pausing:
            yield from self._offer_with_permits(removal, access, inaccessible)

    def _offer_with_permits(
        self, removal: RemovalPlan, access: RepairAccess, inaccessible_accounts: list[str]
    ) -> Iterator[str]:
        """Yield the command with the options that a removal lacks, unless the removal would fail even with them.

        It would fail if temporary signing keys do not give access to all the accounts, or if a stop is refused.
        """
        cluster = self._cluster
        can_log_in_with_keys = partial(replace(access, makes_keys=True).can_log_in, cluster=cluster)
        keys_suffice = all(can_log_in_with_keys(account) for account in inaccessible_accounts)
        if keys_suffice and not any(self._stop_refusals(removal)):
            # plan again as if the keys were permitted, so that the offer has all options which that plan needs
            plan_with_keys = plan_removal(
                cluster, self._name, can_log_in_with_keys, self._state.addresses, self._state.facts.doubled
            )
            offered_plan = plan_with_keys if isinstance(plan_with_keys, RemovalPlan) else removal
            yield self._offer_for(offered_plan)

    def _offer_for(self, removal: RemovalPlan) -> str:
        """Return the text that offers the typed command with all options that a plan needs."""
        options = ssh_option(self._session)
        if accounts_needing_keys(self._session, _changed_accounts(removal)):
            options.append("--temporary-keys")
        if self._pausing_streams(removal):
            options.append("--allow-pause")
        return offer(self._session, options)

    def _stop_refusals(self, removal: RemovalPlan) -> Iterator[str]:
        """Yield the gate's refusals of the planned stops and restarts, except those that the plan can remove."""
        gate = Gate(self._cluster, is_preview=True)
        node = find_node(self._cluster, self._name)
        names_to_stop = list(removal.restarts)
        if node is not None and removal.is_up:
            names_to_stop.insert(0, node.name)
        # with a node down, the quorum is judged after the removal of its peer
        judged_later = _CURABLE if removal.is_up else {*_CURABLE, RefusalKind.QUORUM}
        for name in names_to_stop:
            for refusal in gate.gate_refusals((name,)):
                if refusal.ground not in judged_later:
                    yield f"{name} cannot be stopped: {refusal.sentence}"

    def _confirm_losses(self, removal: RemovalPlan) -> str:
        """If the plan may lose data, require the node's name, typed or as an option. Raises ``RepairRefused``.

        Return the yes/no question that must still be asked; empty if the typed name has confirmed the plan.
        """
        name = self._name
        self._state.accepted_losses = frozenset(removal.lost)
        self._state.accepts_doubts = bool(removal.doubts)
        may_lose_data = removal.lost or removal.doubts
        if not may_lose_data or name in self._options.confirmed:
            return APPLY
        if self._session.dialogue.agrees_to_loss(f"Remove {name} and lose this data", name):
            return ""
        scale_up_command = way_back_line(self._cluster)
        start = f"scale back with `{scale_up_command}`," if scale_up_command else f"start {name}"
        raise RepairRefused(
            f"To keep this data, {start} and run the command again.\n"
            f"If {name} is permanently lost, confirm the loss with {confirmation(name)}"
        )


def _changed_accounts(removal: RemovalPlan) -> list[str]:
    """Return the accounts whose streams a plan changes, each once."""
    return list(dict.fromkeys(stream.account for stream in removal.streams if stream.changes))


def _require_known_node(cluster: Cluster, name: str, state: RemovalState) -> None:
    """Raise ``UsageError`` if the cluster has no node ``name``, unless an earlier call has begun to remove it."""
    if not is_known(cluster, name) and not state.is_continued:
        node_names = join_names(node.name for node in cluster.nodes)
        raise UsageError(f"The cluster has no node {name}. Its nodes: {node_names}")


def _describe_missing_access(cluster: Cluster, accounts: Sequence[str]) -> str:
    """Say that the streams of these accounts cannot be changed, and which credentials the first account needs."""
    total = f" ({plural(len(accounts), 'account')} in all)" if len(accounts) > 1 else ""
    return f"Cannot change streams{total}: {missing_credentials(accounts[0], cluster)}"


def _cleanup_advice(cluster: Cluster, node: Node | None, name: str) -> list[str]:
    """Return the operator's tasks after the removal of the node ``name``."""
    if stateful_set_of(cluster) is not None:
        return [
            f"Delete the claim of {name} when you have checked the data. It can contain the seeds of the cluster.",
            "Never scale up while the claim of a removed pod exists: its server would delete its streams.",
        ]
    files = f"Its files stay in {node.directory}" if node is not None and node.directory else "Its files stay"
    return [
        *balancer_advice(cluster, node, name),
        f"Remove {name} from the inventory and from monitoring.",
        f"{files}. They contain the seeds of the cluster: protect or erase them. Never start {name} with them.",
    ]
