"""``--ssh``: the other nodes of a cluster, on the hosts that its routes name."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import DEFAULT_ROUTE_PORT
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Missing, Reason, State
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.names import is_address
from symphony_doctor.sources.deadline import Deadline, use_daemon_threads
from symphony_doctor.sources.discovery.host_names import THIS_MACHINE, names_and_addresses
from symphony_doctor.sources.discovery.on_machine import node_directories_on
from symphony_doctor.sources.discovery.peer_login import inherited_login, with_configured_login
from symphony_doctor.sources.discovery.routes import (
    advertised_addresses,
    configured_routes,
    former_routes,
    read_nats_config,
    route_port,
)
from symphony_doctor.sources.discovery.search import FILES
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.host.machine import RemoteMachine
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import NO_DIRECTORY, SshHost, is_host_name

if TYPE_CHECKING:
    from symphony_doctor.sources.remote.files import RemoteFiles

_FAILURE_LASTS: Final = 2.0
"""Seconds for which a host that could not be read is not tried again: the diagnosis follows at once."""


class Peers(Struct, frozen=True):
    """The peers that were found, and the hosts that have none.

    ``located`` has the nodes on each host that was named without a directory, by the place of that host.
    """

    nodes: tuple[NodeDirectory, ...]
    empty: tuple[str, ...]
    located: Mapping[str, tuple[NodeDirectory, ...]] = {}


async def find_peers(
    known: Sequence[NodeDirectory],
    servers: Sequence[Address],
    login: SshHost,
    environment: Mapping[str, str],
    seconds: float,
) -> Peers:
    """Follow the routes of the ``known`` nodes, else the greetings of ``servers``. ``login`` has the user and sudo."""
    use_daemon_threads()
    async with node_hosts((), environment) as hosts:
        search = _PeerSearch(hosts, login, known, seconds)
        located = await search.locate(known)
        nodes = [found for node in known for found in located.get(node.place, (node,))]
        configs = await asyncio.gather(*(search.config_of(node) for node in nodes))
        routes = [route for config in configs for route in configured_routes(config)]
        if not routes:
            routes = await advertised_addresses(servers, seconds)
        if not routes:
            for node in nodes:
                routes += await former_routes(node, hosts, seconds)
        if not routes and not known:
            # a firewall may block the client ports, and not SSH
            routes = [(server.host, DEFAULT_ROUTE_PORT) for server in servers]
        for node in nodes:
            await search.note_known(node)
        await search.follow(routes)
    peers = sorted(map(_with_lasting_failure, search.nodes), key=lambda node: node.place)
    located = {place: tuple(map(_with_lasting_failure, found)) for place, found in located.items()}
    return Peers(tuple(peers), tuple(sorted(search.empty)), located)


async def locate_nodes(
    named: Sequence[NodeDirectory], environment: Mapping[str, str], seconds: float
) -> dict[str, tuple[NodeDirectory, ...]]:
    """Return the nodes on each host that was named without a directory, by the place of that host."""
    use_daemon_threads()
    async with node_hosts((), environment) as hosts:
        return await _PeerSearch(hosts, SshHost(""), named, seconds).locate(named)


def _with_lasting_failure(node: NodeDirectory) -> NodeDirectory:
    return replace(node, failed_until=time.monotonic() + _FAILURE_LASTS) if node.failure else node


async def is_any_of(servers: Iterable[Address], nodes: Iterable[NodeDirectory], seconds: float) -> bool:
    """Tell whether one of some addresses is the client port of one of these nodes of this machine, or of a peer."""
    use_daemon_threads()
    async with node_hosts((), {}) as hosts:
        configs = [await read_nats_config(each, hosts.files(each), hosts, seconds) for each in nodes]
    for config in filter(None, configs):
        near = {THIS_MACHINE, *(host.lower() for host, _ in configured_routes(config))}
        for each in servers:
            if (
                config.client
                and each.port == config.client.port
                and near & await names_and_addresses(each.host, seconds)
            ):
                return True
    return False


class _PeerSearch:
    def __init__(self, hosts: NodeHosts, login: SshHost, known: Sequence[NodeDirectory], seconds: float) -> None:
        self._hosts = hosts
        with_directory = [node for node in known if node.container is None and not node.is_only_host]
        self._likely = [*(node.directory.absolute() for node in with_directory), *map(Path, USUAL_DIRECTORIES)]
        named = [node.host for node in known if isinstance(node.host, SshHost)]
        self._login = inherited_login(login, named[0]) if named else login
        self._entry: SshHost | None = None
        """the first host that was named without a directory, and has responded"""
        self._seconds = seconds
        self._began = time.monotonic()
        self._visited: set[str] = set()
        self._machines: set[str] = set()
        """the addresses at which the hosts have accepted SSH"""
        self._configs: dict[str, NatsConfig | None] = {}
        self._addresses: dict[str, str | None] = {}
        self.nodes: list[NodeDirectory] = []
        self.empty: list[str] = []

    async def locate(self, known: Sequence[NodeDirectory]) -> dict[str, tuple[NodeDirectory, ...]]:
        """Search the hosts that were named without a directory. Return their nodes, by the place of the host."""
        named = [node for node in known if node.is_only_host]
        searched = await asyncio.gather(*map(self._search_host, named))
        located = {}
        for host, found in zip(named, searched, strict=True):
            # one name cannot stand for several instances
            located[host.place] = tuple(found if len(found) == 1 else (replace(node, name=None) for node in found))
            if self._entry is None and found and found[0].failure is None and isinstance(host.host, SshHost):
                self._entry = host.host
                self._likely.insert(0, found[0].directory)
        return located

    async def config_of(self, node: NodeDirectory) -> NatsConfig | None:
        """Return the nats.config of a node, if it can be read."""
        if node.failure is None and node.place not in self._configs:
            self._configs[node.place] = await read_nats_config(
                node, self._hosts.files(node), self._hosts, self._seconds
            )
        return self._configs.get(node.place)

    async def note_known(self, node: NodeDirectory) -> None:
        """Keep the host of a known node from being visited as a peer."""
        await self.is_new(node.host.host if isinstance(node.host, SshHost) else "localhost")
        if (address := self._address_of(node)) is not None:
            self._visited.add(address)
            self._machines.add(address)

    async def is_new(self, host: str) -> bool:
        """Tell whether a host is seen for the first time, under any of its names."""
        found = await names_and_addresses(host, self._seconds)
        is_new = self._visited.isdisjoint(found)
        self._visited |= found
        return is_new

    async def follow(self, routes: Iterable[tuple[str, int]]) -> None:
        """Find the nodes at some route addresses, and then those that their routes name."""
        ports = by_key((host, port) for host, port in routes if host not in LOOPBACK_HOSTS and is_host_name(host))
        await asyncio.gather(*(self._visit(host, each) for host, each in ports.items()))

    async def _visit(self, name: str, ports: list[int]) -> None:
        if not await self.is_new(name):
            return
        host = replace(self._login, host=name)
        if self._entry is not None:
            host = await with_configured_login(host, self._entry, self._hosts.environment, self._seconds)
        peer = NodeDirectory(NO_DIRECTORY, host=host, is_presumed=True)
        found = await self._search_host(peer)
        if found and found[0].failure is not None and self._entry is not None and not await self._resolves(name):
            # the cluster's own network may know the name
            peer = replace(peer, host=replace(host, jump=self._entry.address))
            await self._hosts.reconnect((peer.place,))
            through_entry = await self._search_host(peer)
            found = found if through_entry and through_entry[0].failure is not None else through_entry
        if (address := self._address_of(peer)) is not None:
            if address in self._machines:
                # a name in ssh_config has led to the same machine
                return
            self._machines.add(address)
        on_port = [node for node in found if route_port(await self.config_of(node)) in ports]
        # a host can have instances of other clusters, too
        nodes = on_port or found[:1]
        self.nodes += nodes
        self.empty += () if nodes else (name,)
        await self.follow([route for node in nodes for route in configured_routes(await self.config_of(node))])

    async def _search_host(self, host: NodeDirectory) -> list[NodeDirectory]:
        """Return the nodes on a host. If it cannot be read, return one in the likeliest directory, with the reason."""
        if host.host is None:
            return []
        files = self._hosts.remote(host, host.host)
        deadline = Deadline.when_stalled(self._seconds)
        if self._login.is_unasked:
            # all hosts share one timeout, also those that only a peer names
            deadline.at = self._began + self._seconds
        try:
            paths = await files.settle(partial(self._directories, files), deadline)
        except (UnreachedError, TimeoutError) as error:
            node = replace(host, directory=self._likely[0])
            late = Missing.of(Reason.TIMED_OUT, detail="while searching for the node")
            why = error.missing if isinstance(error, UnreachedError) else late
            return [replace(node, failure=replace(why, where=node.place))]
        nodes = [replace(host, directory=path) for path in paths]
        for node in nodes:
            # the open connection saves a login
            self._configs[node.place] = await read_nats_config(node, files, self._hosts, self._seconds)
            self._addresses[node.place] = self._hosts.addresses.get(host.place)
        return nodes

    def _address_of(self, node: NodeDirectory) -> str | None:
        """Return the address at which the host of a node has accepted SSH, unless it is on loopback."""
        address = self._addresses.get(node.place) or self._hosts.addresses.get(node.place)
        return None if address is None or address.startswith("127.") or address in LOOPBACK_HOSTS else address

    async def _resolves(self, name: str) -> bool:
        return is_address(name) or await names_and_addresses(name, self._seconds) != {name.lower()}

    def _directories(self, files: RemoteFiles) -> list[Path]:
        """Return the directories of the nodes on a host. Unasked, raise ``UnreachedError`` if one is closed."""
        directories = node_directories_on(RemoteMachine(files), self._likely)
        if self._login.is_unasked:
            for content in [files.read_file(path / name, CONFIG_LIMIT) for path in directories for name in FILES]:
                if isinstance(content, Missing) and content.state is State.DENIED:
                    raise UnreachedError(content)
        return directories
