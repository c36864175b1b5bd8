"""Where clients reach a router of Traefik: its rule, and the entry points of the static configuration."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from msgspec import Struct

from symphony_doctor.formats.proxies.listeners import bind_address, host_names, plain_path
from symphony_doctor.model.load_balancer import Layer, ProxyListener

_MATCHER: Final = re.compile(r"(!?\w+)\(([^()]*)\)")
_QUOTED: Final = re.compile(r"[`\"]([^`\"]*)[`\"]")
_OPTION: Final = re.compile(r"(?:--|traefik_)entrypoints[._]([^._=]+)[._]([^=]+)(?:=(.*))?")


class EntryPoint(Struct, frozen=True):
    """An entry point. With ``tls``, it ends TLS for all its HTTP routers; ``None`` if that is unknown."""

    host: str = ""
    port: int | None = None
    tls: bool | None = None
    is_default: bool = False


def entry_points(options: Iterable[str]) -> dict[str, EntryPoint]:
    """Return the entry points that options such as ``--entrypoints.web.address=:80`` define, by lower-case name."""
    points = {}
    for name, settings in _settings_by_entry_point(options).items():
        address = bind_address(settings["address"].removesuffix("/tcp")) if "address" in settings else None
        if address is not None:
            has_tls = any(key.startswith("http.tls") and value != "false" for key, value in settings.items())
            points[name] = EntryPoint(*address, tls=has_tls, is_default=settings.get("asdefault") == "true")
    return points


def _settings_by_entry_point(options: Iterable[str]) -> dict[str, dict[str, str]]:
    """Group options by entry point: ``--entrypoints.web.address=:80`` gives ``{"web": {"address": ":80"}}``."""
    settings_by_name: dict[str, dict[str, str]] = {}
    for option in options:
        if match := _OPTION.fullmatch(option.lower()):
            name, key, value = match.groups()
            # an environment variable has underscores where an option has dots
            settings_by_name.setdefault(name, {})[key.replace("_", ".")] = value or "true"
    return settings_by_name


class _Matcher(NamedTuple):
    """A term of a router's rule, such as ``Host("example.com")``."""

    name: str
    arguments: list[str]

    @property
    def is_understood(self) -> bool:
        """Tell whether the term tests only the host, the path, or a header that every WebSocket handshake has."""
        tests_handshake = bool(self.arguments) and self.arguments[0].lower() in {"upgrade", "connection"}
        return self.name in {"Host", "Path", "PathPrefix"} or tests_handshake


def listeners_and_path(
    router: Mapping[str, Any], layer: Layer, points: Mapping[str, EntryPoint], where: str, redact: Callable[[str], str]
) -> tuple[tuple[ProxyListener, ...], str | None]:
    """Return the listeners of a router, and a URL path that its rule accepts.

    The path is ``None`` for TCP, and if none is certain. ``points`` are all known entry points, by name.

    An entry point is a port on which Traefik listens. The router has one listener for each entry point that it uses.
    The matchers are the parts of its rule, such as `Host(...)`. TLS "ends" where Traefik decrypts the connection.
    """
    matchers = _matchers(router.get("rule"))
    names = host_names(_arguments_of(matchers, {"Host", "HostSNI"}), redact)
    takes_other_names = not names or any(matcher.name == "HostRegexp" for matcher in matchers)
    router_ends_tls = _ends_tls(router)
    listeners = []
    for point in _entry_points_of(router, points):
        # the TLS setting of an entry point applies only to HTTP routers
        point_ends_tls = point.tls if layer is Layer.HTTP else False
        tls = router_ends_tls or point_ends_tls
        listeners.append(ProxyListener(where, point.host, point.port, tls, names, takes_other_names))
    path = _accepted_path(matchers, redact) if layer is Layer.HTTP else None
    return tuple(dict.fromkeys(listeners)), path


def _accepted_path(matchers: list[_Matcher], redact: Callable[[str], str]) -> str | None:
    """Return a URL path that the ``matchers`` of a rule accept; ``None`` if the doctor does not understand them all."""
    if not matchers or not all(matcher.is_understood for matcher in matchers):
        return None
    paths = _arguments_of(matchers, {"Path", "PathPrefix"}) or ["/"]
    return plain_path(paths[0], redact)


def _matchers(rule: object) -> list[_Matcher]:
    """Return the terms of a rule, without the operators between them."""
    text = rule if type(rule) is str else ""
    return [_Matcher(name, _QUOTED.findall(inside)) for name, inside in _MATCHER.findall(text)]


def _arguments_of(matchers: Iterable[_Matcher], names: set[str]) -> list[str]:
    """Return the arguments of all terms with one of these names."""
    arguments: list[str] = []
    for matcher in matchers:
        if matcher.name in names:
            arguments += matcher.arguments
    return arguments


def _ends_tls(router: Mapping[str, Any]) -> bool:
    """Tell whether a router terminates TLS itself: it has TLS settings, and does not pass TLS through."""
    tls = router.get("tls")
    is_passthrough = isinstance(tls, dict) and str(tls.get("passthrough")).lower() == "true"
    return tls is not None and not is_passthrough


def _entry_points_of(router: Mapping[str, Any], points: Mapping[str, EntryPoint]) -> list[EntryPoint]:
    """Return the entry points that a router lists, or else the default ones, or else all.

    An entry point that is not known has no address. If none is known, return one such.
    """
    listed = router.get("entryPoints")
    names = [name.lower() for name in listed if isinstance(name, str)] if isinstance(listed, list) else []
    if names:
        return [points.get(name, EntryPoint()) for name in names]
    default_points = [point for point in points.values() if point.is_default]
    return default_points or list(points.values()) or [EntryPoint()]
