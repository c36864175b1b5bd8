"""The way from a client to a server: its address, its stages, and how far a connection got."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct

from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.evidence import NOT_ASKED, Evidence, Missing
from symphony_doctor.model.server import Greeting


class Protocol(StrEnum):
    """The protocol of a client at an address."""

    HTTP = "HTTP"
    WEBSOCKET = "WebSocket"
    NATS = "NATS"


SCHEMES: Final = {
    "http": (Protocol.HTTP, False, 80),
    "https": (Protocol.HTTP, True, 443),
    "ws": (Protocol.WEBSOCKET, False, 80),
    "wss": (Protocol.WEBSOCKET, True, 443),
    "nats": (Protocol.NATS, False, 4222),
    "tls": (Protocol.NATS, True, 4222),
}
"""The protocol of each URL scheme, whether it has TLS, and its default port."""

USUAL_WEBSOCKET_PATH: Final = "/ws"
"""The path of the WebSocket in Symphony's sample for nginx. A proxy may use any other."""


class ClientEndpoint(Struct, frozen=True):
    """An address that clients connect to. For NATS, ``tls`` demands TLS; without it, the greeting decides."""

    protocol: Protocol
    host: str
    port: int
    tls: bool = False
    path: str = ""

    @property
    def authority(self) -> str:
        """Return the host and the port as in a URL. A browser omits the default port."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        is_default = self.protocol is not Protocol.NATS and self.port == (443 if self.tls else 80)
        return host if is_default else f"{host}:{self.port}"

    @property
    def url(self) -> str:
        """Return the URL."""
        scheme = next(
            name
            for name, (protocol, has_tls, _port) in SCHEMES.items()
            if (protocol, has_tls) == (self.protocol, self.tls)
        )
        return f"{scheme}://{self.authority}{self.path}"

    @property
    def origin(self) -> str:
        """Return the Origin header of a browser that shows a page from this host and port."""
        scheme = "https" if self.tls else "http"
        return f"{scheme}://{self.authority}"

    @property
    def usual_websocket(self) -> ClientEndpoint:
        """Return the address at which the WebSocket of this web address probably is."""
        return ClientEndpoint(Protocol.WEBSOCKET, self.host, self.port, self.tls, self.path + USUAL_WEBSOCKET_PATH)


class Stage(StrEnum):
    """The stages of a connection, in their order. Each protocol has some of them."""

    NAME = "name"
    TCP = "TCP"
    TLS = "TLS"
    PROXY = "proxy"
    """the HTTP response: a proxy returns 502, 503 or 504 if it reaches no node"""
    UPGRADE = "upgrade"
    GREETING = "greeting"
    LOGIN = "login"


class PathSource(StrEnum):
    """How the doctor knows an address."""

    GIVEN = "given"
    """``--url`` or the inventory"""
    USUAL = "usual"
    """the usual path of the WebSocket below a given web address: it may not exist"""
    PROXY_FILE = "proxy file"
    NODE = "node"
    """the WebSocket port of a node"""
    ADVERTISED = "advertised"
    """an address that servers hand to their clients"""


class ClientPath(Struct, frozen=True):
    """The result of connecting to an address as a client does.

    ``stage`` is the last stage that was tried, and ``failure`` the reason why it failed; ``None`` if all passed. A
    load balancer gets several ``attempts``, because each may reach another node. If some are ``failures``, the other
    fields describe one of these. ``node`` is the node whose own address it is, and ``file`` the load balancer's file
    that has it. ``origin`` is the Origin header that was sent.
    """

    source: PathSource
    protocol: Protocol
    url: str
    host: str
    stage: Stage
    failure: Missing | None = None
    node: str = ""
    file: str = ""
    origin: str = ""
    attempts: int = 1
    failures: int = 0
    status: int | None = None
    """the HTTP status"""
    is_from_server: bool = False
    """a NATS server sent this status, and not a proxy"""
    is_redirect_loop: bool = False
    """the address redirects to itself"""
    greeting: Greeting | None = None
    """the greeting of the server that was reached"""
    offers_tls: bool = False
    """its greeting offers TLS without requiring it"""
    wants_certificate: bool = False
    """the address demands a client certificate"""
    is_foreign: bool = False
    """that server is not a node of this cluster"""
    certificate: Evidence[Certificate] = NOT_ASKED
    """the certificate that the address presented"""
    distrust: Missing | None = None
    """the reason why the doctor's machine does not accept that certificate"""
    has_given_ca: bool = False
    """``--tlsca`` was among the CAs that did not accept it"""

    @property
    def is_public(self) -> bool:
        """Tell whether the address leads through a load balancer, and not directly to a node."""
        return self.source not in {PathSource.NODE, PathSource.ADVERTISED}

    @property
    def is_unreachable(self) -> bool:
        """Tell whether no connection came about. Clients on other machines may still get one."""
        return self.failure is not None and self.stage in {Stage.NAME, Stage.TCP}
