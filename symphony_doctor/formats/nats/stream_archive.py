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
from symphony_doctor.formats.nats.message_block import CHECKSUM, EMPTY, MessageBlock
from symphony_doctor.formats.nats.s2 import S2Error, checksum, decode_stream, uvarint, varint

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
_TAR_TYPE: Final = slice(156, 157)
_TAR_EXTENSION: Final = b"x"
"""The type of a header that belongs to the next file."""

_TAR_ERROR: Final = b"errors.txt\0"
_TAR_HEAD: Final = re.compile(rb"(?s)(?=(?:msgs|obs)/(\d+\.blk|index\.db|[^/\0]+/o\.dat)\0|).{124}([0-7]{11})")
_ENTRY_HEAD: Final = re.compile(rb"([\x80-\xff]{0,9}[\x00-\x7f])" * len(END))
_LARGEST_PART: Final = 256 * 1024 * 1024
"""Bytes of the largest message, block or index."""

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
        if (seconds := duration(text)) is not None:
            return seconds // 1 if seconds >= 1 else None
        return math.inf if text.lower() == "never" else float(text) if text.isdecimal() else None if text else 0

    def header(self, name: bytes) -> bytes:
        """Return the first value of a header, as a server reads it."""
        return self.headers.partition(b"\r\n%b:" % name)[2].partition(b"\r\n")[0].lstrip(b" ")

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
        return size + EMPTY + (4 if self.headers else 0)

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
    at = 0
    end = file.seek(0, os.SEEK_END)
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
    start = 0
    content = b""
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


class Archive:
    """The messages in an archive of either kind, read one block at a time. Everything raises ``S2Error``.

    ``first`` is the first sequence of the stream at the start of its snapshot. ``file`` can be opened anew.
    """

    def __init__(self, file: BinaryIO, first: int = 0) -> None:
        self.file = file
        self._first = first
        self._starts = [0]
        places = list(_places(file))
        for at, size in places:
            file.seek(at)
            kind = file.read(2 * _HEADER)[0]
            body = file.read(5) + END
            length = 0 if kind > _PLAIN else max(0, size - 2 * _HEADER) if kind else uvarint(body)[0]
            self._starts.append(self._starts[-1] + length)
        self._places = places
        self._chunk = lru_cache(2)(lambda number: _decoded(self.file, *places[number]))
        self.size = self._starts[-1]
        self.is_tar = self._read(0, len(MAGIC)) != MAGIC
        self._marks = [(0, 0)]
        """sequences and their offsets, from which a search can start"""
        self._cursor: tuple[int, Iterator[ArchiveEntry]] = -1, iter(())

    def messages(self, wanted: Wanted = bool, at: int = 0) -> Iterator[ArchiveEntry]:
        """Yield the messages that are not deleted, by rising sequence."""
        return self._records(wanted, at) if self.is_tar else (it for it in self.entries(wanted, at) if it.sequence)

    def message(self, sequence: int) -> ArchiveEntry:
        """Return a message that ``messages`` has yielded. This is fastest for rising sequences."""
        first, at = self._marks[bisect_right(self._marks, (sequence + 1,)) - 1]
        last, rest = self._cursor
        self._cursor = sequence, rest if first <= last < sequence else self.messages(at=at)
        if found := next((each for each in self._cursor[1] if each.sequence == sequence), None):
            return found
        raise S2Error(f"message {sequence} is missing")

    def entries(self, wanted: Wanted = bool, at: int = 0) -> Iterator[ArchiveEntry]:
        """Yield the entries of a stream.arc.s2, from an offset on."""
        if self.is_tar:
            raise S2Error("not an archive of NATS 2.15")
        at = at or len(MAGIC)
        need = 0
        number = lru_cache(4096)(lambda raw: uvarint(raw)[0])
        while True:
            data = self._read(at, max(need, min(_CHUNK, self._starts[-1] - at)))
            start = 0
            if not (head := _ENTRY_HEAD.match(data)):
                raise S2Error("the data is cut off")
            self._mark(number(head[3]), at)
            while head := _ENTRY_HEAD.match(data, start):
                name, time, sequence, headers, payload = head.groups()
                named = head.end() + number(name)
                body = named + number(headers)
                end = body + number(payload)
                if head[0] == END:
                    return
                if need := end - start if end > len(data) else 0:
                    break
                if wanted(subject := data[head.end() : named]):
                    yield ArchiveEntry(
                        subject, uvarint(time)[0] >> 1, uvarint(sequence)[0], data[named:body], data[body:end]
                    )
                start = end
            at += start

    def delivered(self, consumer: str) -> int:
        """Return the stream sequence of a consumer in a tar file, where it is newer than the messages; otherwise 0."""
        place = self.is_tar and self._files.get(f"{consumer}/o.dat".encode())
        # the fourth number after two bytes (store.go, encodeConsumerState)
        numbers = place and _ENTRY_HEAD.match(self._content(place), 2)
        return uvarint(numbers[4])[0] if numbers else 0

    def all_records(self) -> Iterator[tuple[int, ArchiveEntry, Span]]:
        """Yield each message, even a deleted one, with its block and its place. Without blocks, the number is 0."""
        if self.is_tar:
            for number in self.blocks:
                for message, span in self.records(number):
                    yield number, message, span
            return
        end = len(MAGIC)
        for entry in self.entries(lambda _: True):
            start = end
            end += len(entry.encode())
            if entry.sequence:
                yield 0, entry, Span(start, end)
        if self._read(end, len(END)) != END:
            raise S2Error("an entry has an unknown encoding")

    def records(self, number: int) -> Iterator[tuple[ArchiveEntry, Span]]:
        """Yield each message in a block of a tar file, even a deleted one, with its place."""
        block = self._block(number)
        for position, offset in enumerate(block.offsets):
            start = self.blocks[number].start + offset
            yield (
                ArchiveEntry(block.subject(position), *block.content(position)),
                Span(start, start + block.length(position)),
            )

    def pieces(self, span: Span) -> Iterator[tuple[bytes, bool]]:
        """Yield a part of the content. A piece is either a whole S2 chunk (true), or uncompressed data (false)."""
        start = span.start
        while start < span.end:
            number = bisect_right(self._starts, start) - 1
            end = min(span.end, self._starts[number + 1])
            if (start, end) == (self._starts[number], self._starts[number + 1]):
                offset, size = self._places[number]
                self.file.seek(offset)
                yield self.file.read(size), True
            else:
                yield self._read(start, end - start), False
            start = end

    def _content(self, span: Span) -> bytes:
        return self._read(span.start, span.end - span.start)

    def _mark(self, sequence: int, at: int) -> None:
        if sequence > self._marks[-1][0]:
            self._marks.append((sequence, at))

    def _read(self, at: int, size: int) -> bytes:
        """Return a part of the content. Only the chunks that have it are decompressed."""
        starts = self._starts
        end = at + size
        if end > starts[-1] or size > _LARGEST_PART:
            raise S2Error("the data is cut off" if end > starts[-1] else f"a part has {size:,} bytes")
        numbers = range(bisect_right(starts, at) - 1, bisect_right(starts, end - 1))
        return b"".join(self._chunk(each)[max(0, at - starts[each]) : end - starts[each]] for each in numbers)

    @cached_property
    def members(self) -> list[Member]:
        """The files in a tar file."""
        members = []
        start = end = 0
        while any(record := self._read(end, _RECORD)):
            if not (head := _TAR_HEAD.match(record)):
                raise S2Error("not an archive of NATS")
            size = int(head[2], 8)
            content = Span(end + _RECORD, end + _RECORD + size)
            end = content.end + -size % _RECORD
            if record[_TAR_TYPE] != _TAR_EXTENSION:
                members.append(Member(head[1] or b"", content, Span(start, end)))
                start = end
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
        return block_index.parse(self._content(self._files.get(b"index.db", Span(0, 0))))

    def _block(self, number: int) -> MessageBlock:
        block = MessageBlock(self._content(self.blocks[number]), "", 0, None)
        if block.damage:
            raise S2Error(f"block {number}.blk is damaged")
        return block

    def _blocks(self, start: int = 0) -> Iterator[MessageBlock]:
        for number, span in self.blocks.items():
            if span.start >= start:
                block = self._block(number)
                self._mark(min(block.sequences[:1], default=0), span.start)
                yield block

    def _records(self, wanted: Wanted, start: int) -> Iterator[ArchiveEntry]:
        is_deleted = self._is_deleted
        for block in self._blocks(start):
            for at, sequence in enumerate(block.sequences):
                if wanted(subject := block.subject(at)) and sequence >= self._first and not is_deleted(sequence):
                    yield ArchiveEntry(subject, *block.content(at))

    @cached_property
    def _is_deleted(self) -> Callable[[int], bool]:
        """The test for deleted records. Without an index, it misses those that a limit has removed."""
        index = self.index
        last = index and self.blocks.get(index.last_block)
        if index and last and self._read(last.end - CHECKSUM, CHECKSUM) == index.last_checksum:
            return index.is_deleted
        # The index is saved last. A key that was overwritten meanwhile is deleted there, and its new value is not here
        newest = dict[bytes, int]()
        tombstones = dict[int, int]()
        for block in self._blocks():
            for page, bit in (divmod(each, 1024) for each in block.deleted):
                tombstones[page] = tombstones.get(page, 0) | 1 << bit
            for at, sequence in enumerate(block.sequences):
                newest.pop(subject := block.subject(at), None)
                if index and index.is_deleted(sequence):
                    newest[subject] = sequence
        kept = set(newest.values())
        return lambda it: bool(
            tombstones.get(it // 1024, 0) >> it % 1024 & 1 or (index and it not in kept and index.is_deleted(it))
        )
