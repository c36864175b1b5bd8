"""Values of any type of the model, with a text of one's own in every field that takes one."""

from __future__ import annotations

import types
from collections.abc import Callable, Iterator
from enum import Enum
from functools import cache
from typing import Any, Union, get_args, get_origin, get_type_hints

from msgspec import Struct

_hints = cache(get_type_hints)

Plant = Callable[[str], str]
"""Returns the text for a field, which is named as ``Class.field``."""


def planted(kind: Any, plant: Plant, choice: int = 0, field: str = "") -> Any:
    """Return a value of a type: of lists one of each kind, else the kind of that number."""
    origin = get_origin(kind)
    arguments = get_args(kind)
    if origin in {Union, types.UnionType}:
        some = [each for each in arguments if each is not type(None)]
        return planted(some[choice % len(some)], plant, choice, field)
    if origin in {tuple, frozenset}:
        return origin(_items(arguments, plant, choice, field))
    made = origin or kind
    if issubclass(made, Struct):
        hints = _hints(made)
        given = dict(zip(getattr(made, "__parameters__", ()), arguments, strict=True))
        return made(
            **{
                name: planted(given.get(hints[name], hints[name]), plant, choice, f"{made.__name__}.{name}")
                for name in made.__struct_fields__
            }
        )
    if issubclass(made, Enum):
        return next(iter(made))
    return plant(field) if made is str else made(1)


def _items(arguments: tuple[Any, ...], plant: Plant, choice: int, field: str) -> Iterator[Any]:
    if arguments[-1] is not Ellipsis and len(arguments) > 1:
        yield from (planted(each, plant, choice, field) for each in arguments)
        return
    kinds = get_args(arguments[0]) if get_origin(arguments[0]) in {Union, types.UnionType} else (arguments[0],)
    yield from (planted(each, plant, choice, field) for each in kinds)
