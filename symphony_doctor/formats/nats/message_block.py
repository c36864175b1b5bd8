"""A stream's message block, ``msgs/N.blk``: its intact records and its damage. Invalid content never raises.

A record is: length (4 bytes, the highest bit for headers), sequence (8), time (8), subject length (2), subject,
[header length (4), headers,] body, checksum (8). The checksum covers neither of the two inner lengths.
Source: nats-server filestore.go (writeMsgRecord, rebuildStateFromBufLocked, Compress), 2.10 to 2.15.
"""

from __future__ import annotations

import hashlib
import struct
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from symphony_doctor.formats.nats import highway_hash, s2
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.stored_copy import LARGEST_BLOCK, BlockDamage, DamageKind

Checksums: TypeAlias = Callable[[bytes, Sequence[bytes]], list[bytes]]
"""Returns the HighwayHash of each message under one key."""

Scan: TypeAlias = Callable[[bytes, bytes], tuple[bytes, bytes, bytes] | None]

CHECKSUM: Final = 8
RECORD_HEAD: Final = struct.Struct("<IQqH")
EMPTY: Final = RECORD_HEAD.size + CHECKSUM
_LENGTH: Final = struct.Struct("<I")
HAS_HEADERS: Final = 1 << 31
TOMBSTONE: Final = 1 << 62
END_OF_HEADERS: Final = b"\r\n\r\n"

_BATCH: Final = 32_768
"""Records whose checksums are computed together, which bounds the memory for small ones."""

_MAX_DAMAGE: Final = 100
"""Number of damaged records after which the rest of a block is skipped."""

_ATTEMPTS: Final = 16
"""Number of offsets that are tried as the next record after a damaged one."""

_LIKELY_HEAD: Final = lazy_pattern(rb"(?s)(?=...[\x00\x01\x80\x81]......\x00[\x00\x40\x80].......[\x10-\x2f])")
"""A length below 32 MiB, a sequence below 2**48, and a time between 2006 and 2079."""

COMPRESSED: Final = b"cmp\x01"
_S2_STREAM: Final = b"\xff\x06\x00\x00S2sTwO"


def checksum_key(stream: str, number: int) -> bytes:
    """Return the key of the checksums in a block."""
    return hashlib.sha256(f"{stream}-{number}".encode(errors="surrogateescape")).digest()


def plain_checksums(key: bytes, messages: Sequence[bytes]) -> list[bytes]:
    """Hash one message after the other, in Python."""
    return [highway_hash.checksum(key, each) for each in messages]


class MessageBlock:
    """The records of block ``number`` of a stream. Without ``checksums``, only their structure is checked.

    ``sequences`` and ``offsets`` describe the intact messages, in rising order. ``deleted`` are the sequences of
    tombstones and of erased messages. ``data`` is the content without compression. ``scan`` is the fast path of
    ``block_scan``, with the same result.
    """

    def __init__(
        self, content: bytes, stream: str, number: int, checksums: Checksums | None, scan: Scan | None = None
    ) -> None:
        self.number = number
        self.sequences = array("Q")
        self.offsets = array("L")
        self.deleted = array("Q")
        self.damage: list[BlockDamage] = []
        self._key = checksum_key(stream, number)
        self._checksums = checksums
        self.data = content
        try:
            self.data = _uncompressed(content) if content.startswith(COMPRESSED) else content
        except s2.S2Error:
            # a plain record of one particular length begins with the same bytes
            if not self._is_record(0):
                self.damage.append(BlockDamage(number, 0, DamageKind.COMPRESSION))
                return
        if checksums and scan and (intact := scan(self._key, self.data)):
            self.sequences, self.offsets, self.deleted = map(array, "QLQ", intact)
        else:
            self._read()

    def find(self, sequence: int) -> int | None:
        """Return the position of a message in ``sequences``."""
        at = bisect_left(self.sequences, sequence)
        return at if at < len(self.sequences) and self.sequences[at] == sequence else None

    def record(self, at: int) -> bytes:
        """Return a message without its checksum, which depends on the block: it is the same on every replica."""
        start = self.offsets[at]
        return self.data[start : start + self.length(at) - CHECKSUM]

    def length(self, at: int) -> int:
        """Return the bytes of a message's record."""
        return int(_LENGTH.unpack_from(self.data, self.offsets[at])[0] % HAS_HEADERS)

    def content(self, at: int) -> tuple[int, int, bytes, bytes]:
        """Return the time in nanoseconds, the sequence, the headers and the payload of a message."""
        record = self.record(at)
        length, sequence, time, subject = RECORD_HEAD.unpack_from(record)
        start = end = RECORD_HEAD.size + subject
        if length >= HAS_HEADERS:
            start += _LENGTH.size
            end = start + _LENGTH.unpack_from(record, end)[0]
        return time, sequence, record[start:end], record[end:]

    def time(self, at: int) -> float:
        """Return the time of a message in Unix seconds."""
        return float(RECORD_HEAD.unpack_from(self.data, self.offsets[at])[2] / 1e9)

    def subject(self, at: int) -> bytes:
        """Return the subject of a message."""
        return self.subject_at(self.offsets[at])

    def subject_at(self, offset: int) -> bytes:
        """Return the subject of the record at an offset; empty if the block ends before the subject does."""
        start = offset + RECORD_HEAD.size
        size = int.from_bytes(self.data[start - 2 : start], "little")
        return self.data[start : start + size] if start + size <= len(self.data) else b""

    def _read(self) -> None:
        at = 0
        while at < len(self.data):
            offsets, sequences, end = self._walk(at, _BATCH)
            bad = self._failing(offsets, end)
            is_derailed = end < len(self.data) and len(offsets) < _BATCH
            # after a wrong length, anything can look like a record
            while is_derailed and offsets and offsets[-1] in bad:
                bad.remove(end := offsets.pop())
            self.damage += (BlockDamage(self.number, each, DamageKind.RECORD) for each in sorted(bad)[:_MAX_DAMAGE])
            self._keep(each for each in zip(offsets, sequences, strict=False) if each[0] not in bad)
            at = self._skip(end) if is_derailed else end

    def _walk(self, at: int, most: int) -> tuple[list[int], list[int], int]:
        """Follow the lengths of at most ``most`` records. Return their offsets, their sequences and their end."""
        data = self.data
        size = len(self.data)
        head = RECORD_HEAD.unpack_from
        offsets = []
        sequences = []
        for _ in range(most):
            if at + EMPTY > size:
                break
            length, sequence, _time, subject = head(data, at)
            if length >= HAS_HEADERS:
                length -= HAS_HEADERS
                subject += _LENGTH.size
            if length < EMPTY + subject or at + length > size:
                break
            offsets.append(at)
            sequences.append(sequence)
            at += length
        return offsets, sequences, at

    def _failing(self, offsets: list[int], end: int) -> set[int]:
        """Return the offsets of those adjacent records whose checksum or header length is wrong."""
        if self._checksums is None or not offsets:
            return set()
        data = self.data
        bad = set()
        covered = []
        stored = []
        for at, after in zip(offsets, (*offsets[1:], end), strict=True):
            start = at + RECORD_HEAD.size
            stop = after - CHECKSUM
            stored.append(data[stop:after])
            if data[at + 3] < HAS_HEADERS >> 24:
                covered.append(data[at + 4 : at + 20] + data[start:stop])
                continue
            middle = start + data[at + 20] + (data[at + 21] << 8)
            rest = data[middle + _LENGTH.size : stop]
            covered.append(data[at + 4 : at + 20] + data[start:middle] + rest)
            size = _LENGTH.unpack_from(data, middle)[0]
            if rest[size - 4 : size] != END_OF_HEADERS and _is_wrong_header_length(size, rest):
                bad.add(at)
        computed = self._checksums(self._key, covered)
        bad.update(at for at, one, other in zip(offsets, computed, stored, strict=True) if one != other)
        return bad

    def _keep(self, records: Iterator[tuple[int, int]]) -> None:
        last = self.sequences[-1] if self.sequences else 0
        for offset, sequence in records:
            if sequence >= TOMBSTONE:
                self.deleted.append(sequence % TOMBSTONE)
            elif sequence > last:  # the server ignores the others
                self.sequences.append(last := sequence)
                self.offsets.append(offset)

    def _skip(self, start: int) -> int:
        """Note damage at an offset, and return the offset of the next intact record."""
        size = len(self.data)
        likely = _LIKELY_HEAD.finditer(self.data, start + 1)
        tried = zip(range(_ATTEMPTS if len(self.damage) < _MAX_DAMAGE else 0), likely, strict=False)
        found = next((each.start() for _, each in tried if self._is_record(each.start())), size)
        length = int.from_bytes(self.data[start : start + 4], "little") % HAS_HEADERS
        is_cut = found == size and start + max(length, EMPTY) > size
        self.damage.append(BlockDamage(self.number, start, DamageKind.CUT_OFF if is_cut else DamageKind.RECORD))
        return found

    def _is_record(self, at: int) -> bool:
        offsets, _, end = self._walk(at, 1)
        return bool(offsets) and not self._failing(offsets, end)


def _is_wrong_header_length(size: int, rest: bytes) -> bool:
    """Tell whether a header length is damaged. A client can also send headers without their empty last line."""
    end = rest.find(END_OF_HEADERS)
    return size > len(rest) or (end >= 0 and (size ^ end + len(END_OF_HEADERS)).bit_count() == 1)


def _uncompressed(content: bytes) -> bytes:
    """Return the records of a compressed block, whose last checksum stays uncompressed. Raises ``S2Error``."""
    # the original size comes first; some versions write a wrong one, and none reads it
    at = content.find(_S2_STREAM, len(COMPRESSED), 32)
    end = len(content) - CHECKSUM
    if at < 0:
        raise s2.S2Error("the stream identifier is missing")
    parts = []
    left = LARGEST_BLOCK
    at += len(_S2_STREAM)
    while at < end:
        kind = content[at]
        size = int.from_bytes(content[at + 1 : at + 4], "little")
        stored = content[at + 4 : at + 8]
        body = content[at + 8 : at + 4 + size]
        at += 4 + size
        if kind > 1 or at > end:
            raise s2.S2Error("a chunk is not valid")
        parts.append(body if kind else s2.decode(body, left))
        left -= len(parts[-1])
        if stored != s2.checksum(parts[-1]):
            raise s2.S2Error("a chunk has a wrong checksum")
    return b"".join((*parts, content[end:]))
