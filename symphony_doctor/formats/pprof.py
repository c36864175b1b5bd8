"""The texts in a profile of Go (pprof, profile.proto), without the bytes around them."""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.nats.s2 import S2Error, uvarint

SUFFIX: Final = ".pprof"

_STRING_TABLE: Final = 6
"""The number of the field ``string_table`` in profile.proto."""

# the two wire types of Protocol Buffers that a profile has
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2


def texts_of(profile: bytes) -> bytes:
    """Return the strings of an uncompressed profile, one on each line. Return anything else unchanged.

    A profile is a message of Protocol Buffers. Each field has a tag, then a number or a length with as many bytes.
    """
    texts: list[bytes] = []
    offset = 0
    try:
        while offset < len(profile):
            tag, offset = uvarint(profile, offset)
            field_number, wire_type = divmod(tag, 8)
            length, offset = uvarint(profile, offset)
            if wire_type == _VARINT:
                continue  # what was read as the length is the whole value
            end = offset + length
            if wire_type != _LENGTH_DELIMITED or end > len(profile):
                return profile  # not a profile
            if field_number == _STRING_TABLE:
                texts.append(profile[offset:end])
            offset = end
    except (IndexError, S2Error):
        return profile
    return b"\n".join(texts)
