"""URLs of the addresses that clients connect to."""

from __future__ import annotations

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.model.client_path import SCHEMES, ClientEndpoint, Protocol

_URL = lazy_pattern(
    r"(?a)(?:(?P<scheme>[A-Za-z]+)://)?(?P<host>[\w.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(?::(?P<port>\d{1,5}))?"
    r"(?P<path>/[\w./~%+-]{0,500})?"
)
_LAST_PORT = 65535


def parse_endpoint(text: str, default_scheme: str = "https") -> ClientEndpoint | None:
    """Parse ``[SCHEME://]HOST[:PORT][/PATH]``. Return ``None`` for anything else, such as a user or a query."""
    url = _URL.fullmatch(text.strip())
    if url is None:
        return None
    scheme = SCHEMES.get((url["scheme"] or default_scheme).lower())
    if scheme is None:
        return None
    protocol, tls, default_port = scheme
    port = int(url["port"] or default_port)
    path = url["path"] or ""
    # only the path of a WebSocket is kept exactly as it is written
    if protocol is not Protocol.WEBSOCKET:
        path = path.rstrip("/")
    is_port_valid = 0 < port <= _LAST_PORT
    is_nats_with_path = protocol is Protocol.NATS and bool(path)
    if not is_port_valid or is_nats_with_path:
        return None
    return ClientEndpoint(protocol, url["host"].strip("[]").lower(), port, tls, path)
