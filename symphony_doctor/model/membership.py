"""Servers that are not members of a cluster: a single instance, alone or beside the nodes that are to join it.

Such a server has no peers, no quorum and no Raft groups, and its name binds no data.
"""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Missing, Seen
from symphony_doctor.model.jetstream import MetaStore
from symphony_doctor.model.lookup import items_of


def runs_alone(node: Node) -> bool:
    """Tell whether the server of a node runs without a cluster."""
    if isinstance(node.jetstream, Seen) and node.jetstream.value.enabled:
        return node.jetstream.value.meta is None
    return isinstance(node.greeting, Seen) and not node.greeting.value.cluster


def is_single_instance(node: Node) -> bool:
    """Tell whether a node is an instance that has never been in a cluster.

    It stays one until it starts with its cluster block. A member that has lost that block is not one: its store shows
    its past. Neither is a blank node that is configured for a cluster.
    """
    if _has_data_of_member(node):
        return False
    if runs_alone(node):
        return True
    meta = _stored_meta_group(node)
    lacks_meta_group = isinstance(meta, Missing) and meta.is_absence
    if isinstance(node.greeting, Seen) or not lacks_meta_group:
        return False
    config = node.configured("cluster")
    return _has_stored_streams(node) or (isinstance(config, Seen) and config.value.cluster is None)


def is_unformed(cluster: Cluster) -> bool:
    """Tell whether the nodes are not a cluster yet: a single instance has the data, and no meta group has any."""
    if cluster.size == 1:
        return is_single_instance(cluster.nodes[0])
    return bool(instances_with_data(cluster)) and not any(map(_may_be_in_cluster_with_data, cluster.nodes))


def instances_with_data(cluster: Cluster) -> list[Node]:
    """Return the single instances that have streams on their disks."""
    return [node for node in cluster.nodes if is_single_instance(node) and _has_stored_streams(node)]


def _has_stored_streams(node: Node) -> bool:
    """Tell whether a node is known to have a stream on its disk."""
    return any(not directory.is_empty for directory in items_of(node.stream_directories))


def _stored_meta_group(node: Node) -> Evidence[MetaStore]:
    return node.store.value.meta if isinstance(node.store, Seen) else node.store


def _has_data_of_member(node: Node) -> bool:
    """Tell whether a node's store has a meta group, under any account, or a stream with several replicas."""
    has_former_meta_group = isinstance(node.store, Seen) and node.store.value.former_system_account
    if has_former_meta_group or isinstance(_stored_meta_group(node), Seen):
        return True
    configs = (directory.config for directory in items_of(node.stream_directories))
    return any(config is not None and config.num_replicas > 1 for config in configs)


def _may_be_in_cluster_with_data(node: Node) -> bool:
    """Tell whether a node has the streams of a cluster, or runs in one and has a store that was not read."""
    if is_single_instance(node):
        return False
    meta = _stored_meta_group(node)
    has_meta_data = bool(meta.value.assignments) if isinstance(meta, Seen) else node.is_up
    return has_meta_data or _has_stored_streams(node)
