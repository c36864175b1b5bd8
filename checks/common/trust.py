"""Validation of JWTs: kind, signature, issuer and subject."""

from __future__ import annotations

from collections.abc import Iterable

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
from .wording import listing, span_words


def renew(certificate: Certificate, nodes: tuple[str, ...]) -> Remedy:
    """Replace a certificate on some nodes."""
    names = listing(certificate.names or ())
    reissue = f"Reissue the certificate{f' for {names}' if names else ''}"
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
    """Say how something is out of its time or soon will be, and how bad that is; times in Unix seconds."""
    if ends is not None and ends <= now:
        return Severity.ERROR, f"expired {_time(now - ends)} ago"
    if begins is not None and begins > now:
        return Severity.ERROR, f"is not valid yet (it becomes valid in {_time(begins - now)})"
    if ends is not None and ends - now <= soon_days * DAY:
        return Severity.WARNING, f"expires in {_time(ends - now)}"
    return None


def _time(seconds: float) -> str:
    return span_words(max(60, seconds))


def _unreadable(flaw: Flaw) -> str:
    what = "is truncated" if flaw.reason == "truncated" else "is not a valid JWT"
    return f"{what}: {flaw.detail or flaw.reason}"


def operator_flaw(token: Token | Flaw) -> str | None:
    """Say what is wrong with an operator JWT; it signs itself, or one of its signing keys does."""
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
    """Say what is wrong with an account JWT that should be that of ``key`` under ``operator``.

    The server's own check (verifyAccountClaims): the issuer is a trusted operator key or signing key.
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
    trusted = set(operator.keys)
    for each in operator.tokens:
        trusted |= set(each.signing_keys)
        if each.strict_signing:
            trusted.discard(each.subject)
    # without the operator's own JWT its signing keys are not known, and nothing can be said of the issuer
    return not operator.tokens or issuer in trusted


def accounts_with_streams(cluster: Cluster) -> frozenset[str] | None:
    """Return the accounts that have streams on a server or on disk; ``None`` where no disk was looked at."""
    stored = [node.stream_directories.value for node in cluster.nodes if isinstance(node.stream_directories, Seen)]
    found = {each.account for directories in stored for each in directories}
    return frozenset(found | {stream.account for stream in cluster.streams}) if stored else None


def account_holders(cluster: Cluster, keys: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the nodes that have a JWT of each of some accounts."""
    holders: dict[str, dict[str, None]] = {key: {} for key in keys}
    for node in cluster.nodes if holders else ():
        for each in items_of(node.account_claims):
            if each.key in holders:
                holders[each.key][node.name] = None
    return {key: tuple(nodes) for key, nodes in holders.items()}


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
    return {issuer for issuer in issuers if operators and not any(is_trusted(issuer, each) for each in operators)}


def retired_keys(cluster: Cluster) -> dict[str, tuple[str, ...]]:
    """Return keys that the operator does not list, each with the accounts whose every JWT it signed.

    Keys whose accounts have no streams are ignored, such as the key of a discarded operator.
    """
    issuers = account_issuers(cluster)
    unlisted = untrusted_issuers(cluster, issuers)
    listed = frozenset[str]().union(*(keys for issuer, keys in issuers.items() if issuer not in unlisted))
    used = accounts_with_streams(cluster)
    accounts = {issuer: issuers[issuer] - listed for issuer in sorted(unlisted)}
    return {issuer: tuple(sorted(keys)) for issuer, keys in accounts.items() if (keys if used is None else keys & used)}


def partly_listed_keys(cluster: Cluster) -> dict[str, tuple[tuple[str, ...], tuple[str, ...]]]:
    """Return signing keys that only some nodes' JWT of one operator lists: the nodes without it, and those with it."""
    operators = {node.name: node.operator.value for node in cluster.nodes if isinstance(node.operator, Seen)}
    if len({frozenset(operator.keys) for operator in operators.values()}) != 1:
        return {}
    found = {}
    for issuer in sorted(account_issuers(cluster)):
        listing = tuple(node for node, operator in operators.items() if is_trusted(issuer, operator))
        if listing and len(listing) < len(operators):
            found[issuer] = tuple(node for node in operators if node not in listing), listing
    return found
