"""Allowlist of values that may be shown: known settings whose value has the expected form.

Everything else is masked, numbers and booleans included. A table of known settings gives each the `Shape` of its
values: `nats.config.known_values` for nats.config, `symphony_values` for symphony.config.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cache
from typing import Final, TypeAlias

from msgspec import Struct

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values

Fingerprint: TypeAlias = Callable[[str], str]


class Unlisted(str):
    """A value that is masked only because it is not on the allowlist.

    A fingerprint takes its place, but no document is searched for it: it may be `true`, or the name of a host.
    """

    __slots__ = ()


class Shape(Enum):
    """What the values of a setting look like, as a pattern."""

    FLAG = r"(?i:true|false|yes|no|on|off|auto|enabled?|disabled?)"
    PORT = r"-1|\d{1,5}"
    NUMBER = r"[-+]?\d{1,19}(?:\.\d{1,9})?(?:e[-+]\d\d)?%?"
    SIZE = r"(?i:[-+]?\d{1,19}(?:\.\d{1,3})? ?(?:[KMGTPE]i?)?B?)"
    DURATION = (
        r"(?i:[-+]?\d{1,12}(?:\.\d{1,9})? ?(?:milliseconds?|seconds?|minutes?|hours?|days?|weeks?|years?|w)?"
        r"|[-+]?(?:\d{1,12}(?:\.\d{1,9})?(?:ns|us|µs|μs|ms|s|m|h|d))+|always|never|none|auto_fallback|auto|true|false)"
    )
    TIME = r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,9})?)?(?: ?(?:Z|UTC|[-+]\d\d:?\d\d))?)?|\d{10}|\d{13}"
    WORD = r"[A-Za-z]{1,24}(?:[-_ /][A-Za-z]{1,24}){0,4}"
    VERSION = r"(?i:v?\d{1,6}(?:\.\d{1,8}){0,3}(?:[-+][0-9a-z.-]{1,64})?|tls ?v?1[._][0-3]|latest|stable)"
    DIGEST = r"(?i:(?:sha-?(?:1|256|512)[:-])?[0-9a-f]{7,128})"
    CIPHER = r"(?:TLS|SSL|ECDHE|DHE|RSA|AES|X|Curve|CurveP|P|SecP|MLKEM)[A-Z0-9_-]{2,60}|(?i:aes|chacha(?:poly)?)"
    PUBLIC = r"(?!)"
    """Only inherently public values: a public nkey, or the JWT of an operator or account."""
    ADDRESS = r"[^\s\"'\\<>]{0,2048}|(?i:url)\(\s*\"?[^\s\"'\\<>]{0,2048}\"?\s*\)"
    """A host, `host:port`, a network or a URL; what a URL has besides scheme, host, port and path is masked."""
    PLACE = (
        r"[A-Za-z][A-Za-z0-9+.-]*://[^\s\"'\\<>]{1,2048}"
        r"|(?:[A-Z]:|~|\.\.?)?(?:[/\\][A-Z]?[a-z0-9._@-]{1,255}){1,40}[/\\]?"
    )
    """An address with a scheme, or a path of words: base64 has slashes as well."""
    IMAGE = r"[a-z0-9][a-z0-9._/:-]{0,255}(?:@sha256:[0-9a-f]{64})?"
    IDENTIFIER = r"[\w.:@/-]{1,128}"
    """An ID that is public although it may be random, such as that of an OIDC client."""
    PATH = r"[^\0-\x1f\x7f]{0,1024}"
    NAME = r"[^\0-\x1f\x7f]{0,512}"
    """Free text: names, subjects, a line of prose."""


class SettingGroup(Struct, frozen=True):
    """A group of settings, with the rules for the `known` ones by lower-case name.

    `each` is the rule for user-chosen keys, such as account names. `plain` is the shape of a single value that is
    written instead of the group.
    """

    known: Mapping[str, Shape | SettingGroup]
    each: Shape | SettingGroup | None = None
    plain: Shape | None = None

    def inside(self, key: str) -> Rule:
        """Return the rule for the setting with this key."""
        return self.known.get(key.lower(), self.each)


Rule: TypeAlias = "Shape | SettingGroup | None"
"""The allowlist rule for a setting or a group; `None` if it is not listed."""


def every(shape: Shape | SettingGroup, names: str) -> dict[str, Shape | SettingGroup]:
    """Give one shape to the keys in ``names``, which spaces separate."""
    return dict.fromkeys(names.split(), shape)


@cache
def _pattern(shape: Shape) -> re.Pattern[str]:
    # compiled on demand: compiling all shapes takes longer than the rest of the import
    return re.compile(shape.value)


_RESTRICTIVE_SHAPES: Final = frozenset(
    {
        Shape.FLAG, Shape.PORT, Shape.NUMBER, Shape.SIZE, Shape.DURATION, Shape.TIME, Shape.WORD, Shape.VERSION,
        Shape.DIGEST, Shape.CIPHER, Shape.IMAGE,
    }
)  # fmt: skip
"""Shapes that are too restrictive to hold a real secret."""
_TOO_SHORT_FOR_SECRET: Final = lazy_pattern(r"[A-Za-z0-9 ._:/-]{0,15}")
"""Text that is too short for a seed, token or key, and lacks the `@` or `=` that marks a password."""
_URL: Final = lazy_pattern(r"(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*://)?(?:(?P<login>.*)@)?(?P<place>[^?#]*)(?P<query>.*)")
_WRAPPED: Final = lazy_pattern(r"(?i:(url\(\s*\"?))(.*?)(\"?\s*\))")


def shown(rule: Rule, text: str, fingerprint: Fingerprint, *, names: tuple[str, ...] = ()) -> tuple[str, bool]:
    """Return the text to display for a value, and whether any of it is masked.

    The whole value is masked unless it has the shape, such as a port or a path, that its allowlist ``rule`` expects.
    Even then, the secrets in an address or in free text are masked. ``names`` is the value's key path.

    ``fingerprint`` returns the mask for a secret. If the path or the value suggests a secret, it also registers the
    value, so that documents are searched for it.
    """
    if not text or secret_values.is_public(text):
        return text, False
    # a rule for a block of settings can allow one shape for a single value in place of the block
    shape = rule.plain if isinstance(rule, SettingGroup) else rule
    if shape is None or not _pattern(shape).fullmatch(text):
        return masked(text, fingerprint, names), True
    return _shown_in_shape(shape, text, fingerprint)


def _shown_in_shape(shape: Shape, text: str, fingerprint: Fingerprint) -> tuple[str, bool]:
    """Return the text to display for a value that has the expected ``shape``, and whether any of it is masked.

    Such a value can still contain a secret, for example the password in an address, or a token in a path.
    """
    # shapes such as a number or a flag cannot hold a real secret
    if shape in _RESTRICTIVE_SHAPES or _TOO_SHORT_FOR_SECRET.fullmatch(text):
        return text, False
    if shape in {Shape.ADDRESS, Shape.PLACE}:
        address = _masked_address(text, fingerprint)
        return address, address != text
    parts = re.split(r"[/\\]", text) if shape is Shape.PATH else [text]
    # an identifier looks random by nature; in any other shape, a random part is taken for a secret
    may_be_random = shape is Shape.IDENTIFIER
    if not may_be_random and any(map(secret_values.is_random, parts)):
        return fingerprint(text), True
    masked_text = secret_values.mask(text, fingerprint)
    return masked_text, masked_text != text


_FAMILIES: Final = ("unix@", "abns@", "fd@", "sockpair@", "rhttp@")
"""What addresses of HAProxy begin with."""


def shown_words(text: str, fingerprint: Fingerprint) -> str:
    """Return the arguments of a directive with logins and random words masked. An `Unlisted` text is masked whole."""
    if isinstance(text, Unlisted):
        return masked(str(text), fingerprint)
    words = []
    for word in text.split(" "):
        has_login = "@" in word[1:] and not word.startswith(_FAMILIES)
        words.append(_masked_address(word, fingerprint) if has_login else _mask_random_segments(word, fingerprint))
    return secret_values.mask(" ".join(words), fingerprint)


def _mask_random_segments(path: str, fingerprint: Fingerprint) -> str:
    return "/".join(
        fingerprint(segment) if secret_values.is_random(segment) else segment for segment in path.split("/")
    )


def fitting(shapes: Iterable[Shape], text: str) -> Shape | None:
    """Return the first shape that a value has."""
    return next((shape for shape in shapes if _pattern(shape).fullmatch(text)), None)


def masked(text: str, fingerprint: Fingerprint, names: tuple[str, ...] = ()) -> str:
    """Return the fingerprint of a whole value; documents are searched for it where it is, or holds, a secret."""
    spans = secret_values.find(text)
    for span in spans:
        fingerprint(text[span.start : span.end])
    # ignore masked keys: the text of a fingerprint would itself suggest a secret
    plain_names = tuple(name for name in names if not secret_values.FINGERPRINT.fullmatch(name))
    return fingerprint(text if spans or secret_values.is_secret(plain_names, text) else Unlisted(text))


def _masked_address(text: str, fingerprint: Fingerprint) -> str:
    """Return an address with the login, the query and random parts of the path masked."""
    wrapped = _WRAPPED.fullmatch(text)
    if wrapped is not None:  # the form URL("...") of a resolver
        opening, url, closing = wrapped.groups()
        return f"{opening}{_masked_address(url, fingerprint)}{closing}"
    match = _URL.fullmatch(text)
    if match is None:
        return fingerprint(text)
    parts = [match["scheme"] or ""]
    login = match["login"]
    if login is not None:
        # this call registers the password, so that documents are searched for it; a user without one is a token
        _, _, password = login.partition(":")
        fingerprint(password or login)
        # the mask stands for the whole login; `Unlisted` keeps that text from being registered too
        parts.append(f"{fingerprint(Unlisted(login))}@")
    parts.append(_mask_random_segments(match["place"], fingerprint))
    separator = match["query"][:1]  # ? or #
    query = match["query"][1:]
    if query:
        parts.append(f"{separator}{fingerprint(query)}")
    return "".join(parts)


_WORDS: Final = lazy_pattern(r"[^\W\d_]{1,32}(?:[._-][^\W\d_]{1,32})*")
_TERMS: Final = lazy_pattern(
    r"(?i:(?:ipv?|oauth|http|tls|sha|s|md|utf|x|k|h|ec|base|p|v|aes|rsa|socks|level|l)?\d{1,4}"
    r"|(?:node|server|host|peer|route|replica|region|zone|dc|instance|cluster|backend|site|rack)\d{1,3})"
)
"""Known terms with digits. In any other word, digits suggest a password."""
_SEPARATORS: Final = lazy_pattern(r"[._-]")
_MAX_KEY_CHARACTERS: Final = 64


def is_key_name(key: str) -> bool:
    """Tell whether a key reads as the name of a setting, made of words: people write passwords as keys as well."""
    if len(key) > _MAX_KEY_CHARACTERS:
        return False
    if _WORDS.fullmatch(key):
        return True
    first, *others = _SEPARATORS.split(key)
    words = [first, *(word for word in others if not _TERMS.fullmatch(word))]
    return not first.isdigit() and all(_WORDS.fullmatch(word) or _TERMS.fullmatch(word) for word in words)


def shown_key(key: str, fingerprint: Fingerprint) -> str:
    """Return an unlisted key for display. Mask it unless it is public or looks like a setting's name."""
    return key if is_key_name(key) or secret_values.is_public(key) else masked(key, fingerprint)


_VARIABLE: Final = lazy_pattern(r"[A-Z]{1,24}(?:_[A-Z]{1,24}|_\d{1,3})*")


def is_variable_name(name: str) -> bool:
    """Tell whether it reads as the name of an environment variable: a password can begin with a dollar sign."""
    return len(name) <= _MAX_KEY_CHARACTERS and _VARIABLE.fullmatch(name) is not None
