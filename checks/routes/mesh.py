"""The full mesh: every server has a route to every other one."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from itertools import chain, combinations

from symphony_doctor.api import (
    AnyStep,
    Cluster,
    EvidenceEntry,
    EvidenceState,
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
    Subject,
    check,
)
from symphony_doctor.internal_api import about_members, gaps_in, items_of, node_finding, require

from ..common.causes import DOWN, ISOLATED, on_same_node
from ..common.ongoing_complaints import FEWEST, UNREACHABLE
from ..common.route_targets import are_connected, connections_of, host_of, is_connected
from ..common.wording import listing
from ..remedies.commands import restart
from ..remedies.network import dial_failure, port_probes

_STARTING_OR_STOPPING = frozenset(
    {EvidenceState.CONTRADICTORY, EvidenceState.TIMED_OUT, EvidenceState.UNREACHABLE, EvidenceState.INTERRUPTED}
)


@about_members
@check(
    "RT006",
    name="route-mesh-partial",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.ROUTES, Kind.RUNNING, Kind.SERVER_NAME),
    explained_by=(
        *ISOLATED,
        *DOWN,
        *on_same_node("CF006", "RT003", "DL001"),
        *on_same_node("RT002", severity=Severity.ERROR),
    ),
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
    up = yield from _running_nodes(cluster)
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


def _running_nodes(cluster: Cluster) -> Generator[Gap, None, list[Node]]:
    """Return the nodes whose server runs and has a known name. Yield a gap for each node where either is unknown."""
    running = yield from require(cluster, lambda node: node.running)
    server_names = yield from require(cluster, lambda node: node.server_name)
    return [
        node
        for node in cluster.nodes
        if node.name in running and running[node.name].value.up and node.name in server_names
    ]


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
    is_isolated = len(others) > 1
    if is_isolated:
        title = f"{node.name} has no route to any other node"
        detail = "Its server is up, but its streams do not replicate. Writes through it may fail."
        subject = Subject("route", node.name)
        nodes = [node.name]
        # earlier releases reported each route by itself, and the mutes for those subjects still apply
        former_subjects = tuple(_route_subject(node, peer) for peer in others)
    else:
        title = f"{node.name} and {others[0].name} have no route to each other"
        detail = "Both servers are up, but a stream that one of them leads cannot replicate to the other."
        subject = _route_subject(node, others[0])
        nodes = [node.name, others[0].name]
        former_subjects = ()

    failed_dials = _failed_dials(cluster, node, others)
    # in reverse, so that the first failure with each cause provides the remedy
    remedy_by_cause = dict(dial_failure(cluster, name, dial.peer, dial.error) for name, dial in reversed(failed_dials))
    if remedy_by_cause:
        title += f": {', '.join(remedy_by_cause)}"
    remedies = list(remedy_by_cause.values()) or [_probe_route_ports(cluster, node, others)]
    # if the other end may have lost all its peers, the quorum needs this node, so it must not restart
    if is_isolated or not _may_be_cut_off(cluster, others[0]):
        remedies.append(restart((node.name,), condition="the network works and the route is still missing"))
    return node_finding(
        title=title,
        detail=detail,
        subject=subject,
        nodes=tuple(nodes),
        evidence=_missing_routes_evidence(node, others, failed_dials),
        remedies=remedies,
        former_subjects=former_subjects,
    )


def _may_be_cut_off(cluster: Cluster, node: Node) -> bool:
    """Tell whether a node may have lost all its peers: its own routes are unknown, and no other route leads to it."""
    return not isinstance(node.routes, Seen) and not is_connected(cluster, node)


def _missing_routes_evidence(
    node: Node, others: list[Node], failed_dials: Iterable[tuple[str, LogEvent]]
) -> list[EvidenceEntry]:
    """Return the log lines about failed attempts to connect, and then the routes that each of the nodes reports."""
    evidence = [EvidenceEntry(name, dial.where, "a connection", dial.text) for name, dial in failed_dials]
    evidence += _routes_of(node, others)
    for peer in others:
        evidence += _routes_of(peer, (node,))
    return evidence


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

    The line can be old, because a server logs only every 3600th failed attempt. Return ``None`` if there is no such
    line, or if a later line about that peer or about another route error supersedes it.
    """
    is_address_of_other = _route_address_test(cluster, node, other)

    def is_failed_dial_or_supersedes_one(event: LogEvent) -> bool:
        if event.about == UNREACHABLE:
            return is_address_of_other(event.peer)
        if event.kind is LogKind.ROUTE:
            return event.count >= FEWEST  # another route error, repeated too often to be a coincidence
        return event.peer == other.peer_name

    events = chain.from_iterable(log.events for log in items_of(node.log))
    last = max(filter(is_failed_dial_or_supersedes_one, events), key=lambda event: event.last_at or 0.0, default=None)
    return last if last and last.about == UNREACHABLE else None


def _route_address_test(cluster: Cluster, node: Node, other: Node) -> Callable[[str], bool]:
    """Return a function that tells whether an address in the log of ``node`` is the route port of ``other``.

    A route can say ``node2:6222`` while the log has the resolved ``10.0.0.2:6222``. So an unknown host with the right
    port also counts, but only if all nodes are up. Otherwise it could belong to a third node that is down.
    """
    addresses = [route.address for route in items_of(node.configured_routes) if other.name in route.targets]
    addresses_and_hosts = {*addresses, *map(host_of, addresses)}
    port_suffixes = tuple(f":{address.rpartition(':')[2]}" for address in addresses)
    known_hosts = _hosts_of_routes(node)
    are_all_up = all(member.is_up for member in cluster.nodes)

    def is_address_of_other(address: str) -> bool:
        if address in addresses_and_hosts:
            return True
        return are_all_up and address.endswith(port_suffixes) and host_of(address) not in known_hosts

    return is_address_of_other


def _hosts_of_routes(node: Node) -> set[str]:
    """Return the hosts in a node's configured routes, and those at the other end of its open routes."""
    configured = {host_of(route.address) for route in items_of(node.configured_routes)}
    return configured | {connection.host for connection in connections_of(items_of(node.routes))}


def _route_subject(node: Node, other: Node) -> Subject:
    return Subject("route", " <-> ".join(sorted((node.name, other.name))))


def _routes_of(node: Node, wanted: Iterable[Node]) -> Iterator[EvidenceEntry]:
    """Yield what a server reports of its routes."""
    if isinstance(node.routes, Seen):
        names = sorted(route.remote_name for route in node.routes.value)
        actual = f"routes to {listing(names)}" if names else "no routes"
        yield EvidenceEntry(node.name, "ROUTEZ", f"a route to {listing(peer.name for peer in wanted)}", actual)
