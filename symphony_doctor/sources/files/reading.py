"""Reads files and directories of unknown condition: bounded, never waiting, never writing."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Final

from symphony_doctor.common.errors import InputError
from symphony_doctor.formats.encodings import as_utf8
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen

_KINDS = (
    (stat.S_ISDIR, "a directory"),
    (stat.S_ISFIFO, "a FIFO"),
    (stat.S_ISSOCK, "a socket"),
    (stat.S_ISCHR, "a character device"),
    (stat.S_ISBLK, "a block device"),
)


READING: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
"""Flags that open any file type without blocking, even a FIFO."""


class ServiceDeniedError(PermissionError):
    """The user of a node's service may not read a path."""

    def __init__(self, path: Path | str) -> None:
        super().__init__(errno.EACCES, "the user that runs Symphony may not read it", str(path))


def read_file(path: Path | str, limit: int) -> Evidence[bytes]:
    """Read a regular file of at most ``limit`` bytes.

    A FIFO, a device, a directory or a larger file is not read at all. Never raises ``OSError``.
    """
    where = str(path)
    try:
        handle = open_for_reading(path)
    except (OSError, ValueError) as error:
        return read_failure(error, where, "a file")
    return read_open(handle, limit, where)


def read_text(path: Path | str, limit: int) -> Evidence[bytes]:
    """Read a text file that a person saved, as ``read_file`` does, and return it in UTF-8 without a byte order mark.

    Not for files that the server reads or the doctor changes: their encoding is evidence.
    """
    content = read_file(path, limit)
    return content if isinstance(content, Missing) else Seen(as_utf8(content.value), content.where)


_OPTION_FILE_LIMIT = 1024 * 1024


def read_raw(path: Path, option: str, limit: int = _OPTION_FILE_LIMIT) -> bytes:
    """Read a text file that an option names. Raises ``InputError``."""
    content = read_text(path, limit)
    if isinstance(content, Missing):
        raise InputError(f"{option}: {content.why}")
    return content.value


def read_files(folder: Path | str, names: Sequence[str], limit: int) -> Iterator[Evidence[bytes]]:
    """Yield the content of many files below a folder, or for each the reason why it was not read.

    The folder is opened only once. The names may lead through further folders.
    """
    prefix = f"{os.fspath(folder)}{os.sep}"
    try:
        directory = open_for_reading(folder, os.O_DIRECTORY)
    except (OSError, ValueError) as error:
        yield from (read_failure(error, prefix + name, "a file") for name in names)
        return
    try:
        for name in names:
            try:
                handle = os.open(name, READING, dir_fd=directory)
            except (OSError, ValueError) as error:
                yield read_failure(error, prefix + name, "a file")
            else:
                yield read_open(handle, limit, prefix + name)
    finally:
        os.close(directory)


def read_open(handle: int, limit: int, where: str) -> Evidence[bytes]:
    """Read a regular file of at most ``limit`` bytes from a descriptor, and close it. ``where`` is its path."""
    try:
        status = os.fstat(handle)
        if not stat.S_ISREG(status.st_mode):
            return wrong_file_kind(status.st_mode, where, "a file")
        if status.st_size > limit:
            return too_large(status.st_size, limit, where)
        # request one extra byte: if it does not come, the end is reached without a second call
        data = os.read(handle, min(status.st_size, limit) + 1)
        if len(data) == status.st_size:
            return Seen(data, where)
        return _read_rest(handle, data, limit, where)
    except OSError as error:
        return read_failure(error, where, "a file")
    finally:
        os.close(handle)


def _read_rest(handle: int, first_bytes: bytes, limit: int, where: str) -> Evidence[bytes]:
    """Finish reading a file whose size differs from ``st_size``: it is changing, or it is in /proc."""
    data = bytearray(first_bytes)
    while len(data) <= limit and (chunk := os.read(handle, limit + 1 - len(data))):
        data += chunk
    if len(data) > limit:
        return Missing.of(Reason.TOO_LARGE, where, f"it grew beyond {limit:,} bytes while it was read")
    return Seen(bytes(data), where)


def open_for_reading(path: Path | str, flags: int = 0) -> int:
    """Open a path without blocking, and return its descriptor. Raises as ``os.open`` does."""
    return os.open(path, READING | flags)


def list_directory(path: Path | str | int, limit: int, where: str | None = None) -> Evidence[tuple[str, ...]]:
    """Return the sorted names in a directory, refusing one with more than ``limit`` entries."""
    where = where or str(path)
    try:
        with os.scandir(path) as entries:
            names = [entry.name for entry in islice(entries, limit + 1)]
    except (OSError, ValueError) as error:
        return read_failure(error, where, "a directory")
    if len(names) > limit:
        return Missing.of(Reason.TOO_MANY_ENTRIES, where, f"{limit:,}")
    return Seen(tuple(sorted(names)), where)


def directory_at(path: Path) -> Evidence[Path]:
    """Return the path if it is a directory, else the reason why not. Never raises ``OSError``."""
    try:
        mode = path.stat().st_mode
    except (OSError, ValueError) as error:
        return read_failure(error, str(path), "a directory")
    if stat.S_ISDIR(mode):
        return Seen(path, str(path))
    kind = "a file" if stat.S_ISREG(mode) else _kind(mode)
    return Missing.of(Reason.WRONG_KIND, str(path), f"{kind}; expected a directory")


def is_directory(path: Path) -> bool:
    """Tell whether there is a directory, as far as permissions let it be seen. Never raises."""
    return os.path.isdir(path)  # noqa: PTH112 - Path.is_dir raises where a parent may not be entered


def read_link(path: Path | str) -> str | None:
    """Return the text of a link; ``None`` if it cannot be read."""
    try:
        return os.readlink(path)  # noqa: PTH115 - a link in /proc need not contain a path
    except OSError:
        return None


def read_failure(error: OSError | ValueError, where: str, expected: str) -> Missing:
    """Convert an error from reading a path to ``Missing``. ``expected`` is the file type, such as ``a file``."""
    if not isinstance(error, OSError):
        # Python 3.14 prefixes the name of the function, which differs between callers
        return Missing.of(Reason.WRONG_KIND, repr(where), f"not a valid path: {str(error).rpartition(': ')[2]}")
    if error.errno == errno.ENOENT:
        return Missing.of(Reason.NOT_FOUND, where)
    if isinstance(error, ServiceDeniedError):
        return Missing.of(Reason.SERVICE_DENIED, where)
    if error.errno in {errno.EACCES, errno.EPERM}:
        return Missing.of(Reason.PERMISSION_DENIED, where)
    if error.errno == errno.ELOOP:
        return Missing.of(Reason.LINK_LOOP, where)
    if error.errno == errno.ENOTDIR:
        return Missing.of(Reason.NO_DIRECTORY_IN_PATH, where, expected)
    return Missing.of(Reason.UNREADABLE, where, (error.strerror or "cannot be read").lower())


def too_large(size: int, limit: int, where: str) -> Missing:
    """Return the ``Missing`` for a file that exceeds the size limit."""
    return Missing.of(Reason.TOO_LARGE, where, f"{size:,} bytes; expected at most {limit:,}")


def wrong_file_kind(mode: int, where: str, expected: str) -> Missing:
    """Return the ``Missing`` for a path with an unexpected file type."""
    return Missing.of(Reason.WRONG_KIND, where, f"{_kind(mode)}; expected {expected}")


def _kind(mode: int) -> str:
    return next((word for test, word in _KINDS if test(mode)), "not a regular file")


def text_of(found: Evidence[bytes]) -> str:
    """Return the text of an optional file, or an empty string if it was not read."""
    return found.value.decode("utf-8", "replace") if isinstance(found, Seen) else ""
