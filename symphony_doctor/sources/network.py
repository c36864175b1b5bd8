"""All network queries. Each address is queried once, as soon as it is known, with a separate deadline.

No query waits for an unrelated one. Hosts that drop all packets therefore cost one timeout in total, regardless of the
number of hosts and ports. Only the client paths are tested afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.access import Means, UsedAccess
from symphony_doctor.model.certificate import Port
from symphony_doctor.model.configuration import NatsConfig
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
from symphony_doctor.sources.nats.finder import ServerFinder, timeout_for_guess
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
from symphony_doctor.sources.reading import QueryContext
from symphony_doctor.sources.remote.host import parse
from symphony_doctor.sources.request import Request
from symphony_doctor.sources.task_group import TaskGroup

if TYPE_CHECKING:
    from symphony_doctor.sources.nats.access import Users

_ROUTE_WAIT_SECONDS = 0.5
"""Seconds for which the route ports are awaited, before the addresses in a greeting are tried."""


async def query_network(
    request: Request, files: Sequence[NodeFiles], outside: AddressMap, reading: QueryContext, signers: Signers
) -> list[Observation]:
    """Query the addresses in the request and in the nodes' files, and those that the responses reveal."""
    async with TaskGroup() as queries, TaskGroup() as greetings:
        network = _Network(queries, greetings, request, files, outside, reading)
        network.begin(signers)
        await queries.done()
        await network.walk_paths()
        return network.observations


def _with_origin(probe: RouteProbe, origin: str) -> RouteProbe:
    """Add the host of the node at ``origin`` to the reason of a failed probe. A successful probe stays as it is."""
    if isinstance(probe.answer, Seen):
        return probe
    ssh_host, _ = parse(origin)
    failure = replace(probe.answer, detail=f"{probe.answer.detail} from {ssh_host.host}".strip())
    return RouteProbe(probe.address, failure, failure)


def _readable_configs(files: Iterable[NodeFiles]) -> list[NatsConfig]:
    return [node.nats_config.value for node in files if isinstance(node.nats_config, Seen)]


def _client_port_of_first(configs: Sequence[NatsConfig]) -> list[int]:
    """Return the client port in the first configuration, as a list that is empty if there is none."""
    return [config.client.port for config in configs[:1] if config.client is not None]


def _client_addresses_behind(host: str, greeting: RouteGreeting, guessed_ports: Sequence[int]) -> list[Address]:
    """Return where the client port may be of the server that has greeted on a route to ``host``, the best first.

    That host comes before the advertised ones, because certificates contain its name.
    """
    advertised = [Address(*address) for address in filter(None, map(route_address, greeting.connect_urls))]
    ports = (*(address.port for address in advertised[:1]), *guessed_ports)
    return list(dict.fromkeys((*(Address(host, port) for port in ports), *advertised)))


def _ui_port_by_client_port(files: Iterable[NodeFiles]) -> dict[int, int]:
    """Return the UI port that goes with each client port, on the nodes whose two configuration files were read."""
    ui_ports = {}
    for node in files:
        client = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
        if client is not None and isinstance(node.symphony_config, Seen):
            ui_ports[client.port] = node.symphony_config.value.ui_port or DEFAULT_UI_PORT
    return ui_ports


def _has_only_plain_routes(configs: Sequence[NatsConfig]) -> bool:
    """Tell whether the nodes are clustered without TLS. Symphony applies the TLS of the client port to routes too."""
    clusters = [config.cluster for config in configs if config.cluster is not None]
    has_tls = any(cluster.has_tls for cluster in clusters) or any(config.has_client_tls for config in configs)
    return bool(clusters) and not has_tls


def _may_have_more_nodes(configs: Sequence[NatsConfig]) -> bool:
    """Tell whether the cluster may have nodes whose files were not read. A node with N routes can have N peers."""
    route_counts = [len(config.cluster.routes) for config in configs if config.cluster is not None]
    return len(configs) <= max(route_counts, default=0)


class _Network:
    """The network queries of one sample. Each runs as a task, and adds its result to ``observations``."""

    def __init__(
        self,
        queries: TaskGroup,
        greetings: TaskGroup,
        request: Request,
        files: Sequence[NodeFiles],
        address_map: AddressMap,
        reading: QueryContext,
    ) -> None:
        """Derive the TLS settings and the routes from the nodes' ``files``. No query starts yet.

        The reads of NATS greetings run in the task group ``greetings``, and all other work in ``queries``.
        """
        self._tasks = queries
        self._request = request
        self._files = files
        self._address_map = address_map
        self._reading = reading
        self._with_progress = reading.control.do  # runs a query, and shows it in the progress display
        self._configs = _readable_configs(files)
        # only the certificate files of this machine can be loaded; the directory of a container can be here too
        local_nodes = [node for node in files if "://" not in node.directory]
        self._tls = request.tls.with_nodes(_readable_configs(local_nodes))
        greeter = Greetings(greetings, request.seconds, self._tls)
        self._finder = ServerFinder(queries, greeter, reading.control, request.seconds)
        self._clients = unique(given_first(request.servers, client_addresses(files, address_map)))
        self._routes = route_addresses(files, address_map)
        self._has_plain_routes = _has_only_plain_routes(self._configs)
        self._may_lack_nodes = _may_have_more_nodes(self._configs)
        self._users: list[tuple[Credentials, Means]] = []
        self.observations: list[Observation] = []

    def begin(self, signers: Signers) -> None:
        """Start the queries to all known client, route, UI and WebSocket ports, without waiting for them.

        ``signers`` are the seeds that sign users for a login.
        """
        self._begin_client_greetings(self._clients)
        self._begin_route_probes()
        self._tasks.begin("servers", self._query_servers(signers))
        self._begin_ui_queries()
        self._begin_certificate_queries(self._clients)

    def _begin_client_greetings(self, clients: Iterable[Address]) -> None:
        """Have the server finder greet the known client ports, and try the default addresses as guesses."""
        for address in clients:
            self._finder.ask(address)
        for guessed_address in default_addresses(self._files, self._address_map):
            self._finder.follow(guessed_address)

    def _begin_route_probes(self) -> None:
        """Probe each configured route. If nodes may be missing, also search for the client port behind each route."""
        for route in self._routes:
            self._tasks.begin(("route", route), self._probe_route(*route))
            if self._may_lack_nodes:
                self._finder.search(("peer", route), partial(self._find_peer_client_port, *route))

    def _begin_ui_queries(self) -> None:
        """Query each UI port that belongs to a known node. If nodes may be missing, also search for their UI ports."""
        for address in given_first(self._request.uis, ui_addresses(self._files, self._address_map)):
            belongs_to_node = address.directory is not None or address.client is not None
            if belongs_to_node:
                self._tasks.begin(("ui", address), self._query_ui(address))
        if self._may_lack_nodes:
            self._tasks.begin("UI ports of peers", self._find_peer_uis())

    def _begin_certificate_queries(self, clients: Iterable[Address]) -> None:
        """Read the certificates of the nodes' WebSocket and UI ports, at the hosts of their client ports."""
        host_by_directory = {address.directory: address.host for address in clients if address.directory is not None}
        websocket_ports = ports.websockets_of_files(self._files, host_by_directory, self._address_map)
        ui_ports = ports.ui_ports_of_files(self._files, host_by_directory, self._address_map)
        for port in (*websocket_ports, *ui_ports):
            self._start_certificate_query(port)

    async def walk_paths(self) -> None:
        """Connect to the cluster's addresses as its clients do, if the request asks for that, and record the results.

        This comes after all other queries, because it needs the nodes, their ports, and a user that they accept.
        """
        request = self._request
        if request.outline is None or not request.walks_paths:
            return
        from symphony_doctor.sources.client_paths import ClientPathTester  # noqa: PLC0415 - not for --offline: start-up time
        from symphony_doctor.sources.host.proxy_processes import served_here  # noqa: PLC0415
        from symphony_doctor.sources.path_targets import find_targets  # noqa: PLC0415

        # a preliminary model of the cluster, from what was read so far
        cluster = request.outline([*self._files, *self.observations])
        local_balancers = served_here(items_of(cluster.load_balancers))
        targets = find_targets(cluster, request.urls, self._address_map, local_balancers)
        walker = ClientPathTester(cluster, self._tls, self._accepted_user(), request.seconds)
        server_ids = {answers.server_id for answers in self.observations if isinstance(answers, ServerAnswers)}

        async def walk() -> WalkedPaths:
            if request.session:
                # repeated diagnoses of the same servers can reuse the results
                paths = await request.session.paths(server_ids, partial(walker.walk_all, targets))
            else:
                paths = await walker.walk_all(targets)
            return WalkedPaths(Seen(paths, "connections"))

        if_interrupted = WalkedPaths  # it is called with the reason why the results are missing
        walked_paths = await self._with_progress("clients", "connecting", request.seconds, walk, if_interrupted)
        self.observations.append(walked_paths)

    def _accepted_user(self) -> Credentials | None:
        """Return the first user whose login has worked in this sample; ``None`` without one."""
        accesses = [access for access in self.observations if isinstance(access, UsedAccess)]
        accepted = {(access.source, access.means) for access in accesses if not access.failure}
        return next((user for user, means in self._users if (user.label, means) in accepted), None)

    def _deadline(self) -> Deadline:
        return Deadline.after(self._request.seconds)

    def _start_certificate_query(self, port: ports.CertificatePort) -> None:
        # several nodes may be configured with the same UI port, and each needs a result
        key = (port.kind, port.host, port.port, port.directory if port.kind is Port.UI else None)
        self._tasks.begin(key, self._read_certificate(port))

    async def _read_certificate(self, port: ports.CertificatePort) -> None:
        read = partial(ports.certificate_of, port, self._deadline())
        activity = f"reading the certificate of {format_address(port.host, port.port)}"
        probe = await self._with_progress("ports", activity, self._request.seconds, read, lambda _: None)
        if probe is not None:
            self.observations.append(probe)

    async def _probe_route(self, host: str, port: int, *, is_plain: bool = False) -> RouteGreeting | None:
        """Read the greeting of a route address, and record the result. Return the greeting; ``None`` without one.

        No NATS command is sent. With SSH tunnels, the address is tested from each node that has this route. An address
        in a container network is reached at its published port, but reported as the route names it. ``is_plain``
        means that the port is known to have no TLS.
        """
        address = format_address(host, port)
        reachable_at = self._address_map.route(host, port)
        if isinstance(reachable_at, Missing):
            self.observations.append(RouteProbe(address, reachable_at))
            return None
        # a host that has already cost one timeout gets only a short one
        seconds = timeout_for_guess(self._request.seconds) if self._has_timed_out(host) else self._request.seconds
        is_plain = is_plain or self._has_plain_routes
        greet = partial(info.greet_route, *reachable_at, Deadline.after(seconds), is_plain=is_plain)

        async def probe_from(origin: str) -> RouteProbe | None:
            """Probe the address from the node ``origin``; ``None`` if the run is interrupted."""
            with as_route_of(origin):
                answer = await self._with_progress("routes", f"connecting to {address}", seconds, greet, lambda _: None)
            return None if answer is None else RouteProbe(address, answer.greeting, answer.certificate)

        origins = self._origins_of_route(host, port)
        results = await asyncio.gather(*map(probe_from, origins))
        probes = {origin: probe for origin, probe in zip(origins, results, strict=True) if probe is not None}
        return self._record_route_probes(probes)

    def _record_route_probes(self, probes: dict[str, RouteProbe]) -> RouteGreeting | None:
        """Record the ``probes`` of one route address, which are by the node of origin. Return any greeting."""
        greetings = [probe.answer.value for probe in probes.values() if isinstance(probe.answer, Seen)]
        if not greetings:
            # the route fails from everywhere, so the failures need not name a node
            self.observations += probes.values()
            return None
        # the route works from some node, so each failure must name the node that it comes from
        self.observations += [_with_origin(probe, origin) for origin, probe in probes.items()]
        return greetings[0]

    def _has_timed_out(self, host: str) -> bool:
        """Tell whether reading the nats.config of a node on this host has timed out."""
        configs = [node.nats_config for node in self._files if node.host == host]
        return any(isinstance(config, Missing) and config.reason is Reason.TIMED_OUT for config in configs)

    def _origins_of_route(self, host: str, port: int) -> list[str]:
        """Return the places of the nodes from which a route is tested. An empty one is any node, or this machine."""
        tunnels = current_tunnels()
        if tunnels is None:
            return [""]
        reached = [node for node in self._files if tunnels.reaches(node.directory)]
        origins = [node.directory for node in reached if (host, port) in route_addresses([node], self._address_map)]
        return origins or [""]

    async def _find_peer_client_port(self, host: str, port: int) -> None:
        """Find the client port of the server at a route address, and pass it to the server finder.

        The route's greeting advertises its client addresses. Another guess is the client port of the first known node.
        """
        if self._address_map.route(host, port) != (host, port):
            return  # the address is in the container network of a node that is already known
        # if this route is being probed already, that task is reused
        probe = self._tasks.begin(("route", (host, port)), self._probe_route(host, port))
        guessed_ports = _client_port_of_first(self._configs)
        done, _ = await asyncio.wait({probe}, timeout=timeout_for_guess(self._request.seconds))
        has_greeted = bool(done) and probe.result() is not None
        if not has_greeted and host not in LOOPBACK_HOSTS:
            # a firewall may block the route port alone, so try the guess after this short wait already
            for client_port in guessed_ports:
                self._finder.follow(Address(host, client_port))

        greeting = await asyncio.shield(probe)  # the probe is shared, so cancelling this search must not cancel it
        if greeting is None:
            return
        for address in _client_addresses_behind(host, greeting, guessed_ports):
            await asyncio.shield(self._finder.follow(address, greeting.server_id))
            if self._finder.has_found(greeting.server_id):
                return

    def _follow_advertised(self) -> None:
        """Start to search for more servers, among the addresses that the known ones give to clients.

        That finds the nodes that no route names, and those whose names do not resolve here. The system account needs
        no such search, because it reaches every server through the routes.
        """
        given_users = filter(None, (self._request.credentials, *self._request.further_credentials))
        if not all(user.signs for user in (*given_users, *self._request.repair_credentials)):
            return  # a password must not go to an address that only a server has named
        for address in self._clients or default_addresses(self._files, self._address_map):
            self._finder.search(("advertised", address.text), partial(self._follow_advertised_by, address))

    async def _follow_advertised_by(self, address: Address) -> None:
        """Greet the server at ``address``, and have the server finder try the client addresses that it advertises.

        An address of a server that a configured route leads to is left out. That server is greeted under the host
        name in the route instead, because certificates contain that name.
        """
        greet = partial(self._finder.greetings.of, address)
        if_interrupted = partial(unreachable_address, address)
        answers = await self._with_progress(address.who, "connecting", self._request.seconds, greet, if_interrupted)
        urls_by_route = await self._client_urls_behind_routes()
        # if the files of all nodes in the routes were read, only an address that none of them has can show another node
        may_find_nodes = self._may_lack_nodes or all(urls_by_route)
        if not isinstance(answers.greeting, Seen) or not may_find_nodes:
            return
        greeting = answers.greeting.value
        for url in greeting.connect_urls:
            is_behind_route = any(url in urls for urls in urls_by_route)
            if not is_behind_route and (host_and_port := route_address(url)) is not None:
                self._finder.follow(Address(*host_and_port), cluster=greeting.cluster)

    async def _client_urls_behind_routes(self) -> list[tuple[str, ...]]:
        """Return the client addresses in the greeting of each route port. A slow port or one with TLS shows none."""
        probes = [self._tasks.begin(("route", route), self._probe_route(*route)) for route in self._routes]
        if probes:
            await asyncio.wait(probes, timeout=_ROUTE_WAIT_SECONDS)
        greetings = (probe.result() if probe.done() else None for probe in probes)
        return [greeting.connect_urls if greeting is not None else () for greeting in greetings]

    def _known_greeting(self, address: Address) -> Awaitable[ServerAnswers] | None:
        return self._finder.greetings.of(address) if self._tasks.has(("greet", address.text)) else None

    async def _query_ui(self, address: Address) -> None:
        query = partial(http.ask, address, self._reading.fingerprint, self._deadline(), self._known_greeting)
        activity = f"reading the health from {address.text}"
        ui = await self._with_progress("UI ports", activity, self._request.seconds, query, lambda why: why)
        self.observations.append(UiAnswers(address.directory or "", ui, address.client or ""))

    async def _find_peer_uis(self) -> None:
        """Query the probable UI port of each discovered server whose files were not read.

        A server with the same client port as a known node probably has the same UI port too.
        """
        ui_port_by_client_port = _ui_port_by_client_port(self._files)
        servers_with_given_ui = {ui.client for ui in self._request.uis}
        async for server, _ in self._finder.servers():
            host, client_port = route_address(server.address) or ("", 0)
            is_remote_peer = server.is_found and host not in LOOPBACK_HOSTS
            needs_guess = is_remote_peer and server.address not in servers_with_given_ui
            if needs_guess and client_port in ui_port_by_client_port:
                address = Address(host, ui_port_by_client_port[client_port], client=server.address)
                self._tasks.begin(("ui", address), self._query_peer_ui(address))

    async def _query_peer_ui(self, address: Address) -> None:
        query = partial(http.ask_peer, address, self._reading.fingerprint, self._deadline(), self._known_greeting)
        activity = f"reading the version from {address.text}"
        ui = await self._with_progress("UI ports", activity, self._request.seconds, query, lambda _: None)
        if ui is not None:
            self.observations.append(UiAnswers("", ui, address.client or ""))

    async def _query_servers(self, signers: Signers) -> None:
        """Query the servers with every available access, and record their responses.

        The accesses are the given credentials, users that ``signers`` make from seeds, and HTTP monitoring ports.
        Without any of them, only the greetings are recorded.
        """
        request = self._request
        given_users = tuple(filter(None, (request.credentials, *request.further_credentials)))
        has_seeds = signers != Signers()
        has_login = bool(given_users or request.repair_credentials) or has_seeds
        if not has_login and not any(node.has_monitoring_port for node in self._files):
            self._follow_advertised()
            greetings = [answers async for answers in self._finder.results()]
            self.observations += greetings
            return
        from symphony_doctor.sources.nats.access import ServerQuery  # noqa: PLC0415 - it imports the client

        users = self._prepare_users(given_users, signers)
        query = ServerQuery(
            self._finder,
            self._files,
            self._address_map,
            self._tls,
            self._reading,
            request.seconds,
            self._on_answers,
            self._follow_advertised,
            request.judging.extensions,
        )
        responses = await query.run(users)
        self.observations += responses

    def _prepare_users(self, given_users: Sequence[Credentials], signers: Signers) -> Users:
        """Return the given users and those made from seeds, all with the TLS settings of the nodes.

        Also remember them, so that the test of the client paths can log in with one that the servers have accepted.
        """
        from symphony_doctor.sources.nats.access import Users  # noqa: PLC0415 - it imports the client

        def with_tls(user: Credentials) -> Credentials:
            return replace(user, tls=self._tls)

        # the users from seeds must not expire during a gentle diagnosis, whose pauses make it long on a large cluster
        lifetime = 8 * LIFETIME if self._request.is_gentle else LIFETIME
        system_user, symphony_user = signers.users(lifetime)
        self._users = [(user, Means.SYSTEM_CREDENTIALS) for user in given_users]
        if system_user is not None:
            system_user = with_tls(system_user)
            self._users.append((system_user, Means.SYSTEM_SEED))
        if symphony_user is not None:
            symphony_user = with_tls(symphony_user)
            self._users.append((symphony_user, Means.SYMPHONY_SEED))
        repair_users = tuple(map(with_tls, self._request.repair_credentials))
        return Users(tuple(map(with_tls, given_users)), system_user, symphony_user, repair_users)

    def _on_answers(self, answers: ServerAnswers) -> None:
        """Probe the addresses in a server's VARZ: routes that no file named, and a WebSocket port with TLS."""
        if isinstance(answers.server, Seen):
            listener = answers.server.value.listener(Port.ROUTE)
            is_plain = listener is not None and not listener.tls
            for url in answers.server.value.cluster_routes:
                route = route_address(url)
                if route is not None:
                    self._tasks.begin(("route", route), self._probe_route(*route, is_plain=is_plain))
        port = ports.websocket_of_server(answers, self._address_map)
        if port is not None:
            self._start_certificate_query(port)
