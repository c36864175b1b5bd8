"""Addresses of nodes from their files: client ports, UI ports and routes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from symphony_doctor.formats.nats.addresses import DEFAULT_CLIENT_PORT, route_address
from symphony_doctor.model.configuration import ClusterBlock, NatsConfig, RouteAddress
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.listeners import DEFAULT_UI_PORT, LOOPBACK_HOSTS
from symphony_doctor.sources.discovery.container import AddressMap
from symphony_doctor.sources.observation import Address, NodeFiles

_LOOPBACK: Final = "127.0.0.1"


def given_first(given: Iterable[Address], derived: Iterable[Address]) -> list[Address]:
    """Return the specified addresses, then the derived addresses of the other nodes."""
    given = list(given)
    given_directories = {address.directory for address in given if address.directory is not None}
    return [*given, *(address for address in derived if address.directory not in given_directories)]


def unique(addresses: Iterable[Address]) -> tuple[Address, ...]:
    """Remove duplicate addresses. Prefer the entry that has a node directory."""
    by_text: dict[str, Address] = {}
    for address in addresses:
        earlier = by_text.get(address.text)
        if earlier is None or earlier.directory is None:
            by_text[address.text] = address
    return tuple(by_text.values())


def client_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the client address of every node whose configuration has one."""
    nodes = list(files)
    addresses = []
    for node in nodes:
        client = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
        if client is None:
            continue
        reachable_at = outside.place(node.directory, _client_host(node, nodes, outside), client.port)
        if reachable_at is not None and client.port > 0:
            addresses.append(Address(*reachable_at, node.directory))
    return addresses


def default_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the default client port for a node of this machine whose nats.config cannot be read."""
    return [
        Address(_LOOPBACK, DEFAULT_CLIENT_PORT, node.directory)
        for node in files
        if node.host and is_here(node, outside) and not isinstance(node.nats_config, Seen)
    ]


def is_here(node: NodeFiles, outside: AddressMap) -> bool:
    """Tell whether the directory of a node is on this machine, and not in a container."""
    return "://" not in node.directory and node.directory not in outside.containers


def _client_host(node: NodeFiles, files: list[NodeFiles], outside: AddressMap) -> str | None:
    """Return the host of a node's ports; ``None`` if it is unknown.

    If the files of two machines lead to the same host, one of them is wrong, so the address from SSH is used instead.
    """
    host = _host_from_files(node, files, outside)
    ssh_address = outside.hosts.get(node.directory)
    if ssh_address is None or ssh_address in LOOPBACK_HOSTS or host in LOOPBACK_HOSTS:
        return host
    on_other_machines = (other for other in files if outside.hosts.get(other.directory) != ssh_address)
    is_ambiguous = any(_host_from_files(other, files, outside) == host for other in on_other_machines)
    return ssh_address if is_ambiguous else host


def _host_from_files(node: NodeFiles, files: list[NodeFiles], outside: AddressMap) -> str | None:
    """Return the host of a node's client port, according to the files of all nodes; ``None`` if it is unknown.

    The host in nats.config decides. A node that listens on all interfaces has none there. Its host then follows from
    where its files were read, or from the routes of the other nodes.
    """
    client = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
    if client is not None and client.host:
        return client.host
    is_local = is_here(node, outside)
    uses_host_network = isinstance(node.instance, Seen) and not node.instance.value.has_own_network
    if is_local and uses_host_network:
        return _LOOPBACK
    if node.directory.startswith("ssh://") and _is_in_routes(node.host, files):
        # trust the SSH host over the node's name and routes, because those may be copied from another node's file
        return node.host
    return _inferred_host_seen_from_here(node, files, outside, is_local=is_local)


def _inferred_host_seen_from_here(
    node: NodeFiles, files: list[NodeFiles], outside: AddressMap, *, is_local: bool
) -> str | None:
    """Infer a node's host from the routes, and adapt the result to where the doctor runs. ``None`` if unknown.

    If the routes do not tell, a single node whose files are on this machine (``is_local``) is on loopback.
    """
    inferred = _infer_host(node, files)
    if inferred is None and is_local and len(files) == 1:
        return _LOOPBACK
    if inferred is None or inferred in LOOPBACK_HOSTS:
        # for a node behind SSH, a loopback or unknown host means the SSH host
        return outside.hosts.get(node.directory, inferred)
    return inferred


def _is_in_routes(host: str, files: list[NodeFiles]) -> bool:
    """Tell whether the nodes use this host name for their routes."""
    routed_hosts = {route.host.lower() for route in _all_routes(files)}
    return host not in LOOPBACK_HOSTS and host.lower() in routed_hosts


def ui_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> list[Address]:
    """Return the UI address of every node. It uses the host of the client port, as no setting names another.

    A node without nats.config may still show the setup wizard. It counts as local only if all routes use loopback, or
    if it is the only node.
    """
    nodes = list(files)
    route_hosts = {route.host for route in _all_routes(nodes)}
    fallback_host = _LOOPBACK if _are_all_loopback(route_hosts) else None
    addresses = []
    for node in nodes:
        if not isinstance(node.symphony_config, Seen):
            continue  # its UI port is unknown
        can_infer_host = isinstance(node.nats_config, Seen) or len(nodes) == 1
        host = _client_host(node, nodes, outside) if can_infer_host else fallback_host
        port = node.symphony_config.value.ui_port or DEFAULT_UI_PORT
        reachable_at = outside.place(node.directory, host, port)
        if reachable_at is not None:
            addresses.append(Address(*reachable_at, node.directory))
    return addresses


def _infer_host(node: NodeFiles, files: list[NodeFiles]) -> str | None:
    """Infer the host of a node that listens on all interfaces. Return ``None`` if it is ambiguous.

    A node without a cluster is on loopback. Otherwise ``cluster.advertise`` decides, and without that the routes.
    """
    if not isinstance(node.nats_config, Seen):
        return _LOOPBACK
    config = node.nats_config.value
    cluster = config.cluster
    if cluster is None:
        is_certainly_standalone = config.lacking("cluster") is None
        return _LOOPBACK if is_certainly_standalone else None
    advertised = route_address(cluster.advertise.value) if cluster.advertise is not None else None
    if advertised is not None:
        advertised_host, _ = advertised
        return advertised_host
    return _host_from_routes(node, config, cluster, [other for other in files if other is not node])


def _host_from_routes(
    node: NodeFiles, config: NatsConfig, cluster: ClusterBlock, other_nodes: list[NodeFiles]
) -> str | None:
    """Find a node's host among the routes of the other nodes. ``config`` and its ``cluster`` block are the node's.

    Take the host that is named like the node. Else take the only one that the node's own routes omit, because a node
    does not list itself. Else take loopback if all routes use it. Return ``None`` if no rule applies.
    """
    candidates = _routes_to_same_port(cluster, other_nodes)
    named_host = _host_named_like(node, config, other_nodes, _hosts_of(candidates))
    if named_host is not None:
        return named_host

    own_routes = {(route.host, route.port) for route in cluster.routes}
    omitted_hosts = _hosts_of(candidates - own_routes)
    # a route that could not be read may lead to any of the candidates
    are_own_routes_known = config.lacking("cluster.routes") is None
    if len(omitted_hosts) == 1 and are_own_routes_known:
        return omitted_hosts.pop()
    return _LOOPBACK if _are_all_loopback(_hosts_of(own_routes | candidates)) else None


def _routes_to_same_port(cluster: ClusterBlock, nodes: list[NodeFiles]) -> set[tuple[str, int]]:
    """Return host and port of the routes of ``nodes`` that use the port of a ``cluster`` block; all if it has none."""
    route_port = cluster.listen.port if cluster.listen else None
    return {(route.host, route.port) for route in _all_routes(nodes) if route_port in {None, route.port}}


def _hosts_of(addresses: set[tuple[str, int]]) -> set[str]:
    return {host for host, _ in addresses}


def _host_named_like(node: NodeFiles, config: NatsConfig, other_nodes: list[NodeFiles], hosts: set[str]) -> str | None:
    """Return the only one of ``hosts`` that begins with the node's server name, as node1.example.com does for node1.

    Return ``None`` if there are none or several, or if another node has the same server name.
    """
    if not config.server_name or any(other.server_name == node.server_name for other in other_nodes):
        return None
    name = config.server_name.value.lower()
    hosts_with_name = {host for host in hosts if host.partition(".")[0].lower() == name}
    return hosts_with_name.pop() if len(hosts_with_name) == 1 else None


def _are_all_loopback(hosts: set[str]) -> bool:
    return bool(hosts) and hosts <= LOOPBACK_HOSTS


def route_addresses(files: Iterable[NodeFiles], outside: AddressMap) -> tuple[tuple[str, int], ...]:
    """Return the addresses of all routes, except the loopback addresses of remote nodes."""
    addresses = []
    for node in files:
        reachable = [route for route in _routes(node) if not outside.is_remote_loopback(node.directory, route.host)]
        addresses += [(route.host, route.port) for route in reachable]
    return tuple(dict.fromkeys(addresses))


def _all_routes(nodes: Iterable[NodeFiles]) -> Iterator[RouteAddress]:
    for node in nodes:
        yield from _routes(node)


def _routes(node: NodeFiles) -> tuple[RouteAddress, ...]:
    cluster = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return cluster.routes if cluster else ()
