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
ZIPPER: Final = bytes.fromhex("030c02050e010f000b040a0d09060807 131c12151e111f101b141a1d19161817")
"""The order into which the 32 bytes of four lanes are shuffled."""

_UNUSED: Final = bytes(256 - _PACKET.size)
"""Fills four lanes up to a table for ``bytes.translate``."""


def checksum(key: bytes, data: bytes) -> bytes:
    """Return the 8 bytes of the hash of ``data`` with a key of 32 bytes."""
    state = _HashState(_PACKET.unpack(key))
    whole_packets_end = len(data) - len(data) % _PACKET.size
    state.update(_PACKET.iter_unpack(data[:whole_packets_end]))
    if whole_packets_end < len(data):
        state.update_rest(data[whole_packets_end:])
    for _ in range(4):
        state.update([[_swap_halves(state.v0[lane]) for lane in (2, 3, 0, 1)]])
    return ((state.v0[0] + state.v1[0] + state.mul0[0] + state.mul1[0]) & _ALL).to_bytes(8, "little")


class _HashState:
    def __init__(self, key: Sequence[int]) -> None:
        self.mul0 = list(FIRST)
        self.mul1 = list(SECOND)
        self.v0 = [start ^ part for start, part in zip(FIRST, key, strict=True)]
        self.v1 = [start ^ _swap_halves(part) for start, part in zip(SECOND, key, strict=True)]

    def update(self, packets: Iterable[Sequence[int]]) -> None:
        """Mix packets of four 64-bit words into the state. This is the function ``Update`` of the HighwayHash paper.

        The four lanes of ``v0``, ``v1``, ``mul0`` and ``mul1`` are in the locals ``a``, ``b``, ``m`` and ``n``. ``&
        full`` keeps 64 bits.
        """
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
            # add the packet and mul0 to v1
            b0 = b0 + p0 + m0 & full
            b1 = b1 + p1 + m1 & full
            b2 = b2 + p2 + m2 & full
            b3 = b3 + p3 + m3 & full
            # XOR mul0 with the low half of v1 times the high half of v0
            m0 = m0 ^ (b0 & low) * (a0 >> 32)
            m1 = m1 ^ (b1 & low) * (a1 >> 32)
            m2 = m2 ^ (b2 & low) * (a2 >> 32)
            m3 = m3 ^ (b3 & low) * (a3 >> 32)
            # add mul1 to v0
            a0 = a0 + n0
            a1 = a1 + n1
            a2 = a2 + n2
            a3 = a3 + n3
            # XOR mul1 with the low half of v0 times the high half of v1
            n0 = n0 ^ (a0 & low) * (b0 >> 32)
            n1 = n1 ^ (a1 & low) * (b1 >> 32)
            n2 = n2 ^ (a2 & low) * (b2 >> 32)
            n3 = n3 ^ (a3 & low) * (b3 >> 32)
            # add the shuffled bytes of v1 to v0; translate picks them in the order of ZIPPER
            z0, z1, z2, z3 = unpack(ZIPPER.translate(pack(b0, b1, b2, b3) + _UNUSED))
            a0 = a0 + z0 & full
            a1 = a1 + z1 & full
            a2 = a2 + z2 & full
            a3 = a3 + z3 & full
            # add the shuffled bytes of v0 to v1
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
        """Mix the last 1 to 31 bytes into the state, padded to a packet as ``UpdateRemainder`` of HighwayHash does."""
        size = len(rest)
        odd_bytes = len(rest) % 4
        self.v0 = [lane + (size << 32) + size & _ALL for lane in self.v0]
        self.v1 = [_rotate_left(lane >> 32, size) << 32 | _rotate_left(lane & _LOW, size) for lane in self.v1]
        packet = bytearray(rest[: size - odd_bytes].ljust(_PACKET.size, b"\0"))
        if size >= _PACKET.size // 2:
            packet[28:] = rest[-4:]
        elif odd_bytes:
            packet[16:19] = rest[-odd_bytes], rest[odd_bytes // 2 - odd_bytes], rest[-1]
        self.update([_PACKET.unpack(packet)])


def _swap_halves(value: int) -> int:
    return (value >> 32 | value << 32) & _ALL


def _rotate_left(half: int, bits: int) -> int:
    return (half << bits | half >> (32 - bits)) & _LOW
