"""The names under which the meta group knows the servers."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.api import Cluster, Seen, held_streams, name_of_peer, peer_id
from symphony_doctor.internal_api import assignments_in, items_of, meta_logs, meta_peers, node_of, route_addresses

from .route_targets import host_of


def former_name(cluster: Cluster, name: str) -> str | None:
    """Return the server name that a node had: the meta group still counts a peer that no server is.

    ``None`` if no such peer exists, or if it could be another node.
    """
    borne = {node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen)}
    left = {peer: known for peer, known in meta_peers(cluster).items() if peer not in set(map(peer_id, borne))}
    if peer_id(name) in left:
        return name
    # a node of which no name is known may be that peer
    nameless = [node.name for node in cluster.nodes if not isinstance(node.server_name, Seen) and node.name != name]
    if len(left) != 1 or nameless:
        return None
    peer, known = left.popitem()
    return known or name_of_peer(peer, (*borne, *(node.name for node in cluster.nodes)))


def renamed_nodes(cluster: Cluster, shared_name: str, nodes: Sequence[str]) -> list[str]:
    """Return those ``nodes`` with one name that the stores, the logs or the routes show to have had another.

    The evidence decides only if the result has all nodes but one.
    """
    former_names = {node: former_name(cluster, node) for node in nodes}
    candidates = {node: former for node, former in former_names.items() if former and former != shared_name}
    suspects: set[str] = set()
    for is_suspect in (_has_single_copy_of, _has_logged_name, _has_host_named):
        found = {node for node, former in candidates.items() if is_suspect(cluster, node, former)}
        # evidence that fits all nodes does not distinguish them
        if len(found) < len(nodes):
            suspects |= found
    owners = {node for node in nodes if _has_single_copy_of(cluster, node, shared_name)}
    if suspects and len(owners) == 1:
        suspects |= {*nodes} - owners
    return sorted(suspects)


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
