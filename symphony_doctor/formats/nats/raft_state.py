"""State of a Raft group and of a stream as nats-server writes them to disk.

A group's directory holds ``peers.idx``, at most one ``snapshots/snap.TERM.INDEX`` and the log after it in
``msgs/N.blk``. Sources: nats-server raft.go (encodePeerState, encodeSnapshot, appendEntry.encode), filestore.go
(msgBlock, writeMsgRecord) and jetstream_cluster.go (metaSnapshot, applyMetaEntries), 2.10 to 2.15.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from enum import IntEnum
from itertools import chain
from sys import intern
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from symphony_doctor.formats.nats import s2
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.jetstream import Assignment, ConsumerAssignment, StreamConfig
from symphony_doctor.model.retention import outlasts_client

LARGEST_STATE: Final = 256 * 1024 * 1024
"""Bytes of an uncompressed snapshot; one of 50,000 streams has about 60 MB."""

_PEERS_HEAD: Final = struct.Struct("<II")
_PEER_ID_BYTES: Final = 8
_SNAPSHOT_HEAD: Final = 20
_CHECKSUM_BYTES: Final = 8
_RECORD_HEAD: Final = struct.Struct("<IQqH")
_HAS_HEADERS: Final = 1 << 31
_ERASED: Final = 1 << 63
_TOMBSTONE: Final = 1 << 62
_APPEND_ENTRY_HEAD_BYTES: Final = 42
_SNAPSHOT_NAME: Final = lazy_pattern(r"snap\.(\d{1,20})\.(\d{1,20})")


ReadConfig: TypeAlias = Callable[[bytes, str, str], StreamConfig]
"""Decodes the configuration of a stream from its JSON, its name and its account."""

_Assignments: TypeAlias = dict[tuple[str, str], Assignment]
"""The streams of the meta group, by account and name."""

_MIN_REDUNDANT_REPLICAS: Final = 3
"""Minimum number of replicas with which a group survives the loss of one."""


class RaftStateError(ValueError):
    """The data is not the state of a Raft group: it is encrypted, cut off or corrupt."""


class _Operation(IntEnum):
    ASSIGN_STREAM = 0
    ASSIGN_CONSUMER = 1
    REMOVE_STREAM = 2
    REMOVE_CONSUMER = 3
    ASSIGN_COMPRESSED_CONSUMER = 9
    UPDATE_STREAM = 11


class _EntryType(IntEnum):
    NORMAL = 0
    OLD_SNAPSHOT = 1
    SNAPSHOT = 6


_SNAPSHOTS: Final = frozenset({_EntryType.OLD_SNAPSHOT, _EntryType.SNAPSHOT})


class _Client(Struct):
    acc: str = ""
    svc: str = ""


class _Group(Struct):
    peers: tuple[str, ...] | None = ()
    name: str = ""
    cluster: str = ""


class _Config(Struct):
    name: str = ""
    num_replicas: int = 1
    storage: str = "file"
    mirror: dict[str, object] | None = None


class _ConsumerConfig(Struct):
    durable_name: str = ""
    ack_policy: str = "none"
    inactive_threshold: int = 0
    mem_storage: bool = False


class _Consumer(Struct):
    client: _Client | None = None
    name: str = ""
    stream: str = ""
    consumer: _ConsumerConfig | None = None
    group: _Group | None = None


class _Stream(Struct):
    stream: msgspec.Raw
    client: _Client | None = None
    group: _Group | None = None
    Consumers: tuple[_Consumer, ...] | None = ()
    created: str = ""


class _GroupMeta(Struct):
    Created: str = ""


def created_at(meta: bytes) -> float:
    """Return when a Raft group was created on a server, from its meta.inf. 0 if that is encrypted or corrupt."""
    try:
        return _unix_seconds(msgspec.json.decode(meta, type=_GroupMeta).Created)
    except NOT_JSON:
        return 0.0


def _unix_seconds(timestamp: str) -> float:
    try:
        return max(0.0, datetime.fromisoformat(timestamp).timestamp())
    except (ValueError, OverflowError):
        return 0.0


def parse_peers(data: bytes) -> tuple[int, tuple[str, ...]]:
    """Return the cluster size from which the quorum is counted, and the ids of all peers, from a ``peers.idx``.

    Raises ``RaftStateError``.
    """
    if len(data) < _PEERS_HEAD.size:
        raise RaftStateError(f"peers.idx has {len(data)} bytes; expected at least {_PEERS_HEAD.size}")
    cluster_size, peer_count = _PEERS_HEAD.unpack_from(data)
    end = _PEERS_HEAD.size + peer_count * _PEER_ID_BYTES
    if end > len(data):
        raise RaftStateError(f"peers.idx is cut off: it lists {peer_count} peers")
    offsets = range(_PEERS_HEAD.size, end, _PEER_ID_BYTES)
    peers = tuple(data[offset : offset + _PEER_ID_BYTES].decode("ascii", "replace") for offset in offsets)
    return cluster_size, peers


def snapshot_position(name: str) -> tuple[int, int] | None:
    """Return term and index of a snapshot by its file name; ``None`` where it is not the name of one."""
    match = _SNAPSHOT_NAME.fullmatch(name)
    return (int(match[1]), int(match[2])) if match else None


class RaftRecord(NamedTuple):
    """One message of a block: ``at`` in Unix seconds, ``content`` empty where it was erased."""

    sequence: int
    at: float
    content: bytes


def newest_snapshot(names: Iterable[str]) -> tuple[int, str]:
    """Return the index and the name of the newest of a Raft group's snapshots, or ``(0, "")`` without one."""
    snapshots = [(position, name) for name in names if (position := snapshot_position(name)) is not None]
    (_, index), name = max(snapshots, default=((0, 0), ""))
    return index, name


def records(block: bytes) -> Iterator[RaftRecord]:
    """Yield each message in a block of a Raft log, without verifying checksums. Tombstones are skipped.

    Stops where the rest is not a record: a running server appends to the last block. An encrypted or compressed block
    yields nothing.

    A record is a head, the subject, the size of the headers if there are any, the content, and a checksum. An erased
    message is yielded without content. A tombstone only marks another message as deleted.
    """
    offset = 0
    block_size = len(block)
    while offset + _RECORD_HEAD.size <= block_size:
        # the highest bits of the length and of the sequence are flags
        length, sequence, nanoseconds, subject_size = _RECORD_HEAD.unpack_from(block, offset)
        header_length_size = 4 if length & _HAS_HEADERS else 0
        length &= ~_HAS_HEADERS
        content_start = offset + _RECORD_HEAD.size + subject_size + header_length_size
        content_end = offset + length - _CHECKSUM_BYTES
        if content_end < content_start or offset + length > block_size:
            return
        if sequence & _ERASED:
            yield RaftRecord(sequence & ~_ERASED, nanoseconds / 1e9, b"")
        elif not sequence & _TOMBSTONE:
            yield RaftRecord(sequence, nanoseconds / 1e9, block[content_start:content_end])
        offset += length


def is_readable(block: bytes) -> bool:
    """Tell whether a block begins with a record or a tombstone. Otherwise it counts as encrypted."""
    if len(block) <= _RECORD_HEAD.size + _CHECKSUM_BYTES:
        return True  # too short for a message, so encryption does not matter
    length, _, _, subject = _RECORD_HEAD.unpack_from(block)
    return bool(_RECORD_HEAD.size + subject + _CHECKSUM_BYTES <= (length & ~_HAS_HEADERS) <= len(block))


def last_record(block: bytes) -> RaftRecord | None:
    """Return the last message in a block; ``None`` where it holds none that can be read."""
    last = None
    for last in records(block):  # noqa: B007 - the last one is wanted
        pass
    return last


def assignments(
    snapshot: bytes | None, blocks: Iterable[bytes], read_config: ReadConfig | None = None, *, reaches: int = 0
) -> tuple[Assignment, ...]:
    """Return the streams that the meta group knows: those of its snapshot, changed by the log after it.

    ``blocks`` are the log: the contents of ``msgs/N.blk`` in the order of N. With ``read_config``, each stream has its
    configuration.

    Raises ``RaftStateError`` if the files are unreadable, or if entries are missing. A running server can make a new
    snapshot and shorten its log while the files are read. Then the log does not continue the snapshot or, if all of
    it is gone, the state ends before ``reaches``, the index of an entry that it must contain.
    """
    streams: _Assignments = {}
    snapshot_index = 0
    if snapshot is not None:
        snapshot_index, data = _split_snapshot(snapshot)
        streams = _decode_streams(data, read_config)
    last_index = snapshot_index
    for record in _records_after(blocks, snapshot_index):
        entries = tuple(_raft_entries(record.content))
        is_first_record = last_index == snapshot_index
        leaves_gap = is_first_record and record.sequence > snapshot_index + 1
        # a snapshot in the log replaces everything before it
        if leaves_gap and not any(kind in _SNAPSHOTS for kind, _ in entries):
            raise RaftStateError(f"the log begins with entry {record.sequence}; expected {snapshot_index + 1}")
        last_index = record.sequence
        streams = _apply_entries(streams, entries, read_config)
    if last_index < reaches:
        raise RaftStateError(f"the log ends with entry {last_index}; expected {reaches}")
    return tuple(streams.values())


def _records_after(blocks: Iterable[bytes], index: int) -> Iterator[RaftRecord]:
    """Yield the records of the meta group's log after an index. Raises ``RaftStateError`` at an unreadable block."""
    for block in blocks:
        if block and not is_readable(block):
            raise RaftStateError("the log of the meta group is encrypted or corrupt")
        for record in records(block):
            if record.sequence > index:
                yield record


def _apply_entries(
    streams: _Assignments, entries: Iterable[tuple[int, bytes]], read_config: ReadConfig | None
) -> _Assignments:
    """Return the streams after some entries of the log. An operation changes them, and a snapshot replaces them."""
    for kind, data in entries:
        if kind == _EntryType.NORMAL:
            _apply_operation(streams, data, read_config)
        elif kind in _SNAPSHOTS:
            streams = _decode_streams(data, read_config)
    return streams


def deletions(blocks: Iterable[bytes]) -> dict[tuple[str, str], float]:
    """Return the streams that the log of the meta group deletes, by account and name, with the time of the entry."""
    deleted_at: dict[tuple[str, str], float] = {}
    for record in chain.from_iterable(map(records, blocks)):
        for kind, data in _raft_entries(record.content):
            if kind == _EntryType.NORMAL and data[:1] == bytes([_Operation.REMOVE_STREAM]):
                with suppress(*NOT_JSON):
                    stream = _assignment(msgspec.json.decode(data[1:], type=_Stream), None)
                    deleted_at[stream.account, stream.stream] = record.at
    return deleted_at


def _split_snapshot(content: bytes) -> tuple[int, bytes]:
    """Return the index and the data of a snapshot file. Raises ``RaftStateError`` if it is cut off."""
    if len(content) < _SNAPSHOT_HEAD + _CHECKSUM_BYTES:
        raise RaftStateError(f"the snapshot has {len(content)} bytes; expected at least 28")
    _, index, peers_size = struct.unpack_from("<QQI", content)
    start = _SNAPSHOT_HEAD + peers_size
    if start > len(content) - _CHECKSUM_BYTES:
        raise RaftStateError("the snapshot is cut off")
    return index, content[start:-_CHECKSUM_BYTES]


def _raft_entries(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the data of each entry in one message of a Raft log. Stop at an entry that is cut off."""
    if len(message) < _APPEND_ENTRY_HEAD_BYTES:
        return
    # the head ends with the number of entries; each entry is its size (4 bytes), its type (1) and its data
    (count,) = struct.unpack_from("<H", message, _APPEND_ENTRY_HEAD_BYTES - 2)
    offset = _APPEND_ENTRY_HEAD_BYTES
    for _ in range(count):
        if offset + 4 > len(message):
            return
        (size,) = struct.unpack_from("<I", message, offset)
        offset += 4
        if size == 0 or offset + size > len(message):
            return
        yield message[offset], message[offset + 1 : offset + size]
        offset += size


def _decode_streams(data: bytes, read_config: ReadConfig | None) -> _Assignments:
    """Return the streams in the data of a snapshot, which is compressed JSON. Raises ``RaftStateError``."""
    if not data:
        return {}
    try:
        decoded_streams = msgspec.json.decode(s2.decode(data, LARGEST_STATE), type=tuple[_Stream, ...])
        streams = (_assignment(stream, read_config) for stream in decoded_streams)
        return {(stream.account, stream.stream): stream for stream in streams}
    except s2.S2Error as error:
        raise RaftStateError(f"the snapshot cannot be decompressed: {error}") from None
    except NOT_JSON as error:
        raise RaftStateError(f"the snapshot is not valid: {error}") from None


def _account(client: _Client | None) -> str:
    # a service acts for the account that imports it (ClientInfo.serviceAccount)
    return (client.svc or client.acc) if client is not None else ""


def _assignment(stream: _Stream, read_config: ReadConfig | None) -> Assignment:
    """Convert the server's JSON for an assigned stream to the model's ``Assignment``.

    It has the whole configuration only with ``read_config``, and the time of creation only if it has a single peer.
    """
    config = msgspec.json.decode(stream.stream, type=_Config)
    consumers = stream.Consumers or ()
    account = _account(stream.client)
    group = stream.group or _Group()
    peers = group.peers or ()
    # the texts are interned, because thousands of streams share them
    return Assignment(
        account=intern(account),
        stream=intern(config.name),
        replicas=max(1, config.num_replicas),
        storage=intern(config.storage),
        peers=tuple(map(intern, peers)),
        consumers=tuple(consumer.name for consumer in consumers if _is_durable(consumer)),
        is_mirror=config.mirror is not None,
        config=read_config(bytes(stream.stream), config.name, account) if read_config is not None else None,
        raft_group=group.name,
        narrow_consumers=tuple(_narrow_consumers(consumers, len(peers))),
        cluster=intern(group.cluster),
        # needed only to examine the streams with one replica, which are also recognised by this value
        created_at=_unix_seconds(stream.created) if len(peers) == 1 else 0.0,
    )


def _is_durable(consumer: _Consumer) -> bool:
    return bool(consumer.consumer and consumer.consumer.durable_name)


def _narrow_consumers(consumers: Iterable[_Consumer], stream_replicas: int) -> Iterator[ConsumerAssignment]:
    """Yield the consumers that outlast their client, and lose their quorum with one peer or before their stream."""
    for consumer in consumers:
        peers = consumer.group.peers if consumer.group else None
        config = consumer.consumer
        if config is None or not peers or len(peers) >= max(_MIN_REDUNDANT_REPLICAS, stream_replicas):
            continue
        if outlasts_client(config.durable_name, config.ack_policy, config.inactive_threshold):
            yield ConsumerAssignment(consumer.name, peers, config.mem_storage)


def _apply_operation(streams: _Assignments, data: bytes, read_config: ReadConfig | None) -> None:
    """Apply one entry of the meta group's log to ``streams``. An unknown operation or a damaged entry changes nothing.

    The first byte of the entry is the operation, and the rest is the JSON of a stream or of a consumer.
    """
    if not data:
        return
    operation = data[0]
    payload = data[1:]
    with suppress(s2.S2Error, *NOT_JSON):
        if operation in {_Operation.ASSIGN_STREAM, _Operation.UPDATE_STREAM, _Operation.REMOVE_STREAM}:
            stream = _assignment(msgspec.json.decode(payload, type=_Stream), read_config)
            _update_stream(streams, stream, is_removed=operation == _Operation.REMOVE_STREAM)
        elif operation in {_Operation.ASSIGN_CONSUMER, _Operation.REMOVE_CONSUMER}:
            consumer = msgspec.json.decode(payload, type=_Consumer)
            _update_consumer(streams, consumer, is_removed=operation == _Operation.REMOVE_CONSUMER)
        elif operation == _Operation.ASSIGN_COMPRESSED_CONSUMER:
            consumer = msgspec.json.decode(s2.decode_stream(payload, LARGEST_STATE), type=_Consumer)
            _update_consumer(streams, consumer, is_removed=False)


def _update_stream(streams: _Assignments, stream: Assignment, *, is_removed: bool) -> None:
    """Add, replace or remove a stream. If the new assignment lists no consumers, the stream keeps its earlier ones."""
    key = stream.account, stream.stream
    earlier = streams.pop(key, None)
    if is_removed:
        return
    if earlier is not None and not stream.consumers and not stream.narrow_consumers:
        stream = msgspec.structs.replace(stream, consumers=earlier.consumers, narrow_consumers=earlier.narrow_consumers)
    streams[key] = stream


def _update_consumer(streams: _Assignments, consumer: _Consumer, *, is_removed: bool) -> None:
    """Add, replace or remove a consumer in the assignment of its stream; do nothing if the stream is unknown.

    The assignment has two lists: the names of the durable consumers, and the "narrow" consumers, which have few
    replicas. The consumer is dropped from both, and then added where it belongs.
    """
    key = _account(consumer.client), consumer.stream
    stream = streams.get(key)
    if stream is None:
        return
    durable_names = [name for name in stream.consumers if name != consumer.name]
    narrow_consumers = [other for other in stream.narrow_consumers if other.name != consumer.name]
    if not is_removed:
        if _is_durable(consumer):
            durable_names.append(consumer.name)
        narrow_consumers += _narrow_consumers((consumer,), len(stream.peers))
    streams[key] = msgspec.structs.replace(
        stream, consumers=tuple(durable_names), narrow_consumers=tuple(narrow_consumers)
    )
