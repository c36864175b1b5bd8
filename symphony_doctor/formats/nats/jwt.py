"""NATS JWTs (nats-io/jwt, version 2; version 1 is read): text -> frozen claims.

Decoding follows the server's library step by step, so that what is refused here is refused there. A bad
signature is a field and no error: what the claims say is still worth reading.
"""

from __future__ import annotations

import binascii
import json
import re
from contextlib import suppress
from enum import StrEnum
from typing import Any, Final, NoReturn, TypeVar

from msgspec import Struct

from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.nkey import Kind
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.identity import Share
from symphony_doctor.model.jetstream import OWN_NAME

T = TypeVar("T")

DOCTOR_TAG: Final = "symphony-doctor-"
TEMPORARY_TAG: Final = f"{DOCTOR_TAG}temporary:"
"""Begins the tag of a temporary signing key. The id of the doctor's process, a colon and the key follow."""

KEY_TAG: Final = f"{DOCTOR_TAG}key:"
SIGNER_TAG: Final = f"{KEY_TAG}signer-"
"""Begins the tag of an account to which the doctor has added a signing key; see `seeds`."""


class JetStreamLimits(Struct, frozen=True, kw_only=True):
    """An account's JetStream limits in bytes and counts. -1 is unlimited; 0 bytes disables that storage.

    `tiers` maps a tier's name ("R1", "R3") to its limits. If there are tiers, the other fields are ignored.
    """

    mem_storage: int = 0
    disk_storage: int = 0
    streams: int = 0
    consumer: int = 0
    max_ack_pending: int = 0
    mem_max_stream_bytes: int = 0
    disk_max_stream_bytes: int = 0
    max_bytes_required: bool = False
    tiers: tuple[tuple[str, JetStreamLimits], ...] = ()

    @property
    def grants_jetstream(self) -> bool:
        """Whether a server enables JetStream for the account (account_claims.go, OperatorLimits.IsJSEnabled).

        Tiers decide where there are any, and only one with storage counts; the number of streams never does.
        """
        if self.tiers:
            return any(limits.mem_storage or limits.disk_storage for _, limits in self.tiers)
        return bool(self.mem_storage or self.disk_storage)


def read_limits(limits: dict[str, Any], *, tiers: bool = True) -> JetStreamLimits:
    """Read the `limits` object of an account's claims; raise JwtError for a field of a wrong type."""
    tiered = read_mapping(limits.get("tiered_limits"), "tiered_limits") if tiers else {}
    return JetStreamLimits(
        mem_storage=read_integer(limits, "mem_storage"),
        disk_storage=read_integer(limits, "disk_storage"),
        streams=read_integer(limits, "streams"),
        consumer=read_integer(limits, "consumer"),
        max_ack_pending=read_integer(limits, "max_ack_pending"),
        mem_max_stream_bytes=read_integer(limits, "mem_max_stream_bytes"),
        disk_max_stream_bytes=read_integer(limits, "disk_max_stream_bytes"),
        max_bytes_required=read_boolean(limits, "max_bytes_required"),
        tiers=tuple(
            (name, read_limits(read_mapping(tier, name), tiers=False)) for name, tier in sorted(tiered.items())
        ),
    )


_INT64: Final = 2**63


class Reason(StrEnum):
    """Why a text cannot be decoded."""

    EMPTY = "empty"
    TOO_LARGE = "too-large"
    TRUNCATED = "truncated"
    NOT_A_JWT = "not-a-jwt"
    BAD_HEADER = "bad-header"
    BAD_CLAIMS = "bad-claims"
    BAD_SIGNATURE = "bad-signature"
    WRONG_TYPE = "wrong-type"
    NEWER_VERSION = "newer-version"


class JwtError(ValueError):
    """A JWT that a server would reject; `reason` is for programs, `detail` for people."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.reason}: {self.detail}"


def _typed(value: object, empty: T, key: str, fault: str) -> T:
    """Return the value, or ``empty`` for null. Raises ``JwtError`` if its type differs from that of ``empty``."""
    if value is None:
        return empty
    if not isinstance(value, type(empty)):
        raise JwtError(Reason.BAD_CLAIMS, f"{key} is {fault}")
    return value


def read_mapping(value: object, key: str) -> dict[str, Any]:
    """Return an object; {} for null."""
    return _typed(value, {}, key, "not an object")


def read_items(claims: dict[str, Any], key: str) -> list[Any]:
    """Return a list; [] where absent."""
    return _typed(claims.get(key), [], key, "not a list")


def read_texts(claims: dict[str, Any], key: str) -> tuple[str, ...]:
    """Return a list of texts; () where absent."""
    values = read_items(claims, key)
    if not all(isinstance(value, str) for value in values):
        raise JwtError(Reason.BAD_CLAIMS, f"{key} is not a list of strings")
    return tuple(map(_clean, values))


def read_text(claims: dict[str, Any], key: str) -> str:
    """Return a text; "" where absent."""
    return _clean(_typed(claims.get(key), "", key, "not a string"))


def read_integer(claims: dict[str, Any], key: str) -> int:
    """Return a whole number of 64 bits; 0 where absent."""
    value = claims.get(key)
    if value is None:
        return 0
    if type(value) is not int or not -_INT64 <= value < _INT64:
        raise JwtError(Reason.BAD_CLAIMS, f"{key} is not a 64-bit integer")
    return value


def read_boolean(claims: dict[str, Any], key: str) -> bool:
    """Return true or false; false where absent."""
    return _typed(claims.get(key), empty=False, key=key, fault="neither true nor false")


def _clean(value: str) -> str:
    # JSON can escape half a surrogate pair, which no output can write.
    return value if value.isascii() else value.encode("utf-8", "replace").decode()


MAX_SIZE: Final = 1024 * 1024
"""Bytes; nats-io/jwt refuses longer tokens (decoder.go, MaxTokenSize)."""


class Jwt(Struct, frozen=True, kw_only=True):
    """A decoded JWT. Times are Unix seconds, None where absent or 0 (never)."""

    kind: str
    """"operator", "account", "user"; others ("activation", "generic", ...) are decoded as far as they go."""
    version: int
    subject: str
    issuer: str
    name: str
    jti: str
    issued_at: int | None
    expires_at: int | None
    not_before: int | None
    signing_keys: tuple[str, ...] = ()
    scoped_keys: tuple[str, ...] = ()
    """Those of an account's signing keys that dictate the permissions of the users they sign."""
    jetstream: JetStreamLimits | None = None
    """Always set for accounts; all zero if the account has no JetStream limits."""
    revocations: tuple[tuple[str, int], ...] = ()
    """Of accounts: the users, or "*", whose JWTs are revoked if they were issued until that time."""
    disallow_bearer: bool = False
    max_connections: int = -1
    """Clients that an account may have on all servers together; -1 is unlimited."""
    shares: tuple[Share, ...] = ()
    key_salt: str = ""
    """Of accounts: the value of the tag that begins with `KEY_TAG`."""
    temporary_keys: tuple[tuple[str, str], ...] = ()
    """Of accounts: the doctor's temporary signing keys, each with the id of the process that has added it."""
    permissions: Permissions | None = None
    """Only for user JWTs."""
    system_account: str | None = None
    account_server_url: str | None = None
    operator_service_urls: tuple[str, ...] = ()
    strict_signing_key_usage: bool = False
    issuer_account: str | None = None
    bearer: bool = False
    has_permissions: bool = False
    """Of users: whether any permission or limit is set; one signed by a scoped key may have none."""
    signature_valid: bool
    """Whether the issuer that the claims name signed it; not whether that issuer is trusted."""
    text: str
    """The exact text, without the line end that a file puts after it."""

    @property
    def effective_account(self) -> str:
        """The account a user belongs to: issuer_account if a signing key was used, else the issuer."""
        return self.issuer_account or self.issuer

    def __repr__(self) -> str:
        """Omit the token, because a user's JWT is secret."""
        return f"Jwt({self.kind} {self.subject})"


_ALPHABET: Final = re.compile(r"[A-Za-z0-9_\-\r\n]*")
_DECORATED: Final = re.compile(r"[\w\-.=]+")
_RULE: Final = "---"
_USUAL_HEADER: Final = "eyJ0eXAiOiJKV1QiLCJhbGciOiJlZDI1NTE5LW5rZXkifQ"
"""The header ``{"typ":"JWT","alg":"ed25519-nkey"}`` as nats-io/jwt encodes it; it needs no decoding."""
_SIGNATURE_LENGTH: Final = 64
_VERSION: Final = 2
_SUBJECTS: Final = {"operator": Kind.OPERATOR, "account": Kind.ACCOUNT, "user": Kind.USER}
_ISSUERS: Final = {
    "operator": (Kind.OPERATOR,),
    "account": (Kind.ACCOUNT, Kind.OPERATOR),
    "user": (Kind.ACCOUNT,),
}
_USER_LIMITS: Final = (
    "src", "times", "times_location", "subs", "data", "payload", "resp",
    "bearer_token", "proxy_required", "allowed_connection_types",
)  # fmt: skip


def undecorated(text: str) -> str:
    """Return the token of a `-----BEGIN NATS ... JWT-----` block; any other text comes back as it is."""
    # line by line: as one pattern it would take hours for a long line of dashes
    lines = [line.removesuffix("\r") for line in text.split("\n")]
    for before, token, after in zip(lines, lines[1:], lines[2:], strict=False):
        begins = before.endswith(_RULE) and _RULE in before[: -len(_RULE)]
        ends = after.startswith(_RULE) and _RULE in after[len(_RULE) :]
        if begins and ends and _DECORATED.fullmatch(token):
            return token
    return text


def decode(text: str | bytes, kind: str | None = None) -> Jwt:
    """Decode a bare token, and verify its signature into `signature_valid`.

    With `kind`, a JWT of another kind is WRONG_TYPE. Raises JwtError and nothing else.
    """
    token = _token(text)
    chunks = token.split(".")
    if len(chunks) != 3:  # noqa: PLR2004 - header, claims, signature
        if len(chunks) < 3 and token.startswith("eyJ") and _ALPHABET.fullmatch("".join(chunks)):  # noqa: PLR2004
            raise JwtError(Reason.TRUNCATED, f"it ends in part {len(chunks)} of 3")
        raise JwtError(Reason.NOT_A_JWT, f"expected 3 parts separated by dots, found {len(chunks)}")
    _check_header(chunks[0])
    claims = _object(chunks[1], Reason.BAD_CLAIMS, "claims")
    nats = read_mapping(claims.get("nats"), "nats")
    found, version = _kind_and_version(claims, nats)
    if kind is not None and found != kind:
        raise JwtError(Reason.WRONG_TYPE, f"expected a JWT of kind {kind}, found {found}")
    # Version 1 signed the claims alone.
    signed = token[: len(chunks[0]) + 1 + len(chunks[1])] if version > 1 else chunks[1]
    subject, issuer = _identities(claims, found)
    signature = _signature(chunks[2])
    return Jwt(
        kind=found,
        version=version,
        subject=subject,
        issuer=issuer,
        name=read_text(claims, "name"),
        jti=read_text(claims, "jti"),
        issued_at=read_integer(claims, "iat") or None,
        expires_at=read_integer(claims, "exp") or None,
        not_before=read_integer(claims, "nbf") or None,
        signature_valid=nkey.verify(issuer, signed.encode(), signature),
        text=token,
        **_specific(found, claims, nats),
    )


def peek_kind(text: str) -> str | None:
    """Return the kind in a token's claims, ignoring the signature; None if the claims are unreadable."""
    chunks = text.split(".")
    try:
        if not 2 <= len(chunks) <= 3 or len(text) > MAX_SIZE:  # noqa: PLR2004
            return None
        _check_header(chunks[0])
        claims = _object(chunks[1], Reason.BAD_CLAIMS, "claims")
        return _kind_and_version(claims, read_mapping(claims.get("nats"), "nats"))[0]
    except JwtError:
        return None


def _token(text: str | bytes) -> str:
    if len(text) > MAX_SIZE:
        raise JwtError(Reason.TOO_LARGE, f"larger than {MAX_SIZE} bytes, the maximum of the server")
    if isinstance(text, bytes):
        try:
            text = text.decode("ascii")
        except UnicodeDecodeError:
            raise JwtError(Reason.NOT_A_JWT, "contains bytes that are not ASCII") from None
    if not text.strip("\0 \t\r\n"):
        # A crash of the machine can leave a file of the right length, full of zero bytes.
        raise JwtError(Reason.EMPTY, "only zero bytes" if "\0" in text else "empty")
    # Go's base64 skips line ends, so a file that ends with one is still a JWT to the server.
    return text.rstrip("\r\n")


def _base64(chunk: str) -> bytes:
    """Decode base64url without padding; line ends are skipped. Raises ``ValueError``."""
    data = chunk.encode("ascii").translate(_STANDARD_ALPHABET, b"\r\n")
    return binascii.a2b_base64(data + b"=" * (-len(data) % 4), strict_mode=True)


_STANDARD_ALPHABET: Final = bytes.maketrans(b"-_+/=", b"+/???")


def _object(chunk: str, reason: Reason, what: str) -> dict[str, Any]:
    try:
        value = _JSON.decode(_base64(chunk).decode())
    except (ValueError, RecursionError):
        raise JwtError(reason, f"the {what} are not a base64-encoded JSON object") from None
    if not isinstance(value, dict):
        raise JwtError(reason, f"the {what} are not a JSON object")
    return value


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_JSON: Final = json.JSONDecoder(parse_constant=_no_constant)


def _check_header(chunk: str) -> None:
    if chunk == _USUAL_HEADER:
        return
    if not chunk.startswith("eyJ") and not _ALPHABET.fullmatch(chunk):
        raise JwtError(Reason.NOT_A_JWT, "the first part is not base64")
    header = _object(chunk, Reason.BAD_HEADER, "headers")
    if str(header.get("typ")).upper() != "JWT":
        raise JwtError(Reason.BAD_HEADER, "typ is not JWT")
    if str(header.get("alg")).lower() not in {"ed25519", "ed25519-nkey"}:
        raise JwtError(Reason.BAD_HEADER, "alg is not ed25519-nkey: not a JWT of NATS")


def _signature(chunk: str) -> bytes:
    if not _ALPHABET.fullmatch(chunk):
        raise JwtError(Reason.BAD_SIGNATURE, "the third part is not base64")
    try:
        signature = _base64(chunk)
    except ValueError:
        # An impossible length of base64 means that the token was truncated.
        raise JwtError(Reason.TRUNCATED, "it ends in the signature") from None
    if len(signature) > _SIGNATURE_LENGTH:
        raise JwtError(Reason.BAD_SIGNATURE, "the third part is too long for an Ed25519 signature")
    if len(signature) < _SIGNATURE_LENGTH:
        raise JwtError(Reason.TRUNCATED, "it ends in the signature")
    return signature


def _kind_and_version(claims: dict[str, Any], nats: dict[str, Any]) -> tuple[str, int]:
    # Version 1 had the type beside the standard claims (decoder.go, identifier).
    if outer := read_text(claims, "type"):
        return outer, 1
    kind = read_text(nats, "type")
    version = read_integer(nats, "version")
    if version > _VERSION:
        raise JwtError(Reason.NEWER_VERSION, f"version {version}, but servers support only up to {_VERSION}")
    if not kind:
        raise JwtError(Reason.WRONG_TYPE, "the claims contain no NATS type")
    if kind in _SUBJECTS and version < 1:
        raise JwtError(Reason.BAD_CLAIMS, "nats.version is missing")
    return kind, version


def _identities(claims: dict[str, Any], kind: str) -> tuple[str, str]:
    subject = read_text(claims, "sub")
    issuer = read_text(claims, "iss")
    if kind in _SUBJECTS and not nkey.is_public(subject, _SUBJECTS[kind]):
        raise JwtError(Reason.BAD_CLAIMS, f"sub is not a public key of kind {kind}")
    if kind in _ISSUERS and not any(nkey.is_public(issuer, allowed) for allowed in _ISSUERS[kind]):
        raise JwtError(Reason.BAD_CLAIMS, f"iss is not a public key that can sign a JWT of kind {kind}")
    return subject, issuer


def _specific(kind: str, claims: dict[str, Any], nats: dict[str, Any]) -> dict[str, Any]:
    match kind:
        case "operator":
            return {
                "signing_keys": read_texts(nats, "signing_keys"),
                "system_account": read_text(nats, "system_account") or None,
                "account_server_url": read_text(nats, "account_server_url") or None,
                "operator_service_urls": read_texts(nats, "operator_service_urls"),
                "strict_signing_key_usage": read_boolean(nats, "strict_signing_key_usage"),
            }
        case "account":
            limits = read_mapping(nats.get("limits"), "limits")
            # a scoped key is an object
            listed = (each for each in read_items(nats, "signing_keys") if isinstance(each, str | dict))
            keys = [(each, False) if isinstance(each, str) else (read_text(each, "key"), True) for each in listed]
            shares = (*read_items(nats, "exports"), *read_items(nats, "imports"))
            return {
                "revocations": _revocations(nats),
                "signing_keys": tuple(key for key, _ in keys),
                "scoped_keys": tuple(key for key, scoped in keys if scoped),
                "jetstream": read_limits(limits),
                "disallow_bearer": read_boolean(limits, "disallow_bearer"),
                "max_connections": read_integer(limits, "conn"),
                "shares": tuple(_share(each, claims["sub"]) for each in shares if isinstance(each, dict)),
                "key_salt": _key_salt(nats),
                "temporary_keys": _temporary_keys(nats, [key for key, _ in keys]),
            }
        case "user":
            permissions = [read_mapping(nats.get(way), way) for way in ("pub", "sub")]
            # Version 1 had the issuer's account beside the standard claims.
            account = read_text(nats, "issuer_account") or read_text(claims, "issuer_account")
            return {
                "issuer_account": account or None,
                "permissions": Permissions(
                    *(Subjects(read_texts(each, "allow"), read_texts(each, "deny")) for each in permissions)
                ),
                "bearer": read_boolean(nats, "bearer_token"),
                "has_permissions": any(nats.get(key) for key in _USER_LIMITS)
                or any(any(permission.values()) for permission in permissions),
            }
        case _:
            return {}


def _temporary_keys(nats: dict[str, Any], listed: list[str]) -> tuple[tuple[str, str], ...]:
    tags = nats.get("tags")
    found = []
    for tag in map(str, tags if listed and isinstance(tags, list) else ()):
        owner, _, key = tag.removeprefix(TEMPORARY_TAG).partition(":")
        # tags are in lower case
        if tag.startswith(TEMPORARY_TAG) and key.upper() in listed:
            found.append((key.upper(), owner))
    return tuple(found)


def _key_salt(nats: dict[str, Any]) -> str:
    tags = nats.get("tags")
    keys = str(nats.get("signing_keys")).lower()
    own = sorted(each for each in map(str, tags if isinstance(tags, list) else ()) if each.startswith(KEY_TAG))
    # another tool that reissues the JWT can keep the tags and drop the key
    is_listed = all(each.removeprefix(SIGNER_TAG) in keys for each in own if each.startswith(SIGNER_TAG))
    salt = own[0].removeprefix(KEY_TAG) if own and is_listed else ""
    return salt if salt.isascii() and salt.isalnum() else ""


def _revocations(claims: dict[str, Any]) -> tuple[tuple[str, int], ...]:
    revoked = read_mapping(claims.get("revocations"), "revocations")
    return tuple((_clean(key), read_integer(revoked, key)) for key in sorted(revoked))


def _share(entry: dict[str, Any], own_key: str) -> Share:
    kind = read_text(entry, "type")
    subject = read_text(entry, "subject")
    account = read_text(entry, "account")
    if not account:
        is_private = read_boolean(entry, "token_req") and not entry.get("account_token_position")
        return Share(kind, subject, is_private=is_private, revocations=_revocations(entry))
    if kind == "service":  # in the older notation, `subject` is the importer's
        subject = read_text(entry, "to") or subject
    activation = None
    if token := read_text(entry, "token"):
        with suppress(JwtError, IndexError):
            claims = _object(token.split(".")[1], Reason.BAD_CLAIMS, "claims")
            activation = read_text(claims, "iss"), read_integer(claims, "iat"), read_integer(claims, "exp")
    return Share(kind, ".".join(OWN_NAME if it == own_key else it for it in subject.split(".")), account, activation)


def untimely(expires_at: int | None, not_before: int | None, now: float) -> str | None:
    """Return why a JWT is not valid at ``now``, or ``None``. All times are Unix seconds.

    A server takes ``exp`` itself as past (nats-server accounts.go, checkExpiration).
    """
    if expires_at is not None and expires_at <= now:
        return "it has expired"
    return "it is not valid yet" if not_before is not None and not_before > now else None
