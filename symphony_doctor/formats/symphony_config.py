"""symphony.config: every setting with its place, and the identities that stand in it.

The names of the keys that hold an identity are not public, so identities are found by what a value is,
wherever it stands. No secret is in what is returned: seeds are named by their public keys, secret values by a
fingerprint.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from itertools import takewhile
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from symphony_doctor.formats import json_places, symphony_values
from symphony_doctor.formats.json_places import Index, Leaf, Scalar
from symphony_doctor.formats.nats import nkey
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, Reason, decode
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.secrets import find as secret_values
from symphony_doctor.formats.secrets import harmless
from symphony_doctor.formats.secrets.find import FINGERPRINT, jwts
from symphony_doctor.formats.secrets.harmless import Unlisted

Fingerprint = Callable[[str], str]
"""A secret -> what is displayed in its place."""

Path = tuple[str, ...]


class Setting(Struct, frozen=True):
    """One leaf of the file; `path` has its keys, indexes of lists as text.

    `value` is None for null, for an empty object or list, and for a secret. `display` is its JSON in one
    spelling, so equal displays are equal values; of a secret it has fingerprints alone, and `fingerprint`
    that of the whole value. Keys that are secrets themselves are masked in `path`.
    """

    path: Path
    value: Scalar
    display: str
    position: Position
    secret: bool = False
    fingerprint: str | None = None


class JwtReference(Struct, frozen=True):
    """A JWT and where it stands; of a secret one (a user's) the text is left out: `jwt.text` is empty."""

    jwt: Jwt
    path: Path
    position: Position


class JwtFlaw(Struct, frozen=True):
    """Something that begins as a NATS JWT does and is none."""

    reason: Reason
    detail: str
    path: Path
    position: Position


class SeedReference(Struct, frozen=True):
    """A seed, named by the public key that belongs to it."""

    kind: nkey.Kind
    public_key: str
    path: Path
    position: Position


class KeyReference(Struct, frozen=True):
    """A public key; also one that stands as the name of a setting."""

    kind: nkey.Kind
    public_key: str
    path: Path
    position: Position


class Identities(Struct, frozen=True):
    """What of cryptographic identity stands in the file, in its order."""

    operators: tuple[JwtReference, ...] = ()
    accounts: tuple[JwtReference, ...] = ()
    users: tuple[JwtReference, ...] = ()
    flawed: tuple[JwtFlaw, ...] = ()
    seeds: tuple[SeedReference, ...] = ()
    public_keys: tuple[KeyReference, ...] = ()

    def __bool__(self) -> bool:
        """Whether there is any; an instance that still shows the wizard has none."""
        return bool(self.operators or self.accounts or self.users or self.flawed or self.seeds or self.public_keys)


class SymphonyConfig(Struct, frozen=True):
    """The file. `byte_order_mark`: it begins with one, which strict JSON parsers, Go's for one, refuse."""

    settings: tuple[Setting, ...]
    identities: Identities = field(default_factory=Identities)
    byte_order_mark: bool = False


_PUBLIC_KEY: Final = lazy_pattern(r"(?<![A-Z2-7])[OAUNCX][A-Z2-7]{55}(?![A-Z2-7])")
_NOT_OF_NATS: Final = frozenset((Reason.BAD_HEADER, Reason.NOT_A_JWT, Reason.WRONG_TYPE))


def parse(raw: bytes, file: str, fingerprint: Fingerprint) -> SymphonyConfig:
    """Read the file; `file` is its name for positions. Raises FormatError and nothing else.

    `fingerprint` is called with every secret, and with each secret part of a longer value.
    """
    text, marked = json_places.text_of(raw, file)
    leaves = json_places.leaves(text, file)
    paths = _masked_paths(leaves, fingerprint)
    return SymphonyConfig(
        settings=tuple(_setting(leaf, path, fingerprint) for leaf, path in zip(leaves, paths, strict=True)),
        identities=_identities(leaves, paths),
        byte_order_mark=marked,
    )


def storage_location(raw: bytes) -> str:
    """Return ``storage.location`` of the file; nothing if it has none, or is not valid."""
    try:
        leaves = json_places.leaves(json_places.text_of(raw, "")[0], "")
    except FormatError:
        return ""
    found = next((leaf.value for leaf in leaves if leaf.path == ("storage", "location")), "")
    return found if isinstance(found, str) and found.isprintable() else ""


def _setting(leaf: Leaf, path: Path, fingerprint: Fingerprint) -> Setting:
    if leaf.value is None or leaf.value == "":
        return Setting(path, leaf.value, leaf.spelling, leaf.position)
    is_text = isinstance(leaf.value, str)
    text = leaf.value if isinstance(leaf.value, str) else leaf.spelling
    if is_text and secret_values.is_public(text):
        return Setting(path, leaf.value, _shortened(text) or leaf.spelling, leaf.position)
    names = tuple(key for key in leaf.path if not isinstance(key, Index))
    rule = harmless.fitting(symphony_values.rule_of(names), text)
    if rule is None:
        whole = harmless.masked(text, fingerprint, names)
        # the number 1 and the text "1" are not the same
        shown = whole if is_text else fingerprint(Unlisted(f"{type(leaf.value).__name__} {text}"))
        return Setting(path, None, shown, leaf.position, secret=True, fingerprint=shown)
    shown, is_masked = harmless.shown(rule, text, fingerprint, names=names)
    if not is_masked:
        return Setting(path, leaf.value, leaf.spelling, leaf.position)
    if FINGERPRINT.fullmatch(shown):
        return Setting(path, None, shown, leaf.position, secret=True, fingerprint=shown)
    display, whole = json.dumps(shown, ensure_ascii=False), fingerprint(Unlisted(text))
    return Setting(path, None, display, leaf.position, secret=True, fingerprint=whole)


def _masked_paths(leaves: Iterable[Leaf], fingerprint: Fingerprint) -> list[Path]:
    """Return the path of each leaf without secrets; each key is looked at once below each other, an index never."""
    masked: dict[tuple[str, str], str] = {}
    found = []
    for leaf in leaves:
        parent, path = "", []
        for key in leaf.path:
            if isinstance(key, Index):
                path.append(str(key))
                continue
            if (parent, key) not in masked:
                masked[parent, key] = _shown_key(key, parent, fingerprint)
            path.append(masked[parent, key])
            parent = key
        found.append(tuple(path))
    return found


def _shown_key(key: str, parent: str, fingerprint: Fingerprint) -> str:
    if not key or secret_values.is_public(key) or symphony_values.is_readable(key, parent):
        return key
    return harmless.masked(key, fingerprint)


def _shortened(value: str) -> str | None:
    """Give a JWT of an operator or account in one line; None for anything else."""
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


def _identities(leaves: Iterable[Leaf], paths: Iterable[Path]) -> Identities:
    tokens: dict[str, list[JwtReference]] = {"operator": [], "account": [], "user": []}
    flawed: list[JwtFlaw] = []
    seeds: list[SeedReference] = []
    keys: dict[tuple[str, Path], KeyReference] = {}
    before: Path = ()
    for leaf, path in zip(leaves, paths, strict=True):
        for key in _keys(leaf, path, before):
            keys.setdefault((key.public_key, key.path), key)
        before = leaf.path
        if not isinstance(leaf.value, str):
            continue
        seeds += _seeds(leaf.value, path, leaf.position)
        for token in _tokens(leaf.value):
            if isinstance(token, JwtError):
                flawed.append(JwtFlaw(token.reason, token.detail, path, leaf.position))
            elif token.kind in tokens:
                tokens[token.kind].append(JwtReference(token, path, leaf.position))
    return Identities(
        operators=tuple(tokens["operator"]),
        accounts=tuple(tokens["account"]),
        users=tuple(tokens["user"]),
        flawed=tuple(flawed),
        seeds=tuple(seeds),
        public_keys=tuple(keys.values()),
    )


def _keys(leaf: Leaf, path: Path, before: Path) -> Iterator[KeyReference]:
    for text, where in _texts(leaf, path, before):
        for match in _PUBLIC_KEY.finditer(text):
            if nkey.is_public(match[0]):
                yield KeyReference(nkey.decode(match[0]).kind, match[0], where, leaf.position)


def _seeds(value: str, path: Path, position: Position) -> Iterator[SeedReference]:
    for span in nkey.find_seeds(value):
        seed = value[span.start : span.end]
        if span.kind is not None and seed.isupper():
            yield SeedReference(span.kind, nkey.public_of_seed(seed), path, position)


def _texts(leaf: Leaf, path: Path, before: Path) -> Iterator[tuple[str, Path]]:
    """Give every text that a leaf brings: its keys, each with the path up to it, and its value.

    The keys that it has in common with the leaf before it were given with that one.
    """
    common = sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(leaf.path, before, strict=False)))
    for index in range(common, len(leaf.path)):
        yield leaf.path[index], path[: index + 1]
    if isinstance(leaf.value, str):
        yield leaf.value, path


def _tokens(value: str) -> Iterator[Jwt | JwtError]:
    # A cut-off token has no dots, or too few, and is only told by how the whole value begins.
    found = [match[0] for match in jwts(value)]
    for text in found or ([value] if re.fullmatch(r"eyJ[A-Za-z0-9_.-]*", value) else []):
        try:
            jwt = decode(text)
        except JwtError as error:
            if error.reason not in _NOT_OF_NATS:
                yield error
        else:
            yield jwt if jwt.kind in {"operator", "account"} else replace(jwt, text="")
