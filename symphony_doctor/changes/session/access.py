"""Credentials for repair steps: those that the user supplied, else those of a temporary user.

A temporary user needs the seed of the account or of one of its signing keys, from a node's symphony.config. The seed is
read when it is needed. Neither the seed nor the user is kept or written anywhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.login import LoginEndpoint
from symphony_doctor.changes.jetstream.resolvers import UPDATE, update_subjects
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.formats.nats.permissions import Subjects
from symphony_doctor.formats.nats.seeds import make_user, new_inbox, signer_in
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
from symphony_doctor.sources.files.service_files import local_files
from symphony_doctor.sources.files.service_user import ServiceUser
from symphony_doctor.sources.nats.credentials import Credentials, Tls
from symphony_doctor.sources.remote.container_host import ContainerHost

USER_LIFETIME_SECONDS = 180
"""Seconds for which a temporary user is valid."""

_MAX_CONFIG_BYTES = 4 * 1024 * 1024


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
    users: Mapping[str, ServiceUser | None] = field(default_factory=dict)
    """the users of the nodes' services"""

    def has_files(self, node: str) -> bool:
        """Tell whether the files of a node can be changed."""
        return node in self.directories or node in self.remote

    def can_log_in(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the repair can log in to the account, if necessary with a temporary signing key."""
        return self.has_key(account, cluster) or self.can_make_key(account, cluster)

    def has_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the repair can log in to the account without changing its JWT.

        That needs supplied credentials, or a seed in a node's symphony.config.
        """
        return account in self.given or bool(self._signing_nodes(account, cluster))

    def _signing_nodes(self, account: str, cluster: Cluster) -> list[Node]:
        """Return the nodes whose symphony.config holds a seed that signs users of an account, or that derives one."""
        return [node for node, _ in self.nodes_with_seeds(seeds_needed(account, cluster), cluster)]

    def nodes_with_operator_seed(self, cluster: Cluster) -> list[Node]:
        """Return the nodes whose symphony.config contains a seed that may sign the JWTs of accounts."""
        return [node for node, _ in self.nodes_with_seeds(trusted_signers(cluster), cluster)]

    async def signer(self, account: str, cluster: Cluster) -> str:
        """Return a seed that signs users of an account. Raises ``RepairRefused`` if no node has one."""
        token = newest_token(account, cluster)
        for node in self._signing_nodes(account, cluster):
            config = await self.symphony_config(node.name)
            if not token or not config:
                continue
            accepted_signers = user_signers(token, operators_of(cluster))
            if seed := signer_in(config, token, accepted_signers):
                return seed
        raise RepairRefused(missing_credentials(account, cluster))

    def can_make_key(self, account: str, cluster: Cluster) -> bool:
        """Tell whether the account can get a temporary signing key. The system account cannot."""
        # ``makes_keys`` is the user's permission, as given by --temporary-keys
        return self.makes_keys and account != system_account(cluster) and self.can_edit_accounts(cluster)

    def can_edit_accounts(self, cluster: Cluster) -> bool:
        """Tell whether the repair can sign a changed JWT with the operator's seed, and push it as a system user."""
        system = system_account(cluster)
        if system is None or not self.has_key(system, cluster):
            return False
        return bool(self.nodes_with_operator_seed(cluster))

    def nodes_with_seeds(self, keys: frozenset[str], cluster: Cluster) -> list[tuple[Node, frozenset[str]]]:
        """Return each node whose symphony.config contains seeds of ``keys``, with the keys that it has seeds for.

        ``keys`` are public keys. Only nodes whose files can be changed count, and none with --no-seeds.
        """
        if not self.uses_seeds:
            return []
        nodes_and_keys = []
        for node in cluster.nodes:
            config = node.symphony_config
            if not self.has_files(node.name) or not isinstance(config, Seen):
                continue
            keys_with_seed = frozenset(seed.public_key for seed in config.value.seeds) & keys
            if keys_with_seed:
                nodes_and_keys.append((node, keys_with_seed))
        return nodes_and_keys

    async def read(self, node: str, path: str, limit: int = _MAX_CONFIG_BYTES) -> bytes | None:
        """Read a file of a node; ``None`` if it cannot be read. Raises ``NodeFailed``.

        ``limit`` is the maximum size in bytes, and applies only to a local file.
        """
        if node in self.remote:
            return await self.remote[node].read(path)
        content = local_files(self.directories[node], lambda: self.users.get(node)).read_file(Path(path), limit)
        return None if isinstance(content, Missing) else content.value

    async def account_files(self, account: str, nodes: Iterable[Node]) -> list[bytes]:
        """Read the files of some nodes that can contain an account's JWT: the resolver's file and nats.config.

        Nodes whose files cannot be reached are skipped. A file that cannot be read has an empty content.
        """
        contents = []
        for node in nodes:
            if not self.has_files(node.name):
                continue
            for path in _account_jwt_paths(account, node):
                content = await self.read(node.name, path)
                contents.append(content or b"")
        return contents

    async def symphony_config(self, node: str) -> bytes | None:
        """Read the symphony.config of a node."""
        if node in self.remote:
            return await self.read(node, str(self.remote[node].place.symphony_config))
        return await self.read(node, f"{self.directories[node]}/symphony.config")


def _account_jwt_paths(account: str, node: Node) -> list[str]:
    """Return the account's file in the node's resolver directory, and nats.config if that preloads the account."""
    paths = []
    if isinstance(node.account_files, Seen):
        paths.append(f"{node.account_files.where}/{account}.jwt")
    preloads = node.preload.value if isinstance(node.preload, Seen) else ()
    if any(preload.account == account for preload in preloads):
        paths.append(node.nats_config.where)
    return paths


async def log_in(
    access: Access, repair_access: RepairAccess, cluster: Cluster, now: float, lifetime: float = USER_LIFETIME_SECONDS
) -> Credentials:
    """Return the supplied credentials, else a temporary user. Raises ``RepairRefused`` if neither is available.

    ``access`` names the account and the subjects to publish to. A temporary user is valid for ``lifetime`` seconds from
    ``now``.
    """
    if access.account in repair_access.given:
        return repair_access.given[access.account]
    seed = await repair_access.signer(access.account, cluster)
    return temporary_user(access, seed, now, lifetime)


def missing_credentials(account: str, cluster: Cluster) -> str:
    """Return the error message that names the credentials needed for an account.

    If a node has the operator's seed, the message offers to add a signing key with it.
    """
    has_operator_seed = has_seed(trusted_signers(cluster), cluster)
    if account == system_account(cluster):
        if has_operator_seed:
            return f"no access to the system account. Run {doctor_command('credentials')} once"
        return "no access to the system account. Use --creds FILE"

    label = account
    details = cluster.account(account)
    if details is not None and details.name:
        label = f"{details.name} ({account})"
    keys_option = "--temporary-keys, or " if has_operator_seed else ""
    return (
        f"no credentials for account {label}, and no symphony.config of the nodes has a readable seed of it. "
        f"Use {keys_option}--repair-creds FILE"
    )


def temporary_user(access: Access, signer: str, now: float, lifetime: float = USER_LIFETIME_SECONDS) -> Credentials:
    """Make a temporary user of an account, signed by the seed of the account or of one of its signing keys.

    ``signer`` is that seed. The user may publish to the subjects of ``access``, for ``lifetime`` seconds from ``now``.
    """
    inbox = new_inbox()
    subscribe = [f"{inbox}.>"]
    if access.publish and Subjects(access.publish).permits(UPDATE):
        # a user that pushes JWTs also watches for the pushes of others
        subscribe += update_subjects("*")
    user = make_user(access.account, signer, access.publish, subscribe, now, lifetime)
    return Credentials(made=user, inbox_prefix=inbox)


def endpoints_of(cluster: Cluster, repair_access: RepairAccess) -> list[LoginEndpoint]:
    """Return the client addresses of the servers that are up, with their TLS settings."""
    up_nodes = [node for node in cluster.nodes if node.is_up]
    return [_endpoint_of(node, node.client_url, repair_access) for node in up_nodes if node.client_url is not None]


def _endpoint_of(node: Node, url: str, repair_access: RepairAccess) -> LoginEndpoint:
    """Return how to connect to a node at ``url``.

    The connection uses TLS if the server's greeting (its INFO line) requires that. A pod is reached by port
    forwarding.
    """
    greeting = node.greeting.value if isinstance(node.greeting, Seen) else None
    requires_tls = greeting is not None and greeting.tls_required
    is_tls_first = greeting is not None and greeting.tls_first

    pod_shell = repair_access.pods.get(node.name)
    tls = repair_access.tls
    if pod_shell is not None:
        tls = replace(tls, forwarded=frozenset({url}))
    tls_context = tls.context(url) if requires_tls else None

    endpoint = LoginEndpoint(address=url, tls=tls_context, tls_first=is_tls_first)
    if pod_shell is not None and isinstance(pod_shell.place.host, ContainerHost):
        return replace(endpoint, pod=pod_shell.place.host, environment=pod_shell.environment)
    return endpoint
