"""The claims of a user, together with those that its account dictates."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.nats.jwt_change import claims_of
from symphony_doctor.formats.nats.permissions import Permissions
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import operators_of
from symphony_doctor.model.logins import login_fault
from symphony_doctor.sources.node.tokens import token_of

RESTRICTIONS = {"src": "from the addresses", "times": "at the times", "allowed_connection_types": "with"}
"""The claims that restrict the logins of a user, each with its phrase in a message."""


def user_in(text: str) -> Jwt | None:
    """Decode the JWT of a client; ``None`` if it has no valid one."""
    with suppress(JwtError):
        return decode(text, "user")
    return None


def rights_of(user: Jwt, account_claims: Mapping[str, Any]) -> dict[str, Any]:
    """Return the permissions and limits of a user.

    The template of a scoped signing key replaces those in its JWT. A user without permissions gets the account's
    default permissions.
    """
    for key in account_claims.get("signing_keys") or ():
        is_scoped = isinstance(key, dict) and isinstance(key.get("template"), dict)
        if is_scoped and key.get("key") == user.issuer:
            return _filled_template(key["template"], user)
    user_claims = dict(claims_of(user).get("nats") or {})
    has_permissions = any(user_claims.get(claim) for claim in ("pub", "sub", "resp"))
    defaults = account_claims.get("default_permissions")
    if isinstance(defaults, dict) and not has_permissions:
        return user_claims | defaults
    return user_claims


def _filled_template(template: dict[str, Any], user: Jwt) -> dict[str, Any]:
    """Put the key and the name of a user into the template of a scoped signing key."""
    escaped_name = json.dumps(user.name)[1:-1]  # without the quotation marks
    text = json.dumps(template).replace("{{subject()}}", user.subject).replace("{{name()}}", escaped_name)
    return dict(json.loads(text))


def permissions_in(rights: Mapping[str, Any]) -> Permissions | None:
    """Return the permissions of a user; ``None`` if they are invalid, or only a server can fill in their template."""
    subjects = {"publish": rights.get("pub") or {}, "subscribe": rights.get("sub") or {}}
    if "{{" in str(subjects):
        return None
    try:
        return msgspec.convert(subjects, Permissions)
    except msgspec.ValidationError:
        return None


def refusal_reasons(
    cluster: Cluster, user: Jwt, account_claims: Mapping[str, Any], now: float
) -> Iterator[tuple[str, str]]:
    """Yield reasons why a server has refused a user, each with its remedy. The first is the most certain."""
    name = user.name or user.subject
    yield from _validity_faults(cluster, user, name, now)
    yield from _signing_faults(cluster, user, name)
    rights = rights_of(user, account_claims)
    for subject in _invalid_subjects(rights):
        fix = "Reissue the user. In a shell, put a subject that begins with $ in single quotation marks"
        yield f"The permissions of user {name} have the invalid subject {subject[:100]!r}", fix
    account_limits = account_claims.get("limits") or {}
    if rights.get("bearer_token") and account_limits.get("disallow_bearer"):
        yield f"User {name} has a bearer token, which its account forbids", "Reissue the user without bearer_token"
    for key, phrase in RESTRICTIONS.items():
        if rights.get(key):
            yield f"User {name} may connect only {phrase} {rights[key]}", f"Check {key} in its JWT against the client"
    yield f"The server refuses user {name}", "Check that the client signs with the seed of this JWT. Else reissue both"


def _invalid_subjects(rights: Mapping[str, Any]) -> Iterator[str]:
    """Yield the subjects with an empty token, for which servers refuse the whole JWT (jwt, ``Subject.Validate``)."""
    for rules in (rights.get("pub"), rights.get("sub")):
        if not isinstance(rules, dict):
            continue
        for subjects in rules.values():
            if isinstance(subjects, list):
                yield from (subject for subject in map(str, subjects) if "" in subject.split("."))


def _validity_faults(cluster: Cluster, user: Jwt, user_name: str, now: float) -> Iterator[tuple[str, str]]:
    """Yield a reason and a remedy if a user's JWT has an unknown issuer, is revoked, or is not valid at this time."""
    token = token_of(user)
    account = cluster.account(token.account or "")
    # without issuer_account, the signing key is mistaken for the account, so look for the account that has this key
    if account is None:
        for signer in cluster.accounts:
            if user.issuer in signer.token.signing_keys:
                yield (
                    f"A signing key signed user {user_name}, but its JWT lacks issuer_account",
                    f"Set it to {signer.key}",
                )
                break
    is_expired = user.expires_at is not None and user.expires_at <= now
    # without the JWTs of the accounts, only an expiry can be proven
    fault = login_fault(cluster, token, now) if cluster.accounts or is_expired else None
    if fault:
        before_name, after_name, fix = fault
        is_known_issuer = account is not None and user.issuer in {account.key, *account.token.signing_keys}
        if not is_known_issuer and not is_expired:
            fix += ". If the account or its key is new, push the account JWT instead (`nsc push`)"
        yield f"{before_name}{user_name}{after_name}", fix
    if (user.not_before or 0) > now:
        yield f"The credentials of {user_name} are not valid yet", "Correct the clock of the issuer, and reissue them"


def _signing_faults(cluster: Cluster, user: Jwt, user_name: str) -> Iterator[tuple[str, str]]:
    """Yield a reason and a remedy if the key that signed a user may not sign such a JWT."""
    token = token_of(user)
    account = cluster.account(token.account or "")
    claims = claims_of(user).get("nats") or {}
    is_scoped = account is not None and user.issuer in account.token.scoped_keys
    if is_scoped and any(claims.get(claim) for claim in ("pub", "sub", "subs", "payload")):
        yield (
            f"User {user_name} has permissions or limits, which its scoped signing key forbids",
            "Reissue it without them",
        )
    if user.issuer == token.account and any(operator.strict_signing for operator in operators_of(cluster)):
        yield (
            f"The account key signed user {user_name}; the operator requires signing keys",
            "Reissue it with a signing key",
        )
