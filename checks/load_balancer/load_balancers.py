"""Load balancers: browsers kept on one node, WebSockets and NATS passed on."""

from __future__ import annotations

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Forwarding,
    Gap,
    HandshakeBlocker,
    Iterator,
    Kind,
    Layer,
    Missing,
    RequestEffect,
    Seen,
    Service,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import cluster_finding, node_finding

from ..common.wording import listing, verb
from ..remedies.commands import edit
from .common import LABELS, SOURCE, PoolInFile, addresses, change, pools_of
from .wrappers import may_begin_with_tls, tls_termination_finding, unexpected_wrappers

_AFFINITY = {
    "nginx": "ip_hash",
    "HAProxy": "balance source",
    "Caddy": "lb_policy ip_hash",
    "Traefik": "sticky: { cookie: {} }",
    LABELS: "loadbalancer.sticky.cookie=true",
}
"""What keeps a client on one server, by program."""

_AS_TCP = {
    "nginx": ("a stream block", "move it into a stream block, with its upstream"),
    "HAProxy": ("mode tcp", "set mode tcp, in the frontend as well"),
    "Caddy": ("a layer4 block", "forward it in a layer4 block, which needs the plugin of that name"),
    "Traefik": ("a tcp service", "move the router and the service from http to tcp"),
    LABELS: ("a label traefik.tcp", "use labels of traefik.tcp for the NATS port, and label the port of each service"),
}
"""What forwards plain TCP, and how to get there."""


@check(
    "LB002",
    name="lb-websocket-not-sticky",
    severity=Severity.ERROR,
    needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS),
    affects_requests=RequestEffect.NONE,
)
def lb_websocket_not_sticky(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A load balancer distributes WebSocket connections without session affinity.

    What it means: a browser that reconnects may reach another node than the one with its session (specification,
    WebSocket Traffic: sticky sessions).

    How it is seen: in nginx, the upstream with the WebSocket ports has neither ip_hash nor sticky, nor a hash of the
    client address or a cookie. In HAProxy it has neither balance source nor stick on, nor a cookie with a value for
    each server. An upstream with one active server is not reported.

    What else it could be: another load balancer in front of this one already provides affinity. If it hides client
    addresses, ip_hash sends all clients to one node; use a hash of $http_x_forwarded_for instead.

    By hand: add ip_hash to the upstream (nginx), or balance source to the backend (HAProxy). Then reload.

    Verify: connect twice from one machine. `nats server report connections` shows both connections on one server.
    """
    pools, gaps = pools_of(cluster, Service.WEBSOCKET)
    yield from gaps
    for placed in pools:
        yield from _check_affinity(placed)


def _check_affinity(placed: PoolInFile) -> Iterator[Finding | Gap]:
    """Report a pool that has several active servers and no session affinity, or a gap if either fact is unknown."""
    pool = placed.pool
    if isinstance(pool.affinity, Seen):
        return
    has_several_servers = _count_active_servers(placed) > 1
    why_more_servers_possible = pool.open_ended  # empty if the file lists all servers of the pool
    if not has_several_servers and not why_more_servers_possible:
        return  # all connections go to one node anyway
    if not pool.affinity.is_absence:
        yield Gap(None, pool.affinity)  # it is unknown whether the pool has affinity
    elif has_several_servers:
        yield _no_affinity(placed, pool.affinity)
    else:
        yield Gap(None, Missing(EvidenceState.UNREADABLE, why_more_servers_possible))


def _count_active_servers(placed: PoolInFile) -> int:
    """Return the number of addresses in a pool that get connections, without backup servers and unused ones."""
    return len(addresses(server for server in placed.pool.servers if not (server.backup or server.unused)))


def _no_affinity(placed: PoolInFile, affinity: Missing) -> Finding:
    """Return the finding for a WebSocket pool without session affinity, with the line that its program needs."""
    pool = placed.pool
    line = _AFFINITY[placed.program]
    if placed.program == "nginx" and any(forwarding.layer is Layer.TCP for forwarding in pool.used_by):
        line = "hash $remote_addr consistent"  # the stream module of nginx has no ip_hash
    instruction = f"add `{line}` to keep each client on one node"
    is_traefik_by_container_labels = placed.program == LABELS
    if is_traefik_by_container_labels:
        # The containers get the new label one at a time, and Traefik ignores a service whose labels differ between
        # containers. With new names, the old service stays intact meanwhile
        instruction += ", and give the service and its router new names, so that the old ones serve until then"
    where = affinity.where or pool.where
    return cluster_finding(
        title=f"{pool.title} distributes WebSocket connections without session affinity",
        detail="A browser that reconnects may reach a node that does not have its session.",
        subject=Subject("setting", placed.name),
        evidence=EvidenceEntry(SOURCE, where, line, affinity.why),
        remedies=change(placed, where, instruction),
    )


@check(
    "LB003",
    name="lb-websocket-upgrade",
    severity=Severity.ERROR,
    needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS),
    affects_requests=RequestEffect.NONE,
)
def lb_websocket_upgrade(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A load balancer does not forward WebSocket handshakes to the nodes.

    What it means: the node receives an ordinary HTTP request and refuses it with status 400. The user interface loads
    but does not connect (specification, Load Balancing: HTTP/1.1, and the headers Upgrade and Connection).

    How it is seen: for each proxy_pass to a WebSocket port, the doctor reads proxy_http_version and the effective
    proxy_set_header lines. A block with its own proxy_set_header lines inherits none. The doctor evaluates maps for a
    handshake. HAProxy forwards handshakes by default, unless http-request rules remove the headers. Also reported is
    TLS toward ports without TLS, and the PROXY protocol (send-proxy, proxy_protocol), which no WebSocket port reads.
    With websocket.same_origin, the nodes refuse every page that the load balancer shows with https.

    What else it could be: nginx 1.29.7 or newer uses HTTP/1.1 by default and does not need proxy_http_version.
    nats-server 2.15 also accepts a handshake in HTTP/1.0.

    By hand: in that location set proxy_http_version 1.1, proxy_set_header Upgrade $http_upgrade and
    proxy_set_header Connection "upgrade"; reload.

    Verify: `curl -sk -o /dev/null -w '%{http_code}' --http1.1 -H 'Connection: Upgrade' -H 'Upgrade: websocket' -H
    'Sec-WebSocket-Version: 13' -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' -m 3 URL` prints 101.
    """
    pools, gaps = pools_of(cluster, Service.WEBSOCKET)
    yield from gaps
    for placed in pools:
        if not placed.pool.used_by:
            why = f"no server in {placed.path} forwards to {placed.pool.title}"
            yield Gap(None, Missing(EvidenceState.ABSENT, why, placed.pool.where))
        yield from _check_handshake_forwarding(placed)
        for forwarding in placed.pool.used_by:
            # TLS or a PROXY header toward nodes that do not expect it
            yield from unexpected_wrappers(cluster, Service.WEBSOCKET, placed, forwarding)
    if any(_over_http(placed) for placed in pools):
        yield from _same_origin(cluster)


def _check_handshake_forwarding(placed: PoolInFile) -> Iterator[Finding | Gap]:
    """Report each HTTP forwarding to a pool where wrong or missing lines keep a WebSocket handshake from the node."""
    for forwarding in _over_http(placed):
        faulty_lines = forwarding.obstacles
        if isinstance(faulty_lines, Missing):
            yield Gap(None, faulty_lines)
        elif faulty_lines.value:
            yield _no_upgrade(placed, forwarding, faulty_lines.value)


def _same_origin_without_tls(cluster: Cluster) -> dict[str, str]:
    """Return, by node, the file and line that turn on websocket.same_origin for a WebSocket port without TLS."""
    places: dict[str, str] = {}
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen) and not node.nats_config.value.has_websocket_tls:
            for setting in node.nats_config.value.settings:
                if setting.path == ("websocket", "same_origin") and setting.shown == "true":
                    places[node.name] = setting.where
    return places


def _same_origin(cluster: Cluster) -> Iterator[Finding]:
    """Report the nodes that have websocket.same_origin, but no TLS on their WebSocket port.

    Such a node accepts only pages whose address begins with http. A load balancer serves the pages with https.
    """
    places = _same_origin_without_tls(cluster)
    if places:
        instruction = "replace websocket.same_origin by allowed_origins with the public address, such as https://HOST"
        yield node_finding(
            title=f"websocket.same_origin on {listing(places)} refuses browsers behind a load balancer",
            detail="The load balancer ends TLS, so the address of the page (https) is never that of the node (http).",
            subject=Subject("setting", "nats.config/websocket.same_origin"),
            evidence=(EvidenceEntry(node, where, "allowed_origins", "same_origin") for node, where in places.items()),
            remedies=edit("nats.config", places, instruction, setting=SettingChange("websocket.same_origin")),
            severity=Severity.WARNING,
        )


def _over_http(placed: PoolInFile) -> list[Forwarding]:
    return [forwarding for forwarding in placed.pool.used_by if forwarding.layer is Layer.HTTP]


def _no_upgrade(placed: PoolInFile, forwarding: Forwarding, faults: tuple[HandshakeBlocker, ...]) -> Finding:
    """Return the finding for a place in a load balancer that breaks WebSocket handshakes.

    Each of ``faults`` is a wrong or missing line: about a header, or about the version of HTTP. In HAProxy the
    faults are rules to remove; otherwise they are directives to add.
    """
    if placed.program == "HAProxy":
        instruction = f"remove the rules that change the handshake ({listing(fault.actual for fault in faults)})"
    else:
        instruction = f"forward the handshake with {listing(fault.expected for fault in faults)}"
    lacks_headers = any("proxy_http_version" not in fault.expected for fault in faults)
    return cluster_finding(
        title=f"{forwarding.title} does not forward WebSocket handshakes",
        detail="The nodes will refuse the requests with 400 Bad Request, and the user interface will not connect."
        if lacks_headers
        else "WebSocket needs HTTP/1.1 (RFC 6455). Only some servers also accept HTTP/1.0.",
        subject=Subject("setting", f"{placed.path}: {forwarding.title}"),
        evidence=(EvidenceEntry(SOURCE, fault.where, fault.expected, fault.actual) for fault in faults),
        remedies=change(placed, faults[0].where, instruction),
    )


@check(
    "LB004",
    name="lb-nats-not-passthrough",
    severity=Severity.WARNING,
    needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS),
)
def lb_nats_not_passthrough(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A load balancer does not pass NATS connections through as plain TCP.

    What it means: a NATS server sends first, but the load balancer waits for an HTTP request or a TLS handshake.
    Extensions and NATS clients cannot connect (specification, NATS Client Traffic).

    How it is seen: a proxy_pass of nginx inside http, or a backend of HAProxy in mode http, that leads to the nodes'
    client ports. Also a TCP router of Traefik that waits for a TLS handshake (HostSNI with a name, or tls.passthrough),
    while the nodes do not use handshake_first. Also a listener that ends TLS, and TLS toward nodes without
    handshake_first. Also the PROXY protocol toward a node without proxy_protocol, which needs nats-server 2.12.2.

    What else it could be: the upstream should use the WebSocket ports. With allow_non_tls on the nodes, clients that
    begin with TLS can use a listener that ends TLS; the finding is then only a note.

    By hand: move the upstream and its server into a stream block (nginx), or set mode tcp (HAProxy). Remove TLS and
    the PROXY protocol from it, and let the nodes do TLS. Then reload.

    Verify: `nats --server nats://LOADBALANCER:4222 server check connection` with any credentials returns OK.
    """
    pools, gaps = pools_of(cluster, Service.NATS)
    yield from gaps
    for placed in pools:
        waiting_for_tls = [forwarding for forwarding in placed.pool.used_by if forwarding.needs_tls]
        if waiting_for_tls and not any(map(may_begin_with_tls, cluster.nodes)):
            yield _waits_for_tls(placed, waiting_for_tls)
        if over_http := _over_http(placed):
            yield _forwards_as_http(placed, over_http)
        else:
            yield from _check_tcp_forwarding(cluster, placed)


def _check_tcp_forwarding(cluster: Cluster, placed: PoolInFile) -> Iterator[Finding | Gap]:
    """Report a load balancer that forwards NATS connections as TCP, but does not leave them unchanged.

    It either terminates the clients' TLS, or it sends TLS or a PROXY header to nodes that do not expect it.
    """
    for forwarding in placed.pool.used_by:
        if finding := tls_termination_finding(cluster, placed, forwarding):
            yield finding
        else:
            yield from unexpected_wrappers(cluster, Service.NATS, placed, forwarding)


def _forwards_as_http(placed: PoolInFile, over_http: list[Forwarding]) -> Finding:
    """Return the finding for a pool of NATS client ports that some places of its file forward to as HTTP."""
    expected, instruction = _AS_TCP[placed.program]
    http_block = "mode http" if placed.program == "HAProxy" else "http"
    place_to_edit = over_http[0].where if placed.program == "nginx" else placed.pool.where
    return cluster_finding(
        title=f"{placed.pool.title} forwards NATS client ports as HTTP",
        detail="NATS does not use HTTP, so connections through this load balancer will fail.",
        subject=Subject("setting", placed.name),
        evidence=(
            EvidenceEntry(SOURCE, forwarding.where, expected, f"{forwarding.title}, in {http_block}")
            for forwarding in over_http
        ),
        remedies=change(placed, place_to_edit, instruction),
    )


def _waits_for_tls(placed: PoolInFile, routers: list[Forwarding]) -> Finding:
    """Return the finding for TCP routers of Traefik that wait for a TLS handshake, which NATS clients do not begin."""
    titles = listing(router.title for router in routers)
    return cluster_finding(
        title=f"{titles} {verb(len(routers), 'does', 'do')} not forward NATS clients",
        detail="It waits for a TLS handshake, but a NATS client waits for the server first. Connections will time out.",
        subject=Subject("setting", f"{placed.name}: TLS"),
        evidence=(
            EvidenceEntry(SOURCE, router.where, "HostSNI(`*`), without tls", "a router that needs TLS")
            for router in routers
        ),
        remedies=change(placed, routers[0].where, "use the rule HostSNI(`*`) without tls, on a port for NATS alone"),
    )
