"""A stream's ``msgs/index.db``: the messages that each block had when the server last wrote this file.

A server writes it when it stops, and every two minutes. Sources: nats-server filestore.go (_writeFullState, versions 1
to 4) and avl/seqset.go (Encode), 2.10 to 2.15.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.formats.nats import highway_hash
from symphony_doctor.formats.nats.s2 import uvarint

_MAGIC: Final = 11
_VERSIONS: Final = range(1, 5)
_WITH_LAST_BLOCKS: Final = 4
"""The first version that stores the number of the last block for every subject."""

_SET_MAGIC: Final = b"\x16\x02"
_SET_HEAD_BYTES: Final = 10
_NODE: Final = struct.Struct("<Q256s2x")
_NODE_BITS: Final = 2048
_CHECKSUM_BYTES: Final = 8


class IndexedBlock(Struct, frozen=True):
    """The range of sequences in a block. ``deleted`` has a bitmap for every 2,048, keyed by the first of them."""

    number: int
    first: int
    last: int
    deleted: dict[int, bytes]
    size: int
    """bytes of the records that are not deleted"""
    first_at: float = 0.0
    last_at: float = 0.0
    has_ttl: bool = False
    """a message has its own time to live, or a schedule"""

    def is_deleted(self, sequence: int) -> bool:
        """Tell whether a sequence in the range has no message."""
        bit = sequence % _NODE_BITS
        bitmap = self.deleted.get(sequence - bit)
        return bitmap is not None and bool(bitmap[bit // 8] >> bit % 8 & 1)

    def messages_after(self, sequence: int) -> Iterator[int]:
        """Yield the higher sequences that have a message."""
        later_sequences = range(max(self.first, sequence + 1), self.last + 1)
        return (later for later in later_sequences if not self.is_deleted(later))


class BlockIndex(Struct, frozen=True):
    """The state of a stream. ``last_checksum`` is that of the last record in the block ``last_block``."""

    first: int
    last: int
    blocks: tuple[IndexedBlock, ...]
    last_block: int
    last_checksum: bytes
    last_at: float = 0.0

    def is_deleted(self, sequence: int) -> bool:
        """Tell whether a message had been removed. Return false for a message that is newer than the index."""
        if sequence > self.last:
            return False
        position = bisect_left(self.blocks, sequence, key=lambda block: block.last)
        is_in_no_block = position == len(self.blocks) or sequence < self.blocks[position].first
        return is_in_no_block or self.blocks[position].is_deleted(sequence)


def is_intact(content: bytes, stream: str) -> bool:
    """Tell whether the file's checksum matches. This is slow for a large file, so ``parse`` leaves it out."""
    key = hashlib.sha256(stream.encode(errors="surrogateescape")).digest()
    return highway_hash.checksum(key, content[:-_CHECKSUM_BYTES]) == content[-_CHECKSUM_BYTES:]


def parse(content: bytes) -> BlockIndex | None:
    """Read the file; ``None`` if it is incomplete, or of an unknown version."""
    if len(content) < _SET_HEAD_BYTES or content[0] != _MAGIC or content[1] not in _VERSIONS:
        return None
    try:
        return _IndexReader(content).index()
    except (IndexError, ValueError, struct.error):
        return None


def totals(content: bytes) -> tuple[int, int, int] | None:
    """Read only the number of messages, and the first and the last sequence; ``None`` for another file."""
    if len(content) < _SET_HEAD_BYTES or content[0] != _MAGIC:
        return None
    try:
        return _IndexReader(content).totals()
    except (IndexError, ValueError):
        return None


def _seconds(number: int) -> float:
    """Convert nanoseconds that Go has written as a signed varint."""
    return (number >> 1 ^ -(number & 1)) / 1e9


class _IndexReader:
    def __init__(self, content: bytes) -> None:
        self._content = content
        self._version = content[1]
        self._offset = 2

    def totals(self) -> tuple[int, int, int]:
        """Read the number of messages, and the first and the last sequence."""
        messages, _bytes, first, _first_time, last = self._read_numbers(5)
        return messages, first, last

    def index(self) -> BlockIndex:
        """Read the whole file, and return the state of the stream without its empty blocks.

        Raises ``IndexError``, ``ValueError`` or ``struct.error`` if the file is cut off or damaged.
        """
        _messages, _bytes, first, first_time, last, last_time = self._read_numbers(6)
        self._skip_subjects()
        block_count = self._read_number()
        blocks = [self._read_block(_seconds(first_time)) for _ in range(block_count)]
        last_block = self._read_number()
        last_checksum = self._read_bytes(_CHECKSUM_BYTES)
        # only the checksum of the file itself follows
        if self._offset + _CHECKSUM_BYTES != len(self._content):
            raise ValueError("the file does not end after its checksum")
        blocks_with_messages = tuple(block for block in blocks if 0 < block.first <= block.last)
        return BlockIndex(first, last, blocks_with_messages, last_block, last_checksum, _seconds(last_time))

    def _skip_subjects(self) -> None:
        """Skip the table of subjects: for each its name, its number of messages, and its first and last block."""
        subject_count = self._read_number()
        for _ in range(subject_count):
            name_size = self._read_number()
            self._read_bytes(name_size)
            messages = self._read_number()
            self._read_number()  # the first block
            has_last_block = messages > 1 or self._version >= _WITH_LAST_BLOCKS
            if has_last_block:
                self._read_number()

    def _read_block(self, base_time: float) -> IndexedBlock:
        """Read the description of one block. If it has deleted messages, their sequences follow as a set of bitmaps."""
        number, size, first, first_time, last, last_time, deleted_count = self._read_numbers(7)
        # versions 2 and 3 each add a counter: of the messages with a time to live, and of those with a schedule
        has_ttl = any(self._read_numbers(min(self._version - 1, 2)))
        times = base_time + _seconds(first_time), base_time + _seconds(last_time)
        if not deleted_count:
            return IndexedBlock(number, first, last, {}, size, *times, has_ttl)
        head = self._read_bytes(_SET_HEAD_BYTES)
        if not head.startswith(_SET_MAGIC):
            raise ValueError("unknown encoding of a set")
        bitmap_count = int.from_bytes(head[2:6], "little")
        bitmaps = self._read_bytes(bitmap_count * _NODE.size)
        return IndexedBlock(number, first, last, dict(_NODE.iter_unpack(bitmaps)), size, *times, has_ttl)

    def _read_numbers(self, count: int) -> list[int]:
        return [self._read_number() for _ in range(count)]

    def _read_bytes(self, size: int) -> bytes:
        self._offset += size
        return self._content[self._offset - size : self._offset]

    def _read_number(self) -> int:
        value, self._offset = uvarint(self._content, self._offset)
        return value
