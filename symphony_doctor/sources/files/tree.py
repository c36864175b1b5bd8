"""A bounded listing of all that is below a directory, with types, modes and owners. It follows no link."""

from __future__ import annotations

import os
import stat
from collections import deque
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from symphony_doctor.sources.files.entries import PathEntry

MAX_IN_TREE: Final = 10_000
"""Entries of one listing, which is enough for about 500 streams."""


class Tree(Struct, frozen=True):
    """The entries of a directory by their relative paths. The directory itself has the empty path.

    The upper levels are listed first. ``is_complete`` is false if the listing was cut off, or a part was unreadable.
    """

    entries: Mapping[str, PathEntry]
    is_complete: bool


def local_tree(directory: int) -> Tree:
    """List all that is below the directory with an open descriptor, level by level, up to ``MAX_IN_TREE`` entries.

    A subdirectory that cannot be read makes the tree incomplete; one that has just vanished does not. Raises
    ``OSError``.
    """
    entries = {"": _entry_of(os.fstat(directory))}
    waiting = deque([""])
    is_complete = True
    while waiting and len(entries) < MAX_IN_TREE:
        parent = waiting.popleft()
        try:
            children = _children(directory, parent, MAX_IN_TREE - len(entries))
        except FileNotFoundError:
            continue
        except OSError:
            is_complete = False
            continue
        entries |= children
        waiting.extend(path for path, entry in children.items() if stat.S_ISDIR(entry.mode))
    return Tree(entries, is_complete and len(entries) < MAX_IN_TREE)


def _children(directory: int, parent: str, max_entries: int) -> dict[str, PathEntry]:
    """Return up to ``max_entries`` entries of the subdirectory ``parent``, by their paths relative to ``directory``.

    Links are not followed. ``lost+found``, and entries that vanish meanwhile, are omitted. Raises ``OSError``.
    """
    children: dict[str, PathEntry] = {}
    handle = os.open(parent or ".", os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        with os.scandir(handle) as listing:
            for child in listing:
                if len(children) == max_entries:
                    break
                try:
                    status = child.stat(follow_symlinks=False)
                except FileNotFoundError:
                    continue
                if child.name != "lost+found":
                    children[f"{parent}/{child.name}" if parent else child.name] = _entry_of(status)
    finally:
        os.close(handle)
    return children


def _entry_of(status: os.stat_result) -> PathEntry:
    return PathEntry(status.st_mode, status.st_uid, status.st_gid)
