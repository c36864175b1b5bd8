"""Credentials for repair steps: the given ones, else those of a temporary user.

A user is made where the symphony.config of a node holds the account's seed or that of one of its signing keys. The seed
is read at that moment; neither it nor the user is kept or written anywhere.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct, field

from symphony_doctor.formats import json_places
from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.remedies.node_shell import NodeShell
from symphony_doctor.sources.files.confined_files import local_files
from symphony_doctor.sources.nats.credentials import Credentials, Tls

LIFETIME = 180
"""Seconds that a made user may log in."""

_CONFIG_LIMIT = 4 * 1024 * 1024
_JWT_LIMIT = 1024 * 1024
_OR_KEYS = ", or --temporary-keys"


class Login(Struct, frozen=True):
    """How to log in as a user of an account; ``inbox`` is the only subject it may listen to if it was made."""

    account: str
    credentials: Credentials | None = None
    jwt: str = ""
    seed: str = ""
    inbox: str = "_INBOX"

    def __repr__(self) -> str:
        """Name the account alone: the rest lets whoever reads it in."""
        return f"Login({self.account})"


class RepairAccess(Struct, frozen=True):
    """Access for repairs: credentials by account, directories on this machine by node, and servers.

    ``remote`` are the nodes whose files are on other hosts, ``shells`` those that may be stopped and started. With
    ``makes_keys`` an account gets a temporary signing key where there is no other access.
    """

    given: Mapping[str, Credentials]
    directories: Mapping[str, Path]
    tls: Tls = field(default_factory=Tls)
    shells: Mapping[str, NodeShell] = field(default_factory=dict)
    remote: Mapping[str, NodeShell] = field(default_factory=dict)
    makes_keys: bool = False
    pods: Mapping[str, NodeShell] = field(default_factory=dict)
    """the nodes whose servers are reached by port forwarding"""

    def has_files(self, node: str) -> bool:
        """Tell whether the files of a node can be changed."""
        return node in self.directories or node in self.remote

    def can(self, account: str, cluster: Cluster) -> bool:
        """Tell whether a user of the account can be had."""
        return self.has_key(account, cluster) or self.can_make_key(account, cluster)

    def has_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether a user of the account can be had without a change of its JWT."""
        return account in self.given or bool(self.holders(_keys(account, cluster), cluster))

    def can_make_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the account can get a temporary signing key."""
        system = system_account(cluster)
        return (
            self.makes_keys
            and system not in {None, account}
            and self.has_key(str(system), cluster)
            and bool(self.holders(operator_keys(cluster), cluster))
        )

    def holders(self, keys: frozenset[str], cluster: Cluster) -> list[tuple[Node, frozenset[str]]]:
        """Return the nodes whose symphony.config holds the seeds of some keys, with these."""
        found = []
        for node in cluster.nodes:
            config = node.symphony_config
            if self.has_files(node.name) and isinstance(config, Seen):
                held = frozenset(seed.public_key for seed in config.value.seeds) & keys
                if held:
                    found.append((node, held))
        return found

    async def read(self, node: str, path: str, limit: int = _CONFIG_LIMIT) -> bytes | None:
        """Read a file of a node; ``None`` where it cannot be read. Raises ``NodeFailed``."""
        if node in self.remote:
            return await self.remote[node].read(path)
        found = local_files(self.directories[node]).read_file(Path(path), limit)
        return None if isinstance(found, Missing) else found.value

    async def symphony_config(self, node: str) -> bytes | None:
        """Read the symphony.config of a node."""
        if node in self.remote:
            return await self.read(node, str(self.remote[node].place.symphony_config))
        return await self.read(node, f"{self.directories[node]}/symphony.config")


async def log_in(access: Access, reach: RepairAccess, cluster: Cluster, now: float) -> Login:
    """Choose given credentials, else make a user. Raises ``RepairRefused`` where neither can be."""
    if access.account in reach.given:
        return Login(access.account, reach.given[access.account])
    holders = reach.holders(_keys(access.account, cluster), cluster)
    claims = await _claims(access.account, reach, cluster) if holders else None
    scoped = frozenset(claims.scoped_keys) if claims is not None else frozenset()
    for node, keys in holders:
        signer = _seed_of(await reach.symphony_config(node.name), node.name, keys - scoped)
        if signer is not None:
            return make_user(access, signer, now)
    raise RepairRefused(missing_credentials(access.account, cluster))


def missing_credentials(account: str, cluster: Cluster) -> str:
    """Say which credentials would do."""
    found = cluster.account(account)
    shown = f"{found.name} ({account})" if found is not None and found.name else account
    return (
        f"no credentials for account {shown}, and no symphony.config of the nodes contains a key of it. "
        f"Use --repair-creds FILE{_OR_KEYS if _holds_operator(cluster) else ''}"
    )


def _holds_operator(cluster: Cluster) -> bool:
    keys = operator_keys(cluster)
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    return any(seed.public_key in keys for config in configs for seed in config.seeds)


def operator_keys(cluster: Cluster) -> frozenset[str]:
    """Return the keys that may sign the JWTs of accounts."""
    operators = [node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)]
    signing = frozenset(key for each in operators for token in each.tokens for key in token.signing_keys)
    return signing | {key for each in operators for key in each.keys}


def system_account(cluster: Cluster) -> str | None:
    """Return the system account's key, where any node tells it."""
    return next((node.system_account.value for node in cluster.nodes if isinstance(node.system_account, Seen)), None)


def _keys(account: str, cluster: Cluster) -> frozenset[str]:
    found = cluster.account(account)
    tokens = [found.token] if found is not None else []
    tokens += [
        entry.token
        for node in cluster.nodes
        if isinstance(node.preload, Seen)
        for entry in node.preload.value
        if entry.account == account and isinstance(entry.token, Token)
    ]
    strict = any(
        each.strict_signing
        for node in cluster.nodes
        if isinstance(node.operator, Seen)
        for each in node.operator.value.tokens
    )
    keys = frozenset(key for token in tokens for key in token.signing_keys)
    return keys if strict else keys | {account}


async def _claims(account: str, reach: RepairAccess, cluster: Cluster) -> Jwt | None:
    """Read the account's JWT, which tells the signing keys that dictate what their users may do."""
    for node in cluster.nodes:
        files = node.account_files
        if not reach.has_files(node.name) or not isinstance(files, Seen):
            continue
        for file in files.value:
            if file.account == account and isinstance(file.token, Token):
                content = await reach.read(node.name, file.path(files.where), _JWT_LIMIT)
                if content is not None:
                    try:
                        return decode(content, kind="account")
                    except JwtError:
                        continue
    return None


def make_user(access: Access, signer: str, now: float) -> Login:
    """Make a temporary user of an account, signed by the seed of the account or of one of its signing keys."""
    seed = nkey.create_seed(nkey.Kind.USER)
    inbox = f"_INBOX.{secrets.token_hex(8)}"
    user = jwt_make.user_claims(
        nkey.public_of_seed(seed),
        "symphony-doctor",
        issuer_account=access.account if nkey.public_of_seed(signer) != access.account else None,
        publish=access.publish,
        subscribe=[f"{inbox}.>"],
        expires_at=int(now) + LIFETIME,
    )
    return Login(access.account, None, jwt_make.encode(user, signer, issued_at=int(now)), seed, inbox)


def _seed_of(content: bytes | None, node: str, keys: frozenset[str]) -> str | None:
    """Return the seed of one of some keys, from the text of the symphony.config of a node."""
    if content is None:
        return None
    try:
        leaves = json_places.leaves(json_places.text_of(content, node)[0], node)
    except FormatError:
        return None
    for leaf in leaves:
        if isinstance(leaf.value, str):
            for seed in nkey.seeds_of(leaf.value, nkey.Kind.ACCOUNT):
                if nkey.public_of_seed(seed) in keys:
                    return seed
    return None
