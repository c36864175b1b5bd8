"""S2, the compression of nats-server's snapshots: Snappy with repeated offsets.

Format: https://github.com/klauspost/compress/blob/master/s2/README.md and Snappy's format_description.txt.
Python packages read Snappy alone.
"""

from __future__ import annotations

from typing import Final

_COMPRESSED = 0
_PLAIN = 1
_SKIPPABLE: Final = 0x80
_CHECKSUM: Final = 4
_LONG_LITERAL: Final = 60
_MORE: Final = 0x80


class S2Error(ValueError):
    """The data is not valid S2, or larger than allowed."""


def decode(data: bytes, limit: int) -> bytes:
    """Decompress one block of at most ``limit`` bytes. Raises ``S2Error``."""
    try:
        size, at = uvarint(data)
        if size > limit:
            raise S2Error(f"{size} bytes uncompressed; at most {limit} are read")
        found = _block(data, at, size)
    except IndexError:
        raise S2Error("the data is cut off") from None
    if len(found) != size:
        raise S2Error(f"{len(found)} bytes uncompressed; expected {size}")
    return found


def encode(data: bytes) -> bytes:
    """Return a block that holds ``data`` as one literal, without compression."""
    # the longest form of a literal has its length in four bytes
    return varint(len(data)) + (b"\xfc" + (len(data) - 1).to_bytes(4, "little") + data if data else b"")


def varint(value: int) -> bytes:
    """Return an unsigned number with seven bits in each byte, as Go's ``binary.PutUvarint`` does."""
    encoded = bytearray()
    while value >= _MORE:
        encoded.append(value % _MORE | _MORE)
        value //= _MORE
    return bytes((*encoded, value))


def checksum(data: bytes) -> bytes:
    """Return the checksum of a chunk with this uncompressed data: its masked CRC-32C."""
    from fastcrc import crc32  # noqa: PLC0415 - a diagnosis does not need it

    crc = crc32.iscsi(data)
    return (((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF).to_bytes(_CHECKSUM, "little")


def decode_stream(data: bytes, limit: int) -> bytes:
    """Decompress a stream of chunks of at most ``limit`` bytes in all. Raises ``S2Error``."""
    parts: list[bytes] = []
    at = 0
    left = limit
    while at + 4 <= len(data):
        kind = data[at]
        size = int.from_bytes(data[at + 1 : at + 4], "little")
        at += 4
        chunk = data[at : at + size]
        if len(chunk) < size:
            raise S2Error("the data is cut off")
        at += size
        if kind == _COMPRESSED:
            parts.append(decode(chunk[_CHECKSUM:], left))
        elif kind == _PLAIN:
            parts.append(chunk[_CHECKSUM:])
        elif kind < _SKIPPABLE:
            raise S2Error(f"unknown chunk type {kind}")
        else:
            continue
        left -= len(parts[-1])
        if left < 0:
            raise S2Error(f"more than {limit} bytes uncompressed")
    return b"".join(parts)


def uvarint(data: bytes, at: int = 0) -> tuple[int, int]:
    """Return the number at an offset, and the offset after it. Raises ``IndexError`` and ``S2Error``."""
    value = shift = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:  # noqa: PLR2004 - the last byte has no high bit
            return value, at
        shift += 7
        if shift > 63:  # noqa: PLR2004 - the bits of a uint64
            raise S2Error("the size is not valid")


def _block(src: bytes, at: int, size: int) -> bytes:
    out = bytearray()
    end = len(src)
    offset = 0
    while at < end:
        tag = src[at]
        kind = tag & 3
        if kind == 0:
            length = tag >> 2
            at += 1
            if length >= _LONG_LITERAL:
                more = length - _LONG_LITERAL + 1
                length = int.from_bytes(src[at : at + more], "little")
                at += more
            length += 1
            out += src[at : at + length]
            at += length
            continue
        if kind == 1:
            length = tag >> 2 & 7
            near = (tag & 0xE0) << 3 | src[at + 1]
            at += 2
            if near:
                offset = near
            elif length > 4:  # noqa: PLR2004 - 5, 6 and 7 announce one, two and three bytes of length
                more = length - 4
                length = int.from_bytes(src[at : at + more], "little") + (4, 1 << 8, 1 << 16)[more - 1]
                at += more
            length += 4
        else:
            more = 2 if kind == 2 else 4  # noqa: PLR2004 - the tags of copies with an offset of 2 and 4 bytes
            offset = int.from_bytes(src[at + 1 : at + 1 + more], "little")
            length = (tag >> 2) + 1
            at += 1 + more
        start = len(out) - offset
        if offset <= 0 or start < 0 or len(out) + length > size:
            raise S2Error("a copy refers to bytes outside the data")
        if offset >= length:
            out += out[start : start + length]
        else:
            piece = out[start:]
            out += (piece * (length // offset + 1))[:length]
    return bytes(out)
