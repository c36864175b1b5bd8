"""The operations that a join and its undo share: on services, servers, accounts and the record."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec import Struct

from symphony_doctor.changes.account_logins import AccountLogins
from symphony_doctor.errors import DoctorError
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import TEMPORARY, Code, RequestFailed
from symphony_doctor.jetstream.ledger import ACCOUNT_INFO
from symphony_doctor.jetstream.login import Endpoint, connect
from symphony_doctor.jetstream.server_reports import ServerState, StreamRecord, read_all_streams, read_state
from symphony_doctor.join.configuration import NodeFiles, PlannedNode
from symphony_doctor.join.memory import (
    bring_back,
    carry_out,
    hold,
    obstacle,
    restart_losses,
    volatile,
    with_refills,
)
from symphony_doctor.join.record import JoinRecord, Kept, Phase, RecordFile
from symphony_doctor.join.stops import cannot_return, loses_quorum
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.command import confirmation
from symphony_doctor.model.evidence import Missing
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.gate import Objection
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.nats.info import greet

_POLL: Final = 0.5
_ANSWERS: Final = 60.0
_LOAD: Final = 0.05
_LOADED_BYTES: Final = 20e6
"""The slowest start that the timeout allows for: seconds for each stream, and bytes a second."""

_RESTART: Final = 45.0
_AT_ONCE: Final = 8
"""The number of accounts that are processed concurrently."""

_LOGIN: Final = 24 * 3600.0
"""Lifetime in seconds of a temporary user. Servers disconnect expired users, and large streams take hours to scale."""

_PART: Final = 256
"""Streams that are recorded, changed and compared together."""


Tell = Callable[[str], None]
Work = Callable[[JetStream, Sequence[StreamRecord]], Awaitable[None]]
"""A function that processes some streams of an account, with a client of that account."""

Skipped = Callable[[Sequence[StreamRecord]], None]


class JoinFailed(DoctorError):  # noqa: N818 - named by what it is
    """The join stopped. The message names the failed step and where the data is. The same command continues it."""

    exit_code = 1


class JoinAccess(Struct, frozen=True):
    """Credentials: those of the system account, and those of accounts that own streams."""

    system: Credentials
    given: Mapping[str, Credentials]
    tls: Tls
    makes_keys: bool
    seconds: float = 5.0

    @property
    def login(self) -> Credentials:
        """Return the user of the system account."""
        return self.system


async def find_endpoint(client: str, access: JoinAccess) -> tuple[Endpoint, str] | Missing:
    """Return how to connect to a client port, ``host:port``, and the name of the server there."""
    host, _, port = client.rpartition(":")
    found = (await greet(host.strip("[]"), int(port), Deadline.after(access.seconds))).greeting
    if isinstance(found, Missing):
        return found
    tls = access.tls.context(client) if found.value.tls_required else None
    return Endpoint(client, tls, found.value.tls_first), found.value.server_name


class Site:
    """The nodes, the record and the credentials of a join or its undo. ``nodes`` begin with the primary.

    ``confirmed`` are the names with which the user confirms losses found during the join. A resumed join has no plan in
    which to confirm them. ``observe`` gathers fresh evidence of all nodes for the gate.
    """

    def __init__(
        self,
        nodes: Sequence[PlannedNode],
        record: JoinRecord,
        file: RecordFile,
        access: JoinAccess | None,
        tell: Tell,
        *,
        confirmed: Collection[str] = (),
        observe: Callable[[Site], Awaitable[Cluster]] | None = None,
    ) -> None:
        self.nodes = tuple(nodes)
        self.primary = self.nodes[0]
        self.others = self.nodes[1:]
        self.record = record
        self.file = file
        self._access = access
        self.tell = tell
        self._confirmed = confirmed
        self._observe = observe
        self._runs: dict[str, bool] = {}
        self._endpoint = Endpoint(self.primary.client)
        self.server_name = self.primary.name
        """the name under which the primary's server runs now"""
        symphony = (self.primary.before.symphony or b"").decode("utf-8", "replace")
        self.logins = AccountLogins(
            access.given if access else {},
            symphony,
            makes_keys=access is not None and access.makes_keys,
            note=self._note_key,
            files=self._account_files,
            lifetime=_LOGIN,
        )

    @property
    def access(self) -> JoinAccess:
        """Return the credentials.

        Raises ``JoinFailed`` without any, which is normal only if the join just writes files.
        """
        if self._access is None:
            raise JoinFailed("system-account credentials are missing")
        return self._access

    # --- the record --------------------------------------------------------------------------------------------------

    def save(self) -> None:
        """Write the record."""
        self.file.save(self.record)

    def complete(self, phase: Phase) -> None:
        """Record that a phase is complete."""
        self.record.phase = phase
        self.save()

    def _note_key(self, account: str, public: str) -> None:
        self.record.keys.setdefault(account, []).append(public)
        self.save()

    async def note(self, at: int, path: str, kept: str) -> None:
        """Record a path and its backup before it is replaced. A repeated attempt keeps the first entry."""
        if not self.record.is_noted(at, path):
            is_new = not await self.nodes[at].shell.exists(path)
            self.record.kept.append(Kept(at, path, kept, is_new))
            self.save()

    def kept(self, path: str) -> str:
        """Return the backup path for ``path``: in a sibling folder, which the search for unused stores skips."""
        folder, _, name = path.rpartition("/")
        return f"{folder}/before-join-{self.record.mark}/{name}"

    def kept_storage(self, node: NodeFiles) -> str:
        """Return the backup path for a node's storage, which is on the same disk."""
        return f"{node.store}/before-join-{self.record.mark}/storage"

    # --- services ----------------------------------------------------------------------------------------------------

    async def stop(self, nodes: Iterable[PlannedNode]) -> None:
        """Stop nodes, one after the other."""
        await self._control(nodes, runs=False)

    async def start(self, nodes: Iterable[PlannedNode]) -> None:
        """Start nodes, one after the other."""
        await self._control(nodes, runs=True)

    async def _control(self, nodes: Iterable[PlannedNode], *, runs: bool) -> None:
        for node in nodes:
            # after a failure it is unknown whether the node runs
            if self._runs.pop(node.name, None) is not runs:
                self.tell(f"{'Starting' if runs else 'Stopping'} {node.name}")
                await node.shell.control("start" if runs else "stop")
            self._runs[node.name] = runs

    async def restart(self, nodes: Sequence[PlannedNode], why: str) -> None:
        """Restart nodes and report ``why``. This helps if routes have missed subscriptions, as on a busy machine."""
        self.tell(f"Restarting {', '.join(each.name for each in nodes)}, because {why}")
        await self.stop(nodes)
        await self.start(nodes)

    # --- servers -----------------------------------------------------------------------------------------------------

    async def is_up(self) -> bool:
        """Tell whether the primary accepts clients; without credentials it counts as down."""
        found = await find_endpoint(self.primary.client, self._access) if self._access is not None else None
        return isinstance(found, tuple)

    @asynccontextmanager
    async def system(self) -> AsyncIterator[JetStream]:
        """Connect to the primary as a user of the system account; wait while it starts."""
        # it accepts clients only after it has loaded all streams
        until = time.monotonic() + _ANSWERS + sum(_LOAD + each.size / _LOADED_BYTES for each in self.record.streams)
        while isinstance(found := await find_endpoint(self.primary.client, self.access), Missing):
            if time.monotonic() > until:
                raise JoinFailed(f"{self.primary.name} does not respond: {found.why}")
            await asyncio.sleep(_POLL)
        # a single instance can have no name yet
        self._endpoint, self.server_name = found
        try:
            async with connect([self._endpoint], self.access.login, self.access.seconds) as client:
                yield client
        except (RepairFailed, RepairRefused, RepairUncertain) as error:
            raise JoinFailed(f"{self.primary.name}: {error}") from None

    async def state(self, system: JetStream) -> ServerState:
        """Return what the primary reports of itself."""
        until = time.monotonic() + _ANSWERS
        while (state := await read_state(system, self.server_name)) is None:
            if time.monotonic() > until:
                raise JoinFailed(f"{self.primary.name} does not respond to requests of the system account")
            await asyncio.sleep(_POLL)
        return state

    async def leader(self, system: JetStream) -> ServerState | None:
        """Return what the meta leader reports of itself, if there is one."""
        name = (await self.state(system)).leader
        return await read_state(system, name) if name else None

    async def members(self, system: JetStream, wanted: Iterable[str] = ()) -> None:
        """Wait until all nodes, or the ``wanted``, are current in the meta group; restart a new one that is late."""
        begin, restarted = time.monotonic(), False
        names = {*wanted} or {each.name for each in self.nodes}
        while True:
            leader = await self.leader(system)
            missing = names - {leader.name, *leader.peers} if leader is not None else names
            if not missing:
                return
            if time.monotonic() - begin > _RESTART and not restarted:
                restarted = True
                late = [each for each in self.others if each.name in missing and not each.is_member]
                if late := [each for each in late if await self.may_restart(system, each)]:
                    await self.restart(late, "the meta group does not have it yet")
            if time.monotonic() - begin > 3 * _RESTART:
                if leader is None:
                    raise JoinFailed(f"no meta leader within {3 * _RESTART:g} s. Check the routes between the nodes")
                raise JoinFailed(f"nodes missing in the meta group: {', '.join(sorted(missing))}. Check their logs")
            await asyncio.sleep(_POLL)

    async def objections(self, nodes: Sequence[PlannedNode], *, returns: bool) -> list[Objection]:
        """Return the objections of the gate to stopping nodes now. With ``returns``, they must be able to restart."""
        if self._observe is None or not nodes:
            return []
        cluster, names = await self._observe(self), [each.name for each in nodes]
        # a cluster that this join creates has no clients yet that rely on its quorum
        quorum = loses_quorum(cluster, names) if self.record.grows else []
        return quorum + (cannot_return(cluster, names) if returns else [])

    async def may_restart(self, system: JetStream, node: PlannedNode) -> bool:
        """Tell whether the gate permits the restart of a node, which is known to have no only copy in memory."""
        if found := await self.objections((node,), returns=True):
            self.tell(f"Not restarting {node.name}. {found[0].text}")
            return False
        if await read_state(system, node.name) is None:
            return self.record.grows or self.record.phase is Phase.PREPARED
        own = await self.streams(system, (node.name,))
        return not any(each.last and each.config["num_replicas"] == 1 for each in volatile(own))

    async def remove(self, system: JetStream, name: str) -> None:
        """Remove a node that is down from the meta group, which gives its replicas to other nodes."""
        self.tell(f"Removing {name} from the cluster")
        until = time.monotonic() + _ANSWERS
        while True:
            leader = await self.leader(system)
            if leader is not None and name not in leader.peers and await _is_removed(system, name):
                return
            if time.monotonic() > until:
                raise JoinFailed(
                    f"cannot remove {name}: it is up, or the meta group has no leader. Stop it and run the same "
                    "command again"
                )
            await asyncio.sleep(_POLL)

    async def streams(self, system: JetStream, servers: Iterable[str] | None = None) -> tuple[StreamRecord, ...]:
        """Return the streams of some servers, by default of all nodes."""
        names = [each.name for each in self.nodes] if servers is None else servers
        return with_refills(await read_all_streams(system, names), self.record.refilled)

    # --- accounts ----------------------------------------------------------------------------------------------------

    async def blocked_accounts(self, system: JetStream, streams: Sequence[StreamRecord]) -> dict[str, str]:
        """Return the accounts that have data but allow no login, each with the reason."""
        accounts = dict.fromkeys(each.account for each in with_own_data(streams))
        return {each: why for each in accounts if (why := await self.logins.obstacle(system, each))}

    async def _account_files(self, account: str) -> list[bytes]:
        """Read an account's JWT file on each node, because a stopped node can have the newest."""
        return [await each.shell.read(f"{each.before.accounts}/{account}.jwt") or b"" for each in self.nodes]

    async def enter_accounts(self) -> None:
        """Test the login to every account before anything stops. Raises ``JoinFailed`` if a server refuses it."""
        async with self.system() as system:
            servers = len(self.record.members) or 1
            state = await self.state(system)
            answers = bool(state.leader) or not state.is_clustered

            async def work(client: JetStream, _: Sequence[StreamRecord]) -> None:
                if answers:
                    await client.read(ACCOUNT_INFO, object)

            try:
                await self.in_accounts(system, with_own_data(self.record.streams), work, servers)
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
        by_account: dict[str, list[StreamRecord]] = {}
        for each in streams:
            by_account.setdefault(each.account, []).append(each)
        turns = asyncio.Semaphore(_AT_ONCE)

        async def one(account: str, own: list[StreamRecord]) -> None:
            async with turns:
                for part in (own[start : start + _PART] for start in range(0, len(own), _PART)):
                    if (login := await self.logins.log_in(system, account, servers)) is None:
                        if skipped is None:
                            raise JoinFailed(f"no credentials for account {account}. Use --repair-creds FILE")
                        skipped(part)
                        continue
                    try:
                        async with connect([self._endpoint], login, self.access.seconds) as client:
                            await work(client, part)
                    except (RepairFailed, RepairRefused, RepairUncertain) as error:
                        raise JoinFailed(f"account {account}: {error}") from None

        await together(one(account, own) for account, own in by_account.items())

    async def remove_keys(self, system: JetStream, servers: int) -> None:
        """Remove the temporary signing keys from all accounts. The record keeps those that may be left."""
        for account, keys in list(self.record.keys.items()):
            for key in tuple(keys):
                if await self.logins.remove_key(system, account, key, servers):
                    keys.remove(key)
                else:
                    self.tell(
                        f"WARNING: account {account} may still have the temporary signing key {key}: not every server "
                        "returned its JWT. The next join removes it."
                    )
            if not keys:
                del self.record.keys[account]
            self.save()

    # --- streams in memory -------------------------------------------------------------------------------------------

    async def carry_out(self, system: JetStream, cluster: str, servers: int) -> None:
        """Hold and back up the recorded streams in memory, before their servers stop.

        Raises ``JoinFailed`` for a loss that the user has not confirmed.
        """
        state, streams = await self.state(system), self.record.streams
        for loss in restart_losses(streams, state, cluster):
            if loss.key not in self.record.confirmed:
                if loss.name not in self._confirmed:
                    raise JoinFailed(f"{loss.text}. To confirm that, use {confirmation(loss.name)}")
                self.tell(f"WARNING: {loss.text}.")
                self.record.confirmed += (loss.key,)
        carried = [each for each in volatile(streams) if not obstacle(each, state, cluster)]
        self.record.carried, self.record.is_held = tuple(each.key for each in carried), bool(carried)
        self.save()

        async def work(client: JetStream, own: Sequence[StreamRecord]) -> None:
            await hold(client, own)
            for each in own:
                await carry_out(client, each, self.file.backup(self.record, each))

        if carried:
            self.tell(f"Backing up {len(carried)} streams in memory")
            await self.in_accounts(system, carried, work, servers)

    async def bring_back(self, system: JetStream, servers: int) -> None:
        """Restore or unfreeze the streams that ``carry_out`` has held."""
        keys = set(self.record.carried)
        # a mirror needs its origin
        carried = sorted((each for each in self.record.streams if each.key in keys), key=lambda each: each.is_mirror)

        async def work(client: JetStream, own: Sequence[StreamRecord]) -> None:
            for each in own:
                lost = await bring_back(client, each, self.file.backup(self.record, each))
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
    return [*(each for each in streams if each.is_file), *volatile(streams)]


async def together(works: Iterable[Coroutine[None, None, None]]) -> None:
    """Run coroutines at the same time. The first error cancels the others, and is raised."""
    try:
        async with asyncio.TaskGroup() as tasks:
            for each in works:
                tasks.create_task(each)
    except BaseExceptionGroup as errors:
        raise errors.exceptions[0] from None
