"""Making NATS JWTs: claims that a server accepts, signed; and the credentials file of a user."""

from __future__ import annotations

import base64
import hashlib
import json
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import asdict

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import JetStreamLimits

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

UNLIMITED_JETSTREAM: Final = JetStreamLimits(mem_storage=-1, disk_storage=-1, streams=-1, consumer=-1)

_HEADER: Final = {"typ": "JWT", "alg": "ed25519-nkey"}
# In the order of nats-io/jwt's ClaimsData, because the JWT's ID is a hash of this JSON.
_STANDARD: Final = ("aud", "exp", "iat", "iss", "name", "nbf", "sub")
_NO_LIMIT: Final = -1


def encode(claims: Mapping[str, Any], seed: str, *, issued_at: int) -> str:
    """Return a JWT with these claims, signed with a seed. As nats-io/jwt does, set ``iss``, ``iat`` and ``jti``.

    `issued_at` is in Unix seconds. Raises NkeyError if the seed is invalid or cannot sign.
    """
    body = {**claims, "iss": nkey.public_of_seed(seed), "iat": issued_at}
    body.pop("jti", None)
    standard = {key: body[key] for key in _STANDARD if body.get(key)}
    digest = hashlib.new("sha512_256", _go_json(standard), usedforsecurity=False).digest()
    body["jti"] = base64.b32encode(digest).decode().rstrip("=")
    signed = f"{_base64(_go_json(_HEADER))}.{_base64(_go_json(body))}"
    return f"{signed}.{_base64(nkey.sign(seed, signed.encode()))}"


def operator_claims(
    public: str,
    name: str,
    *,
    system_account: str | None = None,
    signing_keys: Iterable[str] = (),
    strict_signing_key_usage: bool = False,
    operator_service_urls: Iterable[str] = (),
    expires_at: int | None = None,
    not_before: int | None = None,
) -> dict[str, Any]:
    """Return the claims of an operator, which its own seed must sign. Times are Unix seconds."""
    nats = {
        "signing_keys": list(signing_keys),
        "operator_service_urls": list(operator_service_urls),
        "system_account": system_account,
        "strict_signing_key_usage": strict_signing_key_usage,
    }
    return _omit_empty(exp=expires_at, name=name, nbf=not_before, sub=public) | {"nats": _nats_object("operator", nats)}


def account_claims(
    public: str,
    name: str,
    *,
    jetstream: JetStreamLimits | None = None,
    signing_keys: Iterable[str | Mapping[str, Any]] = (),
    exports: Iterable[Mapping[str, Any]] = (),
    imports: Iterable[Mapping[str, Any]] = (),
    disallow_bearer: bool = False,
    expires_at: int | None = None,
    not_before: int | None = None,
) -> dict[str, Any]:
    """Return account claims for an operator to sign. JetStream is off unless its limits are given.

    Exports and imports are objects of the JWT itself ({"name", "subject", "type", ...}). The system account
    must not have JetStream. Times in Unix seconds.
    """
    nats = {
        "imports": [dict(entry) for entry in imports],
        "exports": [dict(entry) for entry in exports],
        "limits": {
            **_USER_LIMITS,
            "imports": _NO_LIMIT,
            "exports": _NO_LIMIT,
            "wildcards": True,
            "conn": _NO_LIMIT,
            "leaf": _NO_LIMIT,
            **_omit_empty(
                disallow_bearer=disallow_bearer,
                **_jetstream_claims(jetstream or JetStreamLimits()),
            ),
        },
        "signing_keys": [key if isinstance(key, str) else dict(key) for key in signing_keys],
        "default_permissions": {"pub": {}, "sub": {}},
        "authorization": {},
    }
    return _omit_empty(exp=expires_at, name=name, nbf=not_before, sub=public) | {"nats": _nats_object("account", nats)}


def user_claims(
    public: str,
    name: str,
    *,
    issuer_account: str | None = None,
    scoped: bool = False,
    publish: Iterable[str] = (),
    deny_publish: Iterable[str] = (),
    subscribe: Iterable[str] = (),
    bearer: bool = False,
    expires_at: int | None = None,
    not_before: int | None = None,
) -> dict[str, Any]:
    """Return the claims of a user, for its account to sign. If a signing key signs, `issuer_account` names the account.

    `publish` and `subscribe` are the allowed subjects; if they are empty, all are allowed. A `scoped` user has no
    permissions and limits of its own, because its signing key sets them. Times are Unix seconds.

    `public` is the user's public key. A `bearer` user can log in with the JWT alone, without its seed.
    """
    nats: dict[str, Any] = {"pub": {}, "sub": {}, "issuer_account": issuer_account}
    if not scoped:
        nats |= {
            "pub": _omit_empty(allow=list(publish), deny=list(deny_publish)),
            "sub": _omit_empty(allow=list(subscribe)),
            **_USER_LIMITS,
            "bearer_token": bearer,
        }
    return _omit_empty(exp=expires_at, name=name, nbf=not_before, sub=public) | {"nats": _nats_object("user", nats)}


def credentials_file(jwt: str, seed: str) -> str:
    """Return the text of a user's credentials file (nats-io/jwt creds_utils.go, FormatUserConfig)."""
    rule = "*" * 25
    return (
        f"-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n"
        f"{rule} IMPORTANT {rule}\n"
        "NKEY Seed printed below can be used to sign and prove identity.\n"
        "NKEYs are sensitive and should be treated as secrets.\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n\n"
        f"{'*' * 61}\n"
    )


_USER_LIMITS: Final = {"subs": _NO_LIMIT, "data": _NO_LIMIT, "payload": _NO_LIMIT}


def _nats_object(kind: str, nats: dict[str, Any]) -> dict[str, Any]:
    return {**_omit_empty(**nats), "type": kind, "version": 2}


def _jetstream_claims(limits: JetStreamLimits) -> dict[str, Any]:
    fields = asdict(limits)
    fields["tiered_limits"] = {name: _omit_empty(**_jetstream_claims(tier)) for name, tier in fields.pop("tiers")}
    return fields


def _omit_empty(**fields: object) -> dict[str, Any]:
    # Go leaves zero values out, but keeps empty structures.
    return {key: value for key, value in fields.items() if value or (value == {} and key in _STRUCTURES)}


_STRUCTURES: Final = frozenset(("pub", "sub", "default_permissions", "authorization"))


def _go_json(value: object) -> bytes:
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    for character in "<>&\u2028\u2029":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text.encode()


def _base64(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
