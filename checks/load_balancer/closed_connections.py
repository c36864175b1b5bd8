"""Load balancer faults, detected from the servers' closed connections."""

from __future__ import annotations

import math
from collections import Counter

from msgspec.structs import replace
from symphony_doctor.api import (
    ClientConnection,
    Cluster,
    Ending,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Port,
    Reason,
    Remedy,
    Server,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import items_of, node_finding, one_sample, timing

from ..common.causes import anywhere, on_same_node
from ..common.client_addresses import ClientAddress, client_addresses, is_health_check
from ..common.cuts import Cut, Limit, find_cut
from ..common.route_targets import are_connected, host_of
from ..common.wording import listing
from ..remedies.commands import edit, report

_CLOSED = report("connections", "--state", "closed")
_LINGERING = 1.0
_NO_ADDRESS = Missing.of(Reason.UNKNOWN, detail="the address of a node without routes")


@one_sample("it reports past events")
@check(
    "LB012",
    name="lb-connections-cut",
    severity=Severity.WARNING,
    needs=(Kind.SERVER,),
    explained_by=anywhere("LB008"),
)
def lb_connections_cut(
    cluster: Cluster, *, least_connections: float = 4, recent_seconds: float = 600
) -> Iterator[Finding | Gap]:
    """The connections from one address end after the same idle time, or at the same age.

    What it means: a load balancer, a proxy or a firewall ends them. Browsers and other clients must reconnect often,
    and miss the messages in between. Many load balancers close a connection after 60 idle seconds, but a server sends a
    ping only every 2 minutes.

    How it is seen: each server remembers its closed connections (CONNZ). At least least_connections of one address
    ended after the same time, the last one within recent_seconds, and hardly any lasted longer. Clients that leave by
    themselves do not count. For an idle timeout, the time must count from the server's first ping, or from the last
    message of browsers or different programs. For a maximum lifetime, different clients must be affected and reconnect.
    A timeout that drops connections silently shows as 'Stale Connection' after the same idle time.

    What else it could be: the clients have their own read timeout. Several programs on one host leave after the
    same time and start again.

    By hand: raise the timeout of the load balancer at that address. If you cannot change an idle timeout, set
    ping_interval on all nodes to a third of it.

    Verify: `nats server report connections` shows connections from that address with a longer uptime.
    """
    origins, servers, gaps = client_addresses(cluster)
    yield from gaps
    interval = max(map(_ping_interval, servers.values()), default=0.0)
    cuts: dict[tuple[Limit, int, bool], list[tuple[ClientAddress, Cut]]] = {}
    for origin in origins:
        cut = find_cut(origin.nodes, interval, least_connections)
        if cut is not None and cluster.observed_at - cut.last_at <= max(recent_seconds, 2 * cut.seconds):
            # a cloud load balancer has several addresses
            cuts.setdefault((cut.limit, round(cut.seconds), origin.is_websocket), []).append((origin, cut))
    for (limit, seconds, _), found in cuts.items():
        yield _cut(cluster, limit, seconds, found, interval)


def _ping_interval(server: Server) -> float:
    """Return the seconds between the pings of a server, or its default."""
    return float(dict(server.settings).get("ping_interval", "").removesuffix("s") or 0) or timing.PING


def _cut(
    cluster: Cluster, limit: Limit, seconds: int, found: list[tuple[ClientAddress, Cut]], interval: float
) -> Finding:
    first = found[0][0]
    hosts = listing((origin.host for origin, _ in found), 3)
    who = ClientAddress(hosts, first.is_websocket, {}).name
    counts = Counter(origin.nodes[each] for origin, cut in found for each in cut.connections)
    pings = f"The nodes send a ping only every {interval:g} s"
    title, cause, change = {
        Limit.IDLE: (
            f"{who} are closed after {seconds} s of idle time",
            f"A load balancer or proxy has an idle timeout. {pings}",
            f"Raise the idle timeout of the load balancer at {hosts} to at least {3 * interval:g} s",
        ),
        Limit.LIFETIME: (
            f"{who} are closed after a lifetime of {seconds} s",
            "A load balancer or proxy limits the lifetime of connections, so pings do not help",
            f"Raise the maximum connection duration or request timeout of the load balancer at {hosts} to 24 hours",
        ),
        Limit.SILENT: (
            f"{who} stop responding to pings when they are idle",
            f"A load balancer or firewall probably drops idle connections without closing them. {pings}",
            f"Raise the idle timeout of the load balancer or firewall at {hosts} to at least {3 * interval:g} s",
        ),
    }[limit]
    remedies = [Remedy(change, (_CLOSED,))]
    if limit is not Limit.LIFETIME:
        remedies.append(_ping_more_often(cluster, max(1, int((seconds if limit is Limit.IDLE else interval) // 3))))
    return node_finding(
        title=title,
        detail=f"{cause}. {'Browsers' if first.is_websocket else 'Clients'} may miss messages until they reconnect.",
        subject=Subject("setting", f"{first.name}: {limit.name.lower()}"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "connections that stay open", f"{count} ended after about {seconds} s")
            for node, count in sorted(counts.items())
        ),
        remedies=remedies,
    )


def _ping_more_often(cluster: Cluster, seconds: int) -> Remedy:
    remedy = edit(
        "nats.config",
        (node.name for node in cluster.nodes),
        f'set ping_interval: "{seconds}s"',
        setting=SettingChange("ping_interval", "set", f'"{seconds}s"'),
    )
    return replace(remedy, condition="you cannot change that timeout")


@one_sample("it reports past events")
@check(
    "LB013",
    name="lb-connections-fail",
    severity=Severity.WARNING,
    needs=(Kind.SERVER,),
    explained_by=(
        *anywhere("LB004", "LB007", severity=Severity.ERROR),
        *on_same_node("SV016", "SV011"),
        *on_same_node("SV003", severity=Severity.ERROR),
    ),
)
def lb_connections_fail(
    cluster: Cluster, *, least_attempts: float = 8, recent_seconds: float = 300
) -> Iterator[Finding | Gap]:
    """All connections from one address fail before the login: in the TLS handshake, or because they are not NATS.

    What it means: no client gets through that address. Usually it is a load balancer that adds a PROXY protocol
    header, ends TLS itself, or starts TLS or HTTP toward the NATS port. A NATS port needs plain TCP forwarding.

    How it is seen: each server remembers its closed connections (CONNZ). At least least_attempts from one address
    failed since its last login, the last one within recent_seconds. Attempts at a regular interval are
    health checks. They are only a note if they send data that the server rejects, and otherwise not reported.
    The addresses of the nodes are not judged: the doctor itself ends handshakes there when it reads certificates.
    A node without routes can have any address, so no address is judged while there is one.
    A test of the port also fails the TLS handshake, and only a login from that address shows that it is harmless.
    So failed handshakes count only if the connections of all nodes are known, and since the last start of a server.

    What else it could be: a port scan. A client on that host has wrong TLS settings.

    By hand: turn off the PROXY protocol and TLS in the load balancer's listener for the NATS port.

    Verify: `symphony-doctor run --url nats://HOST:PORT` with the address of the load balancer.
    """
    origins, servers, gaps = client_addresses(cluster)
    yield from gaps
    # a doctor on a node logs in on loopback, so its other connections look like those of a stranger
    own = _hosts_of_nodes(cluster)
    origins = [each for each in origins if each.host not in own]
    logins_known_since = _logins_known_since(servers, gaps)
    for ending in (Ending.TLS, Ending.NOT_NATS):
        found = {True: list[tuple[ClientAddress, list[ClientConnection]]](), False: []}
        for origin in origins:
            failed = _failures(origin, ending, logins_known_since)
            if len(failed) >= least_attempts and cluster.observed_at - failed[-1].ended_at <= recent_seconds:
                found[is_health_check(origin, failed)].append((origin, failed))
        if found[False] and (isolated := _without_routes(cluster)):
            yield from (Gap(name, _NO_ADDRESS) for name in isolated)
        elif found[False]:
            yield _failing(ending, found[False], servers, Severity.WARNING)
        elif found[True] and ending is Ending.NOT_NATS:
            yield _failing(ending, found[True], servers, Severity.INFO)


def _logins_known_since(servers: dict[str, Server], gaps: list[Gap]) -> float:
    """Return the time since which all servers remember their clients; infinity if those of one are unknown."""
    if gaps or not servers:
        return math.inf
    return max(each.started_at for each in servers.values())


def _hosts_of_nodes(cluster: Cluster) -> set[str]:
    """Return the addresses at the ends of the routes, and those that the servers give to clients."""
    targets = [each for node in cluster.nodes for each in items_of(node.configured_routes) if each.targets]
    greetings = (*(node.greeting for node in cluster.nodes), *(each.probe for each in targets))
    addresses = [url for each in greetings if not isinstance(each, Missing) for url in each.value.connect_urls]
    addresses += (each.address for each in targets)
    hosts = {each.host for node in cluster.nodes for route in items_of(node.routes) for each in route.details}
    return hosts | {host_of(each) for each in addresses}


def _without_routes(cluster: Cluster) -> list[str]:
    """Return the running nodes of a cluster that have no route, and so no address at the end of one."""
    if len(cluster.nodes) == 1:
        return []
    asked = (node for node in cluster.nodes if not isinstance(node.routes, Missing))
    return [node.name for node in asked if not any(are_connected(node, other) for other in cluster.nodes)]


def _failures(origin: ClientAddress, ending: Ending, logins_known_since: float) -> list[ClientConnection]:
    """Return the failed connections of an address that no working client contradicts, oldest first."""
    # the doctor fails some handshakes itself when it reads certificates, or tries TLS on a slow port
    if any(each.is_doctor for each in origin.nodes):
        return []
    failed = sorted((each for each in origin.nodes if each.ending is ending), key=lambda each: each.started_at)
    logins = {origin.nodes[each]: each for each in sorted(origin.nodes, key=lambda e: e.started_at) if each.program}
    if ending is Ending.TLS and failed:
        # a TCP health check fails the handshake too, while the clients of its load balancer work
        is_working = any(each.program and each.ended_at > failed[0].started_at + _LINGERING for each in origin.nodes)
        if is_working:
            return []
        last_login_at = max((login.started_at for login in logins.values()), default=-math.inf)
        return [each for each in failed if each.started_at >= max(logins_known_since, last_login_at)]
    return [
        each for each in failed if (last := logins.get(origin.nodes[each])) is None or last.started_at < each.started_at
    ]


def _failing(
    ending: Ending,
    found: list[tuple[ClientAddress, list[ClientConnection]]],
    servers: dict[str, Server],
    severity: Severity,
) -> Finding:
    hosts = listing(dict.fromkeys(origin.host for origin, _ in found), 3)
    counts = Counter(origin.nodes[each] for origin, failed in found for each in failed)
    has_tls = any((listener := servers[node].listener(Port.CLIENT)) and listener.tls for node in counts)
    if ending is Ending.TLS:
        what = "fail the TLS handshake"
        cause = "adds a PROXY protocol header or ends TLS itself"
    else:
        what = "send data that is not NATS"
        cause = f"adds a PROXY protocol header, or uses {'HTTP' if has_tls else 'TLS or HTTP'} toward the nodes"
    effect = f"{counts.total()} attempts ended without a login."
    if severity is Severity.INFO:
        effect = "They come as regularly as a health check."
    return node_finding(
        title=f"All connections from {hosts} to {listing(sorted(counts))} {what}",
        detail=f"{effect} If this is a load balancer, it probably {cause}.",
        subject=Subject("setting", f"connections that {what}"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "clients that log in", f"{count} attempts without a login")
            for node, count in sorted(counts.items())
        ),
        remedies=(
            Remedy(
                f"Let the load balancer at {hosts} forward the NATS port as plain TCP, without the PROXY protocol and "
                "without ending TLS",
                (_CLOSED,),
            ),
            Remedy("Correct its port and TLS settings", (), condition="it is a client", is_alternative=True),
        ),
        severity=severity,
    )
