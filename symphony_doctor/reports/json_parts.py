"""Indented JSON with one very long list, in parts: as a whole it would take several times its size in memory."""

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
    """Yield a document in ASCII, with the converted items in its empty top-level list ``key``.

    No text is split between two parts, and a short list makes one part. ``options`` are those of ``json.dumps``.
    """

    def indented(value: object) -> str:
        try:
            # the standard library indents in Python, which takes twice as long
            return msgspec.json.format(json.dumps(value, **options), indent=2)
        except msgspec.DecodeError:
            # names that are not UTF-8 come from the file system with lone surrogates
            return json.dumps(value, indent=2, **options)

    before, opening, after = indented(document).partition(f'\n  "{key}": [')
    part = before + opening
    for start in range(0, len(items), ITEMS):
        if start:
            yield f"{part},"
            part = ""
        listed = indented([convert(each) for each in items[start : start + ITEMS]])
        part += listed.removeprefix("[").removesuffix("\n]").replace("\n", "\n  ")
    yield part + ("\n  " if items else "") + after + "\n"
