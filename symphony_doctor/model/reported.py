"""Parts of the servers' reports. A server that was not read reports nothing: callers name that gap themselves."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.jetstream import Consumer, MetaView, StreamState


def is_healthy(node: Node) -> bool:
    """Tell whether the server of a node reports that it is healthy."""
    return isinstance(node.health, Seen) and node.health.value.ok


def meta_view(node: Node) -> MetaView | None:
    """Return the meta group as the server of a node reports it."""
    return node.jetstream.value.meta if isinstance(node.jetstream, Seen) else None


def meta_leader(node: Node) -> str:
    """Return the meta leader that the server of a node reports; empty if it reports none."""
    return view.leader if (view := meta_view(node)) else ""


def leader_views(cluster: Cluster) -> list[MetaView]:
    """Return the meta group as reported by each server that claims to lead it."""
    return [view for node in cluster.nodes if (view := meta_view(node)) and view.leader == node.peer_name]


def reported_streams(node: Node) -> tuple[StreamState, ...]:
    """Return the streams that the server of a node reports."""
    return node.jetstream.value.streams if isinstance(node.jetstream, Seen) else ()


def reported_consumers(*nodes: Node) -> list[Consumer]:
    """Return the consumers that the servers of some nodes lead."""
    return [each for node in nodes if isinstance(node.jetstream, Seen) for each in node.jetstream.value.consumers]
