"""Matches the servers of load balancers to nodes, and their pools to the services of the nodes.

A server is matched by its host, if that is known as a node's or begins with a node's name, and else by a port that
only one node has. Names are not resolved, because the load balancer has its own resolver. So servers with unknown
hosts are counted against the remaining nodes with that port, and a pool without any known host belongs to the
cluster only if its ports show that.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from msgspec.structs import replace

from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.listeners import LOOPBACK_HOSTS, Listeners
from symphony_doctor.model.load_balancer import LoadBalancer, Pool, PoolServer, Service
from symphony_doctor.model.names import is_address

_UNRELATED = Missing.of(Reason.UNRELATED)
_MIN_MATCHING_SERVERS = 2
"""The servers on matching ports that a pool of unknown hosts needs to count as one of the cluster."""


def match_servers_to_nodes(balancers: Iterable[LoadBalancer], nodes: Iterable[Node]) -> tuple[LoadBalancer, ...]:
    """Return the load balancers sorted by path, with the service of every pool and the nodes of every server.

    A pool is a group of servers behind a load balancer, and its service is the kind of port that it leads to. All files
    are surveyed first, because a pool that matches by host rules out those that match only by port.
    """
    index = _EndpointIndex(nodes)
    sorted_balancers = sorted(balancers, key=lambda balancer: balancer.path)
    pools: list[Pool] = []
    for balancer in sorted_balancers:
        if isinstance(balancer.content, Seen):
            pools += balancer.content.value.pools
    certain_services = {service for service in map(index.service_by_host, pools) if service is not None}
    likely_services = {service.value for service in map(index.service_by_port, pools) if isinstance(service, Seen)}
    services_with_pool = certain_services | likely_services
    return tuple(
        _with_matched_pools(balancer, index, certain_services, services_with_pool) for balancer in sorted_balancers
    )


def _with_matched_pools(
    balancer: LoadBalancer, index: _EndpointIndex, certain_services: set[Service], services_with_pool: set[Service]
) -> LoadBalancer:
    """Return a load balancer in which each pool has its service, and each server of a known service its nodes."""
    if isinstance(balancer.content, Missing):
        return balancer
    pools = []
    for pool in balancer.content.value.pools:
        service = _service_of_pool(pool, index, certain_services, services_with_pool)
        servers = index.servers(pool, service.value) if isinstance(service, Seen) else pool.servers
        pools.append(replace(pool, service=service, servers=servers))
    content = replace(balancer.content.value, pools=tuple(pools))
    return replace(balancer, content=Seen(content, balancer.content.where))


def _service_of_pool(
    pool: Pool, index: _EndpointIndex, certain_services: set[Service], services_with_pool: set[Service]
) -> Evidence[Service]:
    """Return the service of the cluster (a kind of port, such as WebSocket) that a load balancer's pool leads to.

    A pool is a group of servers. If its hosts are nodes, its service is certain. If only its ports fit a service,
    that service is assumed, unless it is in ``certain_services``: another pool has matched it by host. If the ports
    do not decide either, the reason is returned, but only if the pool could be for a service that has no pool yet
    (not in ``services_with_pool``). In all other cases the pool belongs to another application (``_UNRELATED``).
    """
    by_host = index.service_by_host(pool)
    if by_host is not None:
        return Seen(by_host, pool.where)
    by_port = index.service_by_port(pool)
    if isinstance(by_port, Seen):
        return _UNRELATED if by_port.value in certain_services else by_port
    could_be_missing_pool = bool(index.possible_services(pool) - services_with_pool)
    return by_port if could_be_missing_pool else _UNRELATED


class _NodeEndpoints:
    """The hosts and names of one node, and the port of each of its services."""

    def __init__(self, node: str, listeners: Listeners) -> None:
        self.node = node
        self.hosts = listeners.hosts
        self.labels = listeners.labels
        ports = {Service.UI: listeners.ui, Service.WEBSOCKET: listeners.websocket, Service.NATS: listeners.client}
        self.ports = {service: port.value for service, port in ports.items() if isinstance(port, Seen)}

    def serves(self, service: Service, port: int | None) -> bool:
        return (service, port) in self.ports.items()

    def owns(self, host: str) -> bool:
        """Tell whether a host is one of the node's, or a name that begins with the name of the node."""
        return host in self.hosts or (not is_address(host) and host.partition(".")[0] in self.labels)


class _EndpointIndex:
    """Looks up the nodes and services that the servers of a pool lead to, by host and port."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._nodes = [
            _NodeEndpoints(node.name, node.listeners.value) for node in nodes if isinstance(node.listeners, Seen)
        ]
        all_hosts = set(chain.from_iterable(node.hosts for node in self._nodes))
        self._are_all_on_loopback = bool(all_hosts) and all_hosts <= LOOPBACK_HOSTS

    def _owners(self, server: PoolServer) -> list[_NodeEndpoints]:
        """Return the nodes that have the host of a pool's server, whatever its port."""
        if server.host is None:
            return []
        if server.host in LOOPBACK_HOSTS:
            # loopback is the load balancer's own machine: it is a node's only if all nodes are on one
            return self._nodes if self._are_all_on_loopback else []
        return [node for node in self._nodes if node.owns(server.host)]

    def _with_unknown_host(self, pool: Pool) -> list[PoolServer]:
        return [server for server in pool.servers if not self._owners(server)]

    def service_by_host(self, pool: Pool) -> Service | None:
        """Return the service that most servers with known hosts lead to, or ``None`` if none leads to any."""
        server_counts = dict.fromkeys(Service, 0)
        for server in pool.servers:
            owners = self._owners(server)
            for service in Service:
                if any(owner.serves(service, server.port) for owner in owners):
                    server_counts[service] += 1
        commonest = max(server_counts, key=lambda service: server_counts[service])
        return commonest if server_counts[commonest] else None

    def possible_services(self, pool: Pool) -> set[Service]:
        """Return the services that a node has on a port of the pool's unknown hosts; all if its servers are unknown."""
        if pool.open_ended and not pool.servers:
            return set(Service)
        pool_ports = {server.port for server in self._with_unknown_host(pool)}
        services: set[Service] = set()
        for node in self._nodes:
            services.update(service for service, port in node.ports.items() if port in pool_ports)
        return services

    def service_by_port(self, pool: Pool) -> Evidence[Service]:
        """Return the service that the ports of a pool's unknown hosts point to, or why they point to none."""
        servers = self._with_unknown_host(pool)
        for service in Service:
            if self._do_ports_point_to(service, servers):
                return Seen(service, pool.where)
        if not self.possible_services(pool):
            return _UNRELATED
        if pool.open_ended:
            return Missing.of(Reason.INVALID, pool.where, f"{pool.title}: {pool.open_ended}")
        unknown_addresses = sorted({server.address for server in servers})
        why = f"it is unknown whether {', '.join(unknown_addresses[:3])} is a node, because no node has this host"
        return Missing.of(Reason.UNREADABLE, pool.where, why)

    def _do_ports_point_to(self, service: Service, servers: list[PoolServer]) -> bool:
        """Tell whether the ports alone show that the ``servers`` of a load balancer's pool are the nodes' ``service``.

        If the nodes use different ports, such as 8081 and 8082, it is enough that two servers each fit exactly one
        node. If the nodes use the same port, every server must have that port, and the number of servers must be
        plausible.
        """
        nodes_by_address = {(server.host, server.port): self._nodes_with_port(service, server) for server in servers}
        singled_out_nodes = {names[0] for names in nodes_by_address.values() if len(names) == 1}
        if len(singled_out_nodes) >= _MIN_MATCHING_SERVERS:
            return True
        do_all_ports_match = bool(nodes_by_address) and all(nodes_by_address.values())
        return do_all_ports_match and self._is_plausible_pool_size(service, len(nodes_by_address))

    def _nodes_with_port(self, service: Service, server: PoolServer) -> list[str]:
        """Return the names of the nodes that offer ``service`` on the port of ``server``, whatever their host is."""
        return [node.node for node in self._nodes if node.serves(service, server.port)]

    def _is_plausible_pool_size(self, service: Service, server_count: int) -> bool:
        """Tell whether a pool has one server for each node. For the WebSocket and client ports, two are enough."""
        if server_count == sum(service in node.ports for node in self._nodes):
            return True
        return service is not Service.UI and server_count >= _MIN_MATCHING_SERVERS

    def servers(self, pool: Pool, service: Service) -> tuple[PoolServer, ...]:
        """Return the servers of a load balancer's pool for ``service``, each with the nodes that it may be.

        If the host of a server is known, the server is a node on that host with the right port. If its host is
        unknown, it may be any node with the right port, except the nodes that other servers of the pool are known to
        be.
        """
        nodes_by_known_address: dict[str, tuple[str, ...]] = {}
        for server in pool.servers:
            if owners := self._owners(server):
                nodes_by_known_address[server.address] = _names_of_serving(owners, service, server.port)
        identified_names = {names[0] for names in nodes_by_known_address.values() if len(names) == 1}
        remaining_nodes = [node for node in self._nodes if node.node not in identified_names]
        matched_servers = []
        for server in pool.servers:
            if server.address in nodes_by_known_address:
                names = nodes_by_known_address[server.address]
            else:
                names = _names_of_serving(remaining_nodes, service, server.port)
            matched_servers.append(replace(server, nodes=names))
        return tuple(matched_servers)


def _names_of_serving(nodes: list[_NodeEndpoints], service: Service, port: int | None) -> tuple[str, ...]:
    return tuple(sorted(node.node for node in nodes if node.serves(service, port)))
