"""The addresses that clients of a cluster connect to: public ones, those of the nodes, and advertised ones."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import islice
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.formats.host_port import host_port
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.client_path import Endpoint, PathSource, Protocol
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen, State
from symphony_doctor.model.listeners import ALL_INTERFACES, LOOPBACK_HOSTS
from symphony_doctor.model.load_balancer import Forwarding, Layer, ProxyListener, Service
from symphony_doctor.model.lookup import route_addresses
from symphony_doctor.sources.discovery.container import AddressMap

READY: Final = "/api/v1/ready"

_MAX_TARGETS: Final = 16
"""Addresses of each source that are tried."""

_PROTOCOLS: Final = {Service.UI: Protocol.HTTP, Service.WEBSOCKET: Protocol.WEBSOCKET, Service.NATS: Protocol.NATS}
_WEB_PORTS: Final = frozenset({80, 443})


class Target(Struct, frozen=True):
    """An address to connect to.

    ``address`` is the host to connect to in place of the endpoint's name. ``page`` is the address of the page whose
    browser connects; ``None`` if unknown. ``obstacle`` is the reason why it cannot be tried from here.
    """

    source: PathSource
    endpoint: Endpoint
    address: str = ""
    page: Endpoint | None = None
    node: str = ""
    file: str = ""
    obstacle: Missing | None = None


def find_targets(
    cluster: Cluster, urls: Sequence[Endpoint], outside: AddressMap, served_here: Container[str]
) -> list[Target]:
    """Return all addresses to try. ``served_here`` are the files of load balancers that run on this machine."""
    listed = list(islice(_listeners(cluster, urls, served_here), _MAX_TARGETS))
    # a listener without TLS is often behind another load balancer, which has the address that users open
    pages = [each for each in urls if each.protocol is Protocol.HTTP] or [
        each.endpoint
        for each in listed
        if each.endpoint.protocol is Protocol.HTTP and each.endpoint.tls and _has_name(each)
    ]
    public: dict[Endpoint, Target] = {}
    for target in (*(Target(PathSource.GIVEN, _to_ask(each)) for each in urls), *listed):
        public[target.endpoint] = replace(public.get(target.endpoint, target), file=target.file)
    if all(each.protocol is not Protocol.WEBSOCKET for each in urls):
        paths = [each.endpoint.path for each in listed if each.endpoint.protocol is Protocol.WEBSOCKET]
        for web in (each.usual_websocket for each in urls if each.protocol is Protocol.HTTP):
            usual = replace(web, path=paths[0]) if paths and paths[0] != "/" else web
            public.setdefault(usual, Target(PathSource.USUAL, usual))
    found = [replace(each, page=_page_of(each, pages)) for each in public.values()]
    page = next((each.page for each in found if each.page is not None), pages[0] if pages else None)
    websockets = (_websocket(node, cluster, outside, page) for node in cluster.nodes if _responds(node))
    return [*found, *filter(None, websockets), *_advertised(cluster, outside)]


def _to_ask(endpoint: Endpoint) -> Endpoint:
    is_base = endpoint.protocol is Protocol.HTTP and not endpoint.path.endswith(READY)
    return replace(endpoint, path=endpoint.path + READY) if is_base else endpoint


def _has_name(target: Target) -> bool:
    return target.endpoint.host != target.address and target.obstacle is None


def _page_of(target: Target, pages: Sequence[Endpoint]) -> Endpoint | None:
    """Return the page that opens a WebSocket. A wrong guess would be refused, and logged by the server."""
    endpoint = target.endpoint
    if endpoint.protocol is not Protocol.WEBSOCKET:
        return None
    is_beside_page = target.source is PathSource.GIVEN and (
        endpoint.port in _WEB_PORTS or bool(endpoint.path.strip("/"))
    )
    same = (each for each in pages if each.host == endpoint.host)
    return next(same, pages[0] if pages else endpoint if is_beside_page else None)


def _listeners(cluster: Cluster, urls: Sequence[Endpoint], served_here: Container[str]) -> Iterator[Target]:
    """Yield one listener of each load balancer for each service that it forwards, one with TLS if there is one."""
    for balancer in cluster.load_balancers.value if isinstance(cluster.load_balancers, Seen) else ():
        pools = balancer.content.value.pools if isinstance(balancer.content, Seen) else ()
        ways = [
            (pool.service.value, forwarding, listener)
            for pool in pools
            if isinstance(pool.service, Seen)
            for forwarding in pool.used_by
            for listener in forwarding.listeners
        ]
        is_here = balancer.path in served_here
        ways.sort(key=lambda way: (not way[2].tls, not _names(way[2], is_here=is_here)))
        # a TCP listener has no names: those of the file lead to its machine
        names = [
            *(name for _, _, listener in ways for name in _names(listener, is_here=is_here)),
            *(each.host for each in urls),
        ]
        tcp_ports = {listener.port for _, forwarding, listener in ways if forwarding.layer is Layer.TCP}
        for service in Service:
            usable = (
                _listener(cluster, *way, names, is_here=is_here)
                for way in ways
                if way[0] is service and (way[1].layer is Layer.TCP or way[2].port not in tcp_ports)
            )
            best = min(filter(None, usable), key=lambda each: each.obstacle is not None, default=None)
            if best is not None:
                yield replace(best, file=balancer.path)


def _names(listener: ProxyListener, *, is_here: bool) -> list[str]:
    """Return the names that lead to a listener from this machine; not those with a wildcard."""
    return [name for name in listener.names if (is_here or name not in LOOPBACK_HOSTS) and parse_endpoint(name)]


def _listener(
    cluster: Cluster,
    service: Service,
    forwarding: Forwarding,
    listener: ProxyListener,
    names: Sequence[str],
    *,
    is_here: bool,
) -> Target | None:
    """Return the address of a listener; ``None`` if the file does not show how clients use it."""
    path = "" if service is Service.NATS else "/" if forwarding.layer is Layer.TCP else forwarding.path
    if listener.port is None or listener.tls is None or listener.expects_proxy_protocol or path is None:
        return None
    if service is Service.UI and not READY.startswith(path):
        return None
    bound = "" if listener.host in ALL_INTERFACES else listener.host
    address = bound or ("127.0.0.1" if is_here else "")
    own = _names(listener, is_here=is_here)
    name = next(iter(own or (names if forwarding.layer is Layer.TCP or not address else ())), address)
    if not own and forwarding.layer is Layer.HTTP and not listener.takes_other_names:
        return None
    passes_tls = forwarding.layer is Layer.TCP and service is Service.WEBSOCKET and not forwarding.wrappers
    tls = listener.tls or (passes_tls and any(map(_has_websocket_tls, cluster.nodes)))
    endpoint = Endpoint(_PROTOCOLS[service], name, listener.port, tls, READY if service is Service.UI else path)
    if name and parse_endpoint(endpoint.url) is None:
        return None
    if not is_here and (not name or (address or name) in LOOPBACK_HOSTS or address.startswith("127.")):
        why = Missing.of(Reason.NOT_GIVEN, detail="public address (--url)")
        return Target(PathSource.PROXY_FILE, endpoint, obstacle=why)
    return Target(PathSource.PROXY_FILE, endpoint, address)


def _has_websocket_tls(node: Node) -> bool:
    listener = node.server.value.listener(Port.WEBSOCKET) if isinstance(node.server, Seen) else None
    return listener.tls if listener else isinstance(node.nats_config, Seen) and node.nats_config.value.has_websocket_tls


def _responds(node: Node) -> bool:
    """Tell whether a server has just responded. An unresponsive one must not cost a second timeout."""
    if isinstance(node.greeting, Seen):
        return True
    return isinstance(node.server, Seen) and node.greeting.state is State.NOT_ASKED


def _host(address: str | None) -> str:
    found = host_port(address) if address else None
    return found[0] if found else ""


def _route_hosts(node: Node, cluster: Cluster) -> list[str]:
    return [_host(each) for each in route_addresses(cluster, node.name)]


def _shares_loopback(node: Node, cluster: Cluster) -> bool:
    """Tell whether the loopback of a node is that of the doctor."""
    if node.client_url is not None:
        return _host(node.client_url) in LOOPBACK_HOSTS and (
            node.directory is not None or set(_route_hosts(node, cluster)) <= LOOPBACK_HOSTS
        )
    hosts = {*_route_hosts(node, cluster), *(_host(each.client_url) for each in cluster.nodes if each.client_url)}
    return bool(hosts) and hosts <= LOOPBACK_HOSTS


def _websocket(node: Node, cluster: Cluster, outside: AddressMap, page: Endpoint | None) -> Target | None:
    """Return the WebSocket port of a node, as the running server has it if that is known."""
    listener = node.server.value.listener(Port.WEBSOCKET) if isinstance(node.server, Seen) else None
    configured = node.nats_config.value.websocket if isinstance(node.nats_config, Seen) else None
    if listener is not None:
        bound = listener.host
        port = listener.number
    elif configured is not None and isinstance(node.server, Missing):
        bound = configured.host or ""
        port = configured.port
    else:
        return None
    # an address that was given for a node without files may be that of a load balancer
    own = [_host(node.client_url)] if node.directory is not None and node.client_url else []
    hosts = [*own, *_route_hosts(node, cluster)] if bound in ALL_INTERFACES else [bound]
    is_contained = node.directory in outside.containers
    host = next((each for each in hosts if each not in LOOPBACK_HOSTS or _shares_loopback(node, cluster)), None)
    place = outside.place(node.directory, hosts[0] if is_contained and hosts else host, port)
    if place is None or port <= 0:
        return None
    endpoint = Endpoint(Protocol.WEBSOCKET, *place, _has_websocket_tls(node))
    return Target(PathSource.NODE, endpoint, page=page, node=node.name)


def _advertised(cluster: Cluster, outside: AddressMap) -> Iterator[Target]:
    """Yield the addresses in the greetings, each with its node if it is the only address of one."""
    greetings = (node.greeting.value for node in cluster.nodes if isinstance(node.greeting, Seen))
    urls = (parse_endpoint(url, "nats") for each in greetings for url in each.connect_urls)
    # an address without an owner may be that of a server that hangs, or be valid only among containers
    tries_all = all(map(_responds, cluster.nodes)) and not any(each.own_network for each in outside.containers.values())
    for endpoint in islice(dict.fromkeys(filter(None, urls)), _MAX_TARGETS):
        owners = [node for node in cluster.nodes if _only_address(node) == endpoint]
        for node in owners:
            if _responds(node):
                is_elsewhere = endpoint.host in LOOPBACK_HOSTS and not _shares_loopback(node, cluster)
                why = Missing.of(Reason.NOT_READ, endpoint.url, "is an address of another machine's loopback")
                yield Target(PathSource.ADVERTISED, endpoint, node=node.name, obstacle=why if is_elsewhere else None)
        if tries_all and not owners and endpoint.host not in LOOPBACK_HOSTS:
            yield Target(PathSource.ADVERTISED, endpoint)


def _only_address(node: Node) -> Endpoint | None:
    """Return the address that a server advertises, unless it advertises those of all its interfaces."""
    if isinstance(node.server, Seen):
        # VARZ has client_advertise in place of the address that the server listens on
        host = node.server.value.client_host
        port = node.server.value.client_port
        return None if host in ALL_INTERFACES else Endpoint(Protocol.NATS, host.lower(), port)
    if isinstance(node.greeting, Missing) or isinstance(node.nats_config, Missing):
        return None
    config = node.nats_config.value
    urls = node.greeting.value.connect_urls
    is_bound = config.client is not None and (config.client.host or "") not in ALL_INTERFACES
    is_single = is_bound or any(each.path == ("client_advertise",) for each in config.settings)
    # a server lists its own address first
    return parse_endpoint(urls[0], "nats") if is_single and urls else None
