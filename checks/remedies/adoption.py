"""The procedure that keeps replicated streams which the meta group does not know, with their consumers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace
from symphony_doctor.api import (
    AnyStep,
    Aside,
    Cluster,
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
from .procedures import account_label, per_command, step, stored_replicas
from .scaling import config_of, scale_later

_ConsumerNames = Mapping[StreamKey, Sequence[str]]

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
    replicated_configs = stored_replicas(holders)
    sources = _stream_sources(holders, streams)
    consumers = {node.name: _stored_consumers(node) for node in holders}
    consumer_sources = {key: _consumer_sources((source, *holders), key, consumers) for key, source in sources.items()}

    stop_heading = "1. Stop all nodes, and copy each store"
    commands = [*step(stop_heading, *on_each(all_nodes, STOP))]
    for node in holders:
        copy = CopyFiles(storage_of(node), to=node.name, target=_saved_path(node))
        counts = [_require_consumers(node, keys, consumers[node.name]) for keys in per_command(streams)]
        commands += step(stop_heading, copy, *counts, node=node.name)
    commands += step("2. Start all nodes", *on_each(all_nodes, PREPARED_START))
    commands += step("3. Wait until the servers have deleted these streams", WAIT, Pause(40))
    for key, source in sources.items():
        commands += step(
            # Symphony creates its own buckets when it starts
            "4. Create them again, or scale them to 1 replica if they exist, before any client writes to them. "
            f"Use credentials of account {account_label(cluster, key.account)}",
            _create_stream(source, key, replicated_configs.get(key) or config_of(cluster, key)),
            *(_create_consumer(node, key, consumer) for consumer, node in consumer_sources[key].items()),
        )
    commands += step("5. Stop all nodes", *on_each(all_nodes, STOP))
    commands += step("6. Put the data back on all nodes", *_copy_back(cluster, sources, consumer_sources))
    commands += step("7. Start all nodes", *on_each(all_nodes, PREPARED_START))
    commands += step("8. Wait until the cluster is healthy", WAIT)
    replica_counts = [(key, 1) for key in streams if key in replicated_configs]
    commands += scale_later("9. Add the replicas", replica_counts, replicas_wanted(cluster.size))
    return Remedy(
        f"Save {plural(len(streams), 'stream')} of {listing(names)}, create {verb(len(streams), 'it', 'them')} again, "
        "and put the data back",
        tuple(commands),
        Risk.DISRUPTIVE,
    )


def _stream_sources(holders: Sequence[Node], streams: Sequence[StreamKey]) -> dict[StreamKey, Node]:
    """Return the first of the ``holders`` that has each stream on its disk. One of them must have it."""
    streams_by_node = {node.name: held_streams(node) for node in holders}
    sources = {}
    for key in streams:
        sources[key] = next(node for node in holders if key in streams_by_node[node.name])
    return sources


def _saved_path(node: Node, below: str = "") -> Aside:
    """Return a path in the copy of a node's store."""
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
    """Return a command that fails if a stopped node has more or fewer consumers than the report has seen."""
    count = sum(len(consumers.get(key, ())) for key in streams)
    directories = map(_consumers_directory, streams)
    return Run(("sh", "-c", _COUNT_CONSUMERS, "sh", _saved_path(node), str(count), *directories), as_root=True)


def _create_stream(source: Node, key: StreamKey, settings: StreamConfig | None) -> Nats:
    """Return the command that creates a stream with one replica: several would have to agree with their Raft logs."""
    config = _saved_path(source, f"{stream_directories(key)[0]}/meta.inf")
    command = nats("stream", "add", name=key.name, options=("--config", config, "--replicas", "1"))
    return replace(keeping_settings(command, settings), node=source.name)


def _create_consumer(source: Node, key: StreamKey, consumer: str) -> Nats:
    """Return the command that creates a consumer as it is in a saved store. The file contains its name."""
    return replace(
        nats("consumer", "add", name=key.name, options=("--config", "/dev/stdin")),
        feed=_WITH_REPLICAS_OF_STREAM,
        input=_saved_path(source, f"{_consumers_directory(key)}/{consumer}/meta.inf"),
        node=source.name,
    )


def _copy_back(
    cluster: Cluster, sources: Mapping[StreamKey, Node], consumer_sources: Mapping[StreamKey, Mapping[str, Node]]
) -> Iterator[AnyStep]:
    """Yield the steps that copy the saved streams and consumers to all nodes, since any node may have the replica."""
    directories_by_source: dict[str, list[str]] = {}
    for key, source in sources.items():
        directories_by_source.setdefault(source.name, []).append(stream_directories(key)[0])
        for consumer, node in consumer_sources[key].items():
            # the directory of the stream already contains the consumers that its source has
            if node is not source:
                directories_by_source.setdefault(node.name, []).append(f"{_consumers_directory(key)}/{consumer}")
    for name, directories in directories_by_source.items():
        saved_store = _saved_path(node_of(cluster, name))
        for target in cluster.nodes:
            for members in per_command(directories):
                yield CopyFiles(saved_store, to=target.name, target=storage_of(target), members=members, node=name)
