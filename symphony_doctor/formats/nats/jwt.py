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
from symphony_doctor.formats.nats.nkey import NkeyKind
from symphony_doctor.formats.nats.permissions import Permissions, Subjects
from symphony_doctor.model.identity import Share
from symphony_doctor.model.jetstream import OWN_NAME

T = TypeVar("T")

ED25519_ALGORITHMS: Final = ("ed25519", "ed25519-nkey")
POST_QUANTUM_ALGORITHMS: Final = ("ML-DSA-44", "ML-DSA-65", "ML-DSA-87")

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
    """Return the JetStream limits in the `limits` object of an account's claims.

    With `tiers`, also read the limits for each number of replicas, such as "R3". A tier has no tiers of its own.
    Raises JwtError for a field of a wrong type.
    """
    limits_by_tier = read_mapping(limits.get("tiered_limits"), "tiered_limits") if tiers else {}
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
            (name, read_limits(read_mapping(tier, name), tiers=False)) for name, tier in sorted(limits_by_tier.items())
        ),
    )


_INT64: Final = 2**63


class JwtErrorReason(StrEnum):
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
    POST_QUANTUM = "post-quantum"
    """It may be valid: nats-server accepts ML-DSA from 2.15.4 on, but the doctor cannot verify it."""


class JwtError(ValueError):
    """A JWT that a server would reject; `reason` is for programs, `detail` for people."""

    def __init__(self, reason: JwtErrorReason, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.reason}: {self.detail}"


def _read_typed(value: object, empty: T, key: str, fault: str) -> T:
    """Return the value, or ``empty`` for null. Raises ``JwtError`` if its type differs from that of ``empty``."""
    if value is None:
        return empty
    if not isinstance(value, type(empty)):
        raise JwtError(JwtErrorReason.BAD_CLAIMS, f"{key} is {fault}")
    return value


def read_mapping(value: object, key: str) -> dict[str, Any]:
    """Return an object; {} for null."""
    return _read_typed(value, {}, key, "not an object")


def read_items(claims: dict[str, Any], key: str) -> list[Any]:
    """Return a list; [] where absent."""
    return _read_typed(claims.get(key), [], key, "not a list")


def read_texts(claims: dict[str, Any], key: str) -> tuple[str, ...]:
    """Return a list of texts; () where absent."""
    values = read_items(claims, key)
    if not all(isinstance(value, str) for value in values):
        raise JwtError(JwtErrorReason.BAD_CLAIMS, f"{key} is not a list of strings")
    return tuple(map(_without_surrogates, values))


def read_text(claims: dict[str, Any], key: str) -> str:
    """Return a text; "" where absent."""
    return _without_surrogates(_read_typed(claims.get(key), "", key, "not a string"))


def read_integer(claims: dict[str, Any], key: str) -> int:
    """Return a whole number of 64 bits; 0 where absent."""
    value = claims.get(key)
    if value is None:
        return 0
    if type(value) is not int or not -_INT64 <= value < _INT64:
        raise JwtError(JwtErrorReason.BAD_CLAIMS, f"{key} is not a 64-bit integer")
    return value


def read_boolean(claims: dict[str, Any], key: str) -> bool:
    """Return true or false; false where absent."""
    return _read_typed(claims.get(key), empty=False, key=key, fault="neither true nor false")


def _without_surrogates(value: str) -> str:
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
_DASHES: Final = "---"
_USUAL_HEADER: Final = "eyJ0eXAiOiJKV1QiLCJhbGciOiJlZDI1NTE5LW5rZXkifQ"
"""The header ``{"typ":"JWT","alg":"ed25519-nkey"}`` as nats-io/jwt encodes it; it needs no decoding."""
_PART_COUNT: Final = 3
"""A JWT consists of its header, its claims and its signature."""

_SIGNATURE_LENGTH: Final = 64
_MAX_VERSION: Final = 2
_SUBJECTS: Final = {"operator": NkeyKind.OPERATOR, "account": NkeyKind.ACCOUNT, "user": NkeyKind.USER}
_ISSUERS: Final = {
    "operator": (NkeyKind.OPERATOR,),
    "account": (NkeyKind.ACCOUNT, NkeyKind.OPERATOR),
    "user": (NkeyKind.ACCOUNT,),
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
        begins = before.endswith(_DASHES) and _DASHES in before[: -len(_DASHES)]
        ends = after.startswith(_DASHES) and _DASHES in after[len(_DASHES) :]
        if begins and ends and _DECORATED.fullmatch(token):
            return token
    return text


def decode(text: str | bytes, kind: str | None = None) -> Jwt:
    """Decode a JWT without BEGIN and END lines. A wrong signature is not an error: it sets `signature_valid` to false.

    With `kind`, a JWT of another kind is refused as WRONG_TYPE. Raises JwtError and nothing else.
    """
    token = _bare_token(text)
    header_part, claims_part, signature_part = _split_token(token)
    _check_header(header_part)
    claims = _decode_object(claims_part, JwtErrorReason.BAD_CLAIMS, "claims")
    nats = read_mapping(claims.get("nats"), "nats")
    actual_kind, version = _kind_and_version(claims, nats)
    if kind is not None and actual_kind != kind:
        raise JwtError(JwtErrorReason.WRONG_TYPE, f"expected a JWT of kind {kind}, found {actual_kind}")
    # Version 1 signed the claims alone.
    signed_text = f"{header_part}.{claims_part}" if version > 1 else claims_part
    subject, issuer = _subject_and_issuer(claims, actual_kind)
    signature = _decode_signature(signature_part)
    return Jwt(
        kind=actual_kind,
        version=version,
        subject=subject,
        issuer=issuer,
        name=read_text(claims, "name"),
        jti=read_text(claims, "jti"),
        issued_at=read_integer(claims, "iat") or None,
        expires_at=read_integer(claims, "exp") or None,
        not_before=read_integer(claims, "nbf") or None,
        signature_valid=nkey.verify(issuer, signed_text.encode(), signature),
        text=token,
        **_fields_of_kind(actual_kind, claims, nats),
    )


def issue_time(text: str | bytes) -> int:
    """Return the time of issue of any JWT, also of one without a NATS type. Raises JwtError."""
    _, claims_part, _ = _split_token(_bare_token(text))
    return read_integer(_decode_object(claims_part, JwtErrorReason.BAD_CLAIMS, "claims"), "iat")


def is_post_quantum(text: str | bytes) -> bool:
    """Tell whether a JWT is signed with ML-DSA. `decode` refuses it, although a server may accept it."""
    try:
        decode(text)
    except JwtError as error:
        return error.reason is JwtErrorReason.POST_QUANTUM
    return False


def _split_token(token: str) -> list[str]:
    """Return the three parts of a JWT. Raises JwtError, as TRUNCATED if the text is the start of a JWT."""
    parts = token.split(".")
    if len(parts) == _PART_COUNT:
        return parts
    if len(parts) < _PART_COUNT and token.startswith("eyJ") and _ALPHABET.fullmatch("".join(parts)):
        raise JwtError(JwtErrorReason.TRUNCATED, f"it ends in part {len(parts)} of 3")
    raise JwtError(JwtErrorReason.NOT_A_JWT, f"expected 3 parts separated by dots, found {len(parts)}")


def peek_kind(text: str) -> str | None:
    """Return the kind in a token's claims, ignoring the signature; None if the claims are unreadable."""
    parts = text.split(".")
    # the signature can be missing
    if len(parts) not in {_PART_COUNT - 1, _PART_COUNT} or len(text) > MAX_SIZE:
        return None
    try:
        _check_header(parts[0])
        claims = _decode_object(parts[1], JwtErrorReason.BAD_CLAIMS, "claims")
        kind, _ = _kind_and_version(claims, read_mapping(claims.get("nats"), "nats"))
    except JwtError:
        return None
    return kind


def _bare_token(text: str | bytes) -> str:
    """Return a token as text without its final line break. Raises JwtError if it is too large, not ASCII, or empty."""
    if len(text) > MAX_SIZE:
        raise JwtError(JwtErrorReason.TOO_LARGE, f"larger than {MAX_SIZE} bytes, the maximum of the server")
    if isinstance(text, bytes):
        try:
            text = text.decode("ascii")
        except UnicodeDecodeError:
            raise JwtError(JwtErrorReason.NOT_A_JWT, "contains bytes that are not ASCII") from None
    if not text.strip("\0 \t\r\n"):
        # A crash of the machine can leave a file of the right length, full of zero bytes.
        raise JwtError(JwtErrorReason.EMPTY, "only zero bytes" if "\0" in text else "empty")
    # Go's base64 skips line ends, so a file that ends with one is still a JWT to the server.
    return text.rstrip("\r\n")


def _base64(chunk: str) -> bytes:
    """Decode base64url without padding; line ends are skipped. Raises ``ValueError``."""
    data = chunk.encode("ascii").translate(_STANDARD_ALPHABET, b"\r\n")
    return binascii.a2b_base64(data + b"=" * (-len(data) % 4), strict_mode=True)


_STANDARD_ALPHABET: Final = bytes.maketrans(b"-_+/=", b"+/???")


def _decode_object(chunk: str, reason: JwtErrorReason, what: str) -> dict[str, Any]:
    try:
        value = _JSON.decode(_base64(chunk).decode())
    except (ValueError, RecursionError):
        raise JwtError(reason, f"the {what} are not a base64-encoded JSON object") from None
    if not isinstance(value, dict):
        raise JwtError(reason, f"the {what} are not a JSON object")
    return value


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_JSON: Final = json.JSONDecoder(parse_constant=_refuse_constant)


def _check_header(chunk: str) -> None:
    """Raise JwtError unless the first part of a token is the header of a JWT that is signed with an nkey."""
    if chunk == _USUAL_HEADER:
        return
    if not chunk.startswith("eyJ") and not _ALPHABET.fullmatch(chunk):
        raise JwtError(JwtErrorReason.NOT_A_JWT, "the first part is not base64")
    header = _decode_object(chunk, JwtErrorReason.BAD_HEADER, "headers")
    if str(header.get("typ")).upper() != "JWT":
        raise JwtError(JwtErrorReason.BAD_HEADER, "typ is not JWT")
    if header.get("alg") in POST_QUANTUM_ALGORITHMS:
        raise JwtError(JwtErrorReason.POST_QUANTUM, "it is signed with ML-DSA, which the doctor cannot verify")
    if str(header.get("alg")).lower() not in ED25519_ALGORITHMS:
        raise JwtError(JwtErrorReason.BAD_HEADER, "alg is not ed25519-nkey: not a JWT of NATS")


def _decode_signature(chunk: str) -> bytes:
    """Return the 64 bytes of the signature in the third part of a token. Raises JwtError."""
    if not _ALPHABET.fullmatch(chunk):
        raise JwtError(JwtErrorReason.BAD_SIGNATURE, "the third part is not base64")
    try:
        signature = _base64(chunk)
    except ValueError:
        # An impossible length of base64 means that the token was truncated.
        raise JwtError(JwtErrorReason.TRUNCATED, "it ends in the signature") from None
    if len(signature) > _SIGNATURE_LENGTH:
        raise JwtError(JwtErrorReason.BAD_SIGNATURE, "the third part is too long for an Ed25519 signature")
    if len(signature) < _SIGNATURE_LENGTH:
        raise JwtError(JwtErrorReason.TRUNCATED, "it ends in the signature")
    return signature


def _kind_and_version(claims: dict[str, Any], nats: dict[str, Any]) -> tuple[str, int]:
    """Return the kind of a JWT, such as "account", and its version. Raises JwtError if a server would refuse them."""
    # Version 1 had the type beside the standard claims (decoder.go, identifier).
    if version_1_kind := read_text(claims, "type"):
        return version_1_kind, 1
    kind = read_text(nats, "type")
    version = read_integer(nats, "version")
    if version > _MAX_VERSION:
        raise JwtError(
            JwtErrorReason.NEWER_VERSION, f"version {version}, but servers support only up to {_MAX_VERSION}"
        )
    if not kind:
        raise JwtError(JwtErrorReason.WRONG_TYPE, "the claims contain no NATS type")
    # the JWT of an operator, an account or a user must have a version
    if kind in _SUBJECTS and version < 1:
        raise JwtError(JwtErrorReason.BAD_CLAIMS, "nats.version is missing")
    return kind, version


def _subject_and_issuer(claims: dict[str, Any], kind: str) -> tuple[str, str]:
    """Return the public keys of a JWT's subject and issuer. Raises JwtError if they do not fit its kind."""
    subject = read_text(claims, "sub")
    issuer = read_text(claims, "iss")
    if kind in _SUBJECTS and not nkey.is_public(subject, _SUBJECTS[kind]):
        raise JwtError(JwtErrorReason.BAD_CLAIMS, f"sub is not a public key of kind {kind}")
    if kind in _ISSUERS and not any(nkey.is_public(issuer, allowed) for allowed in _ISSUERS[kind]):
        raise JwtError(JwtErrorReason.BAD_CLAIMS, f"iss is not a public key that can sign a JWT of kind {kind}")
    return subject, issuer


def _fields_of_kind(kind: str, claims: dict[str, Any], nats: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `Jwt` that only this kind of JWT has. `nats` is the object of that name in the claims."""
    match kind:
        case "operator":
            return _operator_fields(nats)
        case "account":
            return _account_fields(claims["sub"], nats)
        case "user":
            return _user_fields(claims, nats)
        case _:
            return {}


def _operator_fields(nats: dict[str, Any]) -> dict[str, Any]:
    return {
        "signing_keys": read_texts(nats, "signing_keys"),
        "system_account": read_text(nats, "system_account") or None,
        "account_server_url": read_text(nats, "account_server_url") or None,
        "operator_service_urls": read_texts(nats, "operator_service_urls"),
        "strict_signing_key_usage": read_boolean(nats, "strict_signing_key_usage"),
    }


def _account_fields(account: str, nats: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `Jwt` for an account, from the `nats` object of its claims. Raises JwtError."""
    limits = read_mapping(nats.get("limits"), "limits")
    signing_keys = []
    scoped_keys = []
    for entry in read_items(nats, "signing_keys"):
        if isinstance(entry, str):
            signing_keys.append(entry)
        elif isinstance(entry, dict):  # a scoped key is an object with the key and its permissions
            key = read_text(entry, "key")
            signing_keys.append(key)
            scoped_keys.append(key)
    exports_and_imports = (*read_items(nats, "exports"), *read_items(nats, "imports"))
    return {
        "revocations": _revocations(nats),
        "signing_keys": tuple(signing_keys),
        "scoped_keys": tuple(scoped_keys),
        "jetstream": read_limits(limits),
        "disallow_bearer": read_boolean(limits, "disallow_bearer"),
        "max_connections": read_integer(limits, "conn"),
        "shares": tuple(_read_share(entry, account) for entry in exports_and_imports if isinstance(entry, dict)),
        "key_salt": _key_salt(nats),
        "temporary_keys": _temporary_keys(nats, signing_keys),
    }


def _user_fields(claims: dict[str, Any], nats: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of `Jwt` for a user, from its claims and their `nats` object. Raises JwtError."""
    publish = read_mapping(nats.get("pub"), "pub")
    subscribe = read_mapping(nats.get("sub"), "sub")
    # Version 1 had the issuer's account beside the standard claims.
    account = read_text(nats, "issuer_account") or read_text(claims, "issuer_account")
    has_limits = any(nats.get(key) for key in _USER_LIMITS)
    return {
        "issuer_account": account or None,
        "permissions": Permissions(_read_subjects(publish), _read_subjects(subscribe)),
        "bearer": read_boolean(nats, "bearer_token"),
        "has_permissions": has_limits or any(publish.values()) or any(subscribe.values()),
    }


def _read_subjects(permission: dict[str, Any]) -> Subjects:
    return Subjects(read_texts(permission, "allow"), read_texts(permission, "deny"))


def _tags(nats: dict[str, Any]) -> list[str]:
    tags = nats.get("tags")
    return list(map(str, tags)) if isinstance(tags, list) else []


def _temporary_keys(nats: dict[str, Any], signing_keys: list[str]) -> tuple[tuple[str, str], ...]:
    """Return the signing keys that a tag marks as temporary, each with the id of the process that has added it."""
    if not signing_keys:
        return ()
    temporary_keys = []
    for tag in _tags(nats):
        owner, _, key = tag.removeprefix(TEMPORARY_TAG).partition(":")
        # tags are in lower case
        if tag.startswith(TEMPORARY_TAG) and key.upper() in signing_keys:
            temporary_keys.append((key.upper(), owner))
    return tuple(temporary_keys)


def _key_salt(nats: dict[str, Any]) -> str:
    """Return the salt from which the doctor's permanent signing key is derived; empty if the account lacks that key."""
    key_tags = sorted(tag for tag in _tags(nats) if tag.startswith(KEY_TAG))
    tagged_keys = [tag.removeprefix(SIGNER_TAG) for tag in key_tags if tag.startswith(SIGNER_TAG)]
    signing_keys = str(nats.get("signing_keys")).lower()
    # another tool that reissues the JWT can keep the tags and drop the key
    if not key_tags or not all(key in signing_keys for key in tagged_keys):
        return ""
    salt = key_tags[0].removeprefix(KEY_TAG)
    return salt if salt.isascii() and salt.isalnum() else ""


def _revocations(claims: dict[str, Any]) -> tuple[tuple[str, int], ...]:
    revoked = read_mapping(claims.get("revocations"), "revocations")
    return tuple((_without_surrogates(key), read_integer(revoked, key)) for key in sorted(revoked))


def _read_share(entry: dict[str, Any], own_key: str) -> Share:
    """Convert one entry of an account's exports or imports to a ``Share``. Only an import names another account.

    ``own_key`` is the public key of the account. In the subject of an import, the placeholder ``OWN_NAME`` replaces it,
    so that the imports of different accounts can be compared.
    """
    kind = read_text(entry, "type")
    subject = read_text(entry, "subject")
    exporter = read_text(entry, "account")
    if not exporter:
        # a private export needs an activation token, unless its subject contains the key of the importer
        is_private = read_boolean(entry, "token_req") and not entry.get("account_token_position")
        return Share(kind, subject, is_private=is_private, revocations=_revocations(entry))
    if kind == "service":
        # in the older notation of a service import, `to` is the exporter's subject and `subject` the importer's
        subject = read_text(entry, "to") or subject
    activation = _read_activation(read_text(entry, "token"))
    tokens = [OWN_NAME if token == own_key else token for token in subject.split(".")]
    return Share(kind, ".".join(tokens), exporter, activation)


def _read_activation(token: str) -> tuple[str, int, int] | None:
    """Return the issuer, the time of issue and the expiry of an import's activation token; `None` if unreadable."""
    with suppress(JwtError, IndexError):
        claims = _decode_object(token.split(".")[1], JwtErrorReason.BAD_CLAIMS, "claims")
        return read_text(claims, "iss"), read_integer(claims, "iat"), read_integer(claims, "exp")
    return None


def untimely(expires_at: int | None, not_before: int | None, now: float) -> str | None:
    """Return why a JWT is not valid at ``now``, or ``None``. All times are Unix seconds.

    A server takes ``exp`` itself as past (nats-server accounts.go, checkExpiration).
    """
    if expires_at is not None and expires_at <= now:
        return "it has expired"
    return "it is not valid yet" if not_before is not None and not_before > now else None
