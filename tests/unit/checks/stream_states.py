"""Clusters with changed streams and stores."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from symphony_doctor.api import Cluster, Disk, HeldStream, Node, Seen, Store, StreamDirectory, StreamState
from symphony_doctor.testing import SYMPHONY, changed, rebuilt

from .judging import jetstream_of, with_streams

BUCKET = "KV_jobs"

GB = 2**30


def with_state(cluster: Cluster, name: str, change: Callable[[StreamState], StreamState]) -> Cluster:
    """Change one stream in what every server says of it."""

    def of(state: StreamState) -> StreamState:
        return change(state) if state.config.name == name else state

    nodes = []
    for node in cluster.nodes:
        jetstream = node.jetstream.get()
        states = tuple(of(state) for state in jetstream.streams)
        held = tuple(HeldStream(state.account, state.config, state) for state in states)
        nodes.append(
            replace(node, jetstream=Seen(replace(jetstream, streams=states), "JSZ"), streams=Seen(held, "JSZ"))
        )
    return rebuilt(cluster, nodes)


def leader(cluster: Cluster) -> str:
    (stream,) = (each for each in cluster.streams if each.name == BUCKET)
    assert stream.state is not None
    return stream.state.leader


def with_disk(cluster: Cluster, size: int, free: int, *, files: int = 0, free_files: int = 0) -> Cluster:
    disk = Disk(size, free, files=files, free_files=free_files)
    return changed(cluster, "node2", store=Seen(Store("/node2/storage/jetstream", (), disk), "/node2"))


def with_numbers(cluster: Cluster, **numbers: int) -> Cluster:
    node = cluster.node("node2")
    assert node is not None
    return changed(cluster, "node2", jetstream=Seen(replace(node.jetstream.get(), **numbers), "JSZ"))


def plus(cluster: Cluster, state: StreamState, *, directories: tuple[str, ...] | None = None) -> Cluster:
    """Add a stream to the servers of its members, and its directory to them or to the nodes named."""
    members = {state.leader, *(replica.name for replica in state.replicas)}
    for node in cluster.nodes:
        reported = jetstream_of(cluster, node.name)
        if node.name in members:
            streams = (*reported.streams, state)
            held = tuple(HeldStream(each.account, each.config, each) for each in streams)
            cluster = changed(
                cluster, node.name, jetstream=Seen(replace(reported, streams=streams), "JSZ"), streams=Seen(held, "JSZ")
            )
        if state.config.is_file and node.name in (members if directories is None else directories):
            cluster = with_directory(
                cluster, node, StreamDirectory(state.account, state.config.name, state.config, None)
            )
    return cluster


def with_directory(cluster: Cluster, node: Node, directory: StreamDirectory) -> Cluster:
    evidence = node.stream_directories
    assert isinstance(evidence, Seen)
    return changed(cluster, node.name, stream_directories=Seen((*evidence.value, directory), evidence.where))


def without_directory(cluster: Cluster, node: str, stream: str, account: str = SYMPHONY) -> Cluster:
    there = cluster.node(node)
    assert there is not None
    evidence = there.stream_directories
    assert isinstance(evidence, Seen)
    left = tuple(each for each in evidence.value if (each.account, each.name) != (account, stream))
    assert left != evidence.value
    return changed(cluster, node, stream_directories=Seen(left, evidence.where))


def seen_by_leader(cluster: Cluster, stream: str, name: str, **replica: object) -> Cluster:
    """Change what a stream's leader says of one replica."""

    def change(node: str, state: StreamState) -> StreamState:
        if state.config.name != stream or state.leader != node:
            return state
        replicas = tuple(replace(each, **replica) if each.name == name else each for each in state.replicas)
        return replace(state, replicas=replicas)

    return with_streams(cluster, change)


def jobs(cluster: Cluster) -> tuple[str, str]:
    """Return the leader of KV_jobs and another member."""
    stream = next(each for each in cluster.streams if each.name == "KV_jobs")
    assert stream.state is not None
    return stream.state.leader, stream.state.replicas[0].name
