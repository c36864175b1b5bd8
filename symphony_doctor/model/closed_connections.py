"""The client connections that a server remembers, without the names of their clients."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct


class Ending(StrEnum):
    """How a connection ended, by the reason that the server reports."""

    OPEN = "open"
    LEFT = "left"
    """the other end closed or reset it: the client, or something between both"""
    STALE = "stale"
    """pings had no response"""
    TLS = "tls"
    """the TLS handshake failed"""
    NOT_NATS = "not nats"
    """its first bytes were not a CONNECT"""
    LOGIN_TIMEOUT = "login timeout"
    OTHER = "other"


class ClientConnection(Struct, frozen=True):
    """One connection from ``host`` (CONNZ). It began at ``started_at`` (Unix seconds), and lasted ``lifetime`` seconds.

    ``idle`` are the seconds at its end without a message or a subscription; pings do not count. ``program`` and
    ``user`` are small hashes of the client's name and of its JWT. ``program`` is 0 if the client never logged in, and
    ``user`` is 0 if unknown.
    """

    host: str
    ending: Ending
    started_at: float
    lifetime: float
    idle: float
    is_websocket: bool = False
    program: int = 0
    user: int = 0
    is_doctor: bool = False

    @property
    def ended_at(self) -> float:
        """Return the time of its end in Unix seconds. For an open connection, that is the time of the request."""
        return self.started_at + self.lifetime
