"""HighwayHash with 64 bits: the checksum of nats-server's snapshots.

Algorithm: https://arxiv.org/abs/1612.06257. The Python packages for it need a compiler, and are not maintained.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

_ALL: Final = (1 << 64) - 1
_LOW: Final = (1 << 32) - 1
_PACKET: Final = struct.Struct("<4Q")
_FIRST: Final = (0xDBE6D5D5FE4CCE2F, 0xA4093822299F31D0, 0x13198A2E03707344, 0x243F6A8885A308D3)
_SECOND: Final = (0x3BD39E10CB0EF593, 0xC0ACF169B5F18A8C, 0xBE5466CF34E90C6C, 0x452821E638D01377)
_ZIPPER: Final = itemgetter(
    *(half + at for half in (0, 16) for at in bytes.fromhex("030c02050e010f000b040a0d09060807"))
)


def checksum(key: bytes, data: bytes) -> bytes:
    """Return the 8 bytes of the hash of ``data`` with a key of 32 bytes."""
    state = _State(_PACKET.unpack(key))
    whole = len(data) - len(data) % _PACKET.size
    for packet in _PACKET.iter_unpack(data[:whole]):
        state.update(packet)
    if whole < len(data):
        state.update_rest(data[whole:])
    for _ in range(4):
        state.update([_swapped(state.v0[lane]) for lane in (2, 3, 0, 1)])
    return ((state.v0[0] + state.v1[0] + state.mul0[0] + state.mul1[0]) & _ALL).to_bytes(8, "little")


class _State:
    def __init__(self, key: Sequence[int]) -> None:
        self.mul0, self.mul1 = list(_FIRST), list(_SECOND)
        self.v0 = [start ^ part for start, part in zip(_FIRST, key, strict=True)]
        self.v1 = [start ^ _swapped(part) for start, part in zip(_SECOND, key, strict=True)]

    def update(self, packet: Sequence[int]) -> None:
        v0, v1, mul0, mul1 = self.v0, self.v1, self.mul0, self.mul1
        for lane in range(4):
            v1[lane] = (v1[lane] + packet[lane] + mul0[lane]) & _ALL
            mul0[lane] ^= (v1[lane] & _LOW) * (v0[lane] >> 32)
            v0[lane] = (v0[lane] + mul1[lane]) & _ALL
            mul1[lane] ^= (v0[lane] & _LOW) * (v1[lane] >> 32)
        for source, target in ((v1, v0), (v0, v1)):
            for lane, value in enumerate(_PACKET.unpack(bytes(_ZIPPER(_PACKET.pack(*source))))):
                target[lane] = (target[lane] + value) & _ALL

    def update_rest(self, rest: bytes) -> None:
        size, odd = len(rest), len(rest) % 4
        for lane in range(4):
            self.v0[lane] = (self.v0[lane] + (size << 32) + size) & _ALL
            high, low = (_rotated(half, size) for half in divmod(self.v1[lane], 1 << 32))
            self.v1[lane] = high << 32 | low
        packet = bytearray(rest[: size - odd].ljust(_PACKET.size, b"\0"))
        if size >= _PACKET.size // 2:
            packet[28:] = rest[-4:]
        elif odd:
            packet[16:19] = rest[-odd], rest[odd // 2 - odd], rest[-1]
        self.update(_PACKET.unpack(packet))


def _swapped(value: int) -> int:
    return (value >> 32 | value << 32) & _ALL


def _rotated(half: int, bits: int) -> int:
    return (half << bits | half >> (32 - bits)) & _LOW
