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
from itertools import islice
from typing import Final, TypeAlias

from symphony_doctor.formats.nats import highway_hash, s2
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.stored_copy import MAX_BLOCK_BYTES, BlockDamage, DamageKind

Checksums: TypeAlias = Callable[[bytes, Sequence[bytes]], list[bytes]]
"""Returns the HighwayHash of each message under one key."""

Scan: TypeAlias = Callable[[bytes, bytes], tuple[bytes, bytes, bytes] | None]

RECORD_CHECKSUM_BYTES: Final = 8
RECORD_HEAD: Final = struct.Struct("<IQqH")
EMPTY_RECORD_BYTES: Final = RECORD_HEAD.size + RECORD_CHECKSUM_BYTES
_LENGTH: Final = struct.Struct("<I")
HAS_HEADERS: Final = 1 << 31
TOMBSTONE: Final = 1 << 62
_ERASED: Final = 1 << 63
END_OF_HEADERS: Final = b"\r\n\r\n"

_MAX_BATCH_RECORDS: Final = 32_768
"""Records whose checksums are computed together, which bounds the memory for small ones."""

_MAX_DAMAGED_RECORDS: Final = 100
"""Number of damaged records after which the rest of a block is skipped."""

_MAX_ATTEMPTS: Final = 16
"""Number of offsets that are tried as the next record after a damaged one."""

_LIKELY_HEAD: Final = lazy_pattern(rb"(?s)(?=...[\x00\x01\x80\x81]......\x00[\x00\x40\x80].......[\x10-\x2f])")
"""A length below 32 MiB, a sequence below 2**48, and a time between 2006 and 2079."""

COMPRESSED: Final = b"cmp\x01"
_S2_STREAM: Final = b"\xff\x06\x00\x00S2sTwO"

_COMPRESSED_CHUNK: Final = 0
_PLAIN_CHUNK: Final = 1


def checksum_key(stream: str, number: int) -> bytes:
    """Return the key of the checksums in a block."""
    return hashlib.sha256(f"{stream}-{number}".encode(errors="surrogateescape")).digest()


def plain_checksums(key: bytes, messages: Sequence[bytes]) -> list[bytes]:
    """Hash one message after the other, in Python."""
    return [highway_hash.checksum(key, message) for message in messages]


class MessageBlock:
    """The records of block ``number`` of a stream. Without ``checksums``, only their structure is checked.

    ``sequences`` and ``offsets`` describe the intact messages, in rising order. ``deleted`` are the sequences of
    tombstones and of erased messages. ``data`` is the content without compression. ``scan`` is the fast path of
    ``block_scan``, with the same result.
    """

    def __init__(
        self, content: bytes, stream: str, number: int, checksums: Checksums | None, scan: Scan | None = None
    ) -> None:
        """Decompress the content of a block if necessary, and sort its records into intact and damaged ones.

        ``sequences`` and ``offsets`` then describe the intact messages, and ``deleted`` has the sequences of
        tombstones and erased messages. ``checksums`` computes the checksums of records; without it, only their
        structure is checked. ``scan`` is a fast path that verifies a whole block at once. Without it, or if it finds
        a flaw, the records are read one by one.
        """
        self.number = number
        self.sequences = array("Q")
        self.offsets = array("L")
        self.deleted = array("Q")
        self.last_erased = 0
        """the highest sequence whose content the server has overwritten; not set by ``scan``"""
        self.damage: list[BlockDamage] = []
        self._key = checksum_key(stream, number)
        self._checksums = checksums
        self.data = content
        if content.startswith(COMPRESSED):
            try:
                self.data = _decompress(content)
            except s2.S2Error:
                # an uncompressed record of one particular length begins with the same bytes
                if not self._is_record(0):
                    self.damage.append(BlockDamage(number, 0, DamageKind.COMPRESSION))
                    return
        packed_arrays = scan(self._key, self.data) if checksums and scan else None
        if packed_arrays:
            sequences, offsets, deleted = packed_arrays
            self.sequences.frombytes(sequences)
            self.offsets.frombytes(offsets)
            self.deleted.frombytes(deleted)
        else:
            self._read_records()

    def find(self, sequence: int) -> int | None:
        """Return the position of a message in ``sequences``."""
        position = bisect_left(self.sequences, sequence)
        return position if position < len(self.sequences) and self.sequences[position] == sequence else None

    def record(self, position: int) -> bytes:
        """Return a message without its checksum, which depends on the block: it is the same on every replica."""
        start = self.offsets[position]
        return self.data[start : start + self.length(position) - RECORD_CHECKSUM_BYTES]

    def length(self, position: int) -> int:
        """Return the bytes of a message's record."""
        return int(_LENGTH.unpack_from(self.data, self.offsets[position])[0] % HAS_HEADERS)

    def content(self, position: int) -> tuple[int, int, bytes, bytes]:
        """Return the time in nanoseconds, the sequence, the headers and the payload of a message."""
        record = self.record(position)
        length, sequence, time, subject_size = RECORD_HEAD.unpack_from(record)
        headers_start = headers_end = RECORD_HEAD.size + subject_size
        if length >= HAS_HEADERS:
            headers_start += _LENGTH.size
            headers_end = headers_start + _LENGTH.unpack_from(record, headers_end)[0]
        return time, sequence, record[headers_start:headers_end], record[headers_end:]

    def time(self, position: int) -> float:
        """Return the time of a message in Unix seconds."""
        _length, _sequence, nanoseconds, _subject_size = RECORD_HEAD.unpack_from(self.data, self.offsets[position])
        return float(nanoseconds / 1e9)

    def subject(self, position: int) -> bytes:
        """Return the subject of a message."""
        return self.subject_at(self.offsets[position])

    def subject_at(self, offset: int) -> bytes:
        """Return the subject of the record at an offset; empty if the block ends before the subject does."""
        start = offset + RECORD_HEAD.size
        size = int.from_bytes(self.data[start - 2 : start], "little")
        return self.data[start : start + size] if start + size <= len(self.data) else b""

    def _read_records(self) -> None:
        """Read the block in batches of records. Add the intact ones to the arrays, and the others to ``damage``."""
        offset = 0
        while offset < len(self.data):
            # find the records by their lengths, then verify them; `end` is the offset after the last one
            offsets, sequences, end = self._follow_lengths(offset, _MAX_BATCH_RECORDS)
            damaged_offsets = self._damaged_offsets(offsets, end)
            # only an impossible length ends a batch early
            has_invalid_length = end < len(self.data) and len(offsets) < _MAX_BATCH_RECORDS
            if has_invalid_length:
                end = _drop_damaged_tail(offsets, damaged_offsets, end)
            for damaged_offset in sorted(damaged_offsets)[:_MAX_DAMAGED_RECORDS]:
                self.damage.append(BlockDamage(self.number, damaged_offset, DamageKind.RECORD))
            records = zip(offsets, sequences, strict=False)  # `offsets` may have been shortened above
            self._add_records((start, sequence) for start, sequence in records if start not in damaged_offsets)
            offset = self._skip_damage(end) if has_invalid_length else end

    def _follow_lengths(self, offset: int, max_records: int) -> tuple[list[int], list[int], int]:
        """Step from record to record by their lengths, from an offset on, without verifying checksums.

        Return the offsets and the sequences of the records, and the end of the last one. Stop after ``max_records``,
        at the end of the block, or before a record whose length is impossible.
        """
        data = self.data
        block_size = len(self.data)
        unpack_head = RECORD_HEAD.unpack_from
        offsets = []
        sequences = []
        for _ in range(max_records):
            if offset + EMPTY_RECORD_BYTES > block_size:
                break
            length, sequence, _time, subject_size = unpack_head(data, offset)
            # an empty record has only its head and its checksum
            min_length = EMPTY_RECORD_BYTES + subject_size
            if length >= HAS_HEADERS:  # the highest bit of the length is a flag
                length -= HAS_HEADERS
                min_length += _LENGTH.size  # such a record also stores the length of its headers
            if length < min_length or offset + length > block_size:
                break
            offsets.append(offset)
            sequences.append(sequence)
            offset += length
        return offsets, sequences, offset

    def _damaged_offsets(self, offsets: list[int], end: int) -> set[int]:
        """Return the offsets of those adjacent records whose checksum or header length is wrong.

        ``end`` is the end of the last record. A checksum covers the sequence, the time, the subject, the headers and
        the payload. It omits the length of the headers, which is therefore checked separately.
        """
        if self._checksums is None or not offsets:
            return set()
        data = self.data
        damaged = set()
        checksum_inputs = []
        stored_checksums = []
        for start, next_start in zip(offsets, (*offsets[1:], end), strict=True):
            subject_start = start + RECORD_HEAD.size
            checksum_start = next_start - RECORD_CHECKSUM_BYTES
            stored_checksums.append(data[checksum_start:next_start])
            # the head of a record is: length (4), sequence (8), time (8), subject size (2)
            sequence_and_time = data[start + 4 : start + 20]
            has_headers = data[start + 3] >= HAS_HEADERS >> 24  # a flag in the highest bit of the little-endian length
            if not has_headers:
                checksum_inputs.append(sequence_and_time + data[subject_start:checksum_start])
                continue
            # the subject is followed by the length of the headers, and then by the body: headers and payload
            subject_size = data[start + 20] + (data[start + 21] << 8)
            subject_end = subject_start + subject_size
            (header_length,) = _LENGTH.unpack_from(data, subject_end)
            body = data[subject_end + _LENGTH.size : checksum_start]
            checksum_inputs.append(sequence_and_time + data[subject_start:subject_end] + body)
            ends_with_empty_line = body[header_length - 4 : header_length] == END_OF_HEADERS
            if not ends_with_empty_line and _is_wrong_header_length(header_length, body):
                damaged.add(start)
        checksums = zip(offsets, self._checksums(self._key, checksum_inputs), stored_checksums, strict=True)
        damaged.update(start for start, computed, stored in checksums if computed != stored)
        return damaged

    def _add_records(self, records: Iterator[tuple[int, int]]) -> None:
        """Add intact records, each an offset and a sequence, to the messages or to the deleted sequences."""
        last_sequence = self.sequences[-1] if self.sequences else 0
        for offset, sequence in records:
            if sequence >= TOMBSTONE:
                self.deleted.append(sequence % TOMBSTONE)
                # a skipped sequence has the same flag, but an empty record
                if sequence >= _ERASED and _LENGTH.unpack_from(self.data, offset)[0] > EMPTY_RECORD_BYTES:
                    self.last_erased = max(self.last_erased, sequence % TOMBSTONE)
            elif sequence > last_sequence:  # the server ignores the others
                last_sequence = sequence
                self.sequences.append(sequence)
                self.offsets.append(offset)

    def _skip_damage(self, start: int) -> int:
        """Record damage at an offset, and return the offset of the next intact record, or else the end of the block."""
        block_size = len(self.data)
        next_start = self._find_record_after(start)
        length = int.from_bytes(self.data[start : start + _LENGTH.size], "little") % HAS_HEADERS
        is_cut_off = next_start == block_size and start + max(length, EMPTY_RECORD_BYTES) > block_size
        kind = DamageKind.CUT_OFF if is_cut_off else DamageKind.RECORD
        self.damage.append(BlockDamage(self.number, start, kind))
        return next_start

    def _find_record_after(self, start: int) -> int:
        """Return the first of a few likely offsets at which a record is intact, or else the end of the block."""
        if len(self.damage) < _MAX_DAMAGED_RECORDS:
            for head in islice(_LIKELY_HEAD.finditer(self.data, start + 1), _MAX_ATTEMPTS):
                if self._is_record(head.start()):
                    return head.start()
        return len(self.data)

    def _is_record(self, offset: int) -> bool:
        offsets, _, end = self._follow_lengths(offset, 1)
        return bool(offsets) and not self._damaged_offsets(offsets, end)


def _drop_damaged_tail(offsets: list[int], damaged_offsets: set[int], end: int) -> int:
    """Remove the damaged records at the end of a batch from both collections, and return the batch's new end.

    After a wrong length, any bytes can look like a record. So only the records up to the last intact one are real.
    """
    while offsets and offsets[-1] in damaged_offsets:
        end = offsets.pop()
        damaged_offsets.remove(end)
    return end


def _is_wrong_header_length(length: int, body: bytes) -> bool:
    """Tell whether a header length is damaged: it exceeds the body, or differs from the real length in one bit.

    Any other difference does not count, because a client can also send headers without their empty last line.
    """
    if length > len(body):
        return True
    empty_line = body.find(END_OF_HEADERS)
    real_length = empty_line + len(END_OF_HEADERS)
    return empty_line >= 0 and (length ^ real_length).bit_count() == 1


def _decompress(content: bytes) -> bytes:
    """Return the records of a compressed block, and verify each S2 chunk. Raises ``S2Error``.

    The checksum of the last record follows the chunks without compression.
    """
    # The original size comes first; some versions write a wrong one, and none reads it. So skip it, by searching the
    # first bytes for the identifier that begins an S2 stream.
    stream_start = content.find(_S2_STREAM, len(COMPRESSED), 32)
    if stream_start < 0:
        raise s2.S2Error("the stream identifier is missing")
    offset = stream_start + len(_S2_STREAM)
    stream_end = len(content) - RECORD_CHECKSUM_BYTES
    parts = []
    remaining_bytes = MAX_BLOCK_BYTES  # bounds what damaged data can expand to
    while offset < stream_end:
        # a chunk is: type (1 byte), size of the rest (3), checksum (4), body
        chunk_type = content[offset]
        chunk_end = offset + 4 + int.from_bytes(content[offset + 1 : offset + 4], "little")
        stored_checksum = content[offset + 4 : offset + 8]
        body = content[offset + 8 : chunk_end]
        if chunk_type not in {_COMPRESSED_CHUNK, _PLAIN_CHUNK} or chunk_end > stream_end:
            raise s2.S2Error("a chunk is not valid")
        part = body if chunk_type == _PLAIN_CHUNK else s2.decode(body, remaining_bytes)
        if stored_checksum != s2.checksum(part):
            raise s2.S2Error("a chunk has a wrong checksum")
        parts.append(part)
        remaining_bytes -= len(part)
        offset = chunk_end
    return b"".join((*parts, content[stream_end:]))
