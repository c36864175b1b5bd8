"""The streams that are assigned to a running server, and that it has not loaded."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import items_of, reported_streams
from symphony_doctor.model.server import Health

_MISSED: Final = (
    r"JetStream stream '(\S+) > (\S+)' "
    r"(?:could not be recovered|is not current: (?:stream not found|stream assignment error: (.*)))"
)
"""The problems in the health check of a single server, and of a clustered one (monitor.go)."""


def missed_streams(health: Evidence[Health]) -> dict[tuple[str, str], str]:
    """Return the streams that a server's health check misses, by account and name. Newer servers add a reason."""
    problems = health.value.problems if isinstance(health, Seen) else ()
    reasons_by_stream = {}
    for problem in problems:
        if match := re.match(_MISSED, str(problem)):
            account, stream, reason = match.groups(default="")
            reasons_by_stream[account, stream] = reason
    return reasons_by_stream


def unloaded_streams(node: Node) -> frozenset[tuple[str, str]]:
    """Return the streams, by account and name, that a server's health check misses and that it does not list."""
    missed = set(missed_streams(node.health))
    if not missed:
        return frozenset()
    return frozenset(missed.difference((state.account, state.config.name) for state in reported_streams(node)))


def unloaded_replicas(nodes: Iterable[Node]) -> dict[tuple[str, str], list[str]]:
    """Return for each stream the names of the nodes that have not loaded it."""
    nodes_by_stream: dict[tuple[str, str], list[str]] = {}
    for node in nodes:
        for stream_key in unloaded_streams(node):
            nodes_by_stream.setdefault(stream_key, []).append(node.name)
    return nodes_by_stream


def unloaded_reservations(node: Node) -> int:
    """Return the bytes that the unloaded streams on the disk of a node would reserve through max_bytes."""
    unloaded = unloaded_streams(node)
    if not unloaded:
        return 0
    reserved_bytes = 0
    for directory in items_of(node.stream_directories):
        if directory.config is not None and (directory.account, directory.name) in unloaded:
            reserved_bytes += max(0, retention.number(directory.config, "max_bytes"))
    return reserved_bytes


def reloadable_replicas(cluster: Cluster) -> dict[tuple[str, str], frozenset[str]]:
    """Return for each stream with unloaded replicas the nodes that can load theirs without the loss of a message.

    A server that fails to load a stream can delete its Raft log. Without a leader, the next election then ignores which
    replica is the newest. So only the newest ones may return, and only while no older one runs.

    An unloaded replica is on a node's disk, but its server has not loaded it.
    """
    reloadable = {}
    for stream_key, unloaded_nodes in unloaded_replicas(cluster.nodes).items():
        stream = cluster.stream(*stream_key)
        if stream is None:
            continue
        # ``by_leader`` means that a leader has reported the stream
        needs_election = not stream.by_leader and stream.config.num_replicas != 1
        if not needs_election:
            reloadable[stream_key] = frozenset(unloaded_nodes)
            continue
        newest_nodes = _nodes_with_last_message(cluster, stream)
        # ``listed_by`` are the nodes whose servers have the stream loaded
        runs_older_replica = not stream.listed_by <= newest_nodes
        reloadable[stream_key] = frozenset() if runs_older_replica else newest_nodes.intersection(unloaded_nodes)
    return reloadable


def _nodes_with_last_message(cluster: Cluster, stream: Stream) -> frozenset[str]:
    """Return the nodes that have the last message of a stream on disk; none unless all replicas were read."""
    last_sequences = {}
    for node in cluster.nodes:
        positions = node.store.value.positions if isinstance(node.store, Seen) else ()
        for position in positions:
            if (position.account, position.stream) == (stream.account, stream.name):
                last_sequences[node.name] = position.last_sequence
    if len(last_sequences) < stream.config.num_replicas:
        return frozenset()
    highest_sequence = max(last_sequences.values(), default=0)
    return frozenset(name for name, last in last_sequences.items() if last == highest_sequence)
