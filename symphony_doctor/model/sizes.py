"""Formatting of sizes in bytes."""

from __future__ import annotations

UNITS = (("TB", 2**40), ("GB", 2**30), ("MB", 2**20), ("KB", 2**10))


def format_size(size: int, *, is_short: bool = False) -> str:
    """Format a number of bytes in the largest unit that fits, such as ``256 MB``. The units are powers of 1024."""
    for unit, factor in UNITS:
        if abs(size) >= factor:
            return f"{size / factor:.4g} {unit}"
    if is_short:
        return f"{size} B"
    return f"{size} byte" if size == 1 else f"{size} bytes"
