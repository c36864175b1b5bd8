"""The procedure that keeps replicated streams which the meta group does not know, with their consumers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace
from symphony_doctor.api import (
    Aside,
    Cluster,
    Copies,
    Copy,
    CopyFiles,
    Nats,
    Node,
    Pause,
    Remedy,
    Risk,
    Run,
    StreamConfig,
    StreamKey,
    held_streams,
    on_each,
    plural,
    replicas_wanted,
)
from symphony_doctor.internal_api import by_key, keeping_settings, node_of

from ..common.wording import listing, verb
from .commands import PREPARED_START, STOP, WAIT, nats
from .paths import storage_of, stream_directories
from .procedures import account_label, discard, per_command, step, stored_replicated_streams
from .scaling import config_of, scale_later

_ConsumerNames = Mapping[StreamKey, Sequence[str]]
"""The names of the consumers in one store, by stream."""

_COUNT_CONSUMERS = (
    'cd "$1" && count=$2 && shift 2 && [ "$(find "$@" -mindepth 1 -maxdepth 1 2>/dev/null | wc -l)" -eq "$count" ] || '
    '{ echo "The consumers have changed. Start no node, and run symphony-doctor again"; exit 1; }'
)
"""Fails unless some directories of a store have a number of entries. A consumer that no step creates is deleted."""

_WITH_REPLICAS_OF_STREAM = ("sed", 's/"num_replicas":[2-9]/"num_replicas":0/')
"""A server refuses a consumer with more replicas than its stream, and `consumer add --config` ignores --replicas."""


def adopt(cluster: Cluster, names: tuple[str, ...], streams: tuple[StreamKey, ...]) -> Remedy:
    """Return the remedy that saves streams unknown to the meta group, creates them again, and restores their files.

    ``names`` are the nodes that have the streams. Creating a stream over its existing files would be a race: a server
    deletes unknown streams 30 s after its start. From 2.15 on, it does so at once if it gets the state of the meta
    group from the leader.
    """
    all_nodes = tuple(node.name for node in cluster.nodes)
    holders = [node_of(cluster, name) for name in names]
    replicated_configs = stored_replicated_streams(holders)
    # the nodes whose saved files are restored: one for each stream, and one for each consumer
    source_by_stream = _stream_sources(cluster, holders, streams)
    consumers_by_node = {node.name: _stored_consumers(node) for node in holders}
    consumer_sources = {
        key: _consumer_sources((source, *holders), key, consumers_by_node) for key, source in source_by_stream.items()
    }

    stop_heading = "1. Stop all nodes, and copy each store"
    commands = [*step(stop_heading, *on_each(all_nodes, STOP))]
    for node in holders:
        copy = CopyFiles(storage_of(node), to=node.name, target=_saved_path(node))
        consumer_checks = [
            _require_consumers(node, keys, consumers_by_node[node.name]) for keys in per_command(streams)
        ]
        commands += step(stop_heading, copy, *consumer_checks, node=node.name)
    commands += step("2. Start all nodes", *on_each(all_nodes, PREPARED_START))
    commands += step("3. Wait until the servers have deleted these streams", WAIT, Pause(40))
    for key, source in source_by_stream.items():
        commands += step(
            # a stream may exist by then, because Symphony creates its buckets when it starts
            "4. Create them again, or scale them to 1 replica if they exist, before any client writes to them. "
            f"Use credentials of account {account_label(cluster, key.account)}",
            _create_stream(source, key, replicated_configs.get(key) or config_of(cluster, key)),
            *(_create_consumer(node, key, consumer) for consumer, node in consumer_sources[key].items()),
        )
    commands += step("5. Stop all nodes", *on_each(all_nodes, STOP))
    commands += step(
        "6. Put the data back on all nodes",
        *_copy_streams(cluster, source_by_stream),
        *_copy_consumers(cluster, source_by_stream, consumer_sources),
    )
    commands += step("7. Start all nodes", *on_each(all_nodes, PREPARED_START))
    commands += step("8. Wait until the cluster is healthy", WAIT)
    # step 4 has left each stream with 1 replica
    replica_counts = [(key, 1) for key in streams if key in replicated_configs]
    commands += scale_later("9. Add the replicas", replica_counts, replicas_wanted(cluster.size))
    return Remedy(
        f"Save {plural(len(streams), 'stream')} of {listing(names)}, create {verb(len(streams), 'it', 'them')} again, "
        "and put the data back",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _stream_sources(cluster: Cluster, holders: Sequence[Node], streams: Sequence[StreamKey]) -> dict[StreamKey, Node]:
    """Return the node with the most complete copy of each stream. One of the ``holders`` must have it on its disk.

    The doctor reads only a sample of the streams from the disks. Among equal or unread copies, the node that is behind
    in the fewest streams wins.
    """
    copies = Copies(cluster)
    copies_by_stream = {StreamKey(stream.account, stream.name): copies.of(stream) for stream in cluster.streams}
    times_behind: Counter[str] = Counter()
    for copies_by_node in copies_by_stream.values():
        last_sequence = max((copy.last for copy in copies_by_node.values()), default=0)
        times_behind.update(name for name, copy in copies_by_node.items() if copy.last < last_sequence)
    least_behind_first = sorted(holders, key=lambda node: times_behind[node.name])

    streams_by_node = {node.name: held_streams(node) for node in holders}
    sources = {}
    for key in streams:
        candidates = [node for node in least_behind_first if key in streams_by_node[node.name]]
        sources[key] = _most_complete(candidates, copies_by_stream.get(key, {}))
    return sources


def _most_complete(nodes: Sequence[Node], copies_by_node: Mapping[str, Copy]) -> Node:
    """Return the first node whose copy of a stream has the highest last sequence, and then the most messages."""

    def extent(node: Node) -> tuple[int, int]:
        copy = copies_by_node.get(node.name)
        if copy is None:
            return 0, 1  # an unread copy ranks just above one that never had a message
        return copy.last, copy.messages or 0

    return max(nodes, key=extent)


def _saved_path(node: Node, below: str = "") -> Aside:
    """Return the path of the copy that ``adopt`` makes of a node's store_dir, or of the path ``below`` in that copy."""
    return Aside(storage_of(node), f"/{below}" if below else "")


def _consumers_directory(key: StreamKey) -> str:
    """Return the directory with the consumers of a stream, relative to store_dir."""
    return f"{stream_directories(key)[0]}/obs"


def _stored_consumers(node: Node) -> _ConsumerNames:
    """Return the names of the consumers in the store of a node, by stream."""
    stored = node.store.get().consumers
    return by_key((StreamKey(consumer.account, consumer.stream), consumer.name) for consumer in stored)


def _consumer_sources(
    nodes: Sequence[Node], key: StreamKey, consumers_by_node: Mapping[str, _ConsumerNames]
) -> dict[str, Node]:
    """Return the first node that has each consumer of a stream. A consumer can have fewer replicas than its stream."""
    sources: dict[str, Node] = {}
    for node in nodes:
        for consumer in consumers_by_node[node.name].get(key, ()):
            sources.setdefault(consumer, node)
    return sources


def _require_consumers(node: Node, streams: Sequence[StreamKey], consumers: _ConsumerNames) -> Run:
    """Return a command that fails if the saved store of a node has an unexpected number of consumers of ``streams``.

    ``consumers`` are those that the doctor has read on this node. The procedure would lose one that was added since.
    """
    count = sum(len(consumers.get(key, ())) for key in streams)
    directories = map(_consumers_directory, streams)
    return Run(("sh", "-c", _COUNT_CONSUMERS, "sh", _saved_path(node), str(count), *directories), as_root=True)


def _create_stream(source: Node, key: StreamKey, settings: StreamConfig | None) -> Nats:
    """Return the command that creates a stream from its configuration file in the saved store of ``source``.

    The stream gets one replica, because several would have to agree with their Raft logs once the saved files are
    copied in. ``settings`` only serve to make the command fail in a nats CLI that would drop one of them.
    """
    config_file = _saved_path(source, f"{stream_directories(key)[0]}/meta.inf")
    command = nats("stream", "add", name=key.name, options=("--config", config_file, "--replicas", "1"))
    return replace(keeping_settings(command, settings), node=source.name)


def _create_consumer(source: Node, key: StreamKey, consumer: str) -> Nats:
    """Return the command that creates a consumer from its meta.inf in the saved store of ``source``.

    That file contains the consumer's name. It is piped through a filter that makes a replicated consumer inherit the
    stream's number of replicas.
    """
    return replace(
        nats("consumer", "add", name=key.name, options=("--config", "/dev/stdin")),
        feed=_WITH_REPLICAS_OF_STREAM,
        input=_saved_path(source, f"{_consumers_directory(key)}/{consumer}/meta.inf"),
        node=source.name,
    )


def _copy_streams(cluster: Cluster, sources: Mapping[StreamKey, Node]) -> Iterator[CopyFiles]:
    """Yield the steps that copy each saved stream from its node in ``sources`` to all nodes.

    The streams were created again with one replica, which may be on any node. A step declares the copies that it
    replaces as ``discards``, so that the remedy gets a warning if one has other messages, or cannot be compared.
    """
    for source_name, streams in by_key((source.name, key) for key, source in sources.items()).items():
        source = node_of(cluster, source_name)
        for target in cluster.nodes:
            on_target = held_streams(target)
            for keys in per_command(streams):
                copy = _copy_saved(source, target, stream_directories(*keys))
                if target is not source:
                    copy = replace(copy, discards=discard(target, on_target.intersection(keys), source))
                yield copy


def _copy_consumers(
    cluster: Cluster, sources: Mapping[StreamKey, Node], consumer_sources: Mapping[StreamKey, Mapping[str, Node]]
) -> Iterator[CopyFiles]:
    """Yield the steps that give all nodes the saved consumers that were not copied together with their stream.

    ``sources`` has the node from which each stream is copied. ``consumer_sources`` has the node that has each consumer,
    by stream and then by consumer name.
    """
    directories_by_node: dict[str, list[str]] = {}
    for key, source in sources.items():
        for consumer, node in consumer_sources[key].items():
            if node is not source:
                directories_by_node.setdefault(node.name, []).append(f"{_consumers_directory(key)}/{consumer}")
    for name, directories in directories_by_node.items():
        for target in cluster.nodes:
            for batch in per_command(directories):
                yield _copy_saved(node_of(cluster, name), target, batch)


def _copy_saved(source: Node, target: Node, directories: tuple[str, ...]) -> CopyFiles:
    """Return the step that copies some directories of the saved store of ``source`` into the store of ``target``."""
    return CopyFiles(
        _saved_path(source), to=target.name, target=storage_of(target), members=directories, node=source.name
    )
