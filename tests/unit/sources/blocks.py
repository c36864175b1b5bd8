"""Message blocks and indexes as nats-server writes them, for the states that a real server shows only by chance."""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable
from typing import NamedTuple

from symphony_doctor.formats.nats.highway_hash import checksum

TOMBSTONE = 1 << 62
ERASED = 1 << 63
LONG_AGO = 1_700_000_000


class Record(NamedTuple):
    sequence: int
    subject: bytes = b""
    body: bytes = b""
    headers: bytes = b""
    time: float = LONG_AGO


def messages(sequences: Iterable[int]) -> list[Record]:
    return [Record(each, b"orders.%d" % each, b"body of %d" % each) for each in sequences]


def block(stream: str, number: int, records: Iterable[Record]) -> bytes:
    key = hashlib.sha256(f"{stream}-{number}".encode()).digest()
    found = b""
    for each in records:
        stamp = struct.pack("<Qq", each.sequence, int(each.time * 1e9))
        content = (
            each.subject + (struct.pack("<I", len(each.headers)) if each.headers else b"") + each.headers + each.body
        )
        length = struct.pack("<I", 30 + len(content) | bool(each.headers) << 31)
        found += length + stamp + struct.pack("<H", len(each.subject)) + content
        found += checksum(key, stamp + each.subject + each.headers + each.body)
    return found


def index(stream: str, ranges: dict[int, tuple[int, int]], last_checksum: bytes) -> bytes:
    """Return an index.db of version 1, without subjects and deleted messages. All numbers are below 128."""
    first = min(each for each, _ in ranges.values())
    last = max(each for _, each in ranges.values())
    content = bytes([11, 1, 0, 0, first, 0, last, 0, 0, len(ranges)])
    content += b"".join(bytes([number, 0, low, 0, high, 0, 0]) for number, (low, high) in ranges.items())
    content += bytes([max(ranges)]) + last_checksum
    return content + checksum(hashlib.sha256(stream.encode()).digest(), content)
