"""Traces of a server that stops as a whole. It logs a slow read loop only if it is stopped in the middle of one."""

from __future__ import annotations

from symphony_doctor.api import Cluster, Node, Seen
from symphony_doctor.internal_api import EntryKind, items_of, last_start, node_of, routes_between, timing

from .samples import earlier_sample

_ELECTED = (EntryKind.STREAM_LEADER, EntryKind.META_LEADER)
_AT_ONCE = 0.1
"""Seconds that a running server waits at least before it begins an election (raft.go, minCampaignTimeout)."""
_SHUTDOWN_SECONDS = 3.0
"""The time from the handover of a stopping server's streams to the end of its routes."""
_ROUTES_OF_A_PEER = 3
"""The default size of a route pool. Fewer connections that end can be probes that have waited during a stall."""


def logged_stalls(cluster: Cluster, node: Node, seconds: float) -> tuple[list[float], bool]:
    """Return when the recent stalls of a server ended, and whether one surely lasted 10 s.

    All its timers expire together: after a silence, it loses its streams and wins others at once. A peer that has
    just taken over streams loses some too, and may name the server as the new meta leader.

    A peer that shuts down hands over its streams, which looks the same. But its routes close right afterwards.
    """
    found: list[tuple[list[float], bool]] = []
    for owner, history in ((each, log.history) for each in cluster.nodes for log in items_of(each.log) if log.history):
        closed = (each.at for each in history.entries if each.peer == node.peer_name)  # as by a restart
        ends = [max(last_start(node), last_start(owner), *closed)]
        closings = [entry for entry in history.entries if entry.kind is EntryKind.ROUTE_CLOSED]
        route_losses = [entry.at for entry in closings if entry.count >= _ROUTES_OF_A_PEER]
        is_long = False
        for loss in (each for each in history.entries if each.kind is EntryKind.STALLED):
            # whole seconds do not show who was first
            if loss.at < ends[-1] + timing.HEARTBEAT or abs(cluster.observed_at - loss.at) > seconds or not loss.at % 1:
                continue
            if any(0 < at - loss.at < _SHUTDOWN_SECONDS for at in route_losses):
                continue
            near = [each for each in history.entries if each.until > loss.at - timing.ELECTION_TIMEOUT_MAX]
            before = [each for each in near if each.at < loss.at - timing.HEARTBEAT]
            won = [each for each in near if each.kind in _ELECTED and abs(each.at - loss.at) < _AT_ONCE]
            is_own = owner is node and not before and len(won) > 1 and any(each.stream for each in won)
            if is_own or (any(each.stream for each in before) and any(each.about == node.peer_name for each in won)):
                ends.append(loss.at)
                is_long |= is_own
        found.append((ends[1:], is_long))
    # clocks differ, so the stalls in several logs are not added
    return max(found, key=lambda each: (len(each[0]), each[1]), default=([], False))


def delays(cluster: Cluster, node: Node) -> tuple[float, float]:
    """Return the seconds by which a server responded late in the first sample, if at least 1, and in the second."""
    first = earlier_sample(cluster) if isinstance(cluster.earlier, Seen) else cluster
    then = node_of(first, node.name)
    # a slow network delays the pings in both directions
    theirs = (each.round_trip for peer in first.nodes for to in routes_between(peer, then) for each in to.details)
    own = (each.round_trip for route in items_of(then.routes) for each in route.details)
    delay = max(min(theirs, default=0.0) - max(own, default=0.0), _greeting_delay(first, node.name))
    return delay if delay >= 1 else 0.0, 0.0 if first is cluster else _greeting_delay(cluster, node.name)


def _greeting_delay(cluster: Cluster, name: str) -> float:
    """Return how much longer the doctor waited for a port of this node than for those of the others."""
    probes = ((name in to.targets, to.probe) for each in cluster.nodes for to in items_of(each.configured_routes))
    ports = (*probes, *((each.name == name, each.greeting) for each in cluster.nodes))
    waits = [(is_own, seen.value.delay) for is_own, seen in ports if isinstance(seen, Seen)]
    return max((wait for _, wait in waits), default=0.0) - max((wait for own, wait in waits if not own), default=0.0)
