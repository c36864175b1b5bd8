"""The command ``restart``: choose the nodes, plan their restarts, show the costs, and ask."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.join.text import wrapped
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.leaders import meta_leader
from symphony_doctor.changes.session.restarter import DataDeleted, in_order, operation_for
from symphony_doctor.changes.session.runner.checklist import Checklist
from symphony_doctor.changes.session.runner.node_steps import (
    RestartNode,
    await_new_accounts,
    key_steps,
    missing_accounts,
)
from symphony_doctor.changes.session.runner.record import PlanJob, PlanRecord, open_record
from symphony_doctor.changes.session.runner.runner import PlanFailed, Runner
from symphony_doctor.changes.session.session import (
    ChangeSession,
    ClusterChanged,
    ConfirmedChange,
    Declined,
    GateRefused,
)
from symphony_doctor.changes.session.system_access import KeyPlan, lacks_system_account, plan_key
from symphony_doctor.changes.session.unfinished_work import identity_of
from symphony_doctor.common.errors import UsageError
from symphony_doctor.formats.printable import one_line
from symphony_doctor.legacy.unmarked_copies import unmarked_copy_warning
from symphony_doctor.model import timing
from symphony_doctor.model.action import Refusal
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import trusted_signers
from symphony_doctor.model.lookup import node_of
from symphony_doctor.model.version_defaults import upgrade_risks
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.output.reports._words import listing
from symphony_doctor.safety.gate import AcceptedRisks, Gate, GateRefusal, RefusalKind
from symphony_doctor.safety.pending_edits import describe_pending_edits
from symphony_doctor.safety.removal import MIN_FAULT_TOLERANT
from symphony_doctor.safety.system_account_restart import is_cut_off, lacking_files, reports_no_streams
from symphony_doctor.workflows.access_step import (
    diagnosis_command_line,
    keys_lines,
    offer,
    ssh_option,
)
from symphony_doctor.workflows.begun_work import restart_work
from symphony_doctor.workflows.restart_selection import choose_nodes, how_to_reach

FAILED = 1
INCOMPLETE = 3

_ELECTION_SECONDS: Final = 2 * timing.ELECTION
"""Seconds for which the gate waits for leaders: a refusal halfway costs more than the wait."""

_MAX_LISTED_LOSSES: Final = 20
_MAX_LISTED_ITEMS: Final = 3
_OPTION_COSTS: Final = {
    "--allow-pause": "With --allow-pause, streams with 1 or 2 replicas pause with their node.",
    "--allow-unknown": "With --allow-unknown, unseen streams may pause, or lose data in memory.",
    "--system-key": "With --system-key, the first restart adds a signing key to the system account,\n"
    "so that the doctor sees all streams. The key stays until `fix undo`.",
}


class RestartOptions(Struct, frozen=True):
    """The options of ``restart``. Without ``names``, all nodes are meant. ``within`` is in seconds."""

    names: tuple[str, ...]
    command: str
    """the shell command of ``--run``, which runs while each node is stopped"""
    accepted_risks: AcceptedRisks
    within: float
    resumes: bool
    """continue an earlier call; false with ``--no-resume``"""


class NodeRestartState(StrEnum):
    """The state of a node in the result."""

    PLANNED = "planned"
    RESTARTED = "restarted"
    SKIPPED = "skipped"
    """an earlier call has restarted it"""
    REFUSED = "refused"
    FAILED = "failed"
    UNREACHABLE = "unreachable"


class NodeResult(Struct):
    """A node in the output of ``--json``.

    ``commands`` control its service, ``gate_refusals`` are the gate's refusals.
    """

    name: str
    state: NodeRestartState
    version_before: str | None
    version: str | None
    commands: tuple[str, ...] = ()
    gate_refusals: tuple[str, ...] = field(default=(), name="objections")


class RollingRestartResult(Struct):
    """The output of ``--json``. ``message`` is the last one that a person sees."""

    status: int
    dry_run: bool
    message: str
    nodes: list[NodeResult]


class _Schedule(Struct, frozen=True, kw_only=True):
    """The nodes of one call, by the work that remains for them."""

    record: PlanRecord
    begun: set[str]
    """an earlier call has stopped them, so they need at most a start"""
    done: set[str]
    """an earlier call has restarted them, and they are up"""
    pending: list[str]
    """all chosen nodes that are not done, in the order of their restarts"""
    to_restart: list[str]
    """the pending nodes, except those that have begun and are up again"""
    unreachable: list[str]
    """the nodes that are meant too, but cannot be controlled from here"""


class RollingRestart:
    """One call of ``restart``."""

    def __init__(self, session: ChangeSession, options: RestartOptions) -> None:
        """Prepare the restarts. The gate waits for elections, but no longer than ``options.within``."""
        self._session = session.at(elections=min(options.within, _ELECTION_SECONDS))
        self._options = options
        self._print = session.dialogue.notify
        self._nodes: dict[str, NodeResult] = {}
        """the state of each node for the result, by name"""
        self._accepted_risks = options.accepted_risks
        """the accepted risks of a stop; in a terminal, the plan can propose more than the options allow"""
        self._key_plan: KeyPlan | None = None
        """the plan to add a signing key to the system account during a restart, if one is wanted"""
        self._checklist = Checklist(session.dialogue)

    async def run(self) -> RollingRestartResult:
        """Plan the restarts, show the plan, and restart the nodes one at a time after a confirmation.

        Return the result, also for a refusal and a dry run. Raises ``UsageError`` and ``LockedError`` before
        anything is changed.
        """
        session = self._session
        options = self._options
        _, cluster = await session.diagnose()
        shells = session.shells
        self._refuse_nodes_needing_ssh(cluster, shells)
        names = choose_nodes(cluster, shells, options.names, options.command)
        schedule = self._make_schedule(cluster, shells, names)
        self._list_nodes(cluster, shells, schedule)
        # an interrupted repair of an earlier release has left a node with an empty store, and that node must not start
        if warning := unmarked_copy_warning(cluster, session.journal.directory):
            return self._result(FAILED, f"{warning}.\nNothing was changed.")

        refusals = await self._refusals_by_node(schedule.pending, schedule.begun)
        self._show_plan(shells, refusals, schedule)
        refusal_text = self._refuse_unsafe_nodes(refusals, schedule.to_restart)
        if refusal_text:
            next_step = self._next_step([*schedule.to_restart, *schedule.unreachable])
            return self._result(FAILED, f"{refusal_text}{next_step}\nNothing was changed.")
        if session.options.dry_run:
            return self._result(0, "Dry run: nothing was changed.")
        accepted_risks = self._confirm_losses(refusals)
        if self._in_state(NodeRestartState.REFUSED):
            return self._result(FAILED, "Nothing was changed.")
        return await self._restart_under_lock(cluster, names, schedule, accepted_risks)

    def _refuse_nodes_needing_ssh(self, cluster: Cluster, shells: Mapping[str, NodeShell]) -> None:
        """Raise ``UsageError`` if the user has named nodes that only SSH would reach, with advice on the next step."""
        names = self._options.names
        needing_ssh = [name for name in names if name not in shells and cluster.node(name)]
        if needing_ssh and ssh_option(self._session):
            raise UsageError(f"{listing(needing_ssh)} cannot be restarted from here.\n{self._next_step(names)}")

    async def _restart_under_lock(
        self, cluster: Cluster, names: Sequence[str], schedule: _Schedule, accepted_risks: AcceptedRisks
    ) -> RollingRestartResult:
        """Get the confirmation and the lock, and restart the nodes. Raises ``UsageError`` and ``LockedError``.

        The result is a failure if the person declines, or if the cluster has changed since the plan.
        """
        session = self._session
        try:
            async with session.change() as change:
                # the plan was made without the lock, so check that the journal has no newer restarts
                record_under_lock = self._open_record(cluster, names)
                if record_under_lock.last != schedule.record.last:
                    raise UsageError("another symphony-doctor has restarted nodes since the plan. Nothing was changed")
                return await self._restart(change, accepted_risks, schedule)
        except (Declined, ClusterChanged) as error:
            return self._result(FAILED, f"{error}.")

    def _make_schedule(self, cluster: Cluster, shells: Mapping[str, NodeShell], names: Sequence[str]) -> _Schedule:
        """Sort the named nodes by the work that earlier calls have left for them, and order their restarts.

        Also plan the access that these restarts need, because the node that gets a signing key restarts early.
        """
        record = self._open_record(cluster, names)
        restarts = self._restarts(names, record, self._accepted_risks)
        begun = {restart.where for restart in restarts if restart.has_stopped(cluster)}
        done = {restart.where for restart in restarts if restart.has_restarted(cluster)}
        pending = in_order(cluster, (name for name in names if name not in done), begun)
        to_restart = _without_restarted(cluster, pending, begun)

        # the node that gets the system account's key restarts as early as the order allows
        key_node = self._plan_access(to_restart)
        key_node_first = sorted(pending, key=lambda name: name != key_node)
        return _Schedule(
            record=record,
            begun=begun,
            done=done,
            pending=in_order(cluster, key_node_first, begun),
            to_restart=to_restart,
            unreachable=self._unreachable_nodes(cluster, shells),
        )

    def _unreachable_nodes(self, cluster: Cluster, shells: Mapping[str, NodeShell]) -> list[str]:
        """Return the nodes that cannot be controlled from here, if the user named no node and so means all nodes."""
        if self._options.names:
            return []
        return [node.name for node in cluster.nodes if node.name not in shells]

    def _list_nodes(self, cluster: Cluster, shells: Mapping[str, NodeShell], schedule: _Schedule) -> None:
        """Enter each node of the schedule in the result, with its state, its version and its planned commands."""
        for name in (*sorted(schedule.done), *schedule.pending, *schedule.unreachable):
            if name in schedule.done:
                state = NodeRestartState.SKIPPED
            elif name in schedule.pending:
                state = NodeRestartState.PLANNED
            else:
                state = NodeRestartState.UNREACHABLE
            self._nodes[name] = NodeResult(name, state, version_before=_running_version(cluster, name), version=None)
        for name in schedule.pending:
            self._nodes[name].commands = _service_commands(
                shells[name], cluster, self._options.command, has_begun=name in schedule.begun
            )

    def _open_record(self, cluster: Cluster, names: Iterable[str]) -> PlanRecord:
        """Return the journal's record of this restart, with the progress of an earlier call that it resumes."""
        journal = self._session.journal
        job = PlanJob.of(identity_of(cluster), sorted(names), self._options.command)
        return open_record(journal, job, now=time.time()) if self._options.resumes else PlanRecord(journal, job)

    def _restarts(self, names: Sequence[str], record: PlanRecord, accepted_risks: AcceptedRisks) -> list[RestartNode]:
        """Return the steps that restart some nodes in this order."""
        options = self._options
        return [
            RestartNode(
                name,
                record,
                accepted_risks,
                command=options.command,
                within=options.within,
                # positions count from 1, so these are the nodes after this one
                later_nodes=names[position:],
            )
            for position, name in enumerate(names, 1)
        ]

    def _missing_options(self, names: Sequence[str]) -> list[str]:
        """Return the options that the restarts of these nodes need, beyond those that the user has given.

        ``--allow-pause`` is needed if a stream or consumer would pause. If the streams cannot be seen, a further option
        is needed to see them, or to restart without seeing them.
        """
        cluster = self._session.cluster
        given = self._options.accepted_risks
        gate = Gate(cluster, is_preview=True)
        running = _running_nodes(cluster, names)
        # the running nodes that other nodes may rely on; one that is cut off, or a single server, is not among them
        relied_on = [node.name for node in running if gate.serves((node.name,))]

        missing = []
        if not given.pauses and any(_causes_pause(gate, name) for name in relied_on):
            missing.append("--allow-pause")
        if _stops_unseen_streams(cluster, gate, relied_on) and not given.unknown:
            missing += self._options_for_unseen_streams(running)
        return missing

    def _options_for_unseen_streams(self, running: Sequence[Node]) -> list[str]:
        """Return the option with which the ``running`` nodes can restart while the streams are not seen, if any.

        That is usually ``--system-key``, which adds a key to see the streams. It is ``--allow-unknown`` if all these
        nodes are cut off from their peers and lack no stream files: the cluster already works without such a node, and
        the node may be unable to spread a new key.
        """
        cluster = self._session.cluster
        if all(is_cut_off(cluster, node) and not lacking_files(cluster, node) for node in running):
            # if a signing key for the system account is planned already, unseen streams count as accepted
            return ["--allow-unknown"] if self._key_plan is None else []
        if self._can_add_system_key() and not self._session.options.system_key:
            return ["--system-key"]
        return []

    def _can_add_system_key(self) -> bool:
        """Tell whether access to the system account is missing, and a node has an operator's seed to add a key."""
        cluster = self._session.cluster
        access = self._session.access
        return lacks_system_account(cluster, access) and bool(
            access.nodes_with_seeds(trusted_signers(cluster), cluster)
        )

    def _plan_access(self, names: Sequence[str]) -> str:
        """Set the accepted risks of these restarts, and plan a signing key for the system account if one is wanted.

        In a terminal, missing options count as given, because a person confirms the plan.
        Return the node that gets the key; empty without one.
        """
        session = self._session
        proposed = self._missing_options(names) if session.dialogue.can_ask else []
        if "--allow-pause" in proposed:
            self._accepted_risks = replace(self._accepted_risks, pauses=True)
        if "--allow-unknown" in proposed:
            self._accepted_risks = replace(self._accepted_risks, unknown=True)
        if session.options.system_key or "--system-key" in proposed:
            self._plan_system_key(names)
        return self._key_plan.node if self._key_plan else ""

    def _plan_system_key(self, names: Sequence[str]) -> None:
        """Plan a signing key for the system account during these restarts, or print why none can be added.

        Do nothing if the doctor already has access to the system account.
        """
        session = self._session
        if not lacks_system_account(session.cluster, session.access):
            return
        key_plan = plan_key(session.cluster, session.access, session.shells, names)
        if isinstance(key_plan, Refusal):
            self._print("\n".join(wrapped(f"Cannot add the key: {key_plan.reason}.")))
        else:
            self._key_plan = key_plan

    def _next_step(self, names: Sequence[str]) -> str:
        """Return advice after the restart of some nodes was refused.

        Offer the same command with the missing options if these would permit it. Otherwise, name the nodes that are
        down or cut off, and offer a diagnosis.
        """
        session = self._session
        cluster = session.cluster
        # the option that reaches the other nodes through SSH; empty if there is none to offer
        ssh = ssh_option(session)
        reachable = [name for name in in_order(cluster, names) if ssh or name in session.shells]
        missing = self._missing_options(reachable)
        options = [*ssh, *missing] if self._needs_ssh(reachable) else missing
        if options and self._would_pass_gate(reachable, missing):
            return self._offer_options(options)
        return f"{_describe_absent_nodes(cluster)}To find the cause, run:\n  {diagnosis_command_line(session)}"

    def _needs_ssh(self, names: Sequence[str]) -> bool:
        """Tell whether a node cannot be controlled from here, or lacks the directory of a stream that it may lead."""
        cluster = self._session.cluster
        return any(name not in self._session.shells or lacking_files(cluster, node_of(cluster, name)) for name in names)

    def _offer_options(self, options: list[str]) -> str:
        """Return the lines that offer this call's command with further options.

        Without a terminal, nobody will be asked to confirm a plan, so the lines first state what each option costs.
        """
        costs = []
        if not self._session.dialogue.can_ask:
            costs = [_OPTION_COSTS[option] for option in options if option in _OPTION_COSTS]
        return "\n".join((*costs, offer(self._session, options)))

    def _would_pass_gate(self, names: Sequence[str], added_options: Sequence[str]) -> bool:
        """Tell whether these restarts would count as safe with more options, if pauses and losses were accepted."""
        cluster = self._session.cluster
        # --allow-unknown accepts the risk of unseen streams, and --system-key makes those streams visible
        adds_access_option = "--allow-unknown" in added_options or "--system-key" in added_options
        covers_unseen_streams = self._accepted_risks.unknown or self._session.options.system_key or adds_access_option
        accepted_risks = replace(
            self._accepted_risks, pauses=True, unknown=covers_unseen_streams, losses=frozenset(names)
        )
        # while a node is down or cut off, only its own restart can be judged
        absent = _down_or_cut_off(cluster)
        judged = [name for name in names if name in absent]
        if not judged:
            judged = list(names)
        gate = Gate(cluster, is_preview=True)
        return not any(gate.unaccepted_refusals((name,), Operation.RESTART, accepted_risks) for name in judged)

    async def _refusals_by_node(self, names: Sequence[str], begun: set[str]) -> dict[str, tuple[GateRefusal, ...]]:
        """Return the gate's refusals of each node's restart, so that all are known before the first restart.

        ``names`` are in the order of the restarts. ``begun`` are the nodes that an earlier call has stopped; they
        need at most a start. While an earlier node is down or catches up, only the loss of data in memory can be
        predicted for the later ones.
        """
        session = self._session
        by_node: dict[str, tuple[GateRefusal, ...]] = {}
        are_earlier_nodes_healthy = True
        for name in names:
            node = node_of(session.cluster, name)
            has_begun = name in begun
            pending_command = "" if has_begun else self._options.command
            operation = operation_for(node, pending_command)
            if has_begun and node.is_up:
                by_node[name] = ()
            elif are_earlier_nodes_healthy:
                by_node[name] = await self._refusals_once_settled(name, operation)
            else:
                by_node[name] = self._refusals_for_memory(name, operation)
            if has_begun or self._is_down_or_cut_off(node):
                are_earlier_nodes_healthy = False
        return by_node

    def _is_down_or_cut_off(self, node: Node) -> bool:
        """Tell whether a node is not up, or is cut off from its peers."""
        return not node.is_up or is_cut_off(self._session.cluster, node)

    async def _refusals_once_settled(self, name: str, operation: Operation) -> tuple[GateRefusal, ...]:
        """Wait until elections have ended and replicas have caught up, and return all refusals of a node's restart.

        The wait itself returns only the refusals that the operator has not accepted. The plan must list the accepted
        ones too, so the gate is asked again.
        """
        await self._session.gate_refusals((name,), operation, self._risks_for_plan(self._accepted_risks))
        return Gate(self._session.cluster).gate_refusals((name,), operation)

    def _refusals_for_memory(self, name: str, operation: Operation) -> tuple[GateRefusal, ...]:
        """Return only those refusals of a node's restart that are about the loss of data in memory."""
        refusals = Gate(self._session.cluster).gate_refusals((name,), operation)
        return tuple(refusal for refusal in refusals if refusal.ground is RefusalKind.MEMORY)

    def _unaccepted(
        self, accepted_risks: AcceptedRisks, name: str, refusals: Iterable[GateRefusal]
    ) -> list[GateRefusal]:
        """Return the refusals of a node's restart that the accepted risks do not cover."""
        consequences = Gate(self._session.cluster).stopping((name,))
        accepted_risks = self._risks_for_plan(accepted_risks)
        return [refusal for refusal in refusals if not accepted_risks.covers(refusal, consequences)]

    def _risks_for_plan(self, accepted_risks: AcceptedRisks) -> AcceptedRisks:
        """Return the accepted risks, extended to unseen streams if the system account will get a signing key.

        That key makes all streams visible from the second restart on.
        """
        return replace(accepted_risks, unknown=True) if self._key_plan else accepted_risks

    def _show_plan(
        self, shells: Mapping[str, NodeShell], refusals: Mapping[str, Sequence[GateRefusal]], schedule: _Schedule
    ) -> None:
        """Print each node with its commands and the gate's refusals, then the notes. Add the refusals to the result."""
        shown: set[GateRefusal] = set()
        first_steps, last_steps = key_steps(self._key_plan, self._session)
        lines = [f"Restart {plural(len(refusals), 'node')}, one at a time:", *self._checklist.plan_lines(first_steps)]
        for name, node_refusals in refusals.items():
            number = self._checklist.number((RestartNode.action, name))
            lines.append(f"{number:2}. {_node_heading(self._session.cluster, name, shells[name])}")
            lines.extend(f"    $ {one_line(command)}" for command in self._nodes[name].commands)
            if edits := describe_pending_edits(self._session.cluster, node_of(self._session.cluster, name)):
                lines.extend(wrapped(f"{one_line(edits)}.", "    "))
            self._nodes[name].gate_refusals = tuple(refusal.sentence for refusal in node_refusals)
            for refusal in node_refusals:
                # missing evidence is mentioned once, not for each node
                if refusal.ground is RefusalKind.UNKNOWN and refusal in shown:
                    continue
                shown.add(refusal)
                lines.extend(_refusal_lines(refusal))
        lines.extend(self._checklist.plan_lines(last_steps))
        for note in self._notes(schedule):
            lines.extend(wrapped(one_line(note)))
        self._print("\n".join(lines))

    def _notes(self, schedule: _Schedule) -> Iterator[str]:
        """Yield the sentences below the plan: on earlier calls, unreachable nodes, signing keys and outages."""
        cluster = self._session.cluster
        yield from self._notes_on_earlier_calls(schedule)
        unreachable = self._in_state(NodeRestartState.UNREACHABLE)
        if unreachable:
            yield f"{listing(unreachable)} cannot be restarted from here. {how_to_reach()}."

        # a command that runs while the node is stopped may install another version
        risks = upgrade_risks(cluster) if self._options.command else ()
        for risk in risks:
            yield from wrapped(
                one_line(f"WARNING, if this is an upgrade: {risk.title}. {risk.detail} {risk.default.advice}.")
            )

        replicated_accounts = (stream.account for stream in cluster.streams if stream.config.num_replicas > 1)
        yield from keys_lines(self._session, replicated_accounts)
        yield from self._notes_on_outages(cluster)

    def _notes_on_earlier_calls(self, schedule: _Schedule) -> Iterator[str]:
        """Yield which nodes an earlier call has restarted or stopped, which this call does not repeat."""
        skipped = self._in_state(NodeRestartState.SKIPPED)
        if skipped:
            last_time = max(schedule.record.last[RestartNode.action, name].at for name in skipped)
            yield f"An earlier call has restarted {listing(skipped)} ({last_time}). Use --no-resume to repeat that."
        stopped = sorted(schedule.begun - schedule.done)
        if stopped:
            and_command = " and run the command" if self._options.command else ""
            yield f"An earlier call has stopped {listing(stopped)}{and_command}. Use --no-resume to repeat that."

    def _notes_on_outages(self, cluster: Cluster) -> Iterator[str]:
        """Yield what is unavailable during the restarts, and what the doctor cannot see without the system account.

        Pauses are mentioned only if the plan proposes them. A user who gave ``--allow-pause`` has accepted them.
        """
        are_pauses_proposed = self._accepted_risks.pauses and not self._options.accepted_risks.pauses
        if are_pauses_proposed:
            yield "Streams and consumers with 1 or 2 replicas pause while their node is down."
        if cluster.size == 1:
            yield "Symphony is unavailable while its only node restarts."
        elif reports_no_streams(cluster) and self._key_plan is None:
            yield "Without the system account, the meta leader is unknown, and only leaders report on replicas."

    def _refuse_unsafe_nodes(self, refusals: Mapping[str, Sequence[GateRefusal]], to_restart: Sequence[str]) -> str:
        """Mark the nodes that must not restart as refused, and return lines that name them and give advice.

        ``refusals`` are by node name, and ``to_restart`` is in the order of the restarts. Return an empty string if
        none is refused. A loss of data alone refuses no node: it can still be confirmed.
        """
        absent = _down_or_cut_off(self._session.cluster)
        # in a terminal, no option is missing, because a person confirms the plan instead
        missing_options = [] if self._session.dialogue.can_ask else self._missing_options(to_restart)
        if missing_options:
            self._refuse_nodes_after_absent_one(to_restart, absent)

        risks_with_losses = replace(self._accepted_risks, losses=frozenset(refusals))
        advice = []
        for name, node_refusals in refusals.items():
            blocking = self._unaccepted(risks_with_losses, name, node_refusals)
            has_unconfirmed_loss = len(self._unaccepted(self._accepted_risks, name, node_refusals)) > len(blocking)
            if has_unconfirmed_loss:
                advice.append(f"The restart of {name} loses data. To confirm it, add {confirmation(name)}")
            if blocking:
                self._nodes[name].state = NodeRestartState.REFUSED
            # while a node is down or cut off, the caller names that as the cause instead
            if not absent:
                advice.extend(self._advice(name, blocking, risks_with_losses, missing_options))

        refused = self._in_state(NodeRestartState.REFUSED)
        if not refused:
            return ""
        lines = [f"{listing(refused)} must not be restarted now.", *dict.fromkeys(advice)]
        return "\n".join(lines) + "\n"

    def _refuse_nodes_after_absent_one(self, to_restart: Sequence[str], absent: Collection[str]) -> None:
        """Mark all nodes but the first as refused, if the first is ``absent``: down or cut off.

        This is for restarts that lack an option. While the first node is absent, the plan cannot show that the later
        ones need that option. They would be refused only after the first one has returned.
        """
        if to_restart[0] in absent:
            for name in to_restart[1:]:
                self._nodes[name].state = NodeRestartState.REFUSED

    def _advice(
        self, name: str, blocking: Sequence[GateRefusal], accepted_risks: AcceptedRisks, missing_options: Sequence[str]
    ) -> Iterator[str]:
        """Yield advice on the refusals that block a node's restart, except those that ``--allow-pause`` removes.

        ``missing_options`` are those that the caller offers anyway. ``--allow-unknown`` is the last resort, and is
        mentioned only without them and without ``--system-key``.
        """
        suggests_allow_unknown = not missing_options and not self._session.options.system_key
        # a refusal that remains even if pauses are accepted is one that --allow-pause does not remove
        with_pauses = replace(accepted_risks, pauses=True)
        for refusal in _only_quorum_if_lost(blocking):
            if refusal.ground is RefusalKind.UNKNOWN and suggests_allow_unknown:
                yield _OPTION_COSTS["--allow-unknown"]
            elif refusal.advice and self._unaccepted(with_pauses, name, (refusal,)):
                yield f"{refusal.advice}."

    def _confirm_losses(self, refusals: Mapping[str, Sequence[GateRefusal]]) -> AcceptedRisks:
        """Ask for the name of each node that loses data, and mark it as refused without that.

        Return the accepted risks with the losses of all these nodes, so the caller must stop if one is refused.
        """
        accepted_risks = self._accepted_risks
        for name, node_refusals in refusals.items():
            # only losses remain unaccepted here: any other refusal has ended the command already
            if self._unaccepted(accepted_risks, name, node_refusals):
                if not self._session.dialogue.agrees_to_loss(f"Lose this data on {name}", name):
                    self._nodes[name].state = NodeRestartState.REFUSED
                    self._print(f"The restart of {name} loses data. To confirm it, use {confirmation(name)}")
                accepted_risks = replace(accepted_risks, losses=accepted_risks.losses | {name})
        return accepted_risks

    async def _restart(
        self, change: ConfirmedChange, accepted_risks: AcceptedRisks, schedule: _Schedule
    ) -> RollingRestartResult:
        """Restart the pending nodes, mark each as restarted or failed, and return the result of the command."""
        session = self._session
        record = schedule.record
        restarts = self._restarts(schedule.pending, record, accepted_risks)
        # the steps that add a signing key to the system account; none unless such a key is planned
        first_steps, last_steps = key_steps(self._key_plan, session)
        # the record from which a later diagnosis reports this restart if it is interrupted
        work = restart_work(session, record.job.digest, schedule.pending, schedule.begun, self._options.command)
        missing_before = missing_accounts(session.report)
        runner = Runner(session, self._checklist, record)
        failure = None
        try:
            await runner.run_plan(change, [*first_steps, *restarts, *last_steps], work)
        except PlanFailed as error:
            # a cause with its own exit status, such as a journal that cannot be written, is raised and not reported
            error.raise_if_input_is_wrong(session.dialogue.notify)
            failure = error
        for restart in restarts:
            if failure is not None and failure.step is restart:
                self._nodes[restart.where].state = NodeRestartState.FAILED
            elif record.phase_of(restart) == journals.DONE:
                self._nodes[restart.where].state = NodeRestartState.RESTARTED
        if failure is not None:
            return self._result(FAILED, self._failure_message(failure))
        # an account that was created while a node was down reaches that node only at its resolver's next sync
        await await_new_accounts(session, missing_before, self._options.within)
        return self._summary()

    def _failure_message(self, failure: PlanFailed) -> str:
        """Return the error, the nodes that were not restarted, and how to continue."""
        waiting = self._in_state(NodeRestartState.PLANNED)
        not_restarted = f"Not restarted: {listing(waiting)}. " if waiting else ""
        remaining = [*self._in_state(NodeRestartState.FAILED), *waiting]
        # Do not advise to run the command again if a node has deleted data or the rollback (``way_back``) has failed,
        # because a repair must come first. Nor if no node is left to restart
        if isinstance(failure.cause, DataDeleted) or failure.way_back.problems or not remaining:
            # a repair comes before any further restart
            return f"{not_restarted}{failure}"
        needs_options = isinstance(failure.cause, GateRefused) and bool(self._missing_options(remaining))
        if needs_options and not self._session.dialogue.can_ask:
            next_step = self._next_step(remaining)
        else:
            next_step = "Run the same command again to continue."
        return f"{failure}\n{not_restarted}{next_step}"

    def _summary(self) -> RollingRestartResult:
        """Return the result after the last restart. It is incomplete if some nodes were unreachable."""
        cluster = self._session.cluster
        text = f"Restarted {listing(self._in_state(NodeRestartState.RESTARTED))}."
        versions = {_running_version(cluster, node.name) for node in cluster.nodes}
        known_versions = sorted(version for version in versions if version)
        if known_versions:
            text += f" The servers run {listing(known_versions)}."
        unreachable = self._in_state(NodeRestartState.UNREACHABLE)
        if unreachable:
            return self._result(INCOMPLETE, f"{text}\nNot restarted: {listing(unreachable)}.")
        return self._result(0, text)

    def _in_state(self, state: NodeRestartState) -> list[str]:
        return [name for name, node in self._nodes.items() if node.state is state]

    def _result(self, status: int, message: str) -> RollingRestartResult:
        """Return the result with an exit ``status``, and with the version that each node runs at the end."""
        for name, node in self._nodes.items():
            node.version = _running_version(self._session.cluster, name)
        return RollingRestartResult(
            status=status, dry_run=self._session.options.dry_run, message=message, nodes=list(self._nodes.values())
        )


def _service_commands(shell: NodeShell, cluster: Cluster, command: str, *, has_begun: bool) -> tuple[str, ...]:
    """Return the shell commands that remain for a node. The ``command`` of ``--run`` comes between stop and start.

    ``has_begun`` means that an earlier call has stopped the node and run that command.
    """
    node = node_of(cluster, shell.name)
    if has_begun and node.is_up:
        return ()
    if command and not has_begun:
        return *shell.control_commands(Operation.STOP), shell.filled(command), *shell.control_commands(Operation.START)
    return shell.control_commands(operation_for(node))


def _without_restarted(cluster: Cluster, names: Sequence[str], stopped_earlier: set[str]) -> list[str]:
    """Return the ``names`` without the nodes that an earlier call has stopped and that are up again."""
    up_again = {name for name in stopped_earlier if node_of(cluster, name).is_up}
    return [name for name in names if name not in up_again]


def _running_nodes(cluster: Cluster, names: Sequence[str]) -> list[Node]:
    """Return the nodes with these names that are up."""
    return [node for node in cluster.nodes if node.name in names and node.is_up]


def _stops_unseen_streams(cluster: Cluster, gate: Gate, names: Sequence[str]) -> bool:
    """Tell whether the cluster reports no streams, so that the effect of stopping one of these nodes is unknown."""
    return reports_no_streams(cluster) and any(gate.stopping((name,)).unknown for name in names)


def _describe_absent_nodes(cluster: Cluster) -> str:
    """Return a sentence for each node that is down or cut off from its peers, each followed by a space."""
    sentences = ""
    for name in _down_or_cut_off(cluster):
        state = "cut off" if node_of(cluster, name).is_up else "down"
        sentences += f"{name} is {state}. "
    return sentences


def _only_quorum_if_lost(refusals: Sequence[GateRefusal]) -> Sequence[GateRefusal]:
    """Return the refusals for a lost quorum if there are any, because all others follow from them; else all."""
    return [refusal for refusal in refusals if refusal.ground is RefusalKind.QUORUM] or refusals


def _down_or_cut_off(cluster: Cluster) -> list[str]:
    """Return the names of the nodes that are down, or that run without responding to the leaders of their streams."""
    return [node.name for node in cluster.nodes if node.is_down or is_cut_off(cluster, node)]


def _running_version(cluster: Cluster, name: str) -> str | None:
    """Return the version of a node's server; ``None`` if it is unknown or the node is not up."""
    node = cluster.node(name)
    if node is None or not node.is_up:
        return None
    return node.version.value if isinstance(node.version, Seen) else None


def _causes_pause(gate: Gate, name: str) -> bool:
    """Tell whether a node's stop pauses consumers, or streams with 1 or 2 replicas of which it has one."""
    consequences = gate.stopping((name,))
    if consequences.stopped_consumers:
        return True
    for unavailable in consequences.unavailable:
        stream = unavailable.stream
        has_replica_on_node = name in stream.listed_by or name in stream.assigned
        if stream.config.num_replicas < MIN_FAULT_TOLERANT and has_replica_on_node:
            return True
    return False


def _node_heading(cluster: Cluster, name: str, shell: NodeShell) -> str:
    """Return a node's heading in the plan, such as ``node1 (meta leader) on host1``."""
    remarks = []
    if name == meta_leader(cluster):
        remarks.append("meta leader")
    if not node_of(cluster, name).is_up:
        remarks.append("down")
    elif name in _down_or_cut_off(cluster):
        remarks.append("cut off")
    heading = name
    if remarks:
        heading += f" ({', '.join(remarks)})"
    if shell.control_host:
        heading += f" on {shell.control_host}"
    return one_line(heading)


def _refusal_lines(refusal: GateRefusal) -> list[str]:
    """Return a refusal as indented lines of the plan. A loss of data names more of its streams and consumers."""
    reason = refusal.text
    if refusal.items:
        limit = _MAX_LISTED_LOSSES if refusal.ground is RefusalKind.MEMORY else _MAX_LISTED_ITEMS
        reason += f": {first_few(refusal.items, limit)}"
    return wrapped(f"{one_line(reason)}.", "    ")
