"""Directory locks that allow one repair at a time. They name their holder and end with its process."""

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

from symphony_doctor.errors import LockedError, UsageError

NAME = ".symphony-doctor.lock"
_TRIES = 50
_MAX_BYTES = 4096

RENEWAL = 10.0
"""Seconds between two renewals of a lock."""

VALID = 60.0
"""Seconds after which a lock expires without a renewal, unless a process on this machine holds it."""


@contextlib.contextmanager
def locked(folders: Iterable[Path]) -> Iterator[None]:
    """Hold the lock of each folder: the journal's, and those of the nodes whose files may change.

    Raises ``LockedError``, which names the holder. For folders on other hosts, see ``remote_lock``.
    """
    with contextlib.ExitStack() as stack:
        # a fixed order, so that two doctors never block each other
        for folder in sorted({Path(os.path.realpath(folder)) for folder in folders}):
            stack.enter_context(_held(folder / NAME))
        yield


@contextlib.contextmanager
def _held(path: Path) -> Iterator[None]:
    handle = _acquire(path)
    try:
        # on a full disk the holder cannot be written, but the lock still works
        with contextlib.suppress(OSError):
            os.ftruncate(handle, 0)
            os.pwrite(handle, json.dumps(holder()).encode(), 0)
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
    while not has_ended.wait(RENEWAL):
        with contextlib.suppress(OSError):
            os.utime(handle)


def _acquire(path: Path) -> int:
    for _ in range(_TRIES):
        try:
            handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        except OSError as error:
            with contextlib.suppress(OSError):
                # the lock of another user
                if isinstance(error, PermissionError) and time.time() - path.stat().st_mtime < VALID:
                    raise LockedError(locked_message(b"", path)) from None
            raise UsageError(f"cannot lock {path}: {(error.strerror or 'unknown error').lower()}") from None
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            content = os.pread(handle, _MAX_BYTES, 0)
            os.close(handle)
            raise LockedError(locked_message(content, path)) from None
        if _is_still(handle, path):
            if _is_held_remotely(handle):
                content = os.pread(handle, _MAX_BYTES, 0)
                os.close(handle)
                raise LockedError(locked_message(content, path))
            return handle
        # the previous holder removed the file between our open and our flock
        os.close(handle)
    raise LockedError(f"cannot lock {path}: other processes use it")


def locked_message(content: bytes, place: object) -> str:
    """Return the error message that names the holder of a lock."""
    return f"another symphony-doctor is running: {_describe(content)} ({place})"


def _is_held_remotely(handle: int) -> bool:
    """Tell whether a doctor on another host holds the lock. It uses only the file, not ``flock``."""
    is_renewed = time.time() - os.fstat(handle).st_mtime < VALID
    return is_renewed and b'"id"' in os.pread(handle, _MAX_BYTES, 0)


def _is_still(handle: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(handle), path.stat())
    except FileNotFoundError:
        return False


def holder() -> dict[str, object]:
    """Return the content of a lock: this process, its host and its user."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = str(os.getuid())
    return {"pid": os.getpid(), "host": socket.gethostname(), "user": user, "since": int(time.time())}


def _describe(content: bytes) -> str:
    try:
        found = json.loads(content)
        since = time.strftime("%H:%M:%S UTC", time.gmtime(int(found["since"])))
        return f"process {int(found['pid'])} of {found['user']} on {found['host']} since {since}"
    except (ValueError, KeyError, TypeError):
        return "unknown process"
