"""The signing key that the doctor adds to the system account if symphony.config has only an operator's seed.

Only a system user can push a JWT. So the first server gets the JWT as a file, which it reads at its next start. A user
of the new key then logs in there and pushes the JWT to the others. The seed of the key is not stored; see ``seeds``.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor import atomic_files as files
from symphony_doctor.changes import journal as journals
from symphony_doctor.changes.access import RepairAccess, endpoints_of, temporary_user
from symphony_doctor.changes.journal import Entry, Journal
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Jwt
from symphony_doctor.formats.nats.jwt_change import (
    JwtChangeError,
    issued_at,
    newest,
    operator_seed,
    trusted_jwts,
    with_lasting_key,
)
from symphony_doctor.formats.nats.seeds import derived_seed, seeds_in
from symphony_doctor.jetstream import resolvers
from symphony_doctor.jetstream.account_edit import editing
from symphony_doctor.jetstream.errors import RequestFailed
from symphony_doctor.jetstream.login import Endpoint, connect
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operator_keys, system_account, trusted_signers
from symphony_doctor.polling import poll
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.system-key"

_SPREADS_WITHIN: Final = 10.0
"""Seconds in which a JWT that was pushed must take effect on every server."""


class SystemKey(Struct, frozen=True):
    """The JWT of the system account on one ``node``, and the operator's seed that can change it."""

    repair_access: RepairAccess
    cluster: Cluster
    node: Node
    path: str
    """the JWT's file in the node's resolver directory"""
    jwt: Jwt
    operator: str
    seconds: float
    former: Jwt | None = None
    """the JWT without the key, if this call has added it"""

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return "SystemKey()"

    @property
    def seed(self) -> str | None:
        """Return the seed of the doctor's key, if the JWT lists one."""
        seed = derived_seed(self.operator, self.jwt.subject, self.jwt.key_salt) if self.jwt.key_salt else None
        return seed if seed and nkey.public_of_seed(seed) in self.jwt.signing_keys else None

    @property
    def endpoints(self) -> list[Endpoint]:
        """Return the servers that are up."""
        return endpoints_of(self.cluster, self.repair_access)

    @property
    def _seeds(self) -> dict[str, str]:
        return {nkey.public_of_seed(self.operator): self.operator}

    def with_key(self) -> SystemKey:
        """Return a copy whose JWT lists the doctor's key. A new salt keeps the users of a removed key invalid."""
        return self if self.seed else replace(self._reissued(secrets.token_hex(8)), former=self.jwt)

    def _reissued(self, salt: str) -> SystemKey:
        """Return a copy whose JWT has the key derived from ``salt`` instead of the current one; none if it is empty."""
        return replace(self, jwt=with_lasting_key(self.jwt, self.operator, salt))

    def _newest(self, copies: resolvers.Copies, servers: int) -> SystemKey:
        """Return a copy with the newest JWT of all resolvers. Raises ``JwtChangeError``."""
        copies.require_all(servers)
        operator_seed(self.jwt, self._seeds, copies.trusted)
        others = [
            each for each in copies.jwts() if each.text != self.jwt.text and issued_at(each) >= issued_at(self.jwt)
        ]
        return replace(self, jwt=newest(others)) if others else self

    def _user(self) -> Credentials:
        return temporary_user(Access(self.jwt.subject, resolvers.SUBJECTS), self.seed or "", time.time())

    async def accepting(self) -> list[Endpoint]:
        """Return the servers that accept a user of the doctor's key."""
        return await accepting(self.endpoints, self._user(), self.seconds) if self.seed else []

    async def write(self) -> None:
        """Replace the file in the resolver directory. Raises ``RepairRefused`` or ``NodeFailed``."""
        content = self.jwt.text.encode()
        if self.node.name in self.repair_access.remote:
            await self.repair_access.remote[self.node.name].write(self.path, content, "")
        else:
            files.replace(Path(self.path), files.read(Path(self.path)), content, None)

    async def push(self, through: Iterable[Endpoint]) -> int:
        """Push the JWT to all servers, and return how many accept the key. Raises ``RepairFailed``.

        In the end a majority is enough: a node that is cut off gets the JWT when its resolver syncs again.
        """
        why = ""
        up = sum(each.is_up for each in self.cluster.nodes)
        async for attempt in poll(_SPREADS_WITHIN, every=0.5):
            servers = up if attempt.reserve_retry() else min(up, self.cluster.majority)
            try:
                async with (
                    connect(through, self._user(), self.seconds) as client,
                    editing(client, self.jwt.subject) as edit,
                ):
                    found = self._newest(await edit.read(), servers)
                    change = partial(with_lasting_key, operator=self.operator, salt=self.jwt.key_salt)
                    await edit.push(change(found.jwt), servers, change, self._seeds)
                accepted = {each.address for each in await self.accepting()}
                left = [each.address for each in self.endpoints if each.address not in accepted]
                if len(left) <= up - servers:
                    return len(accepted)
                why = f"{', '.join(left)} did not accept the new JWT of the system account"
            except (JwtChangeError, RequestFailed) as error:  # a server that has just started may lack its routes
                why = f"cannot change the JWT of the system account: {error}"
        raise RepairFailed(why)

    async def remove(self, entry: Entry, journal: Journal) -> str:
        """Remove the key that a journal entry added from all servers, and return a message."""
        if self.jwt.subject != entry.parameters["account"]:
            raise RepairRefused("this cluster has another system account")
        if self.seed is not None and nkey.public_of_seed(self.seed) != entry.parameters["key"]:
            raise RepairRefused("the system account has the key of another step")
        if through := await self.accepting():
            await self._withdraw(through)
        elif entry.phase != journals.DONE and (name := entry.parameters["node"]) != self.node.name:
            raise RepairRefused(f"the key was written on {name}, whose files were not read. Use --ssh")
        elif self.seed is not None and len(self.endpoints) < self.cluster.size:
            raise RepairRefused("a node that is down may have the key. Start all nodes first")
        elif self.seed is not None:
            await self._reissued("").write()  # no server has read it yet
        words = "removed the signing key from the system account; credentials with that key no longer work"
        journal.append(replace(entry, at=journals.now(), phase=journals.UNDONE, before={}, words=words))
        return words

    async def _withdraw(self, through: list[Endpoint]) -> None:
        async with connect(through, self._user(), self.seconds) as client:
            try:
                found = self._newest(await resolvers.read_copies(client, self.jwt.subject), len(through))
            except JwtChangeError as error:
                raise RepairRefused(f"cannot change the JWT of the system account: {error}") from None
            # the other servers still have the former JWT, and would look outdated beside a new one
            jwt = self.former if self.former and found is self else found._reissued("").jwt  # noqa: SLF001
            # no response can come: the servers close the connections of the removed key
            await client.change_all(resolvers.UPDATE, jwt.text.encode(), 1)
        async for _ in poll(_SPREADS_WITHIN, every=0.5):
            if not (through := await self.accepting()):
                return
        raise RepairFailed(f"{', '.join(each.address for each in through)} still accepts the key")


async def accepting(endpoints: Iterable[Endpoint], user: Credentials, seconds: float) -> list[Endpoint]:
    """Return the servers at which a user can log in."""

    async def tried(endpoint: Endpoint) -> Endpoint | None:
        try:
            async with connect((endpoint,), user, seconds):
                return endpoint
        except RepairRefused:
            return None

    return [each for each in await asyncio.gather(*map(tried, endpoints)) if each is not None]


def seed_holder(repair_access: RepairAccess, cluster: Cluster) -> Node:
    """Return a node with the operator's seed, preferably a local one. Raises ``RepairRefused``."""
    holders = [node for node, _ in repair_access.holders(trusted_signers(cluster), cluster)]
    if holders and system_account(cluster):
        return min(holders, key=lambda each: each.name in repair_access.remote)
    if not repair_access.uses_seeds:
        raise RepairRefused("no access to the system account. Omit --no-seeds, or use --creds FILE")
    if operator_keys(cluster) and not trusted_signers(cluster):
        raise RepairRefused(f"the nodes trust different operators. {repair_advice()}")
    raise RepairRefused(
        "no symphony.config that was read has a seed of the system account or of the operator. Run this as root "
        "on a node, or use --creds FILE"
    )


def has_resolver(node: Node) -> bool:
    """Tell whether the server of a node reads account JWTs from a directory that was found."""
    resolver = node.nats_config.value.resolver if isinstance(node.nats_config, Seen) else None
    return isinstance(node.account_files, Seen) and resolver is not None and resolver.directory is not None


async def find(repair_access: RepairAccess, cluster: Cluster, seconds: float, name: str = "") -> SystemKey:
    """Return the system account's newest JWT for a node, by default the one with the seed. Raises ``RepairRefused``."""
    account = system_account(cluster) or ""
    trusted = trusted_signers(cluster)
    holder = seed_holder(repair_access, cluster)
    node = (cluster.node(name) if repair_access.has_files(name) else None) or holder
    if not has_resolver(node):
        raise RepairRefused(f"{node.name} has no resolver directory. {repair_advice()}")
    path = f"{node.account_files.where}/{account}.jwt"
    symphony = await repair_access.symphony_config(holder.name) or b""
    texts = (*await repair_access.account_files(account, cluster.nodes), symphony)
    seeds = {key: seed for key, seed in seeds_in(symphony, nkey.Kind.OPERATOR).items() if key in trusted}
    valid = list(trusted_jwts(texts, account, trusted))
    if not valid or not seeds:
        raise RepairRefused(f"{node.name} has no valid JWT of the system account. {doctor_command('run')} shows why")
    try:
        jwt = newest(valid)
        operator_seed(jwt, seeds, trusted)
    except JwtChangeError as error:
        raise RepairRefused(f"cannot change the JWT of the system account: {error}") from None
    keys = [SystemKey(repair_access, cluster, node, path, jwt, seed, seconds) for seed in seeds.values()]
    return max(keys, key=lambda each: (each.seed is not None, nkey.public_of_seed(each.operator) == jwt.issuer))
