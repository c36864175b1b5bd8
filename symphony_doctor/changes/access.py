"""Credentials for repair steps: those that the user supplied, else those of a temporary user.

A temporary user needs the seed of the account or of one of its signing keys, from a node's symphony.config. The seed is
read when it is needed. Neither the seed nor the user is kept or written anywhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.node_shell import NodeShell
from symphony_doctor.formats.nats.permissions import Subjects
from symphony_doctor.formats.nats.seeds import make_user, new_inbox, signer_in
from symphony_doctor.jetstream.login import Endpoint
from symphony_doctor.jetstream.resolvers import UPDATE, update_subjects
from symphony_doctor.model.access import user_signers
from symphony_doctor.model.action import Access, RepairRefused
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import doctor_command
from symphony_doctor.model.evidence import Missing, Seen
from symphony_doctor.model.keys import (
    has_seed,
    newest_token,
    operators_of,
    seeds_needed,
    system_account,
    trusted_signers,
)
from symphony_doctor.sources.files.confined_files import local_files
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.remote.container_host import ContainerHost

LIFETIME = 180
"""Seconds for which a temporary user is valid."""

_CONFIG_LIMIT = 4 * 1024 * 1024
_OR_KEYS = "--temporary-keys, or "


class RepairAccess(Struct, frozen=True):
    """The means of a repair: credentials by account, local directories by node, and shells on nodes.

    ``remote`` are the nodes whose files are on other hosts, ``shells`` those that may be stopped and started. With
    ``makes_keys`` an account gets a temporary signing key if all other access fails.
    """

    given: Mapping[str, Credentials]
    directories: Mapping[str, Path]
    tls: Tls = field(default_factory=Tls)
    shells: Mapping[str, NodeShell] = field(default_factory=dict)
    remote: Mapping[str, NodeShell] = field(default_factory=dict)
    makes_keys: bool = False
    pods: Mapping[str, NodeShell] = field(default_factory=dict)
    """the nodes whose servers are reached by port forwarding"""
    uses_seeds: bool = True
    resolvers: tuple[str, ...] = ()
    """the nodes' resolver directories, with their hosts; they can be outside the nodes' directories"""

    def has_files(self, node: str) -> bool:
        """Tell whether the files of a node can be changed."""
        return node in self.directories or node in self.remote

    def can(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the repair can log in to the account, if necessary with a temporary signing key."""
        return self.has_key(account, cluster) or self.can_make_key(account, cluster)

    def has_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the repair can log in to the account without changing its JWT."""
        return account in self.given or bool(self._signing_nodes(account, cluster))

    def _signing_nodes(self, account: str, cluster: Cluster) -> list[Node]:
        """Return the nodes whose symphony.config holds a seed that signs users of an account, or that derives one."""
        return [node for node, _ in self.holders(seeds_needed(account, cluster), cluster)]

    async def signer(self, account: str, cluster: Cluster) -> str:
        """Return a seed that signs users of an account. Raises ``RepairRefused`` if no node has one."""
        token = newest_token(account, cluster)
        for node in self._signing_nodes(account, cluster):
            content = await self.symphony_config(node.name)
            if token and content and (seed := signer_in(content, token, user_signers(token, operators_of(cluster)))):
                return seed
        raise RepairRefused(missing_credentials(account, cluster))

    def can_make_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the account can get a temporary signing key."""
        system = system_account(cluster)
        return (
            self.makes_keys
            and system not in {None, account}
            and self.has_key(str(system), cluster)
            and bool(self.holders(trusted_signers(cluster), cluster))
        )

    def holders(self, keys: frozenset[str], cluster: Cluster) -> list[tuple[Node, frozenset[str]]]:
        """Return each node whose symphony.config contains seeds of ``keys``, with the keys that it has seeds for."""
        found = []
        for node in cluster.nodes:
            config = node.symphony_config
            if self.uses_seeds and self.has_files(node.name) and isinstance(config, Seen):
                held = frozenset(seed.public_key for seed in config.value.seeds) & keys
                if held:
                    found.append((node, held))
        return found

    async def read(self, node: str, path: str, limit: int = _CONFIG_LIMIT) -> bytes | None:
        """Read a file of a node; ``None`` if it cannot be read. Raises ``NodeFailed``."""
        if node in self.remote:
            return await self.remote[node].read(path)
        found = local_files(self.directories[node]).read_file(Path(path), limit)
        return None if isinstance(found, Missing) else found.value

    async def account_files(self, account: str, nodes: Iterable[Node]) -> list[bytes]:
        """Read the files of some nodes that can contain an account's JWT: the resolver's file and nats.config."""
        found = []
        for node in (each for each in nodes if self.has_files(each.name)):
            preload = node.preload.value if isinstance(node.preload, Seen) else ()
            paths = [f"{node.account_files.where}/{account}.jwt"] if isinstance(node.account_files, Seen) else []
            paths += [node.nats_config.where] if any(each.account == account for each in preload) else []
            found += [await self.read(node.name, path) or b"" for path in paths]
        return found

    async def symphony_config(self, node: str) -> bytes | None:
        """Read the symphony.config of a node."""
        if node in self.remote:
            return await self.read(node, str(self.remote[node].place.symphony_config))
        return await self.read(node, f"{self.directories[node]}/symphony.config")


async def log_in(
    access: Access, repair_access: RepairAccess, cluster: Cluster, now: float, lifetime: float = LIFETIME
) -> Credentials:
    """Return the supplied credentials, else a temporary user. Raises ``RepairRefused`` if neither is available."""
    if access.account in repair_access.given:
        return repair_access.given[access.account]
    return temporary_user(access, await repair_access.signer(access.account, cluster), now, lifetime)


def missing_credentials(account: str, cluster: Cluster) -> str:
    """Return the error message that names the credentials needed for an account."""
    if account == system_account(cluster) and has_seed(trusted_signers(cluster), cluster):
        return f"no access to the system account. Run {doctor_command('credentials')} once"
    if account == system_account(cluster):
        return "no access to the system account. Use --creds FILE"
    found = cluster.account(account)
    shown = f"{found.name} ({account})" if found is not None and found.name else account
    return (
        f"no credentials for account {shown}, and no symphony.config of the nodes contains a key of it. "
        f"Use {_OR_KEYS if has_seed(trusted_signers(cluster), cluster) else ''}--repair-creds FILE"
    )


def temporary_user(access: Access, signer: str, now: float, lifetime: float = LIFETIME) -> Credentials:
    """Make a temporary user of an account, signed by the seed of the account or of one of its signing keys."""
    inbox = new_inbox()
    subscribe = [f"{inbox}.>"]
    if access.publish and Subjects(access.publish).permits(UPDATE):
        subscribe += update_subjects("*")
    return Credentials(
        made=make_user(access.account, signer, access.publish, subscribe, now, lifetime), inbox_prefix=inbox
    )


def endpoints_of(cluster: Cluster, repair_access: RepairAccess) -> list[Endpoint]:
    """Return the client addresses of the servers that are up, with their TLS settings."""
    endpoints = []
    for node in cluster.nodes:
        if node.is_up and node.client_url is not None:
            greeting = node.greeting.value if isinstance(node.greeting, Seen) else None
            wanted = greeting is not None and greeting.tls_required
            first = greeting is not None and greeting.tls_first
            url = node.client_url
            pod = repair_access.pods.get(node.name)
            tls = repair_access.tls if pod is None else replace(repair_access.tls, forwarded=frozenset({url}))
            endpoint = Endpoint(url, tls.context(url) if wanted else None, first)
            if pod is not None and isinstance(pod.place.host, ContainerHost):
                endpoint = replace(endpoint, pod=pod.place.host, environment=pod.environment)
            endpoints.append(endpoint)
    return endpoints
