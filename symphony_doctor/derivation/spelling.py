"""Recognises a name or a value as a damaged form of another one."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from difflib import get_close_matches
from typing import Final

_SIMILAR: Final = 0.75


def misspelt_keys(own: Iterable[str], usual: Collection[str], wanted: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield each key of a block that is not ``usual`` with the ``wanted`` key that it resembles and that is missing."""
    present = list(own)
    missing = {key.lower(): key for key in wanted if key not in present}
    for key in present:
        if key not in usual and (similar := get_close_matches(key.lower(), missing, n=1, cutoff=_SIMILAR)):
            yield key, missing.pop(similar[0])


def is_remnant(value: str, whole: str) -> bool:
    """Tell whether a value is what is left of another one after some of its characters were lost."""
    characters = iter(whole)
    return value != whole and all(character in characters for character in value)
