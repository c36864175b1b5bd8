"""Temporary signing keys of repairs: in an account's JWT for one batch of steps, and in the journal until removed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import LIFETIME, RepairAccess, endpoints_of, log_in, temporary_user
from symphony_doctor.changes.account_logins import AccountLogins
from symphony_doctor.changes.journal import Journal, last_of_each
from symphony_doctor.cleanup import needing_cleanup, uninterrupted
from symphony_doctor.errors import DoctorError
from symphony_doctor.jetstream.account_edit import EndedEdits
from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.login import Endpoint
from symphony_doctor.jetstream.renewing import connect_renewing
from symphony_doctor.jetstream.resolvers import SUBJECTS
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.temporary-key"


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
        """Return the keys of all clusters whose removal is unconfirmed, each after its account."""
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
    are_lasting: bool = False

    def clients(self, cluster: Cluster, lifetime: float = LIFETIME, nodes: Collection[str] = ()) -> AccountClients:
        """Return the means to log in to many accounts, at one of ``nodes`` or else at any node."""
        usable = replace(cluster, nodes=tuple(each for each in cluster.nodes if not nodes or each.name in nodes))
        return AccountClients(self, cluster, endpoints_of(usable, self.repair_access), lifetime)

    def left(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return the keys that an interrupted command has left in this cluster, each after its account."""
        return [each for each in KeyRecord(self.journal).left() if cluster.account(each[0]) is not None]

    async def remove_left(self, cluster: Cluster) -> None:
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
                    "repair. To remove it, run this as root on a node, with access to the system account"
                )
            return
        async with self.clients(cluster) as clients:
            for account, public in left:
                await clients.remove_key(account, public)


class Login(Struct):
    """The current ``user`` for an access. It is replaced when the servers reject it."""

    access: Access
    user: Credentials


class AccountClients(AsyncExitStack):
    """Logins to any account with the access of a repair: given credentials, a seed, or else a temporary signing key.

    Use it in ``async with``. Accounts can be used concurrently, each in one block at a time. Logins raise
    ``RepairRefused``, and are valid for ``lifetime`` seconds.
    """

    def __init__(self, keys: TemporaryKeys, cluster: Cluster, endpoints: list[Endpoint], lifetime: float) -> None:
        super().__init__()
        self.cluster = cluster
        self._keys = keys
        self._access = keys.repair_access
        self._endpoints = endpoints
        self._lifetime = lifetime
        self._servers = sum(node.is_up for node in cluster.nodes)
        self._added: dict[str, str] = {}
        self._opened: tuple[AccountLogins, JetStream] | None = None
        self._opening = asyncio.Lock()
        self._ended_edits = EndedEdits()

    @asynccontextmanager
    async def client(self, access: Access) -> AsyncIterator[JetStream]:
        """Log in and connect."""
        async with self.log_in(access) as login, self.connect(login) as client:
            yield client

    async def system(self, subjects: tuple[str, ...]) -> JetStream:
        """Return a client of the system account, which lasts as long as this object."""
        return await self.enter_async_context(self.client(Access(system_account(self.cluster) or "", subjects)))

    def connect(self, login: Login, node: str = "") -> AbstractAsyncContextManager[JetStream]:
        """Connect, if possible to the server named ``node``. If the account's JWT loses the key, it is added again."""
        address = next((each.client_url for each in self.cluster.nodes if each.peer_name == node), None)
        endpoints = sorted(self._endpoints, key=lambda each: each.address != address)
        renew = partial(self._renew, login) if self._may_renew(login.access.account) else None
        return connect_renewing(endpoints, login.user, self._keys.seconds, renew)

    @asynccontextmanager
    async def log_in(self, access: Access) -> AsyncIterator[Login]:
        """Return a user. A temporary key is removed at the end of the block."""
        with needing_cleanup() if self._may_renew(access.account) else nullcontext():
            try:
                yield Login(access, await self._user(access))
            finally:
                if public := self._added.pop(access.account, ""):
                    await uninterrupted(self.remove_key(access.account, public))

    async def _user(self, access: Access) -> Credentials:
        account = access.account
        cluster = self.cluster
        can_add = self._access.can_make_key(account, cluster) and account not in self._access.given
        try:
            return await log_in(access, self._access, cluster, time.time(), self._lifetime)
        except RepairRefused:
            if not can_add:
                raise
        try:
            logins, system = await self.open()
            seed = await logins.signer(system, account, self._servers, lasts=self._keys.are_lasting)
        except DoctorError as error:
            raise RepairRefused(str(error)) from None
        return temporary_user(access, seed or await self._access.signer(account, cluster), time.time(), self._lifetime)

    def _may_renew(self, account: str) -> bool:
        """Tell whether a login may get a key. The consent to a lasting key covers a temporary one in its place."""
        known = self.cluster.account(account)
        has_lasting_key = known is not None and bool(known.token.key_salt)
        access = replace(self._access, makes_keys=True) if has_lasting_key else self._access
        return account not in access.given and access.can_make_key(account, self.cluster)

    async def _renew(self, login: Login) -> Credentials:
        logins, system = await self.open()
        seed = await logins.restore_signer(system, login.access.account, self._servers, lasts=self._keys.are_lasting)
        login.user = temporary_user(login.access, seed, time.time(), self._lifetime)
        return login.user

    async def remove_key(self, account: str, public: str) -> None:
        """Remove a temporary key, or report why it stays."""
        try:
            logins, system = await self.open()
            is_gone = await logins.remove_key(system, account, public, self._servers)
            why = "not every server returned its JWT"
        except FAILURES as error:
            is_gone, why = False, str(error)
        if is_gone:
            KeyRecord(self._keys.journal).removed(account, public)
        else:
            self._keys.tell(
                f"account {account} still has the temporary signing key {public}: {why}. The next repair removes it"
            )

    async def open(self) -> tuple[AccountLogins, JetStream]:
        """Return the editor of account JWTs, and its client of the system account."""
        async with self._opening:
            # a key must be removed even if the server of the first connection has stopped
            if self._opened is None or self._opened[1].is_closed:
                self._opened = self._opened[0] if self._opened else await self._logins(), await self.system(SUBJECTS)
                self.push_async_callback(self._ended_edits.finish)
            return self._opened

    async def _logins(self) -> AccountLogins:
        def note(account: str, public: str) -> None:
            KeyRecord(self._keys.journal).added(account, public)
            self._added[account] = public

        holders = self._access.holders(trusted_signers(self.cluster), self.cluster)
        texts = [await self._access.symphony_config(node.name) or b"" for node, _ in holders]
        # a running server reads its file for every request
        files = partial(self._access.account_files, nodes=[node for node in self.cluster.nodes if not node.is_up])
        symphony = b"\n".join(texts).decode("utf-8", "replace")
        return AccountLogins(
            {},
            symphony,
            makes_keys=True,
            note=note,
            lifetime=self._lifetime,
            files=files,
            ended_edits=self._ended_edits,
        )
