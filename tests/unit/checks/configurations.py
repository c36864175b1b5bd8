"""Clusters with changed configuration files."""

from __future__ import annotations

import json
from typing import Any

from msgspec.structs import replace

from symphony_doctor.api import Cluster, ConfigPitfall, NatsConfig, Seen
from symphony_doctor.model.identity import OperatorIdentity, Preloaded
from symphony_doctor.testing import changed, healthy, judge, token

from .trees import Tree


def config_of(cluster: Cluster, name: str) -> NatsConfig:
    node = cluster.node(name)
    assert node is not None
    return node.nats_config.get()


def with_config(cluster: Cluster, name: str, /, **fields: Any) -> Cluster:
    return changed(cluster, name, nats_config=Seen(replace(config_of(cluster, name), **fields), "nats.config"))


def with_limits(cluster: Cluster, name: str, **limits: int | None) -> Cluster:
    block = config_of(cluster, name).jetstream
    assert block is not None
    return with_config(cluster, name, jetstream=replace(block, **limits))


def found(code: str, cluster: Cluster) -> list[tuple[str, tuple[str, ...]]]:
    return [(each.subject.name, each.nodes) for each in judge(code, cluster).findings]


def digests(file: str, loaded: str, cluster: Cluster | None = None, *, written_after: float = -1000.0) -> Cluster:
    cluster = cluster or healthy(3)
    node = cluster.node("node2")
    assert node is not None
    config = node.nats_config
    server = node.server
    assert isinstance(config, Seen)
    assert isinstance(server, Seen)
    return changed(
        cluster,
        "node2",
        nats_config=replace(
            config, value=replace(config.value, digest=file, written_at=server.value.config_loaded_at + written_after)
        ),
        server=replace(server, value=replace(server.value, config_digest=loaded)),
    )


def edit_json(tree: Tree, node: str, **groups: object) -> None:
    """Set top-level groups of a symphony.config."""

    def change(text: str) -> str:
        return json.dumps({**json.loads(text), **groups}, indent=4)

    tree.edit(node, "symphony.config", change)


def with_pitfall(cluster: Cluster, *names: str) -> Cluster:
    pitfall = ConfigPitfall("write_deadline", "nats.config:4:14", "2m", "2,000,000 seconds", 'write "2m"')
    for name in names:
        node = cluster.node(name)
        assert node is not None
        config = replace(node.nats_config.get(), pitfalls=(pitfall,))
        cluster = changed(cluster, name, nats_config=Seen(config, "nats.config"))
    return cluster


def operator(letter: str) -> Seen[OperatorIdentity]:
    key = "O" + letter * 55
    return Seen(OperatorIdentity((key,), (token("operator", key, key, name=f"operator {letter}"),)), "VARZ")


def wizard(cluster: Cluster, node: str, letter: str, *, streams: int | None = None) -> Cluster:
    """Give a node identities of its own, and so many stream directories."""
    system = "A" + letter * 55
    symphony = "A" + letter * 54 + "Q"
    preload = tuple(
        Preloaded(key, token("account", key, "O" + letter * 55), "nats.config") for key in (system, symphony)
    )
    cluster = changed(
        cluster,
        node,
        operator=operator(letter),
        system_account=Seen(system, "VARZ"),
        preload=Seen(preload, "nats.config"),
    )
    if streams is not None:
        there = cluster.node(node)
        assert there is not None
        assert isinstance(there.stream_directories, Seen)
        cluster = changed(cluster, node, stream_directories=Seen(there.stream_directories.value[:streams], "storage"))
    return cluster
