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
from symphony_doctor.formats.nats.config.tree import Entry, Map, Scalar, one_or_many
from symphony_doctor.formats.position import FilePosition
from symphony_doctor.formats.secrets.harmless import Rule, SettingGroup, Shape, is_key_name

_SUFFIXED: Final = re.compile(r"-?[0-9]+[kmgtpe]", re.IGNORECASE)


class Pitfall(Struct, frozen=True):
    """A misread value: its key, its spelling, the server's interpretation, and advice on how to write it."""

    path: tuple[str, ...]
    position: FilePosition
    written: str
    read: str
    advice: str


def pitfalls(config: Map) -> tuple[Pitfall, ...]:
    """Return all pitfalls in file order. They quote no values, except numbers of harmless options."""
    unsorted = [*_block_pitfalls(config, (), OPTIONS), *_missing_server_name(config)]
    return tuple(sorted(unsorted, key=lambda pitfall: (pitfall.position, pitfall.path)))


def _block_pitfalls(block: Map, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    """Yield the pitfalls of a block and of all blocks in it: values that the server reads differently than they look.

    ``path`` has the keys that lead to the block. ``rule`` is the block's part of the allowlist of keys and values
    that are not secret, and so may be shown in a report. With ``None``, nothing is known to be safe.
    """
    yield from _duplicate_keys(block, path, rule)
    is_resolver = len(path) == 1 and path[0].lower() in RESOLVERS
    if is_resolver:
        yield from _unknown_resolver_keys(block, path)
    for entry in block.entries:
        entry_path = (*path, _shown_key(entry.key, rule))
        entry_rule = rule.inside(entry.key) if isinstance(rule, SettingGroup) else None
        if isinstance(entry.value, Scalar):
            yield from _number_with_unit(entry.value, entry_path, entry_rule)
        for item in one_or_many(entry.value):
            if isinstance(item, Map):
                yield from _block_pitfalls(item, entry_path, entry_rule)


def _duplicate_keys(block: Map, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    """Yield a pitfall for each key that one file sets again in the same block: the server uses only one value."""
    first_entries: dict[str, Entry] = {}
    # The server ignores the case of keys at the top level, and in its own blocks there, such as `cluster`.
    # Deeper blocks can have keys that users choose, such as the names of accounts, and there the case matters.
    ignores_case = not path or (len(path) == 1 and path[0].lower() in BLOCKS)
    for entry in block.entries:
        name = entry.key.lower() if ignores_case else entry.key
        first = first_entries.setdefault(name, entry)
        # overriding a value from another file is intentional
        if first is entry or first.position.file != entry.position.file:
            continue
        if first.key == entry.key:
            server_reads = "only the last value"
        else:
            server_reads = "one of them at random, because it ignores the case of keys"
        first_key = _shown_key(first.key, rule)
        key = _shown_key(entry.key, rule)
        written = f"{first_key} on line {first.position.line} and {key} on line {entry.position.line}"
        yield Pitfall((*path, key), entry.position, written, server_reads, "keep only one of them")


def _number_with_unit(value: Scalar, path: tuple[str, ...], rule: Rule) -> Iterator[Pitfall]:
    """Yield a pitfall if the server reads the suffix of an unquoted number as a multiplier: ``2m`` is 2,000,000.

    This is reported for durations, and for keys whose value may be a secret; such a value is not shown. ``rule``
    says how the key's value is masked: it is a ``Shape`` only for a setting whose values may be shown.
    """
    match = None if value.quoted else _SUFFIXED.fullmatch(value.written)
    if match is None or not isinstance(value.value, int):
        return
    may_be_shown = isinstance(rule, Shape)
    if not may_be_shown:
        # the value may be a password made of digits and a letter
        yield Pitfall(path, value.position, "a number with a unit", "a different number", "write the value in quotes")
        return
    # a size such as 10G is not a pitfall: the server documents how it reads one
    if path[-1].lower() in DURATION_KEYS:
        advice = f'write the duration in quotes, as "{match[0]}"'
        yield Pitfall(path, value.position, value.written, f"{value.value:,} seconds", advice)


def _unknown_resolver_keys(resolver: Map, path: tuple[str, ...]) -> Iterator[Pitfall]:
    """Yield a pitfall for each key of the resolver block that the server ignores: it is unknown, or not lower case."""
    for entry in resolver.entries:
        if entry.key in RESOLVER or entry.referenced:
            continue
        lower_key = entry.key.lower()
        advice = f"write {lower_key} in lower case" if lower_key in RESOLVER else "remove the key or correct its name"
        key = _shown_key(entry.key, OPTIONS)
        yield Pitfall((*path, key), entry.position, key, "nothing, because the resolver block has no such key", advice)


def _missing_server_name(config: Map) -> Iterator[Pitfall]:
    """Yield a pitfall if a clustered server has no ``server_name``."""
    if config.get("cluster") is not None and config.get("server_name") is None:
        yield Pitfall(
            ("server_name",),
            config.position,
            "no server_name",
            "its server ID instead, which changes at every start",
            "set a server_name that no other node has",
        )


def _shown_key(key: str, rule: Rule) -> str:
    """Return the key if it is an option name, else a placeholder: in a block of users it could be a password."""
    is_name = is_key_name(key) if isinstance(rule, SettingGroup) else key.lower() in LOGIN
    return key if is_name else "(a key)"
