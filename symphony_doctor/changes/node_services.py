"""The commands that start and stop the nodes of a cluster."""

from __future__ import annotations

import shlex

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.sources.host.environment import services_of
from symphony_doctor.sources.request import Request


def services_in(cluster: Cluster, request: Request) -> dict[str, str]:
    """Return the command that controls each node, by its directory; empty where it is unknown."""
    units = {
        node.directory: f"systemctl {{action}} {shlex.quote(node.instance.value.unit)}"
        for node in cluster.nodes
        if isinstance(node.instance, Seen) and node.instance.value.unit
    }
    return {place: service or units.get(place, "") for place, service in services_of(request.directories).items()}
