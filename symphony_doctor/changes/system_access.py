"""Access to the system account as a step of a plan: which node gets the key of ``system_key``, and at which start."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes import system_key
from symphony_doctor.changes.access import RepairAccess
from symphony_doctor.changes.node_shell import NodeFailed, NodeShell
from symphony_doctor.changes.restarter import Restarter, operation_for
from symphony_doctor.changes.session import Change, ChangeSession, Outdated
from symphony_doctor.errors import NotDoneError
from symphony_doctor.formats.nats import nkey
from symphony_doctor.model.action import Refusal, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import Operation, doctor_line
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.keys import newest_token, system_account, trusted_signers
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import first_few, join_names, plural
from symphony_doctor.polling import poll
from symphony_doctor.safety.blind_restart import (
    consent_to_restart,
    is_cut_off,
    lacking_files,
    needs_pause,
    restart_obstacle,
)
from symphony_doctor.safety.gate import Gate
from symphony_doctor.safety.lost_machines import is_host_unreachable
from symphony_doctor.safety.recovery import server_id

_STARTS_WITHIN: Final = 15.0
"""Seconds for which a node is awaited right after its start. They begin again while it loads streams."""

_KEY: Final = (
    "Add a signing key to the system account, with the operator's seed. It stays until `fix undo`. "
    "Open JetStream requests can time out."
)
_PAUSE: Final = "A peer is missing already, so writes can fail until the restart is over."


class KeyFailed(NotDoneError):  # noqa: N818 - named by what it is
    """The system account did not get its key; the message names the reason."""


class KeyPlan(Struct, frozen=True):
    """The ``node`` that gets the key first, and sentences for a plan. ``is_extra``: no other step restarts it."""

    node: str
    is_extra: bool
    lines: tuple[str, ...]
    pauses: bool = False
    """the restart costs a quorum, which needs the consent of ``--allow-pause``"""
    spreads: bool = True
    """false if the other nodes get the JWT in another way, as in a join"""


PUSH_ONLY: Final = KeyPlan("", is_extra=True, lines=(_KEY, "Some servers have it already, so no node restarts for it."))
"""The rest of an interrupted attempt."""


def lacks_system_account(cluster: Cluster, access: RepairAccess) -> bool:
    """Tell whether no login to the system account works, or an interrupted attempt has left servers without the key."""
    account = system_account(cluster) or ""
    token = newest_token(account, cluster)
    if not access.has_key(account, cluster):
        return True
    if account in access.given or token is None or not token.key_salt:
        return False
    up = [node for node in cluster.nodes if node.is_up]
    rejecting = sum(isinstance(each.server, Missing) and each.server.reason is Reason.IDENTITY_REFUSED for each in up)
    # a push cannot reach a minority that is cut off, or that has another identity
    reached = (node for node in up if isinstance(node.server, Seen) or not _has_login(cluster))
    held = (each.token for node in reached for each in items_of(node.account_files) if each.account == account)
    return 2 * rejecting > len(up) or any(isinstance(each, Token) and not each.key_salt for each in held)


def _has_login(cluster: Cluster) -> bool:
    return any(each.means.is_system and each.failure is None for each in cluster.access)


def plan_key(
    cluster: Cluster,
    access: RepairAccess,
    shells: Mapping[str, NodeShell],
    restarting: Sequence[str] = (),
    lost: Collection[str] | None = None,
) -> KeyPlan | Refusal:
    """Choose the node for the key: the first of those that are ``restarting`` anyway, else the cheapest one.

    With ``lost``, the nodes that never return, the last resort is a plan that ``pauses``.
    """
    try:
        system_key.seed_holder(access, cluster)
    except RepairRefused as error:
        return Refusal(str(error))
    if _has_login(cluster):
        return PUSH_ONLY
    nodes = {each.name: each for each in cluster.nodes if each.name in shells and access.has_files(each.name)}
    flaws = {name: _flaw(cluster, node, shells[name]) for name, node in nodes.items()}
    unshared = [each.name for each in cluster.nodes if each.is_up and _has_no_full_resolver(each)]
    # the caller's edit can give such a node its resolver before the restart
    if name := next((each for each in restarting if flaws.get(each) == "" or each in unshared), ""):
        lines: tuple[str, ...] = (_KEY, f"{name} reads it at its next start, so it needs no further restart.")
        return KeyPlan(name, is_extra=False, lines=lines)
    if unshared:
        # its streams may lack that replica too, and would lose their quorum with another node
        return Refusal(f"the system account cannot get a key: {unshared[0]} has no full resolver. Repair CF004 first")
    gate = Gate(cluster, is_preview=True)

    def cost(node: Node) -> tuple[bool, int, bool]:
        stop = gate.stopping((node.name,))
        is_idle = node.is_down or is_cut_off(cluster, node)
        return not is_idle, len(stop.unavailable) + len(stop.stopped_consumers), node.name in access.remote

    reasons = []
    for node in sorted(nodes.values(), key=cost):
        if not (why := flaws[node.name] or restart_obstacle(gate, node, operation_for(node))):
            return KeyPlan(node.name, is_extra=True, lines=(_KEY, *_costs(gate, node, shells[node.name])))
        reasons.append(why)
    for node in sorted(nodes.values(), key=cost) if lost is not None and needs_pause(cluster, lost) else ():
        if node.is_up and not (flaws[node.name] or restart_obstacle(gate, node, Operation.RESTART, pauses=True)):
            lines = (_KEY, *_costs(gate, node, shells[node.name]), _PAUSE)
            return KeyPlan(node.name, is_extra=True, lines=lines, pauses=True)
    return _refusal(gate, access, flaws, reasons, lost or ())


def _has_no_full_resolver(node: Node) -> bool:
    config = node.nats_config
    return isinstance(config, Seen) and config.value.resolver is not None and config.value.resolver.directory is None


def _refusal(
    gate: Gate, access: RepairAccess, flaws: Mapping[str, str], reasons: Sequence[str], lost: Collection[str]
) -> Refusal:
    cluster = gate.cluster
    step = "Repair that first" if flaws else "Use --service for the command that restarts a node"
    if name := next((each for each in flaws if not flaws[each] and gate.stopping((each,)).lost), ""):
        step = f"Let the owners scale that data to 3 replicas, or give it up with `restart {name} --system-key`"
    if others := [name for name in unread_takers(cluster, access) if name not in lost]:
        step = f"With --ssh or --node, the doctor could use {join_names(others)}"
    away = [f"{each.name} is cut off" for each in cluster.nodes if each.name not in flaws and is_cut_off(cluster, each)]
    return Refusal(". ".join(("access to the system account needs one restart of a node", *reasons[:2], *away, step)))


def unread_takers(cluster: Cluster, access: RepairAccess) -> list[str]:
    """Return the nodes that could probably take the key, if their files were reached."""
    gate = Gate(cluster, is_preview=True)
    has_seed = access.holders(trusted_signers(cluster), cluster)
    unread = (each for each in cluster.nodes if each.directory is None and has_seed)
    unread = (each for each in unread if not is_host_unreachable(cluster, each))
    return [each.name for each in unread if each.is_down or not restart_obstacle(gate, each, Operation.RESTART)]


def _flaw(cluster: Cluster, node: Node, shell: NodeShell) -> str:
    """Return why a node cannot take the key even if it restarts anyway; empty if it can."""
    if not system_key.has_resolver(node) or not (node.is_up or shell.works_while_stopped):
        return f"{node.name} has no resolver directory that the doctor can write"
    if streams := lacking_files(cluster, node):
        return f"{node.name} must not restart, because it may lead {first_few(streams, 3)} without having the files"
    return ""


def _costs(gate: Gate, node: Node, shell: NodeShell) -> Iterator[str]:
    name = node.name
    size = gate.cluster.size
    operation = operation_for(node)
    stop = gate.stopping((node.name,))
    yield f"{operation.capitalize()} {name}: {'; '.join(shell.control_commands(operation))}"
    if node.is_up and size == 1:
        yield f"Symphony is unavailable while {name} restarts, and streams in memory lose their messages."
    elif node.is_up:
        yield f"The clients of {name} reconnect; {stop.peers_left} of {size} nodes remain up."
        paused = [each.stream.name for each in stop.unavailable]
        if paused := paused + [f"{each.stream.name} > {each.name}" for each in stop.stopped_consumers]:
            yield f"Unavailable during the restart: {first_few(paused, 5)}."
        if stop.unknown:
            yield "Without the system account, it is unknown whether all replicas on the other nodes are in sync."


@asynccontextmanager
async def adding_key(change: Change, plan: KeyPlan) -> AsyncIterator[None]:
    """Add the key: at once if it ``is_extra``, else when the block starts its node. An interrupted attempt continues.

    Only the former raises a ``DoctorError``. The latter reports a failure, and the block continues without the account.
    """
    session = change.session
    addition = _Addition(change.session, plan)
    try:
        await addition.begin()
        if plan.is_extra:
            if plan.node in session.key_starts:
                await _restart(change, plan)
            await addition.finish()
        yield
        await addition.finish()
    finally:
        session.key_starts.pop(plan.node, None)


async def _restart(change: Change, plan: KeyPlan) -> None:
    session = change.session
    name = plan.node
    _, cluster = await session.diagnose()
    node = cluster.node(name) or Node(name)
    shells = session.shells
    if why := _flaw(cluster, node, shells[name]) if name in shells else f"{name} is unreachable":
        raise Outdated(why)
    restarter = Restarter(change, consent_to_restart(cluster, node, pauses=plan.pauses))
    operation = operation_for(node)
    is_up_enough = not Gate(cluster).has_quorum
    async with session.locks.held(others=[shells[name]]):
        before = await restarter.control(shells[name], operation)
        await restarter.recover(
            name, before, is_up_enough=is_up_enough, former=server_id(cluster, name), is_repair=True
        )


class _Addition:
    """One attempt to add the key, with its step in the journal."""

    _key: system_key.SystemKey
    _record: journals.StepRecord | None = None
    _is_due = False
    """the key was written, and a node that was down may lack it"""
    _told = ""

    def __init__(self, session: ChangeSession, plan: KeyPlan) -> None:
        self._session = session
        self._plan = plan

    async def begin(self) -> None:
        """Spread the key if a server accepts it already. Otherwise, leave it to the next start of the node."""
        async with self._reporting():
            node = self._session.cluster.node(self._plan.node)
            if node is not None and _has_no_full_resolver(node):
                self._session.key_starts[node.name] = self._around_start
                return
            await self._find()
            if await self._key.accepting():
                self._begin_step()
                self._is_due = True
                with suppress(RepairFailed):
                    if await self._spread(0.0):
                        await self._session.diagnose()
                        return
            if self._plan.node:
                self._session.key_starts[self._plan.node] = self._around_start
            elif not self._is_due:
                raise Outdated("no server accepts the key")

    async def finish(self) -> None:
        """Spread the key to the nodes that have started since it was written, and diagnose with it."""
        if self._is_due:
            async with self._reporting():
                try:
                    if not await self._spread(0.0):
                        raise RepairRefused(f"{self._key.node.name} has not started with it")
                except RepairFailed as error:
                    await self._take_back(str(error))
                    raise
            self._is_due = False
            await self._session.diagnose()

    @asynccontextmanager
    async def _around_start(self) -> AsyncIterator[None]:
        async with self._reporting():
            await self._find()
            self._begin_step()
            await self._key.write()
            self._is_due = True
        yield
        if self._is_due:
            with suppress(RepairRefused, RepairFailed):  # ``finish`` tries again, and reports
                await self._spread(_STARTS_WITHIN)

    async def _take_back(self, why: str) -> None:
        """Remove a key that only one server accepts: a diagnosis with it would see that server alone."""
        key = replace(self._key, cluster=await self._session.observe())
        if self._record is not None and len(await key.accepting()) == 1:
            await key.remove(self._record.entry(journals.FAILED), self._session.journal)
            self._record = None
            raise RepairFailed(f"{key.node.name} could not pass it on, so it was removed again ({why})")

    async def _find(self) -> None:
        session = self._session
        self._key = await system_key.find(session.access, session.cluster, session.request.seconds, self._plan.node)

    def _begin_step(self) -> None:
        journal = self._session.journal
        issued_at = self._key.jwt.issued_at
        key = self._key = self._key.with_key()
        public = nkey.public_of_seed(key.seed or "")
        earlier = (each for each in journal.entries() if each.action == system_key.ACTION)
        step = next((each.step for each in earlier if each.parameters["key"] == public), f"{secrets.token_hex(3)}-1")
        title = "Add a signing key to the system account"
        parameters = {"key": public, "node": key.node.name}
        self._record = journal.step(step, system_key.ACTION, title, key.path, account=key.jwt.subject, **parameters)
        self._record.began({"issued_at": issued_at, "jwt": key.path})

    async def _spread(self, seconds: float) -> bool:
        """Push the key as soon as a server accepts it. Return false if none does in time."""
        without_login = self._session.at(replace(self._session.request, uses_seeds=False))
        async for attempt in poll(seconds, 0.5):
            key = replace(self._key, cluster=await without_login.observe())
            if self._record is not None and (through := await key.accepting()):
                count = await key.push(through) if self._plan.spreads else len(through)
                words = f"{plural(count, 'server')} accepted the key"
                self._is_due = self._plan.spreads and len(key.endpoints) < self._key.cluster.size
                self._record.write(journals.DONE, words)
                if words != self._told:
                    undo = doctor_line("fix undo", self._record.template.step)
                    self._session.dialogue.tell(f"{words}. To remove it: {undo}")
                self._told = words
                return True
            if any(each.loading for each in key.cluster.nodes):
                attempt.extend(seconds)
        return False

    @asynccontextmanager
    async def _reporting(self) -> AsyncIterator[None]:
        try:
            yield
        except (RepairRefused, RepairFailed, NodeFailed) as error:
            self._is_due = False
            words = f"The system account did not get its key: {error}"
            if self._record is not None:
                self._record.write(journals.FAILED, str(error))
                words += f". To remove what was written: {doctor_line('fix undo', self._record.template.step)}"
            if self._plan.is_extra:
                raise KeyFailed(words) from None
            self._session.dialogue.tell(words)
