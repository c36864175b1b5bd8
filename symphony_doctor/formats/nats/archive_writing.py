"""Writing a stream's archive from parts of another one, and from further messages.

A tar file from here has no index.db and no deleted records. A server rebuilds its index from the blocks, and so loads
exactly the messages that were written (filestore.go, ``recoverMsgs``).
"""

from __future__ import annotations

import hashlib
import json
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from symphony_doctor.formats.nats import highway_hash
from symphony_doctor.formats.nats.fast_hashing import load_numpy_functions
from symphony_doctor.formats.nats.message_block import (
    HAS_HEADERS,
    RECORD_HEAD,
    TOMBSTONE,
    checksum_key,
    plain_checksums,
)
from symphony_doctor.formats.nats.stream_archive import (
    END,
    MAGIC,
    S2_HEAD,
    Archive,
    ArchiveEntry,
    ConsumerEdit,
    Span,
    chunks_of,
)

_MAX_BUFFER_BYTES: Final = 256 * 1024
_MAX_BLOCK_BYTES: Final = 4 * 1024 * 1024
_MAX_BLOCK_SEQUENCES: Final = 100_000
"""The range of sequences in a new block. A server needs memory for each, also for the deleted ones."""

_MIN_RECORDS_FOR_NUMPY: Final = 16
"""Records from which on NumPy hashes a block faster."""


class _S2Writer:
    """An S2 stream. Whole chunks of the ``source`` keep their compression; all other data is not compressed."""

    def __init__(self, source: Archive, write: Callable[[bytes], object]) -> None:
        self._source = source
        self._write = write
        self._buffer = bytearray()
        write(S2_HEAD)

    def add(self, data: bytes) -> None:
        self._buffer += data
        if len(self._buffer) >= _MAX_BUFFER_BYTES:
            self.flush()

    def copy(self, spans: Iterable[Span]) -> None:
        for span in _join_adjacent(spans):
            for data, is_chunk in self._source.pieces(span):
                if is_chunk:
                    self.flush()
                    self._write(data)
                else:
                    self.add(data)

    def flush(self) -> None:
        self._write(chunks_of(bytes(self._buffer)))
        self._buffer.clear()


def _join_adjacent(spans: Iterable[Span]) -> Iterator[Span]:
    """Join adjacent spans."""
    start = end = 0
    for span in spans:
        if span.start != end:
            yield Span(start, end)
            start = span.start
        end = span.end
    yield Span(start, end)


def write_entries(
    source: Archive,
    write: Callable[[bytes], object],
    state: Mapping[str, Any],
    kept: Iterable[Span],
    added: Iterable[ArchiveEntry],
) -> None:
    """Write a stream.arc.s2 that is a changed copy of ``source``.

    The copy has the stream's state with the fields of ``state`` replaced, all consumers, the messages of ``source`` at
    the spans ``kept``, and then the ``added`` messages.
    """
    output = _S2Writer(source, write)
    entries = source.entries()
    # an archive has the stream's state first, then its consumers, then its messages
    state_entry = next(entries)
    new_state = json.dumps({**json.loads(state_entry.data), **state}).encode()
    output.add(MAGIC + replace(state_entry, data=new_state).encode())
    for entry in entries:
        if entry.sequence:
            break  # the consumers have no sequence, and precede all messages
        output.add(entry.encode())
    output.copy(kept)
    for message in added:
        output.add(message.encode())
    output.add(END)
    output.flush()


class TarWriter:
    """A stream.tar.s2 with the settings and the consumers of another one. Add its blocks in rising order."""

    def __init__(self, source: Archive, write: Callable[[bytes], object], stream: str) -> None:
        self._stream = stream
        self._last_block = 0
        self._output = _S2Writer(source, write)
        self._output.copy(member.whole for member in source.members if not member.is_message_store)

    def copy_block(self, number: int, records: Sequence[Span]) -> None:
        """Add a block with records of the source. It must keep its number, on which their checksums depend."""
        if size := sum(span.end - span.start for span in records):
            self._output.add(_tar_header(f"msgs/{number}.blk", size))
            self._output.copy(records)
            self._output.add(_tar_padding(size))
            self._last_block = number

    def add_block(self, number: int, messages: Sequence[ArchiveEntry]) -> None:
        """Add a block with these messages."""
        if messages:
            self._output.add(_tar_member(f"msgs/{number}.blk", _encode_block(self._stream, number, messages)))
            self._last_block = number

    def append(self, messages: Iterable[ArchiveEntry]) -> None:
        """Add messages in new blocks after the last one. A block ends when it is large, or spans many sequences."""
        block: list[ArchiveEntry] = []
        size = 0
        for message in messages:
            if block and (size >= _MAX_BLOCK_BYTES or message.sequence - block[0].sequence >= _MAX_BLOCK_SEQUENCES):
                self.add_block(self._last_block + 1, block)
                block = []
                size = 0
            block.append(message)
            size += message.stored_size("file")
        self.add_block(self._last_block + 1, block)

    def finish(self, last_message: int, last_sequence: int) -> None:
        """End the archive. If the last sequence has no message, a tombstone keeps a server from using it again."""
        if last_message < last_sequence:
            self.append([ArchiveEntry(b"", time.time_ns(), last_sequence | TOMBSTONE, b"", b"")])
        self._output.add(bytes(2 * tarfile.BLOCKSIZE))
        self._output.flush()


def empty_tar(config: Mapping[str, Any], created: str) -> bytes:
    """Return the stream.tar.s2 of a stream without messages and consumers."""
    meta = json.dumps({"Created": created, **config}).encode()
    return b"".join(tar_of([("meta.inf", meta), ("meta.sum", _meta_checksum(config["name"], meta))]))


def tar_with_settings(source: Archive, stream: str, edit: ConsumerEdit) -> Iterator[bytes]:
    """Yield the parts of a copy of a stream.tar.s2, whose consumers have the settings of ``edit``."""
    kept = []
    added = []
    for member in source.members:
        meta = {} if member.name else _consumer_meta(source.content(member.content))
        name = meta.get("durable_name") or meta.get("Name", "")
        settings = edit(name, meta) if meta else {}
        if not settings:
            kept.append(member.whole)
            continue
        content = json.dumps({**meta, **settings}).encode()
        added.append(_tar_member(f"obs/{name}/meta.inf", content))
        # a server writes this checksum over the earlier one, which has the same length
        added.append(_tar_member(f"obs/{name}/meta.sum", _meta_checksum(f"{stream}/{name}", content)))
    yield S2_HEAD
    for span in _join_adjacent(kept):
        for data, is_chunk in source.pieces(span):
            yield data if is_chunk else chunks_of(data)
    yield chunks_of(b"".join(added) + bytes(2 * tarfile.BLOCKSIZE))


def _consumer_meta(content: bytes) -> dict[str, Any]:
    # the header of a file can have a shortened path, so its content decides
    try:
        meta = json.loads(content)
    except ValueError:
        return {}
    return meta if isinstance(meta, dict) and "ack_policy" in meta else {}


def _meta_checksum(owner: str, meta: bytes) -> bytes:
    return highway_hash.checksum(hashlib.sha256(owner.encode()).digest(), meta).hex().encode()


def tar_of(files: Iterable[tuple[str, bytes]]) -> Iterator[bytes]:
    """Yield the parts of a stream.tar.s2 with these files, each given as its path and its content."""
    yield S2_HEAD
    for path, content in files:
        yield chunks_of(_tar_member(path, content))
    yield chunks_of(bytes(2 * tarfile.BLOCKSIZE))


def _tar_header(name: str, size: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size
    member.mode = 0o600
    return member.tobuf(tarfile.PAX_FORMAT)


def _tar_padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)


def _tar_member(name: str, content: bytes) -> bytes:
    return _tar_header(name, len(content)) + content + _tar_padding(len(content))


def _encode_block(stream: str, number: int, messages: Sequence[ArchiveEntry]) -> bytes:
    """Return the content of a stream's block ``number``: for each message a record, followed by its checksum.

    The module ``message_block`` describes the format. The checksum covers everything but the lengths.
    """
    records = []
    checksum_inputs = []
    for message in messages:
        length = message.stored_size("file")
        sized_headers = b""
        if message.headers:
            # a bit of the length marks a record with headers
            length |= HAS_HEADERS
            sized_headers = len(message.headers).to_bytes(4, "little") + message.headers
        head = RECORD_HEAD.pack(length, message.sequence, message.time, len(message.name))
        # these two numbers of 8 bytes follow the 4 bytes of the length
        sequence_and_time = head[4:20]
        records.append(head + message.name + sized_headers + message.data)
        checksum_inputs.append(sequence_and_time + message.name + message.headers + message.data)
    # numpy is worth loading only for many records; without it, plain Python computes the same checksums
    numpy_checksums = None
    if len(messages) >= _MIN_RECORDS_FOR_NUMPY:
        numpy_checksums, _ = load_numpy_functions()
    compute_checksums = numpy_checksums or plain_checksums
    checksums = compute_checksums(checksum_key(stream, number), checksum_inputs)
    return b"".join(record + checksum for record, checksum in zip(records, checksums, strict=True))
