"""Chooses the copies to verify, and reads a stream a second time before it counts a fault.

A running server appends to blocks, rewrites and removes them while they are read. Only damage stays at the same place.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamDirectory, StreamState
from symphony_doctor.model.lookup import items_of, streams_with_rebuilt_index
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.stored_copy import Affected, StoredCopies, StoredCopy, is_named
from symphony_doctor.sources.content.block_files import BlockFiles, Listing, LocalBlocks, RemoteBlocks
from symphony_doctor.sources.content.comparison import Comparison, Fault
from symphony_doctor.sources.content.effort import Effort, StoppedError
from symphony_doctor.sources.content.names import names_of
from symphony_doctor.sources.content.replica import Reader, Replica
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers
from symphony_doctor.sources.request import Request, Verification

_SMALL: Final = 1024 * 1024
"""Bytes of a bucket's blocks on one node up to which a diagnosis verifies it."""

_MAX_REINDEXED: Final = 50
"""Streams with a rebuilt index that a diagnosis verifies."""

_MAX_BYTES_WITH_MISSING_BLOCK: Final = 256 * 1024 * 1024
"""The limit in place of ``_SMALL`` if such a stream lacks a block on one node. The hosts hash the equal blocks."""

_DIGESTED: Final = 64 * 1024
"""Bytes of a block up to which a remote listing includes its digest. `--rate` does not limit these reads."""

_LISTED_TOGETHER: Final = 200
_PAUSE: Final = 0.5
"""Seconds before the second reading: a server writes a message to its file within milliseconds."""

_STALLED: Final = 120.0
"""Seconds that `verify` waits for one block."""

_MAX_NAMES: Final = 20
_MAX_DAMAGE: Final = 20

_Key: TypeAlias = tuple[str, str]
"""The account and the name of a stream."""


async def with_stored_copies(
    request: Request,
    nodes: Sequence[NodeFiles],
    seen: Iterable[Observation],
    hosts: NodeHosts,
    redact: Callable[[str], str],
) -> list[NodeFiles]:
    """Add the verified copies to each node. What cannot be read is missing with its reason; nothing raises."""
    if not request.read_data or not nodes:
        return list(nodes)
    effort = Effort(request.verification, request.control.progress)
    seconds = max(request.seconds, _STALLED) if effort.is_requested else request.seconds
    stores = {each.place: _block_files(each, hosts, effort, seconds) for each in request.directories}
    work = _Work(nodes, seen, stores, request.verification, effort, redact)
    running = partial(_run, work, effort, seconds)
    failure = await request.control.do("stores", "verifying messages", 0.0, running, lambda missing: missing)
    return [replace(each, stored_copies=work.result(each, failure)) for each in nodes]


async def _run(work: _Work, effort: Effort, seconds: float) -> Missing:
    """Do the work in a thread, as long as it makes progress. Return the reason for any unfinished work."""
    task = asyncio.create_task(run_in_thread(work.run, Deadline.after(365 * 86400.0)))
    try:
        # a host's own deadline ends first, and has the better reason
        while not task.done() and (left := effort.busy_until + seconds + 1 - time.monotonic()) > 0:
            await asyncio.wait({task}, timeout=left)
        if task.done():
            task.result()
    finally:
        effort.stop()
        task.cancel()
    return Missing.of(Reason.TIMED_OUT, detail="while reading message blocks")


def _block_files(node: NodeDirectory, hosts: NodeHosts, effort: Effort, seconds: float) -> BlockFiles:
    files = hosts.files(node)
    if node.host is None:
        return LocalBlocks(files)
    # the files of a pod can come from its debug pod
    remote = getattr(files, "remote", None) or hosts.remote(node, node.host)
    loop = asyncio.get_running_loop()

    def ask(lines: Iterable[str]) -> Evidence[bytes]:
        if remote.without_shell is not None:
            return Missing.of(Reason.NOT_READ, node.place, "has no shell. Use --node with the directory of its volume")
        effort.spend("", 0)
        try:
            answer = asyncio.run_coroutine_threadsafe(remote.exchange(lines, Deadline.when_stalled(seconds)), loop)
            while concurrent.futures.wait([answer], timeout=_PAUSE).not_done:
                effort.spend("", 0)  # the host has its own deadline
            return Seen(answer.result(), node.place)
        except UnreachedError as error:
            return error.missing

    return RemoteBlocks(ask, _DIGESTED if effort.is_requested else _SMALL + 1)


class _Work:
    """The copies of all chosen streams, and the result for each."""

    def __init__(
        self,
        nodes: Sequence[NodeFiles],
        seen: Iterable[Observation],
        stores: Mapping[str, BlockFiles],
        verification: Verification | None,
        effort: Effort,
        redact: Callable[[str], str],
    ) -> None:
        self._verification = verification
        self._effort = effort
        self._redact = redact
        self._streams: dict[_Key, list[Replica]] = {}
        self._results: dict[str, dict[_Key, StoredCopy | None]] = {each.directory: {} for each in nodes}
        answers = [each for each in seen if isinstance(each, ServerAnswers) and each.server_name]
        self._reindexed = _reindexed_streams(nodes, answers)
        states = {
            (each.server_name, state.account, state.config.name): state
            for each in answers
            if isinstance(each.jetstream, Seen)
            for state in each.jetstream.value.streams
            if self._is_chosen(state.account, state.config.name)
        }
        for node in nodes:
            if isinstance(node.store, Seen) and isinstance(node.stream_directories, Seen):
                server = next((each.server_name for each in answers if each.directory == node.directory), None)
                for each in node.stream_directories.value:
                    if each.name and self._is_chosen(each.account, each.name):
                        self._add(node, each, stores[node.directory], server, states, is_any_up=bool(answers))

    def _is_chosen(self, account: str, stream: str) -> bool:
        if self._verification is not None:
            return is_named(stream, self._verification.names)
        return stream in SYSTEM_BUCKETS or (account, stream) in self._reindexed

    def _add(
        self,
        node: NodeFiles,
        directory: StreamDirectory,
        files: BlockFiles,
        server: str | None,
        states: Mapping[tuple[str | None, str, str], StreamState],
        *,
        is_any_up: bool,
    ) -> None:
        key = (directory.account, directory.name)
        store = node.store.get().path
        state = states.get((server, *key))
        unverified = None
        if directory.encrypted:
            unverified = Missing.of(Reason.ENCRYPTED)
        elif directory.config is None or directory.config.name != directory.name:
            unverified = Missing.of(Reason.NOT_READ, directory.path(store), "has no readable meta.inf of this stream")
        elif self._verification is None and state is not None and state.stored_bytes > _SMALL:
            unverified = _too_large(directory.name)
        else:
            leader = states.get((state.leader, *key)) if state is not None else None
            current = (leader.leader, *(each.name for each in leader.replicas if each.current)) if leader else ()
            replica = Replica(
                node.directory,
                files,
                f"{store}/{directory.account}/streams",
                directory.config,
                state,
                is_live=isinstance(node.instance, Seen) and node.instance.value.is_running is True,
                is_current=server in current,
                is_left_behind=is_any_up and server is None,
            )
            self._streams.setdefault(key, []).append(replica)
        self._results[node.directory][key] = None if unverified is None else StoredCopy(*key, unverified=unverified)

    def result(self, node: NodeFiles, failure: Missing) -> Evidence[StoredCopies]:
        """Return the copies of a node. Those that were not reached have the reason ``failure``."""
        for each in (node.stream_directories, node.store):
            if isinstance(each, Missing):
                return each if each.reason is not None else NOT_ASKED
        results = sorted(self._results[node.directory].items())
        copies = tuple(found or StoredCopy(*key, unverified=failure) for key, found in results)
        listed = node.stream_directories
        lacking = listed.lacking if isinstance(listed, Seen) else None
        names = self._verification.names if self._verification is not None else ()
        return Seen(StoredCopies(copies, self._effort.is_requested, names), node.store.where, lacking)

    def run(self) -> None:
        """Verify stream after stream."""
        with suppress(StoppedError):
            listings = self._listings()
            self._effort.total = sum(map(_size, listings.values()))
            # small streams first: they get the checksums that a diagnosis has time for
            sizes = {key: sum(_size(listings[each.place, key]) for each in some) for key, some in self._streams.items()}
            for key in sorted(sizes, key=sizes.__getitem__):
                for group in _groups(self._streams[key]):
                    self._verify(key, [(each, listings.pop((each.place, key))) for each in group])

    def _listings(self) -> dict[tuple[str, _Key], Listing]:
        found: dict[tuple[str, _Key], Listing] = {}
        every = sorted(
            ((each, key) for key, some in self._streams.items() for each in some),
            key=lambda each: (each[0].place, each[1]),
        )
        for (place, folder), same in groupby(every, lambda each: (each[0].place, each[0].folder)):
            replicas, keys = zip(*same, strict=True)
            for at in range(0, len(keys), _LISTED_TOGETHER):
                some = keys[at : at + _LISTED_TOGETHER]
                self._effort.spend(some[0][1], 0)
                listed = replicas[0].files.listings(folder, [name for _, name in some])
                found.update(((place, key), each) for key, each in zip(some, listed, strict=True))
        return found

    def _verify(self, key: _Key, listed: list[tuple[Replica, Listing]]) -> None:
        intact: set[tuple[int, int]] = set()
        if not (readers := self._readers(key, listed)):
            return
        first = last = Comparison(readers, self._effort, intact)
        before = faults = first.run()
        if any(each.damage or before[each] for each in readers):
            self._effort.total += sum(each.size for each in readers)
            self._effort.pause(_PAUSE)
            again = [(each.replica, each.replica.files.listings(each.replica.folder, [key[1]])[0]) for each in readers]
            if not (later := self._readers(key, again)):
                return
            last = Comparison(later, self._effort, intact, first.doubted)
            faults = last.run()
        earlier = {each.replica.place: each for each in readers}
        for reader in last.readers:
            then = earlier[reader.replica.place]
            # a copy that grows is catching up
            is_stuck = then.last == reader.last
            lasting = {
                sequence: fault
                for sequence, fault in faults[reader].items()
                if sequence in before[then] and (is_stuck or sequence < then.last)
            }
            self._results[reader.replica.place][key] = self._copy(key, last, reader, then, lasting)

    def _readers(self, key: _Key, listed: Sequence[tuple[Replica, Listing]]) -> list[Reader]:
        """Return a reader for each copy that was listed, and note the reason for each other one."""
        max_bytes = _SMALL
        if key in self._reindexed and _is_block_missing(listing for _, listing in listed):
            max_bytes = _MAX_BYTES_WITH_MISSING_BLOCK
        readers = []
        for replica, listing in listed:
            if isinstance(listing, Missing):
                self._results[replica.place][key] = StoredCopy(*key, unverified=listing)
            elif self._verification is None and _size(listing) > max_bytes:
                self._results[replica.place][key] = StoredCopy(*key, unverified=_too_large(key[1]))
            else:
                readers.append(Reader(replica, listing.value))
        return readers

    def _copy(
        self, key: _Key, comparison: Comparison, reader: Reader, then: Reader, faults: Mapping[int, Fault]
    ) -> StoredCopy:
        """Return the result for one replica, with the damage that the second pass confirmed."""
        # a diagnosis may have had time for the checksums only in the second reading
        is_new = then.is_unconfirmed and bool(faults)
        seen_before = set(then.damage)
        damage = tuple(each for each in reader.damage if is_new or each in seen_before)
        sequences = faults.keys() | (reader.lost if damage else ())
        subjects = [each.subject for each in faults.values()] or (reader.subjects if damage else [])
        names = names_of(key[1], subjects, comparison.descriptions)
        compared = sum(each.failure is None for each in comparison.readers if each is not reader)
        unverified = reader.failure
        if reader.is_unconfirmed and not compared:
            unverified = unverified or _too_large(key[1])
        if not comparison.is_complete and not faults:
            unverified = unverified or Missing.of(Reason.CHANGING, key[1])
        return StoredCopy(
            *key,
            size=reader.size,
            unchecked=reader.unchecked,
            compared=compared,
            damage=damage[:_MAX_DAMAGE],
            affected=Affected(
                len(sequences),
                min(sequences, default=0),
                max(sequences, default=0),
                tuple(map(self._redact, names[:_MAX_NAMES])),
                len(names),
            ),
            is_contested=not damage and any(each.is_contested for each in faults.values()),
            unverified=unverified,
        )


def _reindexed_streams(nodes: Iterable[NodeFiles], answers: Iterable[ServerAnswers]) -> frozenset[_Key]:
    """Return the replicated streams whose index a running server may have rebuilt: its log names no account.

    Skip servers that report their replicas, because JS016 compares these.
    """
    unreported = {server.directory for server in answers if not isinstance(server.jetstream, Seen)}
    keys: set[_Key] = set()
    for node in nodes:
        if node.directory not in unreported:
            continue
        names = streams_with_rebuilt_index(node.log)
        for directory in items_of(node.stream_directories):
            if directory.name in names and directory.config is not None and directory.config.num_replicas > 1:
                keys.add((directory.account, directory.name))
    return frozenset(sorted(keys)[:_MAX_REINDEXED])


def _is_block_missing(listings: Iterable[Listing]) -> bool:
    """Tell whether exactly one replica lacks the number of a block, although all have a later one.

    That is only a reason to compare the messages: replicas can number their blocks differently.
    """
    replicas = [{block.number for block in listing.value} for listing in listings if isinstance(listing, Seen)]
    holders = Counter(number for numbers in replicas for number in numbers)
    last_shared = max((number for number, count in holders.items() if count == len(replicas)), default=0)
    return any(number < last_shared and count == len(replicas) - 1 for number, count in holders.items())


def _groups(replicas: list[Replica]) -> Iterator[list[Replica]]:
    """Yield groups of replicas that must have the same messages. A replica outside Raft forms a separate group."""
    together = []
    for each in replicas:
        if each.config.num_replicas == 1 or (each.state is not None and not each.state.raft_group):
            yield [each]
        else:
            together.append(each)
    if together:
        yield together


def _size(listing: Listing) -> int:
    return sum(each.size for each in listing.value) if isinstance(listing, Seen) else 0


def _too_large(stream: str) -> Missing:
    return Missing.of(Reason.NOT_READ, stream, "is too large for a diagnosis; use symphony-doctor verify")
