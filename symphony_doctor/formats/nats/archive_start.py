"""Rewriting of the header of a stream.arc.s2, so that a server reserves less space for the restore."""

from __future__ import annotations

import json
from typing import BinaryIO, Final

from msgspec.structs import replace

from symphony_doctor.formats.nats.s2 import S2Error, decode_stream, uvarint
from symphony_doctor.formats.nats.stream_archive import END, MAGIC, S2_HEAD, TAR, ArchiveEntry, chunks_of, name_of

_LARGEST_CHUNK: Final = 4 * 1024 * 1024
_MORE: Final = 0x80


def unsized_start(file: BinaryIO, *, has_consumers: bool = True) -> bytes:
    """Read the first chunks of an archive, and return them with a size of 0. Reads nothing of a tar file.

    A server reserves the announced size, and otherwise counts each message as it stores it. Raises ``ValueError``.
    """
    at = file.tell()
    content = bytearray()
    is_tar = name_of(file.read(64)) == TAR
    file.seek(at)
    if is_tar:
        return b""

    def take(count: int) -> bytes:
        while len(content) < count:
            if not (header := file.read(4)):
                raise S2Error("the data is cut off")
            content.extend(decode_stream(header + file.read(int.from_bytes(header[1:], "little")), _LARGEST_CHUNK))
        taken = bytes(content[:count])
        content[:count] = b""
        return taken

    def number() -> int:
        raw = take(1)
        while raw[-1] >= _MORE:
            raw += take(1)
        return uvarint(raw)[0]

    def entry() -> ArchiveEntry:
        name, time, sequence, headers, data = (number() for _ in END)
        return ArchiveEntry(take(name), time >> 1, sequence, take(headers), take(data))

    take(len(MAGIC))
    first = entry()
    state = {**json.loads(first.data), "bytes": 0}
    for _ in range(0 if has_consumers else state.pop("consumer_count", 0)):
        entry()
    return S2_HEAD + chunks_of(MAGIC + replace(first, data=json.dumps(state).encode()).encode() + content)
