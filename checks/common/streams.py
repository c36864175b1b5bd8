"""Functions that checks of streams share."""

from __future__ import annotations

from symphony_doctor.api import Cluster, JetStream, Seen, Stream, StreamKey, Subject, format_size
from symphony_doctor.internal_api import MetaStore, retention

from .wording import by_server_name, listing

PAIR = 2
TWO_REPLICAS = "With 2 replicas, a stream survives no failure: each write needs both."


def subject_of(stream: Stream) -> Subject:
    """Return what a finding on a stream is about."""
    return Subject("stream", stream.name, stream.account)


def largest_reservations(jetstream: JetStream, *, is_file: bool) -> str:
    """Name the three streams of one storage type with the largest max_bytes on a server; empty if none has one."""
    reservations = []
    for stream in jetstream.streams:
        if stream.config.is_file is is_file:
            size = retention.number(stream.config, "max_bytes")
            if size > 0:
                reservations.append((size, stream.config.name))
    reservations.sort(reverse=True)
    return listing(f"{name} reserves {format_size(size)}" for size, name in reservations[:3])


def members_of(cluster: Cluster, stream: Stream) -> tuple[str, ...]:
    """Return the nodes that a stream is assigned to, as its leader reports them; empty if no leader has reported."""
    if stream.state is None or not stream.by_leader:
        return ()
    nodes = by_server_name(cluster)
    names = (stream.state.leader, *(replica.name for replica in stream.state.replicas))
    return tuple(sorted(nodes[name].name for name in names if name in nodes))


def running_meta_stores(cluster: Cluster) -> list[tuple[str, Seen[MetaStore]]]:
    """Return the running nodes whose state of the meta group was read from their disk, each with that state."""
    metas = (
        (node.name, node.store.value.meta) for node in cluster.nodes if node.is_up and isinstance(node.store, Seen)
    )
    return [(name, meta) for name, meta in metas if isinstance(meta, Seen)]


def logged_stream(about: str) -> StreamKey:
    """Return the stream that a log calls ``ACCOUNT > NAME``."""
    account, _, name = about.partition(" > ")
    return StreamKey(account, name)
