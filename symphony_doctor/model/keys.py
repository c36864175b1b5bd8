"""The keys of a cluster that can sign accounts and users, and whether a node has their seeds."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.model.access import account_signers, user_signers
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.words import first_few


def operator_keys(cluster: Cluster) -> frozenset[str]:
    """Return all keys of the operators that any node trusts; see ``trusted_signers`` for those that may sign."""
    return keys_trusted_by(cluster.nodes)


def keys_trusted_by(nodes: Iterable[Node]) -> frozenset[str]:
    """Return the keys of the operators of these nodes, with their signing keys."""
    keys: set[str] = set()
    for node in nodes:
        if isinstance(node.operator, Seen):
            keys.update(node.operator.value.keys)
            for token in node.operator.value.tokens:
                keys.update(token.signing_keys)
    return frozenset(keys)


def trusted_signers(cluster: Cluster) -> frozenset[str]:
    """Return the keys that every running server accepts as the signer of an account. If none runs, all nodes count.

    A resolver stores a JWT of any other key too, and its server then rejects the account.
    """
    known_nodes = [node for node in cluster.nodes if isinstance(node.operator, Seen)]
    running_nodes = [node for node in known_nodes if node.is_up]
    signers_per_node = []
    for node in running_nodes or known_nodes:
        operator = node.operator.get()
        keys_without_jwt = frozenset(operator.keys).difference(token.subject for token in operator.tokens)
        signers_per_node.append(account_signers(operator.tokens) | keys_without_jwt)
    return frozenset.intersection(*signers_per_node) if signers_per_node else frozenset()


def system_account(cluster: Cluster) -> str | None:
    """Return the public key of the system account; ``None`` if no node has it."""
    return next((node.system_account.value for node in cluster.nodes if isinstance(node.system_account, Seen)), None)


def newest_token(account: str, cluster: Cluster) -> Token | None:
    """Return the newest JWT of an account in the resolvers and in resolver_preload; ``None`` if there is none."""
    resolved_account = cluster.account(account)
    tokens = [resolved_account.token] if resolved_account is not None else []
    for node in cluster.nodes:
        preloaded = [entry.token for entry in items_of(node.preload) if entry.account == account]
        tokens += (token for token in preloaded if isinstance(token, Token))
    return max(tokens, key=lambda token: token.issued_at or 0, default=None)


def operators_of(cluster: Cluster) -> list[Token]:
    """Return the JWTs of the operators that the nodes trust."""
    tokens: list[Token] = []
    for node in cluster.nodes:
        if isinstance(node.operator, Seen):
            tokens += node.operator.value.tokens
    return tokens


def seeds_needed(account: str, cluster: Cluster) -> frozenset[str]:
    """Return the public keys whose seeds sign users of an account, or derive a key that does."""
    token = newest_token(account, cluster)
    if token is None:
        return frozenset()
    keys = user_signers(token, operators_of(cluster))
    has_derived_key = bool(token.key_salt)
    return keys | operator_keys(cluster) if has_derived_key else keys


def has_seed(keys: frozenset[str], cluster: Cluster) -> bool:
    """Tell whether a symphony.config that was read has the seed of one of these keys."""
    for node in cluster.nodes:
        seeds = node.symphony_config.value.seeds if isinstance(node.symphony_config, Seen) else ()
        if any(seed.public_key in keys for seed in seeds):
            return True
    return False


def lacks_account_seed(cluster: Cluster) -> bool:
    """Tell whether a symphony.config was read, and none has a seed that signs a user with which the doctor logs in.

    Symphony may still have such a seed: in a form that the doctor cannot read, in another file or in its environment.
    """
    if not any(isinstance(node.symphony_config, Seen) for node in cluster.nodes) or cluster.symphony_account is None:
        return False
    has_symphony_key = has_seed(seeds_needed(cluster.symphony_account, cluster), cluster)
    return not has_symphony_key and not has_system_key(cluster, or_operator=False)


def has_system_key(cluster: Cluster, *, or_operator: bool) -> bool:
    """Tell whether a node has a seed that signs system-account users.

    With ``or_operator``, an operator seed counts too. Using it requires a change of the account's JWT.
    """
    keys = seeds_needed(system_account(cluster) or "", cluster)
    if or_operator:
        keys |= trusted_signers(cluster)
    return has_seed(keys, cluster)


def push_cost(accounts: Iterable[str], cluster: Cluster) -> list[str]:
    """Return the warning for a plan that pushes the JWTs of these accounts; no lines unless one exports a service.

    On a push, a server rebuilds the exports without the return paths of open requests (accounts.go,
    updateAccountClaimsWithRefresh).
    """
    exporter_names = []
    for key in set(accounts):
        account = cluster.account(key)
        if account is not None and "service" in (account.token.exports or ()):
            exporter_names.append(account.name or account.key)
    if not exporter_names:
        return []
    return [
        "Each push of a JWT drops the open replies of services that it exports.",
        f"Accounts that export services: {first_few(sorted(exporter_names), 5)}",
    ]
