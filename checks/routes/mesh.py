"""The full mesh: every server has a route to every other one."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, combinations

from symphony_doctor.api import (
    AnyStep,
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
from ..common.route_targets import are_connected, connections_of, host_of, is_connected
from ..common.wording import listing
from ..remedies.commands import restart
from ..remedies.network import dial_failure, port_probes

_STARTING_OR_STOPPING = frozenset({State.CONTRADICTORY, State.TIMED_OUT, State.UNREACHABLE, State.INTERRUPTED})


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
    running = yield from require(cluster, lambda node: node.running)
    server_names = yield from require(cluster, lambda node: node.server_name)
    up = [
        node
        for node in cluster.nodes
        if node.name in running and running[node.name].value.up and node.name in server_names
    ]
    for node in up:
        yield from gaps_in(node.name, node.routes)
    disconnected_pairs = list(_disconnected_pairs(up))
    # one node that has lost all others is one problem, not one for each of them
    isolated = _only_isolated_node(up, disconnected_pairs)
    if isolated is not None:
        yield _missing_routes_finding(cluster, isolated, [node for node in up if node is not isolated])
        disconnected_pairs = [pair for pair in disconnected_pairs if isolated not in pair]
    for node, other in disconnected_pairs:
        yield _missing_routes_finding(cluster, node, [other])


def _disconnected_pairs(up: list[Node]) -> Iterator[tuple[Node, Node]]:
    """Yield the pairs of running nodes that have no route, according to at least one of the two."""
    # a server that was up and then did not respond may start or stop, so the other end proves nothing
    steady = [node for node in up if isinstance(node.routes, Seen) or node.routes.state not in _STARTING_OR_STOPPING]
    for node, other in combinations(sorted(steady, key=lambda node: node.name), 2):
        are_routes_known = isinstance(node.routes, Seen) or isinstance(other.routes, Seen)
        if are_routes_known and not are_connected(node, other):
            yield node, other


def _only_isolated_node(up: list[Node], disconnected_pairs: list[tuple[Node, Node]]) -> Node | None:
    """Return the node that has no route to any other one; ``None`` unless there is exactly one such node."""
    if len(up) <= 2:  # noqa: PLR2004 - of two nodes, neither is the isolated one
        return None
    isolated = []
    for node in up:
        missing_count = sum(node in pair for pair in disconnected_pairs)
        if missing_count == len(up) - 1:
            isolated.append(node)
    return isolated[0] if len(isolated) == 1 else None


def _missing_routes_finding(cluster: Cluster, node: Node, others: list[Node]) -> Finding:
    """Return the finding that ``node`` has no route to ``others``: either one other node, or all of them.

    If the logs show why the servers cannot connect, the title names these causes, and each has its own remedy.
    Otherwise the remedy is to test the route ports. A restart of ``node`` follows, unless that could cost the
    quorum.
    """
    other = others[0]
    is_isolated = len(others) > 1
    failed_dials = _failed_dials(cluster, node, others)
    # in reverse, so that the first failure with each cause provides the remedy
    remedy_by_cause = dict(dial_failure(cluster, name, dial.peer, dial.error) for name, dial in reversed(failed_dials))
    if is_isolated:
        title = f"{node.name} has no route to any other node"
        detail = "Its server is up, but its streams do not replicate. Writes through it may fail."
    else:
        title = f"{node.name} and {other.name} have no route to each other"
        detail = "Both servers are up, but a stream that one of them leads cannot replicate to the other."
    if remedy_by_cause:
        title += f": {', '.join(remedy_by_cause)}"
    remedies = list(remedy_by_cause.values()) or [_probe_route_ports(cluster, node, others)]
    # if the other end may have lost all its peers, the quorum needs this node, so it must not restart
    may_other_be_cut_off = not isinstance(other.routes, Seen) and not is_connected(cluster, other)
    if is_isolated or not may_other_be_cut_off:
        remedies.append(restart((node.name,), condition="the network works and the route is still missing"))
    evidence = [EvidenceEntry(name, dial.where, "a connection", dial.text) for name, dial in failed_dials]
    evidence += _routes_of(node, others)
    for peer in others:
        evidence += _routes_of(peer, (node,))
    return node_finding(
        title=title,
        detail=detail,
        subject=Subject("route", node.name) if is_isolated else _route_subject(node, other),
        nodes=(node.name,) if is_isolated else (node.name, other.name),
        evidence=evidence,
        remedies=remedies,
        # earlier releases reported each route by itself, and the mutes for those subjects still apply
        former_subjects=tuple(_route_subject(node, peer) for peer in others) if is_isolated else (),
    )


def _probe_route_ports(cluster: Cluster, node: Node, others: list[Node]) -> Remedy:
    """Return the remedy that tries the route ports of the other nodes from ``node``, and its own from one of them."""
    probes: list[AnyStep] = []
    for other in others:
        probes += port_probes(cluster, other, node)
    probes += port_probes(cluster, node, others[0])
    peers = "the other nodes" if len(others) > 1 else others[0].name
    return Remedy(f"Check that {node.name} and {peers} can connect to each other's route port", tuple(probes))


def _failed_dials(cluster: Cluster, node: Node, others: list[Node]) -> list[tuple[str, LogEvent]]:
    """Return the last failed dial from ``node`` to each other node and back, each with the node that logged it."""
    directions = [(node, other) for other in others] + [(other, node) for other in others]
    dials = ((source.name, _failed_dial(cluster, source, target)) for source, target in directions)
    return [(name, dial) for name, dial in dials if dial is not None]


def _failed_dial(cluster: Cluster, node: Node, other: Node) -> LogEvent | None:
    """Return the last line in the log of ``node`` that says that it cannot reach the route port of ``other``.

    The line can be old: until an attempt succeeds, a server logs only every 3600th. Return ``None`` if there is no such
    line, or if a later line about that peer or about another route error supersedes it.
    """
    routes = items_of(node.configured_routes)
    addresses = [route.address for route in routes if other.name in route.targets]
    addresses_and_hosts = {*addresses, *map(host_of, addresses)}
    port_suffixes = tuple(f":{address.rpartition(':')[2]}" for address in addresses)
    identified_hosts = {host_of(route.address) for route in routes}
    identified_hosts |= {connection.host for connection in connections_of(items_of(node.routes))}
    are_all_up = all(member.is_up for member in cluster.nodes)

    def is_address_of_other(address: str) -> bool:
        # The log has the IP address that a route's host name resolved to. An unknown host with the right port is the
        # other node, unless it can belong to a third node that is not up.
        is_resolved_name = are_all_up and address.endswith(port_suffixes) and host_of(address) not in identified_hosts
        return address in addresses_and_hosts or is_resolved_name

    def is_failed_dial_or_supersedes_one(event: LogEvent) -> bool:
        if event.about == UNREACHABLE:
            return is_address_of_other(event.peer)
        if event.kind is LogKind.ROUTE:
            return event.count >= FEWEST  # another route error, repeated too often to be a coincidence
        return event.peer == other.peer_name

    events = chain.from_iterable(log.events for log in items_of(node.log))
    last = max(filter(is_failed_dial_or_supersedes_one, events), key=lambda event: event.last_at or 0.0, default=None)
    return last if last and last.about == UNREACHABLE else None


def _route_subject(node: Node, other: Node) -> Subject:
    return Subject("route", " <-> ".join(sorted((node.name, other.name))))


def _routes_of(node: Node, wanted: Iterable[Node]) -> Iterator[EvidenceEntry]:
    """Yield what a server reports of its routes."""
    if isinstance(node.routes, Seen):
        names = sorted(route.remote_name for route in node.routes.value)
        actual = f"routes to {listing(names)}" if names else "no routes"
        yield EvidenceEntry(node.name, "ROUTEZ", f"a route to {listing(peer.name for peer in wanted)}", actual)
