"""Compares the identity in the files and in the server of each node with the identity of the cluster's data.

The data decides which identity is right. A server loads the streams of an account, and lets its users log in, only if
its operator has signed the account's JWT. It finds the meta group only in the directory of its system account.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from itertools import chain
from typing import Final

from msgspec import Struct

from symphony_doctor.model.access import account_signers
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import SymphonyConfig
from symphony_doctor.model.effective import configured_system_account
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.file_times import is_written_since_start
from symphony_doctor.model.identity import Token
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.safety.file_damage import NATS, SYMPHONY
from symphony_doctor.safety.next_start import has_unusable_system_account
from symphony_doctor.safety.node_store import StreamKey, former_system_account, held_streams, will_be_clustered

_REJECTIONS: Final = frozenset({Reason.IDENTITY_REFUSED, Reason.CREDENTIALS_REFUSED, Reason.NOT_SYSTEM_ACCOUNT})


class IdentityKeys(Struct, frozen=True):
    """The identity in one file, or that of a running server. All values are public keys."""

    signers: frozenset[str]
    """the operator keys whose account JWTs it trusts"""
    system_account: str | None
    accounts: frozenset[str] = frozenset()
    """the accounts whose JWTs or seeds the file contains"""


def identity_in(node: Node, file: str) -> IdentityKeys | None:
    """Return the identity in nats.config or symphony.config of a node; ``None`` if it is unread, absent or damaged."""
    return _nats_identity(node) if file == NATS else _symphony_identity(node)


def _nats_identity(node: Node) -> IdentityKeys | None:
    """Return the identity in a node's nats.config.

    ``None`` if the file was not read, has no operator or an invalid one, or has an unusable system account.
    """
    if not isinstance(node.nats_config, Seen) or has_unusable_system_account(node):
        return None
    config = node.nats_config.value
    operators = _valid_operators(located.value for located in config.operators)
    if not operators or len(operators) < len(config.operators):
        return None
    preloaded = frozenset(entry.account for entry in config.preload)
    return IdentityKeys(account_signers(operators), configured_system_account(config), preloaded)


def _symphony_identity(node: Node) -> IdentityKeys | None:
    """Return the identity in a node's symphony.config: the keys that may sign accounts, and the accounts it names.

    The signers come from the valid operator JWTs and the operator seeds. Return ``None`` if the file has neither, or
    was not read.
    """
    if not isinstance(node.symphony_config, Seen):
        return None
    config = node.symphony_config.value
    tokens = [located.value for located in config.tokens]
    operators = _valid_operators(tokens)
    seed_keys = _operator_and_account_keys(config)
    operator_seed_keys = {key for key in seed_keys if not is_account_key(key)}
    signers = account_signers(operators).union(operator_seed_keys)
    if not signers:
        return None
    all_keys = seed_keys.union(token.subject for token in tokens)
    accounts = frozenset(filter(is_account_key, all_keys))
    return IdentityKeys(signers, _system_account_named_by(operators), accounts=accounts)


def _operator_and_account_keys(config: SymphonyConfig) -> set[str]:
    """Return the public keys of the operator seeds and account seeds in a symphony.config."""
    return {seed.public_key for seed in config.seeds if seed.kind in {"operator", "account"}}


def _system_account_named_by(operators: Iterable[Token]) -> str | None:
    """Return the system account in the first operator JWT that names one."""
    return next((token.system_account for token in operators if token.system_account), None)


def _running_identity(node: Node) -> IdentityKeys | None:
    """Return the identity that a server reports; ``None`` without the JWTs of its operators."""
    if not isinstance(node.server, Seen) or not node.server.value.operators:
        return None
    server = node.server.value
    return IdentityKeys(account_signers(server.operators), server.system_account)


def _valid_operators(values: Iterable[object]) -> list[Token]:
    tokens = [value for value in values if isinstance(value, Token)]
    return [token for token in tokens if token.kind == "operator" and token.signature_valid]


def _stored_accounts(node: Node) -> tuple[str, ...]:
    return node.store.value.accounts if isinstance(node.store, Seen) else ()


def _has_meta_group_of(node: Node, system_account: str) -> bool:
    """Tell whether a node has a meta group of a system account: in its store, or in its running server."""
    runs_with_it = isinstance(node.server, Seen) and node.server.value.system_account == system_account
    return runs_with_it or system_account in _stored_accounts(node)


def _rejects_login(node: Node) -> bool:
    """Tell whether a server has rejected the doctor's user, or has not taken it for one of the system account."""
    return any(isinstance(login, Missing) and login.reason in _REJECTIONS for login in (node.server, node.ping))


def _has_other_symphony_account(identity: IdentityKeys, refused_streams: Iterable[StreamKey]) -> bool:
    """Tell whether an identity has a Symphony account of its own, and refuses the one with Symphony's stored buckets.

    ``refused_streams`` are the streams on a node whose accounts the identity does not trust.
    """
    names_symphony_account = bool(identity.accounts - {identity.system_account})
    return names_symphony_account and any(key.name in SYSTEM_BUCKETS for key in refused_streams)


class DataIdentity:
    """Compares the identities of the nodes with that of the data, in one snapshot. Values are computed on first use."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._refused_by_signers: dict[frozenset[str], frozenset[str]] = {}

    @cached_property
    def foreign_files(self) -> Mapping[str, tuple[str, ...]]:
        """By node name, the configuration files that have another identity than the data on that node."""
        files_by_node = {}
        for node in self._cluster.nodes:
            if files := tuple(file for file in (NATS, SYMPHONY) if self._is_foreign_file(node, file)):
                files_by_node[node.name] = files
        return files_by_node

    @cached_property
    def foreign_servers(self) -> tuple[str, ...]:
        """The names of the nodes whose servers have started with another identity than that of the data on them."""
        return tuple(node.name for node in self._cluster.nodes if node.is_up and self._runs_with_foreign_identity(node))

    @cached_property
    def system_account(self) -> str | None:
        """The system account under which the data was stored; ``None`` if the evidence does not decide it."""
        if self._replaced_system_account:
            return self._replaced_system_account
        if self.intact_nodes:
            return self._configured_system_accounts[self.intact_nodes[0]]
        # no node has intact files. One that has started with other files has two meta groups in its store
        configured = set(self._configured_system_accounts.values())
        stored = set(chain.from_iterable(map(self._system_accounts_on, self._cluster.nodes)))
        former = stored - configured
        if not former and len(configured) == 1:
            return configured.pop()
        return former.pop() if len(former) == 1 else None

    @cached_property
    def intact_nodes(self) -> tuple[str, ...]:
        """The names of the nodes whose nats.config and symphony.config both have the identity of the data."""
        names = []
        for node in self._cluster.nodes:
            identities = (identity_in(node, NATS), identity_in(node, SYMPHONY))
            has_own_identity = all(identity and self._is_identity_of_data(identity) for identity in identities)
            if has_own_identity and node.name not in self.foreign_files:
                names.append(node.name)
        return tuple(names)

    def refused_streams(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the streams on a node whose accounts the operator in its nats.config does not trust."""
        identity = identity_in(node, NATS)
        refused = self._accounts_refused_by(identity) if identity else frozenset()
        return tuple(sorted(key for key in held_streams(node) if key.account in refused)) if refused else ()

    def locked_out(self, node: Node) -> tuple[StreamKey, ...]:
        """Return the streams of the accounts that a running server may accept now, and refuses after its next start."""
        refused = self.refused_streams(node)
        if not refused or not node.is_up:
            return ()
        if running := _running_identity(node):
            return tuple(key for key in refused if key.account not in self._accounts_refused_by(running))
        return refused if is_written_since_start(self._cluster, node, NATS) else ()

    def foreign_accounts(self, node: Node) -> tuple[str, ...]:
        """Return the accounts that a node has only because its server ran with another identity.

        These are the other system accounts in its store, and the accounts that its files do not trust. One with streams
        of users is omitted.
        """
        identity = identity_in(node, NATS)
        if identity is None:
            return ()
        other_system_accounts = self._system_accounts_on(node) - {identity.system_account}
        on_node = {account.key for account in items_of(node.account_claims)}
        accounts = other_system_accounts | (on_node & self._accounts_refused_by(identity))
        return tuple(sorted(account for account in accounts if not self._has_user_streams((account,))))

    def accepts_all_data(self, node: Node) -> bool:
        """Tell whether it is known that every account with streams can log in with the files of a node."""
        if identity_in(node, NATS) is None or not self._accounts_with_data:
            return False
        identities = filter(None, (identity_in(node, NATS), identity_in(node, SYMPHONY)))
        return all(self._accounts_with_data.isdisjoint(self._accounts_refused_by(identity)) for identity in identities)

    def _is_foreign_file(self, node: Node, file: str) -> bool:
        """Tell whether a configuration file of a node has another identity than the data on that node.

        It has if it replaces the system account under which the node has its meta group, or if it is from another
        cluster. False if the identity in the file is unknown.
        """
        identity = identity_in(node, file)
        if identity is None:
            return False
        former_account = self._replaced_system_account
        names_other_account = identity.system_account not in {None, former_account}
        if former_account and names_other_account and _has_meta_group_of(node, former_account):
            return True
        return self._is_of_other_cluster(node, identity)

    def _runs_with_foreign_identity(self, node: Node) -> bool:
        """Tell whether a running server has started with another identity than that of the data on its node.

        It has if it reports the identity of another cluster. Otherwise the evidence must include a second meta group in
        its store, which a server begins when it starts with another system account.
        """
        running_identity = _running_identity(node)
        if running_identity is not None and self._is_of_other_cluster(node, running_identity):
            return True
        if not self._has_second_meta_group(node):
            return False
        # the server reports no identity, so infer it from whether nats.config was written before or after its start
        if running_identity is None:
            return self._has_loaded_foreign_file(node)
        # a former member has streams that its nats.config trusts, and no user streams of another identity
        return running_identity.system_account != self.system_account and self._was_member(node)

    def _has_second_meta_group(self, node: Node) -> bool:
        """Tell whether a node's store has a meta group of the data's system account, and one of another account."""
        stored_system_accounts = self._system_accounts_on(node)
        return len(stored_system_accounts) > 1 and self.system_account in stored_system_accounts

    def _has_loaded_foreign_file(self, node: Node) -> bool:
        """Infer from the time of its last write whether a server started with a nats.config of another identity.

        If the file is foreign now, the server has loaded it if it was written before the start. If the file is right
        now, it may have been restored only after the start. A former member that rejects the login confirms that.
        """
        is_written_after_start = is_written_since_start(self._cluster, node, NATS)
        if is_written_after_start is None:
            return False  # one of the two times is unknown
        if NATS in self.foreign_files.get(node.name, ()):
            return not is_written_after_start
        return is_written_after_start and _rejects_login(node) and self._was_member(node)

    def _was_member(self, node: Node) -> bool:
        """Tell whether a node has streams that its nats.config trusts, and no user streams of another identity."""
        identity = identity_in(node, NATS)
        refused_accounts = self._accounts_refused_by(identity) if identity else frozenset()
        accounts_with_streams = {key.account for key in held_streams(node)}
        return bool(accounts_with_streams - refused_accounts) and not self._has_user_streams(
            accounts_with_streams & refused_accounts
        )

    def _is_of_other_cluster(self, node: Node, identity: IdentityKeys) -> bool:
        """Tell whether an identity belongs to another cluster than the data on a node does.

        The identity must refuse the account of a stream on the node. That alone also happens when an operator has lost
        a signing key, so it must refuse the cluster's own accounts too. An identity under which users have streams is
        never foreign, because a person may have chosen between two installations.
        """
        refused_accounts = self._accounts_refused_by(identity)
        if not refused_accounts:
            return False
        refused_streams = [key for key in held_streams(node) if key.account in refused_accounts]
        if not refused_streams or self._is_identity_of_data(identity):
            return False
        other_system_accounts = self._system_accounts_on(node) - {identity.system_account}
        refuses_stored_system_account = not refused_accounts.isdisjoint(other_system_accounts)
        return refuses_stored_system_account or _has_other_symphony_account(identity, refused_streams)

    def _is_identity_of_data(self, identity: IdentityKeys) -> bool:
        """Tell whether an identity trusts an account with user streams, or else one with any streams.

        The latter counts only if the accounts that it refuses have no user streams either.
        """
        refused = self._accounts_with_data & self._accounts_refused_by(identity)
        accepted = self._accounts_with_data - refused
        if self._has_user_streams(accepted):
            return True
        return bool(accepted) and not self._has_user_streams(refused)

    def _has_user_streams(self, accounts: Collection[str]) -> bool:
        names = chain.from_iterable(self._streams_by_account.get(account, ()) for account in accounts)
        return any(name not in SYSTEM_BUCKETS for name in names)

    def _accounts_refused_by(self, identity: IdentityKeys) -> frozenset[str]:
        """Return the accounts whose JWTs no key of an identity has signed, except those that its file contains."""
        if identity.signers not in self._refused_by_signers:
            accounts = self._cluster.accounts
            refused = (account.key for account in accounts if account.token.issuer not in identity.signers)
            self._refused_by_signers[identity.signers] = frozenset(refused)
        return self._refused_by_signers[identity.signers] - identity.accounts

    @cached_property
    def _replaced_system_account(self) -> str | None:
        """The system account of the data, if a nats.config has replaced it by mistake; else ``None``.

        A replacement counts as a mistake if more nodes have a meta group of the former account than of the new one.
        """
        for node in self._cluster.nodes:
            former_account = former_system_account(node)
            identity = identity_in(node, NATS)
            if former_account is None or identity is None or identity.system_account is None:
                continue  # no replacement is known on this node
            # The replacement does no harm on a node that has no streams, or is not clustered. It is a correction if the
            # new identity fits the data, and the former account was of another operator.
            if not self._needs_meta_group(node) or self._is_correction(former_account, identity):
                continue
            if self._count_nodes_that_used(former_account) > self._count_nodes_that_used(identity.system_account):
                return former_account
        return None

    def _needs_meta_group(self, node: Node) -> bool:
        """Tell whether a node has streams and will start clustered, so that its data depends on a meta group."""
        return bool(held_streams(node)) and will_be_clustered(node, self._cluster)

    def _is_correction(self, former_account: str, identity: IdentityKeys) -> bool:
        """Tell whether ``identity`` fits the data, while the system account that it replaced is of another operator."""
        return former_account in self._accounts_refused_by(identity) and self._is_identity_of_data(identity)

    def _count_nodes_that_used(self, system_account: str) -> int:
        return sum(_has_meta_group_of(node, system_account) for node in self._cluster.nodes)

    def _system_accounts_on(self, node: Node) -> set[str]:
        """Return the accounts that have a meta group in the store of a node.

        They are recognized by a directory in the store, although they have neither JetStream nor streams.
        """
        accounts = map(self._cluster.account, _stored_accounts(node))
        without_jetstream = {account.key for account in accounts if account and not account.token.grants_jetstream}
        if not without_jetstream:
            return set()
        return without_jetstream - {directory.account for directory in items_of(node.stream_directories)}

    @cached_property
    def _configured_system_accounts(self) -> dict[str, str | None]:
        identities = {node.name: identity_in(node, NATS) for node in self._cluster.nodes}
        return {name: identity.system_account for name, identity in identities.items() if identity is not None}

    @cached_property
    def _accounts_with_data(self) -> frozenset[str]:
        """The accounts that have streams, and whose JWT is known."""
        return frozenset(account for account in self._streams_by_account if self._cluster.account(account))

    @cached_property
    def _streams_by_account(self) -> Mapping[str, set[str]]:
        """The names of the streams on any disk or server."""
        names: dict[str, set[str]] = {}
        for stream in self._cluster.streams:
            names.setdefault(stream.account, set()).add(stream.name)
        for node in self._cluster.nodes:
            for key in held_streams(node):
                names.setdefault(key.account, set()).add(key.name)
        return names
