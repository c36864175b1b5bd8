"""The signing key that the doctor adds to the system account, where symphony.config has only an operator's seed.

Only a system user can push a JWT. So the first server gets the JWT as a file, which it reads at its next start. A user
of the new key then logs in there and pushes the JWT to the others. The seed of the key is not stored; see ``seeds``.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import KEY_TAG, Jwt, JwtError, decode
from symphony_doctor.formats.nats.seeds import derived_seed, seeds_in
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.access import account_signers
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operators_of, system_account
from symphony_doctor.remedies import files
from symphony_doctor.remedies import journal as journals
from symphony_doctor.remedies.access import RepairAccess, temporary_user
from symphony_doctor.remedies.account_logins import UPDATE, ask_all, claims_of, look_up, reissued
from symphony_doctor.remedies.executor import endpoints_of
from symphony_doctor.remedies.journal import Entry, Journal
from symphony_doctor.remedies.step_io import Endpoint, connect
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.system-key"

_JWT: Final = lazy_pattern(r"eyJ[\w-]+\.[\w-]+\.[\w-]+")
_SPREADS_WITHIN: Final = 10.0
"""Seconds in which a JWT that was pushed must take effect on every server."""


class SystemKey(Struct, frozen=True):
    """The JWT of the system account on one ``node``, and the operator's seed that can change it."""

    reach: RepairAccess
    cluster: Cluster
    node: Node
    path: str
    """of the JWT in the node's resolver directory"""
    jwt: Jwt
    operator: str
    seconds: float

    def __repr__(self) -> str:
        """Show no key."""
        return "SystemKey()"

    @property
    def seed(self) -> str | None:
        """Return the seed of the doctor's key, if the JWT lists one."""
        seed = derived_seed(self.operator, self.jwt.subject, self.jwt.key_salt) if self.jwt.key_salt else None
        return seed if seed and nkey.public_of_seed(seed) in self.jwt.signing_keys else None

    @property
    def endpoints(self) -> list[Endpoint]:
        """Return the servers that are up."""
        return endpoints_of(self.cluster, self.reach)

    def with_key(self) -> SystemKey:
        """Return this with a JWT that lists the doctor's key. A new salt keeps the users of a removed key invalid."""
        return self if self.seed else self._reissued(secrets.token_hex(8))

    def _reissued(self, salt: str) -> SystemKey:
        """Return this with the key of a salt in place of the present one; with no key if the salt is empty."""
        claims = claims_of(self.jwt)
        old = nkey.public_of_seed(self.seed) if self.seed else None
        keys = [each for each in claims["nats"].pop("signing_keys", None) or () if each != old]
        tags = [each for each in claims["nats"].pop("tags", None) or () if not str(each).startswith(KEY_TAG)]
        if salt:
            keys.append(nkey.public_of_seed(derived_seed(self.operator, self.jwt.subject, salt)))
            tags.append(f"{KEY_TAG}{salt}")
        claims["nats"] |= {name: values for name, values in (("signing_keys", keys), ("tags", tags)) if values}
        return replace(self, jwt=decode(reissued(self.jwt, claims, self.operator), kind="account"))

    def _user(self) -> Credentials:
        access = Access(self.jwt.subject, (UPDATE, f"$SYS.REQ.ACCOUNT.{self.jwt.subject}.CLAIMS.LOOKUP"))
        return temporary_user(access, self.seed or "", time.time())

    async def accepting(self) -> list[Endpoint]:
        """Return the servers that accept a user of the doctor's key."""
        return await accepting(self.endpoints, self._user(), self.seconds) if self.seed else []

    async def write(self) -> None:
        """Replace the file in the resolver directory. Raises ``RepairRefused`` or ``NodeFailed``."""
        content = self.jwt.text.encode()
        if self.node.name in self.reach.remote:
            await self.reach.remote[self.node.name].write(self.path, content, "")
        else:
            files.replace(Path(self.path), files.read(Path(self.path)), content, None)

    async def push(self, through: Iterable[Endpoint]) -> None:
        """Push the JWT to all servers, and wait until each accepts the key. Raises ``RepairFailed``."""
        every, until = self.endpoints, time.monotonic() + _SPREADS_WITHIN
        while True:
            # a server that has just started may lack its routes
            async with connect(through, self._user(), self.seconds) as client:
                await ask_all(client, UPDATE, self.jwt.text.encode(), sum(each.is_up for each in self.cluster.nodes))
            accepted = {each.address for each in await self.accepting()}
            left = [each.address for each in every if each.address not in accepted]
            if not left:
                return
            if time.monotonic() > until:
                raise RepairFailed(f"{', '.join(left)} did not accept the new JWT of the system account")
            await asyncio.sleep(0.5)

    async def remove(self, entry: Entry, journal: Journal) -> str:
        """Remove the key of a step of the journal from all servers, and return a sentence on it."""
        if self.jwt.subject != entry.parameters["account"]:
            raise RepairRefused("this cluster has another system account")
        if self.seed is not None and nkey.public_of_seed(self.seed) != entry.parameters["key"]:
            raise RepairRefused("the system account has the key of another step")
        if through := await self.accepting():
            await self._withdraw(through)
        elif self.seed is not None and len(self.endpoints) < self.cluster.size:
            raise RepairRefused("a node that is down may have the key. Start all nodes first")
        elif self.seed is not None:
            await self._reissued("").write()  # no server has read it yet
        words = "removed the signing key from the system account; credentials with that key no longer work"
        journal.append(replace(entry, at=journals.now(), phase=journals.UNDONE, before={}, words=words))
        return words

    async def _withdraw(self, through: list[Endpoint]) -> None:
        async with connect(through, self._user(), self.seconds) as client:
            # other claims may have changed since
            newest = max((await look_up(client, self.jwt.subject) or self.jwt, self.jwt), key=_issued_at)
            # no response can come: the servers close the connections of the removed key
            await ask_all(client, UPDATE, replace(self, jwt=newest)._reissued("").jwt.text.encode(), 1)  # noqa: SLF001
        until = time.monotonic() + _SPREADS_WITHIN
        while left := await self.accepting():
            if time.monotonic() > until:
                raise RepairFailed(f"{', '.join(each.address for each in left)} still accepts the key")
            await asyncio.sleep(0.5)


async def accepting(endpoints: Iterable[Endpoint], user: Credentials, seconds: float) -> list[Endpoint]:
    """Return the servers at which a user can log in."""

    async def tried(endpoint: Endpoint) -> Endpoint | None:
        try:
            async with connect((endpoint,), user, seconds):
                return endpoint
        except RepairRefused:
            return None

    return [each for each in await asyncio.gather(*map(tried, endpoints)) if each is not None]


async def find(reach: RepairAccess, cluster: Cluster, seconds: float) -> SystemKey:
    """Return the JWT and the seed of a node, one of this machine first. Raises ``RepairRefused``."""
    account, trusted = system_account(cluster), account_signers(operators_of(cluster))
    holders = sorted((node for node, _ in reach.holders(trusted, cluster)), key=lambda each: each.name in reach.remote)
    if account is None or not holders:
        raise RepairRefused(
            "no symphony.config that was read has a seed of the system account or of the operator. Run this as root "
            "on a node"
        )
    node = holders[0]
    resolver = node.nats_config.value.resolver if isinstance(node.nats_config, Seen) else None
    if not isinstance(node.account_files, Seen) or resolver is None or resolver.directory is None:
        raise RepairRefused(f"{node.name} has no resolver directory. `symphony-doctor run` shows the repair")
    path = f"{node.account_files.where}/{account}.jwt"
    symphony = await reach.symphony_config(node.name) or b""
    texts = (await reach.read(node.name, path), await reach.read(node.name, node.nats_config.where), symphony)
    found = (each for text in texts for each in _jwts_in(text or b""))
    valid = (each for each in found if each.subject == account and each.signature_valid and each.issuer in trusted)
    jwt = max(valid, key=_issued_at, default=None)
    seeds = {key: seed for key, seed in seeds_in(symphony, nkey.Kind.OPERATOR).items() if key in trusted}
    if jwt is None or not seeds:
        raise RepairRefused(f"{node.name} has no valid JWT of the system account. `symphony-doctor run` shows why")
    keys = [SystemKey(reach, cluster, node, path, jwt, seed, seconds) for seed in seeds.values()]
    return max(keys, key=lambda each: (each.seed is not None, nkey.public_of_seed(each.operator) == jwt.issuer))


def _jwts_in(content: bytes) -> Iterator[Jwt]:
    for text in _JWT.findall(content.decode("ascii", "ignore")):
        try:
            yield decode(text, kind="account")
        except JwtError:
            continue


def _issued_at(jwt: Jwt) -> int:
    return jwt.issued_at or 0
