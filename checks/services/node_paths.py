"""The ways of clients to single nodes: their WebSocket ports, and the addresses that they advertise."""

from __future__ import annotations

from itertools import chain

from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    ClientPath,
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    Node,
    PathSource,
    Protocol,
    Reason,
    RequestEffect,
    Seen,
    SettingChange,
    Severity,
    Stage,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import ALL_INTERFACES, is_absent, node_finding, routes_between

from ..common.causes import anywhere, on_same_node
from ..common.route_targets import all_configured_routes, connections_of, host_of, is_loopback
from ..common.settings import setting_of
from ..common.wording import listing, verb
from ..remedies.commands import edit

_FORBIDDEN = 403


@check(
    "UI003",
    name="websocket-refuses-browsers",
    severity=Severity.ERROR,
    needs=(Kind.CLIENT_PATHS,),
    affects_requests=RequestEffect.NONE,
)
def websocket_refuses_browsers(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The WebSocket port of a node refuses browsers, for the address of their page or for lack of a certificate.

    What it means: the user interface loads but does not connect, for all users that are sent to this node.

    How it is seen: a WebSocket handshake with each node, up to the NATS greeting. It has the Origin and the Host of the
    public address, from --url or from a listener with TLS in the file of --load-balancer. The server returns 403.
    Without a public address the handshake has no Origin. A port that is unreachable from here is not a finding.
    A port that demands a client certificate is reported, unless the WebSocket of the public address works.

    What else it could be: users open another address than the one that the doctor knows. A load balancer may present
    the client certificate; use --url to try it.

    By hand: add the address to allowed_origins in the websocket block of nats.config, and remove same_origin. For
    a certificate, remove verify from the tls block of websocket. Then restart the nodes, one at a time.

    Verify: reload the user interface; the network tab of the browser shows status 101 for the WebSocket.
    """
    paths = {path.node: path for path in cluster.client_paths.get() if path.source is PathSource.NODE}
    refusing_origin = {name: path for name, path in paths.items() if _is_origin_refused(path)}
    yield from _client_certificate_findings(cluster, [path for path in paths.values() if path.wants_certificate])
    # a node that has not refused passes only if the handshake has reached it; otherwise report why it was not tested
    for node in cluster.nodes:
        path = paths.get(node.name)
        if not _refuses_browsers(path):
            yield from _websocket_gaps(node, path)
    if refusing_origin:
        yield _refuses_origin(refusing_origin)


def _is_origin_refused(path: ClientPath) -> bool:
    """Tell whether the NATS server itself, and not a proxy, answered the WebSocket handshake with HTTP 403."""
    return path.status == _FORBIDDEN and path.is_from_server


def _refuses_browsers(path: ClientPath | None) -> bool:
    return path is not None and (_is_origin_refused(path) or path.wants_certificate)


def _client_certificate_findings(cluster: Cluster, demanding_paths: list[ClientPath]) -> Iterator[Finding]:
    """Report the WebSocket ports that demand a client certificate, unless the public address works.

    If it works, the load balancer presents the certificate, and browsers need none.
    """
    public_paths = _public_websockets(cluster)
    does_public_address_work = any(path.failure is None for path in public_paths)
    if demanding_paths and not does_public_address_work:
        yield _demands_certificate(demanding_paths, public_paths)


def _websocket_gaps(node: Node, path: ClientPath | None) -> Iterator[Gap]:
    """Yield a gap if the doctor could not try the WebSocket port of a node, or did not reach the node there."""
    if path is None:
        has_no_websocket = isinstance(node.listeners, Seen) and is_absent(node.listeners.value.websocket)
        if not has_no_websocket:
            yield _port_gap(f"the WebSocket port of {node.name} has no address that the doctor can try")
    elif path.failure:
        yield _port_gap(path.failure.why)
    elif path.is_foreign:
        yield _port_gap(f"{path.url} is a server of another cluster")


def _refuses_origin(paths: dict[str, ClientPath]) -> Finding:
    """Return the finding for nodes that refuse the WebSocket handshake because of the page's origin."""
    first_path = next(iter(paths.values()))
    origin = first_path.origin
    instruction = f"add {origin} to allowed_origins of websocket, and remove same_origin if it is set"
    changes = (
        SettingChange("websocket.allowed_origins", "add", origin),
        SettingChange("websocket.same_origin", "unset"),
    )
    return node_finding(
        title=f"{listing(paths)} {verb(len(paths), 'refuses', 'refuse')} WebSockets from pages of {origin}",
        detail="The user interface will load but not connect.",
        subject=Subject("setting", "nats.config/websocket.allowed_origins"),
        evidence=(
            EvidenceEntry(name, f"{path.url}, stage {path.stage}", "HTTP 101", "HTTP 403")
            for name, path in paths.items()
        ),
        remedies=edit("nats.config", paths, instruction, setting=dict.fromkeys(paths, changes)),
    )


def _public_websockets(cluster: Cluster) -> list[ClientPath]:
    return [path for path in cluster.client_paths.get() if path.is_public and path.protocol is Protocol.WEBSOCKET]


def _demands_certificate(paths: list[ClientPath], public_paths: list[ClientPath]) -> Finding:
    """Return the finding for WebSocket ports that demand a client certificate.

    A load balancer may present one. So it is an error only if a public address was reached and fails too.

    ``paths`` are the connections to these ports. ``public_paths`` are those to the public WebSockets, all of which have
    failed.
    """
    nodes = tuple(path.node for path in paths)
    is_certain = any(not path.is_unreachable for path in public_paths)
    instruction = "remove verify and verify_and_map from the tls block of websocket"
    changes = [SettingChange(f"websocket.tls.{key}", "unset") for key in ("verify", "verify_and_map")]
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'demands', 'demand')} a client certificate on the WebSocket port",
        detail="Browsers have none, so the user interface will not connect."
        + ("" if is_certain else " If a load balancer presents one, use --url to try it."),
        subject=Subject("setting", "nats.config/websocket.tls.verify"),
        evidence=(
            EvidenceEntry(path.node, f"{path.url}, stage {Stage.TLS}", "HTTP 101", "certificate required")
            for path in paths
        ),
        remedies=edit("nats.config", nodes, instruction, setting=dict.fromkeys(nodes, changes)),
        severity=Severity.ERROR if is_certain else Severity.WARNING,
    )


def _port_gap(why: str) -> Gap:
    """Return the gap for a port that the user did not specify: a firewall may hide it from the doctor."""
    return Gap(None, Missing(EvidenceState.NOT_ASKED, why))


@check(
    "UI004",
    name="advertised-address-fails",
    severity=Severity.WARNING,
    needs=(Kind.CLIENT_PATHS,),
    explained_by=(*on_same_node("CF012"), *anywhere("LB007", "LB004")),
    affects_requests=RequestEffect.NONE,
)
def advertised_address_fails(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A server hands its clients an address at which they cannot connect.

    What it means: clients learn the addresses of all servers from the greeting. If their server fails, they lose time
    at the wrong address, or do not reconnect.

    How it is seen: a connection to each address in connect_urls, up to the greeting and the TLS handshake. Reported is
    an address in client_advertise that refuses connections, is not a NATS port of this cluster, is not in the
    certificate, or is loopback in a cluster of several hosts. An address that times out or does not resolve is not a
    finding. The interfaces of servers count only if their routes end at other addresses (ROUTEZ), as behind NAT.
    It is a note if a public WebSocket with TLS hands browsers the addresses of ports without TLS.

    What else it could be: the address works only from the network of the clients.

    By hand: set client_advertise to an address at which clients reach the node, and restart it. Behind a load balancer,
    set cluster.no_advertise: true instead.

    Verify: `nats --server ADDRESS server check connection` returns OK for each address in connect_urls.
    """
    # each path is the result of a connection to one advertised address
    paths = [path for path in cluster.client_paths.get() if path.source is PathSource.ADVERTISED]
    advertised_urls = _advertised_urls(cluster)
    unreached_nodes = _unreached_nodes(cluster, paths) if advertised_urls else set()
    for node in cluster.nodes:
        path = _path_to(node, paths)
        if path is not None:
            yield from _judge_advertised_address(cluster, node, path)
        elif node.name in unreached_nodes:
            yield _port_gap(f"no advertised address leads to {node.name} from this machine")
    # a running server that no advertised address reaches may be behind NAT
    if unreached_nodes and all(node.is_up for node in cluster.nodes):
        yield from _behind_nat(cluster, sorted(advertised_urls))
    # a separate note: a public WebSocket with TLS hands browsers the addresses of ports without TLS
    yield from _bypassed_load_balancer(cluster)


def _advertised_urls(cluster: Cluster) -> set[str]:
    """Return all addresses that the servers hand to clients in their greetings."""
    urls: set[str] = set()
    for node in cluster.nodes:
        if isinstance(node.greeting, Seen):
            urls.update(node.greeting.value.connect_urls)
    return urls


def _unreached_nodes(cluster: Cluster, paths: list[ClientPath]) -> set[str]:
    """Return the nodes whose server has not greeted the doctor on any successful connection in ``paths``."""
    reached_servers = {
        path.greeting.server_name for path in paths if path.greeting is not None and path.failure is None
    }
    return {node.name for node in cluster.nodes if node.peer_name not in reached_servers}


def _path_to(node: Node, paths: list[ClientPath]) -> ClientPath | None:
    return next((path for path in paths if path.node == node.name), None)


def _judge_advertised_address(cluster: Cluster, node: Node, path: ClientPath) -> Iterator[Finding | Gap]:
    """Report an advertised address that fails for every client. One that may fail only from here is a gap."""
    if symptom := _symptom(cluster, node, path):
        yield _advertised_address_finding(node.name, path, symptom)
    elif path.failure is not None:
        yield _port_gap(path.failure.why)


def _advertised_address_finding(node: str, path: ClientPath, symptom: str) -> Finding:
    """Return the finding for a node that advertises an address which has a symptom, such as ``refuses connections``."""
    _, _, address = path.url.partition("://")
    change = "set client_advertise to an address at which clients reach this node, or remove it"
    return node_finding(
        title=f"{node} advertises {address} to clients, which {symptom}",
        detail=f"Clients that lose their server will not reach {node} at this address.",
        evidence=EvidenceEntry(node, f"connect_urls, stage {path.stage}", "a greeting", symptom),
        remedies=edit("nats.config", (node,), change, setting=SettingChange("client_advertise")),
    )


def _behind_nat(cluster: Cluster, urls: list[str]) -> Iterator[Finding]:
    """Report servers behind NAT: they advertise the addresses of their own interfaces, but peers see other addresses.

    ``urls`` are the addresses that the servers advertise to clients. A node is behind NAT if it listens on all
    interfaces, and none of the hosts at which its peers see it is advertised.
    """
    outer_hosts_by_node = {}
    for node in cluster.nodes:
        outer_hosts = _hosts_seen_by_peers(cluster, node)
        if _listens_on_all_interfaces(node) and outer_hosts and outer_hosts.isdisjoint(map(host_of, urls)):
            outer_hosts_by_node[node.name] = listing(sorted(outer_hosts))
    # if all nodes have the same outer address, that can be a proxy for the routes instead of NAT
    if len(set(outer_hosts_by_node.values())) > 1:
        change = "set client_advertise to the name and published port of that node's host"
        yield node_finding(
            title=f"{listing(outer_hosts_by_node)} advertise only internal addresses; clients get {listing(urls, 3)}",
            detail="They are behind NAT, as in containers. A client that was given one node may not fail over.",
            subject=Subject("setting", "nats.config/client_advertise"),
            evidence=(
                EvidenceEntry(name, "connect_urls", hosts, listing(urls)) for name, hosts in outer_hosts_by_node.items()
            ),
            remedies=edit("nats.config", outer_hosts_by_node, change, setting=SettingChange("client_advertise")),
        )


def _hosts_seen_by_peers(cluster: Cluster, node: Node) -> set[str]:
    """Return the remote hosts of the routes that the other servers have to a node, without loopback addresses."""
    routes_to_node = chain.from_iterable(routes_between(peer, node) for peer in cluster.nodes)
    hosts = (connection.host for connection in connections_of(routes_to_node))
    return {host for host in hosts if host and not is_loopback(host)}


def _listens_on_all_interfaces(node: Node) -> bool:
    return isinstance(node.server, Seen) and node.server.value.client_host in ALL_INTERFACES


def _bypassed_load_balancer(cluster: Cluster) -> Iterator[Finding]:
    """Yield a note if a public WebSocket with TLS hands browsers the addresses of the nodes' ports without TLS.

    A browser that has connected with wss:// cannot use these addresses.
    """
    node_ports = _websocket_ports_if_none_has_tls(cluster)
    if not node_ports:
        return
    for path in _public_websockets(cluster):
        direct_urls = _direct_urls_sent_over_tls(path, node_ports)
        if direct_urls:
            yield node_finding(
                title="The servers hand browsers addresses that bypass the load balancer",
                detail="A browser that loses its connection will try them in vain first. "
                "If all clients use the load balancer, set no_advertise: true in the cluster block of nats.config.",
                subject=Subject("setting", "nats.config/cluster.no_advertise"),
                nodes=(node.name for node in cluster.nodes),
                evidence=EvidenceEntry("cluster", f"connect_urls of {path.url}", "none", listing(direct_urls)),
                remedies=(),
                severity=Severity.INFO,
                is_independent=True,
            )
            return  # one note covers the whole cluster


def _websocket_ports_if_none_has_tls(cluster: Cluster) -> set[str]:
    """Return the nodes' own WebSocket ports, or nothing if any has TLS, so that a browser may be able to use it."""
    node_paths = [path for path in cluster.client_paths.get() if path.source is PathSource.NODE]
    if any(path.url.startswith("wss:") for path in node_paths):
        return set()
    return {_port_in(path.url) for path in node_paths}


def _direct_urls_sent_over_tls(path: ClientPath, node_ports: set[str]) -> list[str]:
    """Return the addresses with one of the ``node_ports`` that a node has advertised at a public wss:// address.

    The public address itself does not count.
    """
    if path.greeting is None or path.is_foreign or not path.url.startswith("wss:"):
        return []  # no node of this cluster has greeted a browser with TLS here
    return [url for url in path.greeting.connect_urls if _port_in(url) in node_ports and f"//{url}" not in path.url]


def _port_in(url: str) -> str:
    return url.rpartition(":")[2]


def _symptom(cluster: Cluster, node: Node, path: ClientPath) -> str:
    """Return what is wrong with the address that a node advertises, as the end of a sentence.

    Return an empty text if nothing is wrong, or if the address may work from another network than the doctor's.
    """
    has_client_advertise = setting_of(node, "client_advertise") is not None
    if isinstance(node.nats_config, Seen) and not has_client_advertise:
        return ""  # the server advertises an address on which it listens, so only the doctor's network can be at fault
    if has_client_advertise and _is_misleading_loopback(cluster, node, path.host):
        return "is the client's own machine"
    if path.is_foreign:
        return "is a server of another cluster"
    # An advertised host name must be in the certificate. An advertised IP address need not be, because clients then
    # check the name with which they first connected
    if isinstance(path.certificate, Seen) and not is_address(path.host):
        return "" if path.certificate.value.is_valid_for(path.host) else "is not in its certificate"
    return _connection_symptom(path, has_client_advertise=has_client_advertise)


def _is_misleading_loopback(cluster: Cluster, node: Node, host: str) -> bool:
    """Tell whether a node outside a container advertises a loopback ``host``, in a cluster of several machines."""
    is_outside_container = isinstance(node.pod, Missing)
    return host in LOOPBACK_HOSTS and is_outside_container and _spans_several_hosts(cluster)


def _connection_symptom(path: ClientPath, *, has_client_advertise: bool) -> str:
    """Describe a failed connection to an advertised address; empty unless the failure shows a wrong address."""
    if path.failure is None:
        return ""
    if path.failure.reason is Reason.REFUSED and has_client_advertise:
        return "refuses connections"
    if path.failure.reason is Reason.UNEXPECTED_RESPONSE and path.stage is Stage.GREETING:
        return "is not a NATS port"
    return ""


def _spans_several_hosts(cluster: Cluster) -> bool:
    """Tell whether the routes lead to several hosts."""
    hosts = {route.address.rpartition(":")[0] for route in all_configured_routes(cluster)}
    return len(hosts - LOOPBACK_HOSTS) > 1
