"""Addresses of nodes from their files: client ports, UI ports and routes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, route_address
from symphony_doctor.model.configuration import RouteAddress
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.listeners import DEFAULT_UI_PORT, LOOPBACK_HOSTS
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.observation import Address, NodeFiles

_LOOPBACK: Final = "127.0.0.1"


def given_first(given: Iterable[Address], derived: Iterable[Address]) -> list[Address]:
    """Return the specified addresses, then the derived addresses of the other nodes."""
    first = list(given)
    named = {each.directory for each in first if each.directory is not None}
    return [*first, *(each for each in derived if each.directory not in named)]


def unique(addresses: Iterable[Address]) -> tuple[Address, ...]:
    """Remove duplicate addresses. Prefer the entry that has a node directory."""
    by_text: dict[str, Address] = {}
    for address in addresses:
        known = by_text.get(address.text)
        if known is None or known.directory is None:
            by_text[address.text] = address
    return tuple(by_text.values())


def client_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the client address of every node whose configuration has one."""
    every = list(files)
    found = []
    for each in every:
        if isinstance(each.nats_config, Seen) and (client := each.nats_config.value.client) is not None:
            place = outside.place(each.directory, _client_host(each, every, outside), client.port)
            if place is not None and client.port > 0:
                found.append(Address(*place, each.directory))
    return found


def default_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the default client port for a node of this machine whose nats.config cannot be read."""
    return [
        Address(_LOOPBACK, DEFAULT_CLIENT_PORT, each.directory)
        for each in files
        if each.host and is_here(each, outside) and not isinstance(each.nats_config, Seen)
    ]


def is_here(node: NodeFiles, outside: AddressMap) -> bool:
    """Tell whether the directory of a node is on this machine, and not in a container."""
    return "://" not in node.directory and node.directory not in outside.containers


def _client_host(node: NodeFiles, files: list[NodeFiles], outside: AddressMap) -> str | None:
    """Return the host of a node's ports. If the files of two machines lead to one host, SSH knows better."""
    claimed = _claimed_host(node, files, outside)
    machine = outside.hosts.get(node.directory)
    if machine is None or machine in LOOPBACK_HOSTS or claimed in LOOPBACK_HOSTS:
        return claimed
    elsewhere = (other for other in files if outside.hosts.get(other.directory) != machine)
    return machine if any(_claimed_host(other, files, outside) == claimed for other in elsewhere) else claimed


def _claimed_host(node: NodeFiles, files: list[NodeFiles], outside: AddressMap) -> str | None:
    client = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
    if client is not None and client.host:
        return client.host
    if is_here(node, outside) and isinstance(node.instance, Seen) and not node.instance.value.has_own_network:
        return _LOOPBACK
    if node.directory.startswith("ssh://") and _is_in_routes(node.host, files):
        # the files were read there; a name or the routes in them can be a copy of another node's
        return node.host
    found = _host_of(node, files)
    if found is None and len(files) == 1 and is_here(node, outside):
        return _LOOPBACK
    # for a node behind SSH, a loopback or unknown host means the SSH host
    return outside.hosts.get(node.directory, found) if found is None or found in LOOPBACK_HOSTS else found


def _is_in_routes(host: str, files: list[NodeFiles]) -> bool:
    """Tell whether the nodes use this host name for their routes."""
    routed_hosts = {route.host.lower() for node in files for route in _routes(node)}
    return host not in LOOPBACK_HOSTS and host.lower() in routed_hosts


def ui_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the UI address of every node. It uses the host of the client port, as no setting names another.

    A node without nats.config may still show the setup wizard. It counts as local only if all routes use loopback, or
    if it is the only node.
    """
    every = list(files)
    hosts = {route.host for each in every for route in _routes(each)}
    here = "127.0.0.1" if hosts and hosts <= LOOPBACK_HOSTS else None
    found = []
    for each in every:
        is_host_known = isinstance(each.nats_config, Seen) or len(every) == 1
        host = _client_host(each, every, outside) if is_host_known else here
        if isinstance(each.symphony_config, Seen):
            place = outside.place(each.directory, host, each.symphony_config.value.ui_port or DEFAULT_UI_PORT)
            if place is not None:
                found.append(Address(*place, each.directory))
    return found


def _host_of(node: NodeFiles, files: list[NodeFiles]) -> str | None:
    """Infer the host of a node that listens on all interfaces from the routes of the other nodes.

    ``cluster.advertise`` decides if it is set. Otherwise, the candidates are the hosts in routes with this node's route
    port. Choose the one with the node's name, else the one that the node's routes omit: a node does not list itself.
    A name that two nodes have is not used.
    """
    config = node.nats_config.value if isinstance(node.nats_config, Seen) else None
    if config is None or config.cluster is None:
        return "127.0.0.1" if config is None or config.lacking("cluster") is None else None
    if config.cluster.advertise is not None:
        advertised = route_address(config.cluster.advertise.value)
        if advertised is not None:
            return advertised[0]
    own = {(route.host, route.port) for route in config.cluster.routes}
    port = config.cluster.listen.port if config.cluster.listen else None
    elsewhere = {
        (route.host, route.port)
        for other in files
        for route in _routes(other)
        if other is not node and port in {None, route.port}
    }
    is_shared = any(other is not node and other.server_name == node.server_name for other in files)
    name = config.server_name.value.lower() if config.server_name and not is_shared else None
    named = {host for host, _ in elsewhere if name is not None and host.partition(".")[0].lower() == name}
    # a route that is unknown may lead to any of them
    left = {host for host, at in elsewhere if (host, at) not in own and config.lacking("cluster.routes") is None}
    for hosts in (named, left):
        if len(hosts) == 1:
            return next(iter(hosts))
    every = {host for host, _ in own | elsewhere}
    return "127.0.0.1" if every and every <= LOOPBACK_HOSTS else None


def route_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> tuple[tuple[str, int], ...]:
    """Return the addresses of all routes, except the loopback addresses of remote nodes."""
    return tuple(
        dict.fromkeys(
            (route.host, route.port)
            for each in files
            for route in _routes(each)
            if not outside.is_for_itself(each.directory, route.host)
        )
    )


def _routes(node: NodeFiles) -> tuple[RouteAddress, ...]:
    cluster = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return cluster.routes if cluster else ()
