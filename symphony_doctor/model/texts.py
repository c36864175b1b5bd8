"""Evidence with other texts in it."""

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
"""Returns another text for the text of a field, which is named as ``Class.field``."""

Changes = Mapping[str, Callable[[Any], Any]]
"""Returns another list for the list of some fields, as a whole."""

_ORDERS: Final[Mapping[type, Callable[[Any], Any]]] = {
    StreamDirectory: attrgetter("account", "name"),
    AccountFile: attrgetter("name"),
}
"""The orders that lists of thousands have, by which what is alike can be written together."""

_LONG: Final = 64
"""Items of a list from which on most values of their fields repeat."""

_SCALARS: Final = frozenset({int, float, bool, type(None)})
"""Most values: a lookup excludes them faster than ``isinstance`` with the metaclass of ``Struct``."""


def with_texts(value: T, change: Callable[[str], str]) -> T:
    """Return evidence with every text in it changed; enumerations and numbers stay."""
    return with_fields(value, lambda text, _: change(text))


def with_fields(value: T, change: Change, changes: Changes | None = None) -> T:
    """Return evidence with the text of every field changed by what the field is; enumerations and numbers stay.

    Lists that are in the order of their names are so afterwards. What is one value in several places, such as the
    settings of streams that are alike, is one value afterwards.
    """
    return _Changing(change, changes or {}).changed(value, "")  # type: ignore[no-any-return] # of the same classes


class _Changing:
    """One pass over evidence."""

    def __init__(self, change: Change, changes: Changes) -> None:
        self._change = change
        self._changes = changes
        # the old value is kept, so that no other one gets its id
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
    # lists that are alike are mostly one value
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
    """Yield the items of a list; of structs of one class, each value of their fields once."""
    kind, *others = set(map(type, items))
    if others or not issubclass(kind, Struct):
        yield from items
        return
    for name in kind.__struct_fields__:
        values = list(map(attrgetter(name), items))
        yield from dict(zip(map(id, values), values, strict=True)).values()
