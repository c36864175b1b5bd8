"""Reasons for which servers refuse a user. The client gets only "Authorization Violation"."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.identity import Token

NEW_CREDENTIALS: Final = "Give these clients new credentials"


def login_fault(cluster: Cluster, user: Token, now: float) -> tuple[str, str, str] | None:
    """Return why the servers refuse a user at the time ``now``; ``None`` if the JWTs show no fault.

    The result has three texts: the part of a sentence before the user's name, the part after it, and the remedy.
    """
    if user.expires_at is not None and user.expires_at <= now:
        return "The credentials of ", " have expired", NEW_CREDENTIALS
    account_key = user.account or user.issuer
    account = cluster.account(account_key)
    if account is None:
        return "The credentials of ", " are of an account that this cluster does not have", NEW_CREDENTIALS
    if account.token.expires_at is not None and account.token.expires_at <= now:
        return "The servers refuse ", ": the JWT of their account has expired", "Renew the JWT of the account"
    if account.token.has_revoked(user):
        return "The credentials of ", " are revoked", NEW_CREDENTIALS
    if user.issuer not in {account_key, *account.token.signing_keys}:
        return "The credentials of ", " are signed by a key that their account does not list", NEW_CREDENTIALS
    return None
