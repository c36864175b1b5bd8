"""Load balancing that Traefik makes of the labels of Compose services: the same services and routers as in its files.

What Traefik 3.7 does with them: services of one name are joined over all containers if their options are the same, and
ignored otherwise. A router must be the same everywhere, too. One without a service uses the only one of its container;
with several, Traefik ignores it. Without a port, Traefik takes the lowest that the container exposes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.formats.proxies import traefik
from symphony_doctor.formats.proxies.content_policy import HEADER
from symphony_doctor.formats.proxies.listeners import bind_address
from symphony_doctor.formats.proxies.nginx_tree import ReadInclude
from symphony_doctor.formats.proxies.traefik_listeners import EntryPoint, entry_points
from symphony_doctor.formats.services import compose_file
from symphony_doctor.formats.services.interpolation import templates_of, values_of
from symphony_doctor.model.load_balancer import Balancing, Layer, Pool

PROGRAM: Final = "Traefik labels"

_BEGINS: Final = re.compile(rb"^(?:services|include)\s*:", re.MULTILINE)
_OPTION: Final = re.compile(r"traefik\.(http|tcp)\.(routers|services)\.([^.]+)\.(.+)", re.IGNORECASE)
_MIDDLEWARE: Final = re.compile(r"traefik\.http\.middlewares\.([^.]+)\.(.+)")
_PORT: Final = "loadbalancer.server.port"
_EXPOSED: Final = re.compile(r"providers\.(?:docker|swarm)\.exposedbydefault=(\w+)", re.IGNORECASE)
_TRUE: Final = frozenset({"1", "t", "true"})


class _Server(Struct, frozen=True):
    """A container in a Traefik service. ``has_port`` is false if only its image sets the port."""

    address: str
    where: str
    options: frozenset[tuple[str, str]]
    unused: str
    has_port: bool
    tls: bool


class _Router(Struct, frozen=True):
    """A router in one container's labels. ``services`` is the one that it names, else all of the container."""

    where: str
    options: frozenset[tuple[str, str]]
    services: tuple[str, ...]


def is_compose(data: bytes) -> bool:
    """Tell a Compose file by its sections at the top level."""
    return _BEGINS.search(data) is not None


def parse(data: bytes, path: str, read_include: ReadInclude, show: Callable[[str], str]) -> Balancing:
    """Read the labels of a Compose project, with its override and its variables. Raises ``FormatError``."""

    def read(name: str) -> bytes | None:
        try:
            return next((content for _, content in read_include(name)), None)
        except OSError:
            return None

    files = [(data, path)]
    name = path.rpartition("/")[2]
    override = next(filter(None, map(read, compose_file.OVERRIDES)), None) if name in compose_file.NAMES else None
    if override is not None:
        files.append((override, path))
    own = templates_of((read(".env") or b"").decode("utf-8", "replace"))
    project = compose_file.parse(files, values_of(own, {}), read)
    labels = _Labels(project, data.decode("utf-8", "replace"), path)
    pools = [pool for layer in Layer for pool in labels.pools(layer, show)]
    if not pools:
        raise FormatError(Position(path, 1, 1), "services with labels of Traefik", "none")
    return Balancing(PROGRAM, tuple(pools))


class _Labels:
    """Services and routers of all containers of a project, by layer and name."""

    def __init__(self, project: compose_file.Project, text: str, path: str) -> None:
        self.text = text
        self.path = path
        self.servers: dict[tuple[Layer, str], list[_Server]] = defaultdict(list)
        self.routers: dict[tuple[Layer, str], list[_Router]] = defaultdict(list)
        words = " ".join(word for each in project.services for word in (*each.words, *each.values))
        exposed = _EXPOSED.search(words)
        self.needs_enabling = exposed is not None and exposed[1].lower() not in _TRUE
        self.points = {name: point for each in project.services for name, point in _published(each)}
        self.middlewares: dict[str, dict[str, Any]] = {}
        self.middleware_places: dict[tuple[str, str], str] = {}
        for service in project.services:
            self._add_middlewares(service)
            self._add(service)

    def pools(self, layer: Layer, show: Callable[[str], str]) -> Iterator[Pool]:
        """Yield the services of a layer, as those of a file are read."""
        for (of, name), servers in self.servers.items():
            if of is not layer:
                continue
            routers, ignored = self._routers_to(layer, name)
            options = dict(servers[0].options)
            known = [each for each in servers if each.has_port]
            balancer = {
                "servers": [{"url": each.address, "tls": each.tls} for each in known or servers],
                "sticky": {"cookie": {}} if _is_sticky(options) else {},
                "strategy": options.get("loadbalancer.strategy", ""),
            }
            if any(option.startswith("loadbalancer.proxyprotocol") for option in options):
                balancer["proxyProtocol"] = {}
            places = defaultdict(partial(str, servers[0].where), self.middleware_places)
            places |= {("routers", router): where for router, where in routers.items()}
            places |= {("servers", each.address): each.where for each in reversed(servers)}
            section = {
                "services": {name: {"loadBalancer": balancer}},
                "middlewares": self.middlewares,
                "routers": {router: self._router(layer, router, name) for router in routers},
            }
            unlabelled = f"{servers[0].where}: only the image sets the port of the service"
            if len({each.options for each in servers}) > 1:
                ignored = "Traefik ignores the service, because its labels differ between containers"
            for pool in traefik.pools(section, layer, self.points, lambda *place: places[place], show):  # noqa: B023 - used at once
                pairs = zip(pool.servers, known, strict=False)
                yield replace(
                    pool,
                    servers=tuple(replace(each, unused=ignored or of.unused) for each, of in pairs),
                    open_ended=unlabelled if len(known) < len(servers) else "",
                )

    def _router(self, layer: Layer, name: str, service: str) -> dict[str, object]:
        """Convert a router's labels to the structure of Traefik's configuration file."""
        options = dict(self.routers[layer, name][0].options)
        has_tls = options.get("tls", "").lower() in _TRUE or any(option.startswith("tls.") for option in options)
        tls = {"tls": {"passthrough": options.get("tls.passthrough", "")}} if has_tls else {}
        lists = {key: _listed(options.get(key.lower(), "")) for key in ("entryPoints", "middlewares")}
        return {"service": service, "rule": options.get("rule", ""), **lists, **tls}

    def _routers_to(self, layer: Layer, service: str) -> tuple[dict[str, str], str]:
        """Return the routers of a service with their lines. If Traefik ignores them all, also return the reason."""
        used = {}
        ignored = {}
        why = ""
        for (of, name), every in self.routers.items():
            if of is not layer or all(service not in each.services for each in every):
                continue
            if len({(each.options, each.services) for each in every}) > 1:
                why = f"Traefik ignores router {name}, because its labels differ between containers"
            elif len(every[0].services) > 1:
                why = f"Traefik ignores router {name}, because it names none of {len(every[0].services)} services"
            else:
                used[name] = every[0].where
                continue
            ignored[name] = every[0].where
        return (used, "") if used else (ignored, why)

    def _add_middlewares(self, service: compose_file.Service) -> None:
        """Record a container's middlewares in the structure of a file. Routers of all containers can use them."""
        for label, value in service.labels:
            if match := _MIDDLEWARE.fullmatch(label.lower()):
                middleware = self.middlewares.setdefault(match[1], {})
                if match[2] == "chain.middlewares":
                    middleware["chain"] = {"middlewares": _listed(value)}
                elif match[2] in {"headers.contentsecuritypolicy", f"headers.customresponseheaders.{HEADER}"}:
                    middleware["headers"] = {"contentSecurityPolicy": value}
                    self.middleware_places.setdefault(("middlewares", match[1]), self._place(service.name, label))

    def _add(self, service: compose_file.Service) -> None:
        labels = {name.lower(): value for name, value in service.labels}
        enabled = labels.get("traefik.enable")
        if not any(name.startswith("traefik.") for name in labels) or (enabled or "true").lower() not in _TRUE:
            return
        unused = "it has no label traefik.enable=true" if enabled is None and self.needs_enabling else ""
        found: dict[tuple[Layer, str], dict[str, dict[str, str]]] = defaultdict(lambda: defaultdict(dict))
        for label, value in service.labels:
            if option := _OPTION.fullmatch(label):
                found[Layer(option[1].lower()), option[2].lower()][option[3]][option[4].lower()] = value
        is_tcp = (Layer.TCP, "routers") in found or (Layer.TCP, "services") in found
        is_http = (Layer.HTTP, "routers") in found or (Layer.HTTP, "services") in found or not is_tcp
        for layer, is_used in ((Layer.HTTP, is_http), (Layer.TCP, is_tcp)):
            if not is_used:
                continue
            own = f"{service.name}-{layer}"
            services = found[layer, "services"] or {own: {}}
            for name, options in services.items():
                where = self._place(service.name, f"services.{name}." if name != own else "traefik.")
                others = frozenset((key, value) for key, value in options.items() if ".server." not in key)
                port = options[_PORT] if _PORT in options else min(service.exposed, default="")
                address = options.get("loadbalancer.server.url") or f"{service.name}:{port}"
                scheme, flag = (options.get(f"loadbalancer.server.{key}", "").lower() for key in ("scheme", "tls"))
                tls = scheme == "https" or flag in _TRUE
                self.servers[layer, name].append(
                    _Server(address, where, others, unused, not address.endswith(":"), tls)
                )
            for name, options in (found[layer, "routers"] or {own: {}}).items():
                where = self._place(service.name, f"routers.{name}." if name != own else "traefik.")
                target = options.get("service", "").partition("@")[0]
                self.routers[layer, name].append(
                    _Router(where, frozenset(options.items()), (target,) if target else tuple(services))
                )

    def _place(self, service: str, word: str) -> str:
        """Return the file and line of a service's label; line 1 if another file contains it."""
        begin = re.search(rf"^\s+[\"']?{re.escape(service)}[\"']?\s*:", self.text, re.MULTILINE)
        at = self.text.find(word, begin.end() if begin else 0)
        return f"{self.path}:{self.text.count(chr(10), 0, at) + 1 if at >= 0 else 1}"


def _listed(value: str) -> list[str]:
    return value.replace(",", " ").split()


def _published(service: compose_file.Service) -> Iterator[tuple[str, EntryPoint]]:
    """Yield the entry points of a container of Traefik, with the addresses at which its host publishes them."""
    options = (*service.words, *(f"{name}={value}" for name, value in service.environment))
    for name, point in entry_points(options).items():
        outside = [
            bind_address(f"[{host or '*'}]:{port}") for inside, host, port in service.ports if inside == point.port
        ]
        host, port = next(filter(None, outside), ("", None))
        yield name, point if service.host_network else replace(point, host=host, port=port)


def _is_sticky(options: Mapping[str, str]) -> bool:
    """Tell whether there is a sticky cookie: any option of it turns it on."""
    cookie = {option: value for option, value in options.items() if option.startswith("loadbalancer.sticky.cookie")}
    return any("cookie." in option or value.lower() in _TRUE for option, value in cookie.items())
