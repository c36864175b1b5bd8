"""Temporary signing keys of repairs: in an account's JWT for one batch of steps, and in the journal until removed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Final

from msgspec import Struct

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import LIFETIME, RepairAccess, log_in, missing_credentials
from symphony_doctor.changes.account_logins import AccountLogins
from symphony_doctor.changes.journal import Journal, last_of_each
from symphony_doctor.errors import DoctorError
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.login import Endpoint, connect
from symphony_doctor.jetstream.resolvers import SUBJECTS
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.temporary-key"

_LogIn = Callable[[Access], AbstractAsyncContextManager[Credentials]]


class KeyRecord(Struct, frozen=True):
    """The one record of the temporary keys of all commands."""

    journal: Journal

    def added(self, account: str, public: str) -> None:
        """Book a key before it is pushed."""
        self._write(journals.ADDED, account, public)

    def removed(self, account: str, public: str) -> None:
        """Book that no server has a key any more."""
        self._write(journals.REMOVED, account, public)

    def left(self) -> list[tuple[str, str]]:
        """Return the keys of all clusters that are not known to be removed, each after its account."""
        last = last_of_each(self.journal.entries()).values()
        return [(each.parameters["account"], each.parameters["key"]) for each in last if each.phase == journals.ADDED]

    def _write(self, phase: str, account: str, public: str) -> None:
        title = f"Temporary signing key {public} of account {account}"
        self.journal.step(f"key-{public[:8]}", ACTION, title, "account JWT", account=account, key=public).write(phase)


class TemporaryKeys(Struct, frozen=True):
    """The manager of temporary signing keys. It edits account JWTs with the operator's seed from symphony.config."""

    repair_access: RepairAccess
    journal: Journal
    tell: Callable[[str], None]
    seconds: float

    @asynccontextmanager
    async def log_in(
        self, access: Access, cluster: Cluster, endpoints: Iterable[Endpoint], lifetime: float = LIFETIME
    ) -> AsyncIterator[Credentials]:
        """Return a user of an account, whose JWT has a temporary signing key until the end of the block."""
        async with self._session(cluster, endpoints, lifetime) as log_in_with_key, log_in_with_key(access) as login:
            yield login

    @asynccontextmanager
    async def clients(
        self, cluster: Cluster, endpoints: Iterable[Endpoint], lifetime: float
    ) -> AsyncIterator[AccountClients]:
        """Yield the means to log in to many accounts, also concurrently. They share one connection for their keys."""
        every = list(endpoints)
        async with AsyncExitStack() as stack:
            has_keys = any(self.repair_access.can_make_key(each.key, cluster) for each in cluster.accounts)
            with_key = await stack.enter_async_context(self._session(cluster, every, lifetime)) if has_keys else None
            yield AccountClients(self, cluster, every, lifetime, with_key)

    @asynccontextmanager
    async def _session(self, cluster: Cluster, endpoints: Iterable[Endpoint], lifetime: float) -> AsyncIterator[_LogIn]:
        every, servers = list(endpoints), sum(node.is_up for node in cluster.nodes)
        added: dict[str, str] = {}

        def note(account: str, public: str) -> None:
            KeyRecord(self.journal).added(account, public)
            added[account] = public

        logins, system_user = await self._logins(cluster, note, lifetime), await self._system(cluster, lifetime)
        async with AsyncExitStack() as stack:
            opened = [await stack.enter_async_context(connect(every, system_user, self.seconds))]
            connecting = asyncio.Lock()

            async def system() -> JetStream:
                # a key must be removed even if the server of the first connection has stopped
                async with connecting:
                    if opened[-1].is_closed:
                        opened.append(await stack.enter_async_context(connect(every, system_user, self.seconds)))
                return opened[-1]

            @asynccontextmanager
            async def log_in_with_key(access: Access) -> AsyncIterator[Credentials]:
                try:
                    try:
                        login = await logins.log_in(await system(), access.account, servers, access.publish)
                    except DoctorError as error:
                        raise RepairRefused(str(error)) from None
                    if login is None:
                        raise RepairRefused(missing_credentials(access.account, cluster))
                    yield login
                finally:
                    if public := added.pop(access.account, ""):
                        with suppress(RepairRefused):
                            await system()
                        await self._remove(logins, opened[-1], access.account, public, servers)

            yield log_in_with_key

    def left(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return the keys that an interrupted command has left in this cluster, each after its account."""
        return [each for each in KeyRecord(self.journal).left() if cluster.account(each[0]) is not None]

    async def remove_left(self, cluster: Cluster, endpoints: Iterable[Endpoint]) -> None:
        """Remove the keys that an interrupted repair has left. No other repair may be running."""
        left = self.left(cluster)
        system = system_account(cluster)
        if (
            system is None
            or not self.repair_access.has_key(system, cluster)
            or not self.repair_access.holders(trusted_signers(cluster), cluster)
        ):
            for account, public in left:
                self.tell(
                    f"account {account} still has the temporary signing key {public} of an interrupted "
                    "repair. To remove it, use --creds with system-account credentials and --node"
                )
            return
        servers = sum(node.is_up for node in cluster.nodes)
        logins = await self._logins(cluster, lambda _account, _public: None)
        async with connect(endpoints, await self._system(cluster), self.seconds) as client:
            for account, public in left:
                await self._remove(logins, client, account, public, servers)

    async def _remove(self, logins: AccountLogins, system: JetStream, account: str, public: str, servers: int) -> None:
        try:
            is_gone = await logins.remove_key(system, account, public, servers)
            why = "not every server returned its JWT"
        except DoctorError as error:
            is_gone, why = False, str(error)
        if is_gone:
            KeyRecord(self.journal).removed(account, public)
        else:
            self.tell(
                f"account {account} still has the temporary signing key {public}: {why}. The next repair removes it"
            )

    async def _system(self, cluster: Cluster, lifetime: float = LIFETIME) -> Credentials:
        return await log_in(
            Access(system_account(cluster) or "", SUBJECTS), self.repair_access, cluster, time.time(), lifetime
        )

    async def _logins(
        self, cluster: Cluster, note: Callable[[str, str], None], lifetime: float = LIFETIME
    ) -> AccountLogins:
        holders = self.repair_access.holders(trusted_signers(cluster), cluster)
        texts = [await self.repair_access.symphony_config(node.name) or b"" for node, _ in holders]
        # a running server reads its file for every request
        files = partial(self.repair_access.account_files, nodes=[node for node in cluster.nodes if not node.is_up])
        return AccountLogins(
            {}, b"\n".join(texts).decode("utf-8", "replace"), makes_keys=True, note=note, lifetime=lifetime, files=files
        )


class AccountClients(Struct, frozen=True):
    """Logins to any account with the access of a repair: given credentials, a seed, or else a temporary signing key."""

    keys: TemporaryKeys
    cluster: Cluster
    endpoints: list[Endpoint]
    lifetime: float
    with_key: _LogIn | None

    @asynccontextmanager
    async def log_in(self, access: Access) -> AsyncIterator[Credentials]:
        """Return a user until the end of the block; one block for an account at a time. Raises ``RepairRefused``."""
        repair_access = self.keys.repair_access
        if self.with_key is None or repair_access.has_key(access.account, self.cluster):
            yield await log_in(access, repair_access, self.cluster, time.time(), self.lifetime)
        else:
            async with self.with_key(access) as login:
                yield login

    def connect(self, login: Credentials, node: str = "") -> AbstractAsyncContextManager[JetStream]:
        """Connect, if possible to the server named ``node``. Raises ``RepairRefused``."""
        address = next((each.client_url for each in self.cluster.nodes if each.peer_name == node), None)
        return connect(sorted(self.endpoints, key=lambda each: each.address != address), login, self.keys.seconds)
