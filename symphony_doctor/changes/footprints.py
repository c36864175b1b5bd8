"""Finds the node of a shell in the evidence, with the store and the ports of its server."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import hangs
from symphony_doctor.model.units import found_unit, outside_process
from symphony_doctor.operations.processes import Footprint
from symphony_doctor.operations.shell import NodeShell
from symphony_doctor.sources.remote.host import split_location


def node_at(cluster: Cluster, shell: NodeShell) -> Node | None:
    """Return the node with the directory of a shell. Its name can change with its nats.config."""
    return next((node for node in cluster.nodes if node.directory == shell.place.place), None)


def config_of(node: Node) -> NatsConfig | None:
    """Return the nats.config of a node; ``None`` if it was not read."""
    return node.nats_config.value if isinstance(node.nats_config, Seen) else None


def store_of(shell: NodeShell, node: Node) -> str:
    """Return the path of the directory jetstream/ that a node's nats.config names; empty if it is unknown."""
    if isinstance(node.store, Seen):
        return shell.path(node.store.value.path)
    config = config_of(node)
    if config is None or config.jetstream is None or config.jetstream.store_dir is None:
        return ""
    return shell.data_path(f"{config.jetstream.store_dir.value}/jetstream")


def footprint_in(cluster: Cluster, shell: NodeShell) -> Footprint:
    """Return the store and the ports that only the server of this node can have."""
    node = node_at(cluster, shell)
    if node is None:
        return Footprint()
    neighbours = [other for other in cluster.nodes if other is not node and _share_host(node, other)]
    footprint = _configured(shell, node).without(_configured(shell, other) for other in neighbours)
    # any other service command is the operator's own way to stop this server
    if shell.service_command("stop").removeprefix("sudo ") == f"systemctl stop {found_unit(node)}":
        footprint = replace(footprint, outside_process=outside_process(node))
    has_own_network = isinstance(node.instance, Seen) and node.instance.value.has_own_network
    # a node can be down just because another program has its port
    if has_own_network or (node.is_down and not hangs(node)):
        return replace(footprint, ports=frozenset())
    return footprint


def _configured(shell: NodeShell, node: Node) -> Footprint:
    store = (node.store.value.real_path or node.store.value.path) if isinstance(node.store, Seen) else ""
    return Footprint.of(shell, config_of(node), store)


def _share_host(node: Node, other: Node) -> bool:
    if node.directory is None or other.directory is None:
        return False
    return split_location(node.directory)[0] == split_location(other.directory)[0]
