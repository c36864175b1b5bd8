"""Formatting of sizes in bytes."""

from __future__ import annotations

UNITS = (("TB", 2**40), ("GB", 2**30), ("MB", 2**20), ("KB", 2**10))


def size_words(size: int, *, is_short: bool = False) -> str:
    """Return ``256 MB``: bytes in the unit of 1024 that leaves the shortest number."""
    for unit, factor in UNITS:
        if abs(size) >= factor:
            return f"{size / factor:.4g} {unit}"
    return f"{size} B" if is_short else f"{size} byte{'' if size == 1 else 's'}"
