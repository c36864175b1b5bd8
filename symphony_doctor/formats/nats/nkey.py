"""NATS nkeys: Ed25519 (and X25519) keys written as base32 text with a kind letter and a CRC-16.

The text is decoded with the standard library alone (its `crc_hqx` is the CRC of nkeys), because every
value of every file is asked "are you a key?". PyNaCl is imported where something is signed or verified.
"""

from __future__ import annotations

import base64
import binascii
import re
from enum import StrEnum
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern

if TYPE_CHECKING:
    from nacl.signing import VerifyKey


class NkeyKind(StrEnum):
    """What a key identifies."""

    OPERATOR = "operator"
    ACCOUNT = "account"
    USER = "user"
    SERVER = "server"
    CLUSTER = "cluster"
    CURVE = "curve"

    @property
    def letter(self) -> str:
        """The first letter of its public keys, and the second of its seeds."""
        return _LETTERS[self]


class NkeyError(ValueError):
    """An invalid nkey, or one of the wrong kind for the operation. The message never quotes the key."""


class Nkey(Struct, frozen=True):
    """A decoded key: `raw` is 32 bytes, the public key or the seed of the pair."""

    kind: NkeyKind
    is_seed: bool
    raw: bytes

    def __repr__(self) -> str:
        """Show only the kind: the bytes may be a seed."""
        return f"Nkey({self.kind.name}, is_seed={self.is_seed})"


class SeedSpan(Struct, frozen=True):
    """Where a text holds a secret key: `text[start:end]`; `kind` is None for an expanded private key."""

    start: int
    end: int
    kind: NkeyKind | None


# nats-io/nkeys, strkey.go: the upper five bits of the prefix byte are the base32 letter.
_PREFIXES: Final = {
    NkeyKind.OPERATOR: 14 << 3,
    NkeyKind.ACCOUNT: 0,
    NkeyKind.USER: 20 << 3,
    NkeyKind.SERVER: 13 << 3,
    NkeyKind.CLUSTER: 2 << 3,
    NkeyKind.CURVE: 23 << 3,
}
_KINDS: Final = {prefix: kind for kind, prefix in _PREFIXES.items()}
_ALPHABET: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"
_DIGITS: Final = str.maketrans(_ALPHABET, "0123456789abcdefghijklmnopqrstuv")
_LETTERS: Final = {kind: _ALPHABET[prefix >> 3] for kind, prefix in _PREFIXES.items()}
_SEED_PREFIX: Final = 18 << 3

_RAW_LENGTH: Final = 32
_PUBLIC_LENGTH: Final = 56
_SEED_LENGTH: Final = 58

# The bits after the prefix are zero in every key, which makes some letters impossible: without that a long run of
# `SU` would be a candidate at every other letter.
_SEED_TEXT: Final = r"S[OAUNCX]A[A-P][A-Z2-7]{54}"
_PRIVATE_TEXT: Final = r"P[A-D][A-Z2-7]{106}"
# A server rejects a seed in lower case, but it still reveals the secret.
_SECRET_TEXTS: Final = (_SEED_TEXT, _PRIVATE_TEXT, _SEED_TEXT.lower(), _PRIVATE_TEXT.lower())
# A pattern that begins with a letter is searched ten times as fast: it tells whether there is any candidate at all.
_SECRET_PLAIN: Final = tuple(map(re.compile, _SECRET_TEXTS))
# Look-ahead, so that a candidate inside a longer run of the alphabet is tried at every offset.
_SECRET_CANDIDATE: Final = lazy_pattern(rf"(?=({'|'.join(_SECRET_TEXTS)}))")


def decode(text: str) -> Nkey:
    """Decode a public key (56 characters) or a seed (58); raise NkeyError for anything else."""
    if len(text) == _PUBLIC_LENGTH:
        return _decode_public(text)
    if len(text) == _SEED_LENGTH:
        body = _verified_body(text)
        kind = _seed_kind(body)
        if body[0] & 0xF8 != _SEED_PREFIX or kind is None:
            raise NkeyError("not a seed of a known kind")
        return Nkey(kind, is_seed=True, raw=body[2:])
    raise NkeyError("neither the length of a public key nor of a seed")


@lru_cache(maxsize=4096)
def _decode_public(text: str) -> Nkey:
    """Decode a public key with a cache, because the same keys recur. Seeds are never cached."""
    body = _verified_body(text)
    kind = _KINDS.get(body[0])
    if kind is None:
        raise NkeyError("not a public key of a known kind")
    return Nkey(kind, is_seed=False, raw=body[1:])


def is_public(text: str, kind: NkeyKind | None = None) -> bool:
    """Tell whether a text is a public key, of this kind if one is given."""
    try:
        return len(text) == _PUBLIC_LENGTH and kind in (decode(text).kind, None)
    except NkeyError:
        return False


def seeds_of(text: str, kind: NkeyKind) -> list[str]:
    """Return all seeds of a kind in the text, in order. Skip those in lower case, which are unusable."""
    seeds = [text[span.start : span.end] for span in find_seeds(text) if span.kind is kind]
    return [seed for seed in seeds if seed.isupper()]


def find_seeds(text: str) -> tuple[SeedSpan, ...]:
    """Return the spans of all seeds and expanded private keys (`P...`) in a text, in order and without overlaps.

    A candidate counts if its checksum matches. It can be in lower case, as in the name of a file.
    """
    # this quick search rules out nearly all texts
    if not any(pattern.search(text) for pattern in _SECRET_PLAIN):
        return ()
    spans: list[SeedSpan] = []
    end = 0
    for match in _SECRET_CANDIDATE.finditer(text):
        if match.start() < end:
            continue  # inside the previous key
        # None if the checksum does not match
        body = _decode_base32(match[1].upper())
        if body is not None:
            start, end = match.span(1)
            # a seed begins with S and encodes its kind of key; an expanded private key has no kind
            kind = _seed_kind(body) if text[start] in "Ss" else None
            spans.append(SeedSpan(start, end, kind))
    return tuple(spans)


def public_of_seed(seed: str) -> str:
    """Return the public key that belongs to a seed."""
    key = _decode_seed(seed)
    if key.kind is NkeyKind.CURVE:
        from nacl.public import PrivateKey  # noqa: PLC0415 - only where needed: see the module's docstring

        return encode_public(NkeyKind.CURVE, bytes(PrivateKey(key.raw).public_key))
    from nacl.signing import SigningKey  # noqa: PLC0415

    return encode_public(key.kind, bytes(SigningKey(key.raw).verify_key))


def sign(seed: str, message: bytes) -> bytes:
    """Sign with a seed: 64 bytes. Curve keys encrypt and cannot sign: NkeyError."""
    from nacl.signing import SigningKey  # noqa: PLC0415

    key = _decode_seed(seed)
    if key.kind is NkeyKind.CURVE:
        raise NkeyError("a curve key cannot sign")
    return bytes(SigningKey(key.raw).sign(message).signature)


def verify(public: str, message: bytes, signature: bytes) -> bool:
    """Tell whether a key has made the signature of a message. Return false also if key or signature are malformed."""
    from nacl.exceptions import CryptoError  # noqa: PLC0415

    try:
        _verify_key(public).verify(message, signature)
    except (NkeyError, CryptoError, ValueError):
        return False
    return True


@lru_cache(maxsize=64)
def _verify_key(public: str) -> VerifyKey:
    """Return a cached verification key: all accounts of a cluster have the same few issuers."""
    from nacl.signing import VerifyKey  # noqa: PLC0415 - only where needed: see the module's docstring

    key = decode(public)
    if key.is_seed or key.kind is NkeyKind.CURVE:
        raise NkeyError("not a key that verifies signatures")
    return VerifyKey(key.raw)


def create_seed(kind: NkeyKind) -> str:
    """Make a new random seed."""
    import secrets  # noqa: PLC0415

    return encode_seed(kind, secrets.token_bytes(_RAW_LENGTH))


def encode_seed(kind: NkeyKind, raw: bytes) -> str:
    """Write 32 bytes as a seed of this kind."""
    if len(raw) != _RAW_LENGTH:
        raise NkeyError("a seed has 32 bytes")
    prefix = _PREFIXES[kind]
    return _encode(bytes((_SEED_PREFIX | prefix >> 5, (prefix & 31) << 3)) + raw)


def encode_public(kind: NkeyKind, raw: bytes) -> str:
    """Write 32 bytes as a public key of this kind."""
    return _encode(bytes((_PREFIXES[kind],)) + raw)


def _encode(body: bytes) -> str:
    checksum = binascii.crc_hqx(body, 0).to_bytes(2, "little")
    return base64.b32encode(body + checksum).decode().rstrip("=")


def _seed_kind(body: bytes) -> NkeyKind | None:
    return _KINDS.get((body[0] & 7) << 5 | body[1] >> 3)


def _verified_body(text: str) -> bytes:
    if text.strip(_ALPHABET):
        raise NkeyError("not base32")
    body = _decode_base32(text)
    if body is None:
        raise NkeyError("the checksum does not match")
    return body


def _decode_base32(text: str) -> bytes | None:
    """Decode base32 and strip the checksum; None if it does not match, which is the common case."""
    # the standard library's base32 is a loop in Python; this is one call
    size, rest = divmod(len(text) * 5, 8)
    raw = (int(text.translate(_DIGITS), 32) >> rest).to_bytes(size, "big")
    body = raw[:-2]
    return body if binascii.crc_hqx(body, 0) == raw[-2] | raw[-1] << 8 else None


def _decode_seed(text: str) -> Nkey:
    key = decode(text)
    if not key.is_seed:
        raise NkeyError("a public key instead of a seed")
    return key
