"""Streams of which only the directories are known: the store is encrypted, and no server reports them (JS002)."""

from __future__ import annotations

from collections import defaultdict

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Iterator,
    Node,
    Remedy,
    Seen,
    StreamKey,
    Subject,
    replicas_wanted,
)
from symphony_doctor.internal_api import items_of, node_finding

from ..common.wording import listing


def encrypted_streams_with_few_copies(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each such stream that too few nodes store. It lacks replicas or files; only servers know."""
    stores = [node.stream_directories for node in cluster.nodes]
    if not all(isinstance(store, Seen) and store.lacking is None for store in stores):
        return
    holders_by_stream: dict[StreamKey, list[Node]] = defaultdict(list)
    for node in cluster.nodes:
        for directory in items_of(node.stream_directories):
            if directory.encrypted:
                holders_by_stream[StreamKey(directory.account, directory.name)].append(node)
    wanted = replicas_wanted(cluster.size)
    for key, holders in sorted(holders_by_stream.items()):
        # a server that reports its streams, but not this one, does not use the directory
        is_unused = any(isinstance(node.jetstream, Seen) for node in holders)
        if len(holders) >= wanted or is_unused or cluster.stream(key.account, key.name) is not None:
            continue
        names = [node.name for node in holders]
        yield node_finding(
            title=f"Stream {key.name} is stored only on {listing(names)}; expected {wanted} copies",
            detail="It has too few replicas, or their files are missing. The encrypted stores do not show which.",
            subject=Subject("stream", key.name, key.account),
            evidence=(
                EvidenceEntry(node.name, node.stream_directories.where, f"streams/{key.name}/", "missing")
                for node in cluster.nodes
                if node.name not in names
            ),
            remedies=Remedy("Find out which it is, with the system account", (), needs_system_account=True),
        )
