"""The operations that a join and its undo share: on services, servers, accounts and the record."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec.structs import replace

from symphony_doctor.changes.derivation.node_files import NodeConfiguration, PlannedNode
from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.changes.jetstream.errors import TEMPORARY, Code, RequestFailed
from symphony_doctor.changes.jetstream.ledger import ACCOUNT_INFO
from symphony_doctor.changes.jetstream.login import LoginEndpoint
from symphony_doctor.changes.jetstream.meta_peers import store_removal
from symphony_doctor.changes.jetstream.renewing import Renew, connect_renewing
from symphony_doctor.changes.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.changes.join.memory import (
    NamedLoss,
    back_up_frozen_stream,
    freeze_streams,
    memory_backup_refusal,
    restart_losses,
    restore_or_unfreeze,
    streams_only_in_memory,
    with_refills,
)
from symphony_doctor.changes.join.record import JoinRecord, PathBackup, Phase, RecordFile
from symphony_doctor.changes.join.stops import accepted_risks_of_join
from symphony_doctor.changes.nodes.files import make_directories
from symphony_doctor.changes.nodes.processes import ServerResources
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.changes.session.account_logins import AccountLogins
from symphony_doctor.changes.session.repair_access import system_user
from symphony_doctor.changes.session.restarter import Restarter
from symphony_doctor.changes.session.session import ChangeSession, ClusterChanged, ConfirmedChange, GateRefused
from symphony_doctor.changes.session.system_access import KeyPlan, adding_key, lacks_system_account
from symphony_doctor.changes.session.temporary_keys import KeyRecord
from symphony_doctor.common.errors import InputError, NotDoneError
from symphony_doctor.common.polling import poll
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.command import Operation, confirmation
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import Greeting
from symphony_doctor.safety.gate import OUTAGE, AcceptedRisks, GateRefusal, RefusalKind
from symphony_doctor.safety.room import Room
from symphony_doctor.safety.server_files import untested_version_refusal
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

_KEY_RESTART: Final = AcceptedRisks(
    planned=frozenset({RefusalKind.QUORUM, RefusalKind.REPLICAS, RefusalKind.SINGLE_COPY, RefusalKind.UNKNOWN})
)
"""The accepted risks when a new node that was started by hand restarts to load the system account's key.

The lost peer still counts as a member, so the meta group can pause.
"""

Tell = Callable[[str], None]
StreamBatchWork = Callable[[JetStreamClient, Sequence[StreamRecord]], Awaitable[None]]
"""A function that processes some streams of an account, with a client of that account."""

Skipped = Callable[[Sequence[StreamRecord]], None]


class JoinFailed(NotDoneError):  # noqa: N818 - named by what it is
    """The join stopped. The message names the failed step and where the data is. The same command continues it."""


def request_for(access: Request, nodes: Sequence[PlannedNode]) -> Request:
    """Return a request that reads only these nodes, under their names in the plan, with the login of ``access``."""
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
    """Return a node's shell under its server's name, by which the gate knows the node.

    The placeholder ``{node}`` in its service command is filled in before that, with the name that the user gave.
    """
    return replace(node.shell, name=node.name, service=node.shell.filled(node.shell.service))


def _configured_resources(files: NodeConfiguration) -> ServerResources:
    return ServerResources.of(files.shell, files.config, f"{files.store}/jetstream")


async def find_endpoint(client: str, access: Request) -> tuple[LoginEndpoint, Greeting] | Missing:
    """Read the greeting (the INFO line) of the server at the address ``client``, which is ``host:port``.

    Return how to connect to that server, and the greeting; ``Missing`` if it does not respond.
    """
    host, _, port = client.rpartition(":")
    response = await greet(host.strip("[]"), int(port), Deadline.after(access.seconds))
    if isinstance(response.greeting, Missing):
        return response.greeting
    greeting = response.greeting.value
    tls = access.tls.context(client) if greeting.tls_required else None
    return LoginEndpoint(client, tls, greeting.tls_first), greeting


async def require_tested(nodes: Sequence[PlannedNode], access: Request, recorded: str = "") -> str:
    """Raise ``InputError`` if a node runs a NATS version with which the doctor was not tested.

    The first of the ``nodes`` is the primary. If it does not respond, its ``recorded`` version from an earlier call
    counts. Return the primary's version; empty if it is unknown.
    """
    primary = nodes[0]
    configured_nodes = [node for node in nodes if node.before.config is not None]
    responses = await asyncio.gather(*(find_endpoint(node.before.client, access) for node in configured_nodes))
    version_by_node = {primary.name: recorded} if recorded else {}
    for node, response in zip(configured_nodes, responses, strict=True):
        if isinstance(response, tuple):
            _, greeting = response
            version_by_node[node.name] = greeting.version
    if reason := untested_version_refusal(version_by_node):
        raise InputError(f"{reason}. Nothing was changed")
    return version_by_node.get(primary.name, "")


def _member_names(leader: ServerState | None) -> set[str]:
    """Return the names of the meta leader and of the peers that it reports as current; none without a leader."""
    return set() if leader is None else {leader.name, *leader.peers}


def _confirmation_request(losses: Sequence[NamedLoss]) -> str:
    """Return a message that describes the losses, and names the options that confirm them."""
    descriptions = ". ".join(loss.text for loss in losses)
    options = " ".join(dict.fromkeys(confirmation(loss.name) for loss in losses))
    return f"{descriptions}. To confirm that, use {options}"


class JoinContext:
    """The nodes, the record and the session of a join or its undo. ``nodes`` begin with the primary.

    The credentials of the session's request are those of the system account. A join that only writes files has none.
    """

    current_change: ConfirmedChange
    """set within ``change``"""

    def __init__(
        self, nodes: Sequence[PlannedNode], record: JoinRecord, file: RecordFile, session: ChangeSession
    ) -> None:
        """Prepare a join of ``nodes``, whose progress is in ``record`` and is saved to ``file``. Nothing is read."""
        self.nodes = tuple(nodes)
        self.primary = self.nodes[0]
        self.others = self.nodes[1:]
        self.record = record
        self.file = file
        self.session = session
        self.notify = session.dialogue.notify
        self.confirmed: Collection[str] = ()
        """the names that confirm losses found during a resumed join, which has no plan to confirm them in"""
        self._is_running_by_name: dict[str, bool] = {}
        """true for the nodes that this join has started, false for those that it has stopped; others are absent"""
        self._key_record = KeyRecord(session.journal)
        self._used_accounts = {*record.keys, *(stream.account for stream in record.streams)}
        """the accounts to which this join or an earlier call of it may have added a temporary signing key"""
        self._endpoint = LoginEndpoint(self.primary.client)
        self.server_name = self.primary.name
        """the name under which the primary's server runs now"""
        # Not ``session.keys``, which removes a key when its login ends, and needs a snapshot with running servers.
        # A join adds its keys before the first stop, and keeps them through all restarts until ``remove_keys``.
        self.logins = AccountLogins(
            by_account(session.options.credentials),
            (self.primary.before.symphony or b"").decode("utf-8", "replace"),
            makes_keys=session.options.temporary_keys,
            note=self._key_record.added,
            files=self._account_files,
            lifetime=_LOGIN_SECONDS,
        )

    @asynccontextmanager
    async def change(self, question: str, verify: Callable[[], Awaitable[None]] | None = None) -> AsyncIterator[None]:
        """Ask the user the ``question``, and lock all nodes that exist. Nodes can stop and start only in this block.

        Under the locks, raise ``ClusterChanged`` if another join has written the record since it was loaded. Then call
        ``verify``, which raises if the plan is no longer right. From then on, the session reads all nodes of the join.
        """
        existing_shells = [node.shell for node in self.nodes if await node.shell.exists(node.shell.directory)]
        async with self.session.change(question, nodes=existing_shells) as change:
            self.current_change = change
            if self.file.has_changed():
                raise ClusterChanged("another join has run")
            if verify is not None:
                await verify()
            # earlier releases wrote temporary signing keys to the record; move them to the journal, for their removal
            for account, keys in self.record.keys.items():
                for key in keys:
                    self._key_record.added(account, key)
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
        """Record a path and its backup ``kept`` before it is replaced. A repeated attempt keeps the first entry."""
        if not self.record.is_noted(node_index, path):
            is_new = not await self.nodes[node_index].shell.exists(path)
            self.record.kept.append(PathBackup(node_index, path, kept, is_new))
            self.save()

    def kept(self, path: str) -> str:
        """Return the backup path for ``path``: in a sibling folder, which the search for unused stores skips."""
        folder, _, name = path.rpartition("/")
        return f"{folder}/before-join-{self.record.mark}/{name}"

    def storage_backup_path(self, node: NodeConfiguration) -> str:
        """Return the backup path for a node's storage, which is on the same disk."""
        return f"{node.store}/before-join-{self.record.mark}/storage"

    # --- services ----------------------------------------------------------------------------------------------------

    async def stop(
        self,
        nodes: Iterable[PlannedNode],
        accepted_risks: AcceptedRisks = OUTAGE,
        verify: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Stop nodes one after the other, except those that this join has already stopped. Raises ``GateRefused``.

        The gate, the doctor's safety check before each stop, refuses any risk that is not in ``accepted_risks``. By
        default all are accepted, because the stop is part of a planned outage that the join has checked before.
        ``verify`` runs after the gate has agreed, and can prevent the stop by raising.
        """
        nodes_to_stop = [node for node in nodes if self._is_running_by_name.get(node.name) is not False]

        async def before_first_stop() -> None:
            if verify is not None:
                await verify()
            for node in nodes_to_stop:
                self._is_running_by_name.pop(node.name, None)  # its state is unknown if the stop fails
                self.notify(f"Stopping {node.name}")

        # the store, the ports and the log file of each server, according to its files before the join
        resources_by_node = {node.name: self._server_resources(node, node.before) for node in nodes_to_stop}
        shells = [service_shell(node) for node in nodes_to_stop]
        await self.current_change.stop(
            shells, accepted_risks, ready=before_first_stop, resources_by_node=resources_by_node
        )
        for node in nodes_to_stop:
            self._is_running_by_name[node.name] = False

    async def start(self, nodes: Iterable[PlannedNode]) -> None:
        """Start nodes one after the other, except those that this join has already started."""
        for node in nodes:
            # remove the entry meanwhile, because the node's state is unknown if the start fails
            is_running = self._is_running_by_name.pop(node.name, False)
            if not is_running:
                self.notify(f"Starting {node.name}")
                await self.current_change.start_saved(service_shell(node), self._server_resources(node, node.after))
            self._is_running_by_name[node.name] = True

    def _server_resources(self, node: PlannedNode, files: NodeConfiguration) -> ServerResources:
        """Return the store and the ports of a node with its old or new ``files``.

        A new node on the primary's machine can have a copy of the primary's files, whose ports are not its own.
        """
        resources = _configured_resources(files)
        is_beside_primary = node is not self.primary and files.machine == self.primary.before.machine
        return resources.without([_configured_resources(self.primary.before)]) if is_beside_primary else resources

    async def get_system_account(self, node: PlannedNode) -> None:
        """Give the session a login to the system account, if the join began without one. Raises ``JoinFailed``.

        If the doctor has no key for that account, add a signing key to its JWT. A server reads the changed JWT only at
        its start, so ``node`` is started or restarted for it.
        """
        session = self.session
        request = self.session.request
        if request.credentials is not None:
            return
        extends_running_cluster = self.record.grows
        # A running cluster is read as a whole, and all its nodes get the key. Otherwise only ``node`` is read and gets
        # it: the new nodes receive the key later, with their copy of the primary's accounts.
        session.read_from(request if extends_running_cluster else request_for(request, (node,)))
        cluster = await session.observe()
        if lacks_system_account(cluster, session.access):
            plan = KeyPlan(node.name, is_extra=False, lines=(), spreads=extends_running_cluster)
            async with adding_key(self.current_change, plan):
                # ``key_starts`` has the nodes that load the key at their next start. It lacks this node if pushing the
                # JWT to the running servers was enough.
                needs_restart = node.name in session.key_starts
                if needs_restart:
                    # a member of a running cluster may lose availability by this restart, but a known loss of data
                    # blocks it
                    accepted_risks = _KEY_RESTART if node.is_member and extends_running_cluster else OUTAGE
                    await self.stop((node,), accepted_risks)
                await self.start((node,))
            cluster = await session.observe()
            if lacks_system_account(cluster, session.access):
                raise JoinFailed(f"no access to the system account. Check the log of {node.name}")
        credentials = await system_user(session.access, session.cluster)
        session.read_from(replace(request, credentials=credentials))

    @asynccontextmanager
    async def protecting_interest_streams(self) -> AsyncIterator[None]:
        """Protect the interest streams in a block that gives the replicas of the replaced nodes to empty servers."""
        if self.record.replaced:
            await self.session.observe()
        async with self.current_change.protecting_interest_streams(self.record.replaced):
            yield

    def restarter(self) -> Restarter:
        """Return the restarter for the members of a cluster that keeps serving."""
        return Restarter(self.current_change, AcceptedRisks(pauses=True))

    async def restart(self, system: JetStreamClient, node: PlannedNode, why: str) -> bool:
        """Restart a node if that is safe, and print ``why``. Return true if it restarted; otherwise print the refusal.

        A restart helps if routes have missed subscriptions, as on a busy machine. It is unsafe if the gate refuses it,
        or if the node may have the only replica of a stream in memory.
        """

        async def require_no_loss_in_memory() -> None:
            if await self._may_lose_memory_stream(system, node):
                refusal = GateRefusal(RefusalKind.MEMORY, "It may have the only copy of a stream in memory")
                raise GateRefused((node.name,), Operation.STOP, refusal)
            self.notify(f"Restarting {node.name}, because {why}")

        # The node will return. The quorum must hold only if the cluster existed before this join (``grows``): a new
        # cluster has no clients yet that rely on it.
        accepted_risks = accepted_risks_of_join(returns=True, keeps_quorum=self.record.grows)
        try:
            await self.stop((node,), accepted_risks, require_no_loss_in_memory)
        except GateRefused as error:
            self.notify(str(error))
            return False
        await self.start((node,))
        return True

    async def _may_lose_memory_stream(self, system: JetStreamClient, node: PlannedNode) -> bool:
        """Tell whether a node may have the only replica of a stream in memory that has had messages."""
        if await read_state(system, node.name) is None:
            # The server does not respond. Trust it only if it is added to an existing cluster, or if the join has given
            # no stream to a new node yet.
            return not (self.record.grows or self.record.phase is Phase.PREPARED)
        memory_streams = streams_only_in_memory(await self.streams(system, (node.name,)))
        return any(stream.last and stream.config["num_replicas"] == 1 for stream in memory_streams)

    # --- servers -----------------------------------------------------------------------------------------------------

    async def is_up(self) -> bool:
        """Tell whether the primary accepts clients; without credentials it counts as down."""
        access = self.session.request
        return access.credentials is not None and isinstance(await find_endpoint(self.primary.client, access), tuple)

    @asynccontextmanager
    async def system(self) -> AsyncIterator[JetStreamClient]:
        """Wait until the primary accepts clients, and yield a client of the system account that is connected to it.

        Raises ``JoinFailed`` without credentials or after a timeout, and ``NodeFailed`` if a started process has
        exited.
        """
        request = self.session.request
        if request.credentials is None:
            raise JoinFailed("system-account credentials are missing. Use --creds FILE")
        # a server accepts clients only after it has loaded all streams
        load_seconds = sum(
            _LOAD_SECONDS_PER_STREAM + stream.size / _LOADED_BYTES_PER_SECOND for stream in self.record.streams
        )
        async for attempt in poll(every=_POLL_SECONDS):
            response = await find_endpoint(self.primary.client, request)
            if isinstance(response, tuple):
                self._endpoint, greeting = response
                # a single instance may not have its planned server name yet
                self.server_name = greeting.server_name
                break
            await self.session.launches.require_running()
            if attempt.waited > _RESPONSE_SECONDS + load_seconds:
                raise JoinFailed(f"{self.primary.name} does not respond: {response.why}")
        async with self._connect(request.credentials, self.primary.name) as client:
            yield client

    @asynccontextmanager
    async def _connect(
        self, login: Credentials, label: str, renew: Renew | None = None
    ) -> AsyncIterator[JetStreamClient]:
        """Yield a client that is connected to the primary. ``renew`` makes a new user if the server rejects ``login``.

        A failed login or request in the block raises ``JoinFailed``, whose message begins with ``label``.
        """
        try:
            async with connect_renewing([self._endpoint], login, self.session.request.seconds, renew) as client:
                yield client
        except GateRefused:
            raise  # it is a ``RepairFailed`` too, but has a complete message
        except (RepairFailed, RepairRefused, RepairUncertain) as error:
            raise JoinFailed(f"{label}: {error}") from None

    @asynccontextmanager
    async def all_running(self) -> AsyncIterator[JetStreamClient]:
        """Start all nodes, and yield a client of the system account when the meta group has them."""
        await self.start(self.nodes)
        async with self.system() as system:
            await self.members(system)
            yield system

    async def state(self, system: JetStreamClient, server: str = "") -> ServerState:
        """Return what a server reports of itself, by default the primary."""
        state = await until(lambda: read_state(system, server or self.server_name), _RESPONSE_SECONDS, _POLL_SECONDS)
        if not state:
            raise JoinFailed(f"{server or self.primary.name} does not respond to requests of the system account")
        return state

    async def verify_versions(self, system: JetStreamClient, servers: Iterable[str]) -> None:
        """Raise ``JoinFailed`` if a server runs an untested NATS version. The plan cannot see a node that is down."""
        if reason := untested_version_refusal({name: (await self.state(system, name)).version for name in servers}):
            raise JoinFailed(reason)

    async def room(self) -> Room:
        """Read the cluster again, and return the room that its servers and accounts have for replicas."""
        return Room.of_cluster(await self.session.observe())

    async def leader(self, system: JetStreamClient) -> ServerState | None:
        """Return what the meta leader reports of itself, if there is one."""
        name = (await self.state(system)).leader
        return await read_state(system, name) if name else None

    async def members(self, system: JetStreamClient, wanted: Iterable[str] = ()) -> None:
        """Wait until the meta leader reports the ``wanted`` nodes, by default all, as current. Raises ``JoinFailed``.

        A new node that is still missing after ``_LATE_NODE_SECONDS`` is restarted once, because its routes may have
        missed subscriptions.
        """
        wanted_names = set(wanted) or {node.name for node in self.nodes}
        timeout_seconds = 3 * _LATE_NODE_SECONDS
        has_tried_restart = False
        leader = None
        missing_names = wanted_names
        async for attempt in poll(timeout_seconds, _POLL_SECONDS):
            leader = await self.leader(system)
            missing_names = wanted_names - _member_names(leader)
            if not missing_names:
                return
            await self.session.launches.require_running()
            if attempt.waited > _LATE_NODE_SECONDS and not has_tried_restart:
                has_tried_restart = True
                await self._restart_late_nodes(system, missing_names)
        if leader is None:
            raise JoinFailed(f"no meta leader within {timeout_seconds:g} s. Check the routes between the nodes")
        raise JoinFailed(f"nodes missing in the meta group: {', '.join(sorted(missing_names))}. Check their logs")

    async def _restart_late_nodes(self, system: JetStreamClient, missing_names: set[str]) -> None:
        """Restart the new nodes that the meta group still lacks, because their routes may have missed subscriptions."""
        late_new_nodes = [node for node in self.others if node.name in missing_names and not node.is_member]
        for node in late_new_nodes:
            await self.restart(system, node, "the meta group does not have it yet")

    async def remove(self, system: JetStreamClient, name: str) -> None:
        """Remove a node that is down from the meta group, which gives its replicas to other nodes.

        Retry until the meta leader confirms the removal. Raises ``JoinFailed`` if the node stays up, or no server
        leads.
        """
        self.notify(f"Removing {name} from the cluster")
        async for _ in poll(_RESPONSE_SECONDS, _POLL_SECONDS):
            leader = await self.leader(system)
            # ``peers`` are the current ones, and a node that still follows the leader must not be removed
            if leader is None or name in leader.peers:
                continue
            is_removed = await _request_removal(system, name)
            if is_removed:
                # on some NATS versions, the removal is permanent only after the leader has stepped down
                if warning := await store_removal(system, leader.name):
                    self.notify(warning)
                return
        raise JoinFailed(
            f"cannot remove {name}: it is up, or the meta group has no leader. Stop it and run the same command again"
        )

    async def streams(self, system: JetStreamClient, servers: Iterable[str] | None = None) -> tuple[StreamRecord, ...]:
        """Return the streams of some servers, by default of all nodes."""
        names = [node.name for node in self.nodes] if servers is None else servers
        return with_refills(await read_all_streams(system, names), self.record.refilled)

    # --- accounts ----------------------------------------------------------------------------------------------------

    async def blocked_accounts(self, system: JetStreamClient, streams: Sequence[StreamRecord]) -> dict[str, str]:
        """Return the accounts that have data but allow no login, each with the reason."""
        reason_by_account = {}
        for account in dict.fromkeys(stream.account for stream in with_own_data(streams)):
            if reason := await self.logins.refusal(system, account):
                reason_by_account[account] = reason
        return reason_by_account

    async def _account_files(self, account: str) -> list[bytes]:
        """Read an account's JWT file on each node, because a stopped node can have the newest."""
        return [await node.shell.read(f"{node.before.accounts}/{account}.jwt") or b"" for node in self.nodes]

    async def enter_accounts(self, then: Callable[[], Awaitable[None]]) -> None:
        """Test the login to every account with data, before any node stops. Afterwards run the further check ``then``.

        The logins can add temporary signing keys, which stay for the join. If anything fails, they are removed again.
        """
        async with self.system() as system:
            server_count = len(self.record.members) or 1
            state = await self.state(system)
            # a cluster without a meta leader does not respond to JetStream requests, so only the login is tested there
            has_jetstream_api = bool(state.leader) or not state.is_clustered

            async def read_account_info(client: JetStreamClient, _: Sequence[StreamRecord]) -> None:
                if has_jetstream_api:
                    await client.read(ACCOUNT_INFO, object)

            try:
                await self.in_accounts(system, with_own_data(self.record.streams), read_account_info, server_count)
                await then()
            except BaseException:
                await self.remove_keys(system, server_count)
                raise

    async def in_accounts(
        self,
        system: JetStreamClient,
        streams: Iterable[StreamRecord],
        work: StreamBatchWork,
        servers: int,
        *,
        skipped: Skipped | None = None,
    ) -> None:
        """Call ``work`` for batches of the ``streams``, each time with a client that is logged in to their account.

        Accounts are processed concurrently. If a login needs a temporary signing key, the ``system`` client pushes it,
        and at least ``servers`` servers must respond. An account without any login raises ``JoinFailed``, unless the
        function ``skipped`` is given; that is then called with its batches.
        """
        streams_by_account = by_key((stream.account, stream) for stream in streams)
        self._used_accounts.update(streams_by_account)

        async def process_account(account: str) -> None:
            account_streams = streams_by_account[account]
            for start in range(0, len(account_streams), _STREAMS_PER_BATCH):
                batch = account_streams[start : start + _STREAMS_PER_BATCH]
                login = await self.logins.log_in(system, account, servers)
                if login is not None:
                    renew = self.logins.renewal(system, account, servers)
                    async with self._connect(login, f"account {account}", renew) as client:
                        await work(client, batch)
                elif skipped is not None:
                    skipped(batch)
                else:
                    raise JoinFailed(
                        f"no credentials for account {account}. Use --temporary-keys or --repair-creds FILE"
                    )

        await for_each(process_account, streams_by_account, _ACCOUNTS_AT_ONCE)

    async def unremoved_keys(self) -> list[tuple[str, str]]:
        """Return the account and public key of each temporary signing key that is still to be removed.

        The journal also has keys of other clusters. So only the accounts of this join, or in the primary's resolver,
        count.
        """
        jwt_files = set(await self.primary.shell.names(self.primary.before.accounts))
        return [
            (account, key)
            for account, key in self._key_record.leftovers()
            if account in self._used_accounts or f"{account}.jwt" in jwt_files
        ]

    async def remove_keys(self, system: JetStreamClient, servers: int) -> None:
        """Remove the temporary signing keys from all accounts. At least ``servers`` servers must confirm each removal.

        A key whose removal is unconfirmed stays in the journal, with a warning.
        """
        for account, key in await self.unremoved_keys():
            if await self.logins.remove_key(system, account, key, servers):
                self._key_record.removed(account, key)
            else:
                self.notify(
                    f"WARNING: account {account} may still have the temporary signing key {key}: not every server "
                    "returned its JWT. The next join or fix removes it."
                )

    # --- streams in memory -------------------------------------------------------------------------------------------

    def ask_about(self, losses: Sequence[NamedLoss]) -> None:
        """Let a person at a terminal confirm losses that the plan could not show."""
        for loss in losses:
            is_unconfirmed = loss.key not in self.record.confirmed and loss.name not in self.confirmed
            if is_unconfirmed and self.session.dialogue.agrees_to_loss(loss.text, loss.name):
                self.record.confirmed += (loss.key,)

    def require_confirmed(self, losses: Sequence[NamedLoss]) -> None:
        """Warn of losses that the plan could not show. Raises ``JoinFailed`` unless each is confirmed by name.

        ``self.confirmed`` has the names that the user gave. The record of the join remembers the keys of the
        accepted losses, so no loss needs a second confirmation or gets a second warning.
        """
        new_losses = [loss for loss in losses if loss.key not in self.record.confirmed]
        unconfirmed = [loss for loss in new_losses if loss.name not in self.confirmed]
        if unconfirmed:
            raise JoinFailed(_confirmation_request(unconfirmed))
        for loss in new_losses:
            self.notify(f"WARNING: {loss.text}.")
        self.record.confirmed += tuple(dict.fromkeys(loss.key for loss in new_losses))

    async def back_up_memory_streams(self, system: JetStreamClient, cluster: str, servers: int) -> None:
        """Freeze and back up the recorded streams in memory, so that they can be restored after their server's restart.

        ``cluster`` is the name of the cluster that will get them, or empty for a standalone server. ``servers`` is the
        number of running servers. Raises ``JoinFailed`` for a loss that the user has not confirmed. If a backup fails,
        the streams are unfrozen again.
        """
        state = await self.state(system)
        streams = self.record.streams
        self.require_confirmed(list(restart_losses(streams, state, cluster)))
        streams_to_save = [
            stream for stream in streams_only_in_memory(streams) if not memory_backup_refusal(stream, state, cluster)
        ]
        # record them before they are frozen, so that a later call can unfreeze them after an interruption
        self.record.carried = tuple(stream.key for stream in streams_to_save)
        self.record.is_held = bool(streams_to_save)
        self.save()
        if not streams_to_save:
            return

        async def freeze_and_back_up(client: JetStreamClient, batch: Sequence[StreamRecord]) -> None:
            await freeze_streams(client, batch)
            for stream in batch:
                await back_up_frozen_stream(client, stream, self.file.backup(self.record, stream))

        self.notify(f"Backing up {len(streams_to_save)} streams in memory")
        try:
            await self.in_accounts(system, streams_to_save, freeze_and_back_up, servers)
        except RequestFailed:
            await self.bring_back(system, servers)
            raise

    async def bring_back(self, system: JetStreamClient, servers: int) -> None:
        """Put the streams in memory that this join has frozen and backed up into service again, if there are any.

        A stream is restored from its backup if its server has restarted, and otherwise only unfrozen. Any loss is added
        to the record. ``servers`` is the number of running servers.
        """
        # ``carried`` lists the streams that were backed up, and ``is_held`` is true until they are in service again
        if not self.record.is_held:
            return
        saved_keys = set(self.record.carried)
        saved_streams = [stream for stream in self.record.streams if stream.key in saved_keys]
        # mirrors come last, because a mirror needs its origin
        saved_streams.sort(key=lambda stream: stream.is_mirror)

        async def restore_batch(client: JetStreamClient, batch: Sequence[StreamRecord]) -> None:
            for stream in batch:
                loss = await restore_or_unfreeze(client, stream, self.file.backup(self.record, stream))
                if loss and loss not in self.record.lost:
                    self.record.lost.append(loss)

        self.notify(f"Restoring {len(saved_streams)} streams in memory")
        await self.in_accounts(system, saved_streams, restore_batch, servers)
        self.record.is_held = False
        self.save()


async def _request_removal(system: JetStreamClient, name: str) -> bool:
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
    return [*(stream for stream in streams if stream.is_file), *streams_only_in_memory(streams)]
