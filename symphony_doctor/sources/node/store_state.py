"""State that a store has on disk: the meta group, and the last message of each stream.

This state is read if servers are down or disagree, because it decides which data their next start would destroy. The
stream assignments come from the node with the newest state. Those of another node are read only if it has further
streams, or if its state is the newest that a majority has.
"""

from __future__ import annotations

import asyncio
import posixpath
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from math import inf
from pathlib import Path
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.raft_state import RaftStateError, ReadConfig
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.access import UsedAccess
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import (
    Assignment,
    JetStream,
    MetaStore,
    MetaView,
    Position,
    Store,
    StoredConsumer,
    StreamDirectory,
    StreamState,
)
from symphony_doctor.model.lookup import by_key, items_of
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.unloaded import missed_streams
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem, UnreachedError
from symphony_doctor.sources.node.recreated_streams import single_replicas, with_recreated
from symphony_doctor.sources.node.store import LARGEST_BLOCK, MAX_SAMPLED_STREAMS, META_LIMIT, block_names, unused_store
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.observation import NodeFiles, Observation, RouteProbe, server_answers_in

_MAX_PEERS_BYTES: Final = 64 * 1024
_MAX_SNAPSHOT_BYTES: Final = 64 * 1024 * 1024
_MAX_STREAMS: Final = 1000
"""Streams whose consumers are listed."""
_MAX_STORES: Final = 8
"""Further stores that a log can name."""
_GROUP_NAME: Final = lazy_pattern(r"[\w-]{1,64}")
"""The name of a Raft group, which is that of a directory."""
_APPLIED_WITHIN: Final = 0.3
"""Seconds within which a server creates or deletes the directory of a stream, after the meta group has decided so."""


_StreamKey: TypeAlias = tuple[str, str]
"""The account and the name of a stream."""


class _NodeState(Struct, frozen=True):
    """A node, and the state of the meta group in its store."""

    node: NodeFiles
    meta: MetaStore


def is_needed(files: Iterable[NodeFiles], observations: Sequence[Observation]) -> bool:
    """Tell whether the state of the stores must be read, because the reports of the servers are not enough.

    They are enough only if every server follows a meta leader, no peer is offline, and no stream is in doubt. A single
    server that is not clustered needs no meta leader.
    """
    nodes = list(files)
    reports = _jetstream_reports(observations)
    if not any(isinstance(node.store, Seen) for node in nodes):
        return False  # there is no store to read
    metas_with_leader = [report.meta for report in reports if report.meta is not None and report.meta.leader]
    if len(metas_with_leader) < len(nodes):
        return not _is_standalone(nodes, reports)
    return _has_offline_peer(metas_with_leader) or _has_doubtful_stream(nodes, reports, observations)


def _jetstream_reports(observations: Iterable[Observation]) -> list[JetStream]:
    return [answer.jetstream.value for answer in server_answers_in(observations) if isinstance(answer.jetstream, Seen)]


def _is_standalone(nodes: Sequence[NodeFiles], reports: Sequence[JetStream]) -> bool:
    """Tell whether there is just one node, which is configured without a cluster and runs without a meta group."""
    return len(nodes) == len(reports) == 1 and reports[0].meta is None and not _is_clustered(nodes[0])


def _has_offline_peer(metas: Iterable[MetaView]) -> bool:
    peers = chain.from_iterable(meta.replicas for meta in metas)
    return any(peer.offline for peer in peers)


def _has_doubtful_stream(
    nodes: Iterable[NodeFiles], reports: Iterable[JetStream], observations: Iterable[Observation]
) -> bool:
    """Tell whether some stream cannot be judged by the servers' ``reports`` alone.

    That holds for a file stream with one replica: only the stores show that it was lost and came back empty. It also
    holds for a stream that the servers have not loaded, or that is on a disk but in no report.
    """
    streams = list(chain.from_iterable(report.streams for report in reports))
    has_unreplicated_stream = any(
        stream.config.is_file and (not stream.raft_group or stream.config.num_replicas == 1) for stream in streams
    )
    return (
        has_unreplicated_stream
        or bool(find_unloaded_streams(observations))
        or _has_unreported_directory(nodes, streams)
    )


def _has_unreported_directory(nodes: Iterable[NodeFiles], reported: Iterable[StreamState]) -> bool:
    """Tell whether a stream on some disk is not ``reported``. Servers omit those of accounts that they do not know."""
    served = {(stream.account, stream.config.name) for stream in reported}
    directories = chain.from_iterable(items_of(node.stream_directories) for node in nodes)
    return any((directory.account, directory.name) not in served for directory in directories)


def find_unloaded_streams(observations: Iterable[Observation]) -> set[tuple[str, str]]:
    """Return the streams that the health check of any server misses, and of which no server knows a leader."""
    answers = server_answers_in(observations)
    missed = set(chain.from_iterable(missed_streams(answer.health) for answer in answers))
    for answer in answers:
        if missed and isinstance(answer.jetstream, Seen):
            missed -= {(state.account, state.config.name) for state in answer.jetstream.value.streams if state.leader}
    return missed


def has_no_leader(observations: Iterable[Observation]) -> bool:
    """Tell whether no server has reported a meta leader."""
    reports = (
        answer.jetstream.value for answer in server_answers_in(observations) if isinstance(answer.jetstream, Seen)
    )
    return not any(report.meta is not None and report.meta.leader for report in reports)


def is_unlisted(observations: Iterable[Observation]) -> bool:
    """Tell whether a running server did not list its streams, and there is no login with the system account.

    The streams can then be read from the log of the meta group.
    """
    observations = list(observations)
    if _has_system_login(observations):
        return False
    answers = server_answers_in(observations)
    ids_with_streams = {answer.server_id for answer in answers if isinstance(answer.jetstream, Seen)}
    return bool(_running_server_ids(observations) - ids_with_streams)


def _has_system_login(observations: Iterable[Observation]) -> bool:
    """Tell whether the doctor has logged in with the system account."""
    accesses = (access for access in observations if isinstance(access, UsedAccess))
    return any(access.means.is_system and not access.failure for access in accesses)


def _running_server_ids(observations: Sequence[Observation]) -> set[str]:
    """Return the ids of the servers that have responded to a request, or have greeted on their route port."""
    responding_ids = {answer.server_id for answer in server_answers_in(observations) if answer.server_id is not None}
    greetings = (probe.answer for probe in observations if isinstance(probe, RouteProbe))
    greeting_ids = {info.value.server_id for info in greetings if isinstance(info, Seen) and info.value.server_id}
    return responding_ids | greeting_ids


def _is_clustered(files: NodeFiles) -> bool:
    if isinstance(files.nats_config, Missing):
        return False
    config = files.nats_config.value
    return config.cluster is not None or config.lacking("cluster") is not None


async def with_states(
    nodes: Sequence[NodeFiles],
    file_systems: Mapping[str, FileSystem],
    deadline: Deadline,
    read_config: StreamConfigReader | None = None,
    *,
    is_stopped: bool = True,
    is_changing: bool = False,
    unloaded: Container[tuple[str, str]] = (),
) -> list[NodeFiles]:
    """Return the nodes with the state of their stores. What cannot be read is missing with its reason; nothing raises.

    That state is what the servers would normally report: the meta group's peers, its assignments (which stream
    belongs on which peers), and the last messages of a sample of the streams. Each step uses the earlier results to
    choose the nodes that it must read.

    Pass ``read_config`` if servers are running but cannot be queried for their streams. ``is_stopped`` means that no
    server is known to follow a leader: the stores then decide which messages the next start keeps. With
    ``is_changing``, a server is running, so clients may have deleted streams since the directories were listed. The
    ``unloaded`` streams, which a server has not loaded, are added to the sample.
    """
    sample = _sample_replicated_streams(nodes, unloaded)
    are_servers_unqueried = read_config is not None
    with_assignments = partial(_with_assignments, read_config.answered if read_config is not None else None)
    stores = _StoreStates(nodes, file_systems, deadline)

    nodes_with_store = [node for node in nodes if isinstance(node.store, Seen)]
    await stores.extend(nodes_with_store, partial(_with_meta_head_and_positions, sample))
    # read the assignments on the node with the newest state, and then on those with streams that this state lacks
    await stores.extend(_nodes_with_newest_state(stores.nodes), with_assignments)
    await stores.extend(_nodes_with_unassigned_streams(stores.nodes), with_assignments)
    if is_stopped:
        # find out what a majority has: at the next start, it can outvote the newer streams and messages of a minority
        await stores.extend(_node_with_majority_state(stores.nodes), with_assignments)
        await stores.add_raft_log_times()
    # A running server can change its directories after they were listed. That is possible even with ``is_stopped``:
    # if the doctor does not use the network, it does not notice a running server.
    if are_servers_unqueried or is_changing or is_stopped:
        await stores.reconcile_listings(may_add=are_servers_unqueried)
    await stores.add_unassigned_streams(is_stopped=is_stopped)
    await stores.add_recreated_streams()
    return stores.nodes


class _StoreStates:
    """The nodes of one sample, to whose stores each method adds a further part of their state on disk."""

    def __init__(self, nodes: Iterable[NodeFiles], file_systems: Mapping[str, FileSystem], deadline: Deadline) -> None:
        self._by_directory = {node.directory: node for node in nodes}
        self._file_systems = file_systems
        self._deadline = deadline

    @property
    def nodes(self) -> list[NodeFiles]:
        """Return the nodes with all that was read so far."""
        return list(self._by_directory.values())

    @property
    def _nodes_with_meta(self) -> list[NodeFiles]:
        return [node for node in self.nodes if _meta_of(node) is not None]

    async def extend(self, nodes: Sequence[NodeFiles], read: Callable[[NodeFiles, FileSystem], Store]) -> None:
        """Call ``read`` for some nodes concurrently, and replace the store of each by the result."""
        stores = await asyncio.gather(
            *(_read_store(node, self._file_systems[node.directory], read, self._deadline) for node in nodes)
        )
        for node, store in zip(nodes, stores, strict=True):
            lacking = node.store.lacking if isinstance(node.store, Seen) else None
            self._by_directory[node.directory] = replace(node, store=Seen(store, node.store.where, lacking))

    async def add_raft_log_times(self) -> None:
        """Add how far the Raft logs go of those streams whose newest message is in a minority of the stores."""
        if groups := _groups_with_newer_minority(self.nodes):
            await self.extend(self._nodes_with_meta, partial(_with_raft_log_times, groups))

    async def reconcile_listings(self, *, may_add: bool) -> None:
        """Check once more for the directories on which the listing of a store and the meta group disagree.

        The log of the meta group was read later, and streams may have been created, deleted or scaled in between.
        Pass ``may_add`` only if the assignments were read with their configurations, which a new directory needs.
        """
        assignments = _newest_assignments(self.nodes)
        if not _metas_with_assignments(self.nodes):
            return
        nodes = await asyncio.gather(
            *(
                _reconcile_listing(
                    node, self._file_systems[node.directory], assignments, self._deadline, may_add=may_add
                )
                for node in self.nodes
            )
        )
        self._by_directory = dict(zip(self._by_directory, nodes, strict=True))

    async def add_unassigned_streams(self, *, is_stopped: bool) -> None:
        """Add the consumers of the streams that no meta group knows.

        If several nodes of a stopped cluster have such streams, add their last messages too.
        """
        assigned = _assigned_streams(self.nodes)
        members = [node for node in self._nodes_with_meta if _has_unassigned_streams(node, assigned)]
        await self.extend(members, partial(_with_consumers, assigned))
        rivals = [
            node for node in self.nodes if isinstance(node.store, Seen) and _has_unassigned_streams(node, assigned)
        ]
        if is_stopped and len(rivals) > 1:
            await self.extend(rivals, partial(_with_unassigned_positions, assigned))

    async def add_recreated_streams(self) -> None:
        """Add the streams with one replica that a server has created again, empty, in a new store."""
        assignments = _newest_assignments(self.nodes)
        replica_nodes = [node for node in self._nodes_with_meta if single_replicas(node, assignments)]
        await self.extend(replica_nodes, partial(with_recreated, assignments))


def _metas_with_assignments(nodes: Iterable[NodeFiles]) -> list[MetaStore]:
    return [meta for meta in map(_meta_of, nodes) if meta is not None and meta.assignments is not None]


def _newest_assignments(nodes: Iterable[NodeFiles]) -> tuple[Assignment, ...]:
    """Return the assignments of the newest state whose assignments were read; empty if there is none."""
    metas = _metas_with_assignments(nodes)
    if not metas:
        return ()
    return max(metas, key=lambda meta: meta.index).assignments or ()


async def _reconcile_listing(
    node: NodeFiles, files: FileSystem, assignments: Sequence[Assignment], deadline: Deadline, *, may_add: bool
) -> NodeFiles:
    """Return the node with its listing of streams brought up to date where it differs from the ``assignments``.

    The directories were listed before the assignments were read, and clients may have created or deleted streams in
    between. So give the server time to apply such changes, and look at the differing directories again. A stream that
    is assigned but was not listed is looked for only with ``may_add``.
    """
    listing = node.stream_directories
    if node.server_name is None or isinstance(listing, Missing) or listing.lacking is not None:
        return node
    listed = {(directory.account, directory.name): directory for directory in listing.value}
    assigned_here = _file_streams_assigned_to(node.server_name, assignments)
    differences = listed.keys() ^ assigned_here.keys() if may_add else listed.keys() - assigned_here.keys()
    doubtful = sorted(differences)[:_MAX_STREAMS]
    if not doubtful:
        return node

    await asyncio.sleep(_APPLIED_WITHIN)
    unassigned = _without_assignment(doubtful, assignments)
    try:
        deleted = await files.settle(partial(_deleted_streams, node, files, unassigned), deadline)
        kinds = await files.settle(partial(_kinds_of_stream_paths, listing.where, doubtful, files), deadline)
    except (UnreachedError, TimeoutError):
        return node
    directories = _corrected_listing(listed, kinds, deleted, assigned_here)
    return replace(node, stream_directories=replace(listing, value=directories))


def _file_streams_assigned_to(server_name: str, assignments: Iterable[Assignment]) -> dict[_StreamKey, Assignment]:
    """Return by stream the assignments for which a server should have a directory."""
    peer = peer_id(server_name)
    return {
        (assignment.account, assignment.stream): assignment
        for assignment in assignments
        if assignment.storage == "file" and peer in assignment.peers
    }


def _without_assignment(streams: Iterable[_StreamKey], assignments: Iterable[Assignment]) -> list[_StreamKey]:
    """Return those ``streams`` that are not assigned to any server."""
    assigned = {(assignment.account, assignment.stream) for assignment in assignments}
    return [key for key in streams if key not in assigned]


def _kinds_of_stream_paths(
    store: str, streams: Iterable[_StreamKey], files: FileSystem
) -> dict[_StreamKey, str | None]:
    """Return what is now at the path of each stream in a store, such as "directory"; ``None`` if nothing is."""
    return {(account, name): files.kind(f"{store}/{account}/streams/{name}") for account, name in streams}


def _corrected_listing(
    listed: Mapping[_StreamKey, StreamDirectory],
    kinds: Mapping[_StreamKey, str | None],
    deleted: Container[_StreamKey],
    assigned: Mapping[_StreamKey, Assignment],
) -> tuple[StreamDirectory, ...]:
    """Return the ``listed`` stream directories, sorted and corrected by a second look at some of their paths.

    ``kinds`` has what is now at each of these paths, or ``None`` for nothing. A directory is dropped if it is gone, or
    if a client has ``deleted`` its stream. One that has appeared is added with the configuration that is ``assigned``.
    """
    directories = dict(listed)
    for key, kind in kinds.items():
        account, name = key
        is_gone = kind is None and bool(name)  # an entry without a name stands for unlisted streams
        if is_gone or key in deleted:
            directories.pop(key, None)
        elif key not in directories and kind == "directory":
            directories[key] = StreamDirectory(account, name, assigned[key].config, None)
    return tuple(directories[key] for key in sorted(directories))


def _deleted_streams(node: NodeFiles, files: FileSystem, streams: Sequence[_StreamKey]) -> set[_StreamKey]:
    """Return those ``streams`` whose deletion is in the node's own log of the meta group.

    A stream whose meta.inf was written after the deletion is a new one of the same name, and is omitted. The
    comparison allows the server ``_APPLIED_WITHIN`` seconds to apply the deletion.
    """
    if not streams or _meta_of(node) is None:
        return set()
    store = node.store.get()
    blocks = _read_blocks(f"{store.path}/{node.system_account}/_js_/_meta_/msgs", files)
    deletion_times = raft_state.deletions(block.value for block in blocks if isinstance(block, Seen))
    deleted = set()
    for account, name in streams:
        if (account, name) not in deletion_times:
            continue
        meta_path = Path(store.path, account, "streams", name, "meta.inf")
        if _is_written_before(meta_path, deletion_times[account, name] + _APPLIED_WITHIN, files):
            deleted.add((account, name))
    return deleted


def _is_written_before(meta_path: Path, moment: float, files: FileSystem) -> bool:
    """Tell whether a meta.inf is readable, and is known to have been written before a moment in Unix seconds."""
    is_readable = isinstance(files.read_file(meta_path, META_LIMIT), Seen)
    return is_readable and (files.written_at(meta_path) or inf) < moment


async def _read_store(
    node: NodeFiles, files: FileSystem, read: Callable[[NodeFiles, FileSystem], Store], deadline: Deadline
) -> Store:
    """Return the store that ``read`` makes for a node.

    If the host is unreachable or the deadline passes, return the present store, with that reason in place of its
    meta group.
    """
    store = node.store.get()
    try:
        return await files.settle(lambda: read(node, files), deadline)
    except UnreachedError as error:
        return replace(store, meta=error.missing)
    except TimeoutError:
        return replace(
            store, meta=Missing.of(Reason.TIMED_OUT, store.path, "while reading the state of the meta group")
        )


def _meta_of(node: NodeFiles) -> MetaStore | None:
    if isinstance(node.store, Missing) or isinstance(node.store.value.meta, Missing):
        return None
    return node.store.value.meta.value


def _nodes_with_newest_state(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Choose the node with the newest state for each system account, because each has a separate meta group."""
    newest_nodes: dict[str, NodeFiles] = {}
    newest_indexes: dict[str, int] = {}
    for node in nodes:
        meta = _meta_of(node)
        if meta is not None and meta.index > newest_indexes.get(meta.system_account, -1):
            newest_nodes[meta.system_account] = node
            newest_indexes[meta.system_account] = meta.index
    return list(newest_nodes.values())


def _assigned_streams(nodes: Iterable[NodeFiles]) -> frozenset[tuple[str, str]]:
    """Return the streams, as (account, name), that the states of the meta groups have."""
    assignments = chain.from_iterable(meta.assignments or () for meta in _metas_with_assignments(nodes))
    return frozenset((assignment.account, assignment.stream) for assignment in assignments)


def _has_unassigned_streams(node: NodeFiles, assigned: Container[tuple[str, str]]) -> bool:
    return any((stream.account, stream.name) not in assigned for stream in items_of(node.stream_directories))


def _nodes_with_unassigned_streams(nodes: Sequence[NodeFiles]) -> list[NodeFiles]:
    """Return the nodes whose assignments are unread, and that have streams which the states read so far lack."""
    assigned = _assigned_streams(nodes)
    chosen = []
    for node in nodes:
        meta = _meta_of(node)
        if meta is not None and meta.assignments is None and _has_unassigned_streams(node, assigned):
            chosen.append(node)
    return chosen


def _with_meta_head_and_positions(sample: Iterable[StreamDirectory], node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the peers and the index of its meta group, and the last messages of ``sample``.

    For a store without a meta group, add its consumers, and the system account that it may have had before.
    """
    store = node.store.get()
    system = node.system_account
    positions = tuple(filter(None, (_read_position(store, stream.account, stream.name, files) for stream in sample)))
    meta = read_meta_head(store, system, files)
    if isinstance(meta, Missing) and meta.is_absence:
        with_consumers = _with_consumers((), node, files)
        store = replace(with_consumers, former_system_account=_former_system_account(store, system, files))
    return replace(store, meta=meta, positions=positions)


def _read_position(store: Store, account: str, stream: str, files: FileSystem) -> Position | None:
    last = _last_or_empty(f"{store.path}/{account}/streams/{stream}/msgs", files)
    return Position(account, stream, last.sequence, last.at) if last is not None else None


def _last_or_empty(folder: str, files: FileSystem) -> raft_state.RaftRecord | None:
    """Return the last record of a stream or a Raft log: sequence 0 if it is empty, ``None`` if it is unreadable."""
    names = files.list_directory(folder, MAX_ENTRIES)
    if isinstance(names, Missing):
        return None
    for name in reversed(block_names(names.value)):
        block = files.read_file(f"{folder}/{name}", LARGEST_BLOCK)
        if isinstance(block, Missing) or not raft_state.is_readable(block.value):
            return None
        if (last := raft_state.last_record(block.value)) is not None:
            return last
    return raft_state.RaftRecord(0, 0.0, b"")


def _node_with_majority_state(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Return the node with the newest state of the meta group that a majority of the peers has reached.

    The list is empty if that state is the newest of all, if too few stores were read to know it, or if the node's
    assignments have been read already.
    """
    states = []
    for node in nodes:
        meta = _meta_of(node)
        if meta is not None:
            states.append(_NodeState(node, meta))
    if not states:
        return []
    states.sort(key=lambda state: -state.meta.index)
    newest = states[0].meta
    quorum = newest.size // 2 + 1
    if len(states) < quorum:
        return []
    majority = states[quorum - 1]
    is_older_and_unread = majority.meta.index < newest.index and majority.meta.assignments is None
    return [majority.node] if is_older_and_unread else []


def _groups_with_newer_minority(nodes: Sequence[NodeFiles]) -> dict[_StreamKey, str]:
    """Return the Raft group of each stream whose newest message is in no more than half of its replicas.

    With the last sequences 10, 8 and 8 on three replicas, for example, only a minority has the newest message.
    """
    last_sequences = _last_sequences_by_stream(nodes)
    groups = {}
    # if the nodes disagree on the group of a stream, the newest state of the meta group comes last and wins
    for meta in sorted(filter(None, map(_meta_of, nodes)), key=lambda meta: meta.index):
        for assignment in meta.assignments or ():
            key = (assignment.account, assignment.stream)
            sequences = last_sequences.get(key)
            if not sequences:
                continue
            replicas_with_newest = sequences.count(max(sequences))
            # the group's name is later used as a directory name, so it must be a plain word
            if 2 * replicas_with_newest <= assignment.replicas and _GROUP_NAME.fullmatch(assignment.raft_group):
                groups[key] = assignment.raft_group
    return groups


def _last_sequences_by_stream(nodes: Iterable[NodeFiles]) -> dict[_StreamKey, list[int]]:
    """Return for each stream its last sequence in every store from which that was read."""
    positions = chain.from_iterable(node.store.value.positions for node in nodes if isinstance(node.store, Seen))
    return by_key(((position.account, position.stream), position.last_sequence) for position in positions)


def _with_raft_log_times(groups: Mapping[_StreamKey, str], node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the time of the last Raft entry of each stream in ``groups``.

    A server that stops under load has messages that are only in its Raft log.
    """
    store = node.store.get()
    positions = []
    for position in store.positions:
        group = groups.get((position.account, position.stream))
        last_entry = _last_or_empty(f"{store.path}/{node.system_account}/_js_/{group}/msgs", files) if group else None
        if last_entry is None:
            positions.append(position)
            continue
        # read the stream again after the log: an undetected running server may have applied entries meanwhile
        current = _read_position(store, position.account, position.stream, files)
        positions.append(position if current is None else replace(current, logged_at=last_entry.at))
    return replace(store, positions=tuple(positions))


def _with_unassigned_positions(assigned: Container[_StreamKey], node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the last messages of some streams that are not ``assigned`` by any meta group.

    If several nodes have such streams, the last messages show the operator which node has the newest data. Only a
    sample is read, in which the streams of users come before Symphony's system buckets.
    """
    store = node.store.get()
    already_read = {(position.account, position.stream) for position in store.positions}
    candidates = []
    for stream in node.stream_directories.get():
        key = (stream.account, stream.name)
        if stream.name and key not in assigned and key not in already_read:
            candidates.append(stream)
    candidates.sort(key=lambda stream: stream.name in SYSTEM_BUCKETS)
    positions = (
        _read_position(store, stream.account, stream.name, files) for stream in candidates[:MAX_SAMPLED_STREAMS]
    )
    return replace(store, positions=(*store.positions, *filter(None, positions)))


def _with_consumers(assigned: Container[tuple[str, str]], node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the consumers of the streams that are not ``assigned``: the server deletes both."""
    return replace(node.store.get(), consumers=tuple(_list_consumers(node, files, assigned)))


def _list_consumers(
    node: NodeFiles, files: FileSystem, assigned: Container[tuple[str, str]]
) -> Iterator[StoredConsumer]:
    """Yield the consumers of the first streams on a node that are not ``assigned``."""
    path = node.store.get().path
    directories = items_of(node.stream_directories)
    streams = [stream for stream in directories if stream.name and (stream.account, stream.name) not in assigned]
    for stream in streams[:_MAX_STREAMS]:
        names = files.list_directory(f"{stream.path(path)}/obs", MAX_ENTRIES)
        for name in items_of(names):
            yield StoredConsumer(stream.account, stream.name, name)


def _former_system_account(store: Store, system: str | None, files: FileSystem) -> str | None:
    """Find the meta group of another system account in a store."""
    others = [
        account for account in store.accounts if account != system and files.kind(f"{store.path}/{account}/_js_/_meta_")
    ]
    return others[0] if others else None


def _only_system_account(store: Store, files: FileSystem) -> str | None:
    """Return the one account whose directory has a meta group, for a node whose nats.config does not name it."""
    accounts = [account for account in store.accounts if files.exists(f"{store.path}/{account}/_js_/_meta_/peers.idx")]
    return accounts[0] if len(accounts) == 1 else None


def read_meta_head(store: Store, system: str | None, files: FileSystem) -> Evidence[MetaStore]:
    """Read the peers and the last index of the meta group in a store, without its streams.

    ``system`` is the system account, if nats.config names it. The result is absent where a server would start a new
    meta group: with an empty store, or with another system account.
    """
    if system is None and not store.accounts:
        return Missing.of(Reason.NOT_FOUND, store.path)
    system = system or _only_system_account(store, files)
    if system is None:
        return Missing.of(Reason.UNREADABLE, store.path, "its system account is unknown")
    return _read_meta_folder(f"{store.path}/{system}/_js_/_meta_", system, files)


def _read_meta_folder(folder: str, system: str, files: FileSystem) -> Evidence[MetaStore]:
    """Read the peers and the last index from the directory of the meta group of the account ``system``.

    The last index is that of the newest snapshot or of the log, whichever is higher. Snapshots and log may be absent,
    but if either cannot be read, the result is missing for that reason.
    """
    peers = files.read_file(f"{folder}/peers.idx", _MAX_PEERS_BYTES)
    snapshots = files.list_directory(f"{folder}/snapshots", MAX_ENTRIES)
    blocks = files.list_directory(f"{folder}/msgs", MAX_ENTRIES)
    if isinstance(peers, Missing):
        return peers
    for listing in (snapshots, blocks):
        if isinstance(listing, Missing) and not listing.is_absence:
            return listing

    snapshot_index, _ = raft_state.newest_snapshot(items_of(snapshots))
    log_end = _read_log_end(folder, block_names(items_of(blocks)), files)
    if isinstance(log_end, Missing):
        return log_end
    try:
        size, peer_ids = raft_state.parse_peers(peers.value)
    except RaftStateError as error:
        return Missing.of(Reason.UNREADABLE, folder, str(error))
    index = max(snapshot_index, log_end.index)
    return Seen(MetaStore(system, size, peer_ids, index, None, log_end.is_encrypted), folder)


class _LogEnd(Struct, frozen=True):
    """The ``index`` of the last entry in a Raft log. It is 0 if the log is empty or encrypted."""

    index: int
    is_encrypted: bool


def _read_log_end(folder: str, names: Sequence[str], files: FileSystem) -> _LogEnd | Missing:
    """Find the last entry of the Raft group in ``folder``, whose blocks have the ``names``."""
    has_unreadable_block = False
    for name in reversed(names):
        block = files.read_file(f"{folder}/msgs/{name}", LARGEST_BLOCK)
        if isinstance(block, Missing):
            # gone since it was listed: the server has made a new snapshot
            return Missing.of(Reason.CHANGING, folder) if block.is_absence else block
        last_entry = raft_state.last_record(block.value)
        if last_entry is not None:
            return _LogEnd(last_entry.sequence, is_encrypted=has_unreadable_block and not last_entry.sequence)
        has_unreadable_block |= not raft_state.is_readable(block.value)
    return _LogEnd(0, is_encrypted=has_unreadable_block)


def _with_assignments(read_config: ReadConfig | None, node: NodeFiles, files: FileSystem) -> Store:
    """Return the node's store with the streams that its meta group knows; unchanged if they cannot be read."""
    store = node.store.get()
    system = node.system_account
    if system is None or isinstance(store.meta, Missing):
        return store
    assignments = read_assignments(f"{store.path}/{system}/_js_/_meta_", files, read_config, store.meta.value.index)
    if isinstance(assignments, Missing):
        return store
    return replace(store, meta=Seen(replace(store.meta.value, assignments=assignments.value), store.meta.where))


def read_assignments(
    folder: str, files: FileSystem, read_config: ReadConfig | None = None, index: int = 0
) -> Evidence[tuple[Assignment, ...]]:
    """Read the streams that the meta group in ``folder`` knows, from its newest snapshot and its log.

    ``index`` is the last entry that an earlier read has seen. The snapshot and the log must reach it.
    """
    _, snapshot_name = raft_state.newest_snapshot(items_of(files.list_directory(f"{folder}/snapshots", MAX_ENTRIES)))
    snapshot = files.read_file(f"{folder}/snapshots/{snapshot_name}", _MAX_SNAPSHOT_BYTES) if snapshot_name else None
    if isinstance(snapshot, Missing):
        return snapshot
    blocks = tuple(_read_blocks(f"{folder}/msgs", files))
    for block in blocks:
        if isinstance(block, Missing):
            return block
    snapshot_content = snapshot.value if snapshot else None
    block_contents = [block.value for block in blocks if isinstance(block, Seen)]
    try:
        assignments = raft_state.assignments(snapshot_content, block_contents, read_config, reaches=index)
    except RaftStateError as error:
        return Missing.of(Reason.UNREADABLE, folder, str(error))
    return Seen(assignments, folder)


def _read_blocks(folder: str, files: FileSystem) -> Iterator[Evidence[bytes]]:
    """Yield the message blocks of a store in their order."""
    names = files.list_directory(folder, MAX_ENTRIES)
    if isinstance(names, Missing):
        if not names.is_absence:
            yield names
        return
    yield from files.read_files(folder, block_names(names.value), LARGEST_BLOCK)


def _sample_replicated_streams(nodes: Iterable[NodeFiles], required: Container[_StreamKey]) -> list[StreamDirectory]:
    """Return an evenly spaced sample of the replicated file streams that are in several stores.

    The same sample is read on every node, so that the stores can be compared. It includes the ``required`` streams.
    """
    listings = [node.stream_directories.value for node in nodes if isinstance(node.stream_directories, Seen)]
    if len(listings) <= 1:
        return []
    shared = _streams_in_several_stores(listings)
    step = max(1, len(shared) // MAX_SAMPLED_STREAMS)
    return [shared[key] for index, key in enumerate(sorted(shared)) if index % step == 0 or key in required]


def _streams_in_several_stores(listings: Iterable[Iterable[StreamDirectory]]) -> dict[_StreamKey, StreamDirectory]:
    """Return one directory for each replicated file stream that is in the listings of two or more stores."""
    store_counts: dict[_StreamKey, int] = {}
    directories: dict[_StreamKey, StreamDirectory] = {}
    for stream in chain.from_iterable(listings):
        if stream.config is not None and stream.config.num_replicas > 1 and stream.config.is_file:
            key = (stream.account, stream.name)
            store_counts[key] = store_counts.get(key, 0) + 1
            directories[key] = stream
    return {key: stream for key, stream in directories.items() if store_counts[key] > 1}


async def with_unused_stores(
    nodes: Sequence[NodeFiles], file_systems: Mapping[str, FileSystem], deadline: Deadline
) -> list[NodeFiles]:
    """Add the stores that logs name but nats.config does not, because the streams may be there."""
    return list(await asyncio.gather(*(_with_logged_stores(node, file_systems, deadline) for node in nodes)))


async def _with_logged_stores(node: NodeFiles, file_systems: Mapping[str, FileSystem], deadline: Deadline) -> NodeFiles:
    """Return the node with further entries in ``store.unused``: the other stores that its server's log names.

    An unused store has streams, but is not the one in nats.config. The node is unchanged if they cannot be read.
    """
    if isinstance(node.store, Missing):
        return node
    paths = _logged_stores(node)
    if not paths:
        return node
    files = file_systems[node.directory]
    try:
        logged_stores = await files.settle(lambda: [unused_store(path, files) for path in paths], deadline)
    except (UnreachedError, TimeoutError):
        return node
    store = node.store.value
    unused = (*store.unused, *filter(None, logged_stores))
    return replace(node, store=replace(node.store, value=replace(store, unused=unused)))


def _logged_stores(node: NodeFiles) -> tuple[str, ...]:
    """Return the absolute paths of the stores that the node's log names, except those that are known already."""
    store = node.store.get()
    known_paths = {store.path, *(unused.path for unused in store.unused)}
    # the server logs a relative store_dir as it is written
    working_directory = node.instance.value.working_directory if isinstance(node.instance, Seen) else ""
    written_paths = chain.from_iterable(log.store_directories for log in items_of(node.log))
    paths = (posixpath.normpath(posixpath.join(working_directory, path)) for path in written_paths)
    new_paths = dict.fromkeys(path for path in paths if path.startswith("/") and path not in known_paths)
    return tuple(new_paths)[:_MAX_STORES]
