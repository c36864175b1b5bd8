"""Files on this machine: reads one with a limit, and writes the doctor's own, such as the journal and backups.

The files of a node are changed by ``changes.nodes.files``, also on this machine.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

from symphony_doctor.model.action import RepairRefused
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.files.reading import read_file

MAX_FILE_BYTES = 8 * 1024 * 1024


def digest(content: bytes | None) -> str | None:
    """Return the SHA-256 of a file's content; ``None`` stands for no file."""
    return None if content is None else hashlib.sha256(content).hexdigest()


def read(path: Path) -> bytes | None:
    """Read a file; ``None`` if it does not exist. Raises ``RepairRefused`` if it cannot be read."""
    content = read_file(path, MAX_FILE_BYTES)
    if not isinstance(content, Missing):
        return content.value
    if content.is_absence:
        return None
    raise RepairRefused(content.why)


def create_anew(temporary: Path) -> int:
    """Return the descriptor of a new private file. A leftover or a link under its name is removed, never written to."""
    temporary.unlink(missing_ok=True)
    return os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)


def write_all(handle: int, content: bytes) -> None:
    """Write all of ``content``, continuing after short writes."""
    remaining = memoryview(content)
    while remaining:
        written_bytes = os.write(handle, remaining)
        remaining = remaining[written_bytes:]


def synchronise(path: Path | str) -> None:
    """Sync a file, or a directory so that new and renamed files in it survive a crash."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


@contextlib.contextmanager
def writing(path: Path) -> Iterator[int]:
    """Replace a file atomically with what the block writes to the yielded file descriptor.

    The block writes to a private temporary file, which is then synced and renamed to ``path``. If the block raises,
    the temporary file is removed, and ``path`` stays unchanged.
    """
    temporary = path.with_suffix(".new")
    handle = create_anew(temporary)
    try:
        try:
            yield handle
            os.fsync(handle)
        finally:
            os.close(handle)
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    synchronise(path.parent)
