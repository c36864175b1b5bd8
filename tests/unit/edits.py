"""Clusters in which somebody changed nats.config after the servers had loaded it."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Located
from symphony_doctor.testing import changed, healthy

Edit = Callable[[NatsConfig], NatsConfig]


def edited(edit: Edit, *nodes: str, seconds: float = 60, cluster: Cluster | None = None) -> Cluster:
    """Return a cluster where the files of nodes were written so long after their servers had loaded them."""
    result = cluster or healthy(3)
    for name in nodes:
        node = result.node(name)
        assert node is not None
        config = node.nats_config.get()
        server = node.server.get()
        written = replace(edit(config), digest="sha256:new", written_at=server.config_loaded_at + seconds)
        result = changed(result, name, nats_config=Seen(written, node.nats_config.where))
    return result


def other_cluster_name(config: NatsConfig) -> NatsConfig:
    """Change cluster.name."""
    assert config.cluster is not None
    return replace(config, cluster=replace(config.cluster, name=Located("other", "nats.config:20:9")))
