"""The way from a client to a server: its address, its stages, and how far a connection got."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from msgspec import Struct


class Protocol(StrEnum):
    """What a client speaks at an address."""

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


class Endpoint(Struct, frozen=True):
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
        scheme = next(name for name, each in SCHEMES.items() if each[:2] == (self.protocol, self.tls))
        return f"{scheme}://{self.authority}{self.path}"

    @property
    def origin(self) -> str:
        """Return the Origin header of a browser that shows a page from this host and port."""
        return f"{'https' if self.tls else 'http'}://{self.authority}"

    @property
    def usual_websocket(self) -> Endpoint:
        """Return the address at which the WebSocket of this web address probably is."""
        return Endpoint(Protocol.WEBSOCKET, self.host, self.port, self.tls, self.path + USUAL_WEBSOCKET_PATH)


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
