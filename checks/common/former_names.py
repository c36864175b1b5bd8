"""The names under which the meta group knows the servers."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.api import Cluster, Seen, held_streams, name_of_peer, peer_id
from symphony_doctor.internal_api import assignments_in, items_of, meta_logs, meta_peers, node_of, route_addresses

from .route_targets import host_of


def former_name(cluster: Cluster, name: str) -> str | None:
    """Return the server name that the node ``name`` had before, from a peer of the meta group that no server matches.

    Return ``None`` if no such peer exists, or if the peer could also be another node.
    """
    server_names = {node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen)}
    present_peers = set(map(peer_id, server_names))
    stale_peers = {peer: peer_name for peer, peer_name in meta_peers(cluster).items() if peer not in present_peers}
    # the meta group still has a peer with the node's own name
    if peer_id(name) in stale_peers:
        return name
    other_nodes = (node for node in cluster.nodes if node.name != name)
    could_be_other_node = any(not isinstance(node.server_name, Seen) for node in other_nodes)
    if len(stale_peers) != 1 or could_be_other_node:
        return None
    peer, peer_name = stale_peers.popitem()
    candidate_names = (*server_names, *(node.name for node in cluster.nodes))
    # a peer id is a hash of the server name, so without a recorded name, try the known names
    return peer_name or name_of_peer(peer, candidate_names)


def renamed_nodes(cluster: Cluster, shared_name: str, nodes: Sequence[str]) -> list[str]:
    """Return those of ``nodes``, which all use ``shared_name``, that had another server name before.

    The stores, the logs and the hosts in the routes are the evidence. It is conclusive only if the result contains all
    nodes but one: the rightful owner of the name.
    """
    former_names = {node: former_name(cluster, node) for node in nodes}
    candidates = {node: former for node, former in former_names.items() if former and former != shared_name}
    renamed: set[str] = set()
    # the node stores a stream of the former name alone, its log has that name, or its host is named so
    for shows_former_name in (_has_single_copy_of, _has_logged_name, _has_host_named):
        matching_nodes = {node for node, former in candidates.items() if shows_former_name(cluster, node, former)}
        # evidence that fits all nodes does not distinguish them
        if len(matching_nodes) < len(nodes):
            renamed |= matching_nodes
    owners = {node for node in nodes if _has_single_copy_of(cluster, node, shared_name)}
    if renamed and len(owners) == 1:
        # only one node stores the streams of the shared name, so all others took that name later
        renamed |= {*nodes} - owners
    return sorted(renamed)


def _has_single_copy_of(cluster: Cluster, node: str, server_name: str) -> bool:
    """Tell whether a node stores a stream that the meta group has assigned to this server name alone."""
    assignments = assignments_in(*(meta for _, meta in meta_logs(cluster)))
    stored = (assignments[stream] for stream in held_streams(node_of(cluster, node)) if stream in assignments)
    return any(assignment.peers == (peer_id(server_name),) for assignment in stored)


def _has_logged_name(cluster: Cluster, node: str, server_name: str) -> bool:
    return any(server_name in log.former_names for log in items_of(node_of(cluster, node).log))


def _has_host_named(cluster: Cluster, node: str, server_name: str) -> bool:
    """Tell whether a node's host, or its address in the routes, begins with a server name."""
    hosts = (node, *map(host_of, route_addresses(cluster, node)))
    return any(f"{host}.".startswith(f"{server_name}.") for host in hosts)
