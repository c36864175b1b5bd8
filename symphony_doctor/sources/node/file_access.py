"""Reads which users of a host can read a file."""

from __future__ import annotations

import re
import stat
from pathlib import Path
from typing import Final

from symphony_doctor.model.file_access import FileAccess
from symphony_doctor.sources.files.entries import PathEntry
from symphony_doctor.sources.files.file_system import FileSystem

_SERVER: Final = re.compile(rb"(?:^|[\0/])(?:symphony|nats-server)\0")


def may_be_public(path: Path, files: FileSystem) -> bool:
    """Tell whether a file is world-readable or a link. Its directories or its target then decide the access."""
    entry = files.entry(path)
    return entry is not None and bool(stat.S_ISLNK(entry.mode) or entry.mode & stat.S_IROTH)


def read_access(path: Path, store: Path | None, files: FileSystem) -> FileAccess | None:
    """Return the permissions of a file; ``None`` if they are unknown, or do not matter, as in a mounted Secret.

    For a file that all users can read, the result includes the owner of ``store``. That user runs the server, and
    must keep its access when a remedy restricts the file.
    """
    # the real path matters only for a link or a world-readable file
    real_path = files.resolve(path) if may_be_public(path, files) else path
    entry = files.entry(real_path)
    if entry is None or not stat.S_ISREG(entry.mode):
        return None
    mode = stat.S_IMODE(entry.mode)
    if not mode & stat.S_IROTH:
        return FileAccess(str(real_path), mode, entry.user, is_public=False)
    return _access_of_world_readable(real_path, entry, store, files)


def _access_of_world_readable(
    real_path: Path, entry: PathEntry, store: Path | None, files: FileSystem
) -> FileAccess | None:
    """Return the permissions of a file whose mode lets all users read it. ``entry`` has its mode and owner.

    The file is public only if all users may also enter every directory above it. The result then includes the owner
    of ``store``, who runs the server and must keep access to the file. Return ``None`` if the permissions of one of
    the directories are unknown, or if the file is in a mounted Secret, where they do not matter.
    """
    mode = stat.S_IMODE(entry.mode)

    parents = [files.entry(directory) for directory in real_path.parents]
    store_entry = files.entry(files.resolve(store)) if store is not None else None
    if None in parents or _is_kubernetes_secret(real_path):
        return None
    is_public = all(map(_can_everybody_enter, parents))
    store_owner = store_entry.user if store_entry and is_public else None
    return FileAccess(str(real_path), mode, entry.user, is_public, store_owner)


def _is_kubernetes_secret(real_path: Path) -> bool:
    """Tell whether a file is in a mounted Secret, which Kubernetes puts in a directory such as ``..2026_01_31``.

    Its permissions do not matter, because all other users are outside the pod.
    """
    return any(part.startswith("..") for part in real_path.parts)


def _can_everybody_enter(directory: PathEntry | None) -> bool:
    """Tell whether a directory is known to give all users the permission to enter it."""
    return directory is not None and bool(directory.mode & stat.S_IXOTH)


def is_in_container_of_server(processes: Path = Path("/proc")) -> bool:
    """Tell whether the doctor runs in the container of a node: the first process is the server, or starts it."""
    try:
        return _SERVER.search((processes / "1" / "cmdline").read_bytes()) is not None
    except OSError:
        return False
