"""The times from which ages count. A sample takes seconds if a node hangs, so its end would make things look older."""

from __future__ import annotations

from typing import Final

from symphony_doctor.model import timing
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.jetstream import StreamState

_LONGEST_SAMPLE: Final = 3600.0


def read_at(cluster: Cluster, evidence: Evidence[object]) -> float:
    """Return when evidence was read, in Unix seconds; the time of the sample if a bundle has no plausible one."""
    at = evidence.read_at if isinstance(evidence, Seen) else None
    return at if at is not None and 0 < at < cluster.observed_at + _LONGEST_SAMPLE else cluster.observed_at


def reported_at(cluster: Cluster, name: str = "") -> float:
    """Return when a node or server reported its streams and consumers; without a name, when the first one did."""
    nodes = (each for each in cluster.nodes if name in {"", each.name, each.peer_name})
    return min((read_at(cluster, each.jetstream) for each in nodes), default=cluster.observed_at)


def is_new(state: StreamState | None, at: float) -> bool:
    """Tell whether a stream was so new at a time that a member could still lack it."""
    return state is not None and at - state.created_at < timing.NEW_STREAM
