"""The keys of a cluster that can sign accounts and users, and whether a node has their seeds."""

from __future__ import annotations

from collections.abc import Iterable

from symphony_doctor.model.access import account_signers, user_signers
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.words import first_few


def operator_keys(cluster: Cluster) -> frozenset[str]:
    """Return all keys of the operators that any node trusts; see ``trusted_signers`` for those that may sign."""
    return keys_trusted_by(cluster.nodes)


def keys_trusted_by(nodes: Iterable[Node]) -> frozenset[str]:
    """Return the keys of the operators of these nodes, with their signing keys."""
    operators = [node.operator.value for node in nodes if isinstance(node.operator, Seen)]
    signing = frozenset(key for each in operators for token in each.tokens for key in token.signing_keys)
    return signing | {key for each in operators for key in each.keys}


def trusted_signers(cluster: Cluster) -> frozenset[str]:
    """Return the keys that every running server accepts as the signer of an account; of all nodes if none runs.

    A resolver stores a JWT of any other key too, and its server then rejects the account.
    """
    known = [(node, node.operator.value) for node in cluster.nodes if isinstance(node.operator, Seen)]
    operators = [each for node, each in known if node.is_up] or [each for _, each in known]
    signers = [
        account_signers(each.tokens) | frozenset(each.keys).difference(token.subject for token in each.tokens)
        for each in operators
    ]
    return frozenset.intersection(*signers) if signers else frozenset()


def system_account(cluster: Cluster) -> str | None:
    """Return the public key of the system account; ``None`` if no node has it."""
    return next((node.system_account.value for node in cluster.nodes if isinstance(node.system_account, Seen)), None)


def newest_token(account: str, cluster: Cluster) -> Token | None:
    """Return the newest JWT of an account, of those in the resolvers and in resolver_preload."""
    found = cluster.account(account)
    preloaded = (entry for node in cluster.nodes if isinstance(node.preload, Seen) for entry in node.preload.value)
    tokens = [
        *([found.token] if found is not None else []),
        *(each.token for each in preloaded if each.account == account),
    ]
    return max((each for each in tokens if isinstance(each, Token)), key=lambda each: each.issued_at or 0, default=None)


def operators_of(cluster: Cluster) -> list[Token]:
    """Return the JWTs of the operators that the nodes trust."""
    return [each for node in cluster.nodes if isinstance(node.operator, Seen) for each in node.operator.value.tokens]


def seeds_needed(account: str, cluster: Cluster) -> frozenset[str]:
    """Return the public keys whose seeds sign users of an account, or derive a key that does."""
    token = newest_token(account, cluster)
    if token is None:
        return frozenset()
    return user_signers(token, operators_of(cluster)) | (operator_keys(cluster) if token.key_salt else frozenset())


def has_seed(keys: frozenset[str], cluster: Cluster) -> bool:
    """Tell whether a symphony.config that was read has the seed of one of these keys."""
    configs = [node.symphony_config.value for node in cluster.nodes if isinstance(node.symphony_config, Seen)]
    return any(seed.public_key in keys for config in configs for seed in config.seeds)


def has_system_key(cluster: Cluster, *, or_operator: bool) -> bool:
    """Tell whether a node has a seed that signs system-account users.

    With ``or_operator``, an operator seed counts too. Using it requires a change of the account's JWT.
    """
    keys = seeds_needed(system_account(cluster) or "", cluster)
    return has_seed(keys | (trusted_signers(cluster) if or_operator else frozenset()), cluster)


def push_cost(accounts: Iterable[str], cluster: Cluster) -> list[str]:
    """Return the lines of a plan that pushes the JWTs of these accounts; none if no client notices that.

    A server rebuilds the exports without the return paths (accounts.go, updateAccountClaimsWithRefresh).
    """
    found = filter(None, map(cluster.account, {*accounts}))
    names = sorted(each.name or each.key for each in found if "service" in (each.token.exports or ()))
    cost = "Each push of a JWT drops the open replies of services that it exports."
    return [cost, f"Accounts that export services: {first_few(names, 5)}"] if names else []
