"""Comparison with the earlier sample: whether a lag grows or shrinks."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Replica, Seen, StreamState, UpstreamState


def earlier_sample(cluster: Cluster) -> Cluster:
    """Return the earlier sample, to measure a change. If there is none, the result has no nodes."""
    return cluster.earlier.value if isinstance(cluster.earlier, Seen) else Cluster(cluster.observed_at, "", ())


def seconds_between(cluster: Cluster) -> float:
    """Return the seconds between the two samples; 0 where there is one alone."""
    return cluster.observed_at - earlier_sample(cluster).observed_at


def states_before(cluster: Cluster) -> dict[tuple[str, str], StreamState]:
    """Return what the leader of each stream reported in the earlier sample, by account and name of the stream."""
    return {
        (stream.account, stream.name): stream.state
        for stream in earlier_sample(cluster).streams
        if stream.by_leader and stream.state is not None
    }


def replica_before(state: StreamState | None, replica: Replica) -> Replica | None:
    """Return the same replica in an earlier ``state``; ``None`` if it is missing there or had no contact yet."""
    replicas = state.replicas if state is not None else ()
    return next((earlier for earlier in replicas if earlier.label == replica.label and earlier.active > 0), None)


def upstream_before(state: StreamState | None, upstream: UpstreamState) -> UpstreamState | None:
    """Return the same mirror or source in an earlier ``state``; ``None`` if it is missing or had no contact yet."""
    upstreams = state.upstreams if state is not None else ()
    return next((earlier for earlier in upstreams if earlier.name == upstream.name and earlier.active >= 0), None)


def trend(before: int | None, now: int, seconds: float) -> str:
    """Describe how a lag has changed, as a clause to append to it; empty if the earlier lag is unknown."""
    if before is None:
        return ""
    if now == before:
        return f", unchanged in {seconds:.0f} s"
    way = "catching up" if now < before else "falling behind"
    return f", {way} ({seconds:.0f} s ago: {before:,})"


def is_catching_up(before: int | None, now: int) -> bool:
    """Return whether a lag has become less."""
    return before is not None and now < before
