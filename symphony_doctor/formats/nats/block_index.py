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

_SET: Final = b"\x16\x02"
_SET_HEAD: Final = 10
_NODE: Final = struct.Struct("<Q256s2x")
_NODE_BITS: Final = 2048
_CHECKSUM: Final = 8


class IndexedBlock(Struct, frozen=True):
    """The range of sequences in a block. ``deleted`` has a bitmap for every 2,048, keyed by the first of them."""

    number: int
    first: int
    last: int
    deleted: dict[int, bytes]
    size: int
    """bytes of the records that are not deleted"""

    def is_deleted(self, sequence: int) -> bool:
        """Tell whether a sequence in the range has no message."""
        at = sequence % _NODE_BITS
        bits = self.deleted.get(sequence - at)
        return bits is not None and bool(bits[at // 8] >> at % 8 & 1)

    def messages_after(self, sequence: int) -> Iterator[int]:
        """Yield the higher sequences that have a message."""
        return (each for each in range(max(self.first, sequence + 1), self.last + 1) if not self.is_deleted(each))


class BlockIndex(Struct, frozen=True):
    """The state of a stream. ``last_checksum`` is that of the last record in the block ``last_block``."""

    first: int
    last: int
    blocks: tuple[IndexedBlock, ...]
    last_block: int
    last_checksum: bytes

    def is_deleted(self, sequence: int) -> bool:
        """Tell whether a message had been removed. Return false for a message that is newer than the index."""
        if sequence > self.last:
            return False
        at = bisect_left(self.blocks, sequence, key=lambda each: each.last)
        return at == len(self.blocks) or sequence < self.blocks[at].first or self.blocks[at].is_deleted(sequence)


def is_intact(content: bytes, stream: str) -> bool:
    """Tell whether the file's checksum matches. This is slow for a large file, so ``parse`` leaves it out."""
    key = hashlib.sha256(stream.encode(errors="surrogateescape")).digest()
    return highway_hash.checksum(key, content[:-_CHECKSUM]) == content[-_CHECKSUM:]


def parse(content: bytes) -> BlockIndex | None:
    """Read the file; ``None`` if it is incomplete, or of an unknown version."""
    if len(content) < _SET_HEAD or content[0] != _MAGIC or content[1] not in _VERSIONS:
        return None
    try:
        return _Reader(content).index()
    except (IndexError, ValueError, struct.error):
        return None


class _Reader:
    def __init__(self, content: bytes) -> None:
        self._content = content
        self._version = content[1]
        self._at = 2

    def index(self) -> BlockIndex:
        _, _, first, _, last, _ = (self._number() for _ in range(6))
        for _ in range(self._number()):
            self._take(self._number())
            messages = self._number()
            _ = self._number()
            if messages > 1 or self._version >= _WITH_LAST_BLOCKS:
                self._number()
        blocks = [self._block() for _ in range(self._number())]
        last_block = self._number()
        checksum = self._take(_CHECKSUM)
        if self._at + _CHECKSUM != len(self._content):
            raise ValueError("the file does not end after its checksum")
        return BlockIndex(
            first, last, tuple(each for each in blocks if 0 < each.first <= each.last), last_block, checksum
        )

    def _block(self) -> IndexedBlock:
        number, size, first, _, last, _, deleted = (self._number() for _ in range(7))
        # versions 2 and 3 each add a counter
        for _ in range(min(self._version - 1, 2)):
            self._number()
        if not deleted:
            return IndexedBlock(number, first, last, {}, size)
        head = self._take(_SET_HEAD)
        if not head.startswith(_SET):
            raise ValueError("unknown encoding of a set")
        nodes = self._take(int.from_bytes(head[2:6], "little") * _NODE.size)
        return IndexedBlock(number, first, last, dict(_NODE.iter_unpack(nodes)), size)

    def _take(self, size: int) -> bytes:
        self._at += size
        return self._content[self._at - size : self._at]

    def _number(self) -> int:
        value, self._at = uvarint(self._content, self._at)
        return value
