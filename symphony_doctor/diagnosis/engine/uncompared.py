"""The streams whose replicas a diagnosis could not compare. A cluster with such a stream is not called healthy."""

from __future__ import annotations

from collections import Counter

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.lookup import reported_streams
from symphony_doctor.model.mirroring import is_system_view


def uncompared_streams(cluster: Cluster) -> tuple[str, ...]:
    """Return the names of the replicated streams for which neither the servers nor the stores show every replica."""
    reported = Counter[tuple[str, str]]()
    stored = Counter[tuple[str, str]]()
    for node in cluster.nodes:
        reported.update((state.account, state.config.name) for state in reported_streams(node))
        if isinstance(node.stored_copies, Seen):
            stored.update((copy.account, copy.stream) for copy in node.stored_copies.value.counted)
    names = set()
    for stream in cluster.streams:
        config = stream.config
        # a view has no messages of its own, and its origin is compared
        if config.num_replicas <= 1 or is_system_view(config.mirror or "", config.storage):
            continue
        key = (stream.account, stream.name)
        if max(reported[key], stored[key]) < config.num_replicas:
            names.add(stream.name)
    return tuple(sorted(names))
