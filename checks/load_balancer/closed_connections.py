"""Load balancer faults, detected from the servers' closed connections."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable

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
from ..common.cuts import ConnectionCut, ConnectionLimit, find_cut
from ..common.route_targets import all_configured_routes, are_connected, connections_of, host_of
from ..common.wording import listing
from ..remedies.commands import edit, report

_CLOSED = report("connections", "--state", "closed")
_LINGERING_SECONDS = 1.0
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
    # an origin is one client address; its ``nodes`` map each of its connections to the node that had it
    origins, servers, gaps = client_addresses(cluster)
    yield from gaps
    ping_interval = max(map(_ping_interval, servers.values()), default=0.0)
    # a cloud load balancer has several addresses, so equal limits are one finding
    cuts_by_limit: dict[tuple[ConnectionLimit, int, bool], list[tuple[ClientAddress, ConnectionCut]]] = {}
    for origin in origins:
        # a cut is a series of connections that one limit, such as an idle timeout, has ended after the same time
        cut = find_cut(origin.nodes, ping_interval, least_connections)
        # a long limit ends connections rarely, so its last cut may be up to twice that limit ago
        if cut is not None and cluster.observed_at - cut.last_at <= max(recent_seconds, 2 * cut.seconds):
            cuts_by_limit.setdefault((cut.limit, round(cut.seconds), origin.is_websocket), []).append((origin, cut))
    for (limit, seconds, _), cuts in cuts_by_limit.items():
        yield _cut_finding(cluster, limit, seconds, cuts, ping_interval)


def _ping_interval(server: Server) -> float:
    """Return the seconds between the pings of a server, or its default."""
    return float(dict(server.settings).get("ping_interval", "").removesuffix("s") or 0) or timing.PING


def _cut_finding(
    cluster: Cluster,
    limit: ConnectionLimit,
    seconds: int,
    cuts: list[tuple[ClientAddress, ConnectionCut]],
    ping_interval: float,
) -> Finding:
    """Return the finding for connections that a load balancer or a firewall ends after about ``seconds``.

    There are three kinds of ``limit``: an idle timeout that closes a connection, a maximum lifetime, and an idle
    timeout that drops a connection without closing it. The remedy raises the limit. More frequent pings help against
    both idle timeouts, because the connection is then never idle for long.

    Each of the ``cuts`` is a client address with its connections that were ended.
    """
    first_origin, _ = cuts[0]
    hosts = listing((origin.host for origin, _ in cuts), 3)
    # this address only serves to phrase the subject of the title, for all hosts together
    connections = ClientAddress(hosts, first_origin.is_websocket, {}).name
    pings = f"The nodes send a ping only every {ping_interval:g} s"
    if limit is ConnectionLimit.IDLE:
        title = f"{connections} are closed after {seconds} s of idle time"
        cause = f"A load balancer or proxy has an idle timeout. {pings}"
        change = f"Raise the idle timeout of the load balancer at {hosts} to at least {3 * ping_interval:g} s"
        alternatives = [_ping_more_often(cluster, max(1, seconds // 3))]
    elif limit is ConnectionLimit.LIFETIME:
        title = f"{connections} are closed after a lifetime of {seconds} s"
        cause = "A load balancer or proxy limits the lifetime of connections, so pings do not help"
        change = f"Raise the maximum connection duration or request timeout of the load balancer at {hosts} to 24 hours"
        alternatives = []
    else:
        title = f"{connections} stop responding to pings when they are idle"
        cause = f"A load balancer or firewall probably drops idle connections without closing them. {pings}"
        change = (
            f"Raise the idle timeout of the load balancer or firewall at {hosts} to at least {3 * ping_interval:g} s"
        )
        alternatives = [_ping_more_often(cluster, max(1, int(ping_interval // 3)))]
    count_by_node = _count_by_node((origin, cut.connections) for origin, cut in cuts)
    clients = "Browsers" if first_origin.is_websocket else "Clients"
    return node_finding(
        title=title,
        detail=f"{cause}. {clients} may miss messages until they reconnect.",
        subject=Subject("setting", f"{first_origin.name}: {limit.name.lower()}"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "connections that stay open", f"{count} ended after about {seconds} s")
            for node, count in sorted(count_by_node.items())
        ),
        # the command lists the closed connections
        remedies=(Remedy(change, (_CLOSED,)), *alternatives),
    )


def _count_by_node(connections_by_origin: Iterable[tuple[ClientAddress, Iterable[ClientConnection]]]) -> Counter[str]:
    """Count connections by the node that they went to."""
    counts: Counter[str] = Counter()
    for origin, connections in connections_by_origin:
        counts.update(origin.nodes[connection] for connection in connections)
    return counts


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
    # an origin is one client address, with its open and closed connections to all servers
    origins, servers, gaps = client_addresses(cluster)
    yield from gaps
    # a doctor on a node logs in on loopback, so its other connections look like those of a stranger
    node_hosts = _hosts_of_nodes(cluster)
    origins = [origin for origin in origins if origin.host not in node_hosts]
    # from this time on, all servers remember their clients; it is infinity if the clients of a server are unknown
    logins_known_since = _logins_known_since(servers, gaps)
    for ending in (Ending.TLS, Ending.NOT_NATS):
        failing_origins = []
        for origin in origins:
            failed = _failures(origin, ending, logins_known_since)
            if len(failed) >= least_attempts and cluster.observed_at - failed[-1].ended_at <= recent_seconds:
                failing_origins.append((origin, failed))
        yield from _report_failing_origins(cluster, ending, failing_origins, servers)


def _report_failing_origins(
    cluster: Cluster,
    ending: Ending,
    failures_by_origin: list[tuple[ClientAddress, list[ClientConnection]]],
    servers: dict[str, Server],
) -> Iterator[Finding | Gap]:
    """Yield at most one finding for the addresses whose connections all fail in the way that ``ending`` names.

    Failing clients are a warning. If only health checks fail, they are a note, and only if they send data that is not
    NATS. A node without routes can have any address, so failing clients cannot be judged while there is such a node.
    """
    clients: list[tuple[ClientAddress, list[ClientConnection]]] = []
    health_checks: list[tuple[ClientAddress, list[ClientConnection]]] = []
    for origin, failed in failures_by_origin:
        group = health_checks if is_health_check(origin, failed) else clients
        group.append((origin, failed))
    if clients:
        if isolated_nodes := _without_routes(cluster):
            yield from (Gap(name, _NO_ADDRESS) for name in isolated_nodes)
        else:
            yield _failures_finding(ending, clients, servers, Severity.WARNING)
    elif health_checks and ending is Ending.NOT_NATS:
        yield _failures_finding(ending, health_checks, servers, Severity.INFO)


def _logins_known_since(servers: dict[str, Server], gaps: list[Gap]) -> float:
    """Return the time since which all servers remember their clients; infinity if those of one are unknown."""
    if gaps or not servers:
        return math.inf
    return max(server.started_at for server in servers.values())


def _hosts_of_nodes(cluster: Cluster) -> set[str]:
    """Return the addresses at the ends of the routes, and those that the servers give to clients."""
    routes_to_nodes = [route for route in all_configured_routes(cluster) if route.targets]
    addresses = [route.address for route in routes_to_nodes]
    for greeting in (*(node.greeting for node in cluster.nodes), *(route.probe for route in routes_to_nodes)):
        if not isinstance(greeting, Missing):
            addresses += greeting.value.connect_urls
    hosts = set(map(host_of, addresses))
    for node in cluster.nodes:
        hosts.update(connection.host for connection in connections_of(items_of(node.routes)))
    return hosts


def _without_routes(cluster: Cluster) -> list[str]:
    """Return the running nodes of a cluster that have no route, and so no address at the end of one."""
    if len(cluster.nodes) == 1:
        return []
    isolated = []
    for node in cluster.nodes:
        has_route = any(are_connected(node, other) for other in cluster.nodes)
        if not isinstance(node.routes, Missing) and not has_route:
            isolated.append(node.name)
    return isolated


def _failures(origin: ClientAddress, ending: Ending, logins_known_since: float) -> list[ClientConnection]:
    """Return the connections of an address that failed with ``ending`` since its last login, oldest first.

    ``origin.nodes`` maps each connection of the address to the node that had it. Failed TLS handshakes are judged
    across all nodes. Any other failure counts if it came after the last login on the same node.
    """
    # the doctor fails some handshakes itself when it reads certificates, or tries TLS on a slow port
    if any(connection.is_doctor for connection in origin.nodes):
        return []
    connections = sorted(origin.nodes, key=lambda connection: connection.started_at)
    failed = [connection for connection in connections if connection.ending is ending]
    # only a client that has logged in has named its program
    logins = [connection for connection in connections if connection.program]
    if ending is Ending.TLS and failed:
        return _handshakes_failed_without_client(failed, logins, logins_known_since)
    return _failed_since_login_on_same_node(origin, failed, logins)


def _handshakes_failed_without_client(
    failed: list[ClientConnection], logins: list[ClientConnection], logins_known_since: float
) -> list[ClientConnection]:
    """Return those failed TLS handshakes of one address that show that no client gets through. Oldest are first.

    The TCP health check of a load balancer fails the handshake too, while its clients work. So no failure counts if a
    client from that address was still connected after the first failure. Otherwise the failures after the last login
    count, but only from ``logins_known_since`` on, because a server may have forgotten earlier logins.
    """
    has_working_client = any(login.ended_at > failed[0].started_at + _LINGERING_SECONDS for login in logins)
    if has_working_client:
        return []
    counted_from = max([logins_known_since, *(login.started_at for login in logins)])
    return [failure for failure in failed if failure.started_at >= counted_from]


def _failed_since_login_on_same_node(
    origin: ClientAddress, failed: list[ClientConnection], logins: list[ClientConnection]
) -> list[ClientConnection]:
    """Return the failed connections that began after the last login on their node. ``logins`` are oldest first."""
    last_login_by_node = {origin.nodes[login]: login.started_at for login in logins}
    return [
        failure for failure in failed if failure.started_at > last_login_by_node.get(origin.nodes[failure], -math.inf)
    ]


def _failures_finding(
    ending: Ending,
    failures_by_origin: list[tuple[ClientAddress, list[ClientConnection]]],
    servers: dict[str, Server],
    severity: Severity,
) -> Finding:
    """Return the finding for addresses whose connections all fail before the login, in TLS or for not being NATS.

    The severity ``INFO`` means that the connections are those of a health check.
    """
    hosts = listing(dict.fromkeys(origin.host for origin, _ in failures_by_origin), 3)
    count_by_node = _count_by_node(failures_by_origin)
    if ending is Ending.TLS:
        symptom = "fail the TLS handshake"
        cause = "adds a PROXY protocol header or ends TLS itself"
    else:
        symptom = "send data that is not NATS"
        wrong_protocol = _unexpected_protocols(servers[node] for node in count_by_node)
        cause = f"adds a PROXY protocol header, or uses {wrong_protocol} toward the nodes"
    effect = f"{count_by_node.total()} attempts ended without a login."
    if severity is Severity.INFO:
        effect = "They come as regularly as a health check."
    return node_finding(
        title=f"All connections from {hosts} to {listing(sorted(count_by_node))} {symptom}",
        detail=f"{effect} If this is a load balancer, it probably {cause}.",
        subject=Subject("setting", f"connections that {symptom}"),
        evidence=(
            EvidenceEntry(node, "CONNZ", "clients that log in", f"{count} attempts without a login")
            for node, count in sorted(count_by_node.items())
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


def _unexpected_protocols(servers: Iterable[Server]) -> str:
    """Name the protocols that the servers may have rejected as not NATS. TLS is one only if no client port uses it."""
    client_ports = (server.listener(Port.CLIENT) for server in servers)
    return "HTTP" if any(port and port.tls for port in client_ports) else "TLS or HTTP"
