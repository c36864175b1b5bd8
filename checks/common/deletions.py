"""Deletions of accounts that did not reach all nodes."""

from __future__ import annotations

from msgspec import Struct
from symphony_doctor.api import Cluster, Iterator, Mapping, Node, Seen, Token


class Deletion(Struct, frozen=True):
    """An account that the nodes ``deleted`` have deleted, while the ``holders`` have its JWT. A node can be both.

    ``signs`` are the files or requests that show the deletion, by node.
    """

    token: Token
    signs: Mapping[str, str]
    deleted: tuple[Node, ...]
    holders: tuple[Node, ...]

    @property
    def origins(self) -> tuple[Node, ...]:
        """Return the nodes that have missed the deletion."""
        return tuple(node for node in self.holders if node.name not in self.signs)


def partial_deletions(cluster: Cluster) -> Iterator[Deletion]:
    """Yield each deletion that some node has missed. If all nodes have its sign, a JWT was pushed on purpose."""
    tokens: dict[str, Token] = {}
    signs: dict[str, dict[str, str]] = {}
    for node in cluster.nodes:
        for token, where in _signs(node):
            tokens[token.subject] = max(token, tokens.get(token.subject, token), key=lambda each: each.issued_at or 0)
            signs.setdefault(token.subject, {})[node.name] = where
    for key, token in sorted(tokens.items()):
        newest = cluster.account(key)
        is_reissued = newest is not None and (newest.token.issued_at or 0) > (token.issued_at or 0)
        is_expired = token.expires_at is not None and token.expires_at <= cluster.observed_at
        deletion = Deletion(
            token,
            signs[key],
            tuple(node for node in cluster.nodes if node.name in signs[key]),
            tuple(node for node in cluster.nodes if isinstance(node.accounts, Seen) and key in node.accounts.value),
        )
        # after such a push, only the files of a node show its sign
        is_back = (
            signs[key].keys() <= {node.name for node in deletion.holders} and "ACCOUNTZ" not in signs[key].values()
        )
        is_missed = any(not is_back or isinstance(node.store, Seen) for node in deletion.origins)
        if is_missed and not is_reissued and not is_expired:
            yield deletion


def _signs(node: Node) -> Iterator[tuple[Token, str]]:
    if isinstance(node.server, Seen):
        yield from ((token, "ACCOUNTZ") for token in node.server.value.deleted_accounts or ())
    if isinstance(node.store, Seen):
        for token in node.store.value.deleted_accounts:
            yield token, f"{node.account_files.where}/{token.subject}.jwt.deleted"
