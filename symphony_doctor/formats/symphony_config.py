"""Parser of symphony.config: every setting with its position, and the identities in the file.

The names of the identity keys are not public, so identities are recognised by their values. The result contains no
secret: public keys replace seeds, and fingerprints replace other secrets.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache, partial
from typing import Final

from msgspec import Struct

from symphony_doctor.formats import json_places, symphony_values
from symphony_doctor.formats.json_places import Index, Leaf, Scalar
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.formats.secrets.find import FINGERPRINT, jwts
from symphony_doctor.formats.secrets.harmless import Unlisted
from symphony_doctor.model.identity import Located, SeedReference

Fingerprint = Callable[[str], str]
"""Returns the text to display instead of a secret."""

Path = tuple[str, ...]

_START_OF_SEED: Final = lazy_pattern(r"S([OA])[A-Z2-7]{14}")
"""Too long for a word, or for a chance in base64."""


class ParsedSetting(Struct, frozen=True):
    """One leaf of the file; `path` has its keys, indexes of lists as text.

    `value` is None for null, for an empty object or list, and for a secret. `display` is its normalised JSON, so equal
    displays are equal values; fingerprints replace secrets in it. Keys that are secrets themselves are masked in
    `path`.
    """

    path: Path
    value: Scalar
    display: str
    position: FilePosition
    secret: bool = False


class ParsedSymphonyConfig(Struct, frozen=True):
    """The settings of the file, and the identities in them, each in its order. A user's JWT is secret, and left out."""

    settings: tuple[ParsedSetting, ...]
    operators: tuple[Located[Jwt], ...]
    accounts: tuple[Located[Jwt], ...]
    seeds: tuple[SeedReference, ...]
    damaged_seeds: tuple[str, ...] = ()


def parse(raw: bytes, file: str, fingerprint: Fingerprint) -> ParsedSymphonyConfig:
    """Read the file; `file` is its name for positions. Raises FormatError and nothing else.

    `fingerprint` is called with every secret, and with each secret part of a longer value.
    """
    content, _ = json_places.text_of(raw, file)
    leaves = json_places.leaves(content, file)
    texts = [(leaf.value, str(leaf.position)) for leaf in leaves if isinstance(leaf.value, str)]
    tokens: list[Located[Jwt]] = []
    seeds: list[SeedReference] = []
    for text, where in texts:
        tokens += [Located(jwt, where) for jwt in _tokens(text)]
        seeds += _seeds(text, where)
    paths = _masked_paths(leaves, fingerprint)
    return ParsedSymphonyConfig(
        settings=tuple(_setting(leaf, path, fingerprint) for leaf, path in zip(leaves, paths, strict=True)),
        operators=tuple(token for token in tokens if token.value.kind == "operator"),
        accounts=tuple(token for token in tokens if token.value.kind == "account"),
        seeds=tuple(seeds),
        damaged_seeds=tuple(filter(None, (_kind_of_damaged_seed(text) for text, _ in texts))),
    )


def storage_location(raw: bytes) -> str:
    """Return ``storage.location`` of the file; nothing if it has none, or is not valid."""
    try:
        content, _ = json_places.text_of(raw, "")
        leaves = json_places.leaves(content, "")
    except FormatError:
        return ""
    location = next((leaf.value for leaf in leaves if leaf.path == ("storage", "location")), "")
    return location if isinstance(location, str) and location.isprintable() else ""


def _setting(leaf: Leaf, path: Path, fingerprint: Fingerprint) -> ParsedSetting:
    """Convert a leaf to a setting without secrets. ``path`` is its key path, with secret keys masked already.

    A value stays readable only if it is empty, is public by its form, or has a shape that the allowlist permits for
    its key. Any other value counts as a secret, and a fingerprint replaces it.
    """
    # the arguments of a Setting are: its path, its value (None for a secret), the text to display, its position
    if leaf.value is None or leaf.value == "":
        return ParsedSetting(path, leaf.value, leaf.spelling, leaf.position)
    is_text = isinstance(leaf.value, str)
    text = leaf.value if isinstance(leaf.value, str) else leaf.spelling
    if is_text and secret_values.is_public(text):
        return ParsedSetting(path, leaf.value, _jwt_summary(text) or leaf.spelling, leaf.position)

    display = _masked_display(leaf, text, fingerprint)
    if display is None:
        return ParsedSetting(path, leaf.value, leaf.spelling, leaf.position)
    return ParsedSetting(path, None, display, leaf.position, secret=True)


def _masked_display(leaf: Leaf, text: str, fingerprint: Fingerprint) -> str | None:
    """Return what to display for a value that is or contains a secret; ``None`` if it may be shown as it is.

    ``text`` is the leaf's value as a text. It is masked as a whole unless it has a shape, such as a port or a URL, that
    the allowlist permits for its key.
    """
    names = tuple(key for key in leaf.path if not isinstance(key, Index))
    allowed_shapes = symphony_values.rule_of(names)
    shape = harmless.fitting(allowed_shapes, text)
    if shape is None:
        display = harmless.masked(text, fingerprint, names)
        if not isinstance(leaf.value, str):
            # the type is included, because the number 1 and the text "1" must not have the same fingerprint. `Unlisted`
            # keeps the doctor from searching documents for such a common value.
            # The position in a list is included too: a list of bytes must not show which of them are equal
            indexes = "".join(f" {key}" for key in leaf.path if isinstance(key, Index))
            display = fingerprint(Unlisted(f"{type(leaf.value).__name__} {text}{indexes}"))
        return display

    # a value of an allowed shape can still have a secret part, such as the password in a URL
    shown, is_masked = harmless.shown(shape, text, fingerprint, names=names)
    if not is_masked:
        return None
    # a value that is masked as a whole is shown as its bare fingerprint; any other as a JSON string
    return shown if FINGERPRINT.fullmatch(shown) else json.dumps(shown, ensure_ascii=False)


def _masked_paths(leaves: Iterable[Leaf], fingerprint: Fingerprint) -> list[Path]:
    """Return the path of each leaf, with the keys masked that could be secrets. List indexes are never masked.

    Each key is judged with its parent key: in a group of users, a key can be a user name or a password.
    """
    mask_key = cache(partial(_shown_key, fingerprint=fingerprint))
    paths = []
    for leaf in leaves:
        parent = ""
        path = []
        for key in leaf.path:
            if isinstance(key, Index):
                path.append(str(key))
                continue
            path.append(mask_key(key, parent))
            parent = key
        paths.append(tuple(path))
    return paths


def _shown_key(key: str, parent: str, fingerprint: Fingerprint) -> str:
    if not key or secret_values.is_public(key) or symphony_values.is_readable(key, parent):
        return key
    return harmless.masked(key, fingerprint)


def _jwt_summary(value: str) -> str | None:
    """Summarise the JWT of an operator or account in one line; None for anything else."""
    if not value.startswith("eyJ"):
        return None
    try:
        jwt = decode(value)
    except JwtError:
        return None
    issued = "at no time" if jwt.issued_at is None else _time(jwt.issued_at)
    return f"eyJ0… ({jwt.kind} {jwt.subject}, {jwt.name}, issued {issued}, id {jwt.jti[:8]})"


def _time(seconds: int) -> str:
    try:
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    except (ValueError, OverflowError, OSError):
        return f"at {seconds}"


def _seeds(value: str, where: str) -> Iterator[SeedReference]:
    for span in nkey.find_seeds(value):
        seed = value[span.start : span.end]
        if span.kind is not None and seed.isupper():
            yield SeedReference(span.kind.value, nkey.public_of_seed(seed), where)


def _kind_of_damaged_seed(value: str) -> str:
    """Return "operator" or "account" for a value that begins like such a seed, but is not valid; else nothing."""
    start = _START_OF_SEED.match(value)
    if start is None or nkey.find_seeds(value):
        return ""
    return "operator" if start[1] == "O" else "account"


def _tokens(value: str) -> Iterator[Jwt]:
    for match in jwts(value):
        with suppress(JwtError):
            yield decode(match[0])
