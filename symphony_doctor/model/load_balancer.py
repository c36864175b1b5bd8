"""Load balancers in front of the cluster, as read from their configuration files."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from symphony_doctor.model.content_policy import ContentPolicy
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing


class Layer(StrEnum):
    """The protocol layer at which a load balancer forwards traffic."""

    HTTP = "http"
    TCP = "tcp"


class Service(StrEnum):
    """A port of a node that a load balancer forwards to."""

    UI = "UI"
    WEBSOCKET = "WebSocket"
    NATS = "NATS client"


class PoolServer(Struct, frozen=True):
    """One server of a pool. ``host`` is ``None`` for a socket file, and ``port`` is ``None`` if unknown.

    ``assemble`` sets ``nodes`` to the nodes that can be at this address: none if it is outside the cluster, several if
    it is ambiguous. ``unused`` is the reason why the server gets no traffic; empty if it gets some.
    """

    address: str
    host: str | None
    port: int | None
    where: str
    backup: bool = False
    unused: str = ""
    nodes: tuple[str, ...] = ()


class Wrapper(StrEnum):
    """A protocol in which a load balancer wraps the forwarded traffic. The node must expect it."""

    TLS = "TLS"
    PROXY = "the PROXY protocol"


class HandshakeBlocker(Struct, frozen=True):
    """A wrong or missing line that keeps a WebSocket handshake from reaching the node."""

    where: str
    expected: str
    actual: str


class ProxyListener(Struct, frozen=True):
    """An address at which a load balancer accepts clients: an nginx ``listen``, a ``bind`` of HAProxy.

    ``host`` is the bound address; empty for all addresses of its machine. ``port`` and ``tls`` are ``None`` if the file
    does not show them. With ``tls``, the load balancer ends TLS itself. ``names`` are the host names that it serves, in
    lower case; one may begin with ``*.``. With ``takes_other_names``, further names may lead here as well.
    ``certificate_files`` are paths on its machine, as written. With ``expects_proxy_protocol``, its clients are other
    load balancers.
    """

    where: str
    host: str
    port: int | None
    tls: bool | None
    names: tuple[str, ...] = ()
    takes_other_names: bool = True
    certificate_files: tuple[str, ...] = ()
    expects_proxy_protocol: bool = False


class TimeoutSetting(StrEnum):
    """A setting of nginx, HAProxy or Caddy that ends forwarded connections. Traefik has none."""

    PROXY_READ_TIMEOUT = "proxy_read_timeout"
    PROXY_TIMEOUT = "proxy_timeout"
    TUNNEL = "timeout tunnel"
    CLIENT = "timeout client"
    SERVER = "timeout server"
    READ_TIMEOUT = "read_timeout"
    STREAM_TIMEOUT = "stream_timeout"


class ProxyTimeout(Struct, frozen=True):
    """The ``seconds`` without traffic after which a load balancer closes a connection.

    ``stream_timeout`` also closes a connection with traffic. With ``is_default``, the file does not set the timeout,
    and ``where`` is the line that forwards.
    """

    setting: TimeoutSetting
    seconds: float
    where: str
    is_default: bool = False


class Forwarding(Struct, frozen=True):
    """A place that forwards traffic to a pool: an nginx ``proxy_pass``, a frontend of HAProxy.

    ``title`` is its name for display, such as ``location /ws``. ``obstacles`` block a WebSocket handshake; they matter
    only for a pool of WebSocket ports. With ``needs_tls``, it forwards only TCP clients that begin with a TLS
    handshake, so the server must expect one. ``wrappers`` are the protocols that it adds, each with its location.
    ``listeners`` are where clients connect; empty if unknown. ``path`` is a URL path that leads here, such as ``/ws``;
    ``None`` for TCP, and if the file shows none for certain. ``timeouts`` end a WebSocket or a TCP connection.
    ``policies`` are the content security policies that it adds to responses.
    """

    title: str
    where: str
    layer: Layer
    obstacles: Evidence[tuple[HandshakeBlocker, ...]]
    needs_tls: bool = False
    wrappers: tuple[tuple[Wrapper, str], ...] = ()
    listeners: tuple[ProxyListener, ...] = ()
    path: str | None = None
    timeouts: Evidence[tuple[ProxyTimeout, ...]] = NOT_ASKED
    policies: Evidence[tuple[ContentPolicy, ...]] = NOT_ASKED


class Pool(Struct, frozen=True):
    """Servers that traffic is spread over: an nginx ``upstream``, a ``backend`` of HAProxy, or one address.

    ``named`` is false for the single address of a ``proxy_pass`` without an upstream. ``affinity`` is the setting that
    keeps a client on one server. ``open_ended`` is the reason why the file may not list all servers. ``assemble`` sets
    ``service`` to the port of the nodes that the pool forwards to. It is absent if the pool is unrelated to the
    cluster, and otherwise missing if unknown.
    """

    title: str
    where: str
    named: bool
    servers: tuple[PoolServer, ...]
    affinity: Evidence[str]
    used_by: tuple[Forwarding, ...]
    open_ended: str = ""
    service: Evidence[Service] = NOT_ASKED


class Balancing(Struct, frozen=True):
    """Load balancing of one configuration file.

    ``program`` is ``nginx``, ``HAProxy``, ``Caddy``, ``Traefik`` or, for a Compose file, ``Traefik labels``.
    ``undecided`` are the places whose target is determined at run time, such as by a variable.
    """

    program: str
    pools: tuple[Pool, ...]
    undecided: tuple[Missing, ...] = ()


class LoadBalancer(Struct, frozen=True):
    """One configuration file of a load balancer, with all that it includes."""

    path: str
    content: Evidence[Balancing]
