"""``--ssh``: the other nodes of a cluster, on the hosts that its routes name or its servers advertise."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import time
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.nats.addresses import DEFAULT_ROUTE_PORT
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import EvidenceState, Missing, Reason
from symphony_doctor.model.listeners import LOOPBACK_HOSTS
from symphony_doctor.model.lookup import by_key
from symphony_doctor.model.names import is_address
from symphony_doctor.sources.child_start import child_process
from symphony_doctor.sources.deadline import Deadline, use_daemon_threads
from symphony_doctor.sources.discovery.host_names import THIS_MACHINE, names_and_addresses
from symphony_doctor.sources.discovery.on_machine import node_directories_on
from symphony_doctor.sources.discovery.routes import (
    advertised_addresses,
    configured_routes,
    former_routes,
    hosts_of_advertised_peers,
    read_nats_config,
    route_port,
)
from symphony_doctor.sources.discovery.search import FILES
from symphony_doctor.sources.files.file_system import UnreachedError
from symphony_doctor.sources.host.machine import RemoteMachine
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, USUAL_DIRECTORIES, NodeDirectory
from symphony_doctor.sources.node_hosts import NodeHosts, node_hosts
from symphony_doctor.sources.observation import Address
from symphony_doctor.sources.remote.host import NO_DIRECTORY, SshHost, is_host_name, is_user_name
from symphony_doctor.sources.remote.ssh_client import ssh_command, ssh_environment, ssh_user_ids

_DEFAULT_PORT: Final = 22

_GREETING_SECONDS: Final = 0.5
"""Seconds for an advertised address. Servers advertise all their interfaces, also those that drop every packet."""


if TYPE_CHECKING:
    from symphony_doctor.sources.remote.files import RemoteFiles

_RETRY_DELAY_SECONDS: Final = 2.0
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
    """Find the other nodes of a cluster over SSH, starting from the ``known`` nodes or the addresses of ``servers``.

    A known host without a directory is searched for its nodes first. ``login`` has the SSH user, port and use of sudo
    for the peers.

    The result has the new nodes, the visited hosts without a node, and the nodes on the known hosts without a
    directory.
    """
    # a name lookup that hangs must not keep the doctor from ending
    use_daemon_threads()
    async with node_hosts((), environment) as hosts:
        search = _PeerSearch(hosts, login, known, seconds)
        # the nodes on each host that was named without a directory; they replace that host in the list
        located = await search.locate(known)
        nodes: list[NodeDirectory] = []
        for node in known:
            nodes += located.get(node.place, (node,))
        configs = await asyncio.gather(*(search.config_of(node) for node in nodes))
        routes = await _peer_addresses(nodes, configs, servers, hosts, seconds)
        if not routes and not known:
            # a firewall may block the client ports, and not SSH
            routes = [(server.host, DEFAULT_ROUTE_PORT) for server in servers]
        for node in nodes:
            # keep the search from visiting the host of a known node again
            await search.note_known(node)
        # visit the hosts of the routes, and then those of their routes. The results collect in `search`
        _, advertised_peers = await asyncio.gather(search.follow(routes), search.advertised_peers(nodes))
        await search.visit_unread_servers(advertised_peers)
    # a node whose login has failed is not tried again at once
    peers = sorted(map(_with_retry_delay, search.nodes), key=lambda node: node.place)
    located = {place: tuple(map(_with_retry_delay, host_nodes)) for place, host_nodes in located.items()}
    return Peers(tuple(peers), tuple(sorted(search.empty)), located)


async def _peer_addresses(
    nodes: Sequence[NodeDirectory],
    configs: Iterable[NatsConfig | None],
    servers: Sequence[Address],
    hosts: NodeHosts,
    seconds: float,
) -> list[tuple[str, int]]:
    """Return the addresses that lead to peers, from the first source that has any.

    The sources are the routes in ``configs``, the greetings of ``servers``, and the traces of the nodes' lost routes.
    """
    addresses = []
    for config in configs:
        addresses += configured_routes(config)
    if not addresses:
        addresses = await advertised_addresses(servers, seconds)
    if not addresses:
        for node in nodes:
            addresses += await former_routes(node, hosts, seconds)
    return addresses


async def locate_nodes(
    named: Sequence[NodeDirectory], environment: Mapping[str, str], seconds: float
) -> dict[str, tuple[NodeDirectory, ...]]:
    """Return the nodes on each host that was named without a directory, by the place of that host."""
    use_daemon_threads()
    async with node_hosts((), environment) as hosts:
        return await _PeerSearch(hosts, SshHost(""), named, seconds).locate(named)


def _with_retry_delay(node: NodeDirectory) -> NodeDirectory:
    return replace(node, failed_until=time.monotonic() + _RETRY_DELAY_SECONDS) if node.failure else node


async def is_any_of(servers: Iterable[Address], nodes: Iterable[NodeDirectory], seconds: float) -> bool:
    """Tell whether one of some addresses is the client port of one of these nodes of this machine, or of a peer."""
    use_daemon_threads()
    async with node_hosts((), {}) as hosts:
        configs = [await read_nats_config(node, hosts.files(node), hosts, seconds) for node in nodes]
    for config in filter(None, configs):
        cluster_hosts = {THIS_MACHINE, *(host.lower() for host, _ in configured_routes(config))}
        for server in servers:
            has_same_port = config.client is not None and server.port == config.client.port
            if has_same_port and cluster_hosts & await names_and_addresses(server.host, seconds):
                return True
    return False


def _has_failed(search_result: Sequence[NodeDirectory]) -> bool:
    """Tell whether the search of a host has failed. Its result is then one node with the reason."""
    return bool(search_result) and search_result[0].failure is not None


class _PeerSearch:
    """A search over SSH that follows routes from host to host. It collects ``nodes``, and the ``empty`` hosts."""

    def __init__(self, hosts: NodeHosts, login: SshHost, known: Sequence[NodeDirectory], seconds: float) -> None:
        """Prepare a search. Peers probably have the same directory and the same SSH login as the ``known`` nodes."""
        self._hosts = hosts
        with_directory = [node for node in known if node.container is None and not node.is_only_host]
        self._likely_directories = [
            *(node.directory.absolute() for node in with_directory),
            *map(Path, USUAL_DIRECTORIES),
        ]
        ssh_hosts = [node.host for node in known if isinstance(node.host, SshHost)]
        self._login = login_for_peers(login, ssh_hosts[0]) if ssh_hosts else login
        self._entry_host: SshHost | None = None
        """the first host that was named without a directory, and has responded"""
        self._seconds = seconds
        self._began = time.monotonic()
        self._visited: set[str] = set()
        self._ssh_addresses: set[str] = set()
        """the addresses at which the hosts have accepted SSH"""
        # the nats.config and the SSH address of each node, by its place
        self._configs: dict[str, NatsConfig | None] = {}
        self._addresses: dict[str, str | None] = {}
        # the results: the nodes that were found, and the hosts without a node
        self.nodes: list[NodeDirectory] = []
        self.empty: list[str] = []

    async def locate(self, known: Sequence[NodeDirectory]) -> dict[str, tuple[NodeDirectory, ...]]:
        """Search the hosts that were named without a directory. Return their nodes, by the place of the host."""
        hosts = [node for node in known if node.is_only_host]
        results = await asyncio.gather(*map(self._search_host, hosts))
        located = {}
        for host, nodes in zip(hosts, results, strict=True):
            if len(nodes) == 1:
                located[host.place] = tuple(nodes)
            else:
                # one name cannot stand for several instances
                located[host.place] = tuple(replace(node, name=None) for node in nodes)
            has_readable_node = bool(nodes) and not _has_failed(nodes)
            if self._entry_host is None and has_readable_node and isinstance(host.host, SshHost):
                # the first such host is the model for the peers' login and directory
                self._entry_host = host.host
                self._likely_directories.insert(0, nodes[0].directory)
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
            self._ssh_addresses.add(address)

    async def is_new(self, host: str) -> bool:
        """Tell whether a host is seen for the first time, under any of its names."""
        names = await names_and_addresses(host, self._seconds)
        is_new = self._visited.isdisjoint(names)
        self._visited |= names
        return is_new

    async def follow(self, routes: Iterable[tuple[str, int]]) -> None:
        """Find the nodes at some route addresses, and then those that their routes name."""
        remote_routes = ((host, port) for host, port in routes if host not in LOOPBACK_HOSTS and is_host_name(host))
        ports_by_host = by_key(remote_routes)
        await asyncio.gather(*(self._visit(host, ports) for host, ports in ports_by_host.items()))

    async def advertised_peers(self, nodes: Iterable[NodeDirectory]) -> dict[str, list[str]]:
        """Return by server name the hosts that the first of some nodes with a known client port advertises."""
        for node in nodes:
            config = await self.config_of(node)
            if config is None or config.client is None or node.container is not None:
                continue
            host = (config.client.host or "127.0.0.1") if node.host is None else self._address_of(node)
            if host is not None:
                return await hosts_of_advertised_peers(Address(host, config.client.port), _GREETING_SECONDS)
        return {}

    async def visit_unread_servers(self, hosts_by_server: Mapping[str, Sequence[str]]) -> None:
        """Visit the hosts of the servers that no route has led to: none names them, or their names do not resolve."""
        configs = filter(None, self._configs.values())
        read_servers = {config.server_name.value for config in configs if config.server_name}
        visits = []
        for server, addresses in hosts_by_server.items():
            if server not in read_servers and self._visited.isdisjoint(addresses):
                # known_hosts and ssh_config are more likely to have the name than the address
                is_host_of_server = not (await names_and_addresses(server, self._seconds)).isdisjoint(addresses)
                visits.append((server if is_host_of_server else addresses[0], DEFAULT_ROUTE_PORT))
        await self.follow(visits)

    async def _visit(self, name: str, route_ports: list[int]) -> None:
        """Search the host ``name`` for its nodes, record them, and follow their routes. Each machine is visited once.

        A host can also have instances of other clusters. So only the nodes that listen on one of the ``route_ports``
        count, or else the first node.
        """
        if not await self.is_new(name):
            return
        peer, candidates = await self._search_peer(name)
        ssh_address = self._address_of(peer)
        if ssh_address is not None:
            if ssh_address in self._ssh_addresses:
                return  # a name in ssh_config has led to the same machine
            self._ssh_addresses.add(ssh_address)
        on_route_port = [node for node in candidates if route_port(await self.config_of(node)) in route_ports]
        nodes = on_route_port or candidates[:1]
        self.nodes += nodes
        if not nodes:
            self.empty.append(name)
        routes = []
        for node in nodes:
            routes += configured_routes(await self.config_of(node))
        await self.follow(routes)

    async def _search_peer(self, name: str) -> tuple[NodeDirectory, list[NodeDirectory]]:
        """Log in to the host ``name``. Return that host, as a node without a directory, and the nodes on it.

        If that fails and the name does not resolve here, try again with the host that the operator named as a jump
        host: the cluster's own network may know the name. If both fail, the first failure is returned.
        """
        host = replace(self._login, host=name)
        if self._entry_host is not None:
            host = await with_configured_login(host, self._entry_host, self._hosts.environment, self._seconds)
        peer = NodeDirectory(NO_DIRECTORY, host=host, is_presumed=True)
        nodes = await self._search_host(peer)
        if _has_failed(nodes) and self._entry_host is not None and not await self._resolves(name):
            peer = replace(peer, host=replace(host, jump=self._entry_host.address))
            await self._hosts.reconnect((peer.place,))
            nodes_behind_jump = await self._search_host(peer)
            if not _has_failed(nodes_behind_jump):
                nodes = nodes_behind_jump
        return peer, nodes

    async def _search_host(self, host: NodeDirectory) -> list[NodeDirectory]:
        """Return the nodes on a host. If it cannot be read, return one in the likeliest directory, with the reason."""
        if host.host is None:
            return []
        files = self._hosts.remote(host, host.host)
        deadline = Deadline.when_stalled(self._seconds)
        if self._login.is_unasked:
            # The doctor tries SSH of its own accord, without the user's option. So the whole search gets one timeout,
            # instead of a new one for each host.
            deadline.at = self._began + self._seconds
        try:
            # `settle` repeats the search until the remote files that it needs are fetched
            paths = await files.settle(partial(self._node_directories, files), deadline)
        except (UnreachedError, TimeoutError) as error:
            node = replace(host, directory=self._likely_directories[0])
            timeout = Missing.of(Reason.TIMED_OUT, detail="while searching for the node")
            why = error.missing if isinstance(error, UnreachedError) else timeout
            return [replace(node, failure=replace(why, where=node.place))]
        nodes = [replace(host, directory=path) for path in paths]
        for node in nodes:
            # read each nats.config now, over the open connection, which saves a login
            self._configs[node.place] = await read_nats_config(node, files, self._hosts, self._seconds)
            self._addresses[node.place] = self._hosts.addresses.get(host.place)
        return nodes

    def _address_of(self, node: NodeDirectory) -> str | None:
        """Return the address at which the host of a node has accepted SSH, unless it is on loopback."""
        address = self._addresses.get(node.place) or self._hosts.addresses.get(node.place)
        return None if address is None or address.startswith("127.") or address in LOOPBACK_HOSTS else address

    async def _resolves(self, name: str) -> bool:
        return is_address(name) or await names_and_addresses(name, self._seconds) != {name.lower()}

    def _node_directories(self, files: RemoteFiles) -> list[Path]:
        """Return the directories of the nodes on a host.

        If the user has not asked for SSH, a configuration that this user may not read raises ``UnreachedError``.
        """
        directories = node_directories_on(RemoteMachine(files), self._likely_directories)
        if self._login.is_unasked:
            # read all files before looking at any, so that they are fetched in one round
            contents = [files.read_file(path / name, CONFIG_LIMIT) for path, name in product(directories, FILES)]
            for content in contents:
                if isinstance(content, Missing) and content.state is EvidenceState.DENIED:
                    raise UnreachedError(content)
        return directories


def login_for_peers(login: SshHost, named: SshHost) -> SshHost:
    """Return the login for peers. What ``--ssh`` and ``--sudo`` leave open comes from the URL of a named host."""
    return replace(login, user=login.user or named.user, port=login.port or named.port, sudo=login.sudo or named.sudo)


async def with_configured_login(
    peer: SshHost, named: SshHost, environment: Mapping[str, str], seconds: float
) -> SshHost:
    """Give a peer the SSH user and port that ssh_config has for ``named``, the host that the operator specified.

    The peer keeps a user or port that is already set, or that ssh_config sets for it.
    """
    if peer.user is not None and peer.port is not None:
        return peer
    # ssh reports a user and a port for every host: the local user and 22 if ssh_config sets none
    named_settings, peer_settings = await asyncio.gather(
        _settings(named, environment, seconds), _settings(peer, environment, seconds)
    )
    if peer.user is None and peer_settings.get("user") == _local_user(named, environment):
        peer = _with_user(peer, named_settings.get("user", ""), default_user=peer_settings["user"])
    if peer.port is None and peer_settings.get("port") == str(_DEFAULT_PORT):
        peer = _with_port(peer, named_settings.get("port", ""))
    return peer


def _with_user(host: SshHost, user: str, default_user: str) -> SshHost:
    """Return a host with this SSH user, unless the name is invalid or ssh would use it anyway."""
    return replace(host, user=user) if user != default_user and is_user_name(user) else host


def _with_port(host: SshHost, port: str) -> SshHost:
    """Return a host with this SSH port, unless the port is not a number or is the default."""
    return replace(host, port=int(port)) if port.isdecimal() and int(port) != _DEFAULT_PORT else host


async def _settings(host: SshHost, environment: Mapping[str, str], seconds: float) -> dict[str, str]:
    """Return the configuration of ssh for a host, without connecting; empty if ssh does not print it."""
    command = ssh_command(host, environment, options=("-G",))
    with contextlib.suppress(OSError):
        async with asyncio.timeout(seconds), child_process(command, ssh_environment(host, environment)) as process:
            output, _ = await process.communicate()
            lines = (line.partition(" ") for line in output.decode("utf-8", "replace").splitlines())
            return {keyword: value for keyword, _, value in lines}
    return {}


def _local_user(host: SshHost, environment: Mapping[str, str]) -> str:
    """Return the name of the user that ssh runs as, which is its default for the remote user."""
    user_id, _ = ssh_user_ids(host, environment) or (os.getuid(), os.getgid())
    try:
        return pwd.getpwuid(user_id).pw_name
    except KeyError:
        return ""
