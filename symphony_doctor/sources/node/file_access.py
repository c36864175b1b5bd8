"""Reads which users of a host can read a file."""

from __future__ import annotations

import re
import stat
from pathlib import Path
from typing import Final

from symphony_doctor.model.file_access import FileAccess
from symphony_doctor.sources.files.file_system import FileSystem

_SERVER: Final = re.compile(rb"(?:^|[\0/])(?:symphony|nats-server)\0")


def may_be_public(path: Path, files: FileSystem) -> bool:
    """Tell whether a file is world-readable or a link. Its directories or its target then decide the access."""
    entry = files.entry(path)
    return entry is not None and bool(stat.S_ISLNK(entry.mode) or entry.mode & stat.S_IROTH)


def read_access(path: Path, store: Path | None, files: FileSystem) -> FileAccess | None:
    """Return the permissions of a file; ``None`` if they are unknown, or are those inside a container."""
    real = files.resolve(path) if may_be_public(path, files) else path
    entry = files.entry(real)
    if entry is None or not stat.S_ISREG(entry.mode):
        return None
    mode = stat.S_IMODE(entry.mode)
    if not mode & stat.S_IROTH:
        return FileAccess(str(real), mode, entry.user, is_public=False)
    above = [files.entry(each) for each in real.parents]
    data = files.entry(files.resolve(store)) if store is not None else None
    # Kubernetes mounts a Secret through a directory such as ..2026_01_31, and other users are outside the pod
    if None in above or any(each.startswith("..") for each in real.parts):
        return None
    is_public = all(each is not None and each.mode & stat.S_IXOTH for each in above)
    return FileAccess(str(real), mode, entry.user, is_public, data.user if data and is_public else None)


def is_in_container_of_server(processes: Path = Path("/proc")) -> bool:
    """Tell whether the doctor runs in the container of a node: the first process is the server, or starts it."""
    try:
        return _SERVER.search((processes / "1" / "cmdline").read_bytes()) is not None
    except OSError:
        return False
