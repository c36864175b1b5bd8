"""Access to the system account as a step of a plan: which node gets the key of ``system_key``, and at which start."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.login import LoginEndpoint
from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import NodeFailed, NodeShell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session import system_key
from symphony_doctor.changes.session.access import RepairAccess
from symphony_doctor.changes.session.restarter import Restarter, operation_for
from symphony_doctor.changes.session.server_resources import config_of
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged, ConfirmedChange, Declined
from symphony_doctor.common.errors import NotDoneError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats import nkey
from symphony_doctor.model.action import Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, confirmation, doctor_command, doctor_line, repair_advice
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import newest_token, system_account
from symphony_doctor.model.lookup import by_key, items_of, node_of
from symphony_doctor.model.membership import is_unformed
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.safety.empty_start import absent_interest_streams, at_risk_in_start
from symphony_doctor.safety.gate import Gate, RefusalKind, causes_of
from symphony_doctor.safety.lost_machines import is_host_unreachable
from symphony_doctor.safety.pending_edits import edits_of_operator
from symphony_doctor.safety.recovery import server_id
from symphony_doctor.safety.system_account_restart import (
    accepted_risks_of_restart,
    endangered_memory_streams,
    is_cut_off,
    lacking_files,
    needs_pause,
    refusal_of_key_restart,
)

_START_SECONDS: Final = 15.0
"""Seconds for which a node is awaited right after its start. They begin again while it loads streams."""

_ADD_KEY_LINE: Final = (
    "Add a signing key to the system account, with the operator's seed. It stays until `fix undo`. "
    "Open JetStream requests can time out."
)
PAUSE_COST: Final = "A peer is missing already, so the quorum is lost while one node restarts, and writes can fail"


class KeyFailed(NotDoneError):  # noqa: N818 - named by what it is
    """The system account did not get its key; the message names the reason."""


class KeyPlan(Struct, frozen=True):
    """The ``node`` that gets the key first, and sentences for a plan. ``is_extra``: no other step restarts it."""

    node: str
    is_extra: bool
    lines: tuple[str, ...]
    pauses: bool = False
    """the restart costs a quorum, which needs the permit ``--allow-pause``"""
    spreads: bool = True
    """false if the other nodes get the JWT in another way, as in a join"""


PUSH_ONLY: Final = KeyPlan(
    "", is_extra=True, lines=(_ADD_KEY_LINE, "Some servers have it already, so no node restarts for it.")
)
"""The plan that completes an interrupted attempt."""

FORESEEN_KEY: Final = KeyPlan(
    "",
    is_extra=True,
    lines=(_ADD_KEY_LINE, "One node can restart for it. Streams with one replica on that node pause meanwhile."),
)
"""The description of a key whose node can be chosen only after other steps."""


class _Candidate(NamedTuple):
    """A node whose files and service the doctor can reach. ``why_unsuitable`` is empty if it can take the key."""

    node: Node
    shell: NodeShell
    why_unsuitable: str


def lacks_system_account(cluster: Cluster, access: RepairAccess) -> bool:
    """Tell whether the doctor must still add its signing key to the system account, or finish adding it.

    It must add the key if it has neither credentials nor a seed for that account. It must finish if it relies on a key
    that it added earlier, and that key has not reached all nodes, as after an interrupted attempt.
    """
    account = system_account(cluster) or ""
    token = newest_token(account, cluster)
    if not access.has_key(account, cluster):
        return True
    # the doctor derives its key from a salt that it records in the JWT, so a salt shows that it has added the key
    has_doctor_key = token is not None and bool(token.key_salt)
    if account in access.given or not has_doctor_key:
        return False  # the login does not depend on a key that the doctor has added
    return _do_most_nodes_reject_login(cluster) or _is_key_missing_on_reachable_node(cluster, account)


def _do_most_nodes_reject_login(cluster: Cluster) -> bool:
    """Tell whether more than half of the running nodes have rejected the login to the system account."""
    up_nodes = [node for node in cluster.nodes if node.is_up]
    rejecting_nodes = [node for node in up_nodes if _has_rejected_login(node)]
    return len(rejecting_nodes) > len(up_nodes) / 2


def _is_key_missing_on_reachable_node(cluster: Cluster, account: str) -> bool:
    """Tell whether a running node has a JWT of the system ``account`` without the doctor's signing key.

    If a system login works, only the nodes that responded to it count. The others are cut off or have another
    identity, so a push of the JWT could not reach them.
    """
    nodes = [node for node in cluster.nodes if node.is_up]
    if _has_system_login(cluster):
        nodes = [node for node in nodes if isinstance(node.server, Seen)]
    return any(_has_jwt_without_key(node, account) for node in nodes)


def _has_rejected_login(node: Node) -> bool:
    return isinstance(node.server, Missing) and node.server.reason is Reason.IDENTITY_REFUSED


def _has_jwt_without_key(node: Node, account: str) -> bool:
    """Tell whether a node's resolver directory has a JWT of the account that lacks the doctor's signing key."""
    tokens = (file.token for file in items_of(node.account_files) if file.account == account)
    # only a JWT with the doctor's key has a salt
    return any(isinstance(token, Token) and not token.key_salt for token in tokens)


def _has_system_login(cluster: Cluster) -> bool:
    """Tell whether a login to the system account has succeeded during the diagnosis."""
    return any(login.means.is_system and login.failure is None for login in cluster.access)


def plan_key(
    cluster: Cluster,
    access: RepairAccess,
    shells: Mapping[str, NodeShell],
    restarting: Sequence[str] = (),
    lost: Collection[str] | None = None,
) -> KeyPlan | Refusal:
    """Plan how the system account gets the doctor's signing key, which the first server must load at a start.

    If a system login works already, a push is enough. Otherwise, use the first suitable node of those that are
    ``restarting`` anyway, else plan the cheapest extra restart. Refuse without the operator's seed, or if an extra
    restart is needed while a running node has no resolver directory.

    ``lost`` are the nodes that never return. Unless it is ``None``, the last resort is a restart that pauses writes.
    """
    try:
        system_key.node_with_operator_seed(access, cluster)
    except RepairRefused as error:
        return Refusal(str(error))
    if _has_system_login(cluster):
        return PUSH_ONLY

    candidates = _controllable_nodes(cluster, access, shells)
    without_resolver = [node.name for node in cluster.nodes if node.is_up and _has_no_full_resolver(node)]
    blank = [name for name, candidate in candidates.items() if _awaits_rebuild(cluster, candidate.node)]
    plan = _plan_with_existing_restart(restarting, candidates, (*without_resolver, *blank))
    if plan is not None:
        return plan
    if without_resolver:
        # streams may lack their replica on that node, and would lose their quorum while another node restarts
        name = without_resolver[0]
        return Refusal(
            f"the system account cannot get a key: {name} has no full resolver. Repair CF004 first",
            frozenset({("CF004", name)}),
        )
    return _plan_extra_restart(cluster, access, candidates, lost)


def _controllable_nodes(
    cluster: Cluster, access: RepairAccess, shells: Mapping[str, NodeShell]
) -> dict[str, _Candidate]:
    """Return, by name, the nodes for which the doctor has a shell and access to the files."""
    candidates = {}
    for node in cluster.nodes:
        if node.name in shells and access.has_files(node.name):
            shell = shells[node.name]
            candidates[node.name] = _Candidate(node, shell, why_unsuitable=_why_unsuitable(cluster, node, shell))
    return candidates


def _plan_with_existing_restart(
    restarting: Sequence[str], candidates: Mapping[str, _Candidate], without_resolver: Collection[str]
) -> KeyPlan | None:
    """Plan that the first suitable node which restarts anyway loads the new signing key. ``None`` if none is suitable.

    A node without a resolver directory qualifies too, because the caller can configure one before the restart.
    """
    for name in restarting:
        is_suitable = name in candidates and not candidates[name].why_unsuitable
        if is_suitable or name in without_resolver:
            lines = (_ADD_KEY_LINE, f"{name} reads it at its next start, so it needs no further restart.")
            return KeyPlan(name, is_extra=False, lines=lines)
    return None


def _plan_extra_restart(
    cluster: Cluster, access: RepairAccess, candidates: Mapping[str, _Candidate], lost: Collection[str] | None
) -> KeyPlan | Refusal:
    """Plan the cheapest safe restart of one of the ``candidates``, only to load the system account's new signing key.

    If none is safe, accept a pause of writes, provided that the missing peers never return: stale peers, or the nodes
    in ``lost``. If ``lost`` is ``None``, never accept a pause. If no restart remains, refuse with the reasons.
    """
    gate = Gate(cluster, is_preview=True)
    cheapest_first = sorted(candidates.values(), key=lambda candidate: _restart_cost(gate, access, candidate.node))

    ways = (False, True) if needs_pause(cluster, lost or ()) else (False,)
    # only the last way explains a refusal: without a pause, the reason would be the peer that is to be removed
    refusal_by_node = {}
    for pauses in ways:
        for node, shell, why_unsuitable in cheapest_first:
            if pauses and not node.is_up:
                continue
            refusal = why_unsuitable or refusal_of_key_restart(gate, node, operation_for(node), pauses=pauses)
            if not refusal and (files := edits_of_operator(cluster, node)):
                refusal = f"{node.name} would load the edit of {join_names(files)} that was made after its start"
            if refusal:
                refusal_by_node[node.name] = refusal
                continue
            lines = (_ADD_KEY_LINE, *_restart_lines(gate, node, shell))
            if not pauses:
                return KeyPlan(node.name, is_extra=True, lines=lines)
            if lost is None:
                return _refusal_of_pause(cluster)
            return KeyPlan(node.name, is_extra=True, lines=(*lines, f"{PAUSE_COST}."), pauses=True)
    return _refusal(gate, access, candidates, refusal_by_node, lost or ())


def _refusal_of_pause(cluster: Cluster) -> Refusal:
    """Return the refusal of a restart that costs the quorum only because of a stale peer, with the way out."""
    ssh = ("--ssh",) if any(node.directory is None for node in cluster.nodes) else ()
    removal = doctor_line("fix --select JS007 --restart --allow-pause --system-key", *ssh)
    return Refusal(
        "access to the system account needs one restart of a node. With a stale peer, that stops writes for some "
        f"seconds. To accept this and remove the peer, run:\n  {removal}",
        frozenset({("JS007", "")}),
    )


def _restart_cost(gate: Gate, access: RepairAccess, node: Node) -> tuple[bool, int, bool]:
    """Return a sort key that prefers idle nodes, then few paused streams and consumers, then local nodes."""
    impact = gate.stopping((node.name,))
    is_serving = not node.is_down and not is_cut_off(gate.cluster, node)
    paused_count = len(impact.unavailable) + len(impact.stopped_consumers)
    is_remote = node.name in access.remote
    return is_serving, paused_count, is_remote


def _awaits_rebuild(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node that lacks interest streams has no resolver directory until its files are rebuilt."""
    return node.is_down and not system_key.has_resolver(node) and bool(absent_interest_streams(cluster, node))


def _has_no_full_resolver(node: Node) -> bool:
    """Tell whether a node's nats.config has a resolver without a directory, such as a memory resolver."""
    if not isinstance(node.nats_config, Seen):
        return False
    resolver = node.nats_config.value.resolver
    return resolver is not None and resolver.directory is None


def _refusal(
    gate: Gate,
    access: RepairAccess,
    candidates: Mapping[str, _Candidate],
    refusal_by_node: Mapping[str, str],
    lost: Collection[str],
) -> Refusal:
    """Explain why no node can restart to load the system account's new signing key.

    The text has the first two different reasons, the other nodes that are cut off, and advice. ``candidates`` are the
    nodes that the doctor can control, by name, and ``refusal_by_node`` has the reason against the restart of each.
    ``lost`` nodes never return, so the advice omits them.
    """
    cluster = gate.cluster
    sentences = ["access to the system account needs one restart of a node", *_first_two_reasons(refusal_by_node)]
    uncontrolled_nodes = [node for node in cluster.nodes if node.name not in candidates]
    sentences.extend(f"{node.name} is cut off" for node in uncontrolled_nodes if is_cut_off(cluster, node))
    sentences.append(_refusal_advice(gate, access, candidates, lost))

    refused_nodes = [candidates[name].node for name in refusal_by_node]
    causes = frozenset(_causes_of_refusals(gate, refused_nodes))
    return Refusal(". ".join(sentences), causes)


def _first_two_reasons(refusal_by_node: Mapping[str, str]) -> list[str]:
    """Return a sentence for each of the first two different refusals.

    Refusals that differ only in the node's name share a sentence, which ends with "the same for node2 and node3".
    """
    nodes_by_reason = by_key((reason.replace(name, ""), name) for name, reason in refusal_by_node.items())
    sentences = []
    for first_name, *other_names in islice(nodes_by_reason.values(), 2):
        sentence = refusal_by_node[first_name]
        if other_names:
            sentence += f"; the same for {join_names(other_names)}"
        sentences.append(sentence)
    return sentences


def _causes_of_refusals(gate: Gate, nodes: Sequence[Node]) -> Iterator[tuple[str, str]]:
    """Yield the check code and the node name of each finding that can explain why these nodes must not restart."""
    for node in nodes:
        if node.is_down:
            yield from causes_of(RefusalKind.CONFIGURATION, node.name)
            yield from ((fault.code, node.name) for fault in gate.cluster.start_faults if fault.node == node.name)
        for gate_refusal in gate.gate_refusals((node.name,), operation_for(node)):
            yield from gate_refusal.causes(node.name)


def _refusal_advice(
    gate: Gate, access: RepairAccess, candidates: Mapping[str, _Candidate], lost_nodes: Collection[str]
) -> str:
    """Return the user's best next step if no node can restart to load the system account's new signing key.

    ``candidates`` are the nodes that the doctor can control, by name. In order of preference: give access to another
    node that is not permanently lost, name a service command, save or give up the data that a restart would lose, or
    repair the fault that the refusal has named.
    """
    if is_unformed(gate.cluster) and gate.cluster.size > 1:
        return repair_advice()  # only `fix` can restart an instance that has got its cluster block
    alternatives = [name for name in unread_key_candidates(gate.cluster, access) if name not in lost_nodes]
    if alternatives:
        return f"With {node_options()}, the doctor could use {join_names(alternatives)}"
    if not candidates:
        return "Use --service for the command that restarts a node"
    for name, (node, _, why_unsuitable) in candidates.items():
        is_edited = not why_unsuitable and edits_of_operator(gate.cluster, node)
        if is_edited and not refusal_of_key_restart(gate, node, Operation.RESTART):
            return f"Review the edit. If it is right, load it with {doctor_command('restart', name, '--system-key')}"
    for name, candidate in candidates.items():
        would_lose_data = not candidate.why_unsuitable and gate.stopping((name,)).lost
        if would_lose_data:
            # `--system-key` lets that restart, with its confirmed loss, add the key too
            return f"Let the owners scale that data to 3 replicas, or give it up with `restart {name} --system-key`"
    if any(endangered_memory_streams(gate.cluster, candidate.node) for candidate in candidates.values()):
        return "Start the missing node again, or let the owners save and delete such streams"
    return "Repair that first"


def unread_key_candidates(cluster: Cluster, access: RepairAccess) -> list[str]:
    """Return the nodes whose files were not read, but which could probably restart for the system account's key."""
    gate = Gate(cluster, is_preview=True)
    if not access.nodes_with_operator_seed(cluster):
        return []  # the key could not be signed into the JWT
    names = []
    for node in cluster.nodes:
        # a node has a directory only if the doctor was given access to its files
        if node.directory is not None or is_host_unreachable(cluster, node):
            continue
        if node.is_down or not refusal_of_key_restart(gate, node, Operation.RESTART):
            names.append(node.name)
    return names


def _why_unsuitable(cluster: Cluster, node: Node, shell: NodeShell) -> str:
    """Return why a node cannot load the system account's new key, even if it restarts anyway; empty if it can."""
    can_write_resolver = system_key.has_resolver(node) and (node.is_up or shell.works_while_stopped)
    if not can_write_resolver:
        return f"{node.name} has no resolver directory that the doctor can write"
    if streams := lacking_files(cluster, node):
        return f"{node.name} must not restart, because it may lead {first_few(streams, 3)} without having the files"
    return ""


def _restart_lines(gate: Gate, node: Node, shell: NodeShell) -> Iterator[str]:
    """Yield the lines of a plan on the restart of a node: its commands, and its effect on clients."""
    name = node.name
    size = gate.cluster.size
    operation = operation_for(node)
    impact = gate.stopping((name,))
    yield f"{operation.capitalize()} {name}: {'; '.join(shell.control_commands(operation))}"
    if not node.is_up:
        return
    if size == 1:
        yield f"Symphony is unavailable while {name} restarts."
        if loss := loss_of_key_restart(gate.cluster, name):
            yield f"{loss}."
        return
    yield f"The clients of {name} reconnect; {impact.peers_left} of {size} nodes remain up."
    paused = [unavailable.stream.name for unavailable in impact.unavailable]
    paused.extend(f"{consumer.stream.name} > {consumer.name}" for consumer in impact.stopped_consumers)
    if paused:
        yield f"Unavailable during the restart: {first_few(paused, 5)}."
    if impact.unknown and not all(isinstance(other.stored_copies, Seen) for other in gate.cluster.nodes):
        yield "Without the files of all nodes, it is unknown whether their replicas are in sync."


@asynccontextmanager
async def adding_key(change: ConfirmedChange, plan: KeyPlan) -> AsyncIterator[None]:
    """Add the signing key to the system account, or continue an interrupted attempt.

    If the block does not restart the plan's node (``plan.is_extra``), that happens before the block, with a restart if
    needed, and a failure raises a ``DoctorError``. Otherwise it happens when the block starts that node. A failure is
    then only reported, and the block continues without the system account.
    """
    addition = KeyAddition(change.session, plan)
    try:
        await addition.begin()
        if plan.is_extra:
            if addition.awaits_start:
                await _restart_for_key(change, plan)
            await addition.finish()
        yield
        # nodes that the block has started may still lack the key
        await addition.finish()
    finally:
        addition.cancel()


def loss_of_key_restart(cluster: Cluster, name: str) -> str:
    """Return a sentence on the data that the restart of a single server for the key can lose; empty if it has none."""
    if cluster.size != 1 or not name or not node_of(cluster, name).is_up:
        return ""
    effects = Gate(cluster).stopping((name,))
    if effects.lost:
        return f"The restart of {name} loses {first_few([copy.words for copy in effects.lost], 5)}"
    if effects.unknown:
        return f"The restart of {name} empties all streams in memory. Only the system account can list them"
    return ""


def require_accepted_loss(session: ChangeSession, plan: KeyPlan) -> None:
    """Raise ``Declined`` if the restart for the key can lose data, and the user does not confirm the node's name."""
    loss = loss_of_key_restart(session.cluster, plan.node)
    if loss and not session.confirms_loss(plan.node, loss):
        raise Declined(f"{loss}. To accept that, use {confirmation(plan.node)}")


async def _restart_for_key(change: ConfirmedChange, plan: KeyPlan) -> None:
    """Restart the plan's node so that it loads the system account's new signing key, and wait until it has recovered.

    First diagnose again, and raise ``ClusterChanged`` if the node cannot be used for this any more. A node that is down
    is only started. With ``plan.pauses``, the user has accepted that the restart costs a quorum for a moment.
    """
    session = change.session
    name = plan.node
    _, cluster = await session.diagnose()
    node = cluster.node(name) or Node(name)
    shells = session.shells
    if name not in shells:
        raise ClusterChanged(f"{name} is unreachable")
    if reason := _why_unsuitable(cluster, node, shells[name]):
        raise ClusterChanged(reason)
    accepted_risks = accepted_risks_of_restart(cluster, node, pauses=plan.pauses)
    restarter = Restarter(change, accepted_risks)
    operation = operation_for(node)
    # without a quorum the node cannot become healthy, so wait only until it is up
    is_up_enough = not Gate(cluster).has_quorum
    async with session.locks.held(others=[shells[name]]):
        diagnosis_before = await restarter.control(shells[name], operation)
        former_server_id = server_id(cluster, name)
        # the server with the former ID must have ended. With ``is_repair``, the replicas of a node that was unhealthy
        # before are not awaited
        await restarter.recover(
            name, diagnosis_before, is_up_enough=is_up_enough, former=former_server_id, is_repair=True
        )


class KeyAddition:
    """One attempt to add the key, with its step in the journal."""

    _key: system_key.SystemKey
    _record: journals.StepJournal | None = None
    _needs_push = False
    """the key was written, and a node that was down may lack it"""
    _last_message = ""

    def __init__(self, session: ChangeSession, plan: KeyPlan) -> None:
        self._session = session
        self._plan = plan

    @property
    def awaits_start(self) -> bool:
        """Tell whether a push was not enough, and the node has not started since."""
        return self._plan.node in self._session.key_starts

    @property
    def is_accepted(self) -> bool:
        """Tell whether a server has accepted the key."""
        return self._record is not None and bool(self._last_message)

    def cancel(self) -> None:
        """Withdraw the key from the next start of the plan's node. This has no effect once the node has started."""
        self._session.key_starts.pop(self._plan.node, None)

    async def begin(self) -> None:
        """Begin to add the doctor's signing key to the system account.

        If a server accepts the key already, as after an interrupt, push the JWT from there to all servers. Otherwise,
        or if the push fails, register the key in ``key_starts``, so that the next start of the plan's node loads it.

        A plan without a node can only push. It raises ``ClusterChanged`` if no server accepts the key, and leaves a
        failed push for ``finish`` to retry.
        """
        async with self._reporting_failure():
            node = self._session.cluster.node(self._plan.node)
            if node is not None and (_has_no_full_resolver(node) or _awaits_rebuild(self._session.cluster, node)):
                # the JWT cannot be written yet: the caller configures the resolver directory before that start
                self._session.key_starts[node.name] = self._around_start
                return
            await self._load_key()
            accepting_servers = await self._key.accepting()
            if accepting_servers:
                self._begin_step()
                self._needs_push = True
                with suppress(RepairFailed):
                    is_pushed = await self._push_when_accepted(seconds=0.0)
                    if is_pushed:
                        # with the new login, the session can read the servers' reports
                        await self._session.diagnose()
                        return
            if self._plan.node:
                require_accepted_loss(self._session, self._plan)
                self._session.key_starts[self._plan.node] = self._around_start
            elif not self._needs_push:
                # no push was begun, and the plan has no node that could load the key
                raise ClusterChanged("no server accepts the key")

    async def finish(self) -> None:
        """Push the system account's new key if some nodes may still lack it, and diagnose again with the new access.

        It is a failure if no server accepts the key. If the push fails and only one server has the key, remove it.
        """
        if not self._needs_push:
            return
        async with self._reporting_failure():
            try:
                is_accepted = await self._push_when_accepted(seconds=0.0)
                if not is_accepted:
                    raise RepairRefused(f"{self._key.node.name} has not started with it")
            except RepairFailed as error:
                await self._remove_if_isolated(str(error))
                raise
        self._needs_push = False
        await self._session.diagnose()

    @asynccontextmanager
    async def _around_start(self) -> AsyncIterator[None]:
        """Write the JWT with the key before the block starts the node, and push it to the other servers afterwards."""
        async with self._reporting_failure():
            await self._make_resolver_directory()
            await self._load_key()
            self._begin_step()
            await self._key.write()
            self._needs_push = True
        cluster = self._session.cluster
        if not self._needs_push and at_risk_in_start(cluster, node_of(cluster, self._plan.node)):
            raise KeyFailed(f"{self._plan.node} was not started: its empty store needs the system account")
        yield
        # false if the write has failed and `_reporting_failure` has only printed that
        if self._needs_push:
            with suppress(RepairRefused, RepairFailed):  # ``finish`` tries again, and reports
                await self._push_when_accepted(_START_SECONDS)

    async def _make_resolver_directory(self) -> None:
        """Create the resolver directory of a blank node. Its server would do that too late for the key."""
        session = self._session
        node = node_of(session.cluster, self._plan.node)
        config = config_of(node)
        directory = config.resolver.directory if config and config.resolver else None
        shell = session.shells.get(node.name)
        if directory is None or shell is None or not _awaits_rebuild(session.cluster, node):
            return
        is_located = isinstance(node.account_files, Missing) and node.account_files.is_absence
        path = shell.path(node.account_files.where) if is_located else shell.data_path(directory.value)
        await files.make_directories(shell, path)
        await session.observe()

    async def _remove_if_isolated(self, push_failure: str) -> None:
        """After a failed push, remove the new key and raise ``RepairFailed`` if only one server accepts it.

        A diagnosis that logs in with this key would see no other server. ``push_failure`` is the error of the push.
        """
        cluster = await self._session.observe()
        key = replace(self._key, cluster=cluster)
        if self._record is None:
            return  # no journal step is open, so no key needs removal
        accepting_servers = await key.accepting()
        if len(accepting_servers) == 1:
            await key.remove(self._record.entry(journals.FAILED), self._session.journal)
            self._record = None  # the step is undone, and must not be recorded as failed
            raise RepairFailed(f"{key.node.name} could not pass it on, so it was removed again ({push_failure})")

    async def _load_key(self) -> None:
        """Read the system account's JWT and the operator's seed from the files of the nodes."""
        session = self._session
        self._key = await system_key.find(session.access, session.cluster, session.request.seconds, self._plan.node)

    def _begin_step(self) -> None:
        """Add the key to the JWT in memory, and record in the journal that the step has begun."""
        journal = self._session.journal
        former_issued_at = self._key.jwt.issued_at
        key = self._key.with_key()
        self._key = key
        public_key = nkey.public_of_seed(key.seed or "")
        step_id = _step_id_for_key(journal, public_key)
        title = "Add a signing key to the system account"
        parameters = {"account": key.jwt.subject, "key": public_key, "node": key.node.name}
        self._record = journal.step(step_id, system_key.ACTION, title, key.path, **parameters)
        self._record.began({"issued_at": former_issued_at, "jwt": key.path})

    async def _push_when_accepted(self, seconds: float) -> bool:
        """Wait until a server accepts the system account's new key, then push it and complete the journal's step.

        Return false if none accepts it within ``seconds``; 0 means one attempt. The time begins again while a node
        loads its streams.
        """
        # only find the running servers, without logging in with a key that they may still reject
        without_login = self._session.at(replace(self._session.request, uses_seeds=False))
        async for attempt in poll(seconds, every=0.5):
            cluster = await without_login.observe()
            key = replace(self._key, cluster=cluster)
            # the record exists from the moment that the key is added to the JWT
            if self._record is not None:
                accepting_servers = await key.accepting()
                if accepting_servers:
                    await self._complete_step(self._record, key, accepting_servers)
                    return True
            if any(node.loading for node in cluster.nodes):
                attempt.extend(seconds)
        return False

    async def _complete_step(
        self, record: journals.StepJournal, key: system_key.SystemKey, accepting_servers: list[LoginEndpoint]
    ) -> None:
        """Finish the journal's step for the system account's new key, which the ``accepting_servers`` have loaded.

        First push the key to the other servers, if the plan includes that. Print the result unless it is the same as
        before.
        """
        if self._plan.spreads:
            accepted_count = await key.push(accepting_servers)
            # a node that is down needs another push later
            self._needs_push = len(key.endpoints) < self._key.cluster.size
        else:
            accepted_count = len(accepting_servers)
            self._needs_push = False
        message = f"{plural(accepted_count, 'server')} accepted the key"
        record.write(journals.DONE, message)
        if message != self._last_message:
            undo_command = doctor_line("fix undo", record.template.step)
            self._session.dialogue.notify(f"{message}. To remove it: {undo_command}")
        self._last_message = message

    @asynccontextmanager
    async def _reporting_failure(self) -> AsyncIterator[None]:
        """Record in the journal that the block has failed to add the key to the system account.

        Raise ``KeyFailed`` if adding the key is a separate step (``is_extra``). If it only accompanies a restart that
        is needed anyway, print the failure and suppress it, so that the restart continues.
        """
        try:
            yield
        except (RepairRefused, RepairFailed, NodeFailed) as error:
            self._needs_push = False
            message = f"The system account did not get its key: {error}"
            if self._record is not None:
                self._record.write(journals.FAILED, str(error))
                message += f". To remove what was written: {doctor_line('fix undo', self._record.template.step)}"
            if self._plan.is_extra:
                raise KeyFailed(message) from None
            self._session.dialogue.notify(message)


def _step_id_for_key(journal: journals.Journal, public_key: str) -> str:
    """Return the step ID of an earlier attempt to add this key, else a new ID."""
    for entry in journal.entries():
        if entry.action == system_key.ACTION and entry.parameters["key"] == public_key:
            return entry.step
    return f"{secrets.token_hex(3)}-1"
