"""Directory locks that allow one repair at a time. They name their owner, and end with its process."""

from __future__ import annotations

import contextlib
import fcntl
import getpass
import json
import os
import socket
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from symphony_doctor.common.errors import LockedError, UsageError

NAME = ".symphony-doctor.lock"
_MAX_ATTEMPTS = 50
_MAX_BYTES = 4096

RENEWAL_SECONDS = 10.0
"""Seconds between two renewals of a lock."""

_EXPIRY_SECONDS = 60.0
"""Seconds after which a lock expires without a renewal, unless a process on this machine holds it."""


@contextlib.contextmanager
def locked(folders: Iterable[Path]) -> Iterator[None]:
    """Hold the lock of each folder: the journal's, and those of the nodes whose files may change.

    Raises ``LockedError``, which names the lock's owner. For folders on other hosts, see ``remote_lock``.
    """
    with contextlib.ExitStack() as stack:
        # a fixed order, so that two doctors never block each other
        for folder in sorted({Path(os.path.realpath(folder)) for folder in folders}):
            stack.enter_context(_hold_lock(folder / NAME))
        yield


@contextlib.contextmanager
def _hold_lock(path: Path) -> Iterator[None]:
    """Hold a lock file during the block: write this process into it as the owner, and remove the file at the end.

    A thread renews the file's time meanwhile, because doctors on other hosts cannot see the ``flock``.
    """
    handle = _acquire(path)
    try:
        # The lock also works without its content, so a full disk is not an error.
        with contextlib.suppress(OSError):
            # never overwrite a hard link to another file
            if os.fstat(handle).st_nlink == 1:
                os.ftruncate(handle, 0)
                os.pwrite(handle, json.dumps(lock_owner()).encode(), 0)
        has_ended = threading.Event()
        renewing = threading.Thread(target=_renew, args=(handle, has_ended), daemon=True)
        renewing.start()
        try:
            yield
        finally:
            has_ended.set()
            renewing.join()
    finally:
        with contextlib.suppress(OSError):
            path.unlink()
        os.close(handle)


def _renew(handle: int, has_ended: threading.Event) -> None:
    """Update the lock file's time periodically, because doctors on other hosts see only the file."""
    while not has_ended.wait(RENEWAL_SECONDS):
        with contextlib.suppress(OSError):
            os.utime(handle)


def _acquire(path: Path) -> int:
    """Lock a file without waiting, and return its descriptor. Raises ``LockedError`` or ``UsageError``.

    Try again only if the file was removed or replaced meanwhile.
    """
    for _ in range(_MAX_ATTEMPTS):
        handle = _open_lock_file(path)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            content = _read_and_close(handle)
            raise LockedError(locked_message(content, path)) from None
        if not _is_same_file(handle, path):
            # the previous owner removed the file between our open and our flock
            os.close(handle)
            continue
        if _is_held_remotely(handle):
            content = _read_and_close(handle)
            raise LockedError(locked_message(content, path))
        return handle
    raise LockedError(f"cannot lock {path}: other processes use it")


def _open_lock_file(path: Path) -> int:
    """Open or create a lock file. Raises ``LockedError`` if another user holds it, ``UsageError`` for other errors."""
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    except OSError as error:
        # only its owner can open a lock file, so a fresh one that denies access is held by another user
        if isinstance(error, PermissionError) and _was_renewed_recently(path):
            raise LockedError(locked_message(b"", path)) from None
        if path.is_symlink():
            raise UsageError(f"cannot lock {path.parent}: {NAME} is a symbolic link. Remove it") from None
        reason = error.strerror or "unknown error"
        raise UsageError(f"cannot lock {path}: {reason.lower()}") from None


def _was_renewed_recently(path: Path) -> bool:
    """Tell whether a lock file's modification time shows that it has not expired; false if that is unreadable."""
    try:
        return time.time() - path.stat().st_mtime < _EXPIRY_SECONDS
    except OSError:
        return False


def _read_and_close(handle: int) -> bytes:
    content = os.pread(handle, _MAX_BYTES, 0)
    os.close(handle)
    return content


def locked_message(content: bytes, place: object) -> str:
    """Return the error message that names the owner of a lock, from the ``content`` of the lock file at ``place``."""
    return f"another symphony-doctor is running: {_describe_owner(content)} ({place})"


def _is_held_remotely(handle: int) -> bool:
    """Tell whether a doctor on another host holds the lock. Such a doctor renews the file, but takes no ``flock``."""
    is_renewed = time.time() - os.fstat(handle).st_mtime < _EXPIRY_SECONDS
    # only `remote_lock` writes an id
    return is_renewed and b'"id"' in os.pread(handle, _MAX_BYTES, 0)


def _is_same_file(handle: int, path: Path) -> bool:
    """Tell whether a path still refers to an open file."""
    try:
        return os.path.samestat(os.fstat(handle), path.stat())
    except FileNotFoundError:
        return False


def lock_owner() -> dict[str, object]:
    """Return the content of a lock: this process, its host and its user."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = str(os.getuid())
    return {"pid": os.getpid(), "host": socket.gethostname(), "user": user, "since": int(time.time())}


def _describe_owner(content: bytes) -> str:
    """Describe the process that the JSON in a lock file names."""
    try:
        fields = json.loads(content)
        since = time.strftime("%H:%M:%S UTC", time.gmtime(int(fields["since"])))
        return f"process {int(fields['pid'])} of {fields['user']} on {fields['host']} since {since}"
    except (ValueError, KeyError, TypeError):
        return "unknown process"
