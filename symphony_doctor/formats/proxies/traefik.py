"""Load balancing in a dynamic configuration of Traefik, in YAML or TOML: services with their servers, and routers.

Traefik passes WebSocket handshakes on by itself, and its timeouts do not apply to an established WebSocket or TCP
connection. Labels of containers lead to the same: see ``traefik_labels``.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.proxies import traefik_settings
from symphony_doctor.formats.proxies.traefik_listeners import EntryPoint, entrance, entry_points
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, Pool, PoolServer

PROGRAM: Final = "Traefik"
_BEGINS: Final = re.compile(
    rb"^(?:(?:http|tcp|udp|tls|entryPoints|providers|certificatesResolvers)\s*:|\[\[?(?:http|tcp|udp|entryPoints)\b)",
    re.MULTILINE,
)
_POLICY: Final = re.compile("content-?security-?policy", re.IGNORECASE)
_URL: Final = re.compile(r"(https?|h2c)://([^/?#]+).*")


def is_traefik(data: bytes) -> bool:
    """Tell a configuration of Traefik by its sections at the top level."""
    return _BEGINS.search(data) is not None


def parse(data: bytes, path: str, show: Callable[[str], str]) -> Balancing:
    """Read a dynamic configuration. Raises ``FormatError``."""
    text = data.decode("utf-8", "replace")
    document = _load(text, path)
    sections = {layer: _map(document.get(name)) for name, layer in (("http", Layer.HTTP), ("tcp", Layer.TCP))}
    if not any(_map(section.get("services")) for section in sections.values()):
        raise FormatError(
            Position(path, 1, 1), "services of Traefik", "none; they may be in a different file or in labels"
        )
    points = entry_points(_as_options(document.get("entryPoints")))
    found = [
        pool
        for layer, section in sections.items()
        for pool in pools(section, layer, points, partial(_place, text, path), show)
    ]
    return Balancing(PROGRAM, tuple(found))


def _load(text: str, path: str) -> Mapping[str, Any]:
    import yaml  # noqa: PLC0415 - only where there is such a file: start-up time

    try:
        found = tomllib.loads(text) if re.search(r"^[ \t]*\[", text, re.MULTILINE) else yaml.safe_load(text)
    # PyYAML raises the last two for a value that does not fit its tag, such as `!!timestamp x`
    except (tomllib.TOMLDecodeError, yaml.YAMLError, ValueError, RecursionError, AttributeError, LookupError):
        raise FormatError(Position(path, 1, 1), "YAML or TOML", "something else") from None
    return _map(found)


def _map(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def pools(
    section: Mapping[str, Any],
    layer: Layer,
    points: Mapping[str, EntryPoint],
    place: Callable[[str, str], str],
    show: Callable[[str], str],
) -> Iterator[Pool]:
    """Yield the services of a section; ``place`` returns the line of a name in a group, such as ``routers``."""
    routers = {str(name): _map(each) for name, each in _map(section.get("routers")).items()}
    for name, service in _map(section.get("services")).items():
        balancer = _map(_map(service).get("loadBalancer"))
        found = balancer.get("servers")
        servers = [_map(each) for each in (found if isinstance(found, list) else ())]
        addresses = (each.get("url") or each.get("address") for each in servers)
        # take only strings: a structure of YAML aliases can be enormous when converted to text
        written = [each for each in addresses if isinstance(each, str) and each]
        if not written:
            continue
        where = place("services", str(name))
        wrappers = tuple(
            (each, place("wrappers", word)) for each, word in traefik_settings.wrappers(balancer, section, layer)
        )
        users = []
        for router, each in routers.items():
            if isinstance(service_of := each.get("service"), str) and service_of.partition("@")[0] == name:
                title = f"router {show(router)}"
                at = place("routers", router)
                listeners, path = entrance(each, layer, points, at, show)
                forwarding = Forwarding(
                    title,
                    at,
                    layer,
                    Seen((), at),
                    _needs_tls(layer, each),
                    wrappers=wrappers,
                    listeners=listeners,
                    path=path,
                    timeouts=Seen((), at),
                    policies=traefik_settings.policies(each, section, partial(place, "middlewares"), at, show),
                )
                users.append(forwarding)
        affinity: Evidence[str] = Missing.of(Reason.NO_AFFINITY, where, "no sticky cookie")
        if "cookie" in _map(balancer.get("sticky")):
            affinity = Seen("sticky cookie", where)
        elif balancer.get("strategy") == "hrw":
            affinity = Seen("the address of the client (strategy hrw)", where)
        yield Pool(
            title=f"service {show(str(name))}",
            where=where,
            named=True,
            servers=tuple(_server(each, place("servers", each), show) for each in written if "{{" not in each),
            affinity=affinity,
            used_by=tuple(users),
            open_ended=f"{where}: a server address is a template" if any("{{" in each for each in written) else "",
        )


def _as_options(points: object) -> Iterator[str]:
    """Yield the entry points of a file that is the static configuration as well, as command-line options."""
    for name, point in _map(points).items():
        for key in ("address", "asDefault"):
            if isinstance(value := _map(point).get(key), str | bool):
                yield f"--entrypoints.{name}.{key}={value}"
        if "tls" in _map(_map(point).get("http")):
            yield f"--entrypoints.{name}.http.tls"


def _needs_tls(layer: Layer, router: Mapping[str, Any]) -> bool:
    """Tell whether a TCP router requires clients to begin with TLS, without terminating it.

    This holds for passthrough, and for a name in HostSNI without TLS, which Traefik refuses. A router that terminates
    TLS works for TLS-first clients.
    """
    if layer is not Layer.TCP:
        return False
    tls = router.get("tls")
    if tls is None:
        return re.search(r"HostSNI\((?!\s*[`\"']\*[`\"']\s*\))", str(router.get("rule"))) is not None
    return str(_map(tls).get("passthrough")).lower() == "true"


def _server(written: str, where: str, show: Callable[[str], str]) -> PoolServer:
    match = _URL.fullmatch(written)
    address, default = (match[2], 443 if match[1] == "https" else 80) if match else (written, None)
    split = host_port(address, default)
    return PoolServer(show(address), split[0] if split else None, split[1] if split else None, where)


def _place(text: str, path: str, group: str, word: str) -> str:
    """Return the first line that contains a word. The YAML and TOML parsers return no positions."""
    at = text.find(word)
    if group == "middlewares":
        header = re.search(rf"\b{re.escape(word)}(?:\s*:|\.headers)", text, re.IGNORECASE)
        policy = _POLICY.search(text, header.end() if header else 0)
        at = policy.start() if policy else at
    return f"{path}:{text.count(chr(10), 0, at) + 1 if at >= 0 else 1}"
