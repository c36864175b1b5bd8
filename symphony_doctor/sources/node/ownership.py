"""Finds the data of a node that the user of its server cannot use, because another user owns it."""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.instance import DeniedData
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import is_account_key
from symphony_doctor.model.restore_points import POINT_PREFIX, UNFINISHED_COPY
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem
from symphony_doctor.sources.files.tree import Tree

_IN_STORE: Final = lazy_pattern(
    r"(?:A[A-Z2-7]{55}(?:/(?:streams|_js_)(?:/[^./]+)*"
    r"(?:/(?:meta\.(?:inf|sum|key)|\d+\.(?:blk|key)|index\.db|o\.dat|(?:peers|tav)\.idx|snap\.\d+\.\d+))?)?)?"
)
"""The paths that a server uses in its store. Copies and notes of an operator have other names."""

_IN_RESOLVER: Final = lazy_pattern(r"(?:A[A-Z2-7]{55}\.jwt)?")
_MAX_LINKS: Final = 8
_MAX_TIMES: Final = 5
"""Entries whose time of change is read."""


def denied_in_store(store: Path, tree: Tree | None, user: int, files: FileSystem) -> Iterator[DeniedData]:
    """Yield the parts of a JetStream store that the server's ``user`` cannot use, because another user owns them.

    ``store`` is the directory ``jetstream``, and ``tree`` is its listing. Its parent, the store_dir, is reported too if
    it is in the way, unless other programs keep files there.
    """
    if _is_redirected(store, user, files):
        return
    denied_paths = _denied_paths(tree, user, is_store=True)
    is_store_denied = "" in denied_paths  # the paths are relative to the store
    store_dir = files.resolve(store.parent)
    entry = files.entry(store_dir)
    if entry is not None and entry.user != user:
        is_in_the_way = _blocks_store(entry, store, user, files) or is_store_denied
        if is_in_the_way and _contains_only_store(store_dir, files):
            yield DeniedData(str(store_dir), str(store_dir), entry.user, files.changed_at(store_dir), is_tree=False)
    if tree is not None and denied_paths:
        yield _summarize_denied(store, tree, denied_paths, files)


def _blocks_store(store_dir: PathEntry, store: Path, user: int, files: FileSystem) -> bool:
    """Tell whether a store_dir of another owner keeps ``user`` from entering it, or from creating a missing store."""
    cannot_enter = not store_dir.mode & (stat.S_IXGRP | stat.S_IXOTH)
    cannot_create_store = not files.exists(store) and _is_denied(store_dir, user)
    return cannot_enter or cannot_create_store


def denied_in_resolver(directory: Path, tree: Tree | None, user: int, files: FileSystem) -> Iterator[DeniedData]:
    """Yield what ``user`` cannot use of the directory of a resolver, unless that directory serves other purposes."""
    denied = _denied_paths(tree, user, is_store=False)
    if tree is None or not denied or _is_redirected(directory, user, files):
        return
    names = [path for path in tree.entries if path]
    has_only_jwts = bool(names) and all(is_account_key(name.partition(".")[0]) or ".jwt" in name for name in names)
    if has_only_jwts or files.resolve(directory).name == "accounts":
        yield _summarize_denied(directory, tree, denied, files)


def denied_configs(paths: Iterable[Path], user: int, files: FileSystem) -> Iterator[DeniedData]:
    """Yield the configuration files that ``user`` cannot read, because another user owns them. Links are left out."""
    for path in paths:
        entry = files.entry(path)
        is_foreign_file = entry is not None and stat.S_ISREG(entry.mode) and entry.user != user
        if entry is not None and is_foreign_file and cannot_read(user, entry.user, entry.mode):
            real_path = str(files.resolve(path))
            yield DeniedData(real_path, real_path, entry.user, files.changed_at(path), is_tree=False)


def _is_redirected(directory: Path, user: int, files: FileSystem, depth: int = 0) -> bool:
    """Tell whether a link of another user than root leads to a directory that is not ``user``'s.

    A repair would give that directory to the user, who could so choose any of the host's.
    """
    real_directory = files.resolve(directory)
    target = files.entry(real_directory)
    if real_directory == directory or (target is not None and target.user == user):
        return False
    for path in (directory, *directory.parents):
        link = files.entry(path)
        if link is None or not stat.S_ISLNK(link.mode):
            continue
        if link.user or depth > _MAX_LINKS or _is_redirected(path.parent / link.target, user, files, depth + 1):
            return True
    return False


def _denied_paths(tree: Tree | None, user: int, *, is_store: bool) -> list[str]:
    """Return the relative paths that the server uses and may not change, the upper ones first."""
    if tree is None:
        return []
    used = _IN_STORE if is_store else _IN_RESOLVER
    denied = [path for path, entry in tree.entries.items() if _is_denied(entry, user) and used.fullmatch(path)]
    return sorted(denied, key=lambda path: (path.count("/"), path))


def _is_denied(entry: PathEntry, user: int) -> bool:
    """Tell whether a user surely cannot write an entry. The bits of the group also show the mask of an ACL."""
    return entry.user != user and not stat.S_ISLNK(entry.mode) and not entry.mode & (stat.S_IWGRP | stat.S_IWOTH)


def cannot_read(user: int | None, owner: int, mode: int) -> bool:
    """Tell whether a user surely cannot read a file. The user's groups are unknown, so their bit counts as access."""
    if not user:
        return False
    return not mode & (stat.S_IRUSR if owner == user else stat.S_IRGRP | stat.S_IROTH)


def _contains_only_store(store_dir: Path, files: FileSystem) -> bool:
    """Tell whether a store_dir is not shared with other programs, as /var/lib is."""
    listing = files.own_rights.list_directory(store_dir, MAX_ENTRIES)
    names = [name for name in items_of(listing) if name != "lost+found"]
    own_prefixes = ("jetstream", POINT_PREFIX, UNFINISHED_COPY)
    are_all_own = all(name.startswith(own_prefixes) or ".before-" in name for name in names)
    return are_all_own and (bool(names) or store_dir.name == "storage")


def _summarize_denied(directory: Path, tree: Tree, denied_paths: list[str], files: FileSystem) -> DeniedData:
    """Describe the denied paths of a directory by the uppermost one, its owner, and the earliest change."""
    real_directory = files.resolve(directory)
    change_times = [files.changed_at(real_directory / path) for path in denied_paths[:_MAX_TIMES]]
    earliest_change = min((time for time in change_times if time is not None), default=None)
    example = denied_paths[0]
    return DeniedData(str(real_directory), str(real_directory / example), tree.entries[example].user, earliest_change)
