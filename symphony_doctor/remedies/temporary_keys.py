"""Temporary signing keys of repairs: in an account's JWT for one batch of steps, and in the journal until removed."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from msgspec import Struct
from nats.aio.client import Client

from symphony_doctor.errors import DoctorError
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import system_account, trusted_signers
from symphony_doctor.remedies import journal as journals
from symphony_doctor.remedies.access import LIFETIME, RepairAccess, log_in, missing_credentials
from symphony_doctor.remedies.account_logins import AccountLogins
from symphony_doctor.remedies.journal import Entry, Journal, last_of_each
from symphony_doctor.remedies.resolvers import SUBJECTS
from symphony_doctor.remedies.step_io import Endpoint, connect
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.temporary-key"


class TemporaryKeys(Struct, frozen=True):
    """The manager of temporary signing keys. It edits account JWTs with the operator's seed from symphony.config.

    ``name`` is the cluster's name in the journal.
    """

    repair_access: RepairAccess
    journal: Journal
    tell: Callable[[str], None]
    seconds: float
    name: str

    @asynccontextmanager
    async def log_in(
        self, access: Access, cluster: Cluster, endpoints: Iterable[Endpoint], lifetime: float = LIFETIME
    ) -> AsyncIterator[Credentials]:
        """Return a user of an account, whose JWT has a temporary signing key until the end of the block."""
        every, servers = list(endpoints), sum(node.is_up for node in cluster.nodes)
        added: list[str] = []

        def note(account: str, public: str) -> None:
            self._write(journals.ADDED, account, public)
            added.append(public)

        logins = await self._logins(cluster, note, lifetime)
        async with connect(every, await self._system(cluster, lifetime), self.seconds) as system:
            try:
                try:
                    login = await logins.log_in(system, access.account, servers, access.publish)
                except DoctorError as error:
                    raise RepairRefused(str(error)) from None
                if login is None:
                    raise RepairRefused(missing_credentials(access.account, cluster))
                yield login
            finally:
                for public in added:
                    await self._remove(logins, system, access.account, public, servers)

    def left(self, cluster: Cluster) -> tuple[Mapping[str, str], ...]:
        """Return ``account`` and ``key`` of the keys that an interrupted repair has left in this cluster."""
        return tuple(
            entry.parameters
            for entry in last_of_each(self.journal.entries()).values()
            if entry.phase == journals.ADDED and cluster.account(entry.parameters["account"]) is not None
        )

    async def remove_left(self, cluster: Cluster, endpoints: Iterable[Endpoint]) -> None:
        """Remove the keys that an interrupted repair has left. No other repair may be running."""
        left = self.left(cluster)
        system = system_account(cluster)
        if (
            system is None
            or not self.repair_access.has_key(system, cluster)
            or not self.repair_access.holders(trusted_signers(cluster), cluster)
        ):
            for each in left:
                self.tell(
                    f"account {each['account']} still has the temporary signing key {each['key']} of an interrupted "
                    "repair. To remove it, use --creds with system-account credentials and --node"
                )
            return
        servers = sum(node.is_up for node in cluster.nodes)
        logins = await self._logins(cluster, lambda _account, _public: None)
        async with connect(endpoints, await self._system(cluster), self.seconds) as client:
            for each in left:
                await self._remove(logins, client, each["account"], each["key"], servers)

    async def _remove(self, logins: AccountLogins, system: Client, account: str, public: str, servers: int) -> None:
        try:
            is_gone = await logins.remove_key(system, account, public, servers)
            why = "not every server returned its JWT"
        except DoctorError as error:
            is_gone, why = False, str(error)
        if is_gone:
            self._write(journals.REMOVED, account, public)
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

    def _write(self, phase: str, account: str, public: str) -> None:
        self.journal.append(
            Entry(
                at=journals.now(),
                step=f"key-{public[:8]}",
                phase=phase,
                action=ACTION,
                title=f"Temporary signing key {public} of account {account}",
                where="account JWT",
                finding="",
                parameters={"account": account, "key": public},
                cluster=self.name,
            )
        )
