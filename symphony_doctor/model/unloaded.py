"""The streams that are assigned to a running server, and that it has not loaded."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from symphony_doctor.model import retention
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import Stream
from symphony_doctor.model.lookup import by_key, items_of, reported_streams
from symphony_doctor.model.server import Health

_MISSED: Final = (
    r"JetStream stream '(\S+) > (\S+)' "
    r"(?:could not be recovered|is not current: (?:stream not found|stream assignment error: (.*)))"
)
"""The problems in the health check of a single server, and of a clustered one (monitor.go)."""


def missed_streams(health: Evidence[Health]) -> dict[tuple[str, str], str]:
    """Return the streams that a server's health check misses, by account and name. Newer servers add a reason."""
    problems = health.value.problems if isinstance(health, Seen) else ()
    matches = (re.match(_MISSED, str(problem)) for problem in problems)
    return {(match[1], match[2]): match[3] or "" for match in matches if match}


def unloaded_streams(node: Node) -> frozenset[tuple[str, str]]:
    """Return those ``missed_streams`` that the server does not list either."""
    missed = set(missed_streams(node.health))
    if not missed:
        return frozenset()
    return frozenset(missed.difference((state.account, state.config.name) for state in reported_streams(node)))


def unloaded_copies(nodes: Iterable[Node]) -> dict[tuple[str, str], list[str]]:
    """Return for each stream the names of the nodes that have not loaded it."""
    return by_key((key, node.name) for node in nodes for key in unloaded_streams(node))


def unloaded_reservations(node: Node) -> int:
    """Return the bytes that the unloaded streams on the disk of a node would reserve through max_bytes."""
    unloaded = unloaded_streams(node)
    reserved = 0
    for directory in items_of(node.stream_directories) if unloaded else ():
        if directory.config is not None and (directory.account, directory.name) in unloaded:
            reserved += max(0, retention.number(directory.config, "max_bytes"))
    return reserved


def reloadable_copies(cluster: Cluster) -> dict[tuple[str, str], frozenset[str]]:
    """Return for each stream with unloaded copies the nodes that can load theirs without the loss of a message.

    A server that fails to load a stream can delete its Raft log. Without a leader, the next election then ignores which
    copy is the newest. So only the newest ones may return, and only while no older one runs.
    """
    reloadable = {}
    for key, names in unloaded_copies(cluster.nodes).items():
        stream = cluster.stream(*key)
        if stream is None:
            continue
        if stream.by_leader or stream.config.num_replicas == 1:
            reloadable[key] = frozenset(names)
        else:
            newest = _newest_copies(cluster, stream)
            reloadable[key] = newest.intersection(names) if stream.listed_by <= newest else frozenset()
    return reloadable


def _newest_copies(cluster: Cluster, stream: Stream) -> frozenset[str]:
    """Return the nodes that have the last message of a stream on disk; none unless all copies were read."""
    last_sequences = {}
    for node in cluster.nodes:
        for position in node.store.value.positions if isinstance(node.store, Seen) else ():
            if (position.account, position.stream) == (stream.account, stream.name):
                last_sequences[node.name] = position.last_sequence
    if len(last_sequences) < stream.config.num_replicas:
        return frozenset()
    return frozenset(name for name, last in last_sequences.items() if last == max(last_sequences.values()))
