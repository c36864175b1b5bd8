"""The claims of a user, together with those that its account dictates."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import Struct

from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.nats.jwt_change import claims_of, issuing_accounts
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.accounts import Account
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import operators_of
from symphony_doctor.model.logins import login_fault
from symphony_doctor.model.words import cut_middle, first_few
from symphony_doctor.sources.node.tokens import token_of

TEMPLATE = "signing_keys.template."
"""The place in an account's JWT of the permissions and limits of a scoped user."""

NO_LIMITS = {"subs": -1, "payload": -1}
"""The limits in the template of a scoped signing key that omits them. In a user's own JWT, they are 0."""

_CLAIMS_OF_SCOPE = (
    *("pub", "sub", "resp", "subs", "data", "payload", "src", "times", "times_location"),
    *("bearer_token", "proxy_required", "allowed_connection_types"),
)
"""The claims that a user must leave to the template of its scoped signing key."""


class LoginRefusal(Struct, frozen=True):
    """A reason why a server refuses a user. ``setting`` is a sentence that names the field and its owner."""

    title: str
    fix: str
    setting: str = ""


def user_in(text: str) -> Jwt | None:
    """Decode the JWT of a client; ``None`` if it has no valid one."""
    with suppress(JwtError):
        return decode(text, "user")
    return None


def invalid_user_in(text: str) -> tuple[str, str] | None:
    """Return the account that an invalid user JWT names, and its fault. ``None`` if it is valid, or names none."""
    try:
        decode(text, "user")
    except JwtError as error:
        accounts = issuing_accounts(text)
        return (accounts[0], error.detail) if accounts else None
    return None


def rights_of(user: Jwt, account_claims: Mapping[str, Any]) -> dict[str, Any]:
    """Return the permissions and limits of a user.

    The template of a scoped signing key replaces those in its JWT. A user without permissions gets the account's
    default permissions.
    """
    template = template_of(user, account_claims)
    if template is None:
        rights = dict(claims_of(user).get("nats") or {})
    else:
        rights = NO_LIMITS | _filled_template(template, user)
    defaults = account_claims.get("default_permissions")
    return rights | defaults if isinstance(defaults, dict) and not _has_permissions(rights) else rights


def prefix_of_permissions(user: Jwt, account_claims: Mapping[str, Any]) -> str:
    """Return the place of a user's permissions in the JWT of its account; empty if they are in its own."""
    template = template_of(user, account_claims)
    if template is not None and _has_permissions(template):
        return TEMPLATE
    has_own = template is None and _has_permissions(claims_of(user).get("nats") or {})
    return "" if has_own else "default_permissions."


def template_of(user: Jwt, account_claims: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the template of the key that has signed a user, if that key is scoped."""
    for key in account_claims.get("signing_keys") or ():
        if isinstance(key, dict) and key.get("key") == user.issuer:
            return dict(key.get("template") or {})
    return None


def _has_permissions(rights: Mapping[str, Any]) -> bool:
    lists = [rules for rules in (rights.get("pub"), rights.get("sub")) if isinstance(rules, dict)]
    return rights.get("resp") is not None or any(any(rules.values()) for rules in lists)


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
        permissions = msgspec.convert(subjects, Permissions)
    except msgspec.ValidationError:
        return None
    # with "resp", a user may publish only replies and the subjects that it is allowed (validateResponsePermissions)
    if rights.get("resp") is not None and not permissions.publish.allow:
        return Permissions(Subjects(deny=(">",)), permissions.subscribe)
    return permissions


def refusal_reasons(
    cluster: Cluster, user: Jwt, account_claims: Mapping[str, Any], now: float
) -> Iterator[LoginRefusal]:
    """Yield the possible reasons why a server has refused a user's login, the most certain first.

    They are faults of the JWT's issuer, of its signing key, and invalid subjects in its permissions. The last reason is
    always a guess: the client may sign with the wrong seed. Claims that restrict a login are not examined here, but by
    the table of settings that `why` checks.
    """
    name = user.name or user.subject
    yield from _issuer_faults(cluster, user, name, now)
    yield from _signing_faults(cluster, user, name)
    for subject in _invalid_subjects(rights_of(user, account_claims)):
        fix = "Reissue the user. In a shell, put a subject that begins with $ in single quotation marks"
        yield LoginRefusal(f"The permissions of user {name} have the invalid subject {subject[:100]!r}", fix)
    fix = "Check that the client signs with the seed of this JWT. Else reissue both"
    setting = "The doctor sees no fault in the user's JWT. The client's seed may not be that of the key in its sub."
    yield LoginRefusal(f"The server refuses user {name}", fix, setting)


def _invalid_subjects(rights: Mapping[str, Any]) -> Iterator[str]:
    """Yield the subjects with an empty token, for which servers refuse the whole JWT (jwt, ``Subject.Validate``)."""
    for rules in (rights.get("pub"), rights.get("sub")):
        if not isinstance(rules, dict):
            continue
        for subjects in rules.values():
            if isinstance(subjects, list):
                yield from (subject for subject in map(str, subjects) if "" in subject.split("."))


def _issuer_faults(cluster: Cluster, user: Jwt, user_name: str, now: float) -> Iterator[LoginRefusal]:
    """Yield the reasons for a refused login that lie in the issuer or the validity of a user's JWT.

    The JWT can name another account than the one whose key has signed it. It can also have an unknown issuer, be
    revoked, or have expired.
    """
    token = token_of(user)
    named_account = cluster.account(token.account or "")
    signing_account = _account_with_key(cluster, user.issuer)
    if signing_account is not None and _names_wrong_account(user, named_account, signing_account):
        yield _wrong_account_refusal(user, user_name, signing_account)

    # without the JWTs of the accounts, only an expiry can be proven
    can_prove_fault = cluster.accounts or _has_expired(user, now)
    if can_prove_fault and (refusal := _validity_refusal(cluster, user, user_name, now)) is not None:
        yield refusal


def _has_expired(user: Jwt, now: float) -> bool:
    """Tell whether a JWT has an expiry time, and that time has come."""
    return user.expires_at is not None and user.expires_at <= now


def _validity_refusal(cluster: Cluster, user: Jwt, user_name: str, now: float) -> LoginRefusal | None:
    """Return why the servers do not accept a user's JWT as valid; ``None`` if the JWTs show no such fault.

    For a revoked user, and for an issuer that belongs to no known account, the refusal also names the claim that
    causes it. For an expired JWT, the issuer is not examined.
    """
    token = token_of(user)
    fault = login_fault(cluster, token, now)
    if fault is None:
        return None
    title_start, title_end, fix = fault
    title = f"{title_start}{user_name}{title_end}"
    account = cluster.account(token.account or "")
    if account is not None and account.token.has_revoked(token):
        return LoginRefusal(title, fix, f"The revocations in the JWT of account {account.name} include this user.")
    has_unknown_issuer = _account_with_key(cluster, user.issuer) is None
    if has_unknown_issuer and not _has_expired(user, now):
        return _unknown_issuer_refusal(user, account, title, fix)
    return LoginRefusal(title, fix, "")


def _names_wrong_account(user: Jwt, named_account: Account | None, signing_account: Account) -> bool:
    """Tell whether a user's JWT leads the server to another account than the one whose key has signed it, or to none.

    A JWT that a signing key has signed must name its account in issuer_account. If it does not, the server mistakes the
    signing key for the account, and finds no such account.
    """
    if named_account is None:
        return True
    return bool(user.issuer_account) and named_account is not signing_account


def _unknown_issuer_refusal(user: Jwt, named_account: Account | None, title: str, fix: str) -> LoginRefusal:
    """Return the refusal of a user whose JWT was signed by a key of no known account, which may just not be pushed."""
    fix += ". If the account or its key is new, push the account JWT instead (`nsc push`)"
    setting = f"The iss of the user's JWT is {cut_middle(user.issuer)}. {_keys_of(named_account, user)}"
    return LoginRefusal(title, fix, setting)


def _account_with_key(cluster: Cluster, key: str) -> Account | None:
    """Return the first account that has a key as its own or as a signing key."""
    for account in cluster.accounts:
        if key in {account.key, *account.token.signing_keys}:
            return account
    return None


def _wrong_account_refusal(user: Jwt, user_name: str, signing_account: Account) -> LoginRefusal:
    """Return the reason that a user's issuer_account is wrong or absent, although a key of an account signed it."""
    if not user.issuer_account:
        title = f"A signing key signed user {user_name}, but its JWT lacks issuer_account"
        return LoginRefusal(title, f"Set it to {signing_account.key}")
    title = f"The JWT of user {user_name} has an issuer_account that has not signed it"
    fix = "Reissue it with a key of the right account, and with that account as issuer_account"
    return LoginRefusal(title, fix, f"Its iss is a key of account {signing_account.name}.")


def _keys_of(account: Account | None, user: Jwt) -> str:
    """Describe the keys that could have signed a user whose issuer is unknown."""
    if account is None:
        field = "Its issuer_account is not an account" if user.issuer_account else "It has no issuer_account"
        return f"{field}, and no account has that key among its signing_keys."
    keys = first_few(map(cut_middle, account.token.signing_keys), 2)
    field = "signing_keys.key" if account.token.scoped_keys else "signing_keys"
    return f"Account {account.name} has {field} = {keys}." if keys else f"Account {account.name} has no signing_keys."


def _signing_faults(cluster: Cluster, user: Jwt, user_name: str) -> Iterator[LoginRefusal]:
    """Yield a reason if the key that signed a user may not sign such a JWT.

    A scoped signing key may sign only users without their own permissions and limits. An account's own key may sign
    no user if the operator requires signing keys.
    """
    token = token_of(user)
    account = cluster.account(token.account or "")
    is_scoped = account is not None and user.issuer in account.token.scoped_keys
    forbidden_claims = _claims_forbidden_by_scope(user)
    if is_scoped and forbidden_claims:
        title = f"User {user_name} has permissions or limits, which its scoped signing key forbids"
        claim_names = first_few(forbidden_claims, 4)
        setting = f"The account's signing_keys have a template for it, and the user has {claim_names}."
        yield LoginRefusal(title, "Reissue it without them", setting)

    is_signed_by_account_key = user.issuer == token.account
    if is_signed_by_account_key and any(operator.strict_signing for operator in operators_of(cluster)):
        title = f"The account key signed user {user_name}; the operator requires signing keys"
        yield LoginRefusal(title, "Reissue it with a signing key")


def _claims_forbidden_by_scope(user: Jwt) -> list[str]:
    """Return the names of the permissions and limits in a user's JWT, such as ``pub.allow`` or ``payload``."""
    claims = claims_of(user).get("nats") or {}
    names = []
    for claim in _CLAIMS_OF_SCOPE:
        value = claims.get(claim)
        if isinstance(value, dict):
            names += [f"{claim}.{key}" for key in ("allow", "deny", "max", "ttl") if key in value]
        elif value:
            names.append(claim)
    return names
