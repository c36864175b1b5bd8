"""Reissuing of an account JWT: selects the copy and the signing key, and preserves all claims.

A resolver stores whatever is pushed, also an older JWT or one of a foreign operator. So all of this is judged here.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final

from symphony_doctor.formats.nats import jwt_make, nkey
from symphony_doctor.formats.nats.jwt import KEY_TAG, SIGNER_TAG, TEMPORARY_TAG, Jwt, JwtError, decode
from symphony_doctor.formats.nats.seeds import derived_seed
from symphony_doctor.formats.patterns import lazy_pattern

_JWT: Final = lazy_pattern(r"eyJ[\w-]+\.[\w-]+\.[\w-]+")
SIGNING_CLAIMS: Final = frozenset({"iss", "iat", "jti"})


class JwtChangeError(Exception):
    """A JWT cannot be changed safely; the message contains the reason."""


def trusted_jwts(contents: Iterable[bytes], account: str, trusted: Collection[str]) -> Iterator[Jwt]:
    """Yield the distinct JWTs of an account that one of the ``trusted`` keys has signed, anywhere in the contents."""
    texts: list[str] = []
    for content in dict.fromkeys(contents):
        texts += _JWT.findall(content.decode("ascii", "replace"))
    for text in dict.fromkeys(texts):
        try:
            jwt = _decode_account(text)
        except JwtError:
            continue  # it is damaged, or the JWT of an operator or a user
        if jwt.subject == account and jwt.signature_valid and jwt.issuer in trusted:
            yield jwt


@lru_cache(maxsize=64)
def _decode_account(text: str) -> Jwt:
    """Decode with a cache, because one edit of an account reads the same JWT several times."""
    return decode(text, kind="account")


def newest(jwts: Iterable[Jwt]) -> Jwt:
    """Return the JWT that was issued last, even if it has expired: that is a way to lock an account.

    Raises ``JwtChangeError`` if there is none, or if two of the same second differ in more than revocations.
    """
    candidates = list(jwts)
    if not candidates:
        raise JwtChangeError("the cluster's operator has signed none of its copies")
    latest_time = max(map(issued_at, candidates))
    latest_jwts = [jwt for jwt in candidates if issued_at(jwt) == latest_time]
    # a JWT covers another if it has the same claims, and at least the same revocations
    for jwt in latest_jwts:
        if all(covers(jwt, other) for other in latest_jwts):
            return jwt
    raise JwtChangeError("two different JWTs were issued in the same second. Push the correct one first")


def covers(jwt: Jwt, other: Jwt) -> bool:
    """Tell whether a JWT has the claims of another one, and at most further revocations."""
    revocations = dict(jwt.revocations)
    return _comparable_claims(jwt) == _comparable_claims(other) and all(
        revocations.get(user, -1) >= revoked_at for user, revoked_at in other.revocations
    )


def issued_at(jwt: Jwt) -> int:
    """Return the time by which resolvers order JWTs."""
    return jwt.issued_at or 0


def claims_of(jwt: Jwt) -> dict[str, Any]:
    """Return all claims of a JWT, also those that the doctor does not know."""
    return _claims_in(jwt.text)


def issuing_accounts(text: str) -> list[str]:
    """Return the ``issuer_account`` and the issuer of a user JWT, without verifying it."""
    try:
        claims = _claims_in(text)
        return [str(key) for key in ((claims.get("nats") or {}).get("issuer_account"), claims.get("iss")) if key]
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return []


def named_accounts(request: bytes) -> list[object]:
    """Return the accounts that a request to the resolvers updates or deletes, without verifying it."""
    try:
        claims = _claims_in(request.decode("ascii"))
        return [claims["sub"], *(claims["nats"].get("accounts") or ())]
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return []


def _claims_in(text: str) -> dict[str, Any]:
    body = text.split(".")[1]
    claims: dict[str, Any] = json.loads(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
    return claims


def _comparable_claims(jwt: Jwt) -> dict[str, Any]:
    """Return the claims of a JWT without its revocations, and without those that each signing changes."""
    claims = claims_of(jwt)
    (claims.get("nats") or {}).pop("revocations", None)
    return {key: value for key, value in claims.items() if key not in SIGNING_CLAIMS}


def operator_seed(jwt: Jwt, seeds: Mapping[str, str], trusted: Collection[str]) -> str:
    """Return the seed for reissuing a JWT: its issuer's, else another trusted one. Raises ``JwtChangeError``."""
    if jwt.version == 1:
        raise JwtChangeError("it has the format of version 1. Reissue it with nsc")
    for key in (jwt.issuer, *seeds):
        if key in seeds and key in trusted:
            return seeds[key]
    raise JwtChangeError("symphony.config has no readable seed of a key that the running servers trust")


def with_entries(claims: dict[str, Any], name: str, *, add: Iterable[str] = (), remove: Iterable[str] = ()) -> None:
    """Change a list in the claims, such as ``signing_keys``. Other entries stay, among them scoped keys."""
    added = list(add)
    removed = list(remove)
    entries = [entry for entry in claims["nats"].get(name) or () if entry not in (*added, *removed)] + added
    if entries:
        claims["nats"][name] = entries
    else:
        claims["nats"].pop(name, None)


def reissued(jwt: Jwt, claims: Mapping[str, Any], seed: str) -> Jwt:
    """Return the successor of a JWT, with other claims.

    It is dated one second after ``jwt``, and not now. Resolvers that synchronize keep the JWT that was issued last. So
    a newer one, on a node that could not be asked, still replaces this one.
    """
    return decode(jwt_make.encode(claims, seed, issued_at=issued_at(jwt) + 1), kind="account")


def with_temporary_key(jwt: Jwt, operator: str, public: str, owner: str) -> Jwt:
    """Reissue a JWT with a temporary key and its tag, unless it has the key. ``owner`` is the doctor's process."""
    if public in jwt.signing_keys:
        return jwt
    claims = claims_of(jwt)
    with_entries(claims, "signing_keys", add=[public])
    with_entries(claims, "tags", add=[f"{TEMPORARY_TAG}{owner}:{public.lower()}"])
    return reissued(jwt, claims, operator)


def without_temporary_keys(jwt: Jwt, operator: str, keys: Collection[str]) -> Jwt:
    """Reissue a JWT without some temporary keys and their tags, unless it has neither."""
    claims = claims_of(jwt)
    endings = tuple(f":{key.lower()}" for key in keys)
    tags = map(str, claims["nats"].get("tags") or ())
    own_tags = [tag for tag in tags if tag.startswith(TEMPORARY_TAG) and tag.endswith(endings)]
    if not own_tags and set(keys).isdisjoint(jwt.signing_keys):
        return jwt
    with_entries(claims, "signing_keys", remove=keys)
    with_entries(claims, "tags", remove=own_tags)
    return reissued(jwt, claims, operator)


def with_lasting_key(jwt: Jwt, operator: str, salt: str) -> Jwt:
    """Reissue a JWT with the doctor's permanent signing key, which is derived from ``salt`` and the seed ``operator``.

    That key and its two tags replace any earlier ones. An empty salt only removes them. A JWT that has the key already
    is returned unchanged.

    One tag records the salt, and the other the public key. The key can so be derived again, and need not be stored.
    """
    claims = claims_of(jwt)
    old_key = nkey.public_of_seed(derived_seed(operator, jwt.subject, jwt.key_salt))
    new_key = nkey.public_of_seed(derived_seed(operator, jwt.subject, salt))
    if salt and salt == jwt.key_salt and new_key in jwt.signing_keys:
        return jwt
    # both tags begin with KEY_TAG
    old_tags = [tag for tag in claims["nats"].get("tags") or () if str(tag).startswith(KEY_TAG)]
    # the earlier key can be derived from another seed of the operator, so its tag names it too
    tagged_keys = [tag.removeprefix(SIGNER_TAG).upper() for tag in old_tags]
    new_keys = [new_key] if salt else []
    new_tags = [KEY_TAG + salt, SIGNER_TAG + new_key.lower()] if salt else []
    with_entries(claims, "signing_keys", add=new_keys, remove=[old_key, *tagged_keys])
    with_entries(claims, "tags", add=new_tags, remove=old_tags)
    return reissued(jwt, claims, operator)
