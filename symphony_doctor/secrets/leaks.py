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
    """A secret that stands in a document: `offset` in bytes from 0, `line` from 1; never the secret itself.

    `form` is how it is spelt: "plain", "piece", "base64", "hex", "url", "json", "html", "python".
    """

    offset: int
    line: int
    fingerprint: str
    kind: SecretKind
    form: str

    def __str__(self) -> str:
        """Say it in the words of messages."""
        return f"line {self.line}: a {self.kind}, {self.form}"


class Needle(Struct, frozen=True):
    """One spelling of one secret; `anchor` is the short part that is looked for first, `shift` its place."""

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
_ANCHOR: Final = 16
_PIECE: Final = 24
_LONG: Final = 40
_WINDOW: Final = 64
_SHORT: Final = 8
_SHORTEST: Final = 5
_CLASSES: Final = 3

_PART: Final = r"(?:[a-z]+|[A-Z]{2,}|[A-Z][a-z]*(?:[A-Z][a-z]{2,})*)"
# Words, and numbers, also those of a time or an address.
_WORD: Final = lazy_pattern(rf"{_PART}(?:[-_. /]{_PART})*[-_.]?\d{{0,4}}!?|-?\d+(?:[.:/-]\d+)*")
_WORD_LENGTH: Final = 24
# A host with its domain, also in a URL or behind a mailbox, and addresses of IPv6.
_PLACE: Final = lazy_pattern(
    r"(?:[a-z]+://)?(?:[a-z.]+@)?(?:[a-z0-9][a-z0-9-]*\.)+"
    r"(?:[a-z]{2,3}|cloud|corp|example|home|info|internal|invalid|local|localdomain|test)(?::\d{1,5})?(?:/[a-z-]*)*"
    r"|\[?[0-9a-f]{0,4}(?::[0-9a-f]{0,4}){2,7}\]?(?::\d{1,5})?"
)
_PLACE_LENGTH: Final = 64
_LINE: Final = lazy_pattern(r"[A-Za-z0-9+/=_-]{32,}")

_BEFORE: Final = lazy_pattern(
    rb"(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|salt|seed|key|credentials?|creds|bearer|basic)"
    rb"""(?:["'\\\]]*\s*[:=]\s*["'\\]*|\s+["'\\]*)$"""
)
# Words of sentences such as `token expired`, and names of settings such as `"key": "seed_nodes"`.
_STATE: Final = lazy_pattern(
    rb"(?i:accepted|and|are|changed|empty|enabled|disabled|expired|expires|expiry|failed|failure|file|for|found|from|has"
    rb"|in|incorrect|invalid|is|length|mismatch|missing|must|not|of|on|or|refused|rejected|required|revoked|unknown"
    rb"|unset|updated|valid|was|with|wrong)|[a-z]{2,}(?:_[a-z]{2,})+"
)
_BEFORE_A_STATE: Final = lazy_pattern(
    rb"(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|salt|seed|key|credentials?|creds)"
    rb"""(?:["'\\\]]*\s*=\s*["'\\]*)$"""
    rb"""|(?i:pass(?:word|wd|phrase|code)?|pwd|secret)["'\\\]]*\s*:\s*["'\\]+$"""
    rb"""|--?[a-z-]{0,24}(?i:pass(?:word|wd|phrase|code)?|pwd|secret|token|creds)\s+["'\\]*$"""
)
_IN_URL: Final = lazy_pattern(rb"""://(?:[^\s:/@"']*:)?$""")
_CONTEXT: Final = 96
_IN_PART: Final = frozenset({"piece", "hex", "base64"})
"""Forms that leave out the ends of a secret: what stands around them is more of it."""
_RUN: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/_-="
_MAX_AROUND: Final = 8192
_IN_WORD: Final = lazy_pattern(rb"\w")
_CONSTANTS: Final = frozenset({b"true", b"false", b"null"})
_MASKED: Final = lazy_pattern(secret_values.FINGERPRINT.pattern.encode())


def is_ordinary(secret: str) -> bool:
    """Whether a secret could as well be a word of the document: `admin`, `Symphony1`, `a1b2c3`, `127.0.0.1`.

    Such a one is looked for as a whole word, and only where a password would stand: after a name such as
    `password` and `:`, `=` or space, or in a URL before `@`. Elsewhere it tells the reader nothing, who
    cannot see that the word is a password; and a search everywhere would refuse every document for
    `symphony`.
    """
    # of `password: admin, then` the comma belongs to the sentence
    secret = secret.rstrip(":.,;") or secret
    if len(secret) < _WORD_LENGTH and _WORD.fullmatch(secret):
        return True
    if len(secret) < _PLACE_LENGTH and _PLACE.fullmatch(secret):
        return True
    if len(secret) >= _SHORT:
        return False
    tests = (str.islower, str.isupper, str.isdigit, lambda character: not character.isalnum())
    classes = sum(any(map(test, secret)) for test in tests)
    return len(secret) < _SHORTEST or classes < _CLASSES


def needles(secret: str, fingerprint: str, *, ordinary: bool | None = None) -> Iterator[Needle]:
    """Give every spelling of a secret that is worth a search, the plainest first.

    ``ordinary`` tells whether it counts as a word, where that is known from elsewhere.
    """
    ordinary = is_ordinary(secret) if ordinary is None else ordinary
    kind = next(
        (span.kind for span in secret_values.find(secret) if span.end - span.start == len(secret)),
        SecretKind.PASSWORD,
    )
    seen: set[bytes] = set()
    for form, pattern in [("plain", secret)] if ordinary else _spellings(secret):
        raw = pattern.encode("utf-8", "surrogatepass")
        if raw not in seen:
            seen.add(raw)
            shift = max(0, (len(raw) - _ANCHOR) // 2)
            anchor = raw[shift : shift + _ANCHOR]
            yield Needle(raw, anchor, shift, fingerprint, kind, form, ordinary, is_run(raw))


def search(document: bytes, wanted: Iterable[Needle]) -> tuple[Leak, ...]:
    """Find the first place of each needle, in the order of the document."""
    found: dict[tuple[str, int], Leak] = {}
    for needle in _possible(document, wanted):
        offset = next(_places(document, needle), None)
        # One place is one leak, however many spellings coincide there.
        if offset is not None and (needle.fingerprint, offset) not in found:
            line = document.count(b"\n", 0, offset) + 1
            found[needle.fingerprint, offset] = Leak(offset, line, needle.fingerprint, needle.kind, needle.form)
    return tuple(sorted(found.values()))


def mask(document: bytes, wanted: Iterable[Needle]) -> bytes:
    """Replace by its fingerprint whatever `search` finds, in every place; of a part of a secret what it stands in."""
    spans = sorted(
        (*_extent(document, at, needle), needle.fingerprint)
        for needle in _possible(document, wanted)
        for at in _places(document, needle)
    )
    parts: list[bytes] = []
    end = 0
    for start, stop, fingerprint in spans:
        if start >= end:
            parts += (document[end:start], fingerprint.encode())
        end = max(end, stop)
    return b"".join((*parts, document[end:]))


def _possible(document: bytes, wanted: Iterable[Needle]) -> Iterator[Needle]:
    # most spellings are one run of letters and digits, and all runs of a document together are short
    joined = b"\n".join(runs(document))
    return (needle for needle in wanted if not needle.is_run or needle.pattern in joined)


def _places(document: bytes, needle: Needle) -> Iterator[int]:
    at = document.find(needle.anchor)
    while at >= 0:
        start = at - needle.shift
        if (
            start >= 0
            and document.startswith(needle.pattern, start)
            and (not needle.ordinary or _where_a_password_stands(document, start, start + len(needle.pattern)))
        ):
            yield start
        at = document.find(needle.anchor, at + 1)


def _extent(document: bytes, start: int, needle: Needle) -> tuple[int, int]:
    end = start + len(needle.pattern)
    if needle.form not in _IN_PART:
        return start, end
    before = document[max(0, start - _MAX_AROUND) : start]
    after = document[end : end + _MAX_AROUND]
    return start - len(before) + len(before.rstrip(_RUN)), end + len(after) - len(after.lstrip(_RUN))


def _where_a_password_stands(document: bytes, start: int, end: int) -> bool:
    if _IN_WORD.match(document, end) or (start and _IN_WORD.match(document, start - 1)):
        return False
    # of a secret that is `secret`, the mask begins with it
    if _MASKED.match(document, start):
        return False
    before = document[max(0, start - _CONTEXT) : start]
    # `"secret":true` says that something is one
    if document[start:end] in _CONSTANTS and not before.endswith((b'"', b"'")):
        return False
    if document[end : end + 1] == b"@" and _IN_URL.search(before):
        return True
    usual = _BEFORE_A_STATE if _STATE.fullmatch(document, start, end) else _BEFORE
    return usual.search(before) is not None


def _spellings(secret: str) -> Iterator[tuple[str, str]]:
    yield "plain", secret
    yield from (("piece", piece) for piece in _pieces(secret))
    for ascii_only in (True, False):
        escaped = json.dumps(secret, ensure_ascii=ascii_only)[1:-1]
        yield "json", escaped
        yield "json", escaped.replace("<", "\\u003c").replace(">", "\\u003e").replace("&", "\\u0026")
        yield "json", json.dumps(escaped, ensure_ascii=ascii_only)[1:-1]
    yield "python", repr(secret)[1:-1]
    markup = secret.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    yield "html", markup
    for quotes in (("&quot;", "&#x27;"), ("&quot;", "&apos;"), ("&#34;", "&#39;"), ("&quot;", "'")):
        yield "html", markup.replace('"', quotes[0]).replace("'", quotes[1])
    raw = secret.encode("utf-8", "surrogatepass")
    for url in (quote(raw, safe=""), quote(raw, safe="/"), quote_plus(raw)):
        yield "url", url
        yield "url", re.sub("%..", lambda code: code[0].lower(), url)
    yield "hex", _window(raw.hex())
    yield "hex", _window(raw.hex().upper())
    for encoded in _base64(raw):
        yield "base64", encoded
        yield "base64", encoded.translate(_URL_ALPHABET)


_URL_ALPHABET: Final = str.maketrans("+/", "-_")


def _base64(raw: bytes) -> Iterator[str]:
    # What surrounds the secret decides the characters at its ends, so those are left out.
    for before in range(3):
        encoded = base64.b64encode(bytes(before) + raw).decode()
        whole = encoded[(before * 8 + 5) // 6 : (before + len(raw)) * 8 // 6]
        yield _window(whole)


def _window(encoded: str) -> str:
    # The middle of a long one is enough, and survives a line break elsewhere.
    middle = (len(encoded) - _LONG) // 2
    return encoded if len(encoded) <= _WINDOW else encoded[middle : middle + _LONG]


def _pieces(secret: str) -> Iterator[str]:
    """Give the parts of a long secret that give it away: lines of a key, parts of a token, either end."""
    if secret.startswith("eyJ"):
        # The first part, the header, is the same in all tokens.
        yield from (part for part in secret.split(".")[1:] if _LINE.fullmatch(part))
    elif "\n" in secret:
        yield from (line for line in map(str.strip, secret.split("\n")) if _LINE.fullmatch(line))
    elif len(secret) >= _LONG and " " not in secret:
        yield secret[:_PIECE]
        yield secret[-_PIECE:]
