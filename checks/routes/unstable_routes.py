"""Routes that break although both servers run."""

from __future__ import annotations

from symphony_doctor.api import (
    AnyStep,
    Because,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    LogEvent,
    LogKind,
    Node,
    Remedy,
    Same,
    Seen,
    Severity,
    Subject,
    check,
    known,
)

from ..common.clocks import last_start
from ..common.ongoing_complaints import recent_events
from ..common.route_targets import host_of
from ..common.wording import SLOW_SERVER, by_server_name, listing, minute_words
from ..remedies.commands import LIST_SERVERS, is_host

_RESTARTED = 10.0
"""Seconds after the start of a server within which others notice that it had been away."""


@check(
    "RT010",
    name="route-unstable",
    severity=Severity.WARNING,
    needs=(Kind.LOG,),
    explained_by=(*SLOW_SERVER, Because("SV008", Same.CLUSTER), Because("RT004", Same.CLUSTER)),
)
def route_unstable(
    cluster: Cluster, *, least_losses: float = 3, recent_seconds: float = 3600
) -> Iterator[Finding | Gap]:
    """The route between two running servers breaks repeatedly.

    What it means: each time, streams and the meta group can lose their leaders, and clients wait. Afterwards, all
    routes are up again, so nothing else shows it.

    How it is seen: the log contains 'Router connection closed' with 'Read Error', 'Write Error', 'Stale Connection' or
    'Slow Consumer' at least least_losses times for one server, with less than an hour between them, the last time
    within recent_seconds. Losses before the last start of the other server do not count.

    What else it could be: a machine that was suspended several times.

    By hand: look for packet loss between the two machines, and for firewalls that close connections.

    Verify: the log contains no further 'Router connection closed'.
    """
    logs, gaps = known(cluster, lambda node: node.log)
    yield from gaps
    servers = by_server_name(cluster)
    lost: dict[tuple[str, ...], list[tuple[str, LogEvent]]] = {}
    for name, event in recent_events(cluster, logs, LogKind.ROUTE_LOST, recent_seconds):
        other = servers.get(event.peer)
        if event.count >= least_losses and not _is_restart(cluster.node(name), other, event):
            pair = tuple(sorted({name, other.name if other else event.peer}))
            lost.setdefault(pair, []).append((name, event))
    if lost:
        yield _unstable(cluster, lost)


def _is_restart(node: Node | None, other: Node | None, event: LogEvent) -> bool:
    """Tell whether one of the two servers is down, or was started after the last loss."""
    if node is None or node.is_down or (other is not None and other.is_down):
        return True
    return other is not None and (event.last_at or 0.0) < last_start(other) + _RESTARTED


def _unstable(cluster: Cluster, lost: dict[tuple[str, ...], list[tuple[str, LogEvent]]]) -> Finding:
    names = tuple(sorted({name for pair in lost for name in pair}))
    nodes = tuple(name for name in names if cluster.node(name) is not None)
    common = [name for name in names if len(lost) > 1 and all(name in pair for pair in lost)]
    of = f"The routes of {common[0]}" if common else f"The routes between {listing(names)}"
    worst = max((event for found in lost.values() for _, event in found), key=lambda each: each.count)
    return Finding(
        title=f"{of} broke {worst.count} times in {minute_words(worst.lasted or 0.0)}",
        detail="Each time, streams can lose their leaders, and clients wait.",
        subject=Subject("route", " ".join(names)),
        nodes=nodes,
        evidence=tuple(
            EvidenceEntry(name, event.where, "a route that stays open", event.text)
            for found in lost.values()
            for name, event in found
        )[:10],
        remedies=(
            Remedy(
                "Check the network between these nodes for packet loss, and firewalls for time limits",
                (*_pings(cluster, next(iter(lost))), LIST_SERVERS),
            ),
        ),
    )


def _pings(cluster: Cluster, pair: tuple[str, ...]) -> Iterator[AnyStep]:
    """Give the command that shows packet loss from one node to another, where its address is known."""
    for name in pair:
        node = cluster.node(name)
        if node is None or not isinstance(node.configured_routes, Seen):
            continue
        for route in node.configured_routes.value:
            host = host_of(route.address)
            if set(route.targets) & set(pair) - {name} and is_host(host):
                yield Inspect(("ping", "-c", "100", "-i", "0.2", host), is_inside=True, node=name)
                return
