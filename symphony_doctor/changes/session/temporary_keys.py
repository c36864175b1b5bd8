"""Temporary signing keys of repairs: in an account's JWT for one batch of steps, and in the journal until removed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.account_edit import EndedEdits
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.login import LoginEndpoint
from symphony_doctor.changes.jetstream.renewing import connect_renewing
from symphony_doctor.changes.jetstream.resolvers import SUBJECTS
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.access import (
    USER_LIFETIME_SECONDS,
    RepairAccess,
    endpoints_of,
    log_in,
    temporary_user,
)
from symphony_doctor.changes.session.account_logins import AccountLogins
from symphony_doctor.changes.session.journal import Journal, last_entry_by_step
from symphony_doctor.common.cleanup import needing_cleanup, uninterrupted
from symphony_doctor.common.errors import DoctorError
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import system_account
from symphony_doctor.safety.server_files import versions_in
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.temporary-key"


class KeyRecord(Struct, frozen=True):
    """The journal entries on temporary keys. All commands share them."""

    journal: Journal

    def added(self, account: str, public: str) -> None:
        """Record a key. Call this before the key is pushed."""
        self._write(journals.ADDED, account, public)

    def removed(self, account: str, public: str) -> None:
        """Record that no server has a key any more."""
        self._write(journals.REMOVED, account, public)

    def leftovers(self) -> list[tuple[str, str]]:
        """Return the account and public key of each key, in any cluster, whose removal is unconfirmed."""
        last_entries = last_entry_by_step(self.journal.entries()).values()
        unremoved = [entry for entry in last_entries if entry.phase == journals.ADDED]
        return [(entry.parameters["account"], entry.parameters["key"]) for entry in unremoved]

    def _write(self, phase: str, account: str, public: str) -> None:
        """Append a phase to the journal step that stands for one key."""
        title = f"Temporary signing key {public} of account {account}"
        step = self.journal.step(f"key-{public[:8]}", ACTION, title, "account JWT", account=account, key=public)
        step.write(phase)


class TemporaryKeys(Struct, frozen=True):
    """The manager of temporary signing keys. It edits account JWTs with the operator's seed from symphony.config.

    ``notify`` prints a warning, and ``seconds`` is the timeout of a connection. With ``are_lasting``, new keys stay.
    """

    repair_access: RepairAccess
    journal: Journal
    notify: Callable[[str], None]
    seconds: float
    are_lasting: bool = False

    def clients(
        self, cluster: Cluster, lifetime: float = USER_LIFETIME_SECONDS, nodes: Collection[str] = ()
    ) -> AccountClients:
        """Return the means to log in to many accounts, at one of ``nodes`` or else at any node.

        The temporary users of these logins are valid for ``lifetime`` seconds.
        """
        usable_nodes = cluster.nodes
        if nodes:
            usable_nodes = tuple(node for node in cluster.nodes if node.name in nodes)
        endpoints = endpoints_of(replace(cluster, nodes=usable_nodes), self.repair_access)
        return AccountClients(self, cluster, endpoints, lifetime)

    def leftovers(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return the account and public key of each key that an interrupted command has left in this cluster."""
        leftover_keys = KeyRecord(self.journal).leftovers()
        return [(account, public) for account, public in leftover_keys if cluster.account(account) is not None]

    async def remove_leftovers(self, cluster: Cluster) -> None:
        """Remove the keys that an interrupted repair has left. No other repair may be running.

        Without the access to edit account JWTs, only print a warning for each of these temporary signing keys.
        """
        leftover_keys = self.leftovers(cluster)
        if not self.repair_access.can_edit_accounts(cluster):
            for account, public in leftover_keys:
                self.notify(
                    f"account {account} still has the temporary signing key {public} of an interrupted "
                    "repair. To remove it, run this as root on a node, with access to the system account"
                )
            return
        async with self.clients(cluster) as clients:
            for account, public in leftover_keys:
                await clients.remove_key(account, public)


class RenewableLogin(Struct):
    """The current ``user`` for an access. It is replaced when the servers reject it."""

    access: Access
    user: Credentials


class AccountClients(AsyncExitStack):
    """Logins to any account with the access of a repair: given credentials, a seed, or else a temporary signing key.

    Use it in ``async with``. Accounts can be used concurrently, each in one block at a time. Logins raise
    ``RepairRefused``, and are valid for ``lifetime`` seconds.
    """

    def __init__(self, keys: TemporaryKeys, cluster: Cluster, endpoints: list[LoginEndpoint], lifetime: float) -> None:
        """Prepare logins at the ``endpoints``, whose temporary users are valid for ``lifetime`` seconds."""
        super().__init__()
        self.cluster = cluster
        self._keys = keys
        self._access = keys.repair_access
        self._endpoints = endpoints
        self._lifetime = lifetime
        self._server_count = sum(1 for node in cluster.nodes if node.is_up)
        """the number of servers that must respond before a JWT is changed"""
        self._added_keys: dict[str, str] = {}
        """the temporary public keys that are still to be removed, by account"""
        self._opened: tuple[AccountLogins, JetStreamClient] | None = None
        """the editor of account JWTs and its client of the system account, once ``open`` has made them"""
        self._open_lock = asyncio.Lock()
        self._ended_edits = EndedEdits()
        """the finished JWT edits, which watch briefly in the background for late updates by other programs"""

    @asynccontextmanager
    async def client(self, access: Access) -> AsyncIterator[JetStreamClient]:
        """Log in and connect."""
        async with self.log_in(access) as login, self.connect(login) as client:
            yield client

    async def system(self, subjects: tuple[str, ...]) -> JetStreamClient:
        """Return a client of the system account for requests to ``subjects``. It is closed with this object."""
        access = Access(system_account(self.cluster) or "", subjects)
        return await self.enter_async_context(self.client(access))

    @asynccontextmanager
    async def connect(self, login: RenewableLogin, node: str = "") -> AsyncIterator[JetStreamClient]:
        """Connect with a login, if possible to the server named ``node``.

        If the account's JWT later loses the key that signed the user, the client adds a key again, if that is allowed.
        """
        preferred_url = self._client_url_of(node)
        preferred = [endpoint for endpoint in self._endpoints if endpoint.address == preferred_url]
        fallbacks = [endpoint for endpoint in self._endpoints if endpoint.address != preferred_url]
        renew = partial(self._renew, login) if self._may_renew(login.access.account) else None
        async with connect_renewing(preferred + fallbacks, login.user, self._keys.seconds, renew) as client:
            yield replace(client, server_versions=frozenset(versions_in(self.cluster).values()))

    def _client_url_of(self, server_name: str) -> str | None:
        for node in self.cluster.nodes:
            if node.peer_name == server_name:
                return node.client_url
        return None

    @asynccontextmanager
    async def log_in(self, access: Access) -> AsyncIterator[RenewableLogin]:
        """Yield a login. A temporary key that it needed is removed at the end of the block, even after an interrupt."""
        # if a key may be added, a signal must leave the time to remove it
        cleanup_scope = needing_cleanup() if self._may_renew(access.account) else nullcontext()
        with cleanup_scope:
            try:
                user = await self._credentials_for(access)
                yield RenewableLogin(access, user)
            finally:
                if public := self._added_keys.pop(access.account, ""):
                    await uninterrupted(self.remove_key(access.account, public))

    async def _credentials_for(self, access: Access) -> Credentials:
        """Return a user with the permissions of ``access``. Raises ``RepairRefused``.

        Use supplied credentials or a seed from symphony.config. Without either, first add a signing key to the
        account's JWT, if that is allowed.
        """
        account = access.account
        cluster = self.cluster
        can_add_key = self._access.can_make_key(account, cluster) and account not in self._access.given
        try:
            return await log_in(access, self._access, cluster, time.time(), self._lifetime)
        except RepairRefused:
            if not can_add_key:
                raise
        try:
            logins, system = await self.open()
            seed = await logins.signer(system, account, self._server_count, lasts=self._keys.are_lasting)
        except DoctorError as error:
            raise RepairRefused(str(error)) from None
        if not seed:
            # no key could be added; this looks for a seed once more, and else raises the error on missing credentials
            seed = await self._access.signer(account, cluster)
        return temporary_user(access, seed, time.time(), self._lifetime)

    def _may_renew(self, account: str) -> bool:
        """Tell whether the doctor may add a signing key to an account when the servers reject a login.

        It never does for supplied credentials. If an earlier command has left a lasting key in the account's JWT, the
        user's permission for that key covers a temporary one in its place.
        """
        details = self.cluster.account(account)
        has_lasting_key = details is not None and bool(details.token.key_salt)
        access = replace(self._access, makes_keys=True) if has_lasting_key else self._access
        return account not in access.given and access.can_make_key(account, self.cluster)

    async def _renew(self, login: RenewableLogin) -> Credentials:
        """Replace the user of a login that the servers have rejected. Add a signing key again if needed."""
        logins, system = await self.open()
        login.user = await logins.log_in_again(system, login.access, self._server_count, lasts=self._keys.are_lasting)
        return login.user

    async def remove_key(self, account: str, public: str) -> None:
        """Remove the temporary signing key ``public`` from an account's JWT, and record that in the journal.

        If the removal fails or is unconfirmed, only warn. The key stays in the journal, so the next repair removes
        it.
        """
        try:
            logins, system = await self.open()
            is_removed = await logins.remove_key(system, account, public, self._server_count)
            reason_if_kept = "not every server returned its JWT"
        except FAILURES as error:
            is_removed = False
            reason_if_kept = str(error)
        if is_removed:
            KeyRecord(self._keys.journal).removed(account, public)
        else:
            self._keys.notify(
                f"account {account} still has the temporary signing key {public}: {reason_if_kept}. "
                "The next repair removes it"
            )

    async def open(self) -> tuple[AccountLogins, JetStreamClient]:
        """Return the editor of account JWTs, and its client of the system account. Both are made at the first call.

        If the client's connection was lost, make a new client: a key must be removed even after a server has stopped.
        """
        async with self._open_lock:
            if self._opened is None:
                logins = await self._create_logins()
            else:
                logins, system = self._opened
                if not system.is_closed:
                    return self._opened
            system = await self.system(SUBJECTS)
            self._opened = (logins, system)
            # at the exit, let the edits finish their background work before this client is closed
            self.push_async_callback(self._ended_edits.finish)
            return self._opened

    async def _create_logins(self) -> AccountLogins:
        """Read the operator's seeds from the nodes, and return the object that edits account JWTs with them.

        Each temporary key that it adds is written to the journal, and noted for its removal at the end of the login.
        """

        def record_key(account: str, public: str) -> None:
            KeyRecord(self._keys.journal).added(account, public)
            self._added_keys[account] = public

        configs = []
        for node in self._access.nodes_with_operator_seed(self.cluster):
            config = await self._access.symphony_config(node.name)
            configs.append(config or b"")
        # a running server returns the JWT in its file on request, so only the files of other nodes are read
        stopped_nodes = [node for node in self.cluster.nodes if not node.is_up]
        # ``_credentials_for`` has already tried the supplied credentials, and has checked the permission for keys
        return AccountLogins(
            given={},
            symphony=b"\n".join(configs).decode("utf-8", "replace"),
            makes_keys=True,
            note=record_key,
            lifetime=self._lifetime,
            files=partial(self._access.account_files, nodes=stopped_nodes),
            ended_edits=self._ended_edits,
        )
