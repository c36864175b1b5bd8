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

_PACKET_BYTES: Final = 32
PADDING: Final = bytes(_PACKET_BYTES)
_MAX_BATCH_ROWS: Final = 2048
"""Messages that are hashed together: their state fits the processor's cache."""

_LOW: Final = np.uint64(0xFFFFFFFF)
_HALF: Final = np.uint64(32)
_FEW: Final = 128
"""Rows up to which NumPy shuffles faster byte by byte than column by column."""

_SOURCES: Final = (np.arange(_FEW)[:, None] * _PACKET_BYTES + np.array(list(ZIPPER))).ravel()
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
    longest_first = np.argsort(-(sizes // _PACKET_BYTES), kind="stable")
    for first_row in range(0, len(sizes), _MAX_BATCH_ROWS):
        rows = longest_first[first_row : first_row + _MAX_BATCH_ROWS]
        hashes[rows] = _hash_batch(np.frombuffer(key, "<u8"), at_every_byte(data, "V32"), starts[rows], sizes[rows])
    return hashes


def _hash_batch(key: _Lanes, packets: NDArray[np.void], starts: NDArray[np.int64], sizes: NDArray[np.int64]) -> _Lanes:
    """Return the hashes of messages that are sorted by falling number of whole packets.

    ``packets[n]`` is the packet that begins at byte ``n`` of the data. The state has one row for each message.
    """
    state = _initial_state(key, len(sizes))
    packet_counts = sizes // _PACKET_BYTES
    _update_whole_packets(state, packets, starts, packet_counts)
    # NumPy updates all rows, but a message of whole packets has no rest and must keep its state
    rest_sizes = sizes % _PACKET_BYTES
    has_no_rest = rest_sizes == 0
    finished_states = state[:, has_no_rest]
    _update_rest(state, packets[starts + packet_counts * _PACKET_BYTES].tobytes(), rest_sizes)
    state[:, has_no_rest] = finished_states
    return _finalize(state)


def _initial_state(key: _Lanes, rows: int) -> _Lanes:
    """Return the vectors ``v0``, ``v1``, ``mul0`` and ``mul1``, each with a row of four lanes for every message."""
    first = np.array(FIRST, "<u8")
    second = np.array(SECOND, "<u8")
    swapped_key = key >> _HALF | key << _HALF
    return np.array((first ^ key, second ^ swapped_key, first, second))[:, None].repeat(rows, axis=1)


def _update_whole_packets(
    state: _Lanes, packets: NDArray[np.void], starts: NDArray[np.int64], packet_counts: NDArray[np.int64]
) -> None:
    """Mix the whole 32-byte packets of many messages into their hash states, one packet of all messages at a time.

    ``state`` has a row for each message. ``starts`` has its offset in the data, and ``packet_counts`` its number of
    whole packets. ``packets[n]`` is the packet at byte ``n``. The messages are sorted by falling length, so those that
    still have packets are always the first rows.
    """
    packets_done = 0
    # the distinct counts in rising order. At each of them, some messages end
    distinct_counts = np.flatnonzero(np.bincount(packet_counts)).tolist()
    for packet_count in distinct_counts:
        unfinished_rows = np.count_nonzero(packet_counts >= packet_count)
        lanes = tuple(state[:, :unfinished_rows])
        unfinished_starts = starts[:unfinished_rows]
        for number in range(packets_done, packet_count):
            # packet ``number`` of each unfinished message
            next_packets = packets[number * _PACKET_BYTES :][unfinished_starts]
            _update(lanes, next_packets.view("<u8").reshape(unfinished_rows, 4))
        packets_done = packet_count


def _finalize(state: _Lanes) -> _Lanes:
    """Mix the permuted ``v0`` into the state four times, and return the sum of the first lanes of each row."""
    permuted = np.empty((state.shape[1], 8), "<u4")
    for _ in range(4):
        permuted[:, [5, 4, 7, 6, 1, 0, 3, 2]] = state[0].view("<u4")
        _update(tuple(state), permuted.view("<u8"))
    return np.asarray(state[:, :, 0].sum(axis=0))


def _update_rest(state: _Lanes, rests: bytes, sizes: NDArray[np.int64]) -> None:
    """Mix the last 1 to 31 bytes of each message into its row, as ``UpdateRemainder`` of HighwayHash does.

    ``rests`` has 32 bytes for each message, of which the first ``sizes`` count.

    ``state`` has the hash's four vectors, beginning with v0 and v1, each with one row per message. The steps follow the
    reference implementation, but for all messages at once. "<u4" and "<u8" view the same bytes as words of 32 and 64
    bits.
    """
    # add the size to each 32-bit half of v0, and rotate each half of v1 by it
    bits = sizes.astype("<u4").repeat(8).reshape(-1, 8)
    halves = state[1].view("<u4")
    state[0] += bits.view("<u8")
    halves[:] = halves << bits | halves >> (np.uint32(32) - bits)
    # the packet has the whole 32-bit words of the rest, and then zeros
    packet = np.frombuffer(rests, "<u4").reshape(-1, 8) * _WHOLE_WORDS.take(sizes // 4, axis=0)
    # the offset in ``rests`` at which each rest ends
    ends = np.arange(0, len(rests), _PACKET_BYTES) + sizes
    # the bytes beyond the whole words go to a place that depends on the size of the rest
    is_long = sizes >= _PACKET_BYTES // 2
    # a rest of 16 bytes or more puts its last four bytes into the last word of the packet
    packet[:, 7] = np.where(is_long, at_every_byte(rests, "<u4")[ends - 4], 0)
    # a shorter one puts the first, the middle and the last of its 1 to 3 odd bytes at the bytes 16 to 18
    odd_bytes = sizes & 3
    short_rows = np.flatnonzero(~is_long & (odd_bytes > 0))
    for column, source in enumerate((ends - odd_bytes, ends - odd_bytes + odd_bytes // 2, ends - 1), 16):
        packet.view(np.uint8)[short_rows, column] = np.frombuffer(rests, np.uint8)[source[short_rows]]
    _update(tuple(state), packet.view("<u8"))


def _update(state: tuple[_Lanes, ...], packet: _Lanes) -> None:
    """Mix one packet into each row of the state, in place. This is ``Update`` of the HighwayHash paper."""
    v0, v1, mul0, mul1 = state
    v1 += packet
    v1 += mul0
    mul0 ^= (v1 & _LOW) * (v0 >> _HALF)
    v0 += mul1
    mul1 ^= (v0 & _LOW) * (v1 >> _HALF)
    v0 += _shuffle_bytes(v1)
    v1 += _shuffle_bytes(v0)


def _shuffle_bytes(lanes: _Lanes) -> _Lanes:
    """Return the lanes with the bytes of each row in the order of ``ZIPPER``."""
    if len(lanes) <= _FEW:
        return np.ndarray(lanes.shape, "<u8", lanes.view(np.uint8).take(_SOURCES[: lanes.nbytes], mode="clip").data)
    zipped = np.empty_like(lanes)
    zipped.view(np.uint8).reshape(-1, 16)[:, _TARGETS] = lanes.view(np.uint8).reshape(-1, 16)
    return zipped
