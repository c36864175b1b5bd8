"""URLs of the addresses that clients connect to."""

from __future__ import annotations

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.client_path import SCHEMES, Endpoint, Protocol

_URL = lazy_pattern(
    r"(?a)(?:(?P<scheme>[A-Za-z]+)://)?(?P<host>[\w.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::(?P<port>\d{1,5}))?"
    r"(?P<path>/[\w./~%+-]{0,500})?"
)
_LAST_PORT = 65535


def parse_endpoint(text: str, default_scheme: str = "https") -> Endpoint | None:
    """Parse ``[SCHEME://]HOST[:PORT][/PATH]``. Return ``None`` for anything else, such as a user or a query."""
    found = _URL.fullmatch(text.strip())
    scheme = SCHEMES.get((found["scheme"] or default_scheme).lower()) if found else None
    if found is None or scheme is None:
        return None
    protocol, tls, usual = scheme
    port = int(found["port"] or usual)
    path = found["path"] or ""
    if protocol is not Protocol.WEBSOCKET:
        path = path.rstrip("/")
    if not 0 < port <= _LAST_PORT or (protocol is Protocol.NATS and path):
        return None
    return Endpoint(protocol, found["host"].strip("[]").lower(), port, tls, path)
