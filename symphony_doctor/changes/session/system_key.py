"""The signing key that the doctor adds to the system account if symphony.config has only an operator's seed.

Only a system user can push a JWT. So the first server gets the JWT as a file, which it reads at its next start. A user
of the new key then logs in there and pushes the JWT to the others. The seed of the key is not stored; see ``seeds``.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import time
from collections.abc import Iterable
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.changes.jetstream import resolvers
from symphony_doctor.changes.jetstream.account_edit import editing
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.login import LoginEndpoint, connect
from symphony_doctor.changes.nodes import files
from symphony_doctor.changes.nodes.shell import local_shell
from symphony_doctor.changes.session import journal as journals
from symphony_doctor.changes.session.access import RepairAccess, endpoints_of, temporary_user
from symphony_doctor.changes.session.journal import Journal, JournalEntry
from symphony_doctor.common.polling import poll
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
from symphony_doctor.model.action import Access, RepairFailed, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command, repair_advice
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operator_keys, system_account, trusted_signers
from symphony_doctor.model.offers import node_options
from symphony_doctor.sources.nats.credentials import Credentials

ACTION: Final = "account.system-key"

_PROPAGATION_SECONDS: Final = 10.0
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
        """Return the seed of the doctor's key, if the JWT lists one.

        The seed is never stored. It derives from the operator's seed and a salt in the system account's JWT.
        """
        if not self.jwt.key_salt:
            return None
        seed = derived_seed(self.operator, self.jwt.subject, self.jwt.key_salt)
        if nkey.public_of_seed(seed) not in self.jwt.signing_keys:
            return None
        return seed

    @property
    def endpoints(self) -> list[LoginEndpoint]:
        """Return the servers that are up."""
        return endpoints_of(self.cluster, self.repair_access)

    @property
    def _operator_seeds(self) -> dict[str, str]:
        """Return the operator's seed by its public key."""
        return {nkey.public_of_seed(self.operator): self.operator}

    def with_key(self) -> SystemKey:
        """Return a copy whose JWT lists the doctor's key, or this object if its JWT does so already."""
        if self.seed:
            return self
        # a new salt keeps the users of a removed key invalid
        salt = secrets.token_hex(8)
        return replace(self._reissued(salt), former=self.jwt)

    def _reissued(self, salt: str) -> SystemKey:
        """Return a copy in whose JWT the doctor's key is derived from ``salt``. An empty salt removes the key."""
        return replace(self, jwt=with_lasting_key(self.jwt, self.operator, salt))

    def _with_newest_jwt(self, jwt_copies: resolvers.ResolverCopies, min_servers: int) -> SystemKey:
        """Return a copy of this object with the newest of the servers' JWTs, or this object if its JWT is the newest.

        A different JWT of the same age wins over this object's. Raises ``JwtChangeError``, for example if fewer than
        ``min_servers`` have responded.
        """
        jwt_copies.require_all(min_servers)
        operator_seed(self.jwt, self._operator_seeds, jwt_copies.trusted)  # raises if the seed cannot sign the JWT
        different_jwts = [jwt for jwt in jwt_copies.jwts() if jwt.text != self.jwt.text]
        candidates = [jwt for jwt in different_jwts if issued_at(jwt) >= issued_at(self.jwt)]
        if not candidates:
            return self
        return replace(self, jwt=newest(candidates))

    def _make_user(self) -> Credentials:
        """Return a temporary system user, signed by the doctor's key, that may read and push JWTs."""
        return temporary_user(Access(self.jwt.subject, resolvers.SUBJECTS), self.seed or "", time.time())

    async def accepting(self) -> list[LoginEndpoint]:
        """Try a login with the doctor's key at each running server, and return those that accept it."""
        if not self.seed:
            return []
        return await accepting(self.endpoints, self._make_user(), self.seconds)

    async def write(self) -> None:
        """Write the JWT to the node's resolver file, without a backup. Raises ``NodeFailed``."""
        name = self.node.name
        shell = self.repair_access.remote.get(name)
        if shell is None:
            shell = local_shell(name, self.repair_access.directories[name], os.environ)
        await files.write(shell, self.path, self.jwt.text.encode(), kept="")

    async def push(self, through: Iterable[LoginEndpoint]) -> int:
        """Push the system account's JWT to all servers, and return how many accept the key. Raises ``RepairFailed``.

        ``through`` are servers that accept the key already; the doctor logs in at one of them. Retry until all running
        servers accept it. In the last attempt a majority is enough: a node that is cut off gets the JWT when its
        resolver syncs again.
        """
        failure = ""
        up_count = sum(node.is_up for node in self.cluster.nodes)
        async for attempt in poll(_PROPAGATION_SECONDS, every=0.5):
            is_last_attempt = not attempt.reserve_retry()
            required_count = min(up_count, self.cluster.majority) if is_last_attempt else up_count
            try:
                await self._push_once(through, required_count)
                accepted = {endpoint.address for endpoint in await self.accepting()}
                rejecting = [endpoint.address for endpoint in self.endpoints if endpoint.address not in accepted]
                if up_count - len(rejecting) >= required_count:
                    return len(accepted)
                failure = f"{', '.join(rejecting)} did not accept the new JWT of the system account"
            except (JwtChangeError, RequestFailed) as error:  # a server that has just started may lack its routes
                failure = f"cannot change the JWT of the system account: {error}"
        raise RepairFailed(failure)

    async def _push_once(self, through: Iterable[LoginEndpoint], min_servers: int) -> None:
        """Log in at one of the servers ``through``, add the doctor's key to the newest JWT, and push that to all.

        At least ``min_servers`` must confirm it.
        """
        async with (
            connect(through, self._make_user(), self.seconds) as client,
            editing(client, self.jwt.subject) as edit,
        ):
            jwt_copies = await edit.read()
            latest = self._with_newest_jwt(jwt_copies, min_servers)
            add_key = partial(with_lasting_key, operator=self.operator, salt=self.jwt.key_salt)
            # with `add_key` and the seeds, the edit can redo the change on a JWT that another program pushes meanwhile
            await edit.push(add_key(latest.jwt), min_servers, add_key, self._operator_seeds)

    async def remove(self, entry: JournalEntry, journal: Journal) -> str:
        """Remove the key that a journal entry added from all servers, and return a message.

        If no running server accepts the key, remove it from the node's JWT file instead. Mark the step as undone.
        """
        if self.jwt.subject != entry.parameters["account"]:
            raise RepairRefused("this cluster has another system account")
        if self.seed is not None and nkey.public_of_seed(self.seed) != entry.parameters["key"]:
            raise RepairRefused("the system account has the key of another step")
        if accepting_servers := await self.accepting():
            await self._remove_from_servers(accepting_servers)
        else:
            await self._remove_from_file(entry)
        message = "removed the signing key from the system account; credentials with that key no longer work"
        journal.append(replace(entry, at=journals.now(), phase=journals.UNDONE, before={}, words=message))
        return message

    async def _remove_from_file(self, entry: JournalEntry) -> None:
        """Rewrite the node's JWT file without the doctor's key, which no running server has loaded.

        ``entry`` is the journal's step that added the key. Raises ``RepairRefused`` if another node may have the
        key. The JWT lists the key together with the salt from which it is derived, so a reissue with an empty salt
        has no key.
        """
        # an unfinished step may have left the key only in the file of the node that it names
        is_unfinished = entry.phase != journals.DONE
        if is_unfinished:
            written_on = entry.parameters["node"]
            if written_on != self.node.name:
                raise RepairRefused(
                    f"the key was written on {written_on}, whose files were not read. Use {node_options('--ssh')}"
                )
        if self.seed is None:
            return  # the JWT does not list the key
        # only the servers that are up have an endpoint
        if len(self.endpoints) < self.cluster.size:
            raise RepairRefused("a node that is down may have the key. Start all nodes first")
        without_key = self._reissued(salt="")
        await without_key.write()

    async def _remove_from_servers(self, accepting_servers: list[LoginEndpoint]) -> None:
        """Push a JWT without the key, and wait until no server accepts the key. Raises ``RepairFailed`` otherwise."""
        async with connect(accepting_servers, self._make_user(), self.seconds) as client:
            try:
                jwt_copies = await resolvers.read_copies(client, self.jwt.subject)
                latest = self._with_newest_jwt(jwt_copies, len(accepting_servers))
            except JwtChangeError as error:
                raise RepairRefused(f"cannot change the JWT of the system account: {error}") from None
            is_jwt_unchanged = latest is self
            if self.former and is_jwt_unchanged:
                # this command added the key, so restore the exact JWT from before: the servers that never got the key
                # still have that one, and would look outdated beside a reissued JWT
                jwt_without_key = self.former
            else:
                jwt_without_key = with_lasting_key(latest.jwt, self.operator, salt="")
            # no response can come: the servers close the connections of the removed key
            await client.change_all(resolvers.UPDATE, jwt_without_key.text.encode(), 1)
        async for _ in poll(_PROPAGATION_SECONDS, every=0.5):
            accepting_servers = await self.accepting()
            if not accepting_servers:
                return
        addresses = ", ".join(endpoint.address for endpoint in accepting_servers)
        raise RepairFailed(f"the key is still accepted by {addresses}")


async def accepting(endpoints: Iterable[LoginEndpoint], user: Credentials, seconds: float) -> list[LoginEndpoint]:
    """Return the servers at which a user can log in."""

    async def try_login(endpoint: LoginEndpoint) -> LoginEndpoint | None:
        try:
            async with connect((endpoint,), user, seconds):
                return endpoint
        except RepairRefused:
            return None

    results = await asyncio.gather(*(try_login(endpoint) for endpoint in endpoints))
    return [endpoint for endpoint in results if endpoint is not None]


def node_with_operator_seed(repair_access: RepairAccess, cluster: Cluster) -> Node:
    """Return a node whose symphony.config has the operator's seed, preferably one on this machine.

    Without such a node, or if the system account is unknown, raise ``RepairRefused`` with the reason and advice.
    """
    seed_nodes = repair_access.nodes_with_operator_seed(cluster)
    if seed_nodes and system_account(cluster):
        local_nodes = [node for node in seed_nodes if node.name not in repair_access.remote]
        return local_nodes[0] if local_nodes else seed_nodes[0]
    raise RepairRefused(_why_no_operator_seed(repair_access, cluster))


def _why_no_operator_seed(repair_access: RepairAccess, cluster: Cluster) -> str:
    """Explain why the doctor has no operator seed with which to sign the system account's JWT, and give advice."""
    if not repair_access.uses_seeds:
        return "no access to the system account. Omit --no-seeds, or use --creds FILE"
    have_no_common_operator = operator_keys(cluster) and not trusted_signers(cluster)
    if have_no_common_operator:
        return f"the nodes trust different operators. {repair_advice()}"
    if not any(isinstance(node.symphony_config, Seen) for node in cluster.nodes):
        return "no symphony.config was read. Run this as root on a node, or use --creds FILE"
    return (
        "no symphony.config has a readable seed of the system account or of the operator. Symphony may encrypt its "
        "seeds, or keep them elsewhere. Use --creds FILE"
    )


def has_resolver(node: Node) -> bool:
    """Tell whether the server of a node reads account JWTs from a directory that was found."""
    if not isinstance(node.nats_config, Seen) or not isinstance(node.account_files, Seen):
        return False
    resolver = node.nats_config.value.resolver
    return resolver is not None and resolver.directory is not None


async def find(repair_access: RepairAccess, cluster: Cluster, seconds: float, name: str = "") -> SystemKey:
    """Return the object that adds or removes the doctor's signing key in the system account. Raises ``RepairRefused``.

    It needs the account's newest JWT and a seed of the operator to sign a changed one. Both are read from the nodes'
    files. The object writes the JWT file of the node ``name`` if its files can be changed, and else that of the node
    with the seed. ``seconds`` is the timeout of its later connections.
    """
    account = system_account(cluster) or ""
    trusted_keys = trusted_signers(cluster)
    seed_node = node_with_operator_seed(repair_access, cluster)
    node = _node_to_write_to(repair_access, cluster, name, fallback=seed_node)
    path = f"{node.account_files.where}/{account}.jwt"

    symphony_config = await repair_access.symphony_config(seed_node.name) or b""
    account_files = await repair_access.account_files(account, cluster.nodes)
    operator_seeds = seeds_in(symphony_config, nkey.NkeyKind.OPERATOR)
    trusted_seeds = {key: seed for key, seed in operator_seeds.items() if key in trusted_keys}
    valid_jwts = list(trusted_jwts((*account_files, symphony_config), account, trusted_keys))
    if not valid_jwts or not trusted_seeds:
        raise RepairRefused(f"{node.name} has no valid JWT of the system account. {doctor_command('run')} shows why")
    try:
        jwt = newest(valid_jwts)
        operator_seed(jwt, trusted_seeds, trusted_keys)  # raises if no seed can sign the JWT
    except JwtChangeError as error:
        raise RepairRefused(f"cannot change the JWT of the system account: {error}") from None

    # The doctor's key is derived from a seed of the operator, who can have several. Prefer the seed whose derived key
    # is in the JWT already, and then the one that has signed the JWT.
    candidates = [
        SystemKey(repair_access, cluster, node, path=path, jwt=jwt, operator=seed, seconds=seconds)
        for seed in trusted_seeds.values()
    ]
    return max(candidates, key=_operator_rank)


def _node_to_write_to(repair_access: RepairAccess, cluster: Cluster, name: str, *, fallback: Node) -> Node:
    """Return the node that gets the new JWT: the node ``name`` if its files can be changed, else ``fallback``.

    Raise ``RepairRefused`` if that node has no resolver directory to put the JWT in.
    """
    node = fallback
    if repair_access.has_files(name):
        node = cluster.node(name) or fallback
    if not has_resolver(node):
        raise RepairRefused(f"{node.name} has no resolver directory. {repair_advice()}")
    return node


def _operator_rank(key: SystemKey) -> tuple[bool, bool]:
    """Rank an operator's seed: highest if the doctor's key in the JWT derives from it, next if it signed the JWT."""
    derives_listed_key = key.seed is not None
    is_issuer = nkey.public_of_seed(key.operator) == key.jwt.issuer
    return derives_listed_key, is_issuer
