"""Compares the sequences of all replicas in the stores of running servers that do not report them.

Most streams need only the sizes of their blocks and the totals in their indexes. Of the others, the blocks that are
newer than the indexes are read. A difference counts only if a second reading shows that time does not explain it.
"""

from __future__ import annotations

import time
from asyncio import gather, sleep
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial, reduce
from itertools import combinations, permutations
from math import inf
from operator import and_
from pathlib import Path
from typing import Final, TypeAlias, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats import block_index
from symphony_doctor.formats.nats.block_index import BlockIndex
from symphony_doctor.formats.nats.message_block import MessageBlock
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamConfig
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.stored_copy import MAX_BLOCK_BYTES, Affected, StoredCopy
from symphony_doctor.sources.content.block_files import BlockFile, BlockFiles
from symphony_doctor.sources.content.effort import StoppedError, VerificationEffort
from symphony_doctor.sources.content.held_messages import (
    NO_INDEX,
    STORED_WITHIN,
    HeldMessages,
    ReplicaTimes,
    held_messages,
    is_compressed,
    unindexed_blocks,
)
from symphony_doctor.sources.content.sequence_set import SequenceSet
from symphony_doctor.sources.content.verification import STREAMS_PER_LISTING, block_files_of
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import FileSystem, UnreachedError
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles, Observation, server_answers_in
from symphony_doctor.sources.request import Request

T = TypeVar("T")

_MIB: Final = 1024 * 1024

_ROUTINE_BYTES: Final = 32 * _MIB
"""Bytes of blocks that are read although the indexes agree."""

_MAX_BYTES: Final = 256 * _MIB
"""Bytes of blocks in one reading. A stream that needs more is not compared."""

_REQUEST_BYTES: Final = 256 * 1024
"""The least that a block on another host counts, for its round trip."""

_COMPRESSION_COST: Final = 8
"""How many times the bytes of a compressed block count, for the time to unpack it."""

_MAX_INDEX_BYTES: Final = 32 * _MIB

_PAUSE: Final = 0.5
"""Seconds between the two readings: a replica applies and writes an operation within milliseconds."""

_RECENT_SECONDS: Final = 10.0
"""A replica keeps up with the writers if its newest message is younger than this."""

_Key: TypeAlias = tuple[str, str]
"""The account and the name of a stream."""


class _Store(Struct, frozen=True):
    """The store of a running server, with the configuration of each replicated stream."""

    path: str
    files: FileSystem
    blocks: BlockFiles
    configs: Mapping[_Key, StreamConfig]
    started_at: float


class _Metadata(Struct, frozen=True):
    """The block files of a replica, and its index.db, which is empty if the server has not written one."""

    files: tuple[BlockFile, ...]
    index: bytes


_Replicas: TypeAlias = dict[str, HeldMessages]
"""The replicas of one stream, by the place of their node."""


async def with_compared_replicas(
    request: Request, nodes: Sequence[NodeFiles], responses: Iterable[Observation], hosts: NodeHosts
) -> list[NodeFiles]:
    """Add to the stored copies of each node the replicas that could be compared. Nothing raises."""
    effort = VerificationEffort(None, request.control.progress)
    responding = {answer.directory for answer in server_answers_in(responses) if answer.server_name}
    directories = {directory.place: directory for directory in request.directories}
    stores = {}
    for node in nodes:
        # a stopped server has not applied the last operations
        runs = node.directory in responding or (isinstance(node.instance, Seen) and node.instance.value.is_running)
        if runs and isinstance(node.store, Seen):
            directory = directories[node.directory]
            blocks = block_files_of(directory, hosts, effort, request.seconds, digest_limit=0)
            files = hosts.files(directory)
            stores[node.directory] = _Store(node.store.value.path, files, blocks, _configs_on(node), _start_of(node))
    comparison = StoreComparison(stores, request.seconds)
    try:
        await request.control.do("stores", "comparing replicas", 0.0, comparison.run, lambda _: None)
    finally:
        effort.stop()
    return [_with_results(node, comparison.results.get(node.directory, ())) for node in nodes]


def _configs_on(node: NodeFiles) -> dict[_Key, StreamConfig]:
    configs = {}
    for directory in items_of(node.stream_directories):
        if directory.config is not None and directory.config.num_replicas > 1:
            configs[directory.account, directory.name] = directory.config
    return configs


def _start_of(node: NodeFiles) -> float:
    """Return when the server of a node has started, by its process or else its log; infinite if that is unknown."""
    if isinstance(node.instance, Seen) and node.instance.value.started_at:
        return node.instance.value.started_at
    return max((log.started_at for log in items_of(node.log) if log.started_at), default=inf)


def _with_results(node: NodeFiles, results: Iterable[StoredCopy]) -> NodeFiles:
    if not isinstance(node.stored_copies, Seen):
        return node
    counted = tuple(sorted(results, key=lambda copy: (copy.account, copy.stream)))
    copies = replace(node.stored_copies.value, counted=counted)
    return replace(node, stored_copies=replace(node.stored_copies, value=copies))


class StoreComparison:
    """One comparison of the streams whose replicas are all in the ``stores``. ``results`` are by node."""

    def __init__(self, stores: Mapping[str, _Store], seconds: float) -> None:
        """Prepare the comparison. A store is given up after ``seconds`` without progress."""
        self.results: dict[str, list[StoredCopy]] = {place: [] for place in stores}
        self._stores = stores
        self._seconds = seconds
        self._places: dict[_Key, list[str]] = {}
        for place, store in stores.items():
            for key in store.configs:
                self._places.setdefault(key, []).append(place)

    async def run(self) -> None:
        """Compare all streams. One that cannot be read, or whose difference may still pass, gets no result."""
        complete = [key for key, places in self._places.items() if len(places) == self._config(key).num_replicas]
        metadata = await self._read_metadata(complete)
        for key in [key for key, replicas in metadata.items() if _look_alike(replicas.values())]:
            self._record(key)
            del metadata[key]

        first = await self._read_messages(metadata, trusts_indexes=True)
        now = time.time()
        for key in [key for key, replicas in first.items() if _agree(replicas.values(), now - _RECENT_SECONDS)]:
            self._record(key)
            del first[key]
        if not first:
            return

        await sleep(_PAUSE)
        second = await self._read_messages(await self._read_metadata(first, is_again=True), trusts_indexes=False)
        for key, replicas in second.items():
            lacking = lacking_messages(first[key], replicas)
            if lacking is not None:
                self._record(key, lacking)

    def _config(self, key: _Key) -> StreamConfig:
        return self._stores[self._places[key][0]].configs[key]

    def _record(self, key: _Key, lacking: Mapping[str, SequenceSet] | None = None) -> None:
        places = self._places[key]
        for place in places:
            missing = lacking[place] if lacking else SequenceSet()
            affected = Affected(len(missing), missing.first, missing.last)
            self.results[place].append(StoredCopy(*key, compared=len(places) - 1, affected=affected))

    async def _read_metadata(self, keys: Iterable[_Key], *, is_again: bool = False) -> dict[_Key, dict[str, _Metadata]]:
        async def read(place: str, own: Sequence[_Key], deadline: Deadline) -> dict[_Key, _Metadata]:
            store = self._stores[place]
            indexes: dict[_Key, Evidence[bytes]] = {}
            # one request fetches all indexes from a host, but into a cache, which would repeat the first reading
            if not is_again:
                indexes = await store.files.settle(partial(_indexes_in, store, own, deadline), deadline)
            return await run_in_thread(partial(_metadata_in, store, own, indexes, deadline), deadline)

        return await self._from_all_stores(keys, read)

    async def _read_messages(
        self, metadata: Mapping[_Key, Mapping[str, _Metadata]], *, trusts_indexes: bool
    ) -> dict[_Key, _Replicas]:
        """Read the blocks that the indexes do not describe, the small streams first.

        With ``trusts_indexes``, a stream beyond the routine bytes is recorded as equal if its indexes agree.
        """
        indexes: dict[tuple[_Key, str], BlockIndex] = {}
        costs = dict.fromkeys(metadata, 0)
        for key, replicas in metadata.items():
            for place, replica in replicas.items():
                indexes[key, place] = block_index.parse(replica.index) or NO_INDEX
                costs[key] += self._cost(place, self._config(key), indexes[key, place], replica.files)

        chosen = []
        spent = 0
        for key in sorted(costs, key=costs.__getitem__):
            replicas_and_indexes = [(replica, indexes[key, place]) for place, replica in metadata[key].items()]
            is_routine = spent + costs[key] <= _ROUTINE_BYTES
            if trusts_indexes and not is_routine and _do_indexes_agree(self._config(key), replicas_and_indexes):
                self._record(key)
            elif spent + costs[key] <= _MAX_BYTES:
                spent += costs[key]
                chosen.append(key)

        def read_store(place: str, own: Sequence[_Key], deadline: Deadline) -> dict[_Key, HeldMessages]:
            replicas = {}
            for key in own:
                files = metadata[key][place].files
                if (held := _messages_in(self._stores[place], key, indexes[key, place], files, deadline)) is not None:
                    replicas[key] = held
            return replicas

        return await self._from_all_stores(
            chosen, lambda place, own, deadline: run_in_thread(partial(read_store, place, own, deadline), deadline)
        )

    def _cost(self, place: str, config: StreamConfig, index: BlockIndex, files: Sequence[BlockFile]) -> int:
        least = 0 if self._stores[place].blocks.is_local else _REQUEST_BYTES
        # the last block is never compressed
        factor = _COMPRESSION_COST if is_compressed(config) else 1
        blocks = unindexed_blocks(config, index, files)
        return sum(max(least, block.size * (1 if block is files[-1] else factor)) for block in blocks)

    async def _from_all_stores(
        self, keys: Iterable[_Key], read: Callable[[str, Sequence[_Key], Deadline], Awaitable[dict[_Key, T]]]
    ) -> dict[_Key, dict[str, T]]:
        """Read some streams from all stores concurrently. Return those of which every replica was read."""
        keys = list(keys)

        async def read_or_skip(place: str) -> dict[_Key, T]:
            own = [key for key in keys if key in self._stores[place].configs]
            try:
                return await read(place, own, Deadline.when_stalled(self._seconds)) if own else {}
            except (UnreachedError, TimeoutError, StoppedError):
                return {}

        by_place = dict(zip(self._stores, await gather(*map(read_or_skip, self._stores)), strict=True))
        streams = {}
        for key in keys:
            if all(key in by_place[place] for place in self._places[key]):
                streams[key] = {place: by_place[place][key] for place in self._places[key]}
        return streams


def _folder_of(key: _Key) -> str:
    account, stream = key
    return f"{account}/streams/{stream}"


def _indexes_in(store: _Store, keys: Sequence[_Key], deadline: Deadline) -> dict[_Key, Evidence[bytes]]:
    names = [f"{_folder_of(key)}/msgs/index.db" for key in keys]
    indexes = dict(zip(keys, store.files.read_files(store.path, names, _MAX_INDEX_BYTES), strict=True))
    deadline.note_progress()
    return indexes


def _metadata_in(
    store: _Store, keys: Sequence[_Key], indexes: Mapping[_Key, Evidence[bytes]], deadline: Deadline
) -> dict[_Key, _Metadata]:
    """Read the indexes that are not among the ``indexes`` yet, and then list the blocks, which are therefore newer."""
    contents = {}
    for key in keys:
        index = indexes.get(key)
        if index is None or (isinstance(index, Missing) and not index.is_absence):
            index = store.blocks.read(f"{store.path}/{_folder_of(key)}/msgs/index.db", _MAX_INDEX_BYTES)
            deadline.note_progress()
        if isinstance(index, Seen):
            contents[key] = index.value
        elif _is_gone(index):
            contents[key] = b""

    metadata = {}
    readable = list(contents)
    for start in range(0, len(readable), STREAMS_PER_LISTING):
        batch = readable[start : start + STREAMS_PER_LISTING]
        for key, listing in zip(batch, store.blocks.listings(store.path, list(map(_folder_of, batch))), strict=True):
            if isinstance(listing, Seen):
                metadata[key] = _Metadata(listing.value, contents[key])
        deadline.note_progress()
    return metadata


def _is_gone(missing: Missing) -> bool:
    return missing.is_absence or missing.reason is Reason.CHANGING


def _messages_in(
    store: _Store, key: _Key, index: BlockIndex, files: Sequence[BlockFile], deadline: Deadline
) -> HeldMessages | None:
    config = store.configs[key]
    present = set(files)
    blocks = []
    for file in unindexed_blocks(config, index, files):
        content = store.blocks.read(f"{store.path}/{_folder_of(key)}/msgs/{file.number}.blk", MAX_BLOCK_BYTES)
        deadline.note_progress()
        if isinstance(content, Seen):
            blocks.append(MessageBlock(content.value, config.name, file.number, checksums=None))
        elif _is_gone(content):
            present.remove(file)
        else:
            return None
    indexed_at = store.files.written_at(Path(store.path, _folder_of(key), "msgs", "index.db")) or inf
    return held_messages(config, index, present, blocks, ReplicaTimes(time.time(), store.started_at, indexed_at))


def _look_alike(replicas: Iterable[_Metadata]) -> bool:
    """Tell whether replicas have blocks of the same sizes, and the same count and sequences in their indexes."""
    return len({(replica.files, block_index.totals(replica.index)) for replica in replicas}) == 1


def _do_indexes_agree(config: StreamConfig, replicas: Iterable[tuple[_Metadata, BlockIndex]]) -> bool:
    """Tell whether the indexes describe the blocks on the disks, and differ by no more than their ages explain."""
    views = []
    for replica, index in replicas:
        has_shrunk = any(file.number < index.last_block for file in unindexed_blocks(config, index, replica.files))
        if index is NO_INDEX or has_shrunk:
            return False
        views.append(held_messages(config, index, replica.files, (), ReplicaTimes(time.time())))
    return _agree(views, time.time() - STORED_WITHIN)


def _agree(replicas: Collection[HeldMessages], recent: float) -> bool:
    """Tell whether no replica lacks messages of another, except for the last ones of a stream that it keeps up with."""
    # the clocks of the servers can be ahead
    recent = max(recent, *(replica.last_at - STORED_WITHIN for replica in replicas))
    for replica, other in permutations(replicas, 2):
        is_behind = replica.last < other.certain.last and replica.last_at < recent
        if is_behind or replica.lacks_of(other):
            return False
    return True


def lacking_messages(first: _Replicas, second: _Replicas) -> dict[str, SequenceSet] | None:
    """Return for each replica the messages that it lacks in two readings, and that a majority has in the second.

    Return ``None`` if nothing is lacking in that way, but the replicas still differ: one is behind, or a minority has
    further messages. That is also the state of a server that buffers its writes, or that has just started.
    """
    majority = len(second) // 2 + 1
    lacking = {}
    is_settled = True
    for place, replica in second.items():
        earlier = first[place]
        by_peer = []
        for other_place, other in second.items():
            if other_place == place:
                continue
            # only a replica that has come as far has applied the same removals
            if other.last >= earlier.last:
                missing = earlier.lacks_of(other) & replica.lacks_of(other)
                is_settled &= not missing
                if other.may_buffer and other.last == first[other_place].last:
                    # the tombstones of these messages can still be in its buffer
                    missing -= earlier.removed_lately
                if 0 < replica.possible.first <= other.may_be_purged_until:
                    # a purge would also have removed them from this replica's index
                    missing = missing.after(other.may_be_purged_until) | (missing & replica.indexed)
                if replica.last == earlier.last and not replica.may_buffer_old:
                    missing |= other.certain.after(replica.last).up_to(other.old_until)
                by_peer.append(missing)
            is_settled &= replica.last >= first[other_place].certain.last
        lacking[place] = SequenceSet.union(reduce(and_, sets) for sets in combinations(by_peer, majority))
        is_settled &= not any(by_peer)
    return lacking if is_settled or any(lacking.values()) else None
