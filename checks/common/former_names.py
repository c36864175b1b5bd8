"""The names under which the meta group knows the servers."""

from __future__ import annotations

from collections.abc import Sequence

from symphony_doctor.api import Cluster, Seen, held_streams, name_of_peer, peer_id
from symphony_doctor.internal_api import assignments_in, items_of, meta_logs, meta_peers, node_of, route_addresses

from .route_targets import host_of


def former_name(cluster: Cluster, name: str) -> str | None:
    """Return the server name that the node ``name`` had before, from a peer of the meta group that no server matches.

    A renamed server leaves such a stale peer behind, because a peer id is a hash of the server name. Return ``None``
    if there is no stale peer, or if the peer could also be another node.
    """
    server_names = _known_server_names(cluster)
    stale_peers = _peers_without_server(cluster, server_names)
    if peer_id(name) in stale_peers:
        return name  # the server used to be named after its node
    if len(stale_peers) != 1 or _is_other_server_name_unknown(cluster, name):
        return None
    peer, peer_name = stale_peers.popitem()
    # if the meta group has not recorded the peer's name, look for a known name with that hash
    candidate_names = (*server_names, *(node.name for node in cluster.nodes))
    return peer_name or name_of_peer(peer, candidate_names)


def _known_server_names(cluster: Cluster) -> set[str]:
    return {node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen)}


def _peers_without_server(cluster: Cluster, server_names: set[str]) -> dict[str, str | None]:
    """Return the peers of the meta group that match none of ``server_names``: by peer id, the name if known."""
    present_peers = set(map(peer_id, server_names))
    return {peer: peer_name for peer, peer_name in meta_peers(cluster).items() if peer not in present_peers}


def _is_other_server_name_unknown(cluster: Cluster, name: str) -> bool:
    """Tell whether the server name of any node other than the node ``name`` is unknown."""
    return any(not isinstance(node.server_name, Seen) for node in cluster.nodes if node.name != name)


def renamed_nodes(cluster: Cluster, shared_name: str, nodes: Sequence[str]) -> list[str]:
    """Return those of ``nodes``, which all use ``shared_name``, that had another server name before.

    The stores, the logs and the hosts in the routes are the evidence. It is conclusive only if the result contains all
    nodes but one: the rightful owner of the name.
    """
    renamed = _nodes_with_traces_of_other_name(cluster, shared_name, nodes)
    owners = {node for node in nodes if _has_single_copy_of(cluster, node, shared_name)}
    if renamed and len(owners) == 1:
        # only one node stores the streams of the shared name, so all others took that name later
        renamed |= {*nodes} - owners
    return sorted(renamed)


def _nodes_with_traces_of_other_name(cluster: Cluster, shared_name: str, nodes: Sequence[str]) -> set[str]:
    """Return those of ``nodes`` that show a trace of a former server name other than ``shared_name``.

    There are three kinds of traces: the node stores a stream that is assigned to the former name alone, its log
    contains that name, or its host has that name. A kind that fits all nodes does not tell them apart, and is ignored.
    """
    former_names = {node: former_name(cluster, node) for node in nodes}
    candidates = {node: former for node, former in former_names.items() if former and former != shared_name}
    renamed: set[str] = set()
    for has_trace in (_has_single_copy_of, _has_logged_name, _has_host_named):
        matching_nodes = {node for node, former in candidates.items() if has_trace(cluster, node, former)}
        if len(matching_nodes) < len(nodes):
            renamed |= matching_nodes
    return renamed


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
