"""Validation of a parsed nats.config: unknown keys, wrong types, impossible values."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.config.option_kinds import (
    ACCOUNT,
    DURATIONS,
    RESOLVER,
    RESOLVERS,
    TOP,
    Kind,
    account_jwt,
    block_of,
    routes,
    scalar,
)
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Scalar, Unknown, has_unknown
from symphony_doctor.formats.position import Position
from symphony_doctor.formats.secrets.harmless import is_key_name


class Problem(Struct, frozen=True):
    """A place that the server refuses, or only warns of: ``nats-server -t`` fails for both.

    ``since`` is the first version that refuses it, where older ones do not. ``key`` is the setting that identifies
    the server or its cluster, where that is the problem.
    """

    position: Position
    message: str
    warning: bool = False
    since: str = ""
    key: str = ""


def problems(config: Map) -> tuple[Problem, ...]:
    """Return everything that the server refuses, in the order of the file."""
    if not config.entries and config.unread is None:
        return (Problem(config.position, "the file sets nothing", warning=True),)
    found = [*_block(config, TOP), *_stores(config)]
    return tuple(sorted(found, key=lambda problem: (problem.position, problem.message)))


def without_variables(config: Map) -> Map:
    """Drop the keys that only define ``$variables``. Their values are validated where they are used."""
    options = (entry for entry in config.entries if not entry.referenced or entry.key.lower() in TOP)
    return Map(tuple(options), config.position, config.unread)


def _block(config: Map, known: Mapping[str, Kind]) -> Iterator[Problem]:
    last = {entry.key: entry for entry in config.entries}
    for entry in last.values():
        name = entry.key.lower()
        kind = known.get(name)
        if kind is None:
            if not entry.referenced and entry.key.startswith("\ufeff"):
                yield Problem(
                    entry.position, "the file begins with a byte order mark, which nats-server does not accept"
                )
            elif not entry.referenced:
                shown = entry.key if is_key_name(entry.key) else "this key"
                yield Problem(entry.position, f"unknown field {shown}")
            continue
        yield from _entry(entry, name, kind, block_of(known, name))


def _entry(entry: Entry, name: str, kind: Kind, inner: Mapping[str, Kind] | None) -> Iterator[Problem]:
    value = entry.value
    expected = kind(value)
    if expected is not None:
        if not has_unknown(value):
            yield Problem(value.position, f"{name}: expected {expected}")
        return
    if kind in DURATIONS and isinstance(scalar(value), int):
        yield Problem(value.position, f"{name}: expected a duration with a unit, such as 10s", warning=True)
    if isinstance(value, Map):
        own = _OWN_RULES.get(name)
        yield from own(value) if own else _block(value, inner) if inner else ()
    elif isinstance(value, Array):
        for item in value.items:
            yield from _block(item, inner) if inner and isinstance(item, Map) else ()
        if kind is routes:
            yield from _duplicate_routes(value)


def _accounts(value: Map) -> Iterator[Problem]:
    for entry in {entry.key: entry for entry in value.entries}.values():
        if isinstance(entry.value, Map):
            yield from _block(entry.value, ACCOUNT)
        elif not entry.referenced and not isinstance(entry.value, Unknown):
            yield Problem(entry.value.position, "accounts: expected a map { ... } for each account")


def _duplicate_routes(value: Array) -> Iterator[Problem]:
    seen: set[object] = set()
    for item in value.items:
        if scalar(item) in seen:
            yield Problem(item.position, "routes: this route is in the list twice", warning=True)
        if not isinstance(item, Unknown):
            seen.add(scalar(item))


def _resolver_block(value: Map) -> Iterator[Problem]:
    wrong = False
    for key, kind in RESOLVER.items():
        found = value.get(key, fold_case=False)
        expected = kind(found) if found is not None and not isinstance(found, Unknown) else None
        if found is not None and expected is not None:
            wrong = True
            yield Problem(found.position, f"resolver {key}: expected {expected}")
    if wrong or has_unknown(value):
        return
    text = {key: str(scalar(found)) for key in RESOLVER if (found := value.get(key, fold_case=False)) is not None}
    kind_name = text.get("type", "").upper()
    if kind_name not in {"FULL", "CACHE", "MEM", "MEMORY"}:
        yield Problem(value.position, "resolver: expected type full, cache or memory (key in lower case)")
    elif kind_name in {"FULL", "CACHE"} and not text.get("dir"):
        yield Problem(value.position, "resolver: expected dir with a directory (key in lower case)")
    elif kind_name == "FULL" and text.get("ttl", "0") not in {"0", "0s"}:
        yield Problem(value.position, "resolver: type full does not support ttl")
    elif kind_name == "FULL" and "hard_delete" in text and text.get("allow_delete") != "True":
        yield Problem(value.position, "resolver: hard_delete needs allow_delete")
    elif kind_name == "CACHE" and (
        text.get("interval", "0") not in {"0", "0s"} or text.get("allow_delete") == "True" or "hard_delete" in text
    ):
        yield Problem(value.position, "resolver: type cache does not support interval, allow_delete or hard_delete")


def _preload_block(value: Map) -> Iterator[Problem]:
    for entry in {entry.key: entry for entry in value.entries}.values():
        expected = account_jwt(entry.value)
        if expected is not None and not isinstance(entry.value, Unknown):
            yield Problem(entry.value.position, f"resolver_preload: expected {expected}")


def _stores(config: Map) -> Iterator[Problem]:
    """Refuse a storage directory that is named both at the top level and in the jetstream block."""
    block = config.get("jetstream")
    inner = block.get("store", "store_dir", "storedir") if isinstance(block, Map) else None
    outer = config.get("store_dir", "storedir")
    if isinstance(inner, Scalar) and isinstance(outer, Scalar):
        yield Problem(inner.position, "store_dir: also set at the top level")


_OWN_RULES: Final[Mapping[str, Callable[[Map], Iterator[Problem]]]] = {
    "accounts": _accounts,
    "resolver_preload": _preload_block,
    **dict.fromkeys(RESOLVERS, _resolver_block),
}
"""Validators for blocks whose keys are user-chosen names, or whose settings depend on each other."""
