"""The part of a rebuild that concerns the two configuration files of a node."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.rebuild import Part
from symphony_doctor.model.steps import DeriveConfiguration
from symphony_doctor.safety.file_damage import NATS, damage_of
from symphony_doctor.safety.node_identity import is_stranger, known_store, own_name, route_plan, unknown_streams


def file_repair(cluster: Cluster, node: Node) -> Part:
    """Return the step that derives the damaged files of a node from those of its peers."""
    damage = damage_of(cluster, node)
    if not damage:
        return Part()
    if is_stranger(cluster, node):
        return Part(obstacle=f"{node.name} has another identity")
    if unknown_streams(cluster, node):
        return Part(obstacle=f"{node.name} has streams that the cluster does not know, and would delete them")
    name, routes = own_name(cluster, node), route_plan(cluster, node)
    if name is None or routes is None:
        return Part(obstacle=f"the peers of {node.name} do not show its server name and its address")
    step = DeriveConfiguration(
        files=damage,
        server_name=name,
        address=routes.own,
        routes=routes.others,
        store=known_store(node) if any(damaged.file == NATS for damaged in damage) else "",
        node=node.name,
    )
    return Part(tuple(damaged.file for damaged in damage), (step,))
