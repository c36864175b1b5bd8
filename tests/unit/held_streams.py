"""Clusters with streams on given nodes, and the forecast for a stop."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from symphony_doctor.model.cluster import ONE_SAMPLE, Cluster, HeldStream
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.jetstream import MetaStore, StreamState
from symphony_doctor.testing import changed, healthy
from symphony_doctor.testing.parts import NOW, USER, stream_state

NODES = ("node1", "node2", "node3")


def stream(name: str, nodes: tuple[str, ...], first: int, last: int, **config: object) -> StreamState:
    """Return a stream with the messages from ``first`` to ``last``, of which the oldest is ten minutes old."""
    mirror = str(config.pop("mirror", "")) or None
    state = stream_state(name, USER, nodes, storage=str(config.pop("storage", "file")), mirror=mirror)
    settings = tuple((key.replace("__", "."), str(value)) for key, value in sorted(config.items()))
    return replace(
        state,
        config=replace(state.config, settings=settings),
        messages=last - first + 1,
        first_sequence=first,
        last_sequence=last,
        first_at=NOW - 600,
    )


def holding(cluster: Cluster, state: StreamState, own: Mapping[str, int] | None = None) -> Cluster:
    """Return the cluster with a stream on its nodes, in one sample. ``own`` are last sequences that differ."""
    for name in (state.leader, *(each.name for each in state.replicas)):
        node = cluster.node(name)
        assert node is not None
        last = (own or {}).get(name, state.last_sequence)
        copy = replace(state, last_sequence=last, messages=state.messages - state.last_sequence + last)
        jetstream = replace(node.jetstream.get(), streams=(*node.jetstream.get().streams, copy))
        streams = (*node.streams.get(), HeldStream(USER, copy.config, copy))
        cluster = changed(
            cluster,
            name,
            jetstream=Seen(jetstream, "JSZ"),
            streams=Seen(streams, "JSZ"),
            stream_directories=Missing.of(Reason.NO_DIRECTORY),
        )
    return replace(cluster, earlier=ONE_SAMPLE)


def after(first: Cluster, second: Cluster) -> Cluster:
    return replace(second, earlier=Seen(first, "before"))


def cache(last: int, **own: int) -> Cluster:
    return holding(healthy(), stream("CACHE", NODES, 1, last, storage="memory"), own)


def with_meta_log(cluster: Cluster, name: str) -> Cluster:
    """Return a cluster in which the meta log of a node was read, and has no stream that the servers do not report."""
    meta = MetaStore(cluster.nodes[0].system_account.get(), cluster.size, (), 1, ())
    store = replace(healthy().node(name).store.get(), meta=Seen(meta, "meta log"))
    return changed(cluster, name, store=Seen(store, "store"))
