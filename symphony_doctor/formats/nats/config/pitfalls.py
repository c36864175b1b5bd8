"""Detection of values that the server silently reads differently than their author intends.

These are not validation errors, because the server still starts (opts.go, conf/parse.go).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats.config.known_values import LOGIN, OPTIONS
from symphony_doctor.formats.nats.config.option_kinds import BLOCKS, DURATION_KEYS, RESOLVER, RESOLVERS
from symphony_doctor.formats.nats.config.tree import Array, Entry, Map, Scalar
from symphony_doctor.formats.position import Position
from symphony_doctor.formats.secrets.harmless import Block, Rule, Shape, is_key_name

_SUFFIXED: Final = re.compile(r"-?[0-9]+[kmgtpe]", re.IGNORECASE)


class Pitfall(Struct, frozen=True):
    """A misread value: its key, its spelling, the server's interpretation, and advice on how to write it."""

    path: tuple[str, ...]
    position: Position
    written: str
    read: str
    advice: str


def pitfalls(config: Map) -> tuple[Pitfall, ...]:
    """Return all pitfalls in file order. They quote no values, except numbers of harmless options."""
    found = [*_map(config, (), OPTIONS), *_server_name(config)]
    return tuple(sorted(found, key=lambda pitfall: (pitfall.position, pitfall.path)))


def _map(config: Map, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    yield from _twice(config, path, rule)
    if path[-1:] and path[-1].lower() in RESOLVERS and len(path) == 1:
        yield from _unknown_resolver_keys(config, path)
    for entry in config.entries:
        at = (*path, _shown(entry.key, rule))
        inside = rule.inside(entry.key) if isinstance(rule, Block) else None
        if isinstance(entry.value, Scalar):
            yield from _suffixed(entry.value, at, inside)
        for item in entry.value.items if isinstance(entry.value, Array) else (entry.value,):
            if isinstance(item, Map):
                yield from _map(item, at, inside)


def _twice(config: Map, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    first: dict[str, Entry] = {}
    folds = not path or (len(path) == 1 and path[0].lower() in BLOCKS)
    for entry in config.entries:
        name = entry.key.lower() if folds else entry.key
        known = first.setdefault(name, entry)
        # overriding a value from another file is intentional
        if known is entry or known.position.file != entry.position.file:
            continue
        if known.key == entry.key:
            read = "only the last value"
        else:
            read = "one of them at random, because it ignores the case of keys"
        yield Pitfall(
            (*path, _shown(entry.key, rule)),
            entry.position,
            f"{_shown(known.key, rule)} on line {known.position.line} and "
            f"{_shown(entry.key, rule)} on line {entry.position.line}",
            read,
            "keep only one of them",
        )


def _suffixed(value: Scalar, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    match = None if value.quoted else _SUFFIXED.fullmatch(value.written)
    if match is None or not isinstance(value.value, int):
        return
    if not isinstance(rule, Shape):
        # the value may be a password made of digits and a letter, so it is not shown
        yield Pitfall(path, value.position, "a number with a unit", "a different number", "write the value in quotes")
        return
    # the server documents how it reads a size such as 10G
    if path[-1].lower() in DURATION_KEYS:
        advice = f'write the duration in quotes, as "{match[0]}"'
        yield Pitfall(path, value.position, value.written, f"{value.value:,} seconds", advice)


def _unknown_resolver_keys(config: Map, path: tuple[str, ...]) -> Iterator[Pitfall]:
    for entry in config.entries:
        if entry.key not in RESOLVER and not entry.referenced:
            meant = entry.key.lower() if entry.key.lower() in RESOLVER else None
            yield Pitfall(
                (*path, _shown(entry.key, OPTIONS)),
                entry.position,
                _shown(entry.key, OPTIONS),
                "nothing, because the resolver block has no such key",
                f"write {meant} in lower case" if meant else "remove the key or correct its name",
            )


def _server_name(config: Map) -> Iterator[Pitfall]:
    if config.get("cluster") is not None and config.get("server_name") is None:
        yield Pitfall(
            ("server_name",),
            config.position,
            "no server_name",
            "its server ID instead, which changes at every start",
            "set a server_name that no other node has",
        )


def _shown(key: str, rule: Rule) -> str:
    """Return the key if it is an option name, else a placeholder: in a block of users it could be a password."""
    is_name = is_key_name(key) if isinstance(rule, Block) else key.lower() in LOGIN
    return key if is_name else "(a key)"
