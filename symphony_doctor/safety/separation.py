"""The running nodes that a cluster lacks for its quorum, because a fault keeps them out while others are down.

Their repair brings the quorum back without the nodes that are down, so it must not wait for these.
"""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.file_times import written_at
from symphony_doctor.model.log_history import EntryKind
from symphony_doctor.model.lookup import items_of, routes_between
from symphony_doctor.model.quorum import quorum_of
from symphony_doctor.safety.node_store import assignments_in, meta_logs


def separated_nodes(cluster: Cluster) -> frozenset[str]:
    """Return the running nodes outside the main part of a cluster, if enough nodes run but no part has a quorum.

    The main part is the largest group of connected servers with JetStream. Of equal groups, it is the one that has
    been in the cluster last. If that is unknown, all running nodes are returned. The result is empty unless some node
    is down, and a node whose state is unknown counts as connected.
    """
    if not any(node.is_down for node in cluster.nodes):
        return frozenset()
    quorum = quorum_of(cluster)
    running = [node for node in cluster.nodes if not node.is_down]
    if quorum.votes(node.name for node in running) < quorum.needed:
        return frozenset()
    groups = _connected_groups(cluster, [node for node in running if not runs_without_jetstream(node)])
    ranks = []
    for group in groups:
        if quorum.votes(node.name for node in group) >= quorum.needed:
            return frozenset()
        ranks.append((len(group), max(_signs_of_membership(cluster, node) for node in group)))
    main_groups = [group for group, rank in zip(groups, ranks, strict=True) if rank == max(ranks)]
    main_part = main_groups[0] if len(main_groups) == 1 else []
    return frozenset(node.name for node in running) - {node.name for node in main_part}


def runs_without_jetstream(node: Node) -> bool:
    """Tell whether a server reports that its JetStream is off. Its greeting shows that without any login."""
    if isinstance(node.jetstream, Seen):
        return not node.jetstream.value.enabled
    return isinstance(node.greeting, Seen) and not node.greeting.value.jetstream


def _connected_groups(cluster: Cluster, nodes: list[Node]) -> list[list[Node]]:
    """Group the nodes that may be connected, directly or through others."""
    groups: list[list[Node]] = []
    for node in nodes:
        apart = []
        merged = [node]
        for group in groups:
            if all(_are_apart(cluster, node, other) for other in group):
                apart.append(group)
            else:
                merged += group
        groups = [*apart, merged]
    return groups


def _are_apart(cluster: Cluster, node: Node, other: Node) -> bool:
    """Tell whether two running servers are known to have no route to each other."""
    cluster_names = {end.greeting.value.cluster for end in (node, other) if isinstance(end.greeting, Seen)}
    return len(cluster_names) > 1 or _lacks_route(cluster, node, other) or _lacks_route(cluster, other, node)


def _lacks_route(cluster: Cluster, node: Node, other: Node) -> bool:
    if not isinstance(node.routes, Seen) or not isinstance(other.server_name, Seen) or routes_between(node, other):
        return False
    # Routes are inferred from the responses to a ping, which a busy server can miss. So that needs a second witness
    refusals = {listing.streams.reason for listing in cluster.listings if isinstance(listing.streams, Missing)}
    return Reason.NO_META_LEADER in refusals or not node.routes.is_inferred


def _signs_of_membership(cluster: Cluster, node: Node) -> tuple[bool, bool, bool]:
    """Return three signs that the settings of a node are those of its cluster, the strongest first.

    It has the cluster name that the streams have. It has had a meta leader with its present nats.config. And it has had
    one since its last start. If the log begins after that start, the node is assumed to have had one.
    """
    assignments = assignments_in(*(meta for _, meta in meta_logs(cluster)))
    stored_names = {assignment.cluster for assignment in assignments.values()}
    has_stored_name = isinstance(node.greeting, Seen) and node.greeting.value.cluster in stored_names - {""}

    starts: list[float] = []
    elections: list[float] = []
    for log in items_of(node.log):
        entries = log.history.entries if log.history else ()
        starts += [entry.at for entry in entries if entry.kind is EntryKind.STARTED]
        elections += [entry.at for entry in entries if entry.kind is EntryKind.META_LEADER]
    last_election = max(elections, default=0.0)
    written = written_at(node, "nats.config") or 0.0
    first_start_with_file = min((start for start in starts if start >= written), default=0.0)
    return has_stored_name, last_election >= first_start_with_file, last_election >= max(starts, default=0.0)
