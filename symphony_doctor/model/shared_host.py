"""Nodes that run on one host, and so need different ports and stores."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import items_of

_DOCUMENTED_PORTS: Final = ({4222, 4333, 4444}, {9222, 9333, 9444}, {8080, 8282, 8383})
"""The client, WebSocket and UI ports of three nodes in the specification, and in its load balancer."""


def documented_port(usual: int, taken: Iterable[int]) -> int | None:
    """Return the one port of the specification, of the same kind as ``usual``, that the peers have left free."""
    for ports in _DOCUMENTED_PORTS:
        if usual in ports:
            free_ports = ports.difference(taken)
            if len(free_ports) == 1:
                return free_ports.pop()
    return None


def machine_of(node: Node) -> str:
    """Return the URL of the host on which the files of a node were read; empty for this machine."""
    return (node.directory or "").removesuffix(node.host_directory or "")


def are_units_of_one_host(first: Node, second: Node) -> bool:
    """Tell whether two systemd units of one host start these nodes, whatever names the routes give to that host."""
    units = set()
    for node in (first, second):
        instance = node.instance
        if not isinstance(instance, Seen) or instance.value.start is None or instance.value.has_own_network:
            return False
        units.add(instance.value.unit)
    return len(units) > 1 and machine_of(first) == machine_of(second)


def store_sharers(node: Node, nodes: Iterable[Node]) -> list[Node]:
    """Return the other nodes that are known to use the same directory as their store. NATS does not lock a store."""
    sharers = []
    for other in nodes:
        if other.name == node.name:
            continue
        if _share_network_store(node, other) or (have_same_store_path(node, other) and _are_on_one_host(node, other)):
            sharers.append(other)
    return sharers


def have_same_store_path(node: Node, other: Node) -> bool:
    """Tell whether the files of two nodes lead to one store where they were read. They can be copies from two hosts."""
    if not isinstance(node.store, Seen) or not isinstance(other.store, Seen) or machine_of(node) != machine_of(other):
        return False
    return len({store.real_path or store.path for store in (node.store.value, other.store.value)}) == 1


def _are_on_one_host(node: Node, other: Node) -> bool:
    return node.shares_machine_with(other) or are_units_of_one_host(node, other)


def _share_network_store(node: Node, other: Node) -> bool:
    """Tell whether two stores are one directory of a file server. It has one inode, but can have several names."""
    disk = node.store.value.disk if isinstance(node.store, Seen) else None
    other_disk = other.store.value.disk if isinstance(other.store, Seen) else None
    if disk is None or other_disk is None:
        return False
    has_same_inode = bool(disk.inode) and disk.inode == other_disk.inode
    has_same_share = bool(disk.share) and disk.share == other_disk.share
    return has_same_inode or has_same_share


def taken_ports(node: Node, nodes: Iterable[Node]) -> set[int]:
    """Return the ports in a node's nats.config that the older file of another node on its host has too."""
    ports: set[int] = set()
    config = node.nats_config
    for other in nodes:
        other_config = other.nats_config
        if not isinstance(config, Seen) or not isinstance(other_config, Seen):
            continue
        other_is_older = (other_config.value.written_at or 0.0) < (config.value.written_at or 0.0)
        if other_is_older and are_units_of_one_host(node, other):
            shared_sockets = _sockets(config.value) & _sockets(other_config.value)
            ports.update(port for _host, port in shared_sockets)
    return ports


def _sockets(config: NatsConfig) -> set[tuple[str | None, int]]:
    listeners = (config.client, config.websocket, config.cluster.listen if config.cluster else None)
    return {(listen.host, listen.port) for listen in listeners if listen is not None and listen.port > 0}


def last_ports(node: Node) -> tuple[int | None, int | None]:
    """Return the client port and the WebSocket port that a node's log shows. Clients and proxies expect these."""
    for log in items_of(node.log):
        if log.client_port is not None:
            return log.client_port, log.websocket_port
    return None, None
