"""HighwayHash of many messages at once, with one row of a NumPy array for each.

A hash is sequential, but the records of a block are independent. See ``highway_hash`` for the algorithm.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeAlias

import numpy as np
from numpy.typing import NDArray

from symphony_doctor.formats.nats.highway_hash import FIRST, SECOND, ZIPPER

_Lanes: TypeAlias = NDArray[np.uint64]

_PACKET: Final = 32
PADDING: Final = bytes(_PACKET)
_ROWS: Final = 2048
"""Messages that are hashed together: their state fits the processor's cache."""

_LOW: Final = np.uint64(0xFFFFFFFF)
_HALF: Final = np.uint64(32)
_FEW: Final = 128
"""Rows up to which NumPy shuffles faster byte by byte than column by column."""

_SOURCES: Final = (np.arange(_FEW)[:, None] * _PACKET + np.array(list(ZIPPER))).ravel()
_TARGETS: Final = np.argsort(list(ZIPPER[:16]))
_WHOLE_WORDS: Final = np.tri(8, k=-1, dtype="<u4")  # row n keeps the first n words of a packet


def at_every_byte(data: bytes | bytearray, dtype: str) -> NDArray[Any]:
    """Return a view of ``data`` whose item ``n`` is the value that begins at byte ``n``."""
    return np.ndarray((len(data) - np.dtype(dtype).itemsize + 1,), dtype, data, strides=(1,))


def checksums(key: bytes, messages: Sequence[bytes]) -> list[bytes]:
    """Return the 8 bytes of the hash of each message, with a key of 32 bytes."""
    sizes = np.fromiter(map(len, messages), np.int64, len(messages))
    return list(hash_ranges(key, b"".join((*messages, PADDING)), np.cumsum(sizes) - sizes, sizes).view("V8").tolist())


def hash_ranges(key: bytes, data: bytes | bytearray, starts: NDArray[np.int64], sizes: NDArray[np.int64]) -> _Lanes:
    """Return the hash of each range of ``data``, which must end with ``PADDING``."""
    hashes = np.empty(len(sizes), "<u8")
    longest_first = np.argsort(-(sizes // _PACKET), kind="stable")
    for at in range(0, len(sizes), _ROWS):
        rows = longest_first[at : at + _ROWS]
        hashes[rows] = _hashes(np.frombuffer(key, "<u8"), at_every_byte(data, "V32"), starts[rows], sizes[rows])
    return hashes


def _hashes(key: _Lanes, packets: NDArray[np.void], starts: NDArray[np.int64], sizes: NDArray[np.int64]) -> _Lanes:
    """Hash messages that are sorted by falling number of packets, so that the unfinished ones are the first rows."""
    first = np.array(FIRST, "<u8")
    second = np.array(SECOND, "<u8")
    swapped = key >> _HALF | key << _HALF
    state = np.array((first ^ key, second ^ swapped, first, second))[:, None].repeat(len(sizes), axis=1)
    whole = sizes // _PACKET
    rest = sizes & _PACKET - 1
    done = 0
    for until in np.flatnonzero(np.bincount(whole)).tolist():
        count = np.count_nonzero(whole >= until)
        lanes = tuple(state[:, :count])
        at = starts[:count]
        for number in range(done, until):
            _update(lanes, packets[number * _PACKET :][at].view("<u8").reshape(count, 4))
        done = until
    # a message of whole packets has no rest, and keeps its state
    kept = state[:, rest == 0]
    _update_rest(state, packets[starts + whole * _PACKET].tobytes(), rest)
    state[:, rest == 0] = kept
    permuted = np.empty((len(sizes), 8), "<u4")
    for _ in range(4):
        permuted[:, [5, 4, 7, 6, 1, 0, 3, 2]] = state[0].view("<u4")
        _update(tuple(state), permuted.view("<u8"))
    return np.asarray(state[:, :, 0].sum(axis=0))


def _update_rest(state: _Lanes, ends: bytes, sizes: NDArray[np.int64]) -> None:
    """Add the last 1 to 31 bytes of each message to its state. In ``ends``, they begin at multiples of 32."""
    bits = sizes.astype("<u4").repeat(8).reshape(-1, 8)
    halves = state[1].view("<u4")
    state[0] += bits.view("<u8")
    halves[:] = halves << bits | halves >> (np.uint32(32) - bits)
    packet = np.frombuffer(ends, "<u4").reshape(-1, 8) * _WHOLE_WORDS.take(sizes // 4, axis=0)
    stops = np.arange(0, len(ends), _PACKET) + sizes
    odd = sizes & 3
    is_long = sizes >= _PACKET // 2
    packet[:, 7] = np.where(is_long, at_every_byte(ends, "<u4")[stops - 4], 0)
    short = np.flatnonzero(~is_long & (odd > 0))
    for column, source in enumerate((stops - odd, stops - odd + odd // 2, stops - 1), 16):
        packet.view(np.uint8)[short, column] = np.frombuffer(ends, np.uint8)[source[short]]
    _update(tuple(state), packet.view("<u8"))


def _update(state: tuple[_Lanes, ...], packet: _Lanes) -> None:
    v0, v1, mul0, mul1 = state
    v1 += packet
    v1 += mul0
    mul0 ^= (v1 & _LOW) * (v0 >> _HALF)
    v0 += mul1
    mul1 ^= (v0 & _LOW) * (v1 >> _HALF)
    v0 += _zipped(v1)
    v1 += _zipped(v0)


def _zipped(lanes: _Lanes) -> _Lanes:
    if len(lanes) <= _FEW:
        return np.ndarray(lanes.shape, "<u8", lanes.view(np.uint8).take(_SOURCES[: lanes.nbytes], mode="clip").data)
    zipped = np.empty_like(lanes)
    zipped.view(np.uint8).reshape(-1, 16)[:, _TARGETS] = lanes.view(np.uint8).reshape(-1, 16)
    return zipped
