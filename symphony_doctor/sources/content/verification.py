"""Chooses the replicas to verify, and reads a stream a second time before it counts a fault.

A running server appends to blocks, rewrites and removes them while they are read. Only damage stays at the same
place.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Final, TypeAlias

from msgspec.structs import replace

from symphony_doctor.model import timing
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing, Reason, Seen
from symphony_doctor.model.jetstream import StreamConfig, StreamDirectory, StreamState
from symphony_doctor.model.lookup import by_key, ends_abruptly, items_of
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.stored_copy import Affected, BlockDamage, StoredCopies, StoredCopy, is_named
from symphony_doctor.sources.content.block_files import BlockFiles, Listing, LocalBlocks, RemoteBlocks
from symphony_doctor.sources.content.comparison import ContentComparison, MessageFault
from symphony_doctor.sources.content.effort import StoppedError, VerificationEffort
from symphony_doctor.sources.content.names import names_of
from symphony_doctor.sources.content.replica import ReplicaDirectory, ReplicaReader
from symphony_doctor.sources.deadline import Deadline, run_in_thread
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.node.directory import NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import NodeFiles, Observation, ServerAnswers
from symphony_doctor.sources.request import Request, Verification

_MAX_BYTES_IN_DIAGNOSIS: Final = 1024 * 1024
"""Bytes of a bucket's blocks on one node up to which a diagnosis verifies it."""

_MAX_SUSPECT_STREAMS: Final = 200
_MAX_SUSPECT_BYTES: Final = 32 * 1024 * 1024
"""The suspect streams that a diagnosis lists, and the bytes of all their replicas that it verifies."""

_MAX_BYTES_WITH_DIGEST: Final = 64 * 1024
"""Bytes of a block up to which a remote listing includes its digest. `--rate` does not limit these reads."""

STREAMS_PER_LISTING: Final = 200
_PAUSE: Final = 0.5
"""Seconds before the second reading: a server writes a message to its file within milliseconds."""

_MAX_STALL_SECONDS: Final = 120.0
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
    """Verify the message blocks of the chosen streams, and return each node with the results for its replicas.

    `verify` chooses streams by name. A diagnosis chooses the system buckets, the streams of a server that has crashed,
    and those with a replica that ends early. What cannot be read is missing with its reason; nothing raises.
    """
    if not request.read_data or not nodes:
        return list(nodes)
    effort = VerificationEffort(request.verification, request.control.progress)
    # the time for which the verifier may make no progress; `verify` (`is_requested`) allows more than a diagnosis
    seconds = max(request.seconds, _MAX_STALL_SECONDS) if effort.is_requested else request.seconds
    digest_limit = _MAX_BYTES_WITH_DIGEST if effort.is_requested else _MAX_BYTES_IN_DIAGNOSIS + 1
    stores = {node.place: block_files_of(node, hosts, effort, seconds, digest_limit) for node in request.directories}
    verifier = _StoreVerifier(nodes, seen, stores, request.verification, effort, redact)
    verify = partial(_run_until_stalled, verifier, effort, seconds)
    # `do` shows the activity while it runs. Its result, a timeout or the user's interrupt, becomes the reason for each
    # replica that is still unverified
    why_unfinished = await request.control.do("stores", "verifying messages", 0.0, verify, lambda missing: missing)
    return [replace(node, stored_copies=verifier.result(node, why_unfinished)) for node in nodes]


async def _run_until_stalled(verifier: _StoreVerifier, effort: VerificationEffort, seconds: float) -> Missing:
    """Run the verifier in a thread, until it ends or makes no progress for ``seconds``.

    The result is always a timeout. It serves as the reason for those replicas that were not verified, if there are any.
    """
    no_deadline = Deadline.after(365 * 86400.0)
    task = asyncio.create_task(run_in_thread(verifier.run, no_deadline))
    try:
        while not task.done():
            # one more second, so that a host's own deadline ends first: it has the better reason
            seconds_left = effort.busy_until + seconds + 1 - time.monotonic()
            if seconds_left <= 0:
                break
            await asyncio.wait({task}, timeout=seconds_left)
        if task.done():
            task.result()  # raises the exception of the thread, if it had one
    finally:
        effort.stop()
        task.cancel()
    return Missing.of(Reason.TIMED_OUT, detail="while reading message blocks")


def block_files_of(
    node: NodeDirectory, hosts: NodeHosts, effort: VerificationEffort, seconds: float, digest_limit: int
) -> BlockFiles:
    """Return the access to a node's message blocks, for use in a thread.

    Requests to another host are passed to the event loop, which owns the connection. The thread waits for them.
    For blocks below ``digest_limit`` bytes, a host sends the digest with the listing, which saves a round trip.
    """
    files = hosts.files(node)
    if node.host is None:
        return LocalBlocks(files)
    # the files of a pod can come from its debug pod
    remote = getattr(files, "remote", None) or hosts.remote(node, node.host)
    loop = asyncio.get_running_loop()

    def ask(lines: Iterable[str]) -> Evidence[bytes]:
        """Send one request to the host, and wait for its response."""
        if remote.without_shell is not None:
            return Missing.of(Reason.NOT_READ, node.place, "has no shell. Use --node with the directory of its volume")
        # this records progress, and raises if the verification was stopped
        effort.spend("", 0)
        try:
            answer = asyncio.run_coroutine_threadsafe(remote.exchange(lines, Deadline.when_stalled(seconds)), loop)
            while concurrent.futures.wait([answer], timeout=_PAUSE).not_done:
                effort.spend("", 0)  # waiting counts as progress, because the host has its own deadline
            return Seen(answer.result(), node.place)
        except UnreachedError as error:
            return error.missing

    return RemoteBlocks(ask, digest_limit)


class _StoreVerifier:
    """The replicas of all chosen streams, and the result of verifying each."""

    def __init__(
        self,
        nodes: Sequence[NodeFiles],
        seen: Iterable[Observation],
        stores: Mapping[str, BlockFiles],
        verification: Verification | None,
        effort: VerificationEffort,
        redact: Callable[[str], str],
    ) -> None:
        """Find the replicas of the chosen streams in the ``nodes``, with the state that their servers report."""
        self._verification = verification
        self._effort = effort
        self._redact = redact
        self._replicas_by_stream: dict[_Key, list[ReplicaDirectory]] = {}
        # by node and stream; None until the replica is verified
        self._results: dict[str, dict[_Key, StoredCopy | None]] = {node.directory: {} for node in nodes}
        attempts = [answer for answer in seen if isinstance(answer, ServerAnswers)]
        answers = [answer for answer in attempts if answer.server_name]
        self._suspect = _streams_of_crashed_servers(nodes, attempts) | _streams_with_short_replica(answers)
        # these streams are read whatever their size, as long as the spare bytes last
        self._spare_bytes = _MAX_SUSPECT_BYTES
        self._without_limit: set[_Key] = set()
        self._schedule_replicas(nodes, answers, stores)

    def _schedule_replicas(
        self, nodes: Sequence[NodeFiles], answers: list[ServerAnswers], stores: Mapping[str, BlockFiles]
    ) -> None:
        """Schedule the replicas of the chosen streams on each node whose store was read.

        ``answers`` are the responses of the running servers, which give each replica its reported state.
        """
        states = self._reported_states(answers)
        for node in nodes:
            if not isinstance(node.store, Seen) or not isinstance(node.stream_directories, Seen):
                continue
            server = _server_name_of(node, answers)
            for stream in node.stream_directories.value:
                if stream.name and self._is_chosen(stream.account, stream.name):
                    self._add(node, stream, stores[node.directory], server, states, is_any_up=bool(answers))

    def _reported_states(self, answers: Iterable[ServerAnswers]) -> dict[tuple[str | None, str, str], StreamState]:
        """Return what the servers report of the chosen streams, by server, account and stream."""
        states = {}
        for answer in answers:
            if isinstance(answer.jetstream, Seen):
                for state in answer.jetstream.value.streams:
                    if self._is_chosen(state.account, state.config.name):
                        states[answer.server_name, state.account, state.config.name] = state
        return states

    def _is_chosen(self, account: str, stream: str) -> bool:
        if self._verification is not None:
            return is_named(stream, self._verification.names)
        key = (account, stream)
        return stream in SYSTEM_BUCKETS or key in self._suspect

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
        """Schedule one replica for verification, or record why it cannot be verified.

        ``server`` is the name of the node's server, or ``None`` if that did not respond. ``is_any_up`` tells whether
        any server did. ``states`` are the reports of all servers, by server, account and stream.
        """
        key = (directory.account, directory.name)
        store = node.store.get().path
        state = states.get((server, *key))
        config = self._config_if_verifiable(directory, store, state)
        if isinstance(config, Missing):
            self._results[node.directory][key] = StoredCopy(*key, unverified=config)
            return
        leader_state = states.get((state.leader, *key)) if state is not None else None
        replica = ReplicaDirectory(
            node.directory,
            files,
            f"{store}/{directory.account}/streams",
            config,
            state,
            # a process runs on this directory, so it is not a copy that was made earlier
            is_live=_is_known_to_run(node),
            # the leader counts this replica as up to date
            is_current=server in _current_servers(leader_state),
            # other nodes run, and this one does not
            is_left_behind=is_any_up and server is None,
        )
        self._replicas_by_stream.setdefault(key, []).append(replica)
        self._results[node.directory][key] = None  # the result follows once the replica is read

    def _config_if_verifiable(
        self, directory: StreamDirectory, store: str, state: StreamState | None
    ) -> StreamConfig | Missing:
        """Return the stream configuration of a replica in the directory ``store``, or why the replica is not verified.

        ``state`` is what its server reports. An ordinary diagnosis skips a large replica, but `verify` does not.
        """
        if directory.encrypted:
            return Missing.of(Reason.ENCRYPTED)
        if directory.config is None or directory.config.name != directory.name:
            return Missing.of(Reason.NOT_READ, directory.path(store), "has no readable meta.inf of this stream")
        has_limit = self._verification is None and (directory.account, directory.name) not in self._suspect
        if has_limit and state is not None and state.stored_bytes > _MAX_BYTES_IN_DIAGNOSIS:
            return _too_large(directory.name)
        return directory.config

    def result(self, node: NodeFiles, failure: Missing) -> Evidence[StoredCopies]:
        """Return the results for the replicas of a node. Those that were not reached have the reason ``failure``."""
        for evidence in (node.stream_directories, node.store):
            if isinstance(evidence, Missing):
                return evidence if evidence.reason is not None else NOT_ASKED
        results = sorted(self._results[node.directory].items())
        copies = tuple(result or StoredCopy(*key, unverified=failure) for key, result in results)
        listing = node.stream_directories
        lacking = listing.lacking if isinstance(listing, Seen) else None
        names = self._verification.names if self._verification is not None else ()
        return Seen(StoredCopies(copies, self._effort.is_requested, names), node.store.where, lacking)

    def run(self) -> None:
        """List the blocks of all replicas, and verify one stream after the other until the effort is stopped."""
        with suppress(StoppedError):
            listings = self._listings()
            self._effort.total = sum(map(_total_bytes, listings.values()))
            stream_sizes = {}
            for key, replicas in self._replicas_by_stream.items():
                stream_sizes[key] = sum(_total_bytes(listings[replica.place, key]) for replica in replicas)
            # small streams first: they get the checksums that a diagnosis has time for
            for key in sorted(stream_sizes, key=stream_sizes.__getitem__):
                if key in self._suspect and stream_sizes[key] <= self._spare_bytes:
                    self._spare_bytes -= stream_sizes[key]
                    self._without_limit.add(key)
                for group in _comparable_groups(self._replicas_by_stream[key]):
                    self._verify(key, [(replica, listings.pop((replica.place, key))) for replica in group])

    def _listings(self) -> dict[tuple[str, _Key], Listing]:
        """List the blocks of every replica, and return the listings by node and stream.

        The streams of one account on one node are listed in batches, so that another host needs few requests.
        """
        replicas: dict[tuple[str, _Key], ReplicaDirectory] = {}
        for key, stream_replicas in self._replicas_by_stream.items():
            replicas.update(((replica.place, key), replica) for replica in stream_replicas)
        keys_by_folder: dict[tuple[str, str], list[_Key]] = {}
        for place, key in sorted(replicas):
            keys_by_folder.setdefault((place, replicas[place, key].folder), []).append(key)

        listings: dict[tuple[str, _Key], Listing] = {}
        for (place, folder), keys in keys_by_folder.items():
            files = replicas[place, keys[0]].files
            for start in range(0, len(keys), STREAMS_PER_LISTING):
                batch = keys[start : start + STREAMS_PER_LISTING]
                names = [name for _, name in batch]
                # no bytes are read; this shows the progress, and raises if the verification was stopped
                self._effort.spend(names[0], 0)
                for key, listing in zip(batch, files.listings(folder, names), strict=True):
                    listings[place, key] = listing
        return listings

    def _verify(self, key: _Key, listed: list[tuple[ReplicaDirectory, Listing]]) -> None:
        """Compare the replicas of one stream, and record the result of each.

        A running server changes blocks while they are read. So if the first pass finds anything, a second pass follows
        after a pause, and only what both passes find counts.
        """
        first_readers = self._readers(key, listed)
        if not first_readers:
            return
        # both passes share the set of the blocks whose checksums are known to match
        intact_blocks: set[tuple[int, int]] = set()
        comparison = ContentComparison(first_readers, self._effort, intact_blocks)
        first_faults = comparison.run()
        faults = first_faults

        if any(reader.damage or first_faults[reader] for reader in first_readers):
            second_readers = self._readers_after_pause(key, first_readers)
            if not second_readers:
                return
            # `doubted` are the blocks with a finding in the first pass. The second pass always computes their checksums
            comparison = ContentComparison(second_readers, self._effort, intact_blocks, comparison.doubted)
            faults = comparison.run()

        first_by_node = {reader.replica.place: reader for reader in first_readers}
        for reader in comparison.readers:
            first_reader = first_by_node[reader.replica.place]
            confirmed = _persistent_faults(faults[reader], first_faults[first_reader], reader, first_reader)
            self._results[reader.replica.place][key] = self._summarize(key, comparison, reader, first_reader, confirmed)

    def _readers_after_pause(self, key: _Key, first_readers: Sequence[ReplicaReader]) -> list[ReplicaReader]:
        """Let the servers finish their writes, list the replicas' blocks again, and return new readers of them."""
        _, stream = key
        self._effort.total += sum(reader.size for reader in first_readers)
        self._effort.pause(_PAUSE)
        relisted = []
        for reader in first_readers:
            [listing] = reader.replica.files.listings(reader.replica.folder, [stream])
            relisted.append((reader.replica, listing))
        return self._readers(key, relisted)

    def _readers(self, key: _Key, listed: Sequence[tuple[ReplicaDirectory, Listing]]) -> list[ReplicaReader]:
        """Return a reader for each replica that can be verified, and record the reason for each other one.

        A diagnosis skips large replicas.
        """
        _, stream = key
        # `_verification` holds the options of `verify`, which has no size limit; it is None in a diagnosis
        has_limit = self._verification is None and key not in self._without_limit
        readers = []
        for replica, listing in listed:
            if isinstance(listing, Missing):
                self._results[replica.place][key] = StoredCopy(*key, unverified=listing)
            elif has_limit and _total_bytes(listing) > _MAX_BYTES_IN_DIAGNOSIS:
                self._results[replica.place][key] = StoredCopy(*key, unverified=_too_large(stream))
            else:
                readers.append(ReplicaReader(replica, listing.value))
        return readers

    def _summarize(
        self,
        key: _Key,
        comparison: ContentComparison,
        reader: ReplicaReader,
        first_reader: ReplicaReader,
        faults: Mapping[int, MessageFault],
    ) -> StoredCopy:
        """Return the result for one replica: its confirmed damage, the affected messages, and why it is incomplete.

        ``first_reader`` made the first pass over the replica, and ``reader`` the last. ``faults`` are the messages, by
        sequence, in which it differs from the other replicas.
        """
        _, stream = key
        damage = _confirmed_damage(reader, first_reader, has_faults=bool(faults))
        affected = self._affected_messages(stream, comparison, faults, reader if damage else None)

        compared_count = sum(other.failure is None for other in comparison.readers if other is not reader)
        unverified = _why_incomplete(stream, comparison, reader, compared_count=compared_count, has_faults=bool(faults))
        return StoredCopy(
            *key,
            size=reader.size,
            unchecked=reader.unchecked,
            compared=compared_count,
            damage=damage[:_MAX_DAMAGE],
            affected=affected,
            is_contested=not damage and any(fault.is_contested for fault in faults.values()),
            unverified=unverified,
        )

    def _affected_messages(
        self,
        stream: str,
        comparison: ContentComparison,
        faults: Mapping[int, MessageFault],
        damaged_reader: ReplicaReader | None,
    ) -> Affected:
        """Return the count, the range of sequences, and the first few redacted names of a replica's bad messages.

        These are the ``faults``, by sequence, in which it differs from the other replicas. If the replica has damaged
        blocks, ``damaged_reader`` adds the messages that were lost from them.
        """
        sequences = set(faults)
        subjects = [fault.subject for fault in faults.values()]
        if damaged_reader is not None:
            sequences.update(damaged_reader.lost)
            subjects = subjects or damaged_reader.subjects
        names = names_of(stream, subjects, comparison.descriptions)
        shown_names = tuple(map(self._redact, names[:_MAX_NAMES]))
        return Affected(len(sequences), min(sequences, default=0), max(sequences, default=0), shown_names, len(names))


def _server_name_of(node: NodeFiles, answers: Iterable[ServerAnswers]) -> str | None:
    """Return the name of a node's server; ``None`` if that server did not respond."""
    return next((answer.server_name for answer in answers if answer.directory == node.directory), None)


def _is_known_to_run(node: NodeFiles) -> bool:
    return isinstance(node.instance, Seen) and node.instance.value.is_running is True


def _confirmed_damage(
    reader: ReplicaReader, first_reader: ReplicaReader, *, has_faults: bool
) -> tuple[BlockDamage, ...]:
    """Return the damage that the last pass over a replica found, as far as the first pass found it too.

    A diagnosis may have had no time for checksums in the first pass. If the replica also differs from the others
    (``has_faults``), the last pass alone counts then.
    """
    if first_reader.is_unconfirmed and has_faults:
        return tuple(reader.damage)
    first_damage = set(first_reader.damage)
    return tuple(place for place in reader.damage if place in first_damage)


def _why_incomplete(
    stream: str, comparison: ContentComparison, reader: ReplicaReader, *, compared_count: int, has_faults: bool
) -> Missing | None:
    """Return why a replica was not fully verified; ``None`` if it was.

    ``compared_count`` is the number of other replicas with which it was compared.
    """
    if reader.failure is not None:
        return reader.failure
    # `is_unconfirmed`: the checksums of some block were not computed, and no other node has an identical block
    if reader.is_unconfirmed and compared_count == 0:
        return _too_large(stream)  # neither checksums nor another replica have confirmed its blocks
    if not comparison.is_complete and not has_faults:
        return Missing.of(Reason.CHANGING, stream)
    return None


def _current_servers(leader_state: StreamState | None) -> tuple[str, ...]:
    """Return the leader of a stream and the followers that it reports as current; empty without its report."""
    if leader_state is None:
        return ()
    return leader_state.leader, *(follower.name for follower in leader_state.replicas if follower.current)


def _persistent_faults(
    faults: Mapping[int, MessageFault],
    earlier_faults: Container[int],
    reader: ReplicaReader,
    earlier_reader: ReplicaReader,
) -> dict[int, MessageFault]:
    """Return those ``faults`` of a replica, by sequence, that the earlier pass has found too.

    A replica that has grown between the passes is catching up, so only faults before its earlier end count.
    """
    is_stuck = earlier_reader.last == reader.last
    return {
        sequence: fault
        for sequence, fault in faults.items()
        if sequence in earlier_faults and (is_stuck or sequence < earlier_reader.last)
    }


def _streams_with_short_replica(answers: Iterable[ServerAnswers]) -> frozenset[_Key]:
    """Return the streams with a replica whose last message is old, and is not the last one of the others."""
    reports = (answer.jetstream.value for answer in answers if isinstance(answer.jetstream, Seen))
    states = chain.from_iterable(report.streams for report in reports)
    keys = []
    for key, replicas in by_key(((state.account, state.config.name), state) for state in states).items():
        shortest = min(replicas, key=attrgetter("last_sequence"))
        is_short = shortest.messages and any(state.last_sequence > shortest.last_sequence for state in replicas)
        if is_short and shortest.last_at < time.time() - timing.CLOCK_TOLERANCE:
            keys.append(key)
    return frozenset(keys[:_MAX_SUSPECT_STREAMS])


def _streams_of_crashed_servers(nodes: Iterable[NodeFiles], attempts: Iterable[ServerAnswers]) -> frozenset[_Key]:
    """Return the first streams on the nodes that refuse connections, and whose logs end abruptly.

    The streams that such a server was loading come first.
    """
    refusing = {
        attempt.directory
        for attempt in attempts
        if isinstance(attempt.greeting, Missing) and attempt.greeting.reason is Reason.REFUSED
    }
    keys: list[_Key] = []
    loading: set[str] = set()
    for node in nodes:
        if node.directory in refusing and not _is_known_to_run(node) and ends_abruptly(node.log):
            keys += ((directory.account, directory.name) for directory in items_of(node.stream_directories))
            loading.update(*(log.loading for log in items_of(node.log)))
    keys.sort(key=lambda key: " > ".join(key) not in loading)
    return frozenset(keys[:_MAX_SUSPECT_STREAMS])


def _comparable_groups(replicas: list[ReplicaDirectory]) -> Iterator[list[ReplicaDirectory]]:
    """Yield groups of replicas that must have the same messages. A replica outside Raft forms a separate group."""
    raft_replicas = []
    for replica in replicas:
        is_outside_raft = replica.config.num_replicas == 1 or (
            replica.state is not None and not replica.state.raft_group
        )
        if is_outside_raft:
            yield [replica]
        else:
            raft_replicas.append(replica)
    if raft_replicas:
        yield raft_replicas


def _total_bytes(listing: Listing) -> int:
    return sum(block.size for block in listing.value) if isinstance(listing, Seen) else 0


def _too_large(stream: str) -> Missing:
    return Missing.of(Reason.NOT_READ, stream, "is too large for a diagnosis; use symphony-doctor verify")
