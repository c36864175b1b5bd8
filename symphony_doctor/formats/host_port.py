"""Addresses as configurations of proxies write them."""

from __future__ import annotations

HIGHEST_PORT = 65535
_MAX_DIGITS = 20


def host_port(text: str, default: int | None = None) -> tuple[str, int | None] | None:
    """Split ``host:port``, ``[v6]:port`` or ``host`` into a lower-case host and a port.

    An address without a port gets ``default``. Return ``None`` for anything else, such as a path or a variable.
    """
    parts = _split_at_port(text)
    if parts is None:
        return None
    host, port = parts
    host = host.rstrip(".").lower()
    has_invalid_character = any(character.isspace() or character in "/$%" for character in host)
    if not host or has_invalid_character:
        return None
    if not port:
        return host, default
    return (host, int(port)) if _is_port_number(port) else None


def _split_at_port(text: str) -> tuple[str, str] | None:
    """Split an address into its host and its port, which can be empty. Return ``None`` for malformed brackets."""
    if text.startswith("["):
        host, closing, rest = text[1:].partition("]")
        if not closing or (rest and not rest.startswith(":")):
            return None
        return host, rest[1:]
    if text.count(":") > 1:
        return text, ""  # an IPv6 address without brackets has no port
    host, _, port = text.partition(":")
    return host, port


def _is_port_number(text: str) -> bool:
    # the length is tested first, because Python refuses to read a number with thousands of digits
    is_number = text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS
    return is_number and 0 < int(text) <= HIGHEST_PORT
