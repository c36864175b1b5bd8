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
    """Yield the JWTs of an account that one of the ``trusted`` keys has signed, wherever they stand in the contents."""
    texts = (text for content in dict.fromkeys(contents) for text in _JWT.findall(content.decode("ascii", "replace")))
    for text in dict.fromkeys(texts):
        try:
            jwt = _decode_account(text)
        except JwtError:
            continue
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
    every = list(jwts)
    if not every:
        raise JwtChangeError("the cluster's operator has signed none of its copies")
    time = max(map(issued_at, every))
    last = [each for each in every if issued_at(each) == time]
    found = next((each for each in last if all(covers(each, other) for other in last)), None)
    if found is None:
        raise JwtChangeError("two different JWTs were issued in the same second. Push the correct one first")
    return found


def covers(jwt: Jwt, other: Jwt) -> bool:
    """Tell whether a JWT has the claims of another one, and at most further revocations."""
    revoked = dict(jwt.revocations)
    return _content(jwt) == _content(other) and all(revoked.get(user, -1) >= at for user, at in other.revocations)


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


def _content(jwt: Jwt) -> dict[str, Any]:
    claims = claims_of(jwt)
    (claims.get("nats") or {}).pop("revocations", None)
    return {key: value for key, value in claims.items() if key not in SIGNING_CLAIMS}


def operator_seed(jwt: Jwt, seeds: Mapping[str, str], trusted: Collection[str]) -> str:
    """Return the seed for reissuing a JWT: its issuer's, else another trusted one. Raises ``JwtChangeError``."""
    if jwt.version == 1:
        raise JwtChangeError("it has the format of version 1. Reissue it with nsc")
    key = next((each for each in (jwt.issuer, *seeds) if each in seeds and each in trusted), None)
    if key is None:
        raise JwtChangeError("symphony.config has no seed of a key that the operator of the running servers lists")
    return seeds[key]


def with_entries(claims: dict[str, Any], name: str, *, add: Iterable[str] = (), remove: Iterable[str] = ()) -> None:
    """Change a list in the claims, such as ``signing_keys``. Other entries stay, among them scoped keys."""
    added = list(add)
    removed = list(remove)
    entries = [each for each in claims["nats"].get(name) or () if each not in (*added, *removed)] + added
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
    """Reissue a JWT with the doctor's signing key derived from ``salt``. An empty salt removes that key."""
    claims = claims_of(jwt)
    old, new = (nkey.public_of_seed(derived_seed(operator, jwt.subject, each)) for each in (jwt.key_salt, salt))
    if salt and salt == jwt.key_salt and new in jwt.signing_keys:
        return jwt
    tags = [each for each in claims["nats"].get("tags") or () if str(each).startswith(KEY_TAG)]
    named = (each.removeprefix(SIGNER_TAG).upper() for each in tags)
    with_entries(claims, "signing_keys", add=[new] if salt else [], remove=[old, *named])
    with_entries(claims, "tags", add=[KEY_TAG + salt, SIGNER_TAG + new.lower()] if salt else [], remove=tags)
    return reissued(jwt, claims, operator)
