"""The part of a rebuild that concerns the configuration and TLS files of a node, and the streams it made alone."""

from __future__ import annotations

import re
from collections.abc import Mapping

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.container_files import describe_keys, origin_of
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import system_account
from symphony_doctor.model.rebuild import Part
from symphony_doctor.model.shared_host import are_units_of_one_host, last_ports
from symphony_doctor.model.steps import Aside, DeriveConfiguration, MoveTorn
from symphony_doctor.model.words import first_few, plural
from symphony_doctor.safety.file_damage import NATS, damage_of
from symphony_doctor.safety.next_start import cannot_start
from symphony_doctor.safety.node_identity import (
    has_identity_conflict,
    known_store,
    made_alone,
    own_name,
    route_plan,
    unknown_streams,
)
from symphony_doctor.safety.node_store import StreamKey, aside_base, held_streams
from symphony_doctor.safety.store_damage import GROUP_NAME
from symphony_doctor.safety.tls_nodes import tls_nodes, tls_repair_of


def file_repair(cluster: Cluster, node: Node) -> Part:
    """Return the step that derives the damaged files of a node from those of its peers."""
    damage = damage_of(cluster, node)
    files = tuple(damaged.file for damaged in damage)
    tls = tls_repair_of(cluster, node)
    # a derived nats.config may name other TLS files, which the plan then examines
    if tls.instruction and NATS not in files:
        return Part(obstacle=tls.instruction)
    if not damage and not tls.sources:
        return Part()
    tls_files = tls_nodes(cluster)[node.name].files.by_setting if tls.sources else {}
    changed = (*files, *(tls_files[setting].path for setting in tls.sources))
    if origins := list(filter(None, (origin_of(node, file) for file in changed))):
        return Part(obstacle=f"{node.name} gets its files from {describe_keys(origins)}")
    if has_identity_conflict(cluster, node):
        return Part(obstacle=f"{node.name} has another identity")
    if unknown_streams(cluster, node):
        return Part(obstacle=f"{node.name} has streams that the cluster does not know, and would delete them")
    name = own_name(cluster, node)
    routes = route_plan(cluster, node)
    if name is None or routes is None:
        return Part(obstacle=f"the peers of {node.name} do not show its server name and its address")
    if NATS not in files and cannot_start(node) and not tls.sources:
        return Part(obstacle=f"{node.name} cannot start with its {NATS}, and its peers do not show the right one")
    store = known_store(node) if NATS in files else ""
    tls_peers = tuple((peer.name, peer.host) for peer in tls_nodes(cluster).values() if peer.name != node.name)
    derive = DeriveConfiguration(
        damage,
        name,
        routes.own,
        routes.others,
        store,
        tls_peers,
        _user(node),
        has_neighbour=any(are_units_of_one_host(node, other) for other in cluster.nodes),
        last_ports=last_ports(node),
        node=node.name,
    )
    diverged = made_alone(cluster, node)
    if not diverged:
        return Part(derive.names, (derive,))
    if not _can_refill(cluster, node, diverged):
        return Part(obstacle=f"too few other nodes are up with the streams that {node.name} created again")
    # an instance that starts creates its own buckets, whether or not a user writes to them
    of_users = sorted({key.name for key in diverged if key.account != cluster.symphony_account})
    loss = f"What clients wrote to {first_few(of_users, 3)} on {node.name} while it ran alone is only kept aside"
    # the streams go first: with the new file, an interrupted rebuild would no longer see them as made alone
    steps = (_move_aside(cluster, node, diverged), derive)
    return Part((*derive.names, plural(len(diverged), "stream")), steps, loss=loss if of_users else "")


def _user(node: Node) -> int | None:
    if isinstance(node.nats_config, Seen) and node.nats_config.value.tls_files is not None:
        return node.nats_config.value.tls_files.user
    return node.instance.value.user if isinstance(node.instance, Seen) else None


def _can_refill(cluster: Cluster, node: Node, groups: Mapping[StreamKey, str]) -> bool:
    holders = [other for other in cluster.nodes if other is not node and other.is_up]
    holders = [other for other in holders if held_streams(other).issuperset(groups)]
    return len(holders) >= cluster.majority and all(re.fullmatch(GROUP_NAME, group) for group in groups.values())


def _move_aside(cluster: Cluster, node: Node, groups: Mapping[StreamKey, str]) -> MoveTorn:
    """Return the step that takes streams and their Raft logs out of a store."""
    store = node.store.get().path
    logs = (f"{system_account(cluster)}/_js_/{group}" for group in groups.values())
    streams = (f"{key.account}/streams/{key.name}" for key in groups)
    return MoveTorn(
        store,
        (*logs, *streams),
        Aside(aside_base(node, store)),
        node=node.name,
        heading=f"Move aside the streams that {node.name} created while it ran alone. Their messages stay there",
    )
