"""Verifies all records of a block at once with NumPy. ``message_block`` describes the format, and locates damage."""

from __future__ import annotations

from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from symphony_doctor.formats.nats.highway_lanes import PADDING, at_every_byte, hash_ranges
from symphony_doctor.formats.nats.message_block import (
    EMPTY_RECORD_BYTES,
    END_OF_HEADERS,
    HAS_HEADERS,
    RECORD_CHECKSUM_BYTES,
    TOMBSTONE,
)

_MAX_CANDIDATES = 400_000  # bounds the memory; a block of 8 MiB has at most 280,000 records


_Offsets: TypeAlias = NDArray[np.int64]

# offsets in a record, which begins with its length
_SEQUENCE: Final = 4
_LAST_BYTE_OF_TIME: Final = 19
_SUBJECT_LENGTH: Final = 20
_SUBJECT: Final = 22

_HEADER_LENGTH_BYTES: Final = 4
_SEQUENCE_AND_TIME_BYTES: Final = 16
_MAX_ROUNDS: Final = 8


def scan(key: bytes, data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Verify a whole message block. Return its sequences, their offsets and its deleted sequences, as packed arrays.

    ``key`` is that of the block's checksums. Return ``None`` if any record is damaged or unusual. The caller then
    reads the block record by record.
    """
    records = _find_records(data)
    if records is None:
        return None
    starts, ends = records
    sequences = at_every_byte(data, "<u8")[starts + _SEQUENCE]
    # a record that marks a deleted message has a flag in the high bits of its sequence; `% TOMBSTONE` removes it
    is_message = sequences < TOMBSTONE
    message_sequences = sequences[is_message]
    are_sequences_rising = (np.diff(message_sequences.astype(np.int64), prepend=0) > 0).all()
    if not are_sequences_rising or not _are_records_intact(key, data, starts, ends):
        return None
    offsets = starts[is_message]
    deleted = sequences[~is_message] % TOMBSTONE
    return message_sequences.astype("Q").tobytes(), offsets.astype("L").tobytes(), deleted.astype("Q").tobytes()


def _find_records(data: bytes) -> tuple[_Offsets, _Offsets] | None:
    """Return the start and the end of each record; ``None`` if records that cover the block are not found.

    A record begins with its length (4 bytes), its sequence (8) and its time (8), all little-endian. Following the
    lengths one by one would be slow. So this guesses all starts at once, and drops the wrong guesses.
    """
    smallest_record_size = EMPTY_RECORD_BYTES
    if len(data) < smallest_record_size:
        return None
    # the highest byte of the time changes only every two years, so all records have that of the first one
    bytes_after_time = smallest_record_size - _LAST_BYTE_OF_TIME - 1
    is_candidate = np.frombuffer(data, "u1")[_LAST_BYTE_OF_TIME:-bytes_after_time] == data[_LAST_BYTE_OF_TIME]
    if np.count_nonzero(is_candidate) > _MAX_CANDIDATES:
        return None  # they would take too much memory
    starts = np.flatnonzero(is_candidate)
    # a real sequence is below 2**40, so its bytes 5 and 6 are zero
    starts = starts[at_every_byte(data, "<u2")[starts + _SEQUENCE + 5] == 0]
    lengths = at_every_byte(data, "<u4")  # item n is the 32-bit number that begins at byte n
    length_mask = HAS_HEADERS - 1  # the highest bit of the length is a flag
    for _ in range(_MAX_ROUNDS):
        ends = starts + (lengths[starts] & length_mask)
        if np.array_equal(np.append(starts, len(data)), np.append(0, ends)):
            return starts, ends  # the records cover the block without a gap, which proves the guess
        # a record begins at 0, or where another one ends
        possible_starts = np.append(0, ends[ends < len(data)])
        starts = starts[np.isin(starts, possible_starts, kind="table")]
    return None


def _are_records_intact(key: bytes, data: bytes, starts: _Offsets, ends: _Offsets) -> bool:
    """Tell whether all records have valid lengths of subject and headers, and the right checksum.

    The fields of a record are: length, sequence, time, subject length, subject, header length (only with headers),
    body (headers and payload), and checksum. All records are checked at once: ``at_every_byte(data,
    dtype)[offsets]`` reads or writes a value at each of the offsets, and the dtype ``V16`` means 16 raw bytes.
    """
    has_headers = at_every_byte(data, "<u4")[starts] >= HAS_HEADERS
    subject_sizes = at_every_byte(data, "<u2")[starts + _SUBJECT_LENGTH].astype(np.int64)
    body_starts = starts + _SUBJECT + subject_sizes + np.where(has_headers, _HEADER_LENGTH_BYTES, 0)
    body_ends = ends - RECORD_CHECKSUM_BYTES
    if (body_starts > body_ends).any():
        return False
    if not _are_header_lengths_valid(data, body_starts[has_headers], body_ends[has_headers]):
        return False

    # The checksum omits the lengths of subject and headers. In a copy of the block, move the subject and then the
    # sequence and time up to the body, so that the covered bytes of each record are one range.
    covered = bytearray().join((data, PADDING))
    covered_starts = body_starts - subject_sizes - _SEQUENCE_AND_TIME_BYTES
    # only records with headers have a length between subject and body; subjects of one size move together
    for size in set(subject_sizes[has_headers].tolist()) - {0}:
        subjects = starts[has_headers & (subject_sizes == size)] + _SUBJECT
        at_every_byte(covered, f"V{size}")[subjects + _HEADER_LENGTH_BYTES] = at_every_byte(data, f"V{size}")[subjects]
    at_every_byte(covered, "V16")[covered_starts] = at_every_byte(data, "V16")[starts + _SEQUENCE]

    computed_checksums = hash_ranges(key, covered, covered_starts, body_ends - covered_starts)
    stored_checksums = at_every_byte(data, "<u8")[body_ends]
    return bool((computed_checksums == stored_checksums).all())


def _are_header_lengths_valid(data: bytes, body_starts: _Offsets, body_ends: _Offsets) -> bool:
    """Tell whether the headers at the start of each body end inside that body, and with an empty line."""
    header_ends = body_starts + at_every_byte(data, "<u4")[body_starts - _HEADER_LENGTH_BYTES]
    if (header_ends > body_ends).any():
        return False
    return bool((at_every_byte(data, "S4")[header_ends - len(END_OF_HEADERS)] == END_OF_HEADERS).all())
