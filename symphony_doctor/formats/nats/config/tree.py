"""The values of a nats.config, each with its place."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import TypeAlias

from msgspec import Struct

from symphony_doctor.formats.position import FilePosition


class Scalar(Struct, frozen=True):
    """A string, number, boolean or date; ``written`` is its spelling in the file, quotes left out."""

    value: str | int | float | bool | datetime
    position: FilePosition
    quoted: bool
    written: str


class Unknown(Struct, frozen=True):
    """A value that is set and cannot be resolved here; ``source`` names the variable or the included file.

    ``refusal`` says why the server does not start with it, where that is certain.
    """

    source: str
    position: FilePosition
    refusal: str = ""


class Array(Struct, frozen=True):
    """``[ ... ]``."""

    items: tuple[Value, ...]
    position: FilePosition


class Entry(Struct, frozen=True):
    """A key with its value. If it is ``referenced`` as a ``$variable``, it may have any name."""

    key: str
    position: FilePosition
    value: Value
    referenced: bool = False


class Map(Struct, frozen=True):
    """``{ ... }`` or a whole file: entries in their order, duplicates kept.

    ``unread`` is a file that the map includes and that could not be read. Then ``entries`` are those after it alone,
    as it may set every other key, and may replace those before it.
    """

    entries: tuple[Entry, ...]
    position: FilePosition
    unread: Unknown | None = None

    def get(self, *names: str, fold_case: bool = True) -> Value | None:
        """Return the value of the last entry with one of the names, as the server accepts the last."""
        for entry in reversed(self.entries):
            if (entry.key.lower() if fold_case else entry.key) in names:
                return entry.value
        return self.unread


Value: TypeAlias = Scalar | Array | Map | Unknown


def list_items(value: Value | None) -> tuple[Value, ...]:
    """Return the items of a list; none for any other value."""
    return value.items if isinstance(value, Array) else ()


def one_or_many(value: Value | None) -> tuple[Value, ...]:
    """Return the items of a list, or a single value as the only item: many options accept both forms."""
    if value is None:
        return ()
    return value.items if isinstance(value, Array) else (value,)


def map_entries(value: Value | None) -> tuple[Entry, ...]:
    """Return the entries of a map; none for any other value."""
    return value.entries if isinstance(value, Map) else ()


def has_unknown(value: Value) -> bool:
    """Tell whether a value, or anything in it, is unknown."""
    if isinstance(value, Map):
        return value.unread is not None or any(has_unknown(entry.value) for entry in value.entries)
    if isinstance(value, Array):
        return any(map(has_unknown, value.items))
    return isinstance(value, Unknown)


def unset_variables(value: Value, key: str = "") -> Iterator[tuple[str, str]]:
    """Yield the key, such as ``cluster.name``, and the name of each variable that could not be resolved."""
    if isinstance(value, Map):
        for entry in value.entries:
            yield from unset_variables(entry.value, f"{key}.{entry.key.lower()}".removeprefix("."))
    elif isinstance(value, Array):
        for item in value.items:
            yield from unset_variables(item, key)
    elif isinstance(value, Unknown) and value.source.startswith("$"):
        yield key, value.source.removeprefix("$")


def refusals(value: Value) -> Iterator[Unknown]:
    """Yield the unknown values, at any depth, with which the server certainly does not start."""
    if isinstance(value, Map):
        for entry in value.entries:
            yield from refusals(entry.value)
        if value.unread is not None:
            yield from refusals(value.unread)
    elif isinstance(value, Array):
        for item in value.items:
            yield from refusals(item)
    elif isinstance(value, Unknown) and value.refusal:
        yield value
