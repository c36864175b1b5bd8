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
_LONGEST: Final = 2048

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
_NO_HOSTS: Final = frozenset({"imports", "exports", "mappings", "signing_keys", "default_permissions", "trace"})
"""Claims of an account that contain subjects."""

Leaf = tuple[tuple[str, ...], str]


def version(body: bytes) -> str:
    """Return Symphony's version in a response, without a leading ``v``. That of a component does not count."""
    found = {
        match[1]
        for path, text in _leaves(json_or_none(body))
        if _OWN_VERSION.fullmatch(re.sub(r"[-_]", "", "".join(path).removeprefix("data")))
        if (match := _VERSION.fullmatch(text)) and not secret_values.find(text)
    }
    return found.pop() if len(found) == 1 else ""


def nats_addresses(body: bytes) -> tuple[tuple[str, int], ...]:
    """Return the NATS client addresses in a response: URLs of NATS, and ``HOST:PORT`` under a key that names NATS."""
    found: dict[tuple[str, int], None] = {}
    for path, text in _leaves(json_or_none(body)):
        key = ".".join(path)
        for part in () if _OTHER_PORT.search(key) else text.split(","):
            scheme, _, rest = part.strip().rpartition("://")
            if (place := _place(rest)) and (scheme in {"nats", "tls"} or (not scheme and "nats" in key and place[1])):
                found[place[0], place[1] or DEFAULT_CLIENT_PORT] = None
    return tuple(found)[:MAX_ADDRESSES]


def issuer(body: bytes) -> str:
    """Return the OIDC issuer in a response: the one text under a key such as ``issuer``. It is not masked."""
    found = {
        text
        for path, text in _leaves(json_or_none(body))
        if path and _ISSUER.fullmatch(re.sub(r"[-_]", "", "".join(path).removeprefix("data")))
    }
    text = found.pop() if len(found) == 1 else ""
    return text if _place(text.rpartition("://")[2]) else ""


def host_names(jwt: str) -> tuple[str, ...]:
    """Return the hosts that are a whole claim or tag of an account JWT, by themselves or as a URL."""
    try:
        claims = json_or_none(base64.urlsafe_b64decode(f"{jwt.split('.')[1]}=="))
    except (IndexError, ValueError):
        return ()
    found: dict[str, None] = {}
    for path, text in _leaves(claims):
        label = _LABEL.match(text)
        scheme, _, rest = text[label.end() if label else 0 :].rpartition("://")
        place = _place(rest) if _NO_HOSTS.isdisjoint(path) and (scheme or "@" not in rest) else None
        # a link to the vendor's documentation is not the address of this installation
        if place is None or f".{place[0]}".endswith(".cirata.com") or place[0].startswith("cirata."):
            continue
        if scheme in {"http", "https", "nats", "tls"} or label or _DOMAIN.fullmatch(place[0]) or _is_ip(place[0]):
            found[place[0]] = None
    return tuple(found)[:MAX_ADDRESSES]


def _place(text: str) -> tuple[str, int | None] | None:
    """Return the host and the port of a URL without its scheme. A user and a password are dropped."""
    try:
        parts = urlsplit(f"//{text}")
        host = (parts.hostname or "").rstrip(".")
        port = parts.port
    except ValueError:
        return None
    is_valid = (_HOST.fullmatch(host) or _is_ip(host)) and port != 0 and " " not in text
    return (host, port) if is_valid and not secret_values.find(parts.netloc.rpartition("@")[2]) else None


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return "%" not in host


def _leaves(value: object, path: tuple[str, ...] = (), level: int = 0) -> Iterator[Leaf]:
    """Yield each text with the keys above it, in lower case."""
    if isinstance(value, str) and len(value) <= _LONGEST:
        yield path, value
    elif isinstance(value, dict) and level < _MAX_LEVELS:
        for key, part in value.items():
            yield from _leaves(part, (*path, key.lower()), level + 1)
    elif isinstance(value, list) and level < _MAX_LEVELS:
        for part in value:
            yield from _leaves(part, path, level + 1)
