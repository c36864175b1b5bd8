"""Clusters with changed routes and peers."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from symphony_doctor.api import Cluster, ConfiguredRoute, MetaView, Missing, Node, Reason, Replica, Seen, peer_id
from symphony_doctor.diagnosis.assemble import RunScope, assemble
from symphony_doctor.model.server import RouteGreeting
from symphony_doctor.sources.observation import NodeFiles, RouteProbe
from symphony_doctor.testing import changed

from .trees import Tree, observed


def with_peers(cluster: Cluster, *more: Replica, leader: str = "node1") -> Cluster:
    node = cluster.node(leader)
    assert node is not None
    jetstream = node.jetstream.get()
    assert jetstream.meta is not None
    replicas = (*jetstream.meta.replicas, *more)
    view = MetaView(leader, 1 + len(replicas), replicas)
    return changed(cluster, leader, jetstream=Seen(replace(jetstream, meta=view), "JSZ"))


GHOST = Replica("node4", current=False, offline=True, active=900.0, lag=7, peer=peer_id("node4"))


def node_of(cluster: Cluster, name: str) -> Node:
    node = cluster.node(name)
    assert node is not None
    return node


def routes_of(cluster: Cluster, name: str) -> tuple[ConfiguredRoute, ...]:
    evidence = node_of(cluster, name).configured_routes
    assert isinstance(evidence, Seen)
    return evidence.value


def with_routes(cluster: Cluster, name: str, *routes: ConfiguredRoute) -> Cluster:
    return changed(cluster, name, configured_routes=Seen(routes, "nats.config"))


def unlinked(cluster: Cluster, one: str, two: str) -> Cluster:
    """Take the connections between two servers away."""
    for name, far in ((one, two), (two, one)):
        evidence = node_of(cluster, name).routes
        assert isinstance(evidence, Seen)
        left = tuple(route for route in evidence.value if route.remote_name != far)
        cluster = changed(cluster, name, routes=Seen(left, "ROUTEZ"))
    return cluster


def probed(tree: Tree, answering: dict[str, str], refused: tuple[str, ...] = ()) -> Cluster:
    """Return the snapshot of a tree's files with what answers at some of the route addresses."""
    probes: list[NodeFiles | RouteProbe] = [
        RouteProbe(address, Seen(RouteGreeting(name, f"N{name}", "symphony-cluster"), address))
        for address, name in answering.items()
    ]
    probes += [RouteProbe(address, Missing.of(Reason.REFUSED, address)) for address in refused]
    return assemble([*observed(*map(tree.directory, tree.names)), *probes], 0.0, RunScope(credentials=False))


def serving(cluster: Cluster, *names: str, **fields: Any) -> Cluster:
    """Change VARZ of some nodes, or of all."""
    for node in cluster.nodes:
        if node.name in names or not names:
            cluster = changed(cluster, node.name, server=Seen(replace(node.server.get(), **fields), "VARZ"))
    return cluster
