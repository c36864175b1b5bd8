"""The addresses that lead from a node to its peers: in its nats.config, or else in its store or its greeting."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Iterable
from functools import partial
from typing import Final

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, DEFAULT_ROUTE_PORT, route_address
from symphony_doctor.model.configuration import NatsConfig
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.instance import Instance
from symphony_doctor.model.raft import name_of_peer
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.discovery.host_names import names_and_addresses
from symphony_doctor.sources.files.file_system import FileSystem, UnreachedError
from symphony_doctor.sources.host.machine import LocalMachine
from symphony_doctor.sources.nats.info import greet
from symphony_doctor.sources.node.directory import CONFIG_LIMIT, NodeDirectory, NodeReader
from symphony_doctor.sources.node.store_state import read_meta_head
from symphony_doctor.sources.node_hosts import NodeHosts
from symphony_doctor.sources.observation import Address, NodeFiles
from symphony_doctor.sources.reached_nodes import prepare_tunnels
from symphony_doctor.sources.remote.host import SshHost

_ROUTE_URL: Final = re.compile(r"""^[^#\n]*?(nats-route://[^\s,"'\]]+:\d+)[\s,"'\]]""", re.MULTILINE)


async def read_nats_config(
    node: NodeDirectory, files: FileSystem, hosts: NodeHosts, seconds: float
) -> NatsConfig | None:
    """Return the nats.config of a node, if it can be read."""
    node_files = await _reader(node, files, hosts, read_data=False).collect(Deadline.when_stalled(seconds))
    return node_files.nats_config.value if isinstance(node_files.nats_config, Seen) else None


def _reader(node: NodeDirectory, files: FileSystem, hosts: NodeHosts, *, read_data: bool) -> NodeReader:
    """Return a reader of a node's files that discards their secrets. With ``read_data``, it also reads the store."""
    this_machine = LocalMachine()

    def discard_secret(_secret: str) -> str:
        return ""

    def find_instance() -> Instance | None:
        # the data can be in the working directory of the instance
        return hosts.instance(node, this_machine) if read_data else None

    environment = partial(hosts.server_environment, node, this_machine, files)
    # the parsers for JWTs and for nats.config
    read_token, read_config = hosts.decoders.for_next_sample(discard_secret)
    return NodeReader(
        node, read_token, read_config, discard_secret, environment, files, find_instance, read_data=read_data
    )


async def former_routes(node: NodeDirectory, hosts: NodeHosts, seconds: float) -> list[tuple[str, int]]:
    """Return the addresses of the peers of a node whose nats.config has lost its routes; none without a trace of them.

    Three sources are tried in order: route URLs in the remains of the file, the names of the peers in the store, and
    the greeting of the server if it still runs. Only nodes on this machine or behind SSH are examined.
    """
    if not _is_local_or_behind_ssh(node) or node.failure is not None:
        return []
    files = hosts.files(node)
    try:
        routes = await files.settle(partial(_routes_in_remains, node, files), Deadline.when_stalled(seconds))
        if routes:
            return routes
        # second source: the peers of the meta group in the store
        node_files = await _reader(node, files, hosts, read_data=True).collect(Deadline.when_stalled(seconds))
        host_name = node.host.host if node.host else socket.gethostname()
        read_peer_names = partial(_stored_peers, node_files, host_name, files)
        peer_names = await files.settle(read_peer_names, Deadline.when_stalled(seconds))
    except (UnreachedError, TimeoutError):
        return []

    if routes := await _routes_to_named_peers(peer_names, seconds):
        return routes

    return await _advertised_by_running_server(node, node_files, hosts, seconds)


def _is_local_or_behind_ssh(node: NodeDirectory) -> bool:
    """Tell whether a node runs directly on this machine or on an SSH host, and not in a container."""
    return node.container is None and isinstance(node.host, SshHost | None)


async def _routes_to_named_peers(peer_names: Iterable[str], seconds: float) -> list[tuple[str, int]]:
    """Return an address with the default route port for each server name that also resolves as a host name.

    The node itself is one of the peers, so the result is empty unless at least two names resolve.
    """
    host_names = [name for name in peer_names if await _resolves(name, seconds)]
    if len(host_names) > 1:
        return [(name, DEFAULT_ROUTE_PORT) for name in host_names]
    return []


async def _resolves(name: str, seconds: float) -> bool:
    # for a name that does not resolve, the lookup returns only the name itself
    return await names_and_addresses(name, seconds) != {name.lower()}


async def _advertised_by_running_server(
    node: NodeDirectory, node_files: NodeFiles, hosts: NodeHosts, seconds: float
) -> list[tuple[str, int]]:
    """Return the addresses in the greeting at a node's default client port; none if its server is not running."""
    is_running = isinstance(node_files.instance, Seen) and node_files.instance.value.is_running
    if not is_running:
        return []
    await prepare_tunnels((node,), (node_files,), hosts, seconds)
    client_address = Address(hosts.addresses.get(node.place, "127.0.0.1"), DEFAULT_CLIENT_PORT)
    return await advertised_addresses([client_address], seconds)


def _routes_in_remains(node: NodeDirectory, files: FileSystem) -> list[tuple[str, int]]:
    remains = files.read_file(node.directory / "nats.config", CONFIG_LIMIT)
    urls = _ROUTE_URL.findall(remains.value.decode("utf-8", "replace")) if isinstance(remains, Seen) else []
    return list(filter(None, map(route_address, urls)))


def _stored_peers(node: NodeFiles, host_name: str, files: FileSystem) -> list[str]:
    """Return the names of the meta group's peers that resemble the name of a node or of its host."""
    meta = read_meta_head(node.store.value, None, files) if isinstance(node.store, Seen) else None
    if not isinstance(meta, Seen):
        return []
    own_names = [*filter(None, (node.server_name,)), host_name.partition(".")[0]]
    return sorted(filter(None, {name_of_peer(peer, own_names) for peer in meta.value.peers}))


def configured_routes(config: NatsConfig | None) -> list[tuple[str, int]]:
    """Return the host and the port of each route."""
    return [(route.host, route.port) for route in config.cluster.routes] if config and config.cluster else []


def route_port(config: NatsConfig | None) -> int | None:
    """Return the port on which a node accepts routes."""
    return config.cluster.listen.port if config and config.cluster and config.cluster.listen else None


async def advertised_addresses(servers: Iterable[Address], seconds: float) -> list[tuple[str, int]]:
    """Return the addresses that some servers give to their clients."""
    answers = await asyncio.gather(*(greet(server.host, server.port, Deadline.after(seconds)) for server in servers))
    urls: list[str] = []
    for answer in answers:
        if isinstance(answer.greeting, Seen):
            urls += answer.greeting.value.connect_urls
    return list(filter(None, map(route_address, urls)))


async def hosts_of_advertised_peers(server: Address, seconds: float) -> dict[str, list[str]]:
    """Return by server name the hosts that a server advertises for the other servers of its cluster.

    A host counts only if such a server greets there, so that a wrong client_advertise leads to no stranger.
    """
    own = (await greet(server.host, server.port, Deadline.after(seconds))).greeting
    if not isinstance(own, Seen):
        return {}
    # a server lists its own address first. If that is a load balancer's, it does not lead to the host of a peer
    _, *urls = own.value.connect_urls or ("",)
    addresses = list(filter(None, map(route_address, urls)))
    answers = await asyncio.gather(*(greet(*address, Deadline.after(seconds)) for address in addresses))
    hosts_by_server: dict[str, list[str]] = {}
    for (host, _), answer in zip(addresses, answers, strict=True):
        peer = answer.greeting.value if isinstance(answer.greeting, Seen) else None
        if peer is not None and peer.cluster == own.value.cluster and peer.server_id != own.value.server_id:
            hosts_by_server.setdefault(peer.server_name, []).append(host)
    return hosts_by_server
