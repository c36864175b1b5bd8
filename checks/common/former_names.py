"""The names under which the meta group knows the servers."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Seen, name_of_peer, peer_id
from symphony_doctor.internal_api import meta_view


def former_name(cluster: Cluster, name: str) -> str | None:
    """Return the server name that a node had: the meta group still counts a peer that no server is.

    ``None`` if no such peer exists, or if it could be another node.
    """
    borne = {node.server_name.value for node in cluster.nodes if isinstance(node.server_name, Seen)}
    left = {peer: known for peer, known in _peers(cluster).items() if peer not in set(map(peer_id, borne))}
    if peer_id(name) in left:
        return name
    # a node of which no name is known may be that peer
    nameless = [node.name for node in cluster.nodes if not isinstance(node.server_name, Seen) and node.name != name]
    if len(left) != 1 or nameless:
        return None
    peer, known = left.popitem()
    return known or name_of_peer(peer, (*borne, *(node.name for node in cluster.nodes)))


def _peers(cluster: Cluster) -> dict[str, str | None]:
    """Return the peers of the meta group by id, with their names if a server reports them."""
    found: dict[str, str | None] = {}
    for node in cluster.nodes:
        if isinstance(node.store, Seen) and isinstance(node.store.value.meta, Seen):
            for peer in node.store.value.meta.value.peers:
                found.setdefault(peer, None)
    for node in cluster.nodes:
        view = meta_view(node)
        for replica in view.replicas if view is not None else ():
            found[replica.peer or peer_id(replica.name)] = replica.name if replica.has_name else None
    return found
