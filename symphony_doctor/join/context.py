"""The operations that a join and its undo share: on services, servers, accounts and the record."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.account_logins import AccountLogins
from symphony_doctor.changes.repair_access import system_user
from symphony_doctor.changes.restarter import Restarter
from symphony_doctor.changes.session import Change, ChangeSession, GateRefused, Outdated
from symphony_doctor.changes.system_access import KeyPlan, adding_key, lacks_system_account
from symphony_doctor.changes.temporary_keys import KeyRecord
from symphony_doctor.derivation.node_files import NodeFiles, PlannedNode
from symphony_doctor.errors import InputError, NotDoneError
from symphony_doctor.jetstream.client import JetStream, until
from symphony_doctor.jetstream.concurrency import for_each
from symphony_doctor.jetstream.errors import TEMPORARY, Code, RequestFailed
from symphony_doctor.jetstream.ledger import ACCOUNT_INFO
from symphony_doctor.jetstream.login import Endpoint
from symphony_doctor.jetstream.meta_peers import store_removal
from symphony_doctor.jetstream.renewing import Renew, connect_renewing
from symphony_doctor.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.join.memory import (
    NamedLoss,
    bring_back,
    carry_out,
    hold,
    obstacle,
    restart_losses,
    volatile,
    with_refills,
)
from symphony_doctor.join.record import JoinRecord, Kept, Phase, RecordFile
from symphony_doctor.join.stops import consent_of_join
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Greeting
from symphony_doctor.operations.files import make_directories
from symphony_doctor.operations.processes import Footprint
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.polling import poll
from symphony_doctor.safety.gate import OUTAGE, Consent, Ground, Objection
from symphony_doctor.safety.room import Room
from symphony_doctor.safety.server_files import untested
from symphony_doctor.sources.collect import server_address
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Credentials, by_account
from symphony_doctor.sources.nats.info import greet
from symphony_doctor.sources.request import Request

_POLL_SECONDS: Final = 0.5
_RESPONSE_SECONDS: Final = 60.0
_LOAD_SECONDS_PER_STREAM: Final = 0.05
_LOADED_BYTES_PER_SECOND: Final = 20e6
"""The slowest start that the timeout allows for: seconds for each stream, and bytes a second."""

_LATE_NODE_SECONDS: Final = 45.0
_ACCOUNTS_AT_ONCE: Final = 8
"""The number of accounts that are processed concurrently."""

_LOGIN_SECONDS: Final = 24 * 3600.0
"""Lifetime in seconds of a temporary user. Servers disconnect expired users, and large streams take hours to scale."""

_STREAMS_PER_BATCH: Final = 256
"""Streams that are recorded, changed and compared together."""

_KEY_RESTART: Final = Consent(planned=frozenset({Ground.QUORUM, Ground.REPLICAS, Ground.SINGLE_COPY, Ground.UNKNOWN}))
"""The restart of a new node that was started by hand. The lost peer still counts, so the meta group can pause."""

Tell = Callable[[str], None]
Work = Callable[[JetStream, Sequence[StreamRecord]], Awaitable[None]]
"""A function that processes some streams of an account, with a client of that account."""

Skipped = Callable[[Sequence[StreamRecord]], None]


class JoinFailed(NotDoneError):  # noqa: N818 - named by what it is
    """The join stopped. The message names the failed step and where the data is. The same command continues it."""


def request_for(access: Request, nodes: Sequence[PlannedNode]) -> Request:
    """Return the request for evidence of some nodes, under their names in the plan."""
    return Request(
        directories=tuple(replace(node.shell.place, name=node.name) for node in nodes),
        servers=tuple(server_address(f"nats://{node.client}", "--creds") for node in nodes),
        credentials=access.credentials,
        seconds=access.seconds,
        environment=access.environment,
        tls=access.tls,
        read_logs=False,
    )


def service_shell(node: PlannedNode) -> NodeShell:
    """Return a node's shell under its server's name, for the gate. ``{node}`` stays the name that the user gave."""
    return replace(node.shell, name=node.name, service=node.shell.filled(node.shell.service))


def _footprint_of(files: NodeFiles) -> Footprint:
    return Footprint.of(files.shell, files.config, f"{files.store}/jetstream")


async def find_endpoint(client: str, access: Request) -> tuple[Endpoint, Greeting] | Missing:
    """Return how to connect to a client port, ``host:port``, and the greeting of the server there."""
    host, _, port = client.rpartition(":")
    found = (await greet(host.strip("[]"), int(port), Deadline.after(access.seconds))).greeting
    if isinstance(found, Missing):
        return found
    tls = access.tls.context(client) if found.value.tls_required else None
    return Endpoint(client, tls, found.value.tls_first), found.value


async def require_tested(nodes: Sequence[PlannedNode], access: Request, recorded: str = "") -> str:
    """Raise ``InputError`` if a node runs an untested version. Return the primary's version, else the ``recorded``."""
    configured = [node for node in nodes if node.before.config is not None]
    endpoints = await asyncio.gather(*(find_endpoint(node.before.client, access) for node in configured))
    versions = {nodes[0].name: recorded} if recorded else {}
    versions |= {
        node.name: endpoint[1].version
        for node, endpoint in zip(configured, endpoints, strict=True)
        if isinstance(endpoint, tuple)
    }
    if reason := untested(versions):
        raise InputError(f"{reason}. Nothing was changed")
    return versions.get(nodes[0].name, "")


class JoinContext:
    """The nodes, the record and the session of a join or its undo. ``nodes`` begin with the primary.

    The credentials of the session's request are those of the system account. A join that only writes files has none.
    """

    current_change: Change
    """set within ``change``"""

    def __init__(
        self, nodes: Sequence[PlannedNode], record: JoinRecord, file: RecordFile, session: ChangeSession
    ) -> None:
        self.nodes = tuple(nodes)
        self.primary = self.nodes[0]
        self.others = self.nodes[1:]
        self.record = record
        self.file = file
        self.session = session
        self.tell = session.dialogue.tell
        self.confirmed: Collection[str] = ()
        """the names that confirm losses found during a resumed join, which has no plan to confirm them in"""
        self._runs: dict[str, bool] = {}
        self._keys = KeyRecord(session.journal)
        self._accounts = {*record.keys, *(stream.account for stream in record.streams)}
        self._endpoint = Endpoint(self.primary.client)
        self.server_name = self.primary.name
        """the name under which the primary's server runs now"""
        self.logins = AccountLogins(
            by_account(session.options.credentials),
            (self.primary.before.symphony or b"").decode("utf-8", "replace"),
            makes_keys=session.options.temporary_keys,
            note=self._keys.added,
            files=self._account_files,
            lifetime=_LOGIN_SECONDS,
        )

    @asynccontextmanager
    async def change(self, question: str, verify: Callable[[], Awaitable[None]] | None = None) -> AsyncIterator[None]:
        """Confirm, lock all nodes that exist, and ``verify`` the plan. Nodes can stop and start only in this block."""
        existing = [node.shell for node in self.nodes if await node.shell.exists(node.shell.directory)]
        async with self.session.change(question, nodes=existing) as self.current_change:
            if self.file.has_changed():
                raise Outdated("another join has run")
            if verify is not None:
                await verify()
            for account, keys in self.record.keys.items():
                for key in keys:
                    self._keys.added(account, key)
            self.record.keys = {}
            self.session.read_from(request_for(self.session.request, self.nodes))
            yield

    @asynccontextmanager
    async def all_directories(self) -> AsyncIterator[None]:
        """Create the directories of new nodes, and lock these too."""
        shells = [node.shell for node in self.others]
        for shell in shells:
            await make_directories(shell, shell.directory)
        async with self.session.locks.held(shells):
            yield

    # --- the record --------------------------------------------------------------------------------------------------

    def save(self) -> None:
        """Write the record."""
        self.file.save(self.record)

    def complete(self, phase: Phase) -> None:
        """Record that a phase is complete."""
        self.record.phase = phase
        self.save()

    async def note(self, node_index: int, path: str, kept: str) -> None:
        """Record a path and its backup before it is replaced. A repeated attempt keeps the first entry."""
        if not self.record.is_noted(node_index, path):
            is_new = not await self.nodes[node_index].shell.exists(path)
            self.record.kept.append(Kept(node_index, path, kept, is_new))
            self.save()

    def kept(self, path: str) -> str:
        """Return the backup path for ``path``: in a sibling folder, which the search for unused stores skips."""
        folder, _, name = path.rpartition("/")
        return f"{folder}/before-join-{self.record.mark}/{name}"

    def kept_storage(self, node: NodeFiles) -> str:
        """Return the backup path for a node's storage, which is on the same disk."""
        return f"{node.store}/before-join-{self.record.mark}/storage"

    # --- services ----------------------------------------------------------------------------------------------------

    async def stop(
        self,
        nodes: Iterable[PlannedNode],
        consent: Consent = OUTAGE,
        verify: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Stop nodes, one after the other. ``verify`` runs after the gate, and can prevent the stop by raising.

        Without a ``consent``, the stop is part of the planned outage, which begins right after ``check_stops``.
        """
        running = [node for node in nodes if self._runs.get(node.name) is not False]

        async def ready() -> None:
            if verify is not None:
                await verify()
            for node in running:
                self._runs.pop(node.name, None)  # unknown, if the stop fails
                self.tell(f"Stopping {node.name}")

        footprints = {node.name: self._footprint(node, node.before) for node in running}
        await self.current_change.stop([*map(service_shell, running)], consent, ready=ready, footprints=footprints)
        self._runs |= {node.name: False for node in running}

    async def start(self, nodes: Iterable[PlannedNode]) -> None:
        """Start nodes, one after the other."""
        for node in nodes:
            if not self._runs.pop(node.name, None):
                self.tell(f"Starting {node.name}")
                await self.current_change.start_saved(service_shell(node), self._footprint(node, node.after))
            self._runs[node.name] = True

    def _footprint(self, node: PlannedNode, files: NodeFiles) -> Footprint:
        """Return the store and the ports of a node with its old or new ``files``.

        A new node on the primary's machine can have a copy of the primary's files, whose ports are not its own.
        """
        footprint = _footprint_of(files)
        is_beside_primary = node is not self.primary and files.machine == self.primary.before.machine
        return footprint.without([_footprint_of(self.primary.before)]) if is_beside_primary else footprint

    async def get_system_account(self, node: PlannedNode) -> None:
        """Log in to the system account, if the join began without it. ``node`` brings the key with a start."""
        session = self.session
        request = self.session.request
        if request.credentials is not None:
            return
        # without a quorum the primary is alone, and the new nodes get the key with its accounts
        session.read_from(request if self.record.grows else request_for(request, (node,)))
        if lacks_system_account(await session.observe(), session.access):
            plan = KeyPlan(node.name, is_extra=False, lines=(), spreads=self.record.grows)
            async with adding_key(self.current_change, plan):
                if node.name in session.key_starts:
                    await self.stop((node,), _KEY_RESTART if node.is_member and self.record.grows else OUTAGE)
                await self.start((node,))
            if lacks_system_account(await session.observe(), session.access):
                raise JoinFailed(f"no access to the system account. Check the log of {node.name}")
        session.read_from(replace(request, credentials=await system_user(session.access, session.cluster)))

    @asynccontextmanager
    async def holding_interest(self) -> AsyncIterator[None]:
        """Protect the interest streams in a block that gives the replicas of the replaced nodes to empty servers."""
        if self.record.replaced:
            await self.session.observe()
        async with self.current_change.holding_interest(self.record.replaced):
            yield

    def restarter(self) -> Restarter:
        """Return the restarter for the members of a cluster that keeps serving."""
        return Restarter(self.current_change, Consent(pauses=True))

    async def restart(self, system: JetStream, node: PlannedNode, why: str) -> bool:
        """Restart a node, unless the gate objects or it may have an only copy in memory. Return true if it restarted.

        This helps if routes have missed subscriptions, as on a busy machine.
        """

        async def verify() -> None:
            if await read_state(system, node.name) is None:
                is_safe = self.record.grows or self.record.phase is Phase.PREPARED
            else:
                in_memory = volatile(await self.streams(system, (node.name,)))
                is_safe = not any(stream.last and stream.config["num_replicas"] == 1 for stream in in_memory)
            if not is_safe:
                objection = Objection(Ground.MEMORY, "It may have the only copy of a stream in memory")
                raise GateRefused((node.name,), Operation.STOP, objection)
            self.tell(f"Restarting {node.name}, because {why}")

        try:
            # a cluster that this join creates has no clients yet that rely on its quorum
            await self.stop((node,), consent_of_join(returns=True, keeps_quorum=self.record.grows), verify)
        except GateRefused as error:
            self.tell(str(error))
            return False
        await self.start((node,))
        return True

    # --- servers -----------------------------------------------------------------------------------------------------

    async def is_up(self) -> bool:
        """Tell whether the primary accepts clients; without credentials it counts as down."""
        access = self.session.request
        return access.credentials is not None and isinstance(await find_endpoint(self.primary.client, access), tuple)

    @asynccontextmanager
    async def system(self) -> AsyncIterator[JetStream]:
        """Connect to the primary as a user of the system account; wait while it starts."""
        access = self.session.request
        if access.credentials is None:
            raise JoinFailed("system-account credentials are missing. Use --creds FILE")
        # it accepts clients only after it has loaded all streams
        seconds = _RESPONSE_SECONDS + sum(
            _LOAD_SECONDS_PER_STREAM + stream.size / _LOADED_BYTES_PER_SECOND for stream in self.record.streams
        )
        async for attempt in poll(every=_POLL_SECONDS):
            if isinstance(found := await find_endpoint(self.primary.client, access), tuple):
                # a single instance can have no name yet
                self._endpoint = found[0]
                self.server_name = found[1].server_name
                break
            await self.session.launches.require_running()
            if attempt.waited > seconds:
                raise JoinFailed(f"{self.primary.name} does not respond: {found.why}")
        async with self._connected(access.credentials, self.primary.name) as client:
            yield client

    @asynccontextmanager
    async def _connected(
        self, login: Credentials, subject: str, renew: Renew | None = None
    ) -> AsyncIterator[JetStream]:
        try:
            async with connect_renewing([self._endpoint], login, self.session.request.seconds, renew) as client:
                yield client
        except GateRefused:
            raise
        except (RepairFailed, RepairRefused, RepairUncertain) as error:
            raise JoinFailed(f"{subject}: {error}") from None

    @asynccontextmanager
    async def all_running(self) -> AsyncIterator[JetStream]:
        """Start all nodes, and yield a client of the system account when the meta group has them."""
        await self.start(self.nodes)
        async with self.system() as system:
            await self.members(system)
            yield system

    async def state(self, system: JetStream, server: str = "") -> ServerState:
        """Return what a server reports of itself, by default the primary."""
        if state := await until(
            lambda: read_state(system, server or self.server_name), _RESPONSE_SECONDS, _POLL_SECONDS
        ):
            return state
        raise JoinFailed(f"{server or self.primary.name} does not respond to requests of the system account")

    async def verify_versions(self, system: JetStream, servers: Iterable[str]) -> None:
        """Raise ``JoinFailed`` for an untested version. The plan cannot know that of a node that is down."""
        if reason := untested({name: (await self.state(system, name)).version for name in servers}):
            raise JoinFailed(reason)

    async def room(self) -> Room:
        """Return the current room of the cluster."""
        return Room.of_cluster(await self.session.observe())

    async def leader(self, system: JetStream) -> ServerState | None:
        """Return what the meta leader reports of itself, if there is one."""
        name = (await self.state(system)).leader
        return await read_state(system, name) if name else None

    async def members(self, system: JetStream, wanted: Iterable[str] = ()) -> None:
        """Wait until all nodes, or the ``wanted``, are current in the meta group; restart a new one that is late."""
        names = {*wanted} or {node.name for node in self.nodes}
        restarted = False
        leader = None
        missing = names
        async for attempt in poll(3 * _LATE_NODE_SECONDS, _POLL_SECONDS):
            leader = await self.leader(system)
            missing = names - {leader.name, *leader.peers} if leader is not None else names
            if not missing:
                return
            await self.session.launches.require_running()
            if attempt.waited > _LATE_NODE_SECONDS and not restarted:
                restarted = True
                for node in self.others:
                    if node.name in missing and not node.is_member:
                        await self.restart(system, node, "the meta group does not have it yet")
        if leader is None:
            raise JoinFailed(f"no meta leader within {3 * _LATE_NODE_SECONDS:g} s. Check the routes between the nodes")
        raise JoinFailed(f"nodes missing in the meta group: {', '.join(sorted(missing))}. Check their logs")

    async def remove(self, system: JetStream, name: str) -> None:
        """Remove a node that is down from the meta group, which gives its replicas to other nodes."""
        self.tell(f"Removing {name} from the cluster")
        async for _ in poll(_RESPONSE_SECONDS, _POLL_SECONDS):
            leader = await self.leader(system)
            if leader is not None and name not in leader.peers and await _is_removed(system, name):
                if warning := await store_removal(system, leader.name):
                    self.tell(warning)
                return
        raise JoinFailed(
            f"cannot remove {name}: it is up, or the meta group has no leader. Stop it and run the same command again"
        )

    async def streams(self, system: JetStream, servers: Iterable[str] | None = None) -> tuple[StreamRecord, ...]:
        """Return the streams of some servers, by default of all nodes."""
        names = [node.name for node in self.nodes] if servers is None else servers
        return with_refills(await read_all_streams(system, names), self.record.refilled)

    # --- accounts ----------------------------------------------------------------------------------------------------

    async def blocked_accounts(self, system: JetStream, streams: Sequence[StreamRecord]) -> dict[str, str]:
        """Return the accounts that have data but allow no login, each with the reason."""
        accounts = dict.fromkeys(stream.account for stream in with_own_data(streams))
        return {account: why for account in accounts if (why := await self.logins.obstacle(system, account))}

    async def _account_files(self, account: str) -> list[bytes]:
        """Read an account's JWT file on each node, because a stopped node can have the newest."""
        return [await node.shell.read(f"{node.before.accounts}/{account}.jwt") or b"" for node in self.nodes]

    async def enter_accounts(self, then: Callable[[], Awaitable[None]]) -> None:
        """Test the login to every account before any stop, ``then`` run a last test. A failure leaves no key."""
        async with self.system() as system:
            servers = len(self.record.members) or 1
            state = await self.state(system)
            answers = bool(state.leader) or not state.is_clustered

            async def work(client: JetStream, _: Sequence[StreamRecord]) -> None:
                if answers:
                    await client.read(ACCOUNT_INFO, object)

            try:
                await self.in_accounts(system, with_own_data(self.record.streams), work, servers)
                await then()
            except BaseException:
                await self.remove_keys(system, servers)
                raise

    async def in_accounts(
        self,
        system: JetStream,
        streams: Iterable[StreamRecord],
        work: Work,
        servers: int,
        *,
        skipped: Skipped | None = None,
    ) -> None:
        """Run ``work`` on the streams of each account, logged in as a user of that account.

        An account without credentials is an error, unless ``skipped`` is set. Then that gets its streams.
        """
        grouped = by_key((stream.account, stream) for stream in streams)
        self._accounts.update(grouped)

        async def in_account(account: str) -> None:
            of_account = grouped[account]
            for start in range(0, len(of_account), _STREAMS_PER_BATCH):
                batch = of_account[start : start + _STREAMS_PER_BATCH]
                if (login := await self.logins.log_in(system, account, servers)) is not None:
                    renew = self.logins.renewal(system, account, servers)
                    async with self._connected(login, f"account {account}", renew) as client:
                        await work(client, batch)
                elif skipped is not None:
                    skipped(batch)
                else:
                    raise JoinFailed(
                        f"no credentials for account {account}. Use --temporary-keys or --repair-creds FILE"
                    )

        await for_each(in_account, grouped, _ACCOUNTS_AT_ONCE)

    async def left_keys(self) -> list[tuple[str, str]]:
        """Return the temporary signing keys in the primary's accounts. The journal also has those of other clusters."""
        files = {*await self.primary.shell.names(self.primary.before.accounts)}
        return [
            (account, key)
            for account, key in self._keys.leftovers()
            if account in self._accounts or f"{account}.jwt" in files
        ]

    async def remove_keys(self, system: JetStream, servers: int) -> None:
        """Remove the temporary signing keys from all accounts. The journal keeps those that may be left."""
        for account, key in await self.left_keys():
            if await self.logins.remove_key(system, account, key, servers):
                self._keys.removed(account, key)
            else:
                self.tell(
                    f"WARNING: account {account} may still have the temporary signing key {key}: not every server "
                    "returned its JWT. The next join or fix removes it."
                )

    # --- streams in memory -------------------------------------------------------------------------------------------

    def ask_about(self, losses: Sequence[NamedLoss]) -> None:
        """Let a person at a terminal confirm losses that the plan could not show."""
        for loss in losses:
            is_open = loss.key not in self.record.confirmed and loss.name not in self.confirmed
            if is_open and self.session.dialogue.agrees_to_loss(loss.text, loss.name):
                self.record.confirmed += (loss.key,)

    def require_confirmed(self, losses: Sequence[NamedLoss]) -> None:
        """Record losses that the plan could not show. Raises ``JoinFailed`` unless the user has confirmed them."""
        new_losses = [loss for loss in losses if loss.key not in self.record.confirmed]
        if unconfirmed := [loss for loss in new_losses if loss.name not in self.confirmed]:
            options = " ".join(dict.fromkeys(confirmation(loss.name) for loss in unconfirmed))
            raise JoinFailed(f"{'. '.join(loss.text for loss in unconfirmed)}. To confirm that, use {options}")
        for loss in new_losses:
            self.tell(f"WARNING: {loss.text}.")
        self.record.confirmed += tuple(dict.fromkeys(loss.key for loss in new_losses))

    async def carry_out(self, system: JetStream, cluster: str, servers: int) -> None:
        """Hold and back up the recorded streams in memory, before their servers stop.

        Raises ``JoinFailed`` for a loss that the user has not confirmed.
        """
        state = await self.state(system)
        streams = self.record.streams
        self.require_confirmed(list(restart_losses(streams, state, cluster)))
        carried = [stream for stream in volatile(streams) if not obstacle(stream, state, cluster)]
        self.record.carried = tuple(stream.key for stream in carried)
        self.record.is_held = bool(carried)
        self.save()

        async def work(client: JetStream, batch: Sequence[StreamRecord]) -> None:
            await hold(client, batch)
            for stream in batch:
                await carry_out(client, stream, self.file.backup(self.record, stream))

        if carried:
            self.tell(f"Backing up {len(carried)} streams in memory")
            try:
                await self.in_accounts(system, carried, work, servers)
            except RequestFailed:
                await self.bring_back(system, servers)
                raise

    async def bring_back(self, system: JetStream, servers: int) -> None:
        """Restore or unfreeze the streams that ``carry_out`` has held."""
        keys = set(self.record.carried)
        # a mirror needs its origin
        carried = sorted(
            (stream for stream in self.record.streams if stream.key in keys), key=lambda stream: stream.is_mirror
        )

        async def work(client: JetStream, batch: Sequence[StreamRecord]) -> None:
            for stream in batch:
                lost = await bring_back(client, stream, self.file.backup(self.record, stream))
                if lost and lost not in self.record.lost:
                    self.record.lost.append(lost)

        if self.record.is_held:
            self.tell(f"Restoring {len(carried)} streams in memory")
            await self.in_accounts(system, carried, work, servers)
            self.record.is_held = False
            self.save()


async def _is_removed(system: JetStream, name: str) -> bool:
    """Request the removal of a peer, and return true if the meta leader responds that it is not a member.

    Only this response proves it: a leader does not list the peers that it has not seen since its start.
    """
    try:
        await system.change("$JS.API.SERVER.REMOVE", object, {"peer_id": peer_id(name)}, patience=0)
    except RequestFailed as error:
        if error.code not in {Code.NOT_A_MEMBER, *TEMPORARY}:
            raise
        return error.code == Code.NOT_A_MEMBER
    return False


def with_own_data(streams: Sequence[StreamRecord]) -> list[StreamRecord]:
    """Return all streams except the mirrors in memory that their origins refill."""
    return [*(stream for stream in streams if stream.is_file), *volatile(streams)]
