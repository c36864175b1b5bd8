"""The full mesh: every server has a route to every other one."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Node,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    State,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_in, items_of, node_finding, require

from ..common.causes import DOWN, ISOLATED, on_same_node
from ..common.ongoing_complaints import FEWEST, UNREACHABLE
from ..common.route_targets import are_connected, host_of, is_connected
from ..common.wording import listing
from ..remedies.commands import restart
from ..remedies.network import dial_failure, port_probes

_MOVING = frozenset({State.CONTRADICTORY, State.TIMED_OUT, State.UNREACHABLE, State.INTERRUPTED})


@check(
    "RT006",
    name="route-mesh-partial",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.ROUTES, Kind.RUNNING, Kind.SERVER_NAME),
    explained_by=(*ISOLATED, *DOWN, *on_same_node("CF006", "RT003"), *on_same_node("RT002", severity=Severity.ERROR)),
    affects_requests=RequestEffect.LIKELY,
)
def route_mesh_partial(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Two running servers have no route between them.

    What it means: route messages travel one hop. The two nodes cannot replicate to each other, and Raft
    groups with a leader on one of them lose the other.

    How it is seen: the doctor compares ROUTEZ of each running server with the list of running servers. A route exists
    if one side reports it. A route younger than 2 s that the other side lacks does not count: it may be refused. A node
    that has lost all others is one finding. The cause is from the last 'Error trying to connect to route' in the logs.

    What else it could be: a server that started a few seconds ago. The doctor asks it a second time; use --wait to
    check again later. A server that greets but does not respond is not reported: it may be starting or stopping.

    By hand: check from each node whether the route port of the other is reachable. One open direction is enough,
    because either side can connect.

    Verify: `nats server list` shows the same number of routes for every server.
    """
    values = yield from require(cluster, lambda node: node.running)
    names = yield from require(cluster, lambda node: node.server_name)
    up = [node for node in cluster.nodes if node.name in values and values[node.name].value.up and node.name in names]
    for node in up:
        yield from gaps_in(node.name, node.routes)
    # a server that was up and then did not answer may start or stop, so the other end proves nothing
    steady = (node for node in up if isinstance(node.routes, Seen) or node.routes.state not in _MOVING)
    apart = [
        pair
        for pair in combinations(sorted(steady, key=lambda node: node.name), 2)
        if any(isinstance(node.routes, Seen) for node in pair) and not are_connected(*pair)
    ]
    # one node that has lost all others is one problem, not one for each of them
    alone = [node for node in up if len(up) > 2 and sum(node in pair for pair in apart) == len(up) - 1]  # noqa: PLR2004
    if len(alone) == 1:
        yield _missing(cluster, alone[0], [node for node in up if node is not alone[0]])
        apart = [pair for pair in apart if alone[0] not in pair]
    yield from (_missing(cluster, one, [other]) for one, other in apart)


def _missing(cluster: Cluster, node: Node, others: list[Node]) -> Finding:
    """Report a server that has no route to one other server, or to any."""
    other = others[0]
    is_alone = len(others) > 1
    both = f"{node.name} and {'the other nodes' if is_alone else other.name}"
    ways = [*((node, each) for each in others), *((each, node) for each in others)]
    lines = [(way[0].name, line) for way in ways if (line := _failed_dial(cluster, *way))]
    causes = dict(dial_failure(cluster, name, line.peer, line.error) for name, line in reversed(lines))
    probes = tuple(step for source, target in ways[: len(others) + 1] for step in port_probes(cluster, target, source))
    remedies = list(causes.values()) or [Remedy(f"Check that {both} can connect to each other's route port", probes)]
    # If the other end has lost all its peers, the quorum needs this node.
    may_be_cut_off = not isinstance(other.routes, Seen) and not is_connected(cluster, other)
    if is_alone or not may_be_cut_off:
        remedies.append(restart((node.name,), condition="the network works and the route is still missing"))
    return node_finding(
        title=(f"{node.name} has no route to any other node" if is_alone else f"{both} have no route to each other")
        + (f": {', '.join(causes)}" if causes else ""),
        detail="Its server is up, but its streams do not replicate. Writes through it may fail."
        if is_alone
        else "Both servers are up, but a stream that one of them leads cannot replicate to the other.",
        subject=Subject("route", node.name) if is_alone else _route(node, other),
        nodes=(node.name,) if is_alone else (node.name, other.name),
        evidence=(
            *(EvidenceEntry(name, line.where, "a connection", line.text) for name, line in lines),
            *_routes_of(node, others),
            *(entry for each in others for entry in _routes_of(each, (node,))),
        ),
        remedies=remedies,
        former_subjects=tuple(_route(node, each) for each in others if is_alone),
    )


def _failed_dial(cluster: Cluster, node: Node, other: Node) -> LogEvent | None:
    """Return the last logged attempt to connect. It can be old: until one succeeds, a server logs only each 3600th."""
    routes = items_of(node.configured_routes)
    addresses = [each.address for each in routes if other.name in each.targets]
    names = {*addresses, *map(host_of, addresses)}
    ports = tuple(f":{each.rpartition(':')[2]}" for each in addresses)
    # the log has the IP address of a name: it is that of this node if it cannot be another one's
    taken = {host_of(to.address) for to in routes} | {each.host for to in items_of(node.routes) for each in to.details}
    is_sure = all(each.is_up for each in cluster.nodes)

    def counts(event: LogEvent) -> bool:
        if event.about == UNREACHABLE:
            return event.peer in names or (is_sure and event.peer.endswith(ports) and host_of(event.peer) not in taken)
        return event.count >= FEWEST if event.kind is LogKind.ROUTE else event.peer == other.peer_name

    lines = (each for log in items_of(node.log) for each in log.events if counts(each))
    last = max(lines, key=lambda each: each.last_at or 0.0, default=None)
    return last if last and last.about == UNREACHABLE else None


def _route(one: Node, other: Node) -> Subject:
    return Subject("route", " <-> ".join(sorted((one.name, other.name))))


def _routes_of(node: Node, wanted: Iterable[Node]) -> Iterator[EvidenceEntry]:
    """Yield what a server reports of its routes."""
    if isinstance(node.routes, Seen):
        names = sorted(route.remote_name for route in node.routes.value)
        actual = f"routes to {listing(names)}" if names else "no routes"
        yield EvidenceEntry(node.name, "ROUTEZ", f"a route to {listing(each.name for each in wanted)}", actual)
