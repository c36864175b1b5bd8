"""Verifies all records of a block at once with NumPy. ``message_block`` describes the format, and locates damage."""

from __future__ import annotations

import numpy as np

from symphony_doctor.formats.nats.highway_lanes import PADDING, at_every_byte, hash_ranges
from symphony_doctor.formats.nats.message_block import CHECKSUM, EMPTY, END_OF_HEADERS, HAS_HEADERS, TOMBSTONE

_MAX_CANDIDATES = 400_000  # bounds the memory; a block of 8 MiB has at most 280,000 records


def scan(key: bytes, data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Return the packed sequences, offsets and deleted sequences; ``None`` if any record is damaged or unusual."""
    # guess where records begin: the highest byte of their time changes only every two years
    if len(data) < EMPTY or np.count_nonzero(hit := np.frombuffer(data, "u1")[19:-10] == data[19]) > _MAX_CANDIDATES:
        return None
    u16, u32, u64 = (at_every_byte(data, each) for each in ("<u2", "<u4", "<u8"))
    at = np.flatnonzero(hit)
    at = at[u16[at + 9] == 0]  # a sequence below 2**40
    for _ in range(8):  # each round drops the guesses at which no other record ends
        ends = at + (u32[at] & HAS_HEADERS - 1)
        if np.array_equal(np.append(at, len(data)), np.append(0, ends)):
            break  # the records cover the block without a gap, which proves the guess
        at = at[np.isin(at, np.append(0, ends[ends < len(data)]), kind="table")]
    else:
        return None
    has_headers = u32[at] >= HAS_HEADERS
    subjects = u16[at + 20].astype(np.int64)
    sequences = u64[at + 4]
    bodies = at + 22 + subjects + np.where(has_headers, 4, 0)
    stops = ends - CHECKSUM
    is_kept = sequences < TOMBSTONE
    if (bodies > stops).any() or (np.diff(sequences[is_kept].astype(np.int64), prepend=0) <= 0).any():
        return None
    headers = bodies[has_headers]
    payloads = headers + u32[headers - 4]
    if (payloads > stops[has_headers]).any() or (at_every_byte(data, "S4")[payloads - 4] != END_OF_HEADERS).any():
        return None
    # the checksum omits the two inner lengths, so move the fields before them up
    covered = bytearray().join((data, PADDING))
    starts = bodies - subjects - 16
    for size in set(subjects[has_headers].tolist()) - {0}:
        moved = at[has_headers & (subjects == size)] + 22
        at_every_byte(covered, f"V{size}")[moved + 4] = at_every_byte(data, f"V{size}")[moved]
    at_every_byte(covered, "V16")[starts] = at_every_byte(data, "V16")[at + 4]
    if (hash_ranges(key, covered, starts, stops - starts) != u64[stops]).any():
        return None
    kept = sequences[is_kept]
    offsets = at[is_kept]
    deleted = sequences[~is_kept] % TOMBSTONE
    return kept.astype("Q").tobytes(), offsets.astype("L").tobytes(), deleted.astype("Q").tobytes()
