"""S2, the compression of nats-server's snapshots: Snappy with repeated offsets.

Format: https://github.com/klauspost/compress/blob/master/s2/README.md and Snappy's format_description.txt.
Python packages read Snappy alone.
"""

from __future__ import annotations

from typing import Final

_COMPRESSED = 0
_PLAIN = 1
_SKIPPABLE: Final = 0x80
_CHECKSUM_BYTES: Final = 4
_LONG_LITERAL: Final = 60
_CONTINUATION_BIT: Final = 0x80

# the kinds of elements in a block: the two lowest bits of their tag
_LITERAL: Final = 0
_COPY_WITH_1_BYTE: Final = 1
_COPY_WITH_2_BYTES: Final = 2

_MAX_SHORT_REPEAT: Final = 4
_LONG_REPEAT_BASES: Final = (4, 1 << 8, 1 << 16)
"""What is added to the length of a repeat that has one, two or three extra bytes."""


class S2Error(ValueError):
    """The data is not valid S2, or larger than allowed."""


def decode(data: bytes, limit: int) -> bytes:
    """Decompress one block of at most ``limit`` bytes. Raises ``S2Error``."""
    try:
        size, offset = uvarint(data)
        if size > limit:
            raise S2Error(f"{size} bytes uncompressed; at most {limit} are read")
        content = _decode_elements(data, offset, size)
    except IndexError:
        raise S2Error("the data is cut off") from None
    if len(content) != size:
        raise S2Error(f"{len(content)} bytes uncompressed; expected {size}")
    return content


def encode(data: bytes) -> bytes:
    """Return a block that holds ``data`` as one literal, without compression."""
    # the longest form of a literal has its length in four bytes
    return varint(len(data)) + (b"\xfc" + (len(data) - 1).to_bytes(4, "little") + data if data else b"")


def varint(value: int) -> bytes:
    """Return an unsigned number with seven bits in each byte, as Go's ``binary.PutUvarint`` does."""
    encoded = bytearray()
    while value >= _CONTINUATION_BIT:
        encoded.append(value % _CONTINUATION_BIT | _CONTINUATION_BIT)
        value //= _CONTINUATION_BIT
    return bytes((*encoded, value))


def checksum(data: bytes) -> bytes:
    """Return the checksum of a chunk with this uncompressed data: its masked CRC-32C."""
    from fastcrc import crc32  # noqa: PLC0415 - a diagnosis does not need it

    crc = crc32.iscsi(data)
    return (((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF).to_bytes(_CHECKSUM_BYTES, "little")


def decode_stream(data: bytes, limit: int) -> bytes:
    """Decompress a stream of chunks to at most ``limit`` bytes, without verifying checksums. Raises ``S2Error``."""
    parts: list[bytes] = []
    offset = 0
    remaining_bytes = limit
    while offset + 4 <= len(data):
        # a chunk begins with its type (1 byte) and the size of the rest (3)
        chunk_type = data[offset]
        size = int.from_bytes(data[offset + 1 : offset + 4], "little")
        offset += 4
        chunk = data[offset : offset + size]
        if len(chunk) < size:
            raise S2Error("the data is cut off")
        offset += size
        if chunk_type >= _SKIPPABLE:
            continue  # it has no content, such as the identifier of the stream
        if chunk_type == _COMPRESSED:
            part = decode(chunk[_CHECKSUM_BYTES:], remaining_bytes)
        elif chunk_type == _PLAIN:
            part = chunk[_CHECKSUM_BYTES:]
        else:
            raise S2Error(f"unknown chunk type {chunk_type}")
        parts.append(part)
        remaining_bytes -= len(part)
        if remaining_bytes < 0:
            raise S2Error(f"more than {limit} bytes uncompressed")
    return b"".join(parts)


def uvarint(data: bytes, offset: int = 0) -> tuple[int, int]:
    """Return the number at an offset, and the offset after it. Raises ``IndexError`` and ``S2Error``."""
    value = shift = 0
    while True:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:  # noqa: PLR2004 - the last byte has no high bit
            return value, offset
        shift += 7
        if shift > 63:  # noqa: PLR2004 - the bits of a uint64
            raise S2Error("the size is not valid")


def _decode_elements(data: bytes, offset: int, size: int) -> bytes:
    """Decompress the elements of a block, which begin at ``offset``. Raises ``S2Error`` and ``IndexError``.

    An element begins with a tag byte, whose lowest two bits give its kind. It is either a literal, whose bytes
    follow, or a copy of ``length`` bytes from ``distance`` bytes back in the output. For example, the literal "ab"
    and a copy with distance 2 and length 5 give "abababa". No copy may take the output beyond ``size``.

    This is one function, because a call for each element would be slow.
    """
    output = bytearray()
    end = len(data)
    distance = 0
    while offset < end:
        tag = data[offset]
        kind = tag & 3
        if kind == _LITERAL:
            length = tag >> 2
            offset += 1
            if length >= _LONG_LITERAL:  # the length follows in 1 to 4 bytes
                extra_bytes = length - _LONG_LITERAL + 1
                length = int.from_bytes(data[offset : offset + extra_bytes], "little")
                offset += extra_bytes
            length += 1
            output += data[offset : offset + length]
            offset += length
            continue
        if kind == _COPY_WITH_1_BYTE:
            # the tag has 3 bits of the length, and the highest 3 of the 11 bits of the distance
            length = tag >> 2 & 7
            new_distance = (tag & 0xE0) << 3 | data[offset + 1]
            offset += 2
            if new_distance:  # 0 repeats the previous distance
                distance = new_distance
            elif length > _MAX_SHORT_REPEAT:  # the length follows in 1 to 3 bytes
                extra_bytes = length - _MAX_SHORT_REPEAT
                length = int.from_bytes(data[offset : offset + extra_bytes], "little")
                length += _LONG_REPEAT_BASES[extra_bytes - 1]
                offset += extra_bytes
            length += 4
        else:
            # the tag has the length, and the distance follows
            extra_bytes = 2 if kind == _COPY_WITH_2_BYTES else 4
            distance = int.from_bytes(data[offset + 1 : offset + 1 + extra_bytes], "little")
            length = (tag >> 2) + 1
            offset += 1 + extra_bytes
        start = len(output) - distance
        if distance <= 0 or start < 0 or len(output) + length > size:
            raise S2Error("a copy refers to bytes outside the data")
        if distance >= length:
            output += output[start : start + length]
        else:  # the copy overlaps its own result, so the last bytes repeat
            pattern = output[start:]
            output += (pattern * (length // distance + 1))[:length]
    return bytes(output)
