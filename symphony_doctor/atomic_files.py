"""Atomic replacement of a file: after any failure, either the old file or the new one is there, complete.

The new content is written next to the file, with the old one's owner, mode and attributes, and synced. The old file
gets a second name as a backup. Then the new one is renamed over it.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from symphony_doctor.model.action import RepairFailed, RepairRefused
from symphony_doctor.model.evidence import Missing
from symphony_doctor.sources.files.reading import read_file

LIMIT = 8 * 1024 * 1024
_NO_LINKS = frozenset({errno.EPERM, errno.ENOTSUP, errno.EMLINK, errno.ENOSYS, errno.EOPNOTSUPP})


def digest(content: bytes | None) -> str | None:
    """Return the SHA-256 of a file's content; ``None`` stands for no file."""
    return None if content is None else hashlib.sha256(content).hexdigest()


def read(path: Path) -> bytes | None:
    """Read a file; ``None`` if it does not exist. Raises ``RepairRefused`` if it cannot be read."""
    found = read_file(path, LIMIT)
    if not isinstance(found, Missing):
        return found.value
    if found.is_absence:
        return None
    raise RepairRefused(found.why)


def replace(path: Path, expected: bytes | None, content: bytes | None, kept: Path | None) -> None:
    """Replace a file that still has the ``expected`` content; ``None`` stands for no file.

    ``kept`` is the backup name of the old file, in the same directory. Raises ``RepairRefused`` if the content has
    changed, and ``RepairFailed`` on a file system error. After an error or an interrupt, the file is unchanged, and
    neither ``kept`` nor a temporary file remains.
    """
    real = Path(os.path.realpath(path))
    _must_be(real, expected, f"{path} changed since it was read")
    temporary = _temporary(real)
    is_keeping = False
    try:
        if content is not None:
            _write_beside(temporary, real, content)
        # another process may have saved the file while the new one was written
        _must_be(real, expected, f"{path} changed while its new content was written")
        if kept is not None and expected is not None:
            is_keeping = True
            _keep(real, kept)
        if content is None:
            real.unlink(missing_ok=True)
        else:
            temporary.replace(real)
    except BaseException as error:
        # an interrupt can come right after the rename, so only the disk shows whether it happened
        is_replaced = not os.path.lexists(real if content is None else temporary)
        if kept is not None and is_keeping and not is_replaced:
            _remove(kept)
        if isinstance(error, OSError):
            raise RepairFailed(
                f"{path}: {(error.strerror or 'cannot write the file').lower()}; the file was not changed"
            ) from None
        raise
    finally:
        _remove(temporary)
    # the new file is in place, so a failed sync of the directory is not a failed replacement
    with contextlib.suppress(OSError):
        synchronise(real.parent)


def _must_be(real: Path, expected: bytes | None, otherwise: str) -> None:
    if read(real) != expected:
        raise RepairRefused(otherwise)


def discard(path: Path, kept: Path, expected: str) -> bool:
    """Remove the files that an interrupted replacement of ``path`` left. Return true if there were any.

    ``kept`` is removed only if its SHA-256 is ``expected``. Raises ``RepairFailed``.
    """
    temporary = _temporary(Path(os.path.realpath(path)))
    left = [each for each in (temporary, kept) if os.path.lexists(each)]
    if kept in left and digest(read(kept)) != expected:
        left.remove(kept)
    try:
        for each in left:
            each.unlink(missing_ok=True)
    except OSError as error:
        raise RepairFailed(f"{path}: {(error.strerror or 'cannot remove the file').lower()}") from None
    return bool(left)


def _temporary(real: Path) -> Path:
    return real.with_name(f".{real.name}.symphony-doctor")


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):
        path.unlink(missing_ok=True)


def _write_beside(temporary: Path, real: Path, content: bytes, *, is_copy: bool = False) -> None:
    # a killed doctor may have left this file; no other process uses it while the lock is held
    temporary.unlink(missing_ok=True)
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        write_all(handle, content)
        _take_after(handle, real)
        if is_copy:
            old = real.stat()
            os.utime(temporary, ns=(old.st_atime_ns, old.st_mtime_ns))
        os.fsync(handle)
    finally:
        os.close(handle)


def _take_after(handle: int, real: Path) -> None:
    """Copy owner, mode and attributes from the old file; without an old file, the owner of the directory."""
    try:
        old = real.stat()
    except FileNotFoundError:
        owner = real.parent.stat()
        if owner.st_uid == 0:
            # a service that writes there through its group could not read a private file of root
            owner = next((it for each in real.parent.glob(f"*{real.suffix}") if (it := each.lstat()).st_uid), owner)
        os.fchown(handle, owner.st_uid, owner.st_gid)
        return
    os.fchown(handle, old.st_uid, old.st_gid)
    os.fchmod(handle, stat.S_IMODE(old.st_mode))
    for name in os.listxattr(real):
        os.setxattr(handle, name, os.getxattr(real, name))


def _keep(real: Path, kept: Path) -> None:
    """Back up the old file by a hard link, which needs no space and keeps its times; by a copy if links fail."""
    kept.unlink(missing_ok=True)
    try:
        os.link(real, kept)
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        old = read(real)
        if old is not None:
            _write_beside(kept, real, old, is_copy=True)


def write_all(handle: int, content: bytes) -> None:
    """Write all of ``content``, continuing after short writes."""
    left = memoryview(content)
    while left:
        left = left[os.write(handle, left) :]


def synchronise(path: Path | str) -> None:
    """Sync a file, or a directory so that new and renamed files in it survive a crash."""
    handle = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


@contextlib.contextmanager
def writing(path: Path) -> Iterator[int]:
    """Yield the descriptor of a private file, which is synced and replaces ``path`` unless the block raises."""
    temporary = path.with_suffix(".new")
    handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        try:
            yield handle
            os.fsync(handle)
        finally:
            os.close(handle)
        temporary.replace(path)
    except BaseException:
        _remove(temporary)
        raise
    synchronise(path.parent)
