"""The peers of the meta group whose machines may be gone, and the nodes that could take their places."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.raft import peer_id
from symphony_doctor.safety.node_store import meta_store, stream_directories
from symphony_doctor.safety.store_damage import META_GROUP

_HOST_UNREACHABLE = frozenset({Reason.NO_ROUTE, Reason.UNREACHABLE, Reason.UNRESOLVED, Reason.CONNECT_TIMED_OUT})


def stored_peers(cluster: Cluster) -> frozenset[str]:
    """Return the peer ids in the newest state of the meta group on the disk of a running node."""
    stores = (meta_store(node) for node in cluster.nodes if node.is_up)
    states = [store.value for store in stores if isinstance(store, Seen)]
    if not states:
        return frozenset()
    newest = max(states, key=lambda state: state.index)
    return frozenset(newest.peers)


def voters(cluster: Cluster) -> list[Node]:
    """Return the running peers of the meta group that can be relied on for a quorum.

    A node that has lost its store is omitted: with one new node, it would outvote the last one that has the data.
    If only one node is intact, those that have lost just their Raft state are omitted too: nothing can refill it.
    """
    peers = stored_peers(cluster)
    running = (node for node in cluster.nodes if node.is_up and peer_id(node.peer_name) in peers)
    with_store = [node for node in running if not has_lost_store(node)]
    intact = [node for node in with_store if not has_lost_raft_state(node)]
    return intact if len(intact) == 1 else with_store


def has_lost_raft_state(node: Node) -> bool:
    """Tell whether a node has stream directories, but lacks a directory of the meta group."""
    layout = node.store.value.layout if isinstance(node.store, Seen) else None
    return layout is not None and META_GROUP not in layout.raft_groups and bool(items_of(node.stream_directories))


def can_take_store_of(node: Node, last: Node) -> bool:
    """Tell whether a node has lost its Raft state, and has no stream that the ``last`` intact node lacks."""
    return has_lost_raft_state(node) and stream_directories(node) <= stream_directories(last)


def has_lost_store(node: Node) -> bool:
    """Tell whether a node has no stream directories, and its meta group state is absent or never had a leader."""
    meta = meta_store(node)
    has_no_state = meta.value.is_new if isinstance(meta, Seen) else meta.is_absence
    return has_no_state and not items_of(node.stream_directories)


def needs_replacement(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node has lost its store and its peers cannot refill it: no quorum, and a host is unreachable."""
    return has_lost_store(node) and _is_any_host_unreachable(cluster) and not _has_quorum(cluster)


def peers_to_start_first(cluster: Cluster, node: Node) -> list[str]:
    """Return the stopped or separated nodes with streams, which must rejoin before a node that has lost its store.

    Without a leader, an empty node votes for any peer, also for one that lacks the last writes. The result is empty if
    the node has its store, or if the cluster has a quorum.
    """
    separated = running_nodes_without_routes(cluster)
    if not has_lost_store(node) or (_has_quorum(cluster) and not separated):
        return []
    absent = [peer for peer in cluster.nodes if peer.is_down or peer.name in separated]
    return [peer.name for peer in absent if items_of(peer.stream_directories)]


def running_nodes_without_routes(cluster: Cluster) -> frozenset[str]:
    """Return the names of the running nodes if none of them has a route, while a stopped node has lost its store.

    They serve nothing, and must find each other before the empty node gives its Raft vote to one of them. Otherwise,
    and if only one node runs, the result is empty.
    """
    running = [node for node in cluster.nodes if node.is_up]
    if len(running) <= 1 or not any(node.is_down and has_lost_store(node) for node in cluster.nodes):
        return frozenset()
    if all(isinstance(node.routes, Seen) and not node.routes.value for node in running):
        return frozenset(node.name for node in running)
    return frozenset()


def _has_quorum(cluster: Cluster) -> bool:
    """Tell whether the running peers that still have their stores are a majority of the meta group."""
    return 2 * len(voters(cluster)) > len(stored_peers(cluster))


def is_needed_for_replacement(cluster: Cluster, node: Node) -> bool:
    """Tell whether a running node must not stop before a lost machine is replaced.

    That holds if a host is unreachable, and the meta group would have no quorum without this node.
    """
    if not node.is_up or not _is_any_host_unreachable(cluster):
        return False
    other_voters = [voter for voter in voters(cluster) if voter is not node]
    return 2 * len(other_voters) <= len(stored_peers(cluster))


def _is_any_host_unreachable(cluster: Cluster) -> bool:
    return any(is_host_unreachable(cluster, node) for node in cluster.nodes)


def is_host_unreachable(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node is down, its files were not read, and its host does not even refuse connections.

    At least one route to the node must be configured, and the probe of each must have failed to reach the host.
    """
    config = node.nats_config
    was_disk_reached = not isinstance(config, Missing) or config.state in {EvidenceState.ABSENT, EvidenceState.DENIED}
    if not node.is_down or was_disk_reached:
        return False
    unreachable_per_route = _unreachable_per_route(cluster, node)
    return bool(unreachable_per_route) and all(unreachable_per_route)


def has_moved(cluster: Cluster, node: Node) -> bool:
    """Tell whether a server runs at a new address, while a configured route to it leads to an unreachable host.

    That holds if only some of its routes are unreachable. If all are, its directory must be unreachable too.
    """
    unreachable_per_route = _unreachable_per_route(cluster, node)
    if not node.is_up or not any(unreachable_per_route):
        return False
    if not all(unreachable_per_route):
        return True
    config = node.nats_config
    return node.directory is not None and isinstance(config, Missing) and config.state is EvidenceState.UNREACHABLE


def _unreachable_per_route(cluster: Cluster, node: Node) -> list[bool]:
    """Return one value for each configured route to a node: true if the route leads to an unreachable host."""
    unreachable_flags = []
    for other in cluster.nodes:
        for route in items_of(other.configured_routes):
            if route.targets == (node.name,):
                is_unreachable = isinstance(route.probe, Missing) and route.probe.reason in _HOST_UNREACHABLE
                unreachable_flags.append(is_unreachable)
    return unreachable_flags
