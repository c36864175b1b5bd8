"""A child process that reads every meta.inf of a store and writes the contents to standard output.

``read_ahead`` runs this file with only the standard library: ``python -I -S FILE N P [USER GROUP...]``. N is the
open descriptor of the store, and P is the nice value. Root reads as USER, with these groups.
"""

from __future__ import annotations

import marshal
import os
import select
import sys
from collections import deque
from collections.abc import Iterator
from hashlib import blake2b

_MAX_BYTES = 8 * 1024
"""Size limit of a meta.inf, in bytes. The parent process reads larger ones."""

_MARSHAL_VERSION = 2
"""The version of marshal that writes equal values alike."""

_BATCH_BYTES = 256 * 1024
"""Bytes that are sent at once."""

_MAX_BUFFERED_BYTES = 16 * 1024 * 1024
"""Most bytes that are buffered while the parent is not reading."""


def accounts(store: int) -> Iterator[tuple[str, dict[str, bytes | None]]]:
    """Yield each account of a store in order, with the meta.inf of its streams.

    The content is ``None`` if the file is unreadable, empty, too large, or behind a symbolic link.
    """
    for account in sorted(os.listdir(store)):
        try:
            folder = _open(store, account, "streams", os.O_DIRECTORY)
        except OSError:
            continue
        try:
            yield account, {name: _read_meta(folder, name) for name in sorted(os.listdir(folder))}
        finally:
            os.close(folder)


def _read_meta(folder: int, name: str) -> bytes | None:
    """Return the meta.inf of the stream ``name``; ``None`` if it is unreadable, empty or too large.

    ``folder`` is the file descriptor of the directory that contains the stream. The flags keep a FIFO or a terminal
    in the file's place from blocking or affecting the process.
    """
    try:
        handle = _open(folder, name, "meta.inf", os.O_NONBLOCK | os.O_NOCTTY)
    except OSError:
        return None
    try:
        data = os.read(handle, _MAX_BYTES)
    except OSError:
        data = b""
    finally:
        os.close(handle)
    # an empty read may come from a FIFO or a device
    return data if 0 < len(data) < _MAX_BYTES else None


def _open(folder: int, directory: str, name: str, flags: int) -> int:
    """Open ``directory/name`` below a folder for reading. Raises ``OSError``, also if one of the two is a link."""
    inner = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
    try:
        return os.open(name, os.O_RDONLY | os.O_NOFOLLOW | flags, dir_fd=inner)
    finally:
        os.close(inner)


def _batches(store: int) -> Iterator[bytes]:
    """Yield the accounts of a store in marshalled batches. Each has its name, a digest, and its streams' meta.inf."""
    batch = []
    size = 0
    for account, streams in accounts(store):
        content = marshal.dumps(streams, _MARSHAL_VERSION)
        # no digest if a file was not read, because equal digests would not prove equal content
        digest = b"" if None in streams.values() else blake2b(content, digest_size=16).digest()
        batch.append((account, digest, content))
        size += len(content)
        if size > _BATCH_BYTES:
            yield marshal.dumps(batch)
            batch = []
            size = 0
    yield marshal.dumps(batch)


def main(store: int, output: int) -> None:
    """Write all batches to the pipe ``output``, each after its length. While the pipe is full, buffer some ahead."""
    os.set_blocking(output, False)
    waiting: deque[memoryview] = deque()
    for batch in _batches(store):
        waiting += (memoryview(len(batch).to_bytes(4, "little")), memoryview(batch))
        _write(output, waiting, _MAX_BUFFERED_BYTES)
    _write(output, waiting, 0)


def _write(output: int, waiting: deque[memoryview], max_waiting_bytes: int) -> None:
    """Write the ``waiting`` buffers as far as the pipe takes them. Block while too many bytes are left."""
    while waiting:
        try:
            written = os.write(output, waiting[0])
        except BlockingIOError:
            if sum(map(len, waiting)) <= max_waiting_bytes:
                return
            select.select([], [output], [])
            continue
        waiting[0] = waiting[0][written:]
        if not waiting[0]:
            waiting.popleft()


if __name__ == "__main__":
    descriptor, nice, *credentials = map(int, sys.argv[1:])
    os.nice(nice)
    if credentials:
        os.setgroups(credentials[1:])
        os.setegid(credentials[1])
        # the real user stays root, so that the service cannot trace this process
        os.seteuid(credentials[0])
    main(descriptor, sys.stdout.fileno())
