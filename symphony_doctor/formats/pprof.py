"""The texts in a profile of Go (pprof, profile.proto), without the bytes around them."""

from __future__ import annotations

from typing import Final

SUFFIX: Final = ".pprof"

_STRING_TABLE: Final = 6
_NUMBER, _SIZED = 0, 2
_LONGEST_NUMBER: Final = 10


def texts_of(profile: bytes) -> bytes:
    """Return the strings of an uncompressed profile, one on each line. Return anything else unchanged."""
    texts: list[bytes] = []
    at = 0
    try:
        while at < len(profile):
            key, at = _number(profile, at)
            value, at = _number(profile, at)
            if key & 7 not in {_NUMBER, _SIZED} or (key & 7 == _SIZED and at + value > len(profile)):
                return profile
            if key & 7 == _SIZED:
                texts += [profile[at : at + value]] if key >> 3 == _STRING_TABLE else []
                at += value
    except ValueError:
        return profile
    return b"\n".join(texts)


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Read a varint, and return it with the offset after it. Raises ``ValueError``."""
    value = 0
    for count, byte in enumerate(data[at : at + _LONGEST_NUMBER]):
        value |= (byte & 0x7F) << 7 * count
        if not byte & 0x80:
            return value, at + count + 1
    raise ValueError
