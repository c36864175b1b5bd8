"""Rewriting of the header of a stream.arc.s2, for the reserved space and the consumers of a restore."""

from __future__ import annotations

import json
from typing import BinaryIO, Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.s2 import S2Error, decode_stream, uvarint
from symphony_doctor.formats.nats.stream_archive import MAGIC, S2_HEAD, ArchiveEntry, ConsumerEdit, chunks_of

_MAX_CHUNK_BYTES: Final = 4 * 1024 * 1024
_CONTINUATION_BIT: Final = 0x80


def rewritten_start(file: BinaryIO, edit: ConsumerEdit | None, *, is_unsized: bool, has_consumers: bool) -> bytes:
    """Read the first chunks of an archive, and return a replacement for them. Raises ``ValueError``.

    The caller sends the rest of ``file`` unchanged. Consumers get the settings of ``edit``.
    Without ``has_consumers``, the replacement omits the consumers. With ``is_unsized``, the stream's size is 0: a
    server reserves the announced size for a restore, and otherwise counts each message as it stores it.

    The archive is compressed in S2 chunks. Its content is a magic number, an entry with the stream's state as JSON, an
    entry for each consumer, and then the messages.
    """
    reader = _EntryReader(file)
    reader.read_bytes(len(MAGIC))
    state_entry = reader.read_entry()
    state = json.loads(state_entry.data)
    if is_unsized:
        state["bytes"] = 0
    consumers = [reader.read_entry() for _ in range(state.get("consumer_count", 0))]
    if not has_consumers:
        state.pop("consumer_count", None)
        consumers = []
    entries = [replace(state_entry, data=json.dumps(state).encode())]
    for entry in consumers:
        consumer = json.loads(entry.data)
        if edit:
            consumer["config"] |= edit(entry.name.decode().removeprefix("consumers/"), consumer["config"])
        entries.append(replace(entry, data=json.dumps(consumer).encode()))
    # `unread` is the rest of the last chunk that was taken from the file, which must not be lost
    return S2_HEAD + chunks_of(MAGIC + b"".join(entry.encode() for entry in entries) + reader.unread)


class _EntryReader:
    """Reader of an archive that takes only as many S2 chunks from the file as it needs."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self.unread = bytearray()
        """the rest of the chunks that were decompressed"""

    def read_entry(self) -> ArchiveEntry:
        name_size, signed_time, sequence, headers_size, data_size = (self._read_number() for _ in range(5))
        name = self.read_bytes(name_size)
        headers = self.read_bytes(headers_size)
        data = self.read_bytes(data_size)
        return ArchiveEntry(name, signed_time >> 1, sequence, headers, data)

    def read_bytes(self, count: int) -> bytes:
        """Return the next bytes of the uncompressed content. Raises ``S2Error`` if the file ends before."""
        while len(self.unread) < count:
            header = self._file.read(4)  # the type of a chunk, and three bytes for its size
            if not header:
                raise S2Error("the data is cut off")
            body = self._file.read(int.from_bytes(header[1:], "little"))
            self.unread.extend(decode_stream(header + body, _MAX_CHUNK_BYTES))
        data = bytes(self.unread[:count])
        self.unread[:count] = b""
        return data

    def _read_number(self) -> int:
        encoded = self.read_bytes(1)
        while encoded[-1] >= _CONTINUATION_BIT:
            encoded += self.read_bytes(1)
        number, _ = uvarint(encoded)
        return number
