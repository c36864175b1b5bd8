"""The nodes and peers whose pods a StatefulSet no longer asks for, and the commands that scale it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.command import shell_line
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.kubernetes import StatefulSet
from symphony_doctor.model.lookup import leader_views
from symphony_doctor.model.quorum import has_gateways, quorum_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.stateful_sets import pod_name_of, stateful_set_of
from symphony_doctor.safety.lost_machines import stored_peers

_MAX_SEARCHED_ORDINALS: Final = 16
"""Ordinals beyond ``spec.replicas`` whose pod names are compared with the ids of the peers."""


class DroppedPod(Struct, frozen=True):
    """A pod beyond ``spec.replicas`` that does not run, and that the routes or the meta group still name."""

    name: str
    ordinal: int
    server: str
    """the name of its server; that of the pod if it is unknown"""
    node: str
    """the name of its node; empty if no route leads to it"""
    is_peer: bool
    """it is, or may be, a peer of the meta group"""

    @property
    def label(self) -> str:
        """Return the name by which the doctor's commands find it."""
        return self.node or self.server


def meta_peers(cluster: Cluster) -> frozenset[str]:
    """Return the ids of the meta group's peers as its leader reports them; none without a leader."""
    views = leader_views(cluster)
    if not views:
        return frozenset()
    view = views[0]
    followers = [replica.peer or peer_id(replica.name) for replica in view.replicas]
    return frozenset((peer_id(view.leader), *followers))


def dropped_pods(cluster: Cluster) -> tuple[DroppedPod, ...]:
    """Return the pods that a scaling down has taken from the cluster, with the lowest ordinal first.

    Such a pod has an ordinal beyond ``spec.replicas``. It is either a node that is down, or a peer of the meta group
    that no route names any more. Without a StatefulSet, there are none.
    """
    stateful_set = stateful_set_of(cluster)
    if stateful_set is None:
        return ()
    nodes_by_pod = {pod_name_of(cluster, node): node for node in cluster.nodes}
    peers = meta_peers(cluster) or stored_peers(cluster)
    peers_with_node = peers.intersection(map(peer_id, _possible_server_names(cluster)))
    peers_without_node = peers - peers_with_node
    has_unknown_peer = quorum_of(cluster).size > len(peers_with_node)

    dropped = []
    first_dropped = stateful_set.first_ordinal + stateful_set.replicas
    for ordinal in range(first_dropped, first_dropped + _MAX_SEARCHED_ORDINALS):
        pod_name = f"{stateful_set.name}-{ordinal}"
        node = nodes_by_pod.get(pod_name)
        if node is None:
            if _remains_only_as_peer(cluster, pod_name, peers_without_node):
                dropped.append(DroppedPod(pod_name, ordinal, server=pod_name, node="", is_peer=True))
        elif node.is_down:
            dropped.append(_dropped_pod_of(node, pod_name, ordinal, peers, has_unknown_peer=has_unknown_peer))
    return tuple(dropped)


def _remains_only_as_peer(cluster: Cluster, pod_name: str, peers_without_node: frozenset[str]) -> bool:
    """Tell whether a pod that no route names is still a peer of the meta group.

    That happens if a Helm chart derives the routes from spec.replicas. With gateways, the answer is no, because a peer
    of that name may belong to another cluster.
    """
    return peer_id(pod_name) in peers_without_node and not has_gateways(cluster)


def _dropped_pod_of(
    node: Node, pod_name: str, ordinal: int, peers: frozenset[str], *, has_unknown_peer: bool
) -> DroppedPod:
    """Describe a node that is down because its pod was scaled away, and whether it may be among the meta ``peers``.

    If its server name is unknown, the name of the pod stands in. ``has_unknown_peer`` means that the meta group has a
    peer that matches no node, and so could be this one.
    """
    server = node.peer_name if isinstance(node.server_name, Seen) else pod_name
    is_peer = peer_id(server) in peers or _may_be_peer(node, peers, has_unknown_peer=has_unknown_peer)
    return DroppedPod(pod_name, ordinal, server, node.name, is_peer)


def _may_be_peer(node: Node, known_peers: frozenset[str], *, has_unknown_peer: bool) -> bool:
    """Tell whether a node may be in the meta group, although none of the ``known_peers`` matches it.

    That is possible if no peers are known at all. It is also possible if the node's server name is unknown, and the
    meta group has a peer that matches no node (``has_unknown_peer``).
    """
    if not known_peers:
        return True
    return has_unknown_peer and not isinstance(node.server_name, Seen)


def _possible_server_names(cluster: Cluster) -> Iterator[str]:
    """Yield the server name of each node. If that is unknown, also yield the name of its pod."""
    for node in cluster.nodes:
        yield node.peer_name
        if not isinstance(node.server_name, Seen):
            yield pod_name_of(cluster, node)


def replicas_with(stateful_set: StatefulSet, pod: DroppedPod) -> int:
    """Return the smallest value of ``spec.replicas`` with which a pod exists."""
    return pod.ordinal - stateful_set.first_ordinal + 1


def kubectl_scale_arguments(name: str, replicas: int) -> tuple[str, ...]:
    """Return the arguments of kubectl that set ``spec.replicas`` of a StatefulSet."""
    return "scale", "statefulset", name, f"--replicas={replicas}"


def scale_line(stateful_set: StatefulSet, replicas: int) -> str:
    """Return the command that sets ``spec.replicas``, as a line to paste."""
    return shell_line("kubectl", "-n", stateful_set.namespace, *kubectl_scale_arguments(stateful_set.name, replicas))


def way_back_line(cluster: Cluster) -> str:
    """Return the command that brings back all dropped pods that are still peers; empty if there are none."""
    stateful_set = stateful_set_of(cluster)
    peers = [pod for pod in dropped_pods(cluster) if pod.is_peer]
    if stateful_set is None or not peers:
        return ""
    return scale_line(stateful_set, replicas_with(stateful_set, peers[-1]))
