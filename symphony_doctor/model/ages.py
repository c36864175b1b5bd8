"""The times from which ages count. A sample takes seconds if a node hangs, so its end would make things look older."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import StreamState

_MAX_SAMPLE_SECONDS: Final = 3600.0


def read_at(cluster: Cluster, evidence: Evidence[object]) -> float:
    """Return when evidence was read, in Unix seconds; the time of the sample if a bundle has no plausible one."""
    recorded_at = evidence.read_at if isinstance(evidence, Seen) else None
    if recorded_at is not None and 0 < recorded_at < cluster.observed_at + _MAX_SAMPLE_SECONDS:
        return recorded_at
    return cluster.observed_at


def reported_at(cluster: Cluster, name: str = "") -> float:
    """Return when a node or server reported its streams and consumers; without a name, when the first one did."""
    nodes = (node for node in cluster.nodes if name in {"", node.name, node.peer_name})
    return min((read_at(cluster, node.jetstream) for node in nodes), default=cluster.observed_at)


def is_new(state: StreamState | None, now: float) -> bool:
    """Tell whether a stream is so new at the time ``now`` that one of its replicas can still be missing."""
    return state is not None and now - state.created_at < timing.NEW_STREAM
