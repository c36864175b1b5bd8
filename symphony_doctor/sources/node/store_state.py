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
from math import inf
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from symphony_doctor.formats.nats import raft_state
from symphony_doctor.formats.nats.raft_state import RaftStateError, ReadConfig
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.access import UsedAccess
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import Assignment, MetaStore, Position, Store, StoredConsumer, StreamDirectory
from symphony_doctor.model.lookup import by_key, items_of
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.reason import Reason
from symphony_doctor.model.unloaded import missed_streams
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.files.file_system import MAX_ENTRIES, FileSystem, UnreachedError
from symphony_doctor.sources.node.recreated_streams import single_replicas, with_recreated
from symphony_doctor.sources.node.refilled_streams import (
    interest_replicas,
    older_stores,
    with_beginning,
    with_oldest_messages,
)
from symphony_doctor.sources.node.store import LARGEST_BLOCK, META_LIMIT, SAMPLE, block_names, unused_store
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.observation import NodeFiles, Observation, RouteProbe, ServerAnswers

_SMALL: Final = 64 * 1024
_LARGEST_SNAPSHOT: Final = 64 * 1024 * 1024
_MAX_STREAMS: Final = 1000
"""Streams whose consumers are listed."""
_MAX_STORES: Final = 8
"""Further stores that a log can name."""
_GROUP: Final = lazy_pattern(r"[\w-]{1,64}")
"""The name of a Raft group, which is that of a directory."""
_APPLIED_WITHIN: Final = 0.3
"""Seconds within which a server creates or deletes the directory of a stream, after the meta group has decided so."""


def is_needed(files: Iterable[NodeFiles], observations: Sequence[Observation]) -> bool:
    """Tell whether a server does not answer for its store or follows no leader, or a stream on disk is not served.

    A file stream with one replica counts too: only the stores show that it was lost, and came back empty.
    """
    nodes = list(files)
    answered = [
        each.jetstream.value
        for each in observations
        if isinstance(each, ServerAnswers) and isinstance(each.jetstream, Seen)
    ]
    if not any(isinstance(each.store, Seen) for each in nodes):
        return False
    metas = [each.meta for each in answered if each.meta is not None and each.meta.leader]
    if len(metas) < len(nodes):
        # one instance that is configured and runs alone has no meta group
        return not (
            len(nodes) == len(answered) == 1 and answered[0].meta is None and not any(map(_is_clustered, nodes))
        )
    if any(replica.offline for meta in metas for replica in meta.replicas) or any(
        stream.config.is_file and (not stream.raft_group or stream.config.num_replicas == 1)
        for each in answered
        for stream in each.streams
    ):
        return True
    if unloaded_in(observations):
        return True
    # servers leave out the streams of accounts that they do not know
    served = {(stream.account, stream.config.name) for each in answered for stream in each.streams}
    return any((each.account, each.name) not in served for node in nodes for each in items_of(node.stream_directories))


def unloaded_in(observations: Iterable[Observation]) -> set[tuple[str, str]]:
    """Return the streams that the health check of any server misses, and of which no server knows a leader."""
    answers = [observation for observation in observations if isinstance(observation, ServerAnswers)]
    missed = {key for answer in answers for key in missed_streams(answer.health)}
    for answer in answers:
        if missed and isinstance(answer.jetstream, Seen):
            missed -= {(state.account, state.config.name) for state in answer.jetstream.value.streams if state.leader}
    return missed


def has_no_leader(observations: Iterable[Observation]) -> bool:
    """Tell whether no server has reported a meta leader."""
    answers = (each.jetstream for each in observations if isinstance(each, ServerAnswers))
    return not any(
        isinstance(each, Seen) and each.value.meta is not None and each.value.meta.leader for each in answers
    )


def is_unlisted(observations: Iterable[Observation]) -> bool:
    """Tell whether a server runs that did not list its streams: the log of the meta group names them, too."""
    every = list(observations)
    answers = [each for each in every if isinstance(each, ServerAnswers)]
    running = {each.server_id for each in answers if each.server_id is not None}
    probes = (each.answer for each in every if isinstance(each, RouteProbe))
    running |= {each.value.server_id for each in probes if isinstance(each, Seen) and each.value.server_id}
    has_system = any(isinstance(each, UsedAccess) and each.means.is_system and not each.failure for each in every)
    return not has_system and bool(running - {each.server_id for each in answers if isinstance(each.jetstream, Seen)})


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
    """Read the state of every store. What cannot be read is missing with its reason; nothing raises.

    Pass ``read_config`` if servers are running but cannot be queried for their streams. ``is_stopped`` means that no
    server is known to follow a leader: the stores then decide which messages the next start keeps. With
    ``is_changing``, a server is running, so clients may have deleted streams since the directories were listed. The
    positions of the ``unloaded`` streams are read in addition to the sample.
    """
    shared = _in_several(nodes, unloaded)
    read_assigned = partial(_read_assignments, read_config.answered if read_config is not None else None)
    found = {node.directory: node for node in nodes}

    async def add(chosen: Sequence[NodeFiles], read: Callable[[NodeFiles, FileSystem], Store]) -> None:
        stores = await asyncio.gather(
            *(_settled(node, file_systems[node.directory], read, deadline) for node in chosen)
        )
        for node, store in zip(chosen, stores, strict=True):
            lacking = node.store.lacking if isinstance(node.store, Seen) else None
            found[node.directory] = replace(node, store=Seen(store, node.store.where, lacking))

    present = [node for node in nodes if isinstance(node.store, Seen)]
    await add(present, partial(_read_heads, shared))
    await add(_newest(found.values()), read_assigned)
    await add(_with_more(found.values()), read_assigned)
    if is_stopped:
        await add(_deciding(found.values()), read_assigned)
        if groups := _with_newer_minority(found.values()):
            stored = [node for node in found.values() if _meta(node) is not None]
            await add(stored, partial(_with_logs, groups))
    # without the network, a server can run although none is known to
    if read_config is not None or is_changing or is_stopped:
        found = await _reconciled(found, file_systems, deadline, adds=read_config is not None)
    known = _assigned(found.values())
    unknown = [node for node in found.values() if _meta(node) is not None and _holds_more(node, known)]
    await add(unknown, partial(_with_consumers, known))
    rivals = [node for node in found.values() if isinstance(node.store, Seen) and _holds_more(node, known)]
    if is_stopped and len(rivals) > 1:
        await add(rivals, partial(_with_own_positions, known))
    assignments = _newest_assignments(found.values())
    holders = [node for node in found.values() if _meta(node) is not None and single_replicas(node, assignments)]
    await add(holders, partial(with_recreated, assignments))
    if read_config is not None:
        interested = [node for node in found.values() if _meta(node) is not None and interest_replicas(node)]
        await add(interested, with_beginning)
        await add(older_stores(found.values()), with_oldest_messages)
    return list(found.values())


def _newest_assignments(nodes: Iterable[NodeFiles]) -> tuple[Assignment, ...]:
    metas = [meta for node in nodes if (meta := _meta(node)) is not None and meta.assignments is not None]
    return max(metas, key=lambda each: each.index).assignments or () if metas else ()


async def _reconciled(
    nodes: Mapping[str, NodeFiles], file_systems: Mapping[str, FileSystem], deadline: Deadline, *, adds: bool
) -> dict[str, NodeFiles]:
    """Check once more for the directories on which the listing of a store and the log of the meta group disagree.

    The log was read later. Streams may have been created, deleted or scaled in between. Only with ``adds`` the log
    has the configurations that new directories need. A stream that a client has deleted counts as gone, also if the
    server has not applied that yet.
    """
    metas = [meta for node in nodes.values() if (meta := _meta(node)) is not None and meta.assignments is not None]
    assigned = _newest_assignments(nodes.values())
    known = {(each.account, each.stream) for each in assigned}

    async def reconciled(node: NodeFiles) -> NodeFiles:
        listed = node.stream_directories
        files = file_systems[node.directory]
        if not metas or node.server_name is None or isinstance(listed, Missing) or listed.lacking is not None:
            return node
        held = {(each.account, each.name): each for each in listed.value}
        peer = peer_id(node.server_name)
        own = {(each.account, each.stream): each for each in assigned if each.storage == "file" and peer in each.peers}
        doubtful = sorted(held.keys() ^ own.keys() if adds else held.keys() - own.keys())[:_MAX_STREAMS]
        if not doubtful:
            return node
        await asyncio.sleep(_APPLIED_WITHIN)
        unassigned = [key for key in doubtful if key not in known]
        try:
            deleted = await files.settle(partial(_deleted, node, files, unassigned), deadline)
            kinds = await files.settle(
                lambda: [files.kind(f"{listed.where}/{account}/streams/{stream}") for account, stream in doubtful],
                deadline,
            )
        except (UnreachedError, TimeoutError):
            return node
        for key, kind in zip(doubtful, kinds, strict=True):
            if (kind is None and key[1]) or key in deleted:
                held.pop(key, None)
            elif key not in held and kind == "directory":
                held[key] = StreamDirectory(*key, own[key].config, None)
        return replace(node, stream_directories=replace(listed, value=tuple(held[key] for key in sorted(held))))

    return dict(zip(nodes, await asyncio.gather(*map(reconciled, nodes.values())), strict=True))


def _deleted(node: NodeFiles, files: FileSystem, streams: Sequence[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the streams that the node's own log deletes. One that was created again afterwards is another stream."""
    if not streams or _meta(node) is None:
        return set()
    store = node.store.get()
    blocks = _blocks(f"{store.path}/{node.system_account}/_js_/_meta_/msgs", files)
    times = raft_state.deletions(each.value for each in blocks if isinstance(each, Seen))
    metas = {key: Path(store.path, key[0], "streams", key[1], "meta.inf") for key in streams if key in times}
    return {
        key
        for key, path in metas.items()
        if isinstance(files.read_file(path, META_LIMIT), Seen)
        and (files.written_at(path) or inf) < times[key] + _APPLIED_WITHIN
    }


async def _settled(
    node: NodeFiles, files: FileSystem, read: Callable[[NodeFiles, FileSystem], Store], deadline: Deadline
) -> Store:
    store = node.store.get()
    try:
        return await files.settle(lambda: read(node, files), deadline)
    except UnreachedError as error:
        return replace(store, meta=error.missing)
    except TimeoutError:
        return replace(
            store, meta=Missing.of(Reason.TIMED_OUT, store.path, "while reading the state of the meta group")
        )


def _meta(node: NodeFiles) -> MetaStore | None:
    if isinstance(node.store, Missing) or isinstance(node.store.value.meta, Missing):
        return None
    return node.store.value.meta.value


def _newest(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Choose the node with the newest state for each system account, because each has a separate meta group."""
    best: dict[str, tuple[int, NodeFiles]] = {}
    for node in nodes:
        meta = _meta(node)
        if meta is not None and meta.index > best.get(meta.system_account, (-1, node))[0]:
            best[meta.system_account] = meta.index, node
    return [node for _, node in best.values()]


def _assigned(nodes: Iterable[NodeFiles]) -> frozenset[tuple[str, str]]:
    """Return the streams, as (account, name), that the states of the meta groups have."""
    return frozenset(
        (each.account, each.stream) for node in nodes if (meta := _meta(node)) for each in meta.assignments or ()
    )


def _holds_more(node: NodeFiles, known: Container[tuple[str, str]]) -> bool:
    return any((each.account, each.name) not in known for each in items_of(node.stream_directories))


def _with_more(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Choose further nodes that hold streams which the newest state does not know."""
    every = list(nodes)
    known = _assigned(every)
    return [
        node
        for node in every
        if (meta := _meta(node)) is not None and meta.assignments is None and _holds_more(node, known)
    ]


def _read_heads(shared: Iterable[StreamDirectory], node: NodeFiles, files: FileSystem) -> Store:
    store = node.store.get()
    system = node.system_account
    positions = tuple(filter(None, (_position(store, each.account, each.name, files) for each in shared)))
    meta = read_meta_head(store, system, files)
    if isinstance(meta, Missing) and meta.is_absence:
        store = replace(_with_consumers((), node, files), former_system_account=_former(store, system, files))
    return replace(store, meta=meta, positions=positions)


def _position(store: Store, account: str, stream: str, files: FileSystem) -> Position | None:
    last = _last_or_empty(f"{store.path}/{account}/streams/{stream}/msgs", files)
    return Position(account, stream, last.sequence, last.at) if last is not None else None


def _last_or_empty(folder: str, files: FileSystem) -> raft_state.Record | None:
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
    return raft_state.Record(0, 0.0, b"")


def _deciding(nodes: Iterable[NodeFiles]) -> list[NodeFiles]:
    """Choose the node with the newest state that a majority has, if a minority has a newer one."""
    ranked = sorted(((meta, node) for node in nodes if (meta := _meta(node))), key=lambda each: -each[0].index)
    if not ranked or len(ranked) <= ranked[0][0].size // 2:
        return []
    meta, node = ranked[ranked[0][0].size // 2]
    return [node] if meta.index < ranked[0][0].index and meta.assignments is None else []


def _with_newer_minority(nodes: Iterable[NodeFiles]) -> dict[tuple[str, str], str]:
    """Return the Raft group of each stream whose newest message is in a minority of its stores."""
    every = list(nodes)
    stores = (node.store.value for node in every if isinstance(node.store, Seen))
    last = by_key(((each.account, each.stream), each.last_sequence) for store in stores for each in store.positions)
    metas = sorted(filter(None, map(_meta, every)), key=lambda each: each.index)
    return {
        (each.account, each.stream): each.raft_group
        for meta in metas
        for each in meta.assignments or ()
        if (held := last.get((each.account, each.stream)))
        and 2 * held.count(max(held)) <= each.replicas
        and _GROUP.fullmatch(each.raft_group)
    }


def _with_logs(groups: Mapping[tuple[str, str], str], node: NodeFiles, files: FileSystem) -> Store:
    """Add how far the Raft logs of some streams go: a server that stops under load has messages only there."""
    store = node.store.get()
    positions = []
    for each in store.positions:
        group = groups.get((each.account, each.stream))
        log = _last_or_empty(f"{store.path}/{node.system_account}/_js_/{group}/msgs", files) if group else None
        # read the stream again after the log: an undetected running server may have applied entries meanwhile
        again = _position(store, each.account, each.stream, files) if log is not None else None
        positions.append(replace(again, logged_at=log.at) if log is not None and again is not None else each)
    return replace(store, positions=tuple(positions))


def _with_own_positions(known: Container[tuple[str, str]], node: NodeFiles, files: FileSystem) -> Store:
    """Add the last messages of some unassigned streams. They help the operator to choose between such nodes."""
    store = node.store.get()
    read = {(each.account, each.stream) for each in store.positions}
    keys = ((each.account, each.name) for each in node.stream_directories.get() if each.name)
    own = sorted(
        (key for key in keys if key not in known and key not in read), key=lambda key: key[1] in SYSTEM_BUCKETS
    )
    added = filter(None, (_position(store, *key, files) for key in own[:SAMPLE]))
    return replace(store, positions=(*store.positions, *added))


def _with_consumers(known: Container[tuple[str, str]], node: NodeFiles, files: FileSystem) -> Store:
    """Add the consumers of streams that no meta group knows: the server deletes them with these."""
    return replace(node.store.get(), consumers=tuple(_consumers(node, files, known)))


def _consumers(node: NodeFiles, files: FileSystem, known: Container[tuple[str, str]]) -> Iterator[StoredConsumer]:
    """Yield the consumers of the first streams on a node that are not ``known``."""
    path = node.store.get().path
    directories = items_of(node.stream_directories)
    streams = [each for each in directories if each.name and (each.account, each.name) not in known]
    for each in streams[:_MAX_STREAMS]:
        found = files.list_directory(f"{each.path(path)}/obs", MAX_ENTRIES)
        for name in items_of(found):
            yield StoredConsumer(each.account, each.name, name)


def _former(store: Store, system: str | None, files: FileSystem) -> str | None:
    """Find the meta group of another system account in a store."""
    others = [each for each in store.accounts if each != system and files.kind(f"{store.path}/{each}/_js_/_meta_")]
    return others[0] if others else None


def _only_system_account(store: Store, files: FileSystem) -> str | None:
    """Return the one account whose directory has a meta group, for a node whose nats.config does not name it."""
    found = [account for account in store.accounts if files.exists(f"{store.path}/{account}/_js_/_meta_/peers.idx")]
    return found[0] if len(found) == 1 else None


def read_meta_head(store: Store, system: str | None, files: FileSystem) -> Evidence[MetaStore]:
    """Read what the store has of the meta group in which ``system`` is the system account, without its streams.

    It is absent where a server would start a new meta group: with an empty store, or with another system account.
    """
    if system is None and not store.accounts:
        return Missing.of(Reason.NOT_FOUND, store.path)
    system = system or _only_system_account(store, files)
    if system is None:
        return Missing.of(Reason.UNREADABLE, store.path, "its system account is unknown")
    folder = f"{store.path}/{system}/_js_/_meta_"
    peers = files.read_file(f"{folder}/peers.idx", _SMALL)
    snapshots = files.list_directory(f"{folder}/snapshots", MAX_ENTRIES)
    blocks = files.list_directory(f"{folder}/msgs", MAX_ENTRIES)
    if isinstance(peers, Missing):
        return peers
    lost = next((each for each in (snapshots, blocks) if isinstance(each, Missing) and not each.is_absence), None)
    if lost is not None:
        return lost
    position, _ = raft_state.newest_snapshot(items_of(snapshots))
    last = 0
    is_encrypted = False
    for name in reversed(block_names(blocks.value) if isinstance(blocks, Seen) else ()):
        block = files.read_file(f"{folder}/msgs/{name}", LARGEST_BLOCK)
        if isinstance(block, Missing):
            # gone since it was listed: the server has made a new snapshot
            return Missing.of(Reason.CHANGING, folder) if block.is_absence else block
        found = raft_state.last_record(block.value)
        if found is not None:
            last = found.sequence
            break
        is_encrypted |= not raft_state.is_readable(block.value)
    try:
        size, ids = raft_state.parse_peers(peers.value)
    except RaftStateError as error:
        return Missing.of(Reason.UNREADABLE, folder, str(error))
    return Seen(MetaStore(system, size, ids, max(position, last), None, is_encrypted and not last), folder)


def _read_assignments(read_config: ReadConfig | None, node: NodeFiles, files: FileSystem) -> Store:
    """Add the streams that the meta group knows; without them where they cannot be read."""
    store = node.store.get()
    system = node.system_account
    if system is None or isinstance(store.meta, Missing):
        return store
    found = read_assignments(f"{store.path}/{system}/_js_/_meta_", files, read_config, store.meta.value.index)
    if isinstance(found, Missing):
        return store
    return replace(store, meta=Seen(replace(store.meta.value, assignments=found.value), store.meta.where))


def read_assignments(
    folder: str, files: FileSystem, read_config: ReadConfig | None = None, index: int = 0
) -> Evidence[tuple[Assignment, ...]]:
    """Read the streams that the meta group in a folder knows. Its log was seen to have the entry ``index``."""
    _, name = raft_state.newest_snapshot(items_of(files.list_directory(f"{folder}/snapshots", MAX_ENTRIES)))
    snapshot = files.read_file(f"{folder}/snapshots/{name}", _LARGEST_SNAPSHOT) if name else None
    if isinstance(snapshot, Missing):
        return snapshot
    blocks = tuple(_blocks(f"{folder}/msgs", files))
    lost = next((each for each in blocks if isinstance(each, Missing)), None)
    if lost is not None:
        return lost
    contents = [each.value for each in blocks if isinstance(each, Seen)]
    try:
        found = raft_state.assignments(snapshot.value if snapshot else None, contents, read_config, reaches=index)
    except RaftStateError as error:
        return Missing.of(Reason.UNREADABLE, folder, str(error))
    return Seen(found, folder)


def _blocks(folder: str, files: FileSystem) -> Iterator[Evidence[bytes]]:
    """Yield the message blocks of a store in their order."""
    names = files.list_directory(folder, MAX_ENTRIES)
    if isinstance(names, Missing):
        if not names.is_absence:
            yield names
        return
    yield from files.read_files(folder, block_names(names.value), LARGEST_BLOCK)


def _in_several(nodes: Iterable[NodeFiles], wanted: Container[tuple[str, str]]) -> list[StreamDirectory]:
    """Choose replicated streams that several stores hold: the same ones on every node."""
    stores = [node.stream_directories.value for node in nodes if isinstance(node.stream_directories, Seen)]
    counts: dict[tuple[str, str], tuple[int, StreamDirectory]] = {}
    for store in stores if len(stores) > 1 else ():
        for each in store:
            if each.config is not None and each.config.num_replicas > 1 and each.config.is_file:
                count, _ = counts.get((each.account, each.name), (0, each))
                counts[each.account, each.name] = count + 1, each
    every = [counts[key][1] for key in sorted(counts) if counts[key][0] > 1]
    step = max(1, len(every) // SAMPLE)
    return [
        stream for index, stream in enumerate(every) if index % step == 0 or (stream.account, stream.name) in wanted
    ]


async def with_unused(
    nodes: Sequence[NodeFiles], file_systems: Mapping[str, FileSystem], deadline: Deadline
) -> list[NodeFiles]:
    """Add the stores that logs name but nats.config does not, because the streams may be there."""

    async def with_logged_stores(node: NodeFiles) -> NodeFiles:
        if isinstance(node.store, Missing) or not (paths := _logged_stores(node)):
            return node
        files = file_systems[node.directory]
        try:
            found = await files.settle(
                lambda: tuple(filter(None, (unused_store(each, files) for each in paths))), deadline
            )
        except (UnreachedError, TimeoutError):
            return node
        store = node.store.value
        return replace(node, store=replace(node.store, value=replace(store, unused=(*store.unused, *found))))

    return list(await asyncio.gather(*map(with_logged_stores, nodes)))


def _logged_stores(node: NodeFiles) -> tuple[str, ...]:
    logs = items_of(node.log)
    store = node.store.get()
    known = {store.path, *(each.path for each in store.unused)}
    # the server logs a relative store_dir as it is written
    working = node.instance.value.working_directory if isinstance(node.instance, Seen) else ""
    logged = (posixpath.normpath(posixpath.join(working, path)) for log in logs for path in log.store_directories)
    return tuple(dict.fromkeys(path for path in logged if path.startswith("/") and path not in known))[:_MAX_STORES]
