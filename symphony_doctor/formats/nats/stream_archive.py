"""The archive of a stream's snapshot, compressed with S2: a tar file, or since NATS 2.15 a list of entries.

nats-server: stream_backup.go and archive/archive.go; for tar, streamSnapshot in filestore.go.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterator
from typing import BinaryIO, Final

from msgspec import Struct

from symphony_doctor.formats.nats.s2 import S2Error, checksum, decode_stream, varint

META: Final = "backup.json"
TAR: Final = "stream.tar.s2"
ENTRIES: Final = "stream.arc.s2"
"""The names that ``nats backup`` uses."""

MAGIC: Final = b"NATSARC1"
S2_HEAD: Final = b"\xff\x06\x00\x00S2sTwO"
END: Final = bytes(5)
"""The entry that ends an archive."""

_LARGEST_CHUNK: Final = 4 * 1024 * 1024
_CHUNK: Final = 256 * 1024
_PLAIN: Final = 1
_HEADER: Final = 4
_RECORD: Final = 512
_TAR_END: Final = 2 * _RECORD
_TAR_ERROR: Final = b"errors.txt\0"
_MORE: Final = 0x80


class Entry(Struct, frozen=True):
    """A message, or without a ``sequence`` the state of the stream or of a consumer. ``time`` is in nanoseconds."""

    name: bytes
    time: int
    sequence: int
    headers: bytes
    data: bytes

    def encode(self) -> bytes:
        """Return the entry as it is in an archive."""
        numbers = len(self.name), max(0, self.time) << 1, self.sequence, len(self.headers), len(self.data)
        return b"".join((*map(varint, numbers), self.name, self.headers, self.data))


def name_of(start: bytes) -> str:
    """Return the file name of an archive by its first bytes. S2 cannot compress the start of its first chunk."""
    return ENTRIES if MAGIC in start[:40] else TAR


def chunks_of(data: bytes) -> bytes:
    """Return data as S2 chunks without compression."""
    chunks = []
    for at in range(0, len(data), _CHUNK):
        part = data[at : at + _CHUNK]
        chunks += [bytes((_PLAIN,)), (len(part) + 4).to_bytes(3, "little"), checksum(part), part]
    return b"".join(chunks)


def _places(file: BinaryIO) -> Iterator[tuple[int, int]]:
    """Yield offset and size of each S2 chunk, with its header. Raises ``S2Error`` if the last is cut off."""
    at, end = 0, file.seek(0, os.SEEK_END)
    while at < end:
        file.seek(at)
        size = _HEADER + int.from_bytes(file.read(_HEADER)[1:], "little")
        if at + size > end:
            raise S2Error("the data is cut off")
        yield at, size
        at += size


def _decoded(file: BinaryIO, at: int, size: int) -> bytes:
    file.seek(at)
    return decode_stream(file.read(size), _LARGEST_CHUNK)


def tail_of(file: BinaryIO, least: int) -> tuple[int, bytes]:
    """Return the offset and the content of the last chunks that have ``least`` bytes. Raises ``S2Error``."""
    start, content = 0, b""
    for start, size in reversed(deque(_places(file), 8)):
        content = _decoded(file, start, size) + content
        if len(content) >= least:
            break
    return start, content


def flaw_of(file: BinaryIO, name: str) -> str:
    """Return why a received archive is not complete; empty if it is.

    NATS 2.10 reports a failed snapshot only in the last file of the tar. Since 2.15 the server always reports it.
    """
    try:
        _, tail = tail_of(file, _TAR_END + 2 * _RECORD) if name == TAR else (deque(_places(file), 0), b"")
    except S2Error as error:
        return str(error)
    if name == TAR and not tail.endswith(bytes(_TAR_END)):
        return "the data is cut off"
    if tail[-_TAR_END - 2 * _RECORD :].startswith(_TAR_ERROR):
        return tail[-_TAR_END - _RECORD :].rstrip(b"\0").decode("utf-8", "replace")
    return ""


class _Reader:
    """The uncompressed content of an archive, read one chunk at a time."""

    def __init__(self, file: BinaryIO) -> None:
        self._chunks = (_decoded(file, at, size) for at, size in _places(file))
        self._buffer = bytearray()

    def take(self, count: int) -> bytes:
        while len(self._buffer) < count:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise S2Error("the data is cut off")
            self._buffer += chunk
        taken = bytes(self._buffer[:count])
        del self._buffer[:count]
        return taken

    def number(self) -> int:
        value = 0
        for shift in range(0, 70, 7):
            byte = self.take(1)[0]
            value |= byte % _MORE << shift
            if byte < _MORE:
                return value
        raise S2Error("a number is too long")


def entries_of(file: BinaryIO) -> Iterator[Entry]:
    """Yield the entries of a stream.arc.s2. Raises ``S2Error``."""
    reader = _Reader(file)
    if reader.take(len(MAGIC)) != MAGIC:
        raise S2Error("not an archive of NATS 2.15")
    while any(numbers := [reader.number() for _ in END]):
        name, time, sequence, headers, data = numbers
        yield Entry(reader.take(name), time >> 1, sequence, reader.take(headers), reader.take(data))
