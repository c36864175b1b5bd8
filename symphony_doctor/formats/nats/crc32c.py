"""CRC-32C, the checksum of an S2 chunk. The standard library has only CRC-32.

The data is one large polynomial, which is folded in halves: a loop over its bytes would take ten times as long.
"""

from __future__ import annotations

from functools import cache
from typing import Final

_WIDTH: Final = 32
_ONES: Final = (1 << _WIDTH) - 1
_POLYNOMIAL: Final = 0x1EDC6F41
_MIRRORED: Final = bytes(int(f"{byte:08b}"[::-1], 2) for byte in range(256))


def crc32c(data: bytes) -> int:
    """Return the checksum of RFC 3720, appendix B.4."""
    value = int.from_bytes(data.translate(_MIRRORED), "big") << _WIDTH ^ _ONES << 8 * len(data)
    return int.from_bytes(_remainder(value).to_bytes(4, "big").translate(_MIRRORED), "little") ^ _ONES


def _remainder(value: int) -> int:
    while value > _ONES:
        bits = 1 << (value.bit_length() - 1).bit_length() - 1
        value = value & (1 << bits) - 1 ^ _product(value >> bits, _power(bits))
    return value


@cache
def _power(bits: int) -> int:
    """Return the remainder of x to the power of ``bits``, which is a power of two."""
    if bits == _WIDTH:
        return _POLYNOMIAL
    root = _power(bits // 2)
    return _remainder(_product(root, root))


def _product(value: int, factor: int) -> int:
    found = 0
    for bit in range(_WIDTH):
        if factor >> bit & 1:
            found ^= value << bit
    return found
