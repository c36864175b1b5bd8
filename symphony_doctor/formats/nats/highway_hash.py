"""HighwayHash with 64 bits: the checksum of nats-server's snapshots and messages.

Algorithm: https://arxiv.org/abs/1612.06257. The Python packages for it need a compiler, and are not maintained.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final

_ALL: Final = (1 << 64) - 1
_LOW: Final = (1 << 32) - 1
_PACKET: Final = struct.Struct("<4Q")
FIRST: Final = (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3)
SECOND: Final = (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377)
ZIPPER: Final = bytes(half + at for half in (0, 16) for at in bytes.fromhex("030c02050e010f000b040a0d09060807"))
"""The order into which the 32 bytes of four lanes are shuffled."""

_UNUSED: Final = bytes(256 - _PACKET.size)
"""Fills four lanes up to a table for ``bytes.translate``."""


def checksum(key: bytes, data: bytes) -> bytes:
    """Return the 8 bytes of the hash of ``data`` with a key of 32 bytes."""
    state = _State(_PACKET.unpack(key))
    whole = len(data) - len(data) % _PACKET.size
    state.update(_PACKET.iter_unpack(data[:whole]))
    if whole < len(data):
        state.update_rest(data[whole:])
    for _ in range(4):
        state.update([[_swapped(state.v0[lane]) for lane in (2, 3, 0, 1)]])
    return ((state.v0[0] + state.v1[0] + state.mul0[0] + state.mul1[0]) & _ALL).to_bytes(8, "little")


class _State:
    def __init__(self, key: Sequence[int]) -> None:
        self.mul0 = list(FIRST)
        self.mul1 = list(SECOND)
        self.v0 = [start ^ part for start, part in zip(FIRST, key, strict=True)]
        self.v1 = [start ^ _swapped(part) for start, part in zip(SECOND, key, strict=True)]

    def update(self, packets: Iterable[Sequence[int]]) -> None:
        # the four lanes are written out, because a loop over them doubles the time
        (a0, a1, a2, a3) = self.v0
        (b0, b1, b2, b3) = self.v1
        (m0, m1, m2, m3) = self.mul0
        (n0, n1, n2, n3) = self.mul1
        pack = _PACKET.pack
        unpack = _PACKET.unpack
        full = _ALL
        low = _LOW
        for p0, p1, p2, p3 in packets:
            b0 = b0 + p0 + m0 & full
            b1 = b1 + p1 + m1 & full
            b2 = b2 + p2 + m2 & full
            b3 = b3 + p3 + m3 & full
            m0 = m0 ^ (b0 & low) * (a0 >> 32)
            m1 = m1 ^ (b1 & low) * (a1 >> 32)
            m2 = m2 ^ (b2 & low) * (a2 >> 32)
            m3 = m3 ^ (b3 & low) * (a3 >> 32)
            a0 = a0 + n0
            a1 = a1 + n1
            a2 = a2 + n2
            a3 = a3 + n3
            n0 = n0 ^ (a0 & low) * (b0 >> 32)
            n1 = n1 ^ (a1 & low) * (b1 >> 32)
            n2 = n2 ^ (a2 & low) * (b2 >> 32)
            n3 = n3 ^ (a3 & low) * (b3 >> 32)
            z0, z1, z2, z3 = unpack(ZIPPER.translate(pack(b0, b1, b2, b3) + _UNUSED))
            a0 = a0 + z0 & full
            a1 = a1 + z1 & full
            a2 = a2 + z2 & full
            a3 = a3 + z3 & full
            z0, z1, z2, z3 = unpack(ZIPPER.translate(pack(a0, a1, a2, a3) + _UNUSED))
            b0 = b0 + z0
            b1 = b1 + z1
            b2 = b2 + z2
            b3 = b3 + z3
        self.v0 = [a0, a1, a2, a3]
        self.v1 = [b0 & full, b1 & full, b2 & full, b3 & full]
        self.mul0 = [m0, m1, m2, m3]
        self.mul1 = [n0, n1, n2, n3]

    def update_rest(self, rest: bytes) -> None:
        size = len(rest)
        odd = len(rest) % 4
        self.v0 = [each + (size << 32) + size & _ALL for each in self.v0]
        self.v1 = [_rotated(each >> 32, size) << 32 | _rotated(each & _LOW, size) for each in self.v1]
        packet = bytearray(rest[: size - odd].ljust(_PACKET.size, b"\0"))
        if size >= _PACKET.size // 2:
            packet[28:] = rest[-4:]
        elif odd:
            packet[16:19] = rest[-odd], rest[odd // 2 - odd], rest[-1]
        self.update([_PACKET.unpack(packet)])


def _swapped(value: int) -> int:
    return (value >> 32 | value << 32) & _ALL


def _rotated(half: int, bits: int) -> int:
    return (half << bits | half >> (32 - bits)) & _LOW
