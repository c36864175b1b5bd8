"""Validation of JWTs: kind, signature, issuer and subject."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from symphony_doctor.api import (
    Certificate,
    Cluster,
    Flaw,
    Inspect,
    NodePath,
    OperatorIdentity,
    Remedy,
    Risk,
    Seen,
    Severity,
    Token,
    on_each,
)
from symphony_doctor.internal_api import items_of

from ..remedies.commands import RESTART
from .wording import listing, span_text


def renew(certificate: Certificate, nodes: tuple[str, ...]) -> Remedy:
    """Return the remedy that reissues a certificate for the same names, and installs it on some nodes."""
    names = listing(certificate.names or ())
    reissue = f"Reissue the certificate for {names}" if names else "Reissue the certificate"
    order = ", one node at a time" if len(nodes) > 1 else ""
    return Remedy(
        f"{reissue}, and install it on {listing(nodes)} at the path in nats.config",
        on_each(nodes, Inspect(("grep", "-n", "cert_file", NodePath("nats.config"))), RESTART),
        Risk.DISRUPTIVE,
        follow_ups=(f"Restart Symphony there{order}",),
    )


DAY = 86_400
BAD_SIGNATURE = "has an invalid signature, because it was changed after signing"


def validity(begins: float | None, ends: float | None, now: float, soon_days: int) -> tuple[Severity, str] | None:
    """Judge the dates of a certificate or a JWT, in Unix seconds; ``None`` if it stays valid beyond ``soon_days``.

    Otherwise return a severity and the end of a sentence, such as ``expires in 3 days``.
    """
    if ends is not None and ends <= now:
        return Severity.ERROR, f"expired {_time(now - ends)} ago"
    if begins is not None and begins > now:
        return Severity.ERROR, f"is not valid yet (it becomes valid in {_time(begins - now)})"
    if ends is not None and ends - now <= soon_days * DAY:
        return Severity.WARNING, f"expires in {_time(ends - now)}"
    return None


def _time(seconds: float) -> str:
    return span_text(max(60, seconds))


def _unreadable(flaw: Flaw) -> str:
    what = "is truncated" if flaw.reason == "truncated" else "is not a valid JWT"
    return f"{what}: {flaw.detail or flaw.reason}"


def operator_flaw(token: Token | Flaw) -> str | None:
    """Describe what is wrong with an operator JWT, or return ``None``. Its own key or a signing key must sign it."""
    if isinstance(token, Flaw):
        return _unreadable(token)
    if token.kind != "operator":
        return f"is a JWT of type {token.kind}; expected type operator"
    if not token.signature_valid:
        return BAD_SIGNATURE
    if token.issuer not in {token.subject, *token.signing_keys}:
        return "is signed by another operator"
    return None


def account_flaw(token: Token | Flaw, key: str | None, operator: OperatorIdentity | None) -> str | None:
    """Describe what is wrong with the JWT of the account ``key``, as the end of a sentence; ``None`` if it is valid.

    As in the server (verifyAccountClaims), the issuer must be a key or a signing key of ``operator``. If ``key`` or
    ``operator`` is ``None``, that comparison is left out.
    """
    if isinstance(token, Flaw):
        return _unreadable(token)
    if token.kind != "account":
        return f"is a JWT of type {token.kind}; expected type account"
    if key is not None and token.subject != key:
        return f"is the JWT of another account, {token.subject}"
    if not token.signature_valid:
        return BAD_SIGNATURE
    if operator is not None and not is_trusted(token.issuer, operator):
        return f"is signed by {token.issuer}, which is not a key of this cluster's operator"
    return None


def is_trusted(issuer: str, operator: OperatorIdentity) -> bool:
    """Return whether accounts may be signed by a key; true where the keys of the operator are not known."""
    trusted_keys = set(operator.keys)
    for token in operator.tokens:
        trusted_keys |= set(token.signing_keys)
        if token.strict_signing:
            trusted_keys.discard(token.subject)
    # without the operator's own JWT its signing keys are not known, and nothing can be said of the issuer
    return not operator.tokens or issuer in trusted_keys


def accounts_with_streams(cluster: Cluster) -> frozenset[str] | None:
    """Return the accounts that have streams on a server or on disk; ``None`` where no disk was looked at."""
    listings = [node.stream_directories.value for node in cluster.nodes if isinstance(node.stream_directories, Seen)]
    if not listings:
        return None
    on_disk = {directory.account for directory in chain.from_iterable(listings)}
    return frozenset(on_disk | {stream.account for stream in cluster.streams})


def nodes_with_account_jwts(cluster: Cluster, keys: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return, for each account key, the nodes that have a JWT of that account."""
    nodes_by_key: dict[str, dict[str, None]] = {key: {} for key in keys}
    if not nodes_by_key:
        return {}
    for node in cluster.nodes:
        for account in items_of(node.account_claims):
            if account.key in nodes_by_key:
                nodes_by_key[account.key][node.name] = None
    return {key: tuple(nodes) for key, nodes in nodes_by_key.items()}


def account_issuers(cluster: Cluster) -> dict[str, set[str]]:
    """Return the keys that signed valid account JWTs, each with these accounts."""
    issuers: dict[str, set[str]] = {}
    for node in cluster.nodes:
        for account in items_of(node.account_claims):
            if account.token.subject == account.key and account.token.signature_valid:
                issuers.setdefault(account.token.issuer, set()).add(account.key)
    return issuers


def untrusted_issuers(cluster: Cluster, issuers: Iterable[str]) -> set[str]:
    """Return those of some keys that no node's operator trusts; none if no operator is known."""
    operators = {node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)}

    def is_untrusted(issuer: str) -> bool:
        return not any(is_trusted(issuer, operator) for operator in operators)

    return {issuer for issuer in issuers if operators and is_untrusted(issuer)}


def retired_keys(cluster: Cluster) -> dict[str, tuple[str, ...]]:
    """Return the signing keys that the operator does not list, each with its accounts that have no trusted JWT.

    A key is ignored if none of these accounts has a stream, as with the key of a discarded operator.

    Such a key was removed from the operator's JWT, while accounts still depend on it.
    """
    accounts_by_issuer = account_issuers(cluster)
    unlisted_issuers = untrusted_issuers(cluster, accounts_by_issuer)
    # an account can have several JWTs, and one from a trusted issuer is enough
    trusted_accounts: set[str] = set()
    for issuer in accounts_by_issuer.keys() - unlisted_issuers:
        trusted_accounts |= accounts_by_issuer[issuer]
    used_accounts = accounts_with_streams(cluster)
    retired = {}
    for issuer in sorted(unlisted_issuers):
        accounts = accounts_by_issuer[issuer] - trusted_accounts
        # None means that the accounts with streams are unknown
        may_have_streams = used_accounts is None or not accounts.isdisjoint(used_accounts)
        if accounts and may_have_streams:
            retired[issuer] = tuple(sorted(accounts))
    return retired


def partly_listed_keys(cluster: Cluster) -> dict[str, tuple[tuple[str, ...], tuple[str, ...]]]:
    """Return signing keys that only some nodes' JWT of one operator lists: the nodes without it, and those with it."""
    operators = {node.name: node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)}
    if len({frozenset(operator.keys) for operator in operators.values()}) != 1:
        return {}
    partly_listed = {}
    for issuer in sorted(account_issuers(cluster)):
        nodes_with_key = tuple(node for node, operator in operators.items() if is_trusted(issuer, operator))
        if nodes_with_key and len(nodes_with_key) < len(operators):
            partly_listed[issuer] = tuple(node for node in operators if node not in nodes_with_key), nodes_with_key
    return partly_listed
