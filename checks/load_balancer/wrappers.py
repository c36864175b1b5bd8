"""TLS and the PROXY protocol between clients, a load balancer and the nodes: findings of LB003 and LB004."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace
from symphony_doctor.api import (
    Cluster,
    Evidence,
    EvidenceEntry,
    Finding,
    Forwarding,
    Gap,
    Iterator,
    Missing,
    Node,
    Port,
    Seen,
    Service,
    Severity,
    Subject,
    Wrapper,
    known,
)
from symphony_doctor.internal_api import cluster_finding, server_versions

from ..common.settings import is_on, setting_of
from ..common.wording import listing, verb
from .common import LABELS, SOURCE, PoolInFile, change

_HOW_TO_REMOVE_WRAPPER = {
    ("nginx", Wrapper.TLS): "use http:// in proxy_pass, or remove proxy_ssl",
    ("nginx", Wrapper.PROXY): "remove proxy_protocol from this server",
    ("HAProxy", Wrapper.TLS): "remove ssl from the server lines",
    ("HAProxy", Wrapper.PROXY): "remove send-proxy or send-proxy-v2 from the server lines",
    ("Caddy", Wrapper.TLS): "remove https:// and the tls options from this proxy",
    ("Caddy", Wrapper.PROXY): "remove proxy_protocol from this proxy",
    ("Traefik", Wrapper.TLS): "use http:// for the servers, or remove their option tls",
    ("Traefik", Wrapper.PROXY): "remove proxyProtocol from the service or its serversTransport",
    (LABELS, Wrapper.TLS): "remove https and tls from the labels loadbalancer.server, and rename the service",
    (LABELS, Wrapper.PROXY): "remove the label loadbalancer.proxyprotocol, and rename the service",
}
_HOW_TO_PASS_TLS_THROUGH = {
    "nginx": "remove ssl from the listen line",
    "HAProxy": "remove ssl and crt from the bind line",
    "Caddy": "remove the tls handler from the route",
    "Traefik": "use the rule HostSNI(`*`) without tls, on a port for NATS alone",
    LABELS: "use the rule HostSNI(`*`) without tls, on a port for NATS alone, and rename the router",
}


def unexpected_wrappers(
    cluster: Cluster, service: Service, placed: PoolInFile, forwarding: Forwarding
) -> Iterator[Finding | Gap]:
    """Report TLS or a PROXY header that a load balancer sends to nodes which do not expect it, and so disconnect.

    TLS and the PROXY header are the wrappers that ``forwarding`` can add on its way to the pool ``placed``. If no node
    is known to refuse a wrapper, yield a gap for each node whose settings are unknown.
    """
    for wrapper, where in forwarding.wrappers:
        expects_by_node, gaps = known(cluster, partial(_expects, service=service, wrapper=wrapper))
        refusing_nodes = [name for name, expects in expects_by_node.items() if not expects.value]
        if not refusing_nodes:
            yield from gaps
            continue
        nodes, fault, detail = _describe_refusal(refusing_nodes, node_count=len(expects_by_node))
        # a node can have proxy_protocol on, and still not read the header on this port; the detail then says why
        if wrapper is Wrapper.PROXY and _has_any_proxy_setting(cluster, refusing_nodes):
            fault = "cannot read it"
            detail += f" {_why_proxy_setting_fails(service)}"
        yield cluster_finding(
            title=f"{forwarding.title} uses {wrapper} toward {nodes}, which {fault}",
            detail=detail,
            subject=Subject("setting", f"{placed.path}: {forwarding.title}: {wrapper.name}"),
            evidence=EvidenceEntry(SOURCE, where, "the plain protocol", wrapper.value),
            remedies=change(placed, where, _HOW_TO_REMOVE_WRAPPER[placed.program, wrapper]),
            severity=Severity.ERROR,
        )


def _describe_refusal(refusing_nodes: list[str], node_count: int) -> tuple[str, str, str]:
    """Return three texts on nodes that refuse TLS or a PROXY header: the nodes, their fault, and the consequence."""
    if len(refusing_nodes) == node_count:
        return "the nodes", "do not expect it", "The nodes will refuse every connection through it."
    nodes = listing(refusing_nodes)
    fault = f"{verb(len(refusing_nodes), 'does', 'do')} not expect it"
    return nodes, fault, f"Every connection through it to {nodes} will fail."


def _has_any_proxy_setting(cluster: Cluster, names: list[str]) -> bool:
    return any(is_on(node, "proxy_protocol") for node in cluster.nodes if node.name in names)


def _why_proxy_setting_fails(service: Service) -> str:
    """Explain why nodes with proxy_protocol still cannot read a PROXY header on the port of a service."""
    if service is Service.NATS:
        return "In their version, proxy_protocol does not work on a port with TLS. It does from 2.12.9 and 2.14.1 on."
    return "The setting proxy_protocol applies only to the NATS port."


def tls_termination_finding(cluster: Cluster, placed: PoolInFile, forwarding: Forwarding) -> Finding | None:
    """Return the finding for a load balancer that ends TLS on its NATS port, so that it waits for the client.

    A NATS client waits for the server's greeting instead. That is an error if a node requires TLS, a note if the
    nodes allow such a proxy with allow_non_tls, and otherwise a warning. Return ``None`` if the load balancer does
    not end TLS, or if it encrypts again toward nodes whose clients may begin with the handshake anyway.

    ``forwarding`` is the part of the load balancer's configuration that leads to the pool ``placed``.
    """
    tls_listeners = [listener for listener in forwarding.listeners if listener.tls]
    # wrappers are what the load balancer adds on its connections to the nodes
    encrypts_again = Wrapper.TLS in dict(forwarding.wrappers)
    if not tls_listeners or (encrypts_again and any(map(may_begin_with_tls, cluster.nodes))):
        return None
    instruction = _HOW_TO_PASS_TLS_THROUGH[placed.program]
    if encrypts_again:
        instruction += f"; {_HOW_TO_REMOVE_WRAPPER[placed.program, Wrapper.TLS]}"
    remedy = change(placed, tls_listeners[0].where, instruction)
    if not any(map(_requires_tls, cluster.nodes)):
        remedy = replace(remedy, costs=(*remedy.costs, "The traffic is not encrypted, unless nats.config sets up TLS"))
    severity = _severity_of_ended_tls(cluster, encrypts_again=encrypts_again)
    if severity is Severity.INFO:
        detail = "Only clients that begin with the TLS handshake can connect. All others time out."
    else:
        detail = (
            "It waits for a TLS handshake, but a NATS client waits for the server first. Connections will time out."
        )
    return cluster_finding(
        title=f"{forwarding.title} ends TLS on the NATS port",
        detail=detail,
        subject=Subject("setting", f"{placed.path}: {forwarding.title}: TLS termination"),
        evidence=(
            EvidenceEntry(SOURCE, listener.where, "TCP passthrough", "TLS termination") for listener in tls_listeners
        ),
        remedies=remedy,
        severity=severity,
    )


def _severity_of_ended_tls(cluster: Cluster, *, encrypts_again: bool) -> Severity:
    """Return how serious it is that a load balancer ends TLS on its NATS port.

    It is an error if a node requires TLS. It is only information if it seems intended: allow_non_tls, with plain
    connections from the proxy to the nodes, is the documented way to run NATS behind such a proxy.
    """
    if any(map(_requires_tls, cluster.nodes)):
        return Severity.ERROR
    is_intended = any(is_on(node, "allow_non_tls") for node in cluster.nodes) and not encrypts_again
    return Severity.INFO if is_intended else Severity.WARNING


def may_begin_with_tls(node: Node) -> bool:
    """Tell whether clients may be able to begin with a TLS handshake (handshake_first); true if that is unknown."""
    begins_with_tls = _begins_with_tls(node)
    return isinstance(begins_with_tls, Missing) or begins_with_tls.value


def _expects(node: Node, service: Service, wrapper: Wrapper) -> Evidence[bool]:
    """Tell whether a node's port for ``service`` accepts connections that begin with TLS or with a PROXY header."""
    if wrapper is Wrapper.PROXY:
        return _reads_proxy_header(node) if service is Service.NATS else Seen(value=False, where="")
    if service is Service.NATS:
        return _begins_with_tls(node)
    if isinstance(node.server, Seen) and (port := node.server.value.listener(Port.WEBSOCKET)):
        return Seen(port.tls, node.server.where)
    config = node.configured("websocket.tls")
    return Seen(config.value.has_websocket_tls, config.where) if isinstance(config, Seen) else config


def _begins_with_tls(node: Node) -> Evidence[bool]:
    """Tell whether a node's client port accepts a TLS handshake before its greeting (handshake_first)."""
    greeting = node.greeting
    config = node.configured("tls")
    if isinstance(greeting, Seen) and (greeting.value.tls_first or isinstance(config, Missing)):
        return Seen(greeting.value.tls_first, greeting.where)
    if isinstance(config, Missing):
        return config
    # with a fallback delay, the port greets as any other and also accepts a handshake
    settings = filter(None, (setting_of(node, f"tls.{key}") for key in ("handshake_first", "first", "immediate")))
    return Seen(any(setting.shown.lower() not in {"false", "off"} for setting in settings), config.where)


def _reads_proxy_header(node: Node) -> Evidence[bool]:
    """Tell whether a node's client port reads a PROXY header: its version must support it, and it must be turned on."""
    running = next((source for source in (node.server, node.greeting) if isinstance(source, Seen)), None)
    if running is not None and running.value.version:
        supporting_versions = (
            server_versions.PROXY_PROTOCOL_WITH_TLS if _requires_tls(node) else server_versions.PROXY_PROTOCOL
        )
        if running.value.version not in supporting_versions:
            return Seen(value=False, where=running.where)
    config = node.configured("proxy_protocol")
    return Seen(is_on(node, "proxy_protocol"), config.where) if isinstance(config, Seen) else config


def _requires_tls(node: Node) -> bool:
    if isinstance(node.greeting, Seen):
        return node.greeting.value.tls_required
    has_tls = isinstance(node.nats_config, Seen) and node.nats_config.value.has_client_tls
    return has_tls and not is_on(node, "allow_non_tls")
