"""HighwayHash of many messages at once, with one row of a NumPy array for each.

A hash is sequential, but the records of a block are independent. See ``highway_hash`` for the algorithm.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from symphony_doctor.formats.nats.highway_hash import FIRST, SECOND, ZIPPER

_Lanes: TypeAlias = NDArray[np.uint64]

_PACKET: Final = 32
_ROWS: Final = 1024
"""Messages that are hashed together: their state fits the processor's cache."""

_LOW: Final = np.uint64(0xFFFFFFFF)
_HALF: Final = np.uint64(32)
_ZIPPED: Final = (np.arange(_ROWS)[:, None] * _PACKET + np.array(list(ZIPPER))).ravel()


def _last_packet(size: int) -> list[int]:
    """Return the source of each byte of the packet that ``size`` remaining bytes make; -1 for a zero."""
    odd = size % 4
    sources = [*range(size - odd), *[-1] * (_PACKET - size + odd)]
    if size >= _PACKET // 2:
        sources[28:] = range(size - 4, size)
    elif odd:
        sources[16:19] = size - odd, size - odd + odd // 2, size - 1
    return sources


_LAST_PACKETS: Final = np.array([_last_packet(size) for size in range(_PACKET)])


def checksums(key: bytes, messages: Sequence[bytes]) -> list[bytes]:
    """Return the 8 bytes of the hash of each message, with a key of 32 bytes."""
    sizes = np.fromiter(map(len, messages), np.int64, len(messages))
    starts = np.cumsum(sizes) - sizes
    joined = b"".join((*messages, bytes(_PACKET)))
    # a packet begins at every byte
    packets: NDArray[np.void] = np.ndarray((len(joined) - _PACKET + 1,), f"V{_PACKET}", joined, strides=(1,))
    hashes = np.empty(len(messages), "<u8")
    longest_first = np.argsort(-sizes)
    for at in range(0, len(messages), _ROWS):
        rows = longest_first[at : at + _ROWS]
        hashes[rows] = _hashes(np.frombuffer(key, "<u8"), packets, starts[rows], sizes[rows])
    found: list[bytes] = hashes.view("V8").tolist()
    return found


def _hashes(key: _Lanes, packets: NDArray[np.void], starts: NDArray[np.int64], sizes: NDArray[np.int64]) -> _Lanes:
    """Hash messages that are sorted by falling size, so that the unfinished ones are always the first rows."""
    first, second = np.array(FIRST, "<u8"), np.array(SECOND, "<u8")
    state = np.empty((4, len(sizes), 4), "<u8")
    state[:] = np.array((first ^ key, second ^ _swapped(key), first, second))[:, None]
    whole, rest = np.divmod(sizes, _PACKET)
    done = 0
    for until in np.unique(whole).tolist():
        count = np.count_nonzero(whole >= until)
        lanes, at = tuple(state[:, :count]), starts[:count] + done * _PACKET
        for _ in range(until - done):
            _update(lanes, packets[at].view("<u8").reshape(count, 4))
            at += _PACKET
        done = until
    if (rows := np.flatnonzero(rest)).size:
        ends = packets[(starts + whole * _PACKET)[rows]].view(np.uint8).reshape(-1, _PACKET)
        state[:, rows] = _with_rest(np.ascontiguousarray(state[:, rows]), ends, rest[rows])
    for _ in range(4):
        _update(tuple(state), _swapped(state[0][:, [2, 3, 0, 1]]))
    found: _Lanes = state[:, :, 0].sum(axis=0)
    return found


def _with_rest(state: _Lanes, ends: NDArray[np.uint8], sizes: NDArray[np.int64]) -> _Lanes:
    bits = sizes.astype(np.uint32)[:, None]
    state[0] += bits.astype(np.uint64) * np.uint64((1 << 32) + 1)
    halves = state[1].view("<u4")
    halves[:] = halves << bits | halves >> (np.uint32(32) - bits)
    sources = _LAST_PACKETS[sizes]
    _update(tuple(state), (np.take_along_axis(ends, sources, axis=1) * (sources >= 0)).view("<u8"))
    return state


def _update(state: tuple[_Lanes, ...], packet: _Lanes) -> None:
    v0, v1, mul0, mul1 = state
    v1 += packet
    v1 += mul0
    mul0 ^= (v1 & _LOW) * (v0 >> _HALF)
    v0 += mul1
    mul1 ^= (v0 & _LOW) * (v1 >> _HALF)
    order = _ZIPPED[: v0.nbytes]
    v0 += v1.view(np.uint8).take(order, mode="clip").view("<u8").reshape(-1, 4)
    v1 += v0.view(np.uint8).take(order, mode="clip").view("<u8").reshape(-1, 4)


def _swapped(values: _Lanes) -> _Lanes:
    return values >> _HALF | values << _HALF
