"""The commands that start and stop the nodes of a cluster."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.units import found_unit, unit_of
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.sources.request import Request


def services_in(cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the command that controls each node, by its directory; empty if it is unknown.

    A command from the inventory or for a container takes precedence over the systemd unit that the diagnosis found.
    """
    unit_commands = {}
    for node in cluster.nodes:
        if unit := found_unit(node):
            unit_commands[node.directory] = _systemctl(unit)
    commands = {}
    for directory in request.directories:
        commands[directory.place] = directory.service or unit_commands.get(directory.place, "")
    return commands


def likely_service(node: Node | None, nodes: Sequence[Node]) -> str:
    """Return the systemctl command for a node's unit. If that is unknown, guess it from the units of ``nodes``.

    The guess excludes the units on the node's own host, because they control other servers.
    """
    nodes_on_same_host = []
    if node is not None:
        nodes_on_same_host = [other for other in nodes if _host_of(other) == _host_of(node)]
    return _systemctl(unit_of(node, nodes, nodes_on_same_host))


def _host_of(node: Node) -> str | None:
    """Return the host part of a node's directory; ``None`` if the directory is unknown."""
    if node.directory is None:
        return None
    host, _ = split_location(node.directory)
    return host


def _systemctl(unit: str) -> str:
    """Return the command that controls a unit, with the placeholder ``{action}``."""
    return f"systemctl {{action}} {shlex.quote(unit)}"
