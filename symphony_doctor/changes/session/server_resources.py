"""Finds the node of a shell in a snapshot, and the resources of its server: the store, the ports and the log file."""

from __future__ import annotations

from msgspec.structs import replace

from symphony_doctor.changes.nodes.processes import ServerResources
from symphony_doctor.changes.nodes.shell import NodeShell
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import hangs
from symphony_doctor.model.units import dependent_units, found_unit, outside_process
from symphony_doctor.sources.remote.host import split_location


def node_at(cluster: Cluster, shell: NodeShell) -> Node | None:
    """Return the node of a shell, or ``None``. It is found by its directory, because an edit can change its name."""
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


def server_resources_in(cluster: Cluster, shell: NodeShell) -> ServerResources:
    """Return the store, the ports and the log file by which the server process of a node can be recognised.

    A process that still uses this store or one of these ports shows that the server has not ended. So the result omits
    those that another process could use too. It is empty if the snapshot does not have the node.
    """
    node = node_at(cluster, shell)
    if node is None:
        return ServerResources()
    nodes_on_same_host = [other for other in cluster.nodes if other is not node and _share_host(node, other)]
    resources = _configured_resources(shell, node)
    resources = resources.without(_configured_resources(shell, other) for other in nodes_on_same_host)

    if _is_stopped_through_systemd(shell, node):
        # systemd cannot stop a server that somebody started by hand, so such a server is recognised by its PID
        resources = replace(resources, outside_process=outside_process(node))
    if shell.service_program == "systemctl":
        resources = replace(resources, dependent_units=dependent_units(node))
    if _may_others_use_ports(node):
        return replace(resources, ports=frozenset())
    return resources


def _is_stopped_through_systemd(shell: NodeShell, node: Node) -> bool:
    """Tell whether the doctor stops a node with ``systemctl stop``, and not with a command of the operator's own."""
    return shell.service_command("stop").removeprefix("sudo ") == f"systemctl stop {found_unit(node)}"


def _may_others_use_ports(node: Node) -> bool:
    """Tell whether another program may listen on a node's port numbers on the host.

    That is possible if the server has its own network namespace, whose ports are not those of the host. It is also
    possible if the node is down, because a port that is in use may be the very reason why it could not start.
    """
    has_own_network = isinstance(node.instance, Seen) and node.instance.value.has_own_network
    may_have_lost_port = node.is_down and not hangs(node)
    return has_own_network or may_have_lost_port


def _configured_resources(shell: NodeShell, node: Node) -> ServerResources:
    """Return the store of a node, with the ports and the log file that its nats.config names."""
    store = ""
    if isinstance(node.store, Seen):
        store = node.store.value.real_path or node.store.value.path
    return ServerResources.of(shell, config_of(node), store)


def _share_host(node: Node, other: Node) -> bool:
    """Tell whether the directories of two nodes are known to be on the same host."""
    if node.directory is None or other.directory is None:
        return False
    host, _ = split_location(node.directory)
    other_host, _ = split_location(other.directory)
    return host == other_host
