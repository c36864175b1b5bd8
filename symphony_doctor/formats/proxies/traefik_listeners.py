"""Where clients reach a router of Traefik: its rule, and the entry points of the static configuration."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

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
    found: dict[str, dict[str, str]] = {}
    for match in filter(None, (_OPTION.fullmatch(each.lower()) for each in options)):
        found.setdefault(match[1], {})[match[2].replace("_", ".")] = match[3] or "true"
    return {
        name: EntryPoint(
            *address,
            tls=any(key.startswith("http.tls") and value != "false" for key, value in settings.items()),
            is_default=settings.get("asdefault") == "true",
        )
        for name, settings in found.items()
        if (address := bind_address(settings.get("address", "/").removesuffix("/tcp")))
    }


def entrance(
    router: Mapping[str, Any], layer: Layer, known: Mapping[str, EntryPoint], where: str, show: Callable[[str], str]
) -> tuple[tuple[ProxyListener, ...], str | None]:
    """Return the listeners of a router, and a path that its rule accepts; ``None`` if none is certain."""
    rule = router.get("rule")
    matchers = [(name, _QUOTED.findall(inside)) for name, inside in _MATCHER.findall(rule if type(rule) is str else "")]
    names = host_names((each for name, values in matchers if name in {"Host", "HostSNI"} for each in values), show)
    paths = [each for name, values in matchers if name in {"Path", "PathPrefix"} for each in values]
    is_certain = bool(matchers) and all(
        name in {"Host", "Path", "PathPrefix"} or "".join(values[:1]).lower() in {"upgrade", "connection"}
        for name, values in matchers
    )
    listed = router.get("entryPoints")
    chosen = [each.lower() for each in listed if isinstance(each, str)] if isinstance(listed, list) else []
    chosen = chosen or [name for name, each in known.items() if each.is_default] or list(known) or [""]
    tls = router.get("tls")
    ends_tls = tls is not None and not (isinstance(tls, dict) and str(tls.get("passthrough")).lower() == "true")
    listeners = (
        ProxyListener(
            where,
            point.host,
            point.port,
            tls=ends_tls or (point.tls if layer is Layer.HTTP else False),
            names=names,
            takes_other_names=not names or any(name == "HostRegexp" for name, _ in matchers),
        )
        for point in (known.get(name, EntryPoint()) for name in chosen)
    )
    path = plain_path(paths[0] if paths else "/", show) if is_certain and layer is Layer.HTTP else None
    return tuple(dict.fromkeys(listeners)), path
