"""Detection of secrets by the form of a value, else by the name of its key."""

from __future__ import annotations

import binascii
import math
import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple

from msgspec import Struct

from symphony_doctor.formats.nats import jwt, nkey
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import token_formats as secret_formats
from symphony_doctor.formats.secrets.assignments import assigned_secrets

_JWT: Final = lazy_pattern(r"eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_-]{8,}(?:\.[A-Za-z0-9_-]*)*")
_LETTERS: Final = lazy_pattern(r"[A-Za-z0-9_-]+")


def jwts(text: str) -> Iterator[re.Match[str]]:
    """Yield whatever looks like a JWT, of NATS or not, whole or cut off."""
    offset = text.find("eyJ")
    while offset >= 0:
        match = _JWT.match(text, offset)
        if match is not None:
            yield match
        # if the first eyJ in a run of letters does not start a JWT, no later one in that run does
        letters = match or _LETTERS.match(text, offset)
        searched_until = letters.end() if letters is not None else offset + 1
        offset = text.find("eyJ", searched_until)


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
_DECODED_START_BYTES: Final = SHORTEST // 4 * 3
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
_SHORT_WORD: Final = lazy_pattern(r"[A-Za-z0-9_.-]{0,19}")
"""A word that is too short to be recognised as a secret without a name."""
_MAX_PASSES: Final = 8


_AFTER_NAME: Final = lazy_pattern(r"""["']?\s{0,8}[:=]\s{0,8}["']?""")


def find(text: str) -> tuple[SecretSpan, ...]:
    """Return the spans of all secrets in a text, in order. Overlapping ones are joined, and masks are skipped.

    Secrets are nkey seeds, PEM private keys, JWTs other than those of operators and accounts, passwords and tokens in
    URLs and other logins, tokens of known services, password hashes, random texts, and the value after a name such as
    `password`, in a header or after an option of a command. They are also found behind escapes of JSON, URLs and HTML.
    """
    if _SHORT_WORD.fullmatch(text) is not None:
        return ()
    # a mask is a fingerprint `secret:...` that has already replaced a secret
    masks = [match.span() for match in FINGERPRINT.finditer(text)] if "secret:" in text else []
    candidates = [*_candidates(text), *_in_escaped_text(text)]
    # The longer of two secrets that start together comes first.
    candidates.sort(key=lambda span: (span.start, -span.end))
    return _join_spans(text, candidates, masks) if candidates else ()


def _follows_seed_as_value(text: str, previous: SecretSpan, span: SecretSpan) -> bool:
    """Tell whether ``span`` was only taken for a secret because the seed before it ends like the name of one.

    A seed can end in PWD by chance. In `S...PWD=text`, the text then looks like a password, but is not one.
    """
    return previous.kind is SecretKind.SEED and _AFTER_NAME.fullmatch(text, previous.end, span.start) is not None


def _join_spans(text: str, candidates: list[SecretSpan], masks: list[tuple[int, int]]) -> tuple[SecretSpan, ...]:
    """Join the sorted ``candidates`` that overlap, and drop those that are empty or overlap one of the ``masks``."""
    spans: list[SecretSpan] = []
    for span in candidates:
        previous = spans[-1] if spans else None
        # a seed can end in PWD by chance. The text after `S...PWD=` then only looks like a password
        if previous and _follows_seed_as_value(text, previous, span):
            continue
        if previous and span.start < previous.end:
            # the spans overlap: extend the previous one
            if span.end > previous.end:
                spans[-1] = SecretSpan(previous.start, span.end, previous.kind)
        elif span.start < span.end and not _overlaps_mask(span, masks):
            spans.append(span)
    return tuple(spans)


def _overlaps_mask(span: SecretSpan, masks: list[tuple[int, int]]) -> bool:
    """Tell whether a span overlaps an existing mask, which means that it was already searched."""
    position = bisect_right(masks, (span.start, span.start))
    neighbours = masks[max(0, position - 1) : position + 1]
    return any(start < span.end and span.start < end for start, end in neighbours)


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
            # a secret has the same fingerprint with and without its escapes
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
    spans = chain(_by_form(parts), _in_escaped_text(parts, _by_form))
    return any(True for _ in spans)


def _by_form(text: str) -> Iterator[SecretSpan]:
    yield from _keys(text)
    yield from (SecretSpan(*place, SecretKind.PASSWORD_HASH) for place in secret_formats.hashes(text))
    yield from secrets_in_base64(text, runs(text.encode("utf-8", "replace")))
    yield from (SecretSpan(*match.span(), SecretKind.TOKEN) for match in (*jwts(text), *_JSON.finditer(text)))


_JSON: Final = lazy_pattern(r"eyJ(?<![A-Za-z0-9+_]{2}eyJ)(?!\w…)")
"""The start of base64-encoded JSON, also after a one-letter option. Excludes `eyJ0…`, the display form of a JWT."""


def _keys(text: str) -> Iterator[SecretSpan]:
    for seed in nkey.find_seeds(text):
        yield SecretSpan(seed.start, seed.end, SecretKind.SEED)
    # The plain search for this text is what makes a text without secrets cheap.
    if "-----BEGIN" in text:
        for match in _PEM.finditer(text):
            yield SecretSpan(*match.span(), SecretKind.PRIVATE_KEY)


def _candidates(text: str) -> Iterator[SecretSpan]:
    """Yield the results of all searches for secrets, unordered and possibly overlapping."""
    # nkey seeds and PEM private keys
    yield from _keys(text)
    public_jwts = []
    for token in jwts(text):
        if jwt.peek_kind(token[0]) in {"operator", "account"}:
            public_jwts.append(token.span())
        else:
            yield SecretSpan(*token.span(), SecretKind.TOKEN)
    if "://" in text:
        yield from _in_urls(text)
    # a quick test for "Bearer", "bearer" and "BEARER", before the slower search
    if "earer" in text or "EARER" in text:
        yield from _bearers(text)
    yield from _by_form_and_name(text, public_jwts)


def _service_tokens(
    text: str, long_runs: frozenset[bytes], public_jwts: list[tuple[int, int]]
) -> Iterator[tuple[int, int]]:
    """Yield tokens of services, except where a public key in a path or a JWT's signature begins like one by chance."""
    for start, end in secret_formats.tokens(text, long_runs):
        position = bisect_right(public_jwts, (start, len(text)))
        _, jwt_end = public_jwts[position - 1] if position else (0, 0)
        is_in_signed_jwt = end <= jwt_end and _SIGNATURE.fullmatch(text, text.rfind(".", 0, jwt_end), jwt_end)
        first_segment, _, _ = text[start:end].partition("/")
        if not is_in_signed_jwt and not nkey.is_public(first_segment):
            yield start, end


_SIGNATURE: Final = lazy_pattern(r"\.[A-Za-z0-9_-]{86}")


def _by_form_and_name(text: str, public_jwts: list[tuple[int, int]]) -> Iterator[SecretSpan]:
    """Yield hashes, tokens, random texts, passwords in logins and options, values after names, and secrets in base64.

    ``public_jwts`` are the spans of the JWTs of operators and accounts, which look random but are not secret.
    """
    # the distinct long sequences of letters and digits, found once for three of the searches
    long_runs = runs(text.encode("utf-8", "replace"))
    for places, kind in (
        (secret_formats.hashes(text), SecretKind.PASSWORD_HASH),
        (_service_tokens(text, long_runs, public_jwts), SecretKind.TOKEN),
        (secret_formats.random_runs(text, filter(_may_be_random, long_runs), public_jwts), SecretKind.TOKEN),
        (secret_formats.logins(text), SecretKind.PASSWORD),
        (secret_formats.options(text), SecretKind.PASSWORD),
        (assigned_secrets(text), SecretKind.PASSWORD),
    ):
        for start, end in places:
            if not is_public(text[start:end]):
                yield SecretSpan(start, end, kind)
    # base64 whose decoded text contains a secret
    yield from secrets_in_base64(text, long_runs)


def _in_escaped_text(text: str, search: Callable[[str], Iterator[SecretSpan]] = _candidates) -> Iterator[SecretSpan]:
    """Yield the secrets that ``search`` finds once the escapes of JSON, URLs and HTML are replaced.

    The spans are those in the original text.
    """
    if not any(prefix in text and pattern.search(text) for prefix, pattern in _ESCAPES.items()):
        return
    unescaped = _UnescapedLines(text)
    for span in search(unescaped.text):
        start = unescaped.original_offset(span.start)
        end = unescaped.original_offset(span.end)
        secret = unescaped.text[span.start : span.end]
        # attach the unescaped secret only if it differs from the original text, and is exact: `_UNPRINTABLE` is a
        # replacement character
        is_plain_useful = _UNPRINTABLE not in secret and secret != text[start:end]
        yield SecretSpan(start, end, span.kind, secret if is_plain_useful else None)


_UNPRINTABLE: Final = "\ufffd"


class _UnescapedLines:
    """Those lines of a text that have escapes, with the escapes replaced. The other lines need no second search."""

    def __init__(self, original: str) -> None:
        """Build ``text`` from only those lines of ``original`` that have escapes, with each escape replaced.

        To translate positions back, ``_offsets`` and ``_original_offsets`` record pairs of corresponding offsets in the
        two texts: one after each escape, and one after each jump over omitted lines.
        """
        parts: list[str] = []
        size = 0  # the total length of the parts
        copied_until = 0  # an offset in the original
        self._offsets = [0]
        self._original_offsets = [0]
        for escape in _ESCAPE.finditer(original):
            line_start = original.rfind("\n", copied_until, escape.start()) + 1
            # 0 means that no line break lies between the previous escape and this one
            if line_start > 0:
                # finish the line of the previous escape, if any, and jump to the line of this one
                if parts:
                    rest_of_line = original[copied_until : original.index("\n", copied_until) + 1]
                    parts.append(rest_of_line)
                    size += len(rest_of_line)
                copied_until = line_start
                self._offsets.append(size)
                self._original_offsets.append(copied_until)
            part = original[copied_until : escape.start()] + _escaped_character(escape)
            parts.append(part)
            size += len(part)
            copied_until = escape.end()
            self._offsets.append(size)
            self._original_offsets.append(copied_until)
        rest_of_line, _, _ = original[copied_until:].partition("\n")
        self.text = "".join((*parts, rest_of_line))

    def original_offset(self, offset: int) -> int:
        """Return the offset in the original text for one in ``text``."""
        index = bisect_right(self._offsets, offset) - 1
        return self._original_offsets[index] + offset - self._offsets[index]


def _escaped_character(escape: re.Match[str]) -> str:
    """Return the character of an escape. A placeholder stands for white space, so that it does not end a secret."""
    if escape["entity"]:
        return _ENTITIES[escape["entity"]]
    character = chr(int(escape["code"] or escape["byte"], 16))
    return character if character.isprintable() and not character.isspace() else _UNPRINTABLE


def secrets_in_base64(text: str, long_runs: Iterable[bytes]) -> Iterator[SecretSpan]:
    """Yield each whole run of base64 whose decoded text contains a secret. ``long_runs`` is the result of ``runs``."""
    # each distinct run is decoded once: a report repeats an account's key for each of its streams
    kind_by_run: dict[str, SecretKind] = {}
    for run in _runs_that_start_as_text(tuple(long_runs)):
        decoded_text = decoded(run)
        secrets = find(decoded_text) if decoded_text is not None else ()
        if secrets:
            kind_by_run[run] = secrets[0].kind
    if kind_by_run:
        for match in _BASE64.finditer(text):
            if match[1] in kind_by_run:
                yield SecretSpan(*match.span(), kind_by_run[match[1]])


def _runs_that_start_as_text(long_runs: tuple[bytes, ...]) -> Iterator[str]:
    """Yield the runs whose start is base64 for ASCII. One call decodes all starts, and rules out keys and digests."""
    decoded_starts = _decode_base64("".join([run[:SHORTEST].decode() for run in long_runs]))
    for number, run in enumerate(long_runs):
        if decoded_starts[number * _DECODED_START_BYTES : (number + 1) * _DECODED_START_BYTES].isascii():
            yield run.decode()


def _may_be_random(run: bytes) -> bool:
    # public keys and digests have only one letter case, and need no decoding
    return not run.isupper() and not run.islower() and decoded(run.decode()) is None


def decoded(run: str) -> str | None:
    """Decode a run of base64; ``None`` if the result is not text, as for keys, digests and paths."""
    text = _decode_base64(run.rstrip("=")).decode("ascii", "replace")
    return text if _READABLE.fullmatch(text) else None


def _decode_base64(run: str) -> bytes:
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
    """Yield the password in each URL. A user without a password is a token, except with schemes such as ssh."""
    for match in _USERINFO.finditer(text):
        is_masked = FINGERPRINT.fullmatch(text, match.start("user"), match.end() - 1)
        if is_masked:
            continue
        if match["password"] is not None:
            yield SecretSpan(*match.span("password"), SecretKind.PASSWORD)
        elif not _LOGIN_SCHEME.search(text, max(0, match.start() - 8), match.start()):
            yield SecretSpan(*match.span("user"), SecretKind.TOKEN)


def is_public(value: str) -> bool:
    """Tell whether a value is a public key, or the JWT of an operator or account. These are not secret."""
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
    hints = [
        _classify_short_name(name) if len(name) <= _MAX_CACHED_NAME_CHARACTERS else _classify_name(name)
        for name in names
    ]
    return any(hint.is_secret for hint in hints) and not hints[-1].is_description


class _NameHint(NamedTuple):
    is_secret: bool
    is_description: bool


def _classify_name(name: str) -> _NameHint:
    """Return whether a name suggests a secret, and whether it suggests a mere description of one."""
    if nkey.is_public(name):  # a public key can contain such a name by chance
        return _NameHint(is_secret=False, is_description=False)
    plain = re.sub(r"[^a-z0-9]+", "", re.sub(r"[-_.]pass$|^pass$", "password", name.lower()))
    return _NameHint(_SECRET_NAME.search(plain) is not None, _DESCRIPTION.search(plain) is not None)


_MAX_CACHED_NAME_CHARACTERS: Final = 64
_classify_short_name = lru_cache(maxsize=4096)(_classify_name)


def is_secret(names: tuple[str, ...], value: str) -> bool:
    """Tell whether a whole value is a secret by its name or form, so that documents must be searched for it.

    False does not mean that the value may be shown: see `harmless`. Use `find` for a value that only contains a secret,
    such as a URL with a password.

    ``names`` is the key path of the value, such as ``("oidc", "client_secret")``.
    """
    if not value or is_public(value):
        return False
    if sounds_secret(names):
        return not _is_path(value)
    # a mix of lower case, upper case, digits and punctuation is a typical password
    if _PASSWORD.fullmatch(value):
        return True
    # a key has only the characters of base64
    may_be_key = _OPAQUE.fullmatch(value) and not _UUID.fullmatch(value) and not _is_path(value)
    if not may_be_key:
        return False
    return _is_long_and_random(value) or _is_key_by_name(names, value)


def _is_key_by_name(names: tuple[str, ...], value: str) -> bool:
    """Tell whether a value has a name such as `key`, and is long and random enough to be a key with such a name."""
    has_key_name = bool(names) and _KEY_NAME.search(names[-1].lower()) is not None
    return (
        has_key_name and len(value) >= _KEY_LENGTH and _entropy(value) >= _KEY_ENTROPY and any(map(str.isdigit, value))
    )


def _is_long_and_random(value: str) -> bool:
    min_entropy = _HEX_ENTROPY if _HEX.fullmatch(value) else _TEXT_ENTROPY
    return len(value) >= _OPAQUE_LENGTH and _entropy(value) >= min_entropy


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
    if _is_long_and_random(value):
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
