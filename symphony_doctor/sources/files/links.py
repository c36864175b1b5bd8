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

_ROOT: Final = 0

_MAX_LINKS: Final = 40
_READ: Final = stat.S_IROTH
_SEARCH: Final = stat.S_IXOTH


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


def trusted_target(path: str, home: str, entry_at: Callable[[str], PathEntry | None]) -> str | None:
    """Resolve the symbolic links in an absolute path. Return ``None`` if root must not follow one of them.

    Root follows links that only root can change. It also follows links that the node's owner can change, if that user
    has access to the target anyway. The owner is that of ``home``, the real path of the directory that contains
    ``path``. ``entry_at`` returns the type, mode and owner at a path.
    """
    owner = entry_at(home)
    resolution = _resolve_links(path, owner, entry_at)
    if owner is None or resolution is None:
        return None
    target, link_writers = resolution
    if link_writers == {_ROOT}:
        return target
    # the node's owner controls a link, so that user must be able to read the target without root
    return target if _is_open_to(owner, target, home, entry_at) else None


def _resolve_links(
    path: str, owner: PathEntry | None, entry_at: Callable[[str], PathEntry | None]
) -> tuple[str, set[int]] | None:
    """Resolve a path one component at a time, as the kernel does. Return the real path, and who can change its links.

    Those users are root, and the owners of each link and of its directory. ``owner`` is the entry of the node's
    directory. Return ``None`` if an entry is unknown, or if a link must not be followed.
    """
    resolved = "/"
    remaining_parts = path.split("/")
    link_writers = {_ROOT}
    link_count = 0
    while remaining_parts:
        part = remaining_parts.pop(0)
        child = posixpath.normpath(posixpath.join(resolved, part))
        folder = entry_at(resolved)
        entry = entry_at(child)
        if owner is None or folder is None or entry is None:
            return None
        if not stat.S_ISLNK(entry.mode):
            resolved = child
            continue
        link_writers |= {folder.user, entry.user}
        link_count += 1
        if not _may_follow(folder, link_writers, owner.user, link_count):
            return None
        # replace the link by the components of its target
        if entry.target.startswith("/"):
            resolved = "/"
        remaining_parts = [*entry.target.split("/"), *remaining_parts]
    return resolved, link_writers


def _may_follow(folder: PathEntry, link_writers: set[int], node_owner: int, link_count: int) -> bool:
    """Tell whether only root and the node's owner can change a link in ``folder``, and the path has few enough links.

    ``link_writers`` own the path's links so far or their directories, and ``link_count`` is the number of those links.
    """
    can_others_change = _is_shared(folder) or not link_writers <= {_ROOT, node_owner}
    return not can_others_change and link_count <= _MAX_LINKS


def _is_shared(folder: PathEntry) -> bool:
    """Tell whether other users than its owner and root can replace the entries of a directory."""
    is_writable = folder.mode & stat.S_IWOTH or (folder.mode & stat.S_IWGRP and folder.group != 0)
    return bool(is_writable) and not folder.mode & stat.S_ISVTX


def _is_open_to(owner: PathEntry, real: str, home: str, entry_at: Callable[[str], PathEntry | None]) -> bool:
    """Tell whether the owner of a node's directory has access to the resolved path ``real`` without root.

    Only then may root follow a link to it that this user controls. The user must be able to read a file, and must
    own a directory. The user must also be able to enter each directory above ``real``, up to the first that also
    contains ``home``, the node's directory. ``entry_at`` returns the mode and the owner at a path.
    """
    target = entry_at(real)
    if target is None or not _permits(target, owner, _READ):
        return False
    # a directory must belong to the owner; permission to read it is not enough
    if stat.S_ISDIR(target.mode) and target.user != owner.user:
        return False
    parent = posixpath.dirname(real)
    # climb until ``parent`` is ``home`` or one of its ancestors
    while not f"{home}/".startswith(f"{parent.rstrip('/')}/"):
        if not _permits(entry_at(parent), owner, _SEARCH):
            return False
        parent = posixpath.dirname(parent)
    return True


def _permits(entry: PathEntry | None, owner: PathEntry, right: int) -> bool:
    """Tell whether the owner of a node has a right, given as the bit for other users."""
    if entry is None:
        return False
    required_bit = right << 3 if entry.group == owner.group else right
    return entry.user == owner.user or bool(entry.mode & required_bit)
