"""The commands that start and stop the nodes of a cluster."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.units import found_unit, unit_of
from symphony_doctor.sources.remote.host import split_location
from symphony_doctor.sources.request import Request


def services_in(cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the command that controls each node, by its directory; empty where it is unknown.

    It is that of the inventory or of the container, else that of the unit which was found.
    """
    units = {node.directory: _systemctl(found_unit(node)) for node in cluster.nodes if found_unit(node)}
    return {node.place: node.service or units.get(node.place, "") for node in request.directories}


def likely_service(node: Node | None, nodes: Sequence[Node]) -> str:
    """Return the command that controls the unit of a node, or else the unit that nodes on other hosts have."""
    beside = [other for other in nodes if node is not None and _host_of(other) == _host_of(node)]
    return _systemctl(unit_of(node, nodes, beside))


def _host_of(node: Node) -> str | None:
    return split_location(node.directory)[0] if node.directory is not None else None


def _systemctl(unit: str) -> str:
    return f"systemctl {{action}} {shlex.quote(unit)}"
