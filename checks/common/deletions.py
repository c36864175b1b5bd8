"""Deletions of accounts that did not reach all nodes."""

from __future__ import annotations

from msgspec import Struct
from symphony_doctor.api import Cluster, Iterator, Mapping, Node, Seen, Token


class AccountDeletion(Struct, frozen=True):
    """An account that the nodes ``deleted`` have deleted, while the ``nodes_with_jwt`` have its JWT.

    A node can be both.

    ``signs`` are the files or requests that show the deletion, by node.
    """

    token: Token
    signs: Mapping[str, str]
    deleted: tuple[Node, ...]
    nodes_with_jwt: tuple[Node, ...]

    @property
    def origins(self) -> tuple[Node, ...]:
        """Return the nodes that have missed the deletion."""
        return tuple(node for node in self.nodes_with_jwt if node.name not in self.signs)


def partial_deletions(cluster: Cluster) -> Iterator[AccountDeletion]:
    """Yield each deletion of an account that some node has missed.

    A deletion does not count if the account has a newer JWT, or if the deleted JWT has expired anyway. Neither does it
    count if all nodes show it: the JWT was then pushed again on purpose.

    A sign of a deletion is a JWT that a server lists as deleted in ACCOUNTZ, or a file ACCOUNT.jwt.deleted. A node has
    missed the deletion if it still has the JWT and no such sign.
    """
    deleted_tokens, signs_by_account = _index_deletions(cluster)
    for key, token in sorted(deleted_tokens.items()):
        signs = signs_by_account[key]
        nodes_with_sign = tuple(node for node in cluster.nodes if node.name in signs)
        nodes_with_jwt = _nodes_with_jwt(cluster, key)
        deletion = AccountDeletion(token, signs, nodes_with_sign, nodes_with_jwt)
        is_obsolete = _is_reissued_or_expired(cluster, token)
        if _is_missed(deletion, nodes_with_jwt) and not is_obsolete:
            yield deletion


def _index_deletions(cluster: Cluster) -> tuple[dict[str, Token], dict[str, dict[str, str]]]:
    """Return two tables by account key: the newest deleted JWT, and the place where each node shows the deletion."""
    deleted_tokens: dict[str, Token] = {}
    signs_by_account: dict[str, dict[str, str]] = {}
    for node in cluster.nodes:
        for token, where in _signs_of_deletions(node):
            earlier_token = deleted_tokens.get(token.subject, token)
            deleted_tokens[token.subject] = max(token, earlier_token, key=lambda jwt: jwt.issued_at or 0)
            signs_by_account.setdefault(token.subject, {})[node.name] = where
    return deleted_tokens, signs_by_account


def _nodes_with_jwt(cluster: Cluster, account_key: str) -> tuple[Node, ...]:
    """Return the nodes that are known to have the JWT of an account."""
    return tuple(
        node for node in cluster.nodes if isinstance(node.accounts, Seen) and account_key in node.accounts.value
    )


def _is_reissued_or_expired(cluster: Cluster, deleted_token: Token) -> bool:
    """Tell whether a deleted JWT no longer matters, because its account has a newer JWT or because it has expired."""
    account = cluster.account(deleted_token.subject)
    is_reissued = account is not None and (account.token.issued_at or 0) > (deleted_token.issued_at or 0)
    is_expired = deleted_token.expires_at is not None and deleted_token.expires_at <= cluster.observed_at
    return is_reissued or is_expired


def _is_missed(deletion: AccountDeletion, nodes_with_jwt: tuple[Node, ...]) -> bool:
    """Tell whether some node is known to have the JWT of an account without any sign of its deletion."""
    is_jwt_back = deletion.signs.keys() <= {node.name for node in nodes_with_jwt}
    if is_jwt_back and "ACCOUNTZ" not in deletion.signs.values():
        # The JWT was pushed again. After that, only the files of a node show the deletion, so they must have been read.
        return any(isinstance(node.store, Seen) for node in deletion.origins)
    return bool(deletion.origins)


def _signs_of_deletions(node: Node) -> Iterator[tuple[Token, str]]:
    """Yield the JWT of each account that a node has deleted, with the request or the file that shows it."""
    if isinstance(node.server, Seen):
        yield from ((token, "ACCOUNTZ") for token in node.server.value.deleted_accounts or ())
    if isinstance(node.store, Seen):
        for token in node.store.value.deleted_accounts:
            yield token, f"{node.account_files.where}/{token.subject}.jwt.deleted"
