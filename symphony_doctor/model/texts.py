"""Find and replace the strings in evidence, at any depth."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import pairwise
from operator import attrgetter, is_
from typing import Any, Final, TypeVar

from msgspec import Struct
from msgspec.structs import astuple

from symphony_doctor.model.accounts import AccountFile
from symphony_doctor.model.jetstream import StreamDirectory

T = TypeVar("T")

Change = Callable[[str, str], str]
"""A function that maps a string and the name of its field, as ``Class.field``, to the replacement."""

Changes = Mapping[str, Callable[[Any], Any]]
"""Functions that replace a whole tuple, by the name of its field."""

_ORDERS: Final[Mapping[type, Callable[[Any], Any]]] = {
    StreamDirectory: attrgetter("account", "name"),
    AccountFile: attrgetter("name"),
}
"""The sort keys of long lists. Sorted lists let equal items be stored together."""

_LONG: Final = 64
"""The length from which most field values of a list's items repeat."""

_SCALARS: Final = frozenset({int, float, bool, type(None)})
"""The most common types. A lookup excludes them faster than ``isinstance`` with the metaclass of ``Struct``."""


def with_texts(value: T, change: Callable[[str], str]) -> T:
    """Return evidence with every text in it changed; enumerations and numbers stay."""
    return with_fields(value, lambda text, _: change(text))


def with_fields(value: T, change: Change, changes: Changes | None = None) -> T:
    """Return evidence with every string replaced by ``change``, which also gets the field's name.

    Enumerations and numbers stay.

    Lists that were sorted by name stay sorted. Shared objects, such as the settings of similar streams, stay shared.
    """
    return _Changing(change, changes or {}).changed(value, "")  # type: ignore[no-any-return] # of the same classes


class _Changing:
    """One pass of replacements over evidence, which visits each shared object once."""

    def __init__(self, change: Change, changes: Changes) -> None:
        self._change = change
        self._changes = changes
        # keep the old value alive, so that no other object reuses its id
        self._done: dict[int, tuple[object, object]] = {}
        self._fields: dict[type, tuple[tuple[str, str], ...]] = {}

    def changed(self, value: Any, field: str) -> Any:  # noqa: ANN401 - whatever evidence is made of
        if type(value) is str:
            text = self._change(value, field)
            return value if text == value else text
        if isinstance(value, tuple | Struct):
            done = self._done.get(id(value))
            if done is None:
                done = self._done[id(value)] = value, self._anew(value, field)
            return done[1]
        if isinstance(value, frozenset):
            return frozenset(self.changed(each, field) for each in value)
        return value

    def _anew(self, value: Any, field: str) -> Any:  # noqa: ANN401
        if isinstance(value, tuple):
            whole = self._changes.get(field)
            if whole is not None:
                return whole(value)
            found = tuple([self.changed(each, field) for each in value])
            if all(map(is_, found, value)):
                return value
            order = _ORDERS.get(type(value[0])) if value else None
            was_sorted = order is not None and all(order(one) < order(other) for one, other in pairwise(value))
            return tuple(sorted(found, key=order)) if was_sorted else found
        kind = type(value)
        names = self._fields.get(kind)
        if names is None:
            names = self._fields[kind] = tuple((name, f"{kind.__name__}.{name}") for name in kind.__struct_fields__)
        parts = {name: self.changed(getattr(value, name), path) for name, path in names}
        return value if all(part is getattr(value, name) for name, part in parts.items()) else kind(**parts)


def texts_in(value: object) -> tuple[str, ...]:
    """Return every text in evidence, each once."""
    found: dict[str, None] = {}
    # equal tuples are mostly the same object, so visit each once
    done = set[int]()
    rest: list[Any] = [value]
    while rest:
        each = rest.pop()
        kind = type(each)
        if kind is str:
            found[each] = None
        elif kind is tuple or kind is frozenset:
            if id(each) not in done:
                done.add(id(each))
                rest.extend(each if len(each) < _LONG else _distinct_parts(each))
        elif kind not in _SCALARS and isinstance(each, Struct):
            rest.extend(astuple(each))
    return tuple(found)


def _distinct_parts(items: Collection[Any]) -> Iterator[Any]:
    """Yield the items of a list. If all are structs of one class, yield each distinct value of their fields instead."""
    kind, *others = set(map(type, items))
    if others or not issubclass(kind, Struct):
        yield from items
        return
    for name in kind.__struct_fields__:
        values = list(map(attrgetter(name), items))
        yield from dict(zip(map(id, values), values, strict=True)).values()
