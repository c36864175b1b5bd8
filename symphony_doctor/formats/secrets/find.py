"""Detection of secrets by the form of a value, else by the name of its key."""

from __future__ import annotations

import binascii
import math
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from functools import lru_cache, partial
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import token_formats as secret_formats
from symphony_doctor.formats.secrets.assignments import assigned

_JWT: Final = lazy_pattern(r"eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]{8,}(?:\.[A-Za-z0-9_-]*)*")
_LETTERS: Final = lazy_pattern(r"[A-Za-z0-9_-]+")


def jwts(text: str) -> Iterator[re.Match[str]]:
    """Yield whatever looks like a JWT, of NATS or not, whole or cut off."""
    at = 0
    while (at := text.find("eyJ", at)) >= 0:
        match = _JWT.match(text, at)
        if match is not None:
            yield match
        # if the first eyJ in a run of letters does not start a JWT, no later one in that run does
        letters = match or _LETTERS.match(text, at)
        at = letters.end() if letters is not None else at + 1


SHORTEST: Final = 24
"""Minimum length of a long run of characters. Ordinary words are shorter."""

_ALPHABET: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/_-"
_DIVIDED: Final = bytes(byte if byte in _ALPHABET else ord(" ") for byte in range(256))
_RUN: Final = re.compile(rb"[A-Za-z0-9+/_-]{24,}")


def runs(document: bytes) -> frozenset[bytes]:
    """Return the distinct long runs of letters and digits. This is twice as fast as a regular expression."""
    return frozenset(run for run in set(document.translate(_DIVIDED).split()) if len(run) >= SHORTEST)


def is_run(text: bytes) -> bool:
    """Tell whether a text is itself a long run, so that a search for it needs only the long runs."""
    return _RUN.fullmatch(text) is not None


class SecretKind(StrEnum):
    """What sort of secret a text holds."""

    SEED = "seed"
    PRIVATE_KEY = "private key"
    TOKEN = "token"  # noqa: S105 - the name of a kind
    PASSWORD = "password"  # noqa: S105
    PASSWORD_HASH = "password hash"  # noqa: S105


class SecretSpan(Struct, frozen=True, order=True):
    """Where a text holds a secret: `text[start:end]`; `plain` is the secret where it has escapes there."""

    start: int
    end: int
    kind: SecretKind
    plain: str | None = None


FINGERPRINT: Final = lazy_pattern(r"secret:(?:[0-9a-f]{8}|empty)")
"""How a masked secret is displayed; text that was masked once stays as it is."""

_PEM: Final = lazy_pattern(
    r"-----BEGIN [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----"
    r"(?:(?s:.)*?-----END [A-Z0-9 ]*PRIVATE KEY(?: BLOCK)?-----|(?s:.)*)"
)
# Up to the last @ that belongs to this URL: passwords hold @, / and # more often than URLs allow.
_USERINFO: Final = lazy_pattern(
    r"""://(?P<user>[^\s:/?#@"'<>]*)(?::(?!//|\d{1,5}[/?#])(?P<password>(?:(?!://)[^\s"'<>])*))?@"""
)
_LOGIN_SCHEME: Final = lazy_pattern(r"(?i:ssh|sftp|scp|rsync)$")
_BEARER: Final = lazy_pattern(r"(?i:\bbearer\s+)(?P<value>[A-Za-z0-9._~+/=-]{8,})")
_BASE64: Final = lazy_pattern(r"(?<![A-Za-z0-9+/_-])([A-Za-z0-9+/_-]{24,})={0,2}")
_BEGIN_BYTES: Final = SHORTEST // 4 * 3
_READABLE: Final = lazy_pattern(r"[\t\n\r -~]+")
_URL_ALPHABET: Final = str.maketrans("-_", "+/")


_ESCAPES: Final = {
    # Go writes &, < and > as \u0026, \u003c and \u003e; they are not syntax here
    "\\u": lazy_pattern(r"\\\\*u(?!00(?:26|3[ceCE]))(?P<code>[0-9a-fA-F]{4})"),
    "%": lazy_pattern(r"%(?:25){0,4}(?P<byte>2[1-9a-fA-F]|[3-6][0-9a-fA-F]|7[0-9a-eA-E])"),
    "&": lazy_pattern(r"&(?:amp;){0,3}(?P<entity>quot|apos|amp|lt|gt|\#34|\#39|\#x22|\#x27);"),
}
_ESCAPE: Final = lazy_pattern("|".join(pattern.pattern for pattern in _ESCAPES.values()))
_ENTITIES: Final = {
    "quot": '"',
    "#34": '"',
    "#x22": '"',
    "apos": "'",
    "#39": "'",
    "#x27": "'",
    "amp": "&",
    "lt": "<",
    "gt": ">",
}
_WORD: Final = lazy_pattern(r"[A-Za-z0-9_.-]{0,19}")
"""A word that is too short to be recognised as a secret without a name."""
_MAX_PASSES: Final = 8


_AFTER_NAME: Final = lazy_pattern(r"""["']?\s{0,8}[:=]\s{0,8}["']?""")


def find(text: str) -> tuple[SecretSpan, ...]:
    """Every secret in a text, disjoint and in order.

    Nkey seeds by checksum, PEM private keys, JWTs other than those of operators and accounts, passwords and tokens in
    URLs and other logins, tokens of known services, password hashes, random texts, and what stands after a name such as
    `password`, in a header or after an option of a command. Also in JSON within a text, in URLs and in HTML.
    """
    if _WORD.fullmatch(text) is not None:
        return ()
    masked = [match.span() for match in FINGERPRINT.finditer(text)] if "secret:" in text else []
    found: list[SecretSpan] = []
    # The longer of two secrets that start together comes first.
    for span in sorted((*_candidates(text), *_escaped(text)), key=lambda span: (span.start, -span.end)):
        if found and found[-1].kind is SecretKind.SEED and _AFTER_NAME.fullmatch(text, found[-1].end, span.start):
            continue  # the end of the seed matched the name of a secret by chance
        if found and span.start < found[-1].end:
            last = found[-1]
            if span.end > last.end:
                found[-1] = SecretSpan(last.start, span.end, last.kind)
        elif span.start < span.end and not _touches(span, masked):
            found.append(span)
    return tuple(found)


def _touches(span: SecretSpan, masked: list[tuple[int, int]]) -> bool:
    """Tell whether a span overlaps an existing mask, which means that it was already searched."""
    at = bisect_right(masked, (span.start, span.start))
    before = at > 0 and masked[at - 1][1] > span.start
    return before or (at < len(masked) and masked[at][0] < span.end)


def mask(text: str, fingerprint: Callable[[str], str]) -> str:
    """Replace every secret in a text by its fingerprint; a text that was masked comes back unchanged."""
    # masking can expose another assignment, as in `password:token==`
    for _ in range(_MAX_PASSES):
        spans = find(text)
        if not spans:
            break
        parts: list[str] = []
        end = 0
        for span in spans:
            secret = text[span.start : span.end] if span.plain is None else span.plain
            parts += (text[end : span.start], fingerprint(secret))
            end = span.end
        text = "".join((*parts, text[end:]))
    return text


def may_stand_alone(text: str) -> bool:
    """Tell whether the text may contain a secret that needs no name: a key, a password hash, or encoded JSON.

    This prefilter is ten times as fast as `find`, but has false positives.
    """
    # such secrets span no quote or line break, so each distinct part between these is searched once
    parts = "\n".join(dict.fromkeys(text.replace('"', "\n").split("\n")))
    return any(True for search in (_by_form, partial(_escaped, search=_by_form)) for _ in search(parts))


def _by_form(text: str) -> Iterator[SecretSpan]:
    yield from _keys(text)
    yield from (SecretSpan(*place, SecretKind.PASSWORD_HASH) for place in secret_formats.hashes(text))
    yield from encoded(text, runs(text.encode("utf-8", "replace")))
    yield from (SecretSpan(*match.span(), SecretKind.TOKEN) for match in (*jwts(text), *_JSON.finditer(text)))


_JSON: Final = lazy_pattern(r"eyJ(?<![A-Za-z0-9+_]{2}eyJ)(?!\w…)")
"""The start of base64-encoded JSON, also after a one-letter option. Excludes `eyJ0…`, the display form of a JWT."""


def _keys(text: str) -> Iterator[SecretSpan]:
    for seed in nkey.find_seeds(text):
        yield SecretSpan(seed.start, seed.end, SecretKind.SEED)
    # The plain search for a mark is what makes a text without secrets cheap.
    if "-----BEGIN" in text:
        for match in _PEM.finditer(text):
            yield SecretSpan(*match.span(), SecretKind.PRIVATE_KEY)


def _candidates(text: str) -> Iterator[SecretSpan]:
    yield from _keys(text)
    tokens = tuple(jwts(text)) if "eyJ" in text else ()
    public = [match.span() for match in tokens if jwt.peek_kind(match[0]) in {"operator", "account"}]
    known = frozenset(public)
    yield from (SecretSpan(*match.span(), SecretKind.TOKEN) for match in tokens if match.span() not in known)
    if "://" in text:
        yield from _in_urls(text)
    if "earer" in text or "EARER" in text:
        yield from _bearers(text)
    yield from _by_form_and_name(text, public)


def _tokens(text: str, long: frozenset[bytes], public: list[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Yield tokens of services, except where a public key in a path or a JWT's signature begins like one by chance."""
    for start, end in secret_formats.tokens(text, long):
        at = bisect_right(public, (start, len(text)))
        signed_to = public[at - 1][1] if at else 0
        is_signed = end <= signed_to and _SIGNATURE.fullmatch(text, text.rfind(".", 0, signed_to), signed_to)
        if not is_signed and not nkey.is_public(text[start:end].partition("/")[0]):
            yield start, end


_SIGNATURE: Final = lazy_pattern(r"\.[A-Za-z0-9_-]{86}")


def _by_form_and_name(text: str, public: list[tuple[int, int]]) -> Iterator[SecretSpan]:
    long = runs(text.encode("utf-8", "replace"))
    for places, kind in (
        (secret_formats.hashes(text), SecretKind.PASSWORD_HASH),
        (_tokens(text, long, public), SecretKind.TOKEN),
        (secret_formats.random_runs(text, filter(_may_be_random, long), public), SecretKind.TOKEN),
        (secret_formats.logins(text), SecretKind.PASSWORD),
        (secret_formats.options(text), SecretKind.PASSWORD),
        (assigned(text), SecretKind.PASSWORD),
    ):
        for start, end in places:
            if not is_public(text[start:end]):
                yield SecretSpan(start, end, kind)
    yield from encoded(text, long)


def _escaped(text: str, search: Callable[[str], Iterator[SecretSpan]] = _candidates) -> Iterator[SecretSpan]:
    """Yield the secrets that are seen only once escapes are taken out: of JSON, of URLs, of HTML."""
    if not any(mark in text and pattern.search(text) for mark, pattern in _ESCAPES.items()):
        return
    plain: list[str] = []
    size = end = 0
    places = [0]
    origins = [0]
    for match in _ESCAPE.finditer(text):
        if match.start() < end:
            continue
        line = text.rfind("\n", end, match.start()) + 1
        if line > 0 or not plain:
            # lines without escapes have been searched
            last = text.find("\n", end, match.start()) if plain else end
            rest = text[end : last + 1] if plain else ""
            plain.append(rest)
            size += len(rest)
            places.append(size)
            origins.append(line)
            end = line
        sign = _ENTITIES[match["entity"]] if match["entity"] else chr(int(match["code"] or match["byte"], 16))
        if sign.isspace() or not sign.isprintable():
            sign = "\ufffd"
        plain += (text[end : match.start()], sign)
        size += match.start() - end + 1
        end = match.end()
        places.append(size)
        origins.append(end)
    if not plain:
        return
    last = text.find("\n", end)
    plain.append(text[end : last if last >= 0 else len(text)])

    def origin(at: int) -> int:
        index = bisect_right(places, at) - 1
        return origins[index] + at - places[index]

    searched = "".join(plain)
    for span in search(searched):
        start = origin(span.start)
        stop = origin(span.end)
        secret = searched[span.start : span.end]
        yield SecretSpan(start, stop, span.kind, None if "\ufffd" in secret or secret == text[start:stop] else secret)


def encoded(text: str, long: Iterable[bytes]) -> Iterator[SecretSpan]:
    """Yield each whole run of base64 whose decoded text contains a secret."""
    kinds: dict[str, SecretKind] = {}
    # a report repeats an account's key for each of its streams
    every = tuple(long)
    # decode all beginnings in one call, to rule out keys and digests cheaply
    begins = _raw("".join([each[:SHORTEST].decode() for each in every]))
    for number, each in enumerate(every):
        if not begins[number * _BEGIN_BYTES : (number + 1) * _BEGIN_BYTES].isascii():
            continue
        run = each.decode()
        plain = decoded(run)
        inside = find(plain) if plain is not None else ()
        if inside:
            kinds[run] = inside[0].kind
    if kinds:
        for match in _BASE64.finditer(text):
            if match[1] in kinds:
                yield SecretSpan(*match.span(), kinds[match[1]])


def _may_be_random(run: bytes) -> bool:
    # public keys and digests have only one letter case, and need no decoding
    return not run.isupper() and not run.islower() and decoded(run.decode()) is None


def decoded(run: str) -> str | None:
    """Decode a run of base64; ``None`` if the result is not text, as for keys, digests and paths."""
    text = _raw(run.rstrip("=")).decode("ascii", "replace")
    return text if _READABLE.fullmatch(text) else None


def _raw(run: str) -> bytes:
    """Decode as much of a run of base64 as possible; empty if it is invalid."""
    try:
        return binascii.a2b_base64(run.translate(_URL_ALPHABET) + "=" * (-len(run) % 4))
    except ValueError:
        return b""


def _bearers(text: str) -> Iterator[SecretSpan]:
    for match in _BEARER.finditer(text):
        if any(map(str.isdigit, match["value"])) or len(match["value"]) >= _SENTENCE_WORD:
            yield SecretSpan(*match.span("value"), SecretKind.TOKEN)


# Words in prose are shorter than this.
_SENTENCE_WORD: Final = 24


def _in_urls(text: str) -> Iterator[SecretSpan]:
    for match in _USERINFO.finditer(text):
        start = match.start("user")
        end = match.end() - 1
        if FINGERPRINT.fullmatch(text, start, end):
            continue
        if match["password"] is not None:
            yield SecretSpan(*match.span("password"), SecretKind.PASSWORD)
        elif not _LOGIN_SCHEME.search(text, max(0, match.start() - 8), match.start()):
            yield SecretSpan(*match.span("user"), SecretKind.TOKEN)


def is_public(value: str) -> bool:
    """Whether a value is a public key, or the JWT of an operator or account: meant to be read."""
    return nkey.is_public(value) or jwt.peek_kind(value) in {"operator", "account"}


_SECRET_NAME: Final = lazy_pattern(
    r"secret|password|passwd|passphrase|passcode|pass$|pwd|token|salt|seed|private|apikey|credential|creds"
)
_KEY_NAME: Final = lazy_pattern(r"key|auth|cipher|nonce|hash|pin$|code$")
# Names that only describe a secret: its location, lifetime or issuer.
_DESCRIPTION: Final = lazy_pattern(
    r"(?:file|path|dir|directory|url|uri|endpoint|^host|address|addr|ttl|expiry|expires|expiration|lifetime|duration"
    r"|interval|timeout|type|kind|name|enabled|required|algorithm|alg|header|issuer|claim|policy|public|length)$"
)
_PATH: Final = lazy_pattern(r"(?:/|\.{1,2}/|~/)[\w.-]+(?:/[\w.-]+)*")
_UUID: Final = lazy_pattern(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_OPAQUE: Final = lazy_pattern(r"[A-Za-z0-9+/_=-]+")
_HEX: Final = lazy_pattern(r"[0-9a-fA-F]+")

# Bits per character: random hexadecimal text has some 3.6, random base64 4.6, words joined by hyphens 3.9.
_HEX_ENTROPY: Final = 3.0
_TEXT_ENTROPY: Final = 4.2
_OPAQUE_LENGTH: Final = 32
_KEY_ENTROPY: Final = 3.2
_KEY_LENGTH: Final = 16


def sounds_secret(names: tuple[str, ...]) -> bool:
    """Tell whether a key path suggests a secret: a key names one, and the last key does not merely describe it."""
    sounds = [(_known if len(name) <= _LONGEST_NAME else _sound)(name) for name in names]
    return any(secret for secret, _ in sounds) and not sounds[-1][1]


def _sound(name: str) -> tuple[bool, bool]:
    """Return whether a name suggests a secret, and whether it suggests a mere description of one."""
    if nkey.is_public(name):
        return False, False  # a public key can contain such a name by chance
    plain = re.sub(r"[^a-z0-9]+", "", re.sub(r"[-_.]pass$|^pass$", "password", name.lower()))
    return _SECRET_NAME.search(plain) is not None, _DESCRIPTION.search(plain) is not None


_LONGEST_NAME: Final = 64
_known = lru_cache(maxsize=4096)(_sound)


def is_secret(names: tuple[str, ...], value: str) -> bool:
    """Tell whether a whole value is a secret by its name or form, so that documents must be searched for it.

    False does not mean that the value may be shown: see `harmless`. Use `find` for a value that only contains a secret,
    such as a URL with a password.
    """
    if not value or is_public(value):
        return False
    if sounds_secret(names):
        return not _is_path(value)
    if _PASSWORD.fullmatch(value):
        return True
    if _UUID.fullmatch(value) or not _OPAQUE.fullmatch(value) or _is_path(value):
        return False
    entropy = _entropy(value)
    if len(value) >= _OPAQUE_LENGTH and entropy >= (_HEX_ENTROPY if _HEX.fullmatch(value) else _TEXT_ENTROPY):
        return True
    name = names[-1].lower() if names else ""
    return (
        len(value) >= _KEY_LENGTH
        and entropy >= _KEY_ENTROPY
        and bool(_KEY_NAME.search(name))
        and any(map(str.isdigit, value))
    )


_PASSWORD: Final = lazy_pattern(
    r"(?=[^a-z]*[a-z])(?=[^A-Z]*[A-Z])(?=[^0-9]*[0-9])(?=[^!#$%&*+=?^~|;]*[!#$%&*+=?^~|;])[!-~]{8,64}"
)
"""A typical password: lower-case and upper-case letters, digits and punctuation."""
_RANDOM: Final = lazy_pattern(r"[A-Za-z0-9+/_=-]{16,}")
_BORDER: Final = lazy_pattern(r"(?<=[a-z])(?=[A-Z0-9])|(?<=[A-Z])(?=[0-9])|(?<=[0-9])(?=[A-Za-z])")


def is_random(value: str) -> bool:
    """Tell whether a word looks random: it has high entropy, or often switches between cases and digits."""
    if not _RANDOM.fullmatch(value) or _UUID.fullmatch(value) or is_public(value):
        return False
    entropy = _entropy(value)
    if len(value) >= _OPAQUE_LENGTH and entropy >= (_HEX_ENTROPY if _HEX.fullmatch(value) else _TEXT_ENTROPY):
        return True
    mixed = any(map(str.islower, value)) and any(map(str.isupper, value)) and any(map(str.isdigit, value))
    return mixed and len(_BORDER.findall(value)) * _MAX_IN_A_ROW >= len(value)


_MAX_IN_A_ROW: Final = 3
"""Maximum average length of a sequence of one character class in random text."""


def _is_path(value: str) -> bool:
    return bool(_PATH.fullmatch(value)) and _entropy(value) < _TEXT_ENTROPY


def _entropy(value: str) -> float:
    size = len(value)
    return -sum(count / size * math.log2(count / size) for count in Counter(value).values())
