"""Load balancing in a dynamic configuration of Traefik, in YAML or TOML: services with their servers, and routers.

Traefik passes WebSocket handshakes on by itself, and its timeouts do not apply to an established WebSocket or TCP
connection. Labels of containers lead to the same: see ``traefik_labels``.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from symphony_doctor.formats.host_port import host_port
from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.formats.proxies import traefik_settings
from symphony_doctor.formats.proxies.traefik_listeners import EntryPoint, entry_points, listeners_and_path
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.load_balancer import Balancing, Forwarding, Layer, Pool, PoolServer, Wrapper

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


def parse(data: bytes, path: str, redact: Callable[[str], str]) -> Balancing:
    """Return the pools of a dynamic configuration. Raises ``FormatError`` if it is invalid or has no services."""
    text = data.decode("utf-8", "replace")
    document = _load(text, path)
    sections = {Layer.HTTP: _as_mapping(document.get("http")), Layer.TCP: _as_mapping(document.get("tcp"))}
    if not any(_as_mapping(section.get("services")) for section in sections.values()):
        raise FormatError(
            FilePosition(path, 1, 1), "services of Traefik", "none; they may be in a different file or in labels"
        )
    points = entry_points(_as_options(document.get("entryPoints")))
    locate = partial(_first_line_with, text, path)
    all_pools: list[Pool] = []
    for layer, section in sections.items():
        all_pools += pools(section, layer, points, locate, redact)
    return Balancing(PROGRAM, tuple(all_pools))


def _load(text: str, path: str) -> Mapping[str, Any]:
    """Parse a file as TOML if a line begins with a bracket, else as YAML. Raises ``FormatError``."""
    import yaml  # noqa: PLC0415 - only where there is such a file: start-up time

    try:
        document = tomllib.loads(text) if re.search(r"^[ \t]*\[", text, re.MULTILINE) else yaml.safe_load(text)
    # PyYAML raises the last two for a value that does not fit its tag, such as `!!timestamp x`
    except (tomllib.TOMLDecodeError, yaml.YAMLError, ValueError, RecursionError, AttributeError, LookupError):
        raise FormatError(FilePosition(path, 1, 1), "YAML or TOML", "something else") from None
    return _as_mapping(document)


def _as_mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def pools(
    section: Mapping[str, Any],
    layer: Layer,
    points: Mapping[str, EntryPoint],
    locate: Callable[[str, str], str],
    redact: Callable[[str], str],
) -> Iterator[Pool]:
    """Yield a pool for each service of the ``http`` or ``tcp`` section that lists servers.

    ``points`` are Traefik's entry points. ``locate`` returns ``FILE:LINE`` for a group, such as ``routers``, and a name
    in that group.

    A pool is the list of servers behind a service, with the routers that lead to it. ``layer`` tells which of the two
    sections this is. An address with a Go template (``{{``) is unknown, so it only marks its pool as ``open_ended``.
    """

    def forwarding(name: str, router: Mapping[str, Any], wrappers: tuple[tuple[Wrapper, str], ...]) -> Forwarding:
        """Describe how a router leads to its service. ``wrappers`` are the protocols that the service adds."""
        title = f"router {redact(name)}"
        where = locate("routers", name)
        listeners, path = listeners_and_path(router, layer, points, where, redact)
        # Nothing blocks a WebSocket: Traefik passes handshakes on by itself, and its timeouts do not end an established
        # connection.
        return Forwarding(
            title,
            where,
            layer,
            obstacles=Seen((), where),
            needs_tls=_needs_tls(layer, router),
            wrappers=wrappers,
            listeners=listeners,
            path=path,
            timeouts=Seen((), where),
            policies=traefik_settings.policies(router, section, partial(locate, "middlewares"), where, redact),
        )

    routers = {str(name): _as_mapping(router) for name, router in _as_mapping(section.get("routers")).items()}
    for service_name, service in _as_mapping(section.get("services")).items():
        balancer = _as_mapping(_as_mapping(service).get("loadBalancer"))
        addresses = _server_addresses(balancer)
        if not addresses:
            continue
        where = locate("services", str(service_name))
        wrapper_settings = traefik_settings.wrappers(balancer, section, layer)
        wrappers = tuple((wrapper, locate("wrappers", setting)) for wrapper, setting in wrapper_settings)
        used_by = [
            forwarding(name, router, wrappers) for name, router in routers.items() if _leads_to(router, service_name)
        ]
        servers = _constant_servers(addresses, locate, redact)
        has_template = len(servers) < len(addresses)
        yield Pool(
            title=f"service {redact(str(service_name))}",
            where=where,
            named=True,
            servers=servers,
            affinity=_affinity(balancer, where),
            used_by=tuple(used_by),
            open_ended=f"{where}: a server address is a template" if has_template else "",
        )


def _constant_servers(
    addresses: Iterable[str], locate: Callable[[str, str], str], redact: Callable[[str], str]
) -> tuple[PoolServer, ...]:
    """Return the server at each address, except where it has a Go template (``{{``), whose value is unknown."""
    return tuple(_server(address, locate("servers", address), redact) for address in addresses if "{{" not in address)


def _server_addresses(balancer: Mapping[str, Any]) -> list[str]:
    """Return the ``url`` or the ``address`` of each server of a service's ``loadBalancer``."""
    listed = balancer.get("servers")
    if not isinstance(listed, list):
        return []
    addresses = (server.get("url") or server.get("address") for server in map(_as_mapping, listed))
    # take only strings: a structure of YAML aliases can be enormous when converted to text
    return [address for address in addresses if isinstance(address, str) and address]


def _leads_to(router: Mapping[str, Any], service_name: str) -> bool:
    """Tell whether a router names a service, with or without a provider such as ``@file``."""
    reference = router.get("service")
    return isinstance(reference, str) and reference.partition("@")[0] == service_name


def _affinity(balancer: Mapping[str, Any], where: str) -> Evidence[str]:
    """Return the setting of a ``loadBalancer`` that keeps a client on one server, or that there is none."""
    if "cookie" in _as_mapping(balancer.get("sticky")):
        return Seen("sticky cookie", where)
    if balancer.get("strategy") == "hrw":
        return Seen("the address of the client (strategy hrw)", where)
    return Missing.of(Reason.NO_AFFINITY, where, "no sticky cookie")


def _as_options(points: object) -> Iterator[str]:
    """Yield the entry points of a file that is the static configuration as well, as command-line options."""
    for name, point in _as_mapping(points).items():
        for key in ("address", "asDefault"):
            if isinstance(value := _as_mapping(point).get(key), str | bool):
                yield f"--entrypoints.{name}.{key}={value}"
        if "tls" in _as_mapping(_as_mapping(point).get("http")):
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
    return str(_as_mapping(tls).get("passthrough")).lower() == "true"


def _server(written: str, where: str, redact: Callable[[str], str]) -> PoolServer:
    """Convert the URL of an HTTP server, or the address of a TCP server, which has no default port."""
    address = written
    default_port = None
    if url := _URL.fullmatch(written):
        scheme, address = url.groups()
        default_port = 443 if scheme == "https" else 80
    host, port = host_port(address, default_port) or (None, None)
    return PoolServer(redact(address), host, port, where)


def _first_line_with(text: str, path: str, group: str, word: str) -> str:
    """Return ``FILE:LINE`` of the first line with a word, else of line 1. The parsers return no positions.

    For a middleware, return the line of the content security policy that follows its name.
    """
    offset = text.find(word)
    if group == "middlewares":
        header = re.search(rf"\b{re.escape(word)}(?:\s*:|\.headers)", text, re.IGNORECASE)
        policy = _POLICY.search(text, header.end() if header else 0)
        offset = policy.start() if policy else offset
    line = text.count("\n", 0, offset) + 1 if offset >= 0 else 1
    return f"{path}:{line}"
