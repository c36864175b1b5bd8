"""The texts in a profile of Go (pprof, profile.proto), without the bytes around them."""

from __future__ import annotations

from typing import Final

from symphony_doctor.formats.nats.s2 import S2Error, uvarint

SUFFIX: Final = ".pprof"

_STRING_TABLE: Final = 6
_NUMBER = 0
_SIZED = 2


def texts_of(profile: bytes) -> bytes:
    """Return the strings of an uncompressed profile, one on each line. Return anything else unchanged."""
    texts: list[bytes] = []
    at = 0
    try:
        while at < len(profile):
            key, at = uvarint(profile, at)
            value, at = uvarint(profile, at)
            if key & 7 not in {_NUMBER, _SIZED} or (key & 7 == _SIZED and at + value > len(profile)):
                return profile
            if key & 7 == _SIZED:
                texts += [profile[at : at + value]] if key >> 3 == _STRING_TABLE else []
                at += value
    except (IndexError, S2Error):
        return profile
    return b"\n".join(texts)
