"""Whether a directive of a content security policy allows a connection, by the rules of Chromium."""

from __future__ import annotations

import re

from msgspec import Struct
from symphony_doctor.api import PolicyDirective, PolicyKeyword

_ADDRESS = re.compile(r"(?is)(?:([a-z]+)://)?(?:[^/@]*@)?(\[[^/]*\]|[^/:]*)(?::([0-9]{1,5}|\*))?(.*)")
_PORTS = {"http": 80, "ws": 80, "https": 443, "wss": 443}
_SECURE = {"http": "https", "ws": "wss"}


class PolicyTarget(Struct, frozen=True):
    """An address that a page connects to. ``None`` is unknown.

    With ``is_own``, it has the origin of the page. With ``is_mapped``, browsers may know its port by another number.
    """

    scheme: str
    host: str | None = None
    port: int | None = None
    path: str | None = None
    is_own: bool | None = None
    is_mapped: bool = False


def target_of(url: str) -> PolicyTarget:
    """Return the target of a URL with a scheme."""
    scheme, host, port, path = _parts(url)
    return PolicyTarget(scheme, host, int(port) if port.isdecimal() else _PORTS.get(scheme), path)


def allows(directive: PolicyDirective, target: PolicyTarget) -> bool | None:
    """Tell whether a directive allows a connection; ``None`` if that depends on something unknown."""
    answers = [_matches(source, target) for source in directive.sources]
    if PolicyKeyword.SELF in directive.keywords:
        answers.append(target.is_own)
    if directive.is_partial or directive.has_unknown_hosts:
        answers.append(None)
    return any_of(answers)


def any_of(answers: list[bool | None]) -> bool | None:
    """Tell whether one answer is true; ``None`` if only an unknown one can be."""
    if any(answers):
        return True
    return None if None in answers else False


def _matches(source: str, target: PolicyTarget) -> bool | None:
    """Tell whether one source, such as ``wss:`` or ``*.example.com``, allows a target; ``None`` if that is unknown.

    A source is an entry in a directive of a Content-Security-Policy, and the target an address that a page loads.
    """
    if source == "*":
        return True
    if source.endswith(":"):
        return _is_scheme(source[:-1].lower(), target)
    scheme, host, port, path = _parts(source)
    # a source without a scheme has that of the page, which is never one of WebSocket
    if not _is_scheme(scheme or "http", target):
        return False
    # each answer is True, False, or None for unknown
    answers = (_is_host(host, target), _is_port(port, target), _is_path(path, target))
    if False in answers:
        return False
    return None if None in answers else True


def _is_scheme(scheme: str, target: PolicyTarget) -> bool:
    return target.scheme in {scheme, _SECURE.get(scheme)}


def _is_host(host: str, target: PolicyTarget) -> bool | None:
    if host == "*" or target.host is None:
        return host == "*" or None
    return target.host.endswith(host[1:]) if host.startswith("*.") else target.host == host


def _is_port(port: str, target: PolicyTarget) -> bool | None:
    if port == "*" or (int(port) if port else _PORTS.get(target.scheme)) == target.port:
        return True
    return None if target.is_mapped or target.port is None else False


def _is_path(path: str, target: PolicyTarget) -> bool | None:
    if path in {"", "/", target.path}:
        return True
    if target.path is None or target.is_mapped:
        return None
    return path.endswith("/") and target.path.startswith(path)


def _parts(address: str) -> tuple[str, str, str, str]:
    match = _ADDRESS.fullmatch(address)
    scheme, host, port, path = match.groups("") if match else ("", "", "", "")
    return scheme.lower(), host.lower(), port, path
