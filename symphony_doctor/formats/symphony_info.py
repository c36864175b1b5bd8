"""Values of Symphony whose field names are not public, found by their shape.

Each function returns nothing unless the shape leaves no doubt, and none of them raises.
"""

from __future__ import annotations

import base64
import ipaddress
import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

from symphony_doctor.formats.json_places import json_or_none
from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT
from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.secrets import find as secret_values

MAX_ADDRESSES: Final = 5
_MAX_LEVELS: Final = 4
_MAX_TEXT_CHARACTERS: Final = 2048
_BROWSER_PORTS: Final = frozenset({80, 443, 9222})
"""Browsers reach NATS at these ports, through a WebSocket that sends no greeting by itself."""

_VERSION: Final = lazy_pattern(r"v?([0-9]{1,6}\.[0-9]{1,6}(?:\.[0-9]{1,8})?(?:[-+][0-9A-Za-z.+-]{1,48})?)")
_OWN_VERSION: Final = lazy_pattern(r"(?:symphony|app|product|build|release)?version|release")
_ISSUER: Final = lazy_pattern(r"(?:oidc|openid|auth)(?:provider|config|configuration)?issuer(?:url)?|issuer")
_HOST: Final = lazy_pattern(r"(?=.{1,253}$)[a-z0-9_-]{1,63}(?:\.[a-z0-9_-]{1,63})*")
_OTHER_PORT: Final = lazy_pattern(r"ws(?!erver)|websocket|route|cluster|monitor|leaf|gateway|http|listen|bind")
_DOMAIN: Final = lazy_pattern(
    r".+\.(?:[a-z]{2}|com|net|org|edu|gov|mil|int|info|biz|cloud|dev|app|tech|example|test"
    r"|local|localdomain|localhost|internal|intranet|lan|corp|home|arpa)"
)
"""A name with a usual top-level domain. Subjects and names of accounts have dots too."""
_LABEL: Final = lazy_pattern(r"(?:external[-_]?)?(?:host(?:name)?|domain|url)[:=]")
_SUBJECT_CLAIMS: Final = frozenset({"imports", "exports", "mappings", "signing_keys", "default_permissions", "trace"})
"""Claims of an account that contain subjects."""

Leaf = tuple[tuple[str, ...], str]


def version(body: bytes) -> str:
    """Return Symphony's version in a JSON response, without a leading ``v``; empty unless there is exactly one.

    The version of a component does not count.
    """
    versions = set()
    for path, text in _leaves(json_or_none(body)):
        if not _OWN_VERSION.fullmatch(_joined_key(path)):
            continue
        number = _VERSION.fullmatch(text)
        if number and not secret_values.find(text):
            versions.add(number[1])
    return versions.pop() if len(versions) == 1 else ""


def _joined_key(path: tuple[str, ...]) -> str:
    """Join a key path to one word, without separators and a leading ``data``: data.app_version gives appversion."""
    return re.sub(r"[-_]", "", "".join(path).removeprefix("data"))


def nats_addresses(body: bytes) -> tuple[tuple[str, int], ...]:
    """Return the NATS client addresses anywhere in a JSON response, without duplicates and up to ``MAX_ADDRESSES``."""
    addresses: dict[tuple[str, int], None] = {}  # an ordered set
    for path, text in _leaves(json_or_none(body)):
        key = ".".join(path)
        if _OTHER_PORT.search(key):
            continue  # the key names another port than that for clients, such as that of the routes
        for part in text.split(","):
            if address := _nats_address(part.strip(), key):
                addresses[address] = None
    return tuple(addresses)[:MAX_ADDRESSES]


def _nats_address(text: str, key: str) -> tuple[str, int] | None:
    """Return the host and port of a nats:// or tls:// URL, or of ``HOST:PORT`` under a JSON ``key`` that names NATS."""
    scheme, _, rest = text.rpartition("://")
    address = _host_and_port(rest)
    if address is None:
        return None
    host, port = address
    is_nats_url = scheme in {"nats", "tls"}
    is_under_nats_key = not scheme and "nats" in key and port is not None and port not in _BROWSER_PORTS
    if is_nats_url or is_under_nats_key:
        return host, port or DEFAULT_CLIENT_PORT
    return None


def issuer(body: bytes) -> str:
    """Return the OIDC issuer in a response: the one text under a key such as ``issuer``. It is not masked."""
    issuers = {text for path, text in _leaves(json_or_none(body)) if path and _ISSUER.fullmatch(_joined_key(path))}
    url = issuers.pop() if len(issuers) == 1 else ""
    _, _, without_scheme = url.rpartition("://")
    return url if _host_and_port(without_scheme) else ""


def host_names(jwt: str) -> tuple[str, ...]:
    """Return the hosts that are a whole claim or tag of an account JWT, by themselves or as a URL."""
    try:
        payload = jwt.split(".")[1]
        claims = json_or_none(base64.urlsafe_b64decode(f"{payload}=="))
    except (IndexError, ValueError):
        return ()
    # subjects have dots too, and would pass for host names
    texts = (text for path, text in _leaves(claims) if _SUBJECT_CLAIMS.isdisjoint(path))
    hosts = dict.fromkeys(filter(None, map(_host_of_claim, texts)))
    return tuple(hosts)[:MAX_ADDRESSES]


def _host_of_claim(text: str) -> str | None:
    """Return the host that a claim or a tag names; ``None`` unless the text is clearly an address.

    It is one if it has a known scheme, a label such as ``host:`` or a usual top-level domain, or is an IP address.
    """
    label = _LABEL.match(text)
    unlabelled = text[label.end() :] if label else text
    scheme, _, rest = unlabelled.rpartition("://")
    is_email_address = not scheme and "@" in rest
    address = None if is_email_address else _host_and_port(rest)
    if address is None:
        return None
    host, _ = address
    if _is_host_of_vendor(host):
        return None
    has_known_scheme = scheme in {"http", "https", "nats", "tls"}
    is_clearly_host = has_known_scheme or label or _DOMAIN.fullmatch(host) or _is_ip(host)
    return host if is_clearly_host else None


def _is_host_of_vendor(host: str) -> bool:
    """Tell whether a host is Cirata's own. A link to its documentation is not the address of this installation."""
    return f".{host}".endswith(".cirata.com") or host.startswith("cirata.")


def _host_and_port(text: str) -> tuple[str, int | None] | None:
    """Return the host and the port of a URL without its scheme; ``None`` if they are invalid or look like a secret.

    A user and a password are dropped.
    """
    try:
        parts = urlsplit(f"//{text}")
        host = (parts.hostname or "").rstrip(".")
        port = parts.port
    except ValueError:
        return None
    is_valid = (_HOST.fullmatch(host) or _is_ip(host)) and port != 0 and " " not in text
    _, _, without_login = parts.netloc.rpartition("@")
    return (host, port) if is_valid and not secret_values.find(without_login) else None


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return "%" not in host


def _leaves(value: object, path: tuple[str, ...] = (), level: int = 0) -> Iterator[Leaf]:
    """Yield each text with the keys above it, in lower case."""
    if isinstance(value, str) and len(value) <= _MAX_TEXT_CHARACTERS:
        yield path, value
    elif isinstance(value, dict) and level < _MAX_LEVELS:
        for key, part in value.items():
            yield from _leaves(part, (*path, key.lower()), level + 1)
    elif isinstance(value, list) and level < _MAX_LEVELS:
        for part in value:
            yield from _leaves(part, path, level + 1)
