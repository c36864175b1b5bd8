"""A set of the sequences of a stream, small enough for billions of them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

_CHUNK_BITS: Final = 65_536
_FULL_CHUNK: Final = (1 << _CHUNK_BITS) - 1


class SequenceSet:
    """Sequences as bitmaps of equal length, by their position. No bitmap is empty."""

    def __init__(self, chunks: Iterable[tuple[int, int]] = ()) -> None:
        self.chunks = {position: bits for position, bits in chunks if bits}

    @classmethod
    def between(cls, first: int, last: int) -> SequenceSet:
        """Return all sequences from ``first`` to ``last``."""
        if first > last:
            return cls()
        chunks = dict.fromkeys(range(first // _CHUNK_BITS, last // _CHUNK_BITS + 1), _FULL_CHUNK)
        chunks[first // _CHUNK_BITS] &= -1 << first % _CHUNK_BITS
        chunks[last // _CHUNK_BITS] &= (2 << last % _CHUNK_BITS) - 1
        return cls(chunks.items())

    @classmethod
    def of(cls, sequences: Sequence[int]) -> SequenceSet:
        """Return the set of some sequences, in any order."""
        bitmaps: dict[int, bytearray] = {}
        for sequence in sequences:
            position, bit = divmod(sequence, _CHUNK_BITS)
            if position not in bitmaps:
                bitmaps[position] = bytearray(_CHUNK_BITS // 8)
            bitmaps[position][bit >> 3] |= 1 << (bit & 7)
        return cls((position, int.from_bytes(bitmap, "little")) for position, bitmap in bitmaps.items())

    @classmethod
    def of_bitmap(cls, first: int, bitmap: bytes) -> SequenceSet:
        """Return the sequences in a bitmap of index.db, which begins at a multiple of its length."""
        position, bit = divmod(first, _CHUNK_BITS)
        return cls([(position, int.from_bytes(bitmap, "little") << bit & _FULL_CHUNK)])

    @classmethod
    def union(cls, sets: Iterable[SequenceSet]) -> SequenceSet:
        """Return the sequences that are in any of the sets."""
        chunks: dict[int, int] = {}
        for member in sets:
            for position, bits in member.chunks.items():
                chunks[position] = chunks[position] | bits if position in chunks else bits
        return cls(chunks.items())

    def __or__(self, other: SequenceSet) -> SequenceSet:
        return self.union((self, other))

    def __and__(self, other: SequenceSet) -> SequenceSet:
        return SequenceSet((position, bits & other.chunks.get(position, 0)) for position, bits in self.chunks.items())

    def __sub__(self, other: SequenceSet) -> SequenceSet:
        removed = other.chunks
        return SequenceSet(
            (position, bits & ~removed[position] if position in removed else bits)
            for position, bits in self.chunks.items()
        )

    def __len__(self) -> int:
        return sum(bits.bit_count() for bits in self.chunks.values())

    def __bool__(self) -> bool:
        return bool(self.chunks)

    @property
    def first(self) -> int:
        """Return the lowest sequence; 0 if there is none."""
        if not self:
            return 0
        position = min(self.chunks)
        bits = self.chunks[position]
        return position * _CHUNK_BITS + (bits & -bits).bit_length() - 1

    @property
    def last(self) -> int:
        """Return the highest sequence; 0 if there is none."""
        if not self:
            return 0
        position = max(self.chunks)
        return position * _CHUNK_BITS + self.chunks[position].bit_length() - 1

    def up_to(self, last: int) -> SequenceSet:
        """Return the sequences that are at most ``last``."""
        end, bit = divmod(last, _CHUNK_BITS)
        below = ((position, bits) for position, bits in self.chunks.items() if position < end)
        return SequenceSet((*below, (end, self.chunks.get(end, 0) & (2 << bit) - 1)))

    def after(self, sequence: int) -> SequenceSet:
        """Return the sequences that are higher than one."""
        return self - self.up_to(sequence)
