"""The search of a document for known secrets, in every spelling that an output could give them."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets.find import SecretKind, is_run, runs


class Leak(Struct, frozen=True, order=True):
    """The place of a secret in a document: ``offset`` in bytes from 0, ``line`` from 1. It never has the secret.

    ``form`` is how the secret is spelled there: plain, piece, base64, hex, url, json, html or python.
    """

    offset: int
    line: int
    fingerprint: str
    kind: SecretKind
    form: str

    def __str__(self) -> str:
        """Describe the leak for a message."""
        return f"line {self.line}: a {self.kind}, {self.form}"


class Needle(Struct, frozen=True):
    """One spelling of one secret, to search for.

    ``pattern`` is the spelling. ``anchor`` is a short part of it that is searched first, and ``shift`` the offset of
    that part. With ``ordinary``, the secret could be an ordinary word. With ``is_run``, the pattern is one run of
    letters and digits.
    """

    pattern: bytes
    anchor: bytes
    shift: int
    fingerprint: str
    kind: SecretKind
    form: str
    ordinary: bool
    is_run: bool

    def __repr__(self) -> str:
        """Name it by its fingerprint: the pattern is the secret."""
        return f"Needle({self.fingerprint}, {self.kind}, {self.form})"


# CPython's search skips ahead by the length of what it looks for, and less often for long ones.
_ANCHOR_BYTES: Final = 16
_PIECE_CHARACTERS: Final = 24
_MIN_LONG_CHARACTERS: Final = 40
_MAX_WHOLE_ENCODING_CHARACTERS: Final = 64
_MIN_ALWAYS_DISTINCTIVE_CHARACTERS: Final = 8
_MIN_DISTINCTIVE_CHARACTERS: Final = 5
_MIN_CHARACTER_CLASSES: Final = 3

_WORD_PART: Final = r"(?:[a-z]+|[A-Z]{2,}|[A-Z][a-z]*(?:[A-Z][a-z]{2,})*)"
# Words, and numbers, also those of a time or an address.
_WORD: Final = lazy_pattern(rf"{_WORD_PART}(?:[-_. /]{_WORD_PART})*[-_.]?\d{{0,4}}!?|-?\d+(?:[.:/-]\d+)*")
_MAX_WORD_CHARACTERS: Final = 24
# A host with its domain, also in a URL or behind a mailbox, and addresses of IPv6.
_ADDRESS: Final = lazy_pattern(
    r"(?:[a-z]+://)?(?:[a-z.]+@)?(?:[a-z0-9][a-z0-9-]*\.)+"
    r"(?:[a-z]{2,3}|cloud|corp|example|home|info|internal|invalid|local|localdomain|test)(?::\d{1,5})?(?:/[a-z-]*)*"
    r"|\[?[0-9a-f]{0,4}(?::[0-9a-f]{0,4}){2,7}\]?(?::\d{1,5})?"
)
_MAX_ADDRESS_CHARACTERS: Final = 64
_ENCODED_RUN: Final = lazy_pattern(r"[A-Za-z0-9+/=_-]{32,}")

_ANY_ASSIGNMENT: Final = lazy_pattern(
    rb"(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|salt|seed|key|credentials?|creds|bearer|basic)"
    rb"""(?:["'\\\]]*\s*[:=]\s*["'\\]*|\s+["'\\]*)$"""
)
# Words of sentences such as `token expired`, and names of settings such as `"key": "seed_nodes"`.
_WORD_OF_MESSAGES: Final = lazy_pattern(
    rb"(?i:accepted|and|are|changed|empty|enabled|disabled|expired|expires|expiry|failed|failure|file|for|found|from|has"
    rb"|in|incorrect|invalid|is|length|mismatch|missing|must|not|of|on|or|refused|rejected|required|revoked|unknown"
    rb"|unset|updated|valid|was|with|wrong)|[a-z]{2,}(?:_[a-z]{2,})+"
)
_CERTAIN_ASSIGNMENT: Final = lazy_pattern(
    rb"(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|salt|seed|key|credentials?|creds)"
    rb"""(?:["'\\\]]*\s*=\s*["'\\]*)$"""
    rb"""|(?i:pass(?:word|wd|phrase|code)?|pwd|secret)["'\\\]]*\s*:\s*["'\\]+$"""
    rb"""|--?[a-z-]{0,24}(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|creds)\s+["'\\]*$"""
)
_URL_BEFORE_PASSWORD: Final = lazy_pattern(rb"""://(?:[^\s:/@"']*:)?$""")
_CONTEXT_BYTES: Final = 96
_PARTIAL_FORMS: Final = frozenset({"piece", "hex", "base64"})
"""Spellings that omit the ends of a secret, so that the characters around a match are more of it."""
_ENCODING_ALPHABET: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/_-="
_MAX_AROUND_BYTES: Final = 8192
_WORD_CHARACTER: Final = lazy_pattern(rb"\w")
_JSON_CONSTANTS: Final = frozenset({b"true", b"false", b"null"})
_FINGERPRINT: Final = lazy_pattern(secret_values.FINGERPRINT.pattern.encode())


def is_ordinary(secret: str) -> bool:
    """Tell whether a secret could be an ordinary word or address: ``admin``, ``Symphony1``, ``a1b2c3``, ``127.0.0.1``.

    Such a secret is searched only as a whole word, and only where a password would stand: after a name such as
    ``password``, or in a URL before ``@``. Elsewhere a reader cannot see that the word is a password. And with the
    password ``symphony``, a search everywhere would refuse every document.
    """
    # in `password: admin, then` the comma belongs to the sentence
    secret = secret.rstrip(":.,;") or secret
    # words with a short number at the end, or a number alone
    if len(secret) < _MAX_WORD_CHARACTERS and _WORD.fullmatch(secret):
        return True
    if len(secret) < _MAX_ADDRESS_CHARACTERS and _ADDRESS.fullmatch(secret):
        return True
    # any other text of 8 or more characters is distinctive
    if len(secret) >= _MIN_ALWAYS_DISTINCTIVE_CHARACTERS:
        return False
    # a shorter one is distinctive only if it has at least 5 characters and mixes several classes of them
    return len(secret) < _MIN_DISTINCTIVE_CHARACTERS or _count_character_classes(secret) < _MIN_CHARACTER_CLASSES


def _count_character_classes(text: str) -> int:
    """Return how many of these a text contains: lower case letters, capitals, digits, and other characters."""
    has_lower_case = any(map(str.islower, text))
    has_capital = any(map(str.isupper, text))
    has_digit = any(map(str.isdigit, text))
    has_other = not all(map(str.isalnum, text))
    return sum((has_lower_case, has_capital, has_digit, has_other))


def needles(secret: str, fingerprint: str, *, ordinary: bool | None = None) -> Iterator[Needle]:
    """Yield a search pattern for each distinct spelling of a secret, such as base64 or URL encoding; plain first.

    A secret that could be an ordinary word gets only its plain spelling. ``ordinary`` overrides that judgement.

    ``fingerprint`` is the text that replaces a match.
    """
    if ordinary is None:
        ordinary = is_ordinary(secret)
    kind = _kind_of(secret)
    spellings = [("plain", secret)] if ordinary else _spellings(secret)
    seen_patterns: set[bytes] = set()
    for form, spelling in spellings:
        pattern = spelling.encode("utf-8", "surrogatepass")
        if pattern in seen_patterns:
            continue
        seen_patterns.add(pattern)
        # the search is faster for a short part from the middle than for the whole pattern
        anchor_offset = max(0, (len(pattern) - _ANCHOR_BYTES) // 2)
        anchor = pattern[anchor_offset : anchor_offset + _ANCHOR_BYTES]
        # a pattern that is one long run of characters, such as base64, is searched only in a document's long runs
        yield Needle(pattern, anchor, anchor_offset, fingerprint, kind, form, ordinary, is_run(pattern))


def _kind_of(secret: str) -> SecretKind:
    """Return the kind that the whole text of a secret has by its format; without a known format, it is a password."""
    for span in secret_values.find(secret):
        if span.end - span.start == len(secret):
            return span.kind
    return SecretKind.PASSWORD


def search(document: bytes, wanted: Iterable[Needle]) -> tuple[Leak, ...]:
    """Return the first match of each spelling of a secret, in the order of the document."""
    leaks: dict[tuple[str, int], Leak] = {}
    for needle in _possible_needles(document, wanted):
        offset = next(_match_offsets(document, needle), None)
        # One place is one leak, however many spellings coincide there.
        if offset is not None and (needle.fingerprint, offset) not in leaks:
            line = document.count(b"\n", 0, offset) + 1
            leaks[needle.fingerprint, offset] = Leak(offset, line, needle.fingerprint, needle.kind, needle.form)
    return tuple(sorted(leaks.values()))


def mask(document: bytes, wanted: Iterable[Needle]) -> bytes:
    """Replace every match of a secret by its fingerprint. Overlapping matches become one mask.

    If only a part of a secret matches, the whole encoded run around that part is replaced.

    ``wanted`` are the search patterns (needles), one for each spelling of a secret. An encoded run is a stretch of
    characters such as base64.
    """
    spans = []
    for needle in _possible_needles(document, wanted):
        for offset in _match_offsets(document, needle):
            start, end = _span_to_mask(document, offset, needle)
            spans.append((start, end, needle.fingerprint))
    parts: list[bytes] = []
    masked_until = 0
    for start, end, fingerprint in sorted(spans):
        if start >= masked_until:
            parts += (document[masked_until:start], fingerprint.encode())
        masked_until = max(masked_until, end)
    parts.append(document[masked_until:])
    return b"".join(parts)


def _possible_needles(document: bytes, wanted: Iterable[Needle]) -> Iterator[Needle]:
    """Drop the needles that a cheap search excludes.

    Most spellings are one run of letters and digits, and all such runs of a document together are short.
    """
    all_runs = b"\n".join(runs(document))
    return (needle for needle in wanted if not needle.is_run or needle.pattern in all_runs)


def _match_offsets(document: bytes, needle: Needle) -> Iterator[int]:
    """Yield each offset at which a needle matches. An ordinary word counts only where a password would stand."""
    anchor_offset = document.find(needle.anchor)
    while anchor_offset >= 0:
        start = anchor_offset - needle.shift
        end = start + len(needle.pattern)
        is_match = start >= 0 and document.startswith(needle.pattern, start)
        if is_match and (not needle.ordinary or _stands_as_password(document, start, end)):
            yield start
        anchor_offset = document.find(needle.anchor, anchor_offset + 1)


def _span_to_mask(document: bytes, start: int, needle: Needle) -> tuple[int, int]:
    """Return the start and the end of a match. A part of a secret is extended over the encoded text around it."""
    end = start + len(needle.pattern)
    if needle.form not in _PARTIAL_FORMS:
        return start, end
    before = document[max(0, start - _MAX_AROUND_BYTES) : start]
    after = document[end : end + _MAX_AROUND_BYTES]
    encoded_bytes_before = len(before) - len(before.rstrip(_ENCODING_ALPHABET))
    encoded_bytes_after = len(after) - len(after.lstrip(_ENCODING_ALPHABET))
    return start - encoded_bytes_before, end + encoded_bytes_after


def _stands_as_password(document: bytes, start: int, end: int) -> bool:
    """Tell whether a word stands where a password would: after a name such as ``password``, or in a URL.

    The word is ``document[start:end]``.
    """
    is_part_of_word = _WORD_CHARACTER.match(document, end) or (start and _WORD_CHARACTER.match(document, start - 1))
    if is_part_of_word:
        return False
    if _FINGERPRINT.match(document, start):
        return False  # the password is `secret`, and this is the beginning of a mask
    before = document[max(0, start - _CONTEXT_BYTES) : start]
    is_quoted = before.endswith((b'"', b"'"))
    if document[start:end] in _JSON_CONSTANTS and not is_quoted:
        return False  # `"secret":true` is a flag
    if document[end : end + 1] == b"@" and _URL_BEFORE_PASSWORD.search(before):
        return True
    # in `token expired`, the second word is not a value, so such words need an unmistakable assignment
    is_common_in_messages = _WORD_OF_MESSAGES.fullmatch(document, start, end)
    assignment = _CERTAIN_ASSIGNMENT if is_common_in_messages else _ANY_ASSIGNMENT
    return assignment.search(before) is not None


def _spellings(secret: str) -> Iterator[tuple[str, str]]:
    """Yield each way in which an output could spell a secret, as the name of the form and the text. Texts repeat."""
    yield "plain", secret
    yield from (("piece", piece) for piece in _pieces(secret))
    yield from (("json", text) for text in _json_spellings(secret))
    yield "python", repr(secret)[1:-1]
    yield from (("html", text) for text in _html_spellings(secret))
    raw = secret.encode("utf-8", "surrogatepass")
    for url_encoded in (quote(raw, safe=""), quote(raw, safe="/"), quote_plus(raw)):
        yield "url", url_encoded
        yield "url", re.sub("%..", lambda escape: escape[0].lower(), url_encoded)
    yield "hex", _middle_if_long(raw.hex())
    yield "hex", _middle_if_long(raw.hex().upper())
    for encoded in _base64_spellings(raw):
        yield "base64", encoded
        yield "base64", encoded.translate(_URL_ALPHABET)


def _json_spellings(secret: str) -> Iterator[str]:
    """Yield a secret as the content of a JSON string: escaped once, with HTML characters escaped too, and twice."""
    for ascii_only in (True, False):
        escaped = json.dumps(secret, ensure_ascii=ascii_only)[1:-1]
        yield escaped
        yield escaped.replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")
        yield json.dumps(escaped, ensure_ascii=ascii_only)[1:-1]


def _html_spellings(secret: str) -> Iterator[str]:
    """Yield a secret as text in HTML or XML, with each usual way to escape quotation marks."""
    markup = secret.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    yield markup
    for double, single in (("&quot;", "&#x27;"), ("&quot;", "&apos;"), ("&#34;", "&#39;"), ("&quot;", "'")):
        yield markup.replace('"', double).replace("'", single)


_URL_ALPHABET: Final = str.maketrans("+/", "-_")


def _base64_spellings(raw: bytes) -> Iterator[str]:
    """Yield the base64 characters of a secret for each of the three offsets that it can have in a longer text.

    A character encodes 6 bits. Those at the ends also depend on the bytes around the secret, so they are omitted.
    """
    for bytes_before in range(3):
        encoded = base64.b64encode(bytes(bytes_before) + raw).decode()
        first_whole_character = (bytes_before * 8 + 5) // 6
        end_of_whole_characters = (bytes_before + len(raw)) * 8 // 6
        yield _middle_if_long(encoded[first_whole_character:end_of_whole_characters])


def _middle_if_long(encoded: str) -> str:
    """Return the middle of a long encoding: it is enough for a search, and survives a line break elsewhere."""
    if len(encoded) <= _MAX_WHOLE_ENCODING_CHARACTERS:
        return encoded
    start = (len(encoded) - _MIN_LONG_CHARACTERS) // 2
    return encoded[start : start + _MIN_LONG_CHARACTERS]


def _pieces(secret: str) -> Iterator[str]:
    """Yield the parts of a long secret that reveal it: the parts of a JWT, the lines of a key, or else both ends."""
    if secret.startswith("eyJ"):
        # The first part, the header, is the same in all tokens.
        yield from (part for part in secret.split(".")[1:] if _ENCODED_RUN.fullmatch(part))
    elif "\n" in secret:
        yield from (line for line in map(str.strip, secret.split("\n")) if _ENCODED_RUN.fullmatch(line))
    elif len(secret) >= _MIN_LONG_CHARACTERS and " " not in secret:
        yield secret[:_PIECE_CHARACTERS]
        yield secret[-_PIECE_CHARACTERS:]
