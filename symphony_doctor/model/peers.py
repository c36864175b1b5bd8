"""The names of Raft peers.

A peer is identified by its id, which is a hash of its server name. The name of a node is only a label: an inventory,
a host or a directory keeps it when the server gets another name, and so becomes another peer.
"""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import items_of, meta_view
from symphony_doctor.model.raft import name_of_peer, peer_id


def peer_label(cluster: Cluster, peer: str) -> str:
    """Return what findings call a peer id: the name of its node, else its server name, else the id.

    A stale peer goes by its id if a node has its name as a label. A command with that name would act on the node.
    """
    for node in cluster.nodes:
        if peer_id(node.peer_name) == peer:
            return node.name
    name = server_name_of(cluster, peer)
    return name if name and cluster.node(name) is None else peer


def server_name_of(cluster: Cluster, peer: str) -> str:
    """Return the server name of a peer id; empty if no evidence has that name, or one that resembles it."""
    names = dict.fromkeys(_known_names(cluster))
    for name in names:
        if peer_id(name) == peer:
            return name
    return name_of_peer(peer, names) or ""


def _known_names(cluster: Cluster) -> Iterator[str]:
    for node in cluster.nodes:
        yield node.peer_name
        yield from possible_former_names(node)
        if isinstance(node.meta_group, Seen):
            yield from (peer.name for peer in node.meta_group.value.peers)
        if view := meta_view(node):
            yield view.leader
            yield from (replica.name for replica in view.replicas if replica.has_name)
    for stream in cluster.streams:
        if stream.state is not None:
            yield from (replica.name for replica in stream.state.replicas if replica.has_name)


def possible_former_names(node: Node) -> list[str]:
    """Return the other names that a node's server may have had: those in its log, its label and its directory."""
    names = {node.name, (node.directory or "").rpartition("/")[2]}
    for log in items_of(node.log):
        names.update(log.former_names)
    return sorted(names - {"", node.peer_name})
