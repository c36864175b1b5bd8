"""The ways of clients to single nodes: their WebSocket ports, and the addresses that they advertise."""

from __future__ import annotations

from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    ClientPath,
    Cluster,
    EvidenceEntry,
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
    State,
    Subject,
    check,
    is_address,
)
from symphony_doctor.internal_api import ALL_INTERFACES, is_absent, node_finding, routes_between

from ..common.causes import anywhere, on_same_node
from ..common.route_targets import host_of, is_loopback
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
    paths = {each.node: each for each in cluster.client_paths.get() if each.source is PathSource.NODE}
    refused = {name: each for name, each in paths.items() if each.status == _FORBIDDEN and each.is_from_server}
    demanding = [name for name, each in paths.items() if each.wants_certificate]
    public = _public_websockets(cluster)
    if demanding and not any(each.failure is None for each in public):
        yield _demands_certificate([paths[name] for name in demanding], public)
    for node in cluster.nodes:
        path = paths.get(node.name)
        if path is None and not (isinstance(node.listeners, Seen) and is_absent(node.listeners.value.websocket)):
            yield _unknown(f"the WebSocket port of {node.name} has no address that the doctor can try")
        elif path and node.name not in {*refused, *demanding} and (path.failure or path.is_foreign):
            yield _unknown(path.failure.why if path.failure else f"{path.url} is a server of another cluster")
    if refused:
        origin = next(iter(refused.values())).origin
        change = f"add {origin} to allowed_origins of websocket, and remove same_origin if it is set"
        changes = (
            SettingChange("websocket.allowed_origins", "add", origin),
            SettingChange("websocket.same_origin", "unset"),
        )
        yield node_finding(
            title=f"{listing(refused)} {verb(len(refused), 'refuses', 'refuse')} WebSockets from pages of {origin}",
            detail="The user interface will load but not connect.",
            subject=Subject("setting", "nats.config/websocket.allowed_origins"),
            evidence=(
                EvidenceEntry(name, f"{each.url}, stage {each.stage}", "HTTP 101", "HTTP 403")
                for name, each in refused.items()
            ),
            remedies=edit("nats.config", refused, change, setting=dict.fromkeys(refused, changes)),
        )


def _public_websockets(cluster: Cluster) -> list[ClientPath]:
    return [each for each in cluster.client_paths.get() if each.is_public and each.protocol is Protocol.WEBSOCKET]


def _demands_certificate(paths: list[ClientPath], public: list[ClientPath]) -> Finding:
    nodes = tuple(each.node for each in paths)
    is_certain = any(not each.is_unreachable for each in public)
    change = "remove verify and verify_and_map from the tls block of websocket"
    changes = [SettingChange(f"websocket.tls.{key}", "unset") for key in ("verify", "verify_and_map")]
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'demands', 'demand')} a client certificate on the WebSocket port",
        detail="Browsers have none, so the user interface will not connect."
        + ("" if is_certain else " If a load balancer presents one, use --url to try it."),
        subject=Subject("setting", "nats.config/websocket.tls.verify"),
        evidence=(
            EvidenceEntry(each.node, f"{each.url}, stage {Stage.TLS}", "HTTP 101", "certificate required")
            for each in paths
        ),
        remedies=edit("nats.config", nodes, change, setting=dict.fromkeys(nodes, changes)),
        severity=Severity.ERROR if is_certain else Severity.WARNING,
    )


def _unknown(why: str) -> Gap:
    """Return the gap for a port that the user did not specify: a firewall may hide it from the doctor."""
    return Gap(None, Missing(State.NOT_ASKED, why))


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
    paths = [each for each in cluster.client_paths.get() if each.source is PathSource.ADVERTISED]
    greeting = {each.greeting.server_name for each in paths if each.greeting is not None and each.failure is None}
    urls = {url for it in cluster.nodes if isinstance(it.greeting, Seen) for url in it.greeting.value.connect_urls}
    for node in cluster.nodes:
        path = next((each for each in paths if each.node == node.name), None)
        symptom = _symptom(cluster, node, path) if path is not None else ""
        if path is not None and symptom:
            address = path.url.partition("://")[2]
            change = "set client_advertise to an address at which clients reach this node, or remove it"
            yield node_finding(
                title=f"{node.name} advertises {address} to clients, which {symptom}",
                detail=f"Clients that lose their server will not reach {node.name} at this address.",
                evidence=EvidenceEntry(node.name, f"connect_urls, stage {path.stage}", "a greeting", symptom),
                remedies=edit("nats.config", (node.name,), change, setting=SettingChange("client_advertise")),
            )
        elif path is not None and path.failure is not None:
            yield _unknown(path.failure.why)
        elif path is None and node.peer_name not in greeting and urls:
            yield _unknown(f"no advertised address leads to {node.name} from this machine")
    if urls and all(node.is_up for node in cluster.nodes) and any(it.peer_name not in greeting for it in cluster.nodes):
        yield from _behind_nat(cluster, sorted(urls))
    yield from _bypass(cluster)


def _behind_nat(cluster: Cluster, urls: list[str]) -> Iterator[Finding]:
    """Report servers that advertise all their interfaces, of which none is an address that their peers see."""
    outer = {}
    for node in cluster.nodes:
        ends = (each.host for peer in cluster.nodes for route in routes_between(peer, node) for each in route.details)
        hosts = {host for host in ends if host and not is_loopback(host)}
        is_default = isinstance(node.server, Seen) and node.server.value.client_host in ALL_INTERFACES
        if is_default and hosts and hosts.isdisjoint(map(host_of, urls)):
            outer[node.name] = listing(sorted(hosts))
    if len(set(outer.values())) > 1:  # a single address can be a proxy for routes
        change = "set client_advertise to the name and published port of that node's host"
        yield node_finding(
            title=f"{listing(outer)} advertise only internal addresses; clients get {listing(urls, 3)}",
            detail="They are behind NAT, as in containers. A client that was given one node may not fail over.",
            subject=Subject("setting", "nats.config/client_advertise"),
            evidence=(EvidenceEntry(name, "connect_urls", hosts, listing(urls)) for name, hosts in outer.items()),
            remedies=edit("nats.config", outer, change, setting=SettingChange("client_advertise")),
        )


def _bypass(cluster: Cluster) -> Iterator[Finding]:
    """Yield a note if browsers get addresses at which their wss:// cannot work."""
    own = [each for each in cluster.client_paths.get() if each.source is PathSource.NODE]
    if not own or any(each.url.startswith("wss:") for each in own):
        return
    ports = {each.url.rpartition(":")[2] for each in own}
    for path in _public_websockets(cluster):
        urls = path.greeting.connect_urls if path.greeting is not None and not path.is_foreign else ()
        direct = [url for url in urls if url.rpartition(":")[2] in ports and f"//{url}" not in path.url]
        if direct and path.url.startswith("wss:"):
            nodes = tuple(node.name for node in cluster.nodes)
            yield node_finding(
                title="The servers hand browsers addresses that bypass the load balancer",
                detail="A browser that loses its connection will try them in vain first. "
                "If all clients use the load balancer, set no_advertise: true in the cluster block of nats.config.",
                subject=Subject("setting", "nats.config/cluster.no_advertise"),
                nodes=nodes,
                evidence=EvidenceEntry("cluster", f"connect_urls of {path.url}", "none", listing(direct)),
                remedies=(),
                severity=Severity.INFO,
                is_independent=True,
            )
            return


def _symptom(cluster: Cluster, node: Node, path: ClientPath) -> str:
    """Return what is wrong with the only address of a node; empty if nothing is, or if it may work elsewhere."""
    is_chosen = setting_of(node, "client_advertise") is not None
    if isinstance(node.nats_config, Seen) and not is_chosen:
        return ""  # the server listens there, so only the network of the doctor can be in the way
    if path.host in LOOPBACK_HOSTS and is_chosen and isinstance(node.pod, Missing) and _has_remote_routes(cluster):
        return "is the client's own machine"
    if path.is_foreign:
        return "is a server of another cluster"
    # with an IP address, clients check the name that they were given
    if isinstance(path.certificate, Seen) and not is_address(path.host):
        return "" if path.certificate.value.is_valid_for(path.host) else "is not in its certificate"
    reason = path.failure.reason if path.failure is not None else None
    if reason is Reason.REFUSED and is_chosen:
        return "refuses connections"
    is_other_program = reason is Reason.UNEXPECTED_RESPONSE and path.stage is Stage.GREETING
    return "is not a NATS port" if is_other_program else ""


def _has_remote_routes(cluster: Cluster) -> bool:
    """Tell whether the routes lead to several hosts."""
    routes = (each.configured_routes.value for each in cluster.nodes if isinstance(each.configured_routes, Seen))
    return len({route.address.rpartition(":")[0] for every in routes for route in every} - LOOPBACK_HOSTS) > 1
