"""Symbolic links that root follows out of a node's directory.

A link that only root can change is followed. So is one that the node's owner can change, if it leads to a directory of
that user or to a file that this user can read. The server could not use anything else, and root must not bypass that
user's permissions.
"""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Callable
from typing import Final

from msgspec import Struct

_MAX_LINKS: Final = 40
_READ: Final = stat.S_IROTH
_SEARCH: Final = stat.S_IXOTH


class Entry(Struct, frozen=True):
    """An entry of a directory, as ``lstat`` describes it. ``target`` is the content of a link."""

    mode: int
    user: int
    group: int
    target: str = ""


def local_entry(path: str) -> Entry | None:
    """Return the entry at a local path; ``None`` if it is missing or inaccessible."""
    try:
        found = os.lstat(path)
        target = os.readlink(path) if stat.S_ISLNK(found.st_mode) else ""  # noqa: PTH115 - the text as it is written
    except (OSError, ValueError):
        return None
    return Entry(found.st_mode, found.st_uid, found.st_gid, target)


def trusted_target(path: str, home: str, entry_at: Callable[[str], Entry | None]) -> str | None:
    """Return an absolute path without its links, if root may follow all of them.

    ``home`` is the real path of the directory that contains ``path``. Its owner counts as the owner of the node.
    """
    owner = entry_at(home)
    real = "/"
    rest = path.split("/")
    writers = {0}
    links = 0
    while rest:
        name = rest.pop(0)
        inner = posixpath.normpath(posixpath.join(real, name))
        folder = entry_at(real)
        entry = entry_at(inner)
        if owner is None or folder is None or entry is None:
            return None
        if not stat.S_ISLNK(entry.mode):
            real = inner
            continue
        writers |= {folder.user, entry.user}
        links += 1
        if links > _MAX_LINKS or _is_shared(folder) or not writers <= {0, owner.user}:
            return None
        real = "/" if entry.target.startswith("/") else real
        rest = [*entry.target.split("/"), *rest]
    return real if writers == {0} or (owner is not None and _is_open_to(owner, real, home, entry_at)) else None


def _is_shared(folder: Entry) -> bool:
    """Tell whether other users than its owner and root can replace the entries of a directory."""
    is_writable = folder.mode & stat.S_IWOTH or (folder.mode & stat.S_IWGRP and folder.group != 0)
    return bool(is_writable) and not folder.mode & stat.S_ISVTX


def _is_open_to(owner: Entry, real: str, home: str, entry_at: Callable[[str], Entry | None]) -> bool:
    found = entry_at(real)
    if found is None or not _permits(found, owner, _READ) or (stat.S_ISDIR(found.mode) and found.user != owner.user):
        return False
    while not f"{home}/".startswith(f"{(real := posixpath.dirname(real)).rstrip('/')}/"):
        if not _permits(entry_at(real), owner, _SEARCH):
            return False
    return True


def _permits(entry: Entry | None, owner: Entry, right: int) -> bool:
    """Tell whether the owner of a node has a right, given as the bit for other users."""
    if entry is None:
        return False
    return entry.user == owner.user or bool(entry.mode & (right << 3 if entry.group == owner.group else right))
