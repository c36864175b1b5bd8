"""Addresses of NATS servers, and their default ports (const.go)."""

from __future__ import annotations

from urllib.parse import urlsplit

DEFAULT_CLIENT_PORT = 4222
DEFAULT_ROUTE_PORT = 6222


def route_address(text: str) -> tuple[str, int] | None:
    """Return host and port of a route URL (``nats-route://user:password@host:port``) or of ``host:port``."""
    try:
        parts = urlsplit(text if "://" in text else f"nats-route://{text}")
        port = parts.port
    except ValueError:
        return None
    if not parts.hostname:
        return None
    return parts.hostname, DEFAULT_ROUTE_PORT if port is None else port
