"""Addresses as configurations of proxies write them."""

from __future__ import annotations

HIGHEST_PORT = 65535
_MAX_DIGITS = 20


def host_port(text: str, default: int | None = None) -> tuple[str, int | None] | None:
    """Split ``host:port``, ``[v6]:port`` or ``host`` into a lower-case host and a port.

    An address without a port gets ``default``. Return ``None`` for anything else, such as a path or a variable.
    """
    if text.startswith("["):
        host, closing, rest = text[1:].partition("]")
        if not closing or (rest and not rest.startswith(":")):
            return None
        port = rest[1:]
    elif text.count(":") > 1:
        host = text
        port = ""  # an IPv6 address without brackets has no port
    else:
        host, _, port = text.partition(":")
    host = host.rstrip(".").lower()
    has_invalid_character = any(character.isspace() or character in "/$%" for character in host)
    if not host or has_invalid_character:
        return None
    if not port:
        return host, default
    # Python refuses to read a number with thousands of digits
    is_number = port.isascii() and port.isdigit() and len(port) <= _MAX_DIGITS
    if not is_number or not 0 < int(port) <= HIGHEST_PORT:
        return None
    return host, int(port)
