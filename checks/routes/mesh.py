"""The full mesh: every server has a route to every other one."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations

from symphony_doctor.api import (
    Because,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    Remedy,
    Same,
    Seen,
    Severity,
    State,
    Subject,
    check,
)
from symphony_doctor.internal_api import gaps_in, require

from ..common.route_targets import are_connected
from ..common.wording import DOWN, ISOLATED, listing
from ..remedies.commands import restart
from ..remedies.network import port_probes

_MOVING = frozenset({State.CONTRADICTORY, State.TIMED_OUT, State.UNREACHABLE, State.INTERRUPTED})


@check(
    "RT006",
    name="route-mesh-partial",
    severity=Severity.ERROR,
    transient=True,
    needs=(Kind.ROUTES, Kind.RUNNING, Kind.SERVER_NAME),
    explained_by=(
        *ISOLATED,
        *DOWN,
        Because("CF006", Same.NODES),
        Because("RT003", Same.NODES),
        Because("RT002", Same.NODES, severity=Severity.ERROR),
    ),
)
def route_mesh_partial(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Two running servers have no route between them.

    What it means: route messages travel one hop. The two nodes cannot replicate to each other, and Raft
    groups with a leader on one of them lose the other.

    How it is seen: the doctor compares ROUTEZ of each running server with the list of running servers. A route exists
    if one side reports it. A route younger than 2 s that the other side lacks does not count: it may be refused. A node
    that has lost all others is one finding.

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
    apart = [
        (one, other)
        for one, other in combinations(sorted(up, key=lambda node: node.name), 2)
        if any(isinstance(node.routes, Seen) for node in (one, other))
        and not (are_connected(one, other) or _is_moving(one) or _is_moving(other))
    ]
    # one node that has lost all others is one problem, not one for each of them
    alone = [node for node in up if len(up) > 2 and sum(node in pair for pair in apart) == len(up) - 1]  # noqa: PLR2004
    if len(alone) == 1:
        yield _isolated(cluster, alone[0], [node for node in up if node is not alone[0]])
        apart = [pair for pair in apart if alone[0] not in pair]
    for one, other in apart:
        yield Finding(
            title=f"{one.name} and {other.name} have no route to each other",
            detail="Both servers are up, but streams led by one of them do not replicate to the other.",
            subject=_route(one, other),
            nodes=(one.name, other.name),
            evidence=(*_routes_of(one, (other,)), *_routes_of(other, (one,))),
            remedies=(
                Remedy(
                    f"Check that {one.name} and {other.name} can connect to each other's route port",
                    (*port_probes(cluster, other, one), *port_probes(cluster, one, other)),
                ),
                _restart(one),
            ),
        )


def _isolated(cluster: Cluster, node: Node, others: list[Node]) -> Finding:
    """Report a server that is up and has no route to any other one."""
    return Finding(
        title=f"{node.name} has no route to any other node",
        detail="All servers are up, but the streams on this node do not replicate, and it refuses writes.",
        subject=Subject("route", node.name),
        nodes=(node.name,),
        evidence=(*_routes_of(node, others), *(entry for each in others for entry in _routes_of(each, (node,)))),
        remedies=(
            Remedy(
                f"Check that {node.name} and the other nodes can connect to each other's route port",
                (
                    *(command for each in others for command in port_probes(cluster, each, node)),
                    *port_probes(cluster, node, others[0]),
                ),
            ),
            _restart(node),
        ),
        former_subjects=tuple(_route(node, each) for each in others),
    )


def _route(one: Node, other: Node) -> Subject:
    return Subject("route", " <-> ".join(sorted((one.name, other.name))))


def _routes_of(node: Node, wanted: Iterable[Node]) -> Iterator[EvidenceEntry]:
    """Yield what a server reports of its routes."""
    if isinstance(node.routes, Seen):
        names = sorted(route.remote_name for route in node.routes.value)
        actual = f"routes to {listing(names)}" if names else "no routes"
        yield EvidenceEntry(node.name, "ROUTEZ", f"a route to {listing(each.name for each in wanted)}", actual)


def _restart(node: Node) -> Remedy:
    return restart((node.name,), "do this if the network works and the route is still missing")


def _is_moving(node: Node) -> bool:
    """Return whether it was up and then did not answer: it may start or stop, and the other end's word proves nothing.

    The gap is told above.
    """
    return isinstance(node.routes, Missing) and node.routes.state in _MOVING
