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
    plural,
    size_words,
)
from symphony_doctor.internal_api import gaps_of, items_of, node_finding, node_of, require, timing

from ..common.causes import DIVIDED, ISOLATED, SLOW_SERVER, on_same_node
from ..common.route_pools import RouteEnd, counted_routes, expected_connections, lacks_connections, route_ends
from ..common.samples import earlier_sample, seconds_between
from ..common.wording import account_words, listing
from ..remedies.commands import report, restart
from ..remedies.network import pings, port_probes

_MESSAGE_OVERHEAD = 64
"""Bytes of subject and protocol that a message is assumed to have: ROUTEZ counts only payloads as sent."""


def _gaps(cluster: Cluster) -> Iterator[Gap]:
    yield from require(cluster, counted_routes)
    yield from gaps_of(cluster, Kind.SERVER)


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
        is_settling = any(each.age < settling_seconds for end in pair for each in end.route.details)
        if lacks_connections(cluster, pair) and not is_settling:
            yield _incomplete(cluster, pair)


def _incomplete(cluster: Cluster, pair: tuple[RouteEnd, RouteEnd]) -> Finding:
    route = min((end.route for end in pair), key=lambda each: each.connections)
    pinned, pool = expected_connections(cluster, pair)
    one, other = (end.node for end in pair)
    expected = pool + len(pinned)
    unrouted = sorted(pinned.difference(route.accounts))
    if pair[0].server.system_account in unrouted:
        detail = "The connection of the system account is missing, so streams do not replicate between these nodes."
    elif unrouted:
        names = listing(account_words(cluster, each) for each in unrouted)
        detail = f"Messages of {names} between these nodes will be dropped without an error."
    else:
        detail = (
            f"Messages of about {expected - route.connections} in {pool} accounts between these nodes will be dropped "
            "without an error."
        )
    return node_finding(
        title=f"The route between {one.name} and {other.name} has {route.connections} of {expected} connections",
        detail=detail,
        subject=Subject("route", f"{one.name} <-> {other.name}"),
        evidence=(
            EvidenceEntry(
                end.node.name, "ROUTEZ", f"{expected} connections", plural(end.route.connections, "connection")
            )
            for end in pair
        ),
        remedies=(
            Remedy(
                f"Open the route port between {one.name} and {other.name} for new connections, without a restart",
                (*port_probes(cluster, other, one), *port_probes(cluster, one, other)),
            ),
            restart((one.name,), condition="both ports are reachable and the connection is still missing"),
        ),
    )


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
    earlier = route_ends(earlier_sample(cluster))
    before = {(end.node.name, end.route.remote_id): _round_trip(end.route) for pair in earlier for end in pair}
    for pair in route_ends(cluster):
        one, other = (end.node.name for end in pair)
        trips = {end.node.name: _round_trip(end.route) for end in pair}
        if min(trips.values()) > most_round_trip:
            expected = f"a round trip of at most {most_round_trip:g} s"
            is_measured_twice = seconds_between(cluster) >= timing.ROUTE_PING and all(
                most_round_trip < before.get((end.node.name, end.route.remote_id), 0.0) != trips[end.node.name]
                for end in pair
            )
            yield node_finding(
                title=f"The route between {one} and {other} has a round trip of {min(trips.values()) * 1000:,.0f} ms",
                detail="Each write that needs both nodes takes at least this long."
                + ("" if is_measured_twice else " It was measured once. Confirm it with --samples 2 --interval 35s."),
                subject=Subject("route", f"{one} <-> {other}"),
                evidence=(EvidenceEntry(name, "ROUTEZ", expected, f"{trip:g} s") for name, trip in trips.items()),
                remedies=_check_network(cluster, one, other),
                severity=None if is_measured_twice else Severity.INFO,
            )
        for end, target in zip(pair, (other, one), strict=True):
            waiting = [
                each.pending_bytes
                for each in end.route.details
                if each.pending_bytes >= most_pending_bytes
                and _lasts(cluster, end, each, most_pending_bytes, most_wait_seconds)
            ]
            if waiting:
                yield _backlog(cluster, end.node.name, target, max(waiting), most_pending_bytes)


def _round_trip(route: Route) -> float:
    """Return the shortest round trip of the connections: a busy moment delays single pings, a slow network all."""
    return min((each.round_trip for each in route.details if each.round_trip), default=0.0)


def _lasts(cluster: Cluster, end: RouteEnd, now: RouteConnection, least_bytes: int, least_seconds: float) -> bool:
    """Tell whether a backlog was in the earlier sample too, and drains slowly. One sample alone is a suspicion."""
    if not isinstance(cluster.earlier, Seen):
        return True
    routes = items_of(node_of(earlier_sample(cluster), end.node.name).routes)
    same = (each for route in routes if route.remote_id == end.route.remote_id for each in route.details)
    before = next((each for each in same if each.number == now.number), None)
    if before is None or before.pending_bytes < least_bytes:
        return False
    added = now.sent_bytes - before.sent_bytes + _MESSAGE_OVERHEAD * (now.sent_messages - before.sent_messages)
    drained = added + before.pending_bytes - now.pending_bytes
    return now.pending_bytes * seconds_between(cluster) >= drained * least_seconds


def _backlog(cluster: Cluster, source: str, target: str, size: int, most: int) -> Finding:
    return node_finding(
        title=f"The route from {source} to {target} has a backlog of {size_words(size, is_short=True)}",
        detail=f"Messages reach {target} seconds late. They will be dropped if the server closes the route.",
        subject=Subject("route", f"{source} -> {target}"),
        nodes=(source, target),
        evidence=EvidenceEntry(source, "ROUTEZ", f"less than {most:,} pending bytes", f"{size:,}"),
        remedies=_check_network(cluster, source, target),
    )


def _check_network(cluster: Cluster, one: str, other: str) -> Remedy:
    return Remedy(
        f"Check the network between {one} and {other} for packet loss, a saturated link or traffic shaping",
        (*pings(cluster, (one, other)), report("routes")),
    )
