"""Writes indented JSON with one very long list in parts. At once, it would take several times its size in memory."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeVar

import msgspec

T = TypeVar("T")

ITEMS: Final = 1000
"""Items of the list in one part."""


def json_parts(
    document: object,
    key: str,
    items: Sequence[T],
    convert: Callable[[T], object],
    **options: Any,  # noqa: ANN401
) -> Iterator[str]:
    """Yield a document as indented ASCII JSON in parts, with the converted ``items`` in its top-level list ``key``.

    That list must be empty in ``document``. No string is split between two parts, and a short list makes one part.
    ``options`` are passed to ``json.dumps``.
    """
    before_list, list_opening, after_items = _indented_json(document, options).partition(f'\n  "{key}": [')
    part = before_list + list_opening
    for start in range(0, len(items), ITEMS):
        if start > 0:
            yield f"{part},"
            part = ""
        batch = [convert(item) for item in items[start : start + ITEMS]]
        without_brackets = _indented_json(batch, options).removeprefix("[").removesuffix("\n]")
        # in the document, the items stand one level deeper
        part += without_brackets.replace("\n", "\n  ")
    if items:
        part += "\n  "
    yield f"{part}{after_items}\n"


def _indented_json(value: object, options: dict[str, Any]) -> str:
    """Return a value as JSON, indented by msgspec: the standard library would take twice as long."""
    try:
        return msgspec.json.format(json.dumps(value, **options), indent=2)
    except msgspec.DecodeError:
        # file names that are not UTF-8 contain lone surrogates, which msgspec rejects
        return json.dumps(value, indent=2, **options)
