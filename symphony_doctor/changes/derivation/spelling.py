"""Recognises a name or a value as a damaged form of another one."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from difflib import get_close_matches
from typing import Final

_MIN_SIMILARITY: Final = 0.75


def misspelt_keys(own: Iterable[str], usual: Collection[str], wanted: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield each misspelt key among the ``own`` keys of a block, paired with its right spelling.

    A key is misspelt if it is not among the ``usual`` ones, and resembles a ``wanted`` key that the block lacks.
    """
    present = list(own)
    missing = {key.lower(): key for key in wanted if key not in present}
    for key in present:
        if key not in usual and (similar := get_close_matches(key.lower(), missing, n=1, cutoff=_MIN_SIMILARITY)):
            yield key, missing.pop(similar[0])


def is_remnant(value: str, whole: str) -> bool:
    """Tell whether a value is what is left of another one after some of its characters were lost."""
    characters = iter(whole)
    return value != whole and all(character in characters for character in value)
