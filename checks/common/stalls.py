"""Traces of a server that stops as a whole. It logs a slow read loop only if it is stopped in the middle of one."""

from __future__ import annotations

from itertools import chain
from typing import NamedTuple

from symphony_doctor.api import Cluster, Log, Node, Seen
from symphony_doctor.internal_api import EntryKind, items_of, last_start, node_of, routes_between, timing

from .route_targets import all_configured_routes, connections_of
from .samples import earlier_sample

_ELECTED = (EntryKind.STREAM_LEADER, EntryKind.META_LEADER)
_AT_ONCE_SECONDS = 0.1
"""Seconds that a running server waits at least before it begins an election (raft.go, minCampaignTimeout)."""
_SHUTDOWN_SECONDS = 3.0
"""The time from the handover of a stopping server's streams to the end of its routes."""
_ROUTES_OF_A_PEER = 3
"""The default size of a route pool. Fewer connections that end can be probes that have waited during a stall."""


class _Stalls(NamedTuple):
    """The stalls of a server that one log shows. With ``is_long``, one of them surely lasted 10 s."""

    end_times: list[float]
    is_long: bool


def logged_stalls(cluster: Cluster, node: Node, seconds: float) -> tuple[list[float], bool]:
    """Return when the stalls of a server in the last ``seconds`` ended, and whether one surely lasted 10 s.

    The log of any node can show them. Clocks differ, so the stalls in several logs are not added: the log with the
    most stalls counts.
    """
    best = _Stalls([], is_long=False)
    for log_node in cluster.nodes:
        for log in items_of(log_node.log):
            stalls = _stalls_in_log(cluster, node, log_node, log, seconds)
            best = max(best, stalls, key=lambda candidate: (len(candidate.end_times), candidate.is_long))
    return best.end_times, best.is_long


def _stalls_in_log(
    cluster: Cluster,
    node: Node,
    log_node: Node,
    log: Log,
    seconds: float,
) -> _Stalls:
    """Find the stalls (pauses of the process) of ``node`` in the last ``seconds``, in a log of ``log_node``.

    The two can be the same node. When a stall ends, a stream logs that it has lost its quorum. Such a line counts if
    the lines around it confirm a stall. A stall that the server's own log shows is long: it lasted 10 s or more.
    """
    if not log.history:
        return _Stalls([], is_long=False)
    # lines up to this time belong to a restart, or to a stall that is counted already
    counted_until = _last_restart_or_disconnect(node, log_node, log)
    peers_left_at = _times_of_leaving_peers(log)
    end_times = []
    is_long = False
    for lost_at in _recent_quorum_losses(log, cluster.observed_at, seconds):
        if lost_at < counted_until + timing.HEARTBEAT or _is_handover(lost_at, peers_left_at):
            continue
        nearby_lines = _LinesAroundQuorumLoss(log, lost_at)
        is_in_own_log = log_node is node and nearby_lines.show_own_stall()
        if is_in_own_log or nearby_lines.show_stall_of(node.peer_name):
            end_times.append(lost_at)
            counted_until = lost_at
            is_long |= is_in_own_log
    return _Stalls(end_times, is_long)


def _last_restart_or_disconnect(node: Node, log_node: Node, log: Log) -> float:
    """Return when one of two nodes last started, or when the ``log`` of ``log_node`` last showed ``node`` leave."""
    entries = log.history.entries if log.history else ()
    disconnected_at = (entry.at for entry in entries if entry.peer == node.peer_name)
    return max(last_start(node), last_start(log_node), *disconnected_at)


def _is_handover(lost_at: float, peers_left_at: list[float]) -> bool:
    """Tell whether a stream lost its quorum at ``lost_at`` because a peer was shutting down.

    Such a peer hands over its streams, which looks like a stall. But its routes close right afterwards.
    """
    return any(0 < left_at - lost_at < _SHUTDOWN_SECONDS for left_at in peers_left_at)


def _times_of_leaving_peers(log: Log) -> list[float]:
    """Return the times at which as many routes closed together as one peer has."""
    entries = log.history.entries if log.history else ()
    return [entry.at for entry in entries if entry.kind is EntryKind.ROUTE_CLOSED and entry.count >= _ROUTES_OF_A_PEER]


def _recent_quorum_losses(log: Log, now: float, seconds: float) -> list[float]:
    """Return the times in the last ``seconds`` at which a stream lost its quorum.

    Times in whole seconds are left out, because such a log does not show which of two lines was first.
    """
    entries = log.history.entries if log.history else ()
    times = [entry.at for entry in entries if entry.kind is EntryKind.STALLED]
    return [time for time in times if abs(now - time) <= seconds and time % 1 != 0]


class _LinesAroundQuorumLoss:
    """The lines that a server logged just before a stream lost its quorum, and the elections at that same moment."""

    def __init__(self, log: Log, lost_at: float) -> None:
        entries = log.history.entries if log.history else ()
        nearby = [entry for entry in entries if entry.until > lost_at - timing.ELECTION_TIMEOUT_MAX]
        self.just_before = [entry for entry in nearby if entry.at < lost_at - timing.HEARTBEAT]
        self.elections = [
            entry for entry in nearby if entry.kind in _ELECTED and abs(entry.at - lost_at) < _AT_ONCE_SECONDS
        ]

    def show_own_stall(self) -> bool:
        """Tell whether the server that wrote the log has just ended a stall.

        A stalled server logs nothing. Then all its timers expire together, so it wins several elections at once.
        """
        won_several = len(self.elections) > 1 and any(election.stream for election in self.elections)
        return not self.just_before and won_several

    def show_stall_of(self, peer_name: str) -> bool:
        """Tell whether another server, ``peer_name``, has just ended a stall.

        The server that wrote the log takes over streams during the stall, and then names the peer as the meta leader.
        """
        took_over_streams = any(entry.stream for entry in self.just_before)
        return took_over_streams and any(election.about == peer_name for election in self.elections)


def delays(cluster: Cluster, node: Node) -> tuple[float, float]:
    """Return the seconds by which a server responded later than the others, in the first and in the second sample.

    The first value is the larger of two delays: that of its answers to route pings, and that of its greeting to the
    doctor. It is 0 if it is less than a second. The second value uses only the greeting, and is 0 if there is only
    one sample.
    """
    first_sample = earlier_sample(cluster) if isinstance(cluster.earlier, Seen) else cluster
    node_then = node_of(first_sample, node.name)
    routes_to_node = chain.from_iterable(routes_between(peer, node_then) for peer in first_sample.nodes)
    inbound_trips = (connection.round_trip for connection in connections_of(routes_to_node))
    outbound_trips = (connection.round_trip for connection in connections_of(items_of(node_then.routes)))
    # a slow network delays the pings in both directions, so only the difference is the server's own delay
    ping_delay = min(inbound_trips, default=0.0) - max(outbound_trips, default=0.0)
    first_delay = max(ping_delay, _greeting_delay(first_sample, node.name))
    second_delay = 0.0 if first_sample is cluster else _greeting_delay(cluster, node.name)
    return first_delay if first_delay >= 1 else 0.0, second_delay


def _greeting_delay(cluster: Cluster, name: str) -> float:
    """Return how much longer the doctor waited for a port of this node than for those of the others."""
    route_ports = [(name in route.targets, route.probe) for route in all_configured_routes(cluster)]
    client_ports = [(node.name == name, node.greeting) for node in cluster.nodes]
    greetings = (*route_ports, *client_ports)
    waits = [(is_own, greeting.value.delay) for is_own, greeting in greetings if isinstance(greeting, Seen)]
    longest_wait = max((wait for _, wait in waits), default=0.0)
    longest_wait_for_others = max((wait for is_own, wait in waits if not is_own), default=0.0)
    return longest_wait - longest_wait_for_others
