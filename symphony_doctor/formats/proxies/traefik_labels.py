"""Load balancing that Traefik makes of the labels of Compose services: the same services and routers as in its files.

What Traefik 3.7 does with them: services of one name are joined over all containers if their options are the same, and
ignored otherwise. A router must be the same everywhere, too. One without a service uses the only one of its container;
with several, Traefik ignores it. Without a port, Traefik takes the lowest that the container exposes.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import FilePosition, FormatError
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
_PORT_OPTION: Final = "loadbalancer.server.port"
_EXPOSED: Final = re.compile(r"providers\.(?:docker|swarm)\.exposedbydefault=(\w+)", re.IGNORECASE)
_TRUE: Final = frozenset({"1", "t", "true"})


_Definitions: TypeAlias = dict[tuple[Layer, str], dict[str, dict[str, str]]]
"""The options in a container's labels: by layer and group (``routers`` or ``services``), then by name."""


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


def parse(data: bytes, path: str, read_include: ReadInclude, redact: Callable[[str], str]) -> Balancing:
    """Return the pools that Traefik makes of the labels of a Compose project. Raises ``FormatError`` without any."""
    project = _read_project(data, path, read_include)
    labels = _Labels(project, data.decode("utf-8", "replace"), path)
    pools: list[Pool] = []
    for layer in Layer:
        pools += labels.pools(layer, redact)
    if not pools:
        raise FormatError(FilePosition(path, 1, 1), "services with labels of Traefik", "none")
    return Balancing(PROGRAM, tuple(pools))


def _read_project(data: bytes, path: str, read_include: ReadInclude) -> compose_file.Project:
    """Parse a Compose file with the variables of ``.env``. A file with a default name also gets its override file."""

    def read_file(name: str) -> bytes | None:
        try:
            # ``read_include`` yields the name and the content of each matching file
            return next((content for _, content in read_include(name)), None)
        except OSError:
            return None

    files = [(data, path)]
    _, _, file_name = path.rpartition("/")
    if file_name in compose_file.NAMES:
        overrides = (content for content in map(read_file, compose_file.OVERRIDES) if content)
        if first_override := next(overrides, None):
            files.append((first_override, path))
    env_file = read_file(".env") or b""
    variables = values_of(templates_of(env_file.decode("utf-8", "replace")), {})
    return compose_file.parse(files, variables, read_file)


class _Labels:
    """Services and routers of all containers of a project, by layer and name."""

    def __init__(self, project: compose_file.Project, text: str, path: str) -> None:
        """Collect Traefik's configuration from the labels of all containers of a Compose project.

        ``text`` and ``path`` are those of the Compose file, to find line numbers.
        """
        self.text = text
        self.path = path
        self.servers: dict[tuple[Layer, str], list[_Server]] = defaultdict(list)
        """the backends of each Traefik service, by layer (HTTP or TCP) and service name"""
        self.routers: dict[tuple[Layer, str], list[_Router]] = defaultdict(list)
        self.needs_enabling = _needs_enable_label(project)
        """Traefik uses only the containers that have the label ``traefik.enable``"""
        self.points: dict[str, EntryPoint] = {}
        """Traefik's entry points, by name"""
        self.middlewares: dict[str, dict[str, Any]] = {}
        self.middleware_places: dict[tuple[str, str], str] = {}
        """the ``FILE:LINE`` of the middlewares' labels"""
        for container in project.services:
            self.points.update(_published_entry_points(container))
            self._add_middlewares(container)
            self._add_container(container)

    def pools(self, layer: Layer, redact: Callable[[str], str]) -> Iterator[Pool]:
        """Yield a pool for each Traefik service of a layer."""
        for (service_layer, name), servers in self.servers.items():
            if service_layer is layer:
                yield from self._pools_of_service(layer, name, servers, redact)

    def _pools_of_service(
        self, layer: Layer, name: str, servers: list[_Server], redact: Callable[[str], str]
    ) -> Iterator[Pool]:
        """Yield the pool (the backends) of the Traefik service ``name``. ``servers`` are its containers.

        The labels are converted to the structure of a configuration file, so that the reader of such files can be used.
        Its pool then gets what only labels can cause: the reason why Traefik ignores a server, and a note if ports are
        unknown. ``redact`` masks secrets in a text.
        """
        router_places, why_ignored = self._routers_to(layer, name)
        if _have_different_options(servers):
            why_ignored = "Traefik ignores the service, because its labels differ between containers"
        servers_with_port = [server for server in servers if server.has_port]
        open_ended = _why_pool_is_incomplete(servers)
        section = {
            "services": {
                name: {"loadBalancer": _load_balancer(servers_with_port or servers, dict(servers[0].options))}
            },
            "middlewares": self.middlewares,
            "routers": {router: self._router(layer, router, name) for router in router_places},
        }
        locate = self._locator(router_places, servers)

        for pool in traefik.pools(section, layer, self.points, locate, redact):
            marked_pool = _with_unused_servers_marked(pool, servers_with_port, why_ignored)
            yield replace(marked_pool, open_ended=open_ended)

    def _locator(self, router_places: dict[str, str], servers: list[_Server]) -> Callable[[str, str], str]:
        """Return a function that gives the ``FILE:LINE`` of the label for an item, such as ``("routers", "web")``.

        If several servers have one address, it gives the place of the first. An unknown item gets the first server's.
        """
        places = dict(self.middleware_places)
        places |= {("routers", router): where for router, where in router_places.items()}
        places |= {("servers", server.address): server.where for server in reversed(servers)}

        def locate(group: str, word: str) -> str:
            return places.get((group, word), servers[0].where)

        return locate

    def _router(self, layer: Layer, name: str, service: str) -> dict[str, object]:
        """Convert a router's labels to the structure of Traefik's configuration file."""
        first_definition = self.routers[layer, name][0]
        options = dict(first_definition.options)
        has_tls = options.get("tls", "").lower() in _TRUE or any(option.startswith("tls.") for option in options)
        tls = {"tls": {"passthrough": options.get("tls.passthrough", "")}} if has_tls else {}
        lists = {key: _split_list(options.get(key.lower(), "")) for key in ("entryPoints", "middlewares")}
        return {"service": service, "rule": options.get("rule", ""), **lists, **tls}

    def _routers_to(self, layer: Layer, service: str) -> tuple[dict[str, str], str]:
        """Return the ``FILE:LINE`` of a service's routers by name, and the reason why Traefik ignores the service.

        If any router works, only the working ones are returned, and the reason is empty. Otherwise the ignored routers
        are returned, with the reason for the last of them.
        """
        working = {}
        ignored = {}
        why_ignored = ""
        for (router_layer, name), definitions in self.routers.items():
            # a router has one definition for each container that has its labels
            if router_layer is not layer or all(service not in router.services for router in definitions):
                continue
            first = definitions[0]
            differs_between_containers = len({(router.options, router.services) for router in definitions}) > 1
            if differs_between_containers:
                why_ignored = f"Traefik ignores router {name}, because its labels differ between containers"
                ignored[name] = first.where
            elif len(first.services) > 1:
                why_ignored = f"Traefik ignores router {name}, because it names none of {len(first.services)} services"
                ignored[name] = first.where
            else:
                working[name] = first.where
        return (working, "") if working else (ignored, why_ignored)

    def _add_middlewares(self, service: compose_file.ComposeService) -> None:
        """Record a container's middlewares in the structure of a file. Routers of all containers can use them."""
        for label, value in service.labels:
            if match := _MIDDLEWARE.fullmatch(label.lower()):
                name, option = match.groups()
                middleware = self.middlewares.setdefault(name, {})
                if option == "chain.middlewares":
                    middleware["chain"] = {"middlewares": _split_list(value)}
                elif option in {"headers.contentsecuritypolicy", f"headers.customresponseheaders.{HEADER}"}:
                    middleware["headers"] = {"contentSecurityPolicy": value}
                    self.middleware_places.setdefault(("middlewares", name), self._label_place(service.name, label))

    def _add_container(self, container: compose_file.ComposeService) -> None:
        """Record the services and routers that a container's labels define, unless they disable Traefik."""
        labels = {name.lower(): value for name, value in container.labels}
        if not _is_meant_for_traefik(labels):
            return
        lacks_enable_label = self.needs_enabling and "traefik.enable" not in labels
        why_unused = "it has no label traefik.enable=true" if lacks_enable_label else ""
        definitions = _definitions(container)
        # a container that defines nothing still gets an HTTP service and router
        used_layers = {layer for layer, _ in definitions} or {Layer.HTTP}
        for layer in (Layer.HTTP, Layer.TCP):
            if layer in used_layers:
                self._add_layer(container, layer, definitions, why_unused)

    def _add_layer(
        self, container: compose_file.ComposeService, layer: Layer, definitions: _Definitions, why_unused: str
    ) -> None:
        """Record a container's services and routers of one layer. Where it has none, Traefik makes a default one.

        The layer is HTTP or TCP. ``definitions`` has the options from the labels, by layer and group, and then by name.
        ``why_unused`` is the reason why Traefik ignores the container, or empty.
        """
        default_name = f"{container.name}-{layer}"

        def place_of(group: str, name: str) -> str:
            # the FILE:LINE of its label. A default has no label of its own, so any label of Traefik stands for it
            return self._label_place(container.name, "traefik." if name == default_name else f"{group}.{name}.")

        services = definitions.get((layer, "services")) or {default_name: {}}
        for name, options in services.items():
            self.servers[layer, name].append(_server(container, options, place_of("services", name), why_unused))
        routers = definitions.get((layer, "routers")) or {default_name: {}}
        for name, options in routers.items():
            named_service, _, _provider = options.get("service", "").partition("@")
            # a router that names no service goes to those of its container
            targets = (named_service,) if named_service else tuple(services)
            self.routers[layer, name].append(_Router(place_of("routers", name), frozenset(options.items()), targets))

    def _label_place(self, service: str, word: str) -> str:
        """Return the file and line of a service's label; line 1 if another file contains it."""
        heading = re.search(rf"^\s+[\"']?{re.escape(service)}[\"']?\s*:", self.text, re.MULTILINE)
        offset = self.text.find(word, heading.end() if heading else 0)
        line = self.text.count("\n", 0, offset) + 1 if offset >= 0 else 1
        return f"{self.path}:{line}"


def _is_meant_for_traefik(labels: Mapping[str, str]) -> bool:
    """Tell whether a container has any Traefik label, and does not turn Traefik off with ``traefik.enable``."""
    has_traefik_labels = any(name.startswith("traefik.") for name in labels)
    enable_label = labels.get("traefik.enable") or "true"
    return has_traefik_labels and enable_label.lower() in _TRUE


def _needs_enable_label(project: compose_file.Project) -> bool:
    """Tell whether Traefik runs with ``exposedByDefault=false``, so that a container needs ``traefik.enable``."""
    arguments: list[str] = []
    for container in project.services:
        arguments += (*container.words, *container.values)
    exposed_by_default = _EXPOSED.search(" ".join(arguments))
    return exposed_by_default is not None and exposed_by_default[1].lower() not in _TRUE


def _definitions(container: compose_file.ComposeService) -> _Definitions:
    """Group the labels ``traefik.LAYER.GROUP.NAME.OPTION`` of a container. Only the name keeps its case."""
    definitions: _Definitions = {}
    for label, value in container.labels:
        if match := _OPTION.fullmatch(label):
            layer, group, name, option = match.groups()
            options_by_name = definitions.setdefault((Layer(layer.lower()), group.lower()), {})
            options_by_name.setdefault(name, {})[option.lower()] = value
    return definitions


def _server(container: compose_file.ComposeService, options: Mapping[str, str], where: str, why_unused: str) -> _Server:
    """Describe a container as a server of a service. Without a port label, Traefik takes its lowest exposed port."""
    port = options[_PORT_OPTION] if _PORT_OPTION in options else min(container.exposed, default="")
    address = options.get("loadbalancer.server.url") or f"{container.name}:{port}"
    # these options must be the same in all containers of the service
    service_options = frozenset((key, value) for key, value in options.items() if ".server." not in key)
    scheme = options.get("loadbalancer.server.scheme", "").lower()
    tls = scheme == "https" or options.get("loadbalancer.server.tls", "").lower() in _TRUE
    return _Server(address, where, service_options, why_unused, has_port=not address.endswith(":"), tls=tls)


def _have_different_options(servers: list[_Server]) -> bool:
    """Tell whether the containers of one service configure it with different labels."""
    return len({server.options for server in servers}) > 1


def _why_pool_is_incomplete(servers: list[_Server]) -> str:
    """Return why a service may have more backends than the doctor can list; empty if all ports are known."""
    if all(server.has_port for server in servers):
        return ""
    return f"{servers[0].where}: only the image sets the port of the service"


def _with_unused_servers_marked(pool: Pool, containers: list[_Server], why_service_is_ignored: str) -> Pool:
    """Return a pool in which each server has the reason why Traefik does not use it, if there is one.

    ``containers`` are the pool's servers in the same order; if there are none, the pool is left without servers. A
    reason that concerns the whole service replaces that of a single container.
    """
    servers = tuple(
        replace(server, unused=why_service_is_ignored or container.unused)
        for server, container in zip(pool.servers, containers, strict=False)
    )
    return replace(pool, servers=servers)


def _load_balancer(servers: list[_Server], options: Mapping[str, str]) -> dict[str, object]:
    """Convert the servers and options of a service to the ``loadBalancer`` of Traefik's configuration file."""
    balancer: dict[str, object] = {
        "servers": [{"url": server.address, "tls": server.tls} for server in servers],
        "sticky": {"cookie": {}} if _is_sticky(options) else {},
        "strategy": options.get("loadbalancer.strategy", ""),
    }
    if any(option.startswith("loadbalancer.proxyprotocol") for option in options):
        balancer["proxyProtocol"] = {}
    return balancer


def _split_list(value: str) -> list[str]:
    return value.replace(",", " ").split()


def _published_entry_points(service: compose_file.ComposeService) -> Iterator[tuple[str, EntryPoint]]:
    """Yield the entry points of a container of Traefik, with the addresses at which its host publishes them."""
    options = (*service.words, *(f"{name}={value}" for name, value in service.environment))
    for name, point in entry_points(options).items():
        published = [
            bind_address(f"[{host or '*'}]:{port}") for inside, host, port in service.ports if inside == point.port
        ]
        host, port = next(filter(None, published), ("", None))
        yield name, point if service.host_network else replace(point, host=host, port=port)


def _is_sticky(options: Mapping[str, str]) -> bool:
    """Tell whether there is a sticky cookie: any option of it turns it on."""
    cookie = {option: value for option, value in options.items() if option.startswith("loadbalancer.sticky.cookie")}
    return any("cookie." in option or value.lower() in _TRUE for option, value in cookie.items())
