"""The addresses that clients of a cluster connect to: public ones, those of the nodes, and advertised ones."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.formats.host_port import host_port
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.client_path import ClientEndpoint, PathSource, Protocol
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason, Seen
from symphony_doctor.model.listeners import ALL_INTERFACES, LOOPBACK_HOSTS
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, ProxyListener, Service
from symphony_doctor.model.lookup import route_addresses
from symphony_doctor.sources.discovery.container import AddressMap

READY: Final = "/api/v1/ready"

_MAX_TARGETS: Final = 16
"""Addresses of each source that are tried."""

_PROTOCOLS: Final = {Service.UI: Protocol.HTTP, Service.WEBSOCKET: Protocol.WEBSOCKET, Service.NATS: Protocol.NATS}
_WEB_PORTS: Final = frozenset({80, 443})


class ClientTarget(Struct, frozen=True):
    """An address to connect to.

    ``address`` is the host to connect to in place of the endpoint's name. ``page`` is the address of the page whose
    browser connects; ``None`` if unknown. ``blocker`` is the reason why it cannot be tried from here.
    """

    source: PathSource
    endpoint: ClientEndpoint
    address: str = ""
    page: ClientEndpoint | None = None
    node: str = ""
    file: str = ""
    blocker: Missing | None = None


class _Frontend(NamedTuple):
    """A listener of a load balancer, with the rule by which it forwards to one service of the nodes."""

    service: Service
    forwarding: Forwarding
    listener: ProxyListener


def find_targets(
    cluster: Cluster, urls: Sequence[ClientEndpoint], outside: AddressMap, served_here: Container[str]
) -> list[ClientTarget]:
    """Return all addresses to test: the public ones, the WebSocket ports of the nodes, and the advertised ones.

    ``urls`` are the public addresses that the user gave. ``served_here`` are the files of the load balancers that run
    on this machine. A WebSocket gets the address of the UI page that would open it, for its Origin header.
    """
    balancer_targets = list(islice(_balancer_targets(cluster, urls, served_here), _MAX_TARGETS))
    pages = _ui_pages(urls, balancer_targets)
    public = [replace(target, page=_page_of(target, pages)) for target in _public_targets(urls, balancer_targets)]

    # the nodes are tested with the same Origin as the public WebSocket, else with that of the first UI page
    preferred_pages = [*(target.page for target in public if target.page is not None), *pages]
    page = preferred_pages[0] if preferred_pages else None
    websockets = (_websocket_target(node, cluster, outside, page) for node in cluster.nodes if _responds(node))
    return [*public, *filter(None, websockets), *_advertised_targets(cluster, outside)]


def _ui_pages(urls: Sequence[ClientEndpoint], balancer_targets: Sequence[ClientTarget]) -> list[ClientEndpoint]:
    """Return the addresses at which users open the UI: the given ones, else the load balancers' HTTPS listeners."""
    given_pages = [url for url in urls if url.protocol is Protocol.HTTP]
    if given_pages:
        return given_pages
    # a listener without TLS is often behind another load balancer, which has the address that users open
    return [
        target.endpoint
        for target in balancer_targets
        if target.endpoint.protocol is Protocol.HTTP and target.endpoint.tls and _has_name(target)
    ]


def _public_targets(urls: Sequence[ClientEndpoint], balancer_targets: Sequence[ClientTarget]) -> list[ClientTarget]:
    """Return the given addresses and those of the load balancers, each endpoint once.

    Unless the user gave a WebSocket address, add the usual one beside each given UI address.
    """
    given_targets = [ClientTarget(PathSource.GIVEN, _with_ready_path(url)) for url in urls]
    by_endpoint: dict[ClientEndpoint, ClientTarget] = {}
    for target in (*given_targets, *balancer_targets):
        # a given address stays a given one, and gains the name of the file that has it too
        first = by_endpoint.get(target.endpoint, target)
        by_endpoint[target.endpoint] = replace(first, file=target.file)
    if not any(url.protocol is Protocol.WEBSOCKET for url in urls):
        for websocket in _usual_websockets(urls, balancer_targets):
            by_endpoint.setdefault(websocket, ClientTarget(PathSource.USUAL, websocket))
    return list(by_endpoint.values())


def _usual_websockets(
    urls: Sequence[ClientEndpoint], balancer_targets: Sequence[ClientTarget]
) -> Iterator[ClientEndpoint]:
    """Yield the address at which the WebSocket usually is, for each UI address among ``urls``.

    If a load balancer is known to forward WebSockets at a certain path, the address gets that path.
    """
    websockets = (target.endpoint for target in balancer_targets if target.endpoint.protocol is Protocol.WEBSOCKET)
    forwarded_path = next((websocket.path for websocket in websockets), "/")
    for url in urls:
        if url.protocol is Protocol.HTTP:
            websocket = url.usual_websocket
            if forwarded_path != "/":
                websocket = replace(websocket, path=forwarded_path)
            yield websocket


def _with_ready_path(endpoint: ClientEndpoint) -> ClientEndpoint:
    """Return the readiness endpoint below a UI address. Any other address stays as it is."""
    is_base = endpoint.protocol is Protocol.HTTP and not endpoint.path.endswith(READY)
    return replace(endpoint, path=endpoint.path + READY) if is_base else endpoint


def _has_name(target: ClientTarget) -> bool:
    return target.endpoint.host != target.address and target.blocker is None


def _page_of(target: ClientTarget, pages: Sequence[ClientEndpoint]) -> ClientEndpoint | None:
    """Return the UI page that opens a WebSocket target, preferably one on the same host.

    Return ``None`` for other targets, and if the page is unknown: the server would refuse and log a wrong guess.
    """
    endpoint = target.endpoint
    if endpoint.protocol is not Protocol.WEBSOCKET:
        return None
    if pages:
        return next((page for page in pages if page.host == endpoint.host), pages[0])
    # a given WebSocket on a web port, or below a path, shares its address with the page
    shares_address_with_page = endpoint.port in _WEB_PORTS or bool(endpoint.path.strip("/"))
    return endpoint if target.source is PathSource.GIVEN and shares_address_with_page else None


def _balancer_targets(
    cluster: Cluster, urls: Sequence[ClientEndpoint], served_here: Container[str]
) -> Iterator[ClientTarget]:
    """Yield one address of each load balancer for each service that it forwards."""
    if not isinstance(cluster.load_balancers, Seen):
        return
    for balancer in cluster.load_balancers.value:
        if isinstance(balancer.content, Seen):
            frontends = list(_frontends(balancer.content.value))
            for target in _best_targets(cluster, frontends, urls, is_here=balancer.path in served_here):
                yield replace(target, file=balancer.path)


def _frontends(balancing: Balancing) -> Iterator[_Frontend]:
    """Yield the listeners of a load balancer that forward to a known service of the nodes."""
    for pool in balancing.pools:
        if isinstance(pool.service, Seen):
            for forwarding in pool.used_by:
                for listener in forwarding.listeners:
                    yield _Frontend(pool.service.value, forwarding, listener)


def _best_targets(
    cluster: Cluster, frontends: Sequence[_Frontend], urls: Sequence[ClientEndpoint], *, is_here: bool
) -> Iterator[ClientTarget]:
    """Yield the best address of one load balancer for each service. It runs on this machine if ``is_here``.

    Prefer an address that can be tested from here, then one with TLS, then one with a host name.

    A frontend is one listener of the load balancer, with the service that it forwards to. ``urls`` are further
    addresses that may name its machine.
    """

    def preference(frontend: _Frontend) -> tuple[bool, bool]:
        return not frontend.listener.tls, not _usable_names(frontend.listener, is_here=is_here)

    frontends = sorted(frontends, key=preference)
    # a TCP listener has no names, but the other names in the file lead to the same machine
    machine_names = []
    for frontend in frontends:
        machine_names += _usable_names(frontend.listener, is_here=is_here)
    machine_names += [url.host for url in urls]
    # on a port that has both a TCP and an HTTP frontend, only the TCP one counts
    effective_frontends = _without_hidden_frontends(frontends)

    for service in Service:
        of_service = (frontend for frontend in effective_frontends if frontend.service is service)
        targets = [_frontend_target(cluster, frontend, machine_names, is_here=is_here) for frontend in of_service]
        # A blocker is a reason why the address cannot be tested. Among equals, `min` keeps the preferred order.
        best = min(filter(None, targets), key=lambda target: target.blocker is not None, default=None)
        if best is not None:
            yield best


def _without_hidden_frontends(frontends: Sequence[_Frontend]) -> list[_Frontend]:
    """Leave out each HTTP frontend on a port that also has a TCP frontend. On such a port, only the TCP one counts."""
    tcp_ports = {frontend.listener.port for frontend in frontends if frontend.forwarding.layer is Layer.TCP}
    return [
        frontend
        for frontend in frontends
        if frontend.forwarding.layer is Layer.TCP or frontend.listener.port not in tcp_ports
    ]


def _usable_names(listener: ProxyListener, *, is_here: bool) -> list[str]:
    """Return the names that lead to a listener from this machine; not those with a wildcard."""
    return [name for name in listener.names if (is_here or name not in LOOPBACK_HOSTS) and parse_endpoint(name)]


def _frontend_target(
    cluster: Cluster, frontend: _Frontend, machine_names: Sequence[str], *, is_here: bool
) -> ClientTarget | None:
    """Return the address at which clients use a load balancer's listener; ``None`` if its file does not show that.

    ``is_here`` means that the load balancer runs on this machine. Otherwise, a listener without a name or on loopback
    cannot be tested, and its target asks for ``--url``.

    The target requests a host name, and can connect to another ``address``: the one that the listener is bound to.
    ``machine_names`` are the known names of the load balancer's machine.
    """
    service, forwarding, listener = frontend
    path = _path_to_request(service, forwarding)
    if listener.port is None or listener.tls is None or path is None:
        return None
    if listener.expects_proxy_protocol:
        return None  # only another proxy can connect to it
    address = _address_to_connect_to(listener.host, is_here=is_here)
    name = _name_to_request(frontend, machine_names, address, is_here=is_here)
    if name is None:
        return None

    # a listener that forwards plain TCP to the WebSocket ports shows its clients the TLS of the nodes
    has_tls = listener.tls or _shows_tls_of_nodes(cluster, frontend)
    endpoint = ClientEndpoint(_PROTOCOLS[service], name, listener.port, has_tls, path)
    return _target_at(endpoint, name, address, is_here=is_here)


def _target_at(endpoint: ClientEndpoint, name: str, address: str, *, is_here: bool) -> ClientTarget | None:
    """Return the target that tests a load balancer's endpoint; ``None`` if its host ``name`` makes no valid URL.

    The test connects to ``address``. If the load balancer runs on another machine, and the endpoint cannot be reached
    from outside that machine, the target asks for ``--url`` instead.
    """
    if name and parse_endpoint(endpoint.url) is None:
        return None
    if not is_here and not _is_reachable_from_other_machines(name, address):
        why = Missing.of(Reason.NOT_GIVEN, detail="public address (--url)")
        return ClientTarget(PathSource.PROXY_FILE, endpoint, blocker=why)
    return ClientTarget(PathSource.PROXY_FILE, endpoint, address)


def _address_to_connect_to(listening_host: str, *, is_here: bool) -> str:
    """Return the address that a listener is bound to.

    For a listener on all interfaces, return loopback if it is on this machine, and otherwise an empty string.
    """
    if listening_host and listening_host not in ALL_INTERFACES:
        return listening_host
    return "127.0.0.1" if is_here else ""


def _shows_tls_of_nodes(cluster: Cluster, frontend: _Frontend) -> bool:
    """Tell whether clients of a load balancer's frontend get the TLS of the nodes' own WebSocket ports.

    They do if it forwards plain TCP, and adds neither TLS nor a PROXY header on the way to the nodes.
    """
    service, forwarding, _ = frontend
    passes_tls_through = forwarding.layer is Layer.TCP and service is Service.WEBSOCKET and not forwarding.wrappers
    return passes_tls_through and any(map(_has_websocket_tls, cluster.nodes))


def _is_reachable_from_other_machines(name: str, address: str) -> bool:
    """Tell whether a listener has a host ``name`` to request, and is not on loopback. ``address`` may be empty."""
    is_loopback = (address or name) in LOOPBACK_HOSTS or address.startswith("127.")
    return bool(name) and not is_loopback


def _path_to_request(service: Service, forwarding: Forwarding) -> str | None:
    """Return the URL path that tests a forwarding rule; ``None`` if no such path is known. NATS has an empty one."""
    if service is Service.NATS:
        return ""
    path = "/" if forwarding.layer is Layer.TCP else forwarding.path
    if path is None or service is not Service.UI:
        return path
    return READY if READY.startswith(path) else None


def _name_to_request(frontend: _Frontend, machine_names: Sequence[str], address: str, *, is_here: bool) -> str | None:
    """Return the host name to request from a listener: its own, else one of its machine, else its ``address``.

    Return ``None`` if an HTTP listener accepts only names that cannot be used from here.
    """
    _, forwarding, listener = frontend
    if listener_names := _usable_names(listener, is_here=is_here):
        return listener_names[0]
    if forwarding.layer is Layer.HTTP and not listener.takes_other_names:
        return None
    if machine_names and (forwarding.layer is Layer.TCP or not address):
        return machine_names[0]
    return address


def _has_websocket_tls(node: Node) -> bool:
    """Tell whether a node's WebSocket port has TLS, according to the running server or else to nats.config."""
    listener = node.server.value.listener(Port.WEBSOCKET) if isinstance(node.server, Seen) else None
    if listener:
        return listener.tls
    return isinstance(node.nats_config, Seen) and node.nats_config.value.has_websocket_tls


def _responds(node: Node) -> bool:
    """Tell whether a server has just responded. An unresponsive one must not cost a second timeout."""
    if isinstance(node.greeting, Seen):
        return True
    return isinstance(node.server, Seen) and node.greeting.state is EvidenceState.NOT_ASKED


def _host(address: str | None) -> str:
    host_and_port = host_port(address) if address else None
    return host_and_port[0] if host_and_port else ""


def _route_hosts(node: Node, cluster: Cluster) -> list[str]:
    return [_host(address) for address in route_addresses(cluster, node.name)]


def _shares_loopback(node: Node, cluster: Cluster) -> bool:
    """Tell whether the loopback of a node is that of the doctor."""
    route_hosts = set(_route_hosts(node, cluster))
    if node.client_url is not None:
        is_reached_on_loopback = _host(node.client_url) in LOOPBACK_HOSTS
        return is_reached_on_loopback and (node.directory is not None or route_hosts <= LOOPBACK_HOSTS)
    # without an address of its own, the node is local only if the whole cluster appears to be
    hosts = route_hosts | {_host(other.client_url) for other in cluster.nodes if other.client_url}
    return bool(hosts) and hosts <= LOOPBACK_HOSTS


def _websocket_target(
    node: Node, cluster: Cluster, outside: AddressMap, page: ClientEndpoint | None
) -> ClientTarget | None:
    """Return the WebSocket port of a node as a target; ``None`` if it has none that this machine can reach.

    The port is the one that the running server reports. Without such a report, it is the one in nats.config.

    ``outside`` translates an address in a container to one that this machine can reach. ``page`` is the address of the
    UI, for the Origin header of the handshake.
    """
    listener = node.server.value.listener(Port.WEBSOCKET) if isinstance(node.server, Seen) else None
    configured = node.nats_config.value.websocket if isinstance(node.nats_config, Seen) else None
    if listener is not None:
        bound_host = listener.host
        port = listener.number
    elif configured is not None and isinstance(node.server, Missing):
        bound_host = configured.host or ""
        port = configured.port
    else:
        return None
    host = _websocket_host(node, cluster, outside, bound_host)
    reachable_at = outside.place(node.directory, host, port)
    if reachable_at is None or port <= 0:
        return None
    endpoint = ClientEndpoint(Protocol.WEBSOCKET, *reachable_at, _has_websocket_tls(node))
    return ClientTarget(PathSource.NODE, endpoint, page=page, node=node.name)


def _websocket_host(node: Node, cluster: Cluster, outside: AddressMap, bound_host: str) -> str | None:
    """Return a host that leads to a node's port on ``bound_host``; ``None`` if no such host is known.

    A port on all interfaces is reached at the host of the node's client port, or of a route to the node.
    """
    hosts = [bound_host]
    if bound_host in ALL_INTERFACES:
        # an address that was given for a node without files may be that of a load balancer
        client_hosts = [_host(node.client_url)] if node.directory is not None and node.client_url else []
        hosts = [*client_hosts, *_route_hosts(node, cluster)]
    is_in_container = node.directory in outside.containers
    for host in hosts:
        # the loopback of another machine cannot be reached, but the address of a container is translated later
        if is_in_container or host not in LOOPBACK_HOSTS or _shares_loopback(node, cluster):
            return host
    return None


def _advertised_targets(cluster: Cluster, outside: AddressMap) -> Iterator[ClientTarget]:
    """Yield the addresses that servers advertise to clients, each with the node that owns it, if that is known.

    The address of a node that does not respond is omitted, so that it costs no second timeout. A loopback address of
    another machine is yielded with the reason why it cannot be tested. ``outside`` has the containers of the nodes.
    """
    # An address without a known owner is tested only if all nodes respond, and no container has its own network.
    # Otherwise it could cost a timeout, or be valid only among the containers.
    may_try_without_owner = _may_try_unassigned_addresses(cluster, outside)
    for endpoint in _advertised_endpoints(cluster)[:_MAX_TARGETS]:
        is_loopback = endpoint.host in LOOPBACK_HOSTS
        owners = [node for node in cluster.nodes if _only_address(node) == endpoint]
        for node in filter(_responds, owners):
            refusal = None
            if is_loopback and not _shares_loopback(node, cluster):
                refusal = Missing.of(Reason.NOT_READ, endpoint.url, "is an address of another machine's loopback")
            yield ClientTarget(PathSource.ADVERTISED, endpoint, node=node.name, blocker=refusal)
        if not owners and may_try_without_owner and not is_loopback:
            yield ClientTarget(PathSource.ADVERTISED, endpoint)


def _may_try_unassigned_addresses(cluster: Cluster, outside: AddressMap) -> bool:
    """Tell whether to test advertised addresses of which it is unknown to which node they belong.

    If a node does not respond, such an address may be that node's, and would cost a timeout. If a container has its
    own network, the address may be valid only among the containers.
    """
    has_container_network = any(container.own_network for container in outside.containers.values())
    return all(map(_responds, cluster.nodes)) and not has_container_network


def _advertised_endpoints(cluster: Cluster) -> list[ClientEndpoint]:
    """Return the valid client addresses in the greetings of all nodes, each once."""
    endpoints = []
    for node in cluster.nodes:
        if isinstance(node.greeting, Seen):
            endpoints += [parse_endpoint(url, "nats") for url in node.greeting.value.connect_urls]
    return list(dict.fromkeys(filter(None, endpoints)))


def _only_address(node: Node) -> ClientEndpoint | None:
    """Return the one client address that a node's server advertises for itself.

    Return ``None`` if that is unknown, or if the server listens on all interfaces and so advertises several.
    """
    if isinstance(node.server, Seen):
        # VARZ has client_advertise in place of the address that the server listens on
        host = node.server.value.client_host
        port = node.server.value.client_port
        return None if host in ALL_INTERFACES else ClientEndpoint(Protocol.NATS, host.lower(), port)
    # without VARZ, nats.config shows whether there is only one address, and the greeting shows which
    if isinstance(node.greeting, Missing) or isinstance(node.nats_config, Missing):
        return None
    urls = node.greeting.value.connect_urls
    # a server lists its own address first
    return parse_endpoint(urls[0], "nats") if _advertises_one_address(node.nats_config.value) and urls else None


def _advertises_one_address(config: NatsConfig) -> bool:
    """Tell whether a server advertises a single client address: it listens on one host, or sets client_advertise."""
    is_bound = config.client is not None and (config.client.host or "") not in ALL_INTERFACES
    return is_bound or any(setting.path == ("client_advertise",) for setting in config.settings)
