"""Clusters whose nodes store given streams."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.api import Cluster, EvidenceState, Missing, Running, Seen
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import write_node
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.jetstream import Assignment, MetaStore, Store, StreamConfig, StreamDirectory
from symphony_doctor.model.raft import peer_id
from symphony_doctor.testing import SYSTEM, USER, changed

from .trees import Tree

NODES = ("node1", "node2", "node3")


def store(tree: Tree, name: str) -> Path:
    return tree.directory(name) / "storage" / "jetstream"


def node_of(cluster: Cluster, name: str) -> Node:
    return next(node for node in cluster.nodes if node.name == name)


def wizard_on_two(tree: Tree) -> None:
    for at, name in enumerate(NODES[1:], 1):
        write_node(tree.directory(name), tree.addresses[at], tree.addresses, create_identity())


def known_streams(cluster: Cluster, *streams: Assignment) -> Cluster:
    """Give every disk a state of the meta group with further streams."""
    state = MetaStore(SYSTEM, 3, tuple(map(peer_id, NODES)), 40, streams)
    for node in cluster.nodes:
        kept: Store = replace(node.store.get(), meta=Seen(state, "storage"))
        cluster = changed(cluster, node.name, store=Seen(kept, "storage"))
    return cluster


def single(node: str, *, storage: str = "file", is_mirror: bool = False) -> Assignment:
    return Assignment(USER, "ORDERS", 1, storage, (peer_id(node),), is_mirror=is_mirror)


def holding(cluster: Cluster, node: str, name: str) -> Cluster:
    """Add the directory of a stream to the store of a node."""
    directories = node_of(cluster, node).stream_directories.get()
    config = StreamConfig(name, "file", 1, None, (), ())
    added = StreamDirectory(USER, name, config, None)
    return changed(cluster, node, stream_directories=Seen((*directories, added), "storage"))


def down(cluster: Cluster, *names: str) -> Cluster:
    for name in names:
        gone = Missing(EvidenceState.UNREACHABLE, "its server is down")
        cluster = changed(
            cluster,
            name,
            running=Seen(Running(up=False, how="connection refused"), "INFO"),
            jetstream=gone,
            server=gone,
        )
    return cluster
