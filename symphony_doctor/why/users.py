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


def user_in(text: str) -> Jwt | None:
    """Decode the JWT of a client; ``None`` if it has no valid one."""
    with suppress(JwtError):
        return decode(text, "user")
    return None


def rights_of(user: Jwt, account: Mapping[str, Any]) -> dict[str, Any]:
    """Return the permissions and limits of a user. A scoped signing key replaces those in its JWT."""
    for key in account.get("signing_keys") or ():
        if isinstance(key, dict) and key.get("key") == user.issuer and isinstance(key.get("template"), dict):
            text = json.dumps(key["template"]).replace("{{subject()}}", user.subject)
            return dict(json.loads(text.replace("{{name()}}", json.dumps(user.name)[1:-1])))
    own = dict(claims_of(user).get("nats") or {})
    defaults = account.get("default_permissions")
    return own | defaults if isinstance(defaults, dict) and not any(map(own.get, ("pub", "sub", "resp"))) else own


def permissions_in(rights: Mapping[str, Any]) -> Permissions | None:
    """Return the subjects of a user; ``None`` if only a server can fill in their template."""
    subjects = {"publish": rights.get("pub") or {}, "subscribe": rights.get("sub") or {}}
    with suppress(msgspec.ValidationError):
        return None if "{{" in str(subjects) else msgspec.convert(subjects, Permissions)
    return None


def refusal_reasons(cluster: Cluster, user: Jwt, account: Mapping[str, Any], at: float) -> Iterator[tuple[str, str]]:
    """Yield reasons why a server has refused a user, each with its remedy. The first is the most certain."""
    name = user.name or user.subject
    token = token_of(user)
    own = claims_of(user).get("nats") or {}
    owner = cluster.account(token.account or "")
    if owner is None and (
        signer := next((it for it in cluster.accounts if user.issuer in it.token.signing_keys), None)
    ):
        yield f"A signing key signed user {name}, but its JWT lacks issuer_account", f"Set it to {signer.key}"
    is_expired = user.expires_at is not None and user.expires_at <= at
    if (cluster.accounts or is_expired) and (fault := login_fault(cluster, token, at)):
        push = ". If the account or its key is new, push the account JWT instead (`nsc push`)"
        is_listed = owner is not None and user.issuer in {owner.key, *owner.token.signing_keys}
        yield f"{fault[0]}{name}{fault[1]}", fault[2] + push * (not is_listed and not is_expired)
    if (user.not_before or 0) > at:
        yield f"The credentials of {name} are not valid yet", "Correct the clock of the issuer, and reissue them"
    if owner and user.issuer in owner.token.scoped_keys and any(map(own.get, ("pub", "sub", "subs", "payload"))):
        yield f"User {name} has permissions or limits, which its scoped signing key forbids", "Reissue it without them"
    if user.issuer == token.account and any(each.strict_signing for each in operators_of(cluster)):
        yield f"The account key signed user {name}; the operator requires signing keys", "Reissue it with a signing key"
    rights = rights_of(user, account)
    if rights.get("bearer_token") and (account.get("limits") or {}).get("disallow_bearer"):
        yield f"User {name} has a bearer token, which its account forbids", "Reissue the user without bearer_token"
    for key, words in RESTRICTIONS.items():
        if rights.get(key):
            yield f"User {name} may connect only {words} {rights[key]}", f"Check {key} in its JWT against the client"
    yield f"The server refuses user {name}", "Check that the client signs with the seed of this JWT. Else reissue both"
