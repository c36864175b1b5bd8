"""Routes that break although both servers run."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Finding,
    Gap,
    Iterator,
    Kind,
    Log,
    LogEvent,
    LogKind,
    Node,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import (
    ROUTE_ENDED,
    about_members,
    items_of,
    last_start,
    node_finding,
    read_at,
    require,
)

from ..common.causes import SLOW_SERVER, anywhere, on_same_node
from ..common.ongoing_complaints import AFTER_START, events_of, logged_lines, recent_events
from ..common.route_targets import host_of, targets_of
from ..common.wording import by_server_name, listing, minute_text
from ..remedies.commands import LIST_SERVERS
from ..remedies.network import pings

_LOG_PRECISION = 1.0
"""Seconds by which a line can seem later than the connection that followed it."""


@about_members
@check(
    "RT010",
    name="route-unstable",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    explained_by=(*SLOW_SERVER, *anywhere("SV008", "RT004"), *on_same_node("RT011")),
    affects_requests=RequestEffect.LIKELY,
)
def route_unstable(
    cluster: Cluster, *, least_losses: float = 3, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """The route between two running servers breaks repeatedly.

    What it means: each time, streams and the meta group can lose their leaders, and clients wait. Afterwards, all
    routes are up again, so nothing else shows it.

    How it is seen: the log contains 'Router connection closed' with 'Read Error', 'Write Error', 'Stale Connection' or
    'Slow Consumer' at least least_losses times for one server, with less than an hour between them, the last time
    within recent_seconds. Losses before the last start of the other server do not count. If that start is unknown,
    the last time that this server closed a route itself stands for it.
    A health check of the route port causes the same line, with only an address. So an address counts only if a route
    to it was reconnected after the line (ROUTEZ), or else if it is in the routes of nats.config.

    What else it could be: a machine that was suspended several times. A few of the attempts that a server refuses for
    a wrong password also end so. Losses in the midst of such refusals do not count: see RT008.

    By hand: look for packet loss between the two machines, and for firewalls that close connections.

    Verify: the log contains no further 'Router connection closed'.
    """
    logs = yield from require(cluster, lambda node: node.log)
    nodes_by_server_name = by_server_name(cluster)
    losses_by_pair: dict[tuple[str, ...], list[tuple[str, LogEvent]]] = {}
    for node, peer_name, event in _repeated_losses(cluster, logs, least_losses, recent_seconds):
        peer_node = nodes_by_server_name.get(peer_name)
        if _has_other_explanation(node, peer_node):
            continue
        # a restart of the peer breaks its routes too, so count only the losses since its last start
        losses = _losses_after(event, _last_restart(node, peer_name, peer_node))
        if losses.count >= least_losses and not _are_refused_attempts(cluster, node, peer_name, losses):
            other_end = peer_node.name if peer_node else peer_name
            pair = tuple(sorted({node.name, other_end}))
            losses_by_pair.setdefault(pair, []).append((node.name, losses))
    if losses_by_pair:
        yield _unstable_routes_finding(cluster, losses_by_pair)


def _repeated_losses(
    cluster: Cluster, logs: Mapping[str, Seen[tuple[Log, ...]]], least_losses: float, recent_seconds: float
) -> Iterator[tuple[Node, str, LogEvent]]:
    """Yield the node, the name of the other server, and the log event for each route that was recently lost many times.

    An event is a series of equal log lines about one peer, with their count. Nodes that are down are left out, and so
    are lost connections that did not come from a server.
    """
    for name, event in recent_events(cluster, logs, LogKind.ROUTE_LOST, recent_seconds):
        node = cluster.node(name)
        if node is None or node.is_down or event.count < least_losses:
            continue
        peer_name = _lost_peer_name(cluster, node, event)
        if peer_name is not None:
            yield node, peer_name, event


def _has_other_explanation(node: Node, peer: Node | None) -> bool:
    """Tell whether a node has lost its route because the peer is down, or because two servers have the same name.

    In the second case, the log seems to show a route from the node to itself. Check RT004 reports the duplicate name.
    """
    return peer is not None and (peer.name == node.name or peer.is_down)


def _lost_peer_name(cluster: Cluster, node: Node, event: LogEvent) -> str | None:
    """Return the name of the server whose route was lost; ``None`` if the connection did not come from a server.

    The log line contains either a server name or only an address. A health check of the route port also causes a line
    with an address. So an address counts only if a route to it was reconnected after the line. If the single
    connections of the routes are unknown, the address must be in the configured routes instead.
    """
    host = event.peer.strip("[]")
    # the name of a server can look like an address too
    is_server_name = not is_address(host) or event.peer in by_server_name(cluster)
    if is_server_name:
        return event.peer
    are_connections_known = any(route.details for route in items_of(node.routes))
    if not are_connections_known:
        return _configured_at(cluster, node, host)
    return _server_reconnected_after(cluster, node, host, event)


def _server_reconnected_after(cluster: Cluster, node: Node, host: str, loss: LogEvent) -> str | None:
    """Return the name of the server at ``host`` to which a node has a route connection that is newer than a loss."""
    seconds_since_loss = read_at(cluster, node.routes) - (loss.last_at or 0.0) + _LOG_PRECISION
    for route in items_of(node.routes):
        if any(connection.host == host and connection.age <= seconds_since_loss for connection in route.details):
            return route.remote_name
    return None


def _configured_at(cluster: Cluster, node: Node, host: str) -> str | None:
    """Return the server name of the only node that a node has a route to at that host."""
    routes = items_of(node.configured_routes)
    names = targets_of(route for route in routes if host_of(route.address) == host) - {node.name}
    other = cluster.node(names.pop()) if len(names) == 1 else None
    return other.peer_name if other is not None else None


def _are_refused_attempts(cluster: Cluster, node: Node, peer: str, losses: LogEvent) -> bool:
    """Tell whether some lost routes were only attempts to connect that a server refused for a wrong password.

    The server logs most such attempts as refusals, but a few of them as lost routes. So the losses are explained if the
    node has logged more refusals than losses for the same address, throughout the same period.

    ``losses`` and ``refusals`` are each a series of equal lines in the log of ``node``.
    """
    for refusals in events_of(items_of(node.log), LogKind.ROUTE):
        are_many_refused_logins = refusals.about == "authorization" and refusals.count > losses.count
        is_same_address = f" {refusals.peer}:" in losses.text
        if not are_many_refused_logins or not is_same_address:
            continue
        # the routes in nats.config may show which server is at that address; ``None`` if they do not
        refused_server = _configured_at(cluster, node, refusals.peer.strip("[]"))
        may_be_same_peer = refused_server in {None, peer}
        if _spans(refusals, losses) and may_be_same_peer:
            return True
    return False


def _spans(outer: LogEvent, inner: LogEvent) -> bool:
    """Tell whether one series of log lines began before another and ended after it, within the precision of a log."""
    began_before = (outer.first_at or 0.0) <= (inner.first_at or 0.0) + _LOG_PRECISION
    ended_after = (inner.last_at or 0.0) <= (outer.last_at or 0.0) + _LOG_PRECISION
    return began_before and ended_after


def _last_restart(node: Node, peer: str, other: Node | None) -> float:
    """Return when the other server last started, else when the log of a node shows its shutdown; 0 if unknown."""
    if other is not None and (started_at := last_start(other)):
        return started_at
    events = events_of(items_of(node.log), LogKind.OTHER)
    ends = (event.last_at or 0.0 for event in events if event.about == ROUTE_ENDED and event.peer == peer)
    return max(ends, default=0.0)


def _losses_after(event: LogEvent, restart: float) -> LogEvent:
    """Return an event without the losses before a restart. Older bundles have only the time of the last one."""
    if (event.last_at or 0.0) < restart + AFTER_START:
        return replace(event, count=0)
    later = tuple(lost_at for lost_at in event.times if lost_at > restart + _LOG_PRECISION)
    if later == event.times:
        return event
    return replace(event, count=len(later), first_at=min(later, default=None), times=later)


def _unstable_routes_finding(
    cluster: Cluster, losses_by_pair: dict[tuple[str, ...], list[tuple[str, LogEvent]]]
) -> Finding:
    """Return one finding for all pairs of servers whose route breaks. Each log event is paired with its node.

    If several pairs have one server in common, the title names that server.
    """
    pairs = list(losses_by_pair)
    names = tuple(sorted(set(chain.from_iterable(pairs))))
    in_all_pairs = sorted(set(names).intersection(*pairs))
    if len(pairs) > 1 and in_all_pairs:
        routes = f"The routes of {in_all_pairs[0]}"
    else:
        routes = f"The routes between {listing(names)}"
    events = list(chain.from_iterable(losses_by_pair.values()))
    worst = max((event for _, event in events), key=lambda event: event.count)
    return node_finding(
        title=f"{routes} broke {worst.count} times in {minute_text(worst.lasted or 0.0)}",
        detail="Each time, streams can lose their leaders, and clients wait.",
        subject=Subject("route", " ".join(names)),
        nodes=(name for name in names if cluster.node(name) is not None),
        evidence=logged_lines(events[:10], "a route that stays open"),
        remedies=Remedy(
            "Check the network between these nodes for packet loss, and firewalls for time limits",
            (*pings(cluster, pairs[0]), LIST_SERVERS),
        ),
    )
