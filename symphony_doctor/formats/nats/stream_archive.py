"""The archive of a stream's snapshot, compressed with S2: a tar file, or since NATS 2.15 a list of entries.

nats-server: stream_backup.go and archive/archive.go; for tar, streamSnapshot in filestore.go.
"""

from __future__ import annotations

import math
import os
import re
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from functools import cached_property, lru_cache
from typing import Any, BinaryIO, Final, NamedTuple

from msgspec import Struct

from symphony_doctor.formats.nats import block_index
from symphony_doctor.formats.nats.config.option_kinds import duration
from symphony_doctor.formats.nats.message_block import EMPTY_RECORD_BYTES, RECORD_CHECKSUM_BYTES, MessageBlock
from symphony_doctor.formats.nats.s2 import S2Error, checksum, decode_stream, uvarint, varint

META: Final = "backup.json"
TAR: Final = "stream.tar.s2"
ENTRIES: Final = "stream.arc.s2"
"""The names that ``nats backup`` uses."""

MAGIC: Final = b"NATSARC1"
S2_HEAD: Final = b"\xff\x06\x00\x00S2sTwO"
END: Final = bytes(5)
"""The entry that ends an archive."""

_MAX_READ_CHUNK_BYTES: Final = 4 * 1024 * 1024
_CHUNK_BYTES: Final = 256 * 1024
_PLAIN: Final = 1
_CHUNK_HEADER_BYTES: Final = 4
_TAR_RECORD_BYTES: Final = 512
_TAR_END_BYTES: Final = 2 * _TAR_RECORD_BYTES
_TAR_TYPE: Final = slice(156, 157)
_TAR_EXTENSION: Final = b"x"
"""The type of a header that belongs to the next file."""

_TAR_ERROR: Final = b"errors.txt\0"
_TAR_HEAD: Final = re.compile(rb"(?s)(?=(?:msgs|obs)/(\d+\.blk|index\.db|[^/\0]+/o\.dat)\0|).{124}([0-7]{11})")
_ENTRY_HEAD: Final = re.compile(rb"([\x80-\xff]{0,9}[\x00-\x7f])" * len(END))
_MAX_PART_BYTES: Final = 256 * 1024 * 1024
"""Bytes of the largest message, block or index."""

_PAGE_SEQUENCES: Final = 1024

ConsumerEdit = Callable[[str, Mapping[str, Any]], Mapping[str, Any]]
"""Returns the settings to change in a consumer, given its name and its configuration."""

Wanted = Callable[[bytes], object]
"""Selects messages by their subject."""


class Span(NamedTuple):
    """The offsets of a part of an archive's uncompressed content."""

    start: int
    end: int


class Member(Struct, frozen=True):
    """A file in a tar file. ``whole`` includes its headers and its padding.

    ``name`` is empty, except for blocks, the index, and the states of consumers.
    """

    name: bytes
    content: Span
    whole: Span

    @property
    def is_message_store(self) -> bool:
        """Tell whether it is a block or the index."""
        return self.name.endswith((b".blk", b"index.db"))


class ArchiveEntry(Struct, frozen=True):
    """A message, or without a ``sequence`` the state of the stream or of a consumer. ``time`` is in nanoseconds."""

    name: bytes
    time: int
    sequence: int
    headers: bytes
    data: bytes

    @property
    def ttl(self) -> float | None:
        """Return the seconds of its ``Nats-TTL``: 0 without one, ``None`` if a server cannot parse it."""
        text = self.header(b"Nats-TTL").decode("ascii", "replace")
        seconds = duration(text)
        if seconds is not None:
            return seconds // 1 if seconds >= 1 else None
        if text.lower() == "never":
            return math.inf
        if text.isdecimal():
            return float(text)
        return None if text else 0

    def header(self, name: bytes) -> bytes:
        """Return the first value of a header, as a server reads it."""
        _, _, rest = self.headers.partition(b"\r\n%b:" % name)
        value, _, _ = rest.partition(b"\r\n")
        return value.lstrip(b" ")

    def is_expired(self, config: Mapping[str, Any], now: datetime) -> bool:
        """Tell whether it is too old for a stream with this configuration."""
        age = now.timestamp() - self.time / 1e9
        ttl = (config.get("allow_msg_ttl") and self.ttl) or 0
        return ttl != math.inf and (0 < ttl <= age or 0 < config.get("max_age", 0) <= age * 1e9)

    def stored_size(self, storage: str) -> int:
        """Return the bytes that count against the limits of a stream (``fileStoreMsgSize``, ``memStoreMsgSize``)."""
        size = len(self.name) + len(self.headers) + len(self.data)
        if storage == "memory":
            return size + 16
        return size + EMPTY_RECORD_BYTES + (4 if self.headers else 0)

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
    for offset in range(0, len(data), _CHUNK_BYTES):
        part = data[offset : offset + _CHUNK_BYTES]
        chunks += [bytes((_PLAIN,)), (len(part) + 4).to_bytes(3, "little"), checksum(part), part]
    return b"".join(chunks)


def _chunk_places(file: BinaryIO) -> Iterator[tuple[int, int]]:
    """Yield offset and size of each S2 chunk, with its header. Raises ``S2Error`` if the last is cut off."""
    offset = 0
    end = file.seek(0, os.SEEK_END)
    while offset < end:
        file.seek(offset)
        size = _CHUNK_HEADER_BYTES + int.from_bytes(file.read(_CHUNK_HEADER_BYTES)[1:], "little")
        if offset + size > end:
            raise S2Error("the data is cut off")
        yield offset, size
        offset += size


def _decode_chunk(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    return decode_stream(file.read(size), _MAX_READ_CHUNK_BYTES)


def tail_of(file: BinaryIO, least: int) -> tuple[int, bytes]:
    """Return the offset and the content of the last chunks that have ``least`` bytes. Raises ``S2Error``."""
    start = 0
    content = b""
    for start, size in reversed(deque(_chunk_places(file), 8)):
        content = _decode_chunk(file, start, size) + content
        if len(content) >= least:
            break
    return start, content


def flaw_of(file: BinaryIO, name: str) -> str:
    """Return why a received snapshot of a stream is not complete; empty if it is.

    ``name`` is the archive's file name, which tells its format: ``TAR``, or ``ENTRIES`` since NATS 2.15. Both are
    compressed in S2 chunks. NATS 2.10 reports a failed snapshot only in a last file of the tar, errors.txt, whose
    text is then returned. Since 2.15 the server always reports a failure, so it is enough that no chunk is cut off.
    """
    # the header and the content of errors.txt have one record each, and zeros end a tar file
    tail_size = 2 * _TAR_RECORD_BYTES + _TAR_END_BYTES
    try:
        if name != TAR:
            deque(_chunk_places(file), maxlen=0)  # this raises if the last chunk is cut off
            return ""
        _, tail = tail_of(file, tail_size)
    except S2Error as error:
        return str(error)
    if not tail.endswith(bytes(_TAR_END_BYTES)):
        return "the data is cut off"
    ends_with_errors_file = tail[-tail_size:].startswith(_TAR_ERROR)
    if ends_with_errors_file:
        error_text = tail[-_TAR_END_BYTES - _TAR_RECORD_BYTES :]
        return error_text.rstrip(b"\0").decode("utf-8", "replace")
    return ""


def _uncompressed_size(file: BinaryIO, offset: int, size: int) -> int:
    """Return the bytes of content in the S2 chunk with this offset and size, without decompressing it."""
    header_and_checksum = 2 * _CHUNK_HEADER_BYTES
    file.seek(offset)
    chunk_type = file.read(header_and_checksum)[0]
    if chunk_type > _PLAIN:
        return 0  # it has no content, such as the identifier of the stream
    if chunk_type == _PLAIN:
        return max(0, size - header_and_checksum)
    # compressed data begins with its size; the added zeros end a number that is cut off
    content_size, _ = uvarint(file.read(5) + bytes(5))
    return content_size


def _decode_number(encoded: bytes) -> int:
    number, _ = uvarint(encoded)
    return number


class Archive:
    """The messages in an archive of either kind, read one block at a time. Everything raises ``S2Error``.

    ``first`` is the first sequence of the stream at the start of its snapshot. ``file`` can be opened anew.
    """

    def __init__(self, file: BinaryIO, first: int = 0) -> None:
        """Index the S2 chunks of a file, so that any part of the content can be read without those before it.

        A chunk is a separately compressed piece of the file. ``first`` is the sequence of the stream's first
        message.
        """
        self.file = file
        self._first_sequence = first
        places = list(_chunk_places(file))
        self._chunk_places = places
        """the offset and the size of each chunk in the file"""
        self._chunk_starts = [0]
        """the offset of each chunk in the uncompressed content, and then the end of the content"""
        for offset, size in places:
            self._chunk_starts.append(self._chunk_starts[-1] + _uncompressed_size(file, offset, size))
        # consecutive reads mostly need the same one or two chunks
        self._chunk = lru_cache(2)(lambda number: _decode_chunk(self.file, *places[number]))
        self.size = self._chunk_starts[-1]
        self.is_tar = self._read(0, len(MAGIC)) != MAGIC  # only the format of NATS 2.15 begins with this signature
        self._seek_points = [(0, 0)]
        """sequences and their offsets, from which a search can start"""
        self._cursor: tuple[int, Iterator[ArchiveEntry]] = -1, iter(())
        """the sequence that was last searched for (-1 before the first search), and the messages after it"""

    def messages(self, wanted: Wanted = bool, offset: int = 0) -> Iterator[ArchiveEntry]:
        """Yield the messages that are not deleted, by rising sequence, from an offset in the content on."""
        if self.is_tar:
            return self._tar_messages(wanted, offset)
        return (entry for entry in self.entries(wanted, offset) if entry.sequence)

    def message(self, sequence: int) -> ArchiveEntry:
        """Return a message that ``messages`` has yielded. This is fastest for rising sequences."""
        position = bisect_right(self._seek_points, (sequence + 1,)) - 1
        seek_sequence, seek_offset = self._seek_points[position]
        previous_sequence, remaining_messages = self._cursor
        # continue the previous search if it has ended between the nearest seek point and the message
        if not seek_sequence <= previous_sequence < sequence:
            remaining_messages = self.messages(offset=seek_offset)
        self._cursor = sequence, remaining_messages
        for message in remaining_messages:
            if message.sequence == sequence:
                return message
        raise S2Error(f"message {sequence} is missing")

    def entries(self, wanted: Wanted = bool, offset: int = 0) -> Iterator[ArchiveEntry]:
        """Yield the entries of a stream.arc.s2 whose name is ``wanted``: by default, each that has a name.

        ``offset`` is the position of an entry in the decompressed content; 0 means the first entry. An entry is a
        head of five variable-length numbers, then its name, its headers and its payload. The content is read in
        windows of many entries, and the start of each window is remembered for later searches.
        """
        if self.is_tar:
            raise S2Error("not an archive of NATS 2.15")
        offset = offset or len(MAGIC)  # the first entry follows the signature of the file
        min_window_size = 0
        decode_size = lru_cache(4096)(_decode_number)  # the same few sizes recur
        while True:
            window = self._read(offset, max(min_window_size, min(_CHUNK_BYTES, self.size - offset)))
            first_head = _ENTRY_HEAD.match(window)
            if not first_head:
                raise S2Error("the data is cut off")
            _, _, first_sequence, _, _ = first_head.groups()
            self._add_seek_point(_decode_number(first_sequence), offset)
            entry_start = 0
            while head := _ENTRY_HEAD.match(window, entry_start):
                name_size, signed_time, sequence, headers_size, payload_size = head.groups()
                name_end = head.end() + decode_size(name_size)
                headers_end = name_end + decode_size(headers_size)
                entry_end = headers_end + decode_size(payload_size)
                if head[0] == END:  # a head of five zeros ends the archive
                    return
                if entry_end > len(window):
                    # the next window begins with this entry, and must hold all of it
                    min_window_size = entry_end - entry_start
                    break
                min_window_size = 0
                name = window[head.end() : name_end]
                if wanted(name):
                    time = _decode_number(signed_time) >> 1  # the lowest bit is the sign
                    headers = window[name_end:headers_end]
                    yield ArchiveEntry(name, time, _decode_number(sequence), headers, window[headers_end:entry_end])
                entry_start = entry_end
            offset += entry_start

    def delivered(self, consumer: str) -> int:
        """Return the stream sequence that a consumer has delivered, from its state in a tar file; 0 if there is none.

        In a tar file, that state is newer than the messages.
        """
        state_span = self._files.get(f"{consumer}/o.dat".encode()) if self.is_tar else None
        if state_span is None:
            return 0
        # the fourth number after two bytes (store.go, encodeConsumerState)
        numbers = _ENTRY_HEAD.match(self.content(state_span), 2)
        return _decode_number(numbers[4]) if numbers else 0

    def all_records(self) -> Iterator[tuple[int, ArchiveEntry, Span]]:
        """Yield the block number, the message and its span in the content for each message, even a deleted one.

        A stream.arc.s2 has no blocks, so there the number is 0.
        """
        if self.is_tar:
            for number in self.blocks:
                for message, span in self.records(number):
                    yield number, message, span
            return
        # the spans are computed by encoding each entry again
        end = len(MAGIC)
        for entry in self.entries(lambda _: True):
            start = end
            end += len(entry.encode())
            if entry.sequence:  # the other entries are the states of the stream and its consumers
                yield 0, entry, Span(start, end)
        # the spans are right only if they add up to the end of the archive
        if self._read(end, len(END)) != END:
            raise S2Error("an entry has an unknown encoding")

    def records(self, number: int) -> Iterator[tuple[ArchiveEntry, Span]]:
        """Yield each message in a block of a tar file, even a deleted one, with its place."""
        block = self._read_block(number)
        for position, offset in enumerate(block.offsets):
            start = self.blocks[number].start + offset
            yield (
                ArchiveEntry(block.subject(position), *block.content(position)),
                Span(start, start + block.length(position)),
            )

    def pieces(self, span: Span) -> Iterator[tuple[bytes, bool]]:
        """Yield a span of the content in pieces, each with a flag that is true if the piece is a whole S2 chunk.

        A whole chunk is yielded as it is in the file, so that a writer can copy it. Other pieces are uncompressed.
        """
        start = span.start
        while start < span.end:
            number = bisect_right(self._chunk_starts, start) - 1
            chunk_start = self._chunk_starts[number]
            chunk_end = self._chunk_starts[number + 1]
            end = min(span.end, chunk_end)
            is_whole_chunk = start == chunk_start and end == chunk_end
            if is_whole_chunk:
                offset, size = self._chunk_places[number]
                self.file.seek(offset)
                yield self.file.read(size), True
            else:
                yield self._read(start, end - start), False
            start = end

    def content(self, span: Span) -> bytes:
        """Return a span of the uncompressed content."""
        return self._read(span.start, span.end - span.start)

    def _add_seek_point(self, sequence: int, offset: int) -> None:
        if sequence > self._seek_points[-1][0]:
            self._seek_points.append((sequence, offset))

    def _read(self, offset: int, size: int) -> bytes:
        """Return a part of the content. Only the chunks that have it are decompressed."""
        starts = self._chunk_starts
        end = offset + size
        if end > starts[-1]:
            raise S2Error("the data is cut off")
        if size > _MAX_PART_BYTES:
            raise S2Error(f"a part has {size:,} bytes")
        parts = []
        for number in range(bisect_right(starts, offset) - 1, bisect_right(starts, end - 1)):
            chunk_start = starts[number]
            parts.append(self._chunk(number)[max(0, offset - chunk_start) : end - chunk_start])
        return b"".join(parts)

    @cached_property
    def members(self) -> list[Member]:
        """The files in a tar file, found by following their headers up to the record of zeros that ends it."""
        members = []
        member_start = offset = 0
        while any(record := self._read(offset, _TAR_RECORD_BYTES)):
            header = _TAR_HEAD.match(record)
            if not header:
                raise S2Error("not an archive of NATS")
            name, octal_size = header.groups()
            size = int(octal_size, 8)
            content_start = offset + _TAR_RECORD_BYTES
            content = Span(content_start, content_start + size)
            padding = -size % _TAR_RECORD_BYTES
            offset = content.end + padding
            # an extended header counts as a part of the file after it
            if record[_TAR_TYPE] != _TAR_EXTENSION:
                with_headers_and_padding = Span(member_start, offset)
                members.append(Member(name or b"", content, with_headers_and_padding))
                member_start = offset
        return members

    @cached_property
    def _files(self) -> dict[bytes, Span]:
        return {member.name: member.content for member in self.members}

    @cached_property
    def blocks(self) -> dict[int, Span]:
        """The blocks in a tar file, by their numbers."""
        return {int(name.removesuffix(b".blk")): span for name, span in self._files.items() if name.endswith(b".blk")}

    @cached_property
    def index(self) -> block_index.BlockIndex | None:
        """The index in a tar file, which the server has written after it read the blocks."""
        return block_index.parse(self.content(self._files.get(b"index.db", Span(0, 0))))

    def _read_block(self, number: int) -> MessageBlock:
        block = MessageBlock(self.content(self.blocks[number]), "", 0, None)
        if block.damage:
            raise S2Error(f"block {number}.blk is damaged")
        return block

    def _read_blocks(self, start: int = 0) -> Iterator[MessageBlock]:
        for number, span in self.blocks.items():
            if span.start >= start:
                block = self._read_block(number)
                self._add_seek_point(min(block.sequences[:1], default=0), span.start)
                yield block

    def _tar_messages(self, wanted: Wanted, offset: int) -> Iterator[ArchiveEntry]:
        """Yield the wanted messages of a tar file that are not deleted, from the block at an offset on."""
        is_deleted = self._is_deleted
        for block in self._read_blocks(offset):
            for position, sequence in enumerate(block.sequences):
                subject = block.subject(position)
                if wanted(subject) and sequence >= self._first_sequence and not is_deleted(sequence):
                    yield ArchiveEntry(subject, *block.content(position))

    @cached_property
    def _is_deleted(self) -> Callable[[int], bool]:
        """A function that tells whether the message with a given sequence in a tar file is deleted.

        A snapshot has the message blocks and their index, which lists the deleted messages. The index stores the
        checksum of the last record that it knows. If the last block ends with that checksum, the index describes
        exactly these blocks, and decides alone. Otherwise the blocks must be read for their deletion records.
        """
        index = self.index
        last_block = self.blocks.get(index.last_block) if index else None
        if (
            index
            and last_block
            and self._read(last_block.end - RECORD_CHECKSUM_BYTES, RECORD_CHECKSUM_BYTES) == index.last_checksum
        ):
            return index.is_deleted
        return self._deletion_test_from_blocks(index)

    def _deletion_test_from_blocks(self, index: block_index.BlockIndex | None) -> Callable[[int], bool]:
        """Return a function that tells whether a sequence is deleted, for a tar file without a reliable index.

        That is a file whose index is missing, or newer than its blocks. A record is deleted if a block has a
        tombstone (a deletion record) for it, or if the index says so. Without an index, the test misses the records
        that a limit has removed.

        The last record of a subject is spared even if the index has deleted it. The index is saved after the blocks,
        so a key that was overwritten in between has its old value deleted there, while its new value is not in the
        blocks.
        """
        # the sequence of each subject's last record so far, but only if the index has deleted that record
        last_of_subject: dict[bytes, int] = {}
        # the set of sequences with a tombstone; one bitmap for each page of sequences saves memory
        tombstone_bitmaps: dict[int, int] = {}
        for block in self._read_blocks():
            for sequence in block.deleted:
                page, bit = divmod(sequence, _PAGE_SEQUENCES)
                tombstone_bitmaps[page] = tombstone_bitmaps.get(page, 0) | 1 << bit
            for position, sequence in enumerate(block.sequences):
                subject = block.subject(position)
                last_of_subject.pop(subject, None)
                if index and index.is_deleted(sequence):
                    last_of_subject[subject] = sequence
        spared_sequences = set(last_of_subject.values())

        def is_deleted(sequence: int) -> bool:
            page, bit = divmod(sequence, _PAGE_SEQUENCES)
            if tombstone_bitmaps.get(page, 0) >> bit & 1:
                return True
            return index is not None and sequence not in spared_sequences and index.is_deleted(sequence)

        return is_deleted
