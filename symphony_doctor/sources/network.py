"""All network queries. Each address is queried once, as soon as it is known, with a separate deadline.

No query waits for an unrelated one. Hosts that drop all packets therefore cost one timeout in total, regardless of the
number of hosts and ports. Only the client paths are tested afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from functools import partial

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.listeners import DEFAULT_UI_PORT, LOOPBACK_HOSTS
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.names import format_address
from symphony_doctor.model.server import RouteGreeting
from symphony_doctor.sources import http, ports
from symphony_doctor.sources.connecting import as_route_of, current_tunnels
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.nats import info
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.finder import ServerFinder, brief
from symphony_doctor.sources.nats.greetings import Greetings, unreachable_address
from symphony_doctor.sources.nats.own_users import LIFETIME, Signers
from symphony_doctor.sources.node_addresses import (
    client_addresses,
    default_addresses,
    given_first,
    route_addresses,
    ui_addresses,
    unique,
)
from symphony_doctor.sources.observation import (
    Address,
    NodeFiles,
    Observation,
    RouteProbe,
    ServerAnswers,
    UiAnswers,
    WalkedPaths,
)
from symphony_doctor.sources.reading import Reading
from symphony_doctor.sources.remote.host import parse
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.task_group import TaskGroup

_ROUTES_FIRST = 0.5
"""Seconds for which the route ports are awaited, before the addresses in a greeting are tried."""


async def query_network(
    request: Request, files: Sequence[NodeFiles], outside: AddressMap, reading: Reading, signers: Signers
) -> list[Observation]:
    """Query the addresses in the request and in the nodes' files, and those that the responses reveal."""
    async with TaskGroup() as together, TaskGroup() as greetings:
        network = _Network(together, greetings, request, files, outside, reading)
        network.begin(signers)
        await together.done()
        await network.walk_paths()
        return network.found


def _with_origin(probe: RouteProbe, origin: str) -> RouteProbe:
    """Name the node from which a route fails, if it works from another one."""
    if isinstance(probe.answer, Seen):
        return probe
    detail = f"{probe.answer.detail} from {parse(origin)[0].host}".strip()
    failure = replace(probe.answer, detail=detail)
    return RouteProbe(probe.address, failure, failure)


class _Network:
    def __init__(
        self,
        together: TaskGroup,
        greetings: TaskGroup,
        request: Request,
        files: Sequence[NodeFiles],
        outside: AddressMap,
        reading: Reading,
    ) -> None:
        self._tasks = together
        self._request = request
        self._files = files
        self._outside = outside
        self._reading = reading
        self._do = reading.control.do
        self._configs = [each.nats_config.value for each in files if isinstance(each.nats_config, Seen)]
        # the directory of a container can be on this machine too
        local_configs = [each.nats_config for each in files if "://" not in each.directory]
        self._tls = request.tls.with_nodes(config.value for config in local_configs if isinstance(config, Seen))
        greeter = Greetings(greetings, request.seconds, self._tls)
        self._finder = ServerFinder(together, greeter, reading.control, request.seconds)
        self._routes = route_addresses(files, outside)
        blocks = [each.cluster for each in self._configs if each.cluster is not None]
        # Symphony applies the TLS of the client port to routes
        has_tls = any(block.has_tls for block in blocks) or any(config.has_client_tls for config in self._configs)
        self._has_plain_routes = bool(blocks) and not has_tls
        most = max((len(each.routes) for each in blocks), default=0)
        self._lacks_nodes = len(self._configs) <= most or not self._configs
        self._users: list[tuple[Credentials, Means]] = []
        self.found: list[Observation] = []

    def begin(self, signers: Signers) -> None:
        """Start the queries to all addresses that are known so far."""
        files = self._files
        addresses = unique(given_first(self._request.servers, client_addresses(files, self._outside)))
        hosts = {address.directory: address.host for address in addresses if address.directory is not None}
        for each in addresses:
            self._finder.ask(each)
        for each in default_addresses(files, self._outside):
            self._finder.follow(each)
        for route in self._routes:
            self._tasks.begin(("route", route), self._route(*route))
            if self._lacks_nodes:
                self._finder.search(("peer", route), partial(self._peer, *route))
        if self._lacks_nodes and self._request.credentials is None and signers.system is None:
            self._follow_advertised(addresses or default_addresses(files, self._outside))
        self._tasks.begin("servers", self._servers(signers))
        for address in given_first(self._request.uis, ui_addresses(files, self._outside)):
            if address.directory is not None or address.client is not None:
                self._tasks.begin(("ui", address), self._ui(address))
        if self._lacks_nodes:
            self._tasks.begin("UI ports of peers", self._find_peer_uis())
        for port in (
            *ports.websockets_of_files(files, hosts, self._outside),
            *ports.interfaces(files, hosts, self._outside),
        ):
            self._port(port)

    async def walk_paths(self) -> None:
        """Connect as clients do. This comes last: it needs the nodes, their ports, and a user that they accept."""
        request = self._request
        if request.outline is None or not request.walks_paths:
            return
        from symphony_doctor.sources.client_paths import Walker  # noqa: PLC0415 - not for --offline: start-up time
        from symphony_doctor.sources.host.proxy_processes import served_here  # noqa: PLC0415
        from symphony_doctor.sources.path_targets import find_targets  # noqa: PLC0415

        cluster = request.outline([*self._files, *self.found])
        targets = find_targets(cluster, request.urls, self._outside, served_here(items_of(cluster.load_balancers)))
        accepted = {
            (each.source, each.means) for each in self.found if isinstance(each, UsedAccess) and not each.failure
        }
        user = next((each for each, means in self._users if (each.label, means) in accepted), None)
        walk = partial(Walker(cluster, self._tls, user, request.seconds).walk_all, targets)
        servers = {each.server_id for each in self.found if isinstance(each, ServerAnswers)}

        async def paths() -> WalkedPaths:
            found = await (request.session.paths(servers, walk) if request.session else walk())
            return WalkedPaths(Seen(found, "connections"))

        self.found.append(await self._do("clients", "connecting", request.seconds, paths, WalkedPaths))

    def _deadline(self) -> Deadline:
        return Deadline.after(self._request.seconds)

    def _port(self, port: ports.Asked) -> None:
        # several nodes may be configured with the same UI port, and each needs a result
        key = (port.kind, port.host, port.port, port.directory if port.kind is Port.UI else None)
        self._tasks.begin(key, self._certificate(port))

    async def _certificate(self, port: ports.Asked) -> None:
        seeing = partial(ports.certificate_of, port, self._deadline())
        what = f"reading the certificate of {format_address(port.host, port.port)}"
        found = await self._do("ports", what, self._request.seconds, seeing, lambda _: None)
        self.found += [found] if found is not None else []

    async def _route(self, host: str, port: int, *, is_plain: bool = False) -> RouteGreeting | None:
        """Connect to a route address and read its greeting. Send no NATS command.

        An address in a container network is reached at its published port, but reported as the route names it.
        """
        place = self._outside.route(host, port)
        if not isinstance(place, tuple):
            self.found.append(RouteProbe(format_address(host, port), place))
            return None
        # a host on which SSH has timed out gets only a short timeout
        is_silent = any(
            each.host == host and each.nats_config.reason is Reason.TIMED_OUT
            for each in self._files
            if isinstance(each.nats_config, Missing)
        )
        seconds = brief(self._request.seconds) if is_silent else self._request.seconds
        is_plain = is_plain or self._has_plain_routes
        address = format_address(host, port)
        greeting = partial(info.greet_route, *place, Deadline.after(seconds), is_plain=is_plain)

        async def greet_from(origin: str) -> RouteProbe | None:
            with as_route_of(origin):
                answer = await self._do("routes", f"connecting to {address}", seconds, greeting, lambda _: None)
            return None if answer is None else RouteProbe(address, answer.greeting, answer.certificate)

        origins = self._origins_of_route(host, port)
        results = await asyncio.gather(*map(greet_from, origins))
        probes = {origin: probe for origin, probe in zip(origins, results, strict=True) if probe is not None}
        greetings = [probe.answer.value for probe in probes.values() if isinstance(probe.answer, Seen)]
        self.found += [_with_origin(probe, origin) if greetings else probe for origin, probe in probes.items()]
        return greetings[0] if greetings else None

    def _origins_of_route(self, host: str, port: int) -> list[str]:
        """Return the places of the nodes from which a route is tested. An empty one is any node, or this machine."""
        tunnels = current_tunnels()
        if tunnels is None:
            return [""]
        reached = [node for node in self._files if tunnels.reaches(node.directory)]
        origins = [node.directory for node in reached if (host, port) in route_addresses([node], self._outside)]
        return origins or [""]

    async def _peer(self, host: str, port: int) -> None:
        """Greet the client port of the server at a route address: the one that it advertises, else this node's."""
        if self._outside.route(host, port) != (host, port):
            return
        probe = self._tasks.begin(("route", (host, port)), self._route(host, port))
        usual = [each.client.port for each in self._configs[:1] if each.client is not None]
        done, _ = await asyncio.wait({probe}, timeout=brief(self._request.seconds))
        if not (done and probe.result()) and host not in LOOPBACK_HOSTS:
            # a firewall may block the route port alone
            for number in usual:
                self._finder.follow(Address(host, number))
        if (greeting := await asyncio.shield(probe)) is not None:
            advertised = [found[1] for url in greeting.connect_urls if (found := route_address(url)) is not None]
            for number in advertised[:1] or usual:
                self._finder.follow(Address(host, number), greeting.server_id)

    def _follow_advertised(self, addresses: Iterable[Address]) -> None:
        """Greet the addresses that servers give to their clients. The system account needs none: it uses the routes."""

        async def follow(address: Address) -> None:
            asking = partial(self._finder.greetings.of, address)
            greeted = await self._do(
                address.who, "connecting", self._request.seconds, asking, partial(unreachable_address, address)
            )
            probes = [self._tasks.begin(("route", each), self._route(*each)) for each in self._routes]
            # the names in routes are better: certificates contain them
            done, _ = await asyncio.wait(probes, timeout=_ROUTES_FIRST) if probes else (set(), set())
            owned = {url for each in done if (found := each.result()) is not None for url in found.connect_urls}
            for url in greeted.greeting.value.connect_urls if isinstance(greeted.greeting, Seen) else ():
                if url not in owned and (parsed := route_address(url)) is not None:
                    self._finder.follow(Address(*parsed))

        for each in addresses:
            self._finder.search(("advertised", each.text), partial(follow, each))

    def _known_greeting(self, address: Address) -> Awaitable[ServerAnswers] | None:
        return self._finder.greetings.of(address) if self._tasks.has(("greet", address.text)) else None

    async def _ui(self, address: Address) -> None:
        asking = partial(http.ask, address, self._reading.fingerprint, self._deadline(), self._known_greeting)
        what = f"reading the health from {address.text}"
        ui = await self._do("UI ports", what, self._request.seconds, asking, lambda why: why)
        self.found.append(UiAnswers(address.directory or "", ui, address.client or ""))

    async def _find_peer_uis(self) -> None:
        """Ask the UI ports of nodes without files. Hosts with equal client ports probably have equal UI ports too."""
        own = {
            config.value.client.port: each.symphony_config.value.ui_port or DEFAULT_UI_PORT
            for each in self._files
            if isinstance(config := each.nats_config, Seen) and config.value.client is not None
            if isinstance(each.symphony_config, Seen)
        }
        given = {each.client for each in self._request.uis}
        async for greeted, _ in self._finder.servers():
            host, port = route_address(greeted.address) or ("", 0)
            if greeted.is_found and port in own and host not in LOOPBACK_HOSTS and greeted.address not in given:
                address = Address(host, own[port], client=greeted.address)
                self._tasks.begin(("ui", address), self._peer_ui(address))

    async def _peer_ui(self, address: Address) -> None:
        asking = partial(http.ask_peer, address, self._reading.fingerprint, self._deadline(), self._known_greeting)
        what = f"reading the version from {address.text}"
        ui = await self._do("UI ports", what, self._request.seconds, asking, lambda _: None)
        self.found += [UiAnswers("", ui, address.client or "")] if ui is not None else []

    async def _servers(self, signers: Signers) -> None:
        request = self._request
        given = tuple(filter(None, (request.credentials, *request.further_credentials)))
        owners = request.repair_credentials
        if (
            not given
            and not owners
            and signers == Signers()
            and not any(each.has_monitoring_port for each in self._files)
        ):
            self.found += [each async for each in self._finder.results()]
            return
        from symphony_doctor.sources.nats.access import ServerQuery, Users  # noqa: PLC0415 - it imports the client

        def verified(user: Credentials) -> Credentials:
            return replace(user, tls=self._tls)

        # pauses make a diagnosis of a large cluster long
        system, symphony = (
            each and verified(each) for each in signers.users(LIFETIME * (8 if request.is_gentle else 1))
        )
        made = ((system, Means.SYSTEM_SEED), (symphony, Means.SYMPHONY_SEED))
        self._users = [(each, Means.SYSTEM_CREDENTIALS) for each in given] + [(each, by) for each, by in made if each]
        query = ServerQuery(
            self._finder,
            self._files,
            self._outside,
            self._tls,
            self._reading,
            request.seconds,
            self._on_answers,
            request.judging.extensions,
        )
        self.found += await query.run(
            Users(tuple(map(verified, given)), system, symphony, tuple(map(verified, owners)))
        )

    def _on_answers(self, answers: ServerAnswers) -> None:
        """Probe the addresses in a server's VARZ: routes that no file named, and a WebSocket port with TLS."""
        if isinstance(answers.server, Seen):
            listener = answers.server.value.listener(Port.ROUTE)
            is_plain = listener is not None and not listener.tls
            for url in answers.server.value.cluster_routes:
                route = route_address(url)
                if route is not None:
                    self._tasks.begin(("route", route), self._route(*route, is_plain=is_plain))
        port = ports.websocket_of_server(answers, self._outside)
        if port is not None:
            self._port(port)
