"""The connections that make up a route: all of them exist, and each delivers in time."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Remedy,
    RequestEffect,
    Route,
    RouteConnection,
    Seen,
    Severity,
    Subject,
    check,
    format_size,
    plural,
)
from symphony_doctor.internal_api import about_members, gaps_of, items_of, node_finding, node_of, require, timing

from ..common.causes import DIVIDED, ISOLATED, SLOW_SERVER, on_same_node
from ..common.route_pools import RouteEnd, counted_routes, expected_connections, lacks_connections, route_ends
from ..common.route_targets import connections_of
from ..common.samples import earlier_sample, seconds_between
from ..common.wording import account_text, listing
from ..remedies.commands import report, restart
from ..remedies.network import pings, port_probes

_MESSAGE_OVERHEAD = 64
"""Bytes of subject and protocol that a message is assumed to have: ROUTEZ counts only payloads as sent."""


def _gaps(cluster: Cluster) -> Iterator[Gap]:
    yield from require(cluster, counted_routes)
    yield from gaps_of(cluster, Kind.SERVER)


@about_members
@check(
    "RT011",
    name="route-pool-incomplete",
    severity=Severity.ERROR,
    transient=True,
    must_last=True,
    needs=(Kind.ROUTES, Kind.SERVER),
    explained_by=(*DIVIDED, *ISOLATED, *on_same_node("RT002", "RT003", severity=Severity.ERROR)),
    affects_requests=RequestEffect.LIKELY,
)
def route_pool_incomplete(cluster: Cluster, *, settling_seconds: float = 10) -> Iterator[Finding | Gap]:
    """The route between two servers lacks some of its connections.

    What it means: each account uses one connection of a route. The messages of the accounts on a missing connection
    are lost between the two nodes, and clients get no error. All other accounts work, so the cluster looks healthy.

    How it is seen: ROUTEZ must list cluster.pool_size connections, 3 by default, and one for each pinned account. The
    system account is always pinned. A route that got a connection within settling_seconds is still being set up.

    What else it could be: a reload that changed cluster.accounts on one node only.

    By hand: a firewall usually keeps established connections and blocks new ones. Open the route port between the two
    hosts. The servers then connect again within seconds. If the port is open, restart one of the two nodes.

    Verify: `nats server list` shows the same number of routes for every server.
    """
    yield from _gaps(cluster)
    for pair in route_ends(cluster):
        connections = connections_of(end.route for end in pair)
        is_settling = any(connection.age < settling_seconds for connection in connections)
        if lacks_connections(cluster, pair) and not is_settling:
            yield _incomplete_pool_finding(cluster, pair)


def _incomplete_pool_finding(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> Finding:
    """Return the finding for a route that lacks connections. Its detail says which accounts lose messages.

    A pinned account has a connection of its own, and all other accounts are spread over the pool.
    """
    # the end that reports fewer connections
    route = min((end.route for end in pair), key=lambda reported: reported.connections)
    pinned_accounts, pool_size = expected_connections(cluster, pair)
    node, other = (end.node for end in pair)
    expected = pool_size + len(pinned_accounts)
    unrouted_accounts = sorted(pinned_accounts.difference(route.accounts))
    if pair[0].server.system_account in unrouted_accounts:
        detail = "The connection of the system account is missing, so streams do not replicate between these nodes."
    elif unrouted_accounts:
        names = listing(account_text(cluster, account) for account in unrouted_accounts)
        detail = f"Messages of {names} between these nodes will be dropped without an error."
    else:
        detail = (
            f"Messages of about {expected - route.connections} in {pool_size} accounts between these nodes "
            "will be dropped without an error."
        )
    return node_finding(
        title=f"The route between {node.name} and {other.name} has {route.connections} of {expected} connections",
        detail=detail,
        subject=Subject("route", f"{node.name} <-> {other.name}"),
        evidence=(
            EvidenceEntry(
                end.node.name, "ROUTEZ", f"{expected} connections", plural(end.route.connections, "connection")
            )
            for end in pair
        ),
        remedies=(
            Remedy(
                f"Open the route port between {node.name} and {other.name} for new connections, without a restart",
                (*port_probes(cluster, other, node), *port_probes(cluster, node, other)),
            ),
            restart((node.name,), condition="both ports are reachable and the connection is still missing"),
        ),
    )


@about_members
@check(
    "RT012",
    name="route-slow",
    severity=Severity.WARNING,
    must_last=True,
    needs=(Kind.ROUTES, Kind.SERVER),
    explained_by=SLOW_SERVER,
    affects_requests=RequestEffect.LIKELY,
)
def route_slow(
    cluster: Cluster, *, most_round_trip: float = 0.75, most_pending_bytes: int = 2**20, most_wait_seconds: float = 2
) -> Iterator[Finding | Gap]:
    """The route between two servers has a long round trip, or a backlog that does not drain.

    What it means: each write waits for a second node, so clients time out. If heartbeats are 4 seconds late, streams
    elect new leaders. A server closes a route that it cannot write to for 10 seconds.

    How it is seen: ROUTEZ reports both for each connection. The round trip counts if all connections of the route are
    above most_round_trip seconds on both servers. The default is more than any distance causes; lower it for nodes in
    one data centre. A server measures it every 30 seconds, so it is information until a second measurement agrees:
    use --samples 2 --interval 35s. A backlog counts if two samples show most_pending_bytes, and the connection needs at
    least most_wait_seconds to send it.

    What else it could be: a replica that copies a large stream over a slow link, or a short pause of the network.

    By hand: look for packet loss, a saturated link or traffic shaping between the two hosts. Also check that the
    receiving server has enough processor time.

    Verify: `nats server report routes` shows short round trips.
    """
    yield from _gaps(cluster)
    earlier_trips = _round_trips(earlier_sample(cluster))
    # a pair is the two ends of one route, each as its own server reports it
    for pair in route_ends(cluster):
        first, second = pair
        if all(_round_trip(end.route) > most_round_trip for end in pair):
            is_confirmed = _is_measured_twice(cluster, pair, earlier_trips, most_round_trip)
            yield _round_trip_finding(cluster, pair, most_round_trip, is_confirmed=is_confirmed)
        for sender, receiver in ((first, second), (second, first)):
            backlogs = _persistent_backlogs(cluster, sender, most_pending_bytes, most_wait_seconds)
            if backlogs:
                yield _backlog_finding(cluster, sender.node.name, receiver.node.name, max(backlogs), most_pending_bytes)


def _round_trips(cluster: Cluster) -> dict[tuple[str, str], float]:
    """Return the round trip at each end of each route, by the node's name and the ID of the remote server."""
    trips: dict[tuple[str, str], float] = {}
    for pair in route_ends(cluster):
        trips |= {(end.node.name, end.route.remote_id): _round_trip(end.route) for end in pair}
    return trips


def _persistent_backlogs(cluster: Cluster, sender: RouteEnd, min_bytes: int, min_seconds: float) -> list[int]:
    """Return the unsent bytes of each connection of a route that has a backlog of ``min_bytes`` and does not drain."""
    large = (connection for connection in sender.route.details if connection.pending_bytes >= min_bytes)
    return [
        connection.pending_bytes
        for connection in large
        if _is_persistent(cluster, sender, connection, min_bytes, min_seconds)
    ]


def _is_measured_twice(
    cluster: Cluster, pair: tuple[RouteEnd, RouteEnd], earlier_trips: dict[tuple[str, str], float], max_seconds: float
) -> bool:
    """Tell whether both servers had a round trip above ``max_seconds`` in the earlier sample too, from another ping.

    ``earlier_trips`` are by node and ID of the remote server. An unchanged value is the same measurement.
    """
    # the servers measure only with each ping, and the samples are too close for a new one
    if seconds_between(cluster) < timing.ROUTE_PING:
        return False
    for end in pair:
        earlier_trip = earlier_trips.get((end.node.name, end.route.remote_id), 0.0)
        if earlier_trip <= max_seconds or earlier_trip == _round_trip(end.route):
            return False
    return True


def _round_trip_finding(
    cluster: Cluster, pair: tuple[RouteEnd, RouteEnd], max_seconds: float, *, is_confirmed: bool
) -> Finding:
    """Return the finding for a long round trip. It is only information until a second measurement confirms it."""
    first, second = (end.node.name for end in pair)
    trips = {end.node.name: _round_trip(end.route) for end in pair}
    expected = f"a round trip of at most {max_seconds:g} s"
    detail = "Each write that needs both nodes takes at least this long."
    if not is_confirmed:
        detail += " It was measured once. Confirm it with --samples 2 --interval 35s."
    return node_finding(
        title=f"The route between {first} and {second} has a round trip of {min(trips.values()) * 1000:,.0f} ms",
        detail=detail,
        subject=Subject("route", f"{first} <-> {second}"),
        evidence=(EvidenceEntry(name, "ROUTEZ", expected, f"{trip:g} s") for name, trip in trips.items()),
        remedies=_check_network(cluster, first, second),
        severity=None if is_confirmed else Severity.INFO,
    )


def _round_trip(route: Route) -> float:
    """Return the shortest round trip of the connections: a busy moment delays single pings, a slow network all."""
    return min((connection.round_trip for connection in route.details if connection.round_trip), default=0.0)


def _is_persistent(cluster: Cluster, end: RouteEnd, now: RouteConnection, min_bytes: int, min_seconds: float) -> bool:
    """Tell whether the backlog of a route's connection persists, and is not just a burst.

    ``now`` is the connection in the present sample, as the server ``end`` reports it. The backlog persists if the
    earlier sample had at least ``min_bytes`` too, and sending the present one takes ``min_seconds`` or more at the rate
    between the samples. Without an earlier sample nothing can refute it, so the result is true.
    """
    if not isinstance(cluster.earlier, Seen):
        return True
    earlier_routes = items_of(node_of(earlier_sample(cluster), end.node.name).routes)
    earlier_connections = connections_of(route for route in earlier_routes if route.remote_id == end.route.remote_id)
    before = next((connection for connection in earlier_connections if connection.number == now.number), None)
    if before is None or before.pending_bytes < min_bytes:
        return False
    # ``sent_bytes`` counts a payload as soon as it is queued. Unlike ``pending_bytes``, it omits the subject and the
    # protocol text of each message, so an estimate of those is added
    queued_bytes = now.sent_bytes - before.sent_bytes + _MESSAGE_OVERHEAD * (now.sent_messages - before.sent_messages)
    drained_bytes = queued_bytes + before.pending_bytes - now.pending_bytes
    # pending_bytes / (drained_bytes / seconds) >= min_seconds, without a division by zero
    return now.pending_bytes * seconds_between(cluster) >= drained_bytes * min_seconds


def _backlog_finding(cluster: Cluster, source: str, target: str, size: int, max_bytes: int) -> Finding:
    """Return the finding for a route on which ``size`` bytes wait to be sent from ``source`` to ``target``."""
    return node_finding(
        title=f"The route from {source} to {target} has a backlog of {format_size(size, is_short=True)}",
        detail=f"Messages reach {target} seconds late. They will be dropped if the server closes the route.",
        subject=Subject("route", f"{source} -> {target}"),
        nodes=(source, target),
        evidence=EvidenceEntry(source, "ROUTEZ", f"less than {max_bytes:,} pending bytes", f"{size:,}"),
        remedies=_check_network(cluster, source, target),
    )


def _check_network(cluster: Cluster, node: str, other: str) -> Remedy:
    return Remedy(
        f"Check the network between {node} and {other} for packet loss, a saturated link or traffic shaping",
        (*pings(cluster, (node, other)), report("routes")),
    )
