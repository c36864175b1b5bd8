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

_PEER_ID: Final = 8
_SNAPSHOT_HEAD: Final = 20
_CHECKSUM: Final = 8
_RECORD: Final = struct.Struct("<IQqH")
_HAS_HEADERS: Final = 1 << 31
_ERASED: Final = 1 << 63
_TOMBSTONE: Final = 1 << 62
_APPEND_ENTRY: Final = 42
_SNAPSHOT_NAME: Final = lazy_pattern(r"snap\.(\d{1,20})\.(\d{1,20})")


ReadConfig: TypeAlias = Callable[[bytes, str, str], StreamConfig]
"""Decodes the configuration of a stream from its JSON, its name and its account."""

_REDUNDANT: Final = 3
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


class _Entry(IntEnum):
    NORMAL = 0
    OLD_SNAPSHOT = 1
    SNAPSHOT = 6


_SNAPSHOTS: Final = frozenset({_Entry.OLD_SNAPSHOT, _Entry.SNAPSHOT})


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
        return _seconds(msgspec.json.decode(meta, type=_GroupMeta).Created)
    except NOT_JSON:
        return 0.0


def _seconds(timestamp: str) -> float:
    try:
        return max(0.0, datetime.fromisoformat(timestamp).timestamp())
    except (ValueError, OverflowError):
        return 0.0


def parse_peers(data: bytes) -> tuple[int, tuple[str, ...]]:
    """Read ``peers.idx``: the size that the quorum is counted from, and the ids of all peers.

    Raises ``RaftStateError``.
    """
    if len(data) < _PEER_ID:
        raise RaftStateError(f"peers.idx has {len(data)} bytes; expected at least {_PEER_ID}")
    size, count = struct.unpack_from("<II", data)
    end = 8 + count * _PEER_ID
    if end > len(data):
        raise RaftStateError(f"peers.idx is cut off: it lists {count} peers")
    peers = tuple(data[at : at + _PEER_ID].decode("ascii", "replace") for at in range(8, end, _PEER_ID))
    return size, peers


def snapshot_position(name: str) -> tuple[int, int] | None:
    """Return term and index of a snapshot by its file name; ``None`` where it is not the name of one."""
    match = _SNAPSHOT_NAME.fullmatch(name)
    return (int(match[1]), int(match[2])) if match else None


class Record(NamedTuple):
    """One message of a block: ``at`` in Unix seconds, ``content`` empty where it was erased."""

    sequence: int
    at: float
    content: bytes


def newest_snapshot(names: Iterable[str]) -> tuple[int, str]:
    """Return the index and the name of the newest of a Raft group's snapshots, or ``(0, "")`` without one."""
    found = [(position, name) for name in names if (position := snapshot_position(name)) is not None]
    (_, index), name = max(found, default=((0, 0), ""))
    return index, name


def records(block: bytes) -> Iterator[Record]:
    """Yield each message in a block.

    Stops where the rest is not a record: a running server appends to the last block. An encrypted or compressed
    block yields nothing.
    """
    at = 0
    end = len(block)
    while at + _RECORD.size <= end:
        length, sequence, written, subject = _RECORD.unpack_from(block, at)
        headers = 4 if length & _HAS_HEADERS else 0
        length &= ~_HAS_HEADERS
        start = at + _RECORD.size + subject + headers
        stop = at + length - _CHECKSUM
        if stop < start or stop + _CHECKSUM > end:
            return
        if sequence & _ERASED:
            yield Record(sequence & ~_ERASED, written / 1e9, b"")
        elif not sequence & _TOMBSTONE:
            yield Record(sequence, written / 1e9, block[start:stop])
        at += length


def is_readable(block: bytes) -> bool:
    """Tell whether a block begins with a record or a tombstone. Otherwise it counts as encrypted."""
    if len(block) <= _RECORD.size + _CHECKSUM:
        return True  # too short for a message, so encryption does not matter
    length, _, _, subject = _RECORD.unpack_from(block)
    return bool(_RECORD.size + subject + _CHECKSUM <= (length & ~_HAS_HEADERS) <= len(block))


def last_record(block: bytes) -> Record | None:
    """Return the last message in a block; ``None`` where it holds none that can be read."""
    last = None
    for last in records(block):  # noqa: B007 - the last one is wanted
        pass
    return last


def assignments(
    snapshot: bytes | None, blocks: Iterable[bytes], read_config: ReadConfig | None = None, *, reaches: int = 0
) -> tuple[Assignment, ...]:
    """Return the streams that the meta group knows: those of its snapshot, changed by the log after it.

    With ``read_config``, each has its configuration.
    ``blocks`` are the contents of ``msgs/N.blk`` in the order of N. Raises ``RaftStateError``, also where entries are
    missing between the two: a running server makes a new snapshot, and then removes what the log had before it.
    If it has removed the whole log, only the end shows that: the state must have the entry ``reaches``.
    """
    known: dict[tuple[str, str], Assignment] = {}
    index = last = 0
    is_joined = False
    if snapshot is not None:
        index, data = _snapshot(snapshot)
        known = _decode_streams(data, read_config)
    for block in blocks:
        if block and not is_readable(block):
            raise RaftStateError("the log of the meta group is encrypted or corrupt")
        for sequence, _, content in records(block):
            if sequence <= index:
                continue
            entries = tuple(_entries(content))
            if not is_joined and sequence > index + 1 and not any(kind in _SNAPSHOTS for kind, _ in entries):
                raise RaftStateError(f"the log begins with entry {sequence}; expected {index + 1}")
            is_joined = True
            last = sequence
            known = _applied(known, entries, read_config)
    if max(index, last) < reaches:
        raise RaftStateError(f"the log ends with entry {max(index, last)}; expected {reaches}")
    return tuple(known.values())


def _applied(
    known: dict[tuple[str, str], Assignment], entries: Iterable[tuple[int, bytes]], read_config: ReadConfig | None
) -> dict[tuple[str, str], Assignment]:
    for kind, data in entries:
        if kind == _Entry.NORMAL:
            _apply(known, data, read_config)
        elif kind in _SNAPSHOTS:
            known = _decode_streams(data, read_config)
    return known


def deletions(blocks: Iterable[bytes]) -> dict[tuple[str, str], float]:
    """Return the streams that the log of the meta group deletes, by account and name, with the time of the entry."""
    found: dict[tuple[str, str], float] = {}
    for record in (each for block in blocks for each in records(block)):
        for kind, data in _entries(record.content):
            if kind == _Entry.NORMAL and data[:1] == bytes([_Operation.REMOVE_STREAM]):
                with suppress(*NOT_JSON):
                    stream = _assignment(msgspec.json.decode(data[1:], type=_Stream), None)
                    found[stream.account, stream.stream] = record.at
    return found


def _snapshot(content: bytes) -> tuple[int, bytes]:
    if len(content) < _SNAPSHOT_HEAD + _CHECKSUM:
        raise RaftStateError(f"the snapshot has {len(content)} bytes; expected at least 28")
    _, index, peers = struct.unpack_from("<QQI", content)
    start = _SNAPSHOT_HEAD + peers
    if start > len(content) - _CHECKSUM:
        raise RaftStateError("the snapshot is cut off")
    return index, content[start:-_CHECKSUM]


def _entries(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield type and data of the entries in one message of the log."""
    if len(message) < _APPEND_ENTRY:
        return
    (count,) = struct.unpack_from("<H", message, _APPEND_ENTRY - 2)
    at = _APPEND_ENTRY
    for _ in range(count):
        if at + 4 > len(message):
            return
        (size,) = struct.unpack_from("<I", message, at)
        at += 4
        if size == 0 or at + size > len(message):
            return
        yield message[at], message[at + 1 : at + size]
        at += size


def _decode_streams(data: bytes, read_config: ReadConfig | None) -> dict[tuple[str, str], Assignment]:
    if not data:
        return {}
    try:
        found = msgspec.json.decode(s2.decode(data, LARGEST_STATE), type=tuple[_Stream, ...])
        return {(each.account, each.stream): each for each in (_assignment(stream, read_config) for stream in found)}
    except s2.S2Error as error:
        raise RaftStateError(f"the snapshot cannot be decompressed: {error}") from None
    except NOT_JSON as error:
        raise RaftStateError(f"the snapshot is not valid: {error}") from None


def _account(client: _Client | None) -> str:
    # a service acts for the account that imports it (ClientInfo.serviceAccount)
    return (client.svc or client.acc) if client is not None else ""


def _assignment(stream: _Stream, read_config: ReadConfig | None) -> Assignment:
    config = msgspec.json.decode(stream.stream, type=_Config)
    durable = tuple(each.name for each in stream.Consumers or () if each.consumer and each.consumer.durable_name)
    account = _account(stream.client)
    peers = (stream.group.peers or ()) if stream.group else ()
    # the texts are interned, because thousands of streams share them
    return Assignment(
        account=intern(account),
        stream=intern(config.name),
        replicas=max(1, config.num_replicas),
        storage=intern(config.storage),
        peers=tuple(map(intern, peers)),
        consumers=durable,
        is_mirror=config.mirror is not None,
        config=read_config(bytes(stream.stream), config.name, account) if read_config is not None else None,
        raft_group=stream.group.name if stream.group else "",
        narrow_consumers=tuple(_narrow(stream.Consumers or ())),
        cluster=intern(stream.group.cluster) if stream.group else "",
        created_at=_seconds(stream.created) if len(peers) == 1 else 0.0,
    )


def _narrow(consumers: Iterable[_Consumer]) -> Iterator[ConsumerAssignment]:
    """Yield the lasting consumers that lose their quorum if one peer fails."""
    for each in consumers:
        peers = each.group.peers if each.group else None
        config = each.consumer
        if config is None or not peers or len(peers) >= _REDUNDANT:
            continue
        if outlasts_client(config.durable_name, config.ack_policy, config.inactive_threshold):
            yield ConsumerAssignment(each.name, peers, config.mem_storage)


def _apply(known: dict[tuple[str, str], Assignment], data: bytes, read_config: ReadConfig | None) -> None:
    """Apply one entry of the meta group's log; unknown operations and damaged entries change nothing."""
    operation = data[0] if data else -1
    rest = data[1:]
    try:
        if operation in {_Operation.ASSIGN_STREAM, _Operation.UPDATE_STREAM, _Operation.REMOVE_STREAM}:
            stream = _assignment(msgspec.json.decode(rest, type=_Stream), read_config)
            before = known.pop((stream.account, stream.stream), stream)
            if operation != _Operation.REMOVE_STREAM:
                newest = stream if stream.consumers or stream.narrow_consumers else before
                known[stream.account, stream.stream] = msgspec.structs.replace(
                    stream, consumers=newest.consumers, narrow_consumers=newest.narrow_consumers
                )
            return
        if operation == _Operation.ASSIGN_COMPRESSED_CONSUMER:
            rest = s2.decode_stream(rest, LARGEST_STATE)
        elif operation not in {_Operation.ASSIGN_CONSUMER, _Operation.REMOVE_CONSUMER}:
            return
        consumer = msgspec.json.decode(rest, type=_Consumer)
    except (s2.S2Error, *NOT_JSON):
        return
    key = _account(consumer.client), consumer.stream
    stream_known = known.get(key)
    if stream_known is not None:
        others = tuple(each for each in stream_known.consumers if each != consumer.name)
        is_assigned = operation != _Operation.REMOVE_CONSUMER
        is_durable = is_assigned and consumer.consumer and consumer.consumer.durable_name
        narrow = tuple(each for each in stream_known.narrow_consumers if each.name != consumer.name)
        known[key] = msgspec.structs.replace(
            stream_known,
            consumers=(*others, consumer.name) if is_durable else others,
            narrow_consumers=(*narrow, *_narrow((consumer,))) if is_assigned else narrow,
        )
