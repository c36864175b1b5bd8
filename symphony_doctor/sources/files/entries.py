"""The type, mode and owner of an entry of a directory."""

from __future__ import annotations

import os
import stat

from msgspec import Struct


class PathEntry(Struct, frozen=True):
    """An entry of a directory, as ``lstat`` describes it. ``target`` is the content of a link."""

    mode: int
    user: int
    group: int
    target: str = ""


def local_entry(path: str) -> PathEntry | None:
    """Return the entry at a local path; ``None`` if it is missing or inaccessible."""
    try:
        status = os.lstat(path)
        target = os.readlink(path) if stat.S_ISLNK(status.st_mode) else ""  # noqa: PTH115 - the text as it is written
    except (OSError, ValueError):
        return None
    return PathEntry(status.st_mode, status.st_uid, status.st_gid, target)
