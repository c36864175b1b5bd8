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

_SORT_KEYS: Final[Mapping[type, Callable[[Any], Any]]] = {
    StreamDirectory: attrgetter("account", "name"),
    AccountFile: attrgetter("name"),
}
"""The sort keys of long lists. Sorted lists let equal items be stored together."""

_MIN_LONG_LIST_ITEMS: Final = 64
"""The length from which most field values of a list's items repeat."""

_SCALARS: Final = frozenset({int, float, bool, type(None)})
"""The most common types. A lookup excludes them faster than ``isinstance`` with the metaclass of ``Struct``."""


def with_texts(value: T, change: Callable[[str], str]) -> T:
    """Return evidence with every text in it changed; enumerations and numbers stay."""
    return with_fields(value, lambda text, _: change(text))


def with_fields(value: T, change: Change, changes: Changes | None = None) -> T:
    """Return evidence with every string replaced by ``change``, which also gets the field's name.

    ``changes`` has functions that replace the whole tuple of a field instead. Enumerations and numbers stay. Lists
    that were sorted by name stay sorted. Shared objects, such as the settings of similar streams, stay shared.
    """
    return _TextReplacer(change, changes or {}).replace(value, "")  # type: ignore[no-any-return] # the same class


class _TextReplacer:
    """One pass of replacements over evidence, which visits each shared object once."""

    def __init__(self, change: Change, changes: Changes) -> None:
        self._change_text = change
        self._change_tuple_by_field = changes
        # the original stays alive next to its replacement, so that no other object reuses its id
        self._replaced_by_id: dict[int, tuple[object, object]] = {}
        self._fields_by_class: dict[type, tuple[tuple[str, str], ...]] = {}

    def replace(self, value: Any, field: str) -> Any:  # noqa: ANN401 - whatever evidence is made of
        """Return a value with all strings in it replaced. ``field`` is the ``Class.field`` that has the value."""
        if type(value) is str:
            text = self._change_text(value, field)
            return value if text == value else text
        if isinstance(value, tuple | Struct):
            # evidence shares many objects, so each is replaced once. The cache keeps the original too, so that its id
            # is not reused
            replaced = self._replaced_by_id.get(id(value))
            if replaced is not None:
                _original, replacement = replaced
                return replacement
            is_tuple = isinstance(value, tuple)
            replacement = self._replace_in_tuple(value, field) if is_tuple else self._replace_in_struct(value)
            self._replaced_by_id[id(value)] = value, replacement
            return replacement
        if isinstance(value, frozenset):
            return frozenset(self.replace(item, field) for item in value)
        return value

    def _replace_in_tuple(self, items: Any, field: str) -> Any:  # noqa: ANN401
        """Return a tuple with its strings replaced, and sorted again if it was sorted; itself if nothing changes."""
        change_tuple = self._change_tuple_by_field.get(field)
        if change_tuple is not None:
            return change_tuple(items)
        new_items = tuple([self.replace(item, field) for item in items])
        if all(map(is_, new_items, items)):
            return items
        sort_key = _SORT_KEYS.get(type(items[0]))
        was_sorted = sort_key is not None and all(sort_key(item) < sort_key(after) for item, after in pairwise(items))
        return tuple(sorted(new_items, key=sort_key)) if was_sorted else new_items

    def _replace_in_struct(self, struct: Any) -> Any:  # noqa: ANN401
        """Return a struct with the strings in all its fields replaced; itself if nothing changes."""
        struct_class = type(struct)
        fields = self._fields_by_class.get(struct_class)
        if fields is None:
            fields = tuple((name, f"{struct_class.__name__}.{name}") for name in struct_class.__struct_fields__)
            self._fields_by_class[struct_class] = fields
        new_values = {name: self.replace(getattr(struct, name), full_name) for name, full_name in fields}
        is_unchanged = all(value is getattr(struct, name) for name, value in new_values.items())
        return struct if is_unchanged else struct_class(**new_values)


def texts_in(value: object) -> tuple[str, ...]:
    """Return every distinct string in evidence, at any depth of structs, tuples and frozensets."""
    texts: dict[str, None] = {}  # a set that keeps its order
    # equal tuples are mostly the same object, so visit each once
    visited_ids = set[int]()
    pending: list[Any] = [value]
    while pending:
        item = pending.pop()
        kind = type(item)
        if kind is str:
            texts[item] = None
        elif kind is tuple or kind is frozenset:
            if id(item) not in visited_ids:
                visited_ids.add(id(item))
                # in a long list most field values repeat, so it is faster to visit only the distinct ones
                pending.extend(item if len(item) < _MIN_LONG_LIST_ITEMS else _distinct_parts(item))
        elif kind not in _SCALARS and isinstance(item, Struct):
            pending.extend(astuple(item))
    return tuple(texts)


def _distinct_parts(items: Collection[Any]) -> Iterator[Any]:
    """Yield the items of a list. If all are structs of one class, yield each distinct value of their fields instead."""
    kind, *other_kinds = set(map(type, items))
    if other_kinds or not issubclass(kind, Struct):
        yield from items
        return
    for name in kind.__struct_fields__:
        values = list(map(attrgetter(name), items))
        values_by_id = dict(zip(map(id, values), values, strict=True))
        yield from values_by_id.values()
