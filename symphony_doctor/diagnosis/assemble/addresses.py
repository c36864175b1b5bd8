"""Maps route addresses to nodes.

The evidence counts in this order: the server name that answers at the address; the address that a node advertises;
the node whose host is written there; the only node that listens on that port; the only node left that does not list
the address itself, because each node lists all the others. An address that is still left may be a further name of a
node: see ``aliases``. The node that answers at a load balancer proves nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import chain

from msgspec import Struct

from symphony_doctor.diagnosis.assemble.aliases import (
    Probes,
    RouteListener,
    RoutesByNode,
    alias_candidates,
    self_route_candidates,
)
from symphony_doctor.diagnosis.assemble.node_draft import NodeDraft
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.listeners import ALL_INTERFACES, FIRST_FREE_PORT, LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import RouteGreeting
from symphony_doctor.model.shared_host import taken_ports


class ListedRoute(Struct, frozen=True):
    """One configured route: ``host:port`` and where it is written."""

    address: str
    where: str


class RouteMap(Struct, frozen=True):
    """The route addresses of a cluster, and the nodes at them.

    ``listed`` has the configured routes by node name. ``targets`` has the node at each resolved address, and
    ``shared`` the possible nodes at an ambiguous one. ``expected`` are the addresses at which there must be a
    further node, each with the server name that answered there, or ``None``.
    """

    listed: Mapping[str, tuple[ListedRoute, ...]]
    targets: Mapping[str, str]
    expected: tuple[tuple[str, str | None], ...]
    shared: Mapping[str, tuple[str, ...]]

    def name_at(self, address: str) -> str:
        """Return what to call an unknown node at an address: its host, unless other nodes are on that host."""
        host, _ = split(address)
        all_routes = chain.from_iterable(self.listed.values())
        other_hosts = (_host_of(route.address) for route in all_routes if route.address != address)
        return address if host in LOOPBACK_HOSTS or host in other_hosts else host

    def leads_to(self, name: str) -> bool:
        """Tell whether any address is that of the node, or may be."""
        return name in self.targets.values() or any(name in names for names in self.shared.values())


def map_routes(members: Iterable[NodeDraft], probes: Mapping[str, Evidence[RouteGreeting]]) -> RouteMap:
    """Find the node at each address that any node is configured to connect to. ``probes`` are the greetings there.

    An address that cannot be resolved may be an alias of a known node, or the address of a further node.

    The result has the routes that each node lists, the node at each resolved address (``targets``), the addresses at
    which a further node is ``expected``, and the possible ``aliases`` of known nodes.
    """
    all_members = list(members)
    listed, routes_by_node = _configured_routes(all_members)
    listeners = _route_listeners(all_members, probes)
    addresses = list(dict.fromkeys(route.address for route in chain.from_iterable(listed.values())))

    # resolve the addresses by greetings and configurations, then add to ``targets`` those for which only one node is
    # left
    targets, balancers = _resolve_directly(addresses, all_members, routes_by_node, listeners, probes)
    _resolve_by_elimination(addresses, targets, routes_by_node, listeners)
    # an address that is still unresolved is another name of a known node, or else may be a further node
    aliases = alias_candidates(addresses, targets, routes_by_node, listeners, probes)
    possible_nodes = [address for address in addresses if address not in aliases and address not in balancers]
    # an absent peer is in the meta group's state on disk, but is none of the ``members``
    expected = tuple(
        _addresses_of_further_nodes(possible_nodes, targets, routes_by_node, probes, _absent_peers(all_members))
    )
    explained = {*targets, *aliases, *(address for address, _ in expected)}
    unexplained = [address for address in addresses if address not in explained]
    # any other address may be the route of a node to itself
    aliases |= self_route_candidates(unexplained, targets, routes_by_node, listeners, probes)
    return RouteMap(listed, targets, expected, aliases)


def _configured_routes(
    members: list[NodeDraft],
) -> tuple[dict[str, tuple[ListedRoute, ...]], dict[str, frozenset[str]]]:
    """Return two tables by node: the routes that it lists, and only their addresses. Unknown lists are left out."""
    listed: dict[str, tuple[ListedRoute, ...]] = {}
    addresses_by_node: dict[str, frozenset[str]] = {}
    for member in members:
        if (routes := _listed_routes(member)) is not None:
            listed[member.node.name] = routes
            addresses_by_node[member.node.name] = frozenset(route.address for route in routes)
    return listed, addresses_by_node


def _route_listeners(members: list[NodeDraft], probes: Probes) -> list[RouteListener]:
    """Return where each node listens for routes, if that is known. ``probes`` are the greetings at route addresses."""
    answering_names = {probe.value.server_name for probe in probes.values() if isinstance(probe, Seen)}
    listeners = (_route_listener(member, answering_names) for member in members)
    return [listener for listener in listeners if listener is not None]


def _resolve_directly(
    addresses: list[str],
    members: list[NodeDraft],
    routes_by_node: RoutesByNode,
    listeners: list[RouteListener],
    probes: Probes,
) -> tuple[dict[str, str], set[str]]:
    """Return the node at each address that a greeting or a configuration identifies, and the load balancers' addresses.

    The server that answers at a load balancer is there by chance, so it does not identify the address.
    """
    targets = {}
    balancers = set()
    for address in addresses:
        target = _answering_node(address, members, probes)
        if _is_balancer(address, target, routes_by_node, listeners, probes):
            balancers.add(address)
            target = None
        # without a greeting, use the node whose route port fits the address, or else the node on that host if its
        # nats.config has no usable route port
        target = (
            target
            or _node_by_configuration(address, addresses, routes_by_node, listeners)
            or _node_without_route_port(address, members)
        )
        if target is not None:
            targets[address] = target
    return targets, balancers


def _listed_routes(member: NodeDraft) -> tuple[ListedRoute, ...] | None:
    """Return the configured routes of a node from its nats.config, or else from VARZ; ``None`` if they are unknown."""
    config = member.node.nats_config
    server = member.node.server
    if isinstance(config, Seen) and config.value.lacking("cluster.routes") is None:
        block = config.value.cluster
        return tuple(ListedRoute(route.address, route.where) for route in block.routes) if block else ()
    if isinstance(server, Seen):
        addresses = (route_address(url) for url in server.value.cluster_routes)
        return tuple(ListedRoute(format_address(*address), "VARZ") for address in addresses if address is not None)
    return None


def _route_listener(member: NodeDraft, answering_names: set[str]) -> RouteListener | None:
    """Return where a node listens for routes, from its nats.config or else from VARZ; ``None`` if neither has a port.

    ``answering_names`` are the server names that have greeted the doctor at any route address.
    """
    config = member.node.nats_config
    server = member.node.server
    names = frozenset(name.lower() for name in (member.node.name, member.server_name) if name is not None)
    has_answered = _has_answered(member, answering_names)
    if isinstance(config, Seen) and config.value.cluster and config.value.cluster.listen:
        block = config.value.cluster
        listen = config.value.cluster.listen
        advertise = block.advertise.value if block.advertise else None
        return RouteListener(member.node.name, names, listen.host, listen.port, advertise, has_answered)
    if isinstance(server, Seen) and server.value.cluster_port:
        host = server.value.cluster_host
        specific_host = None if host in ALL_INTERFACES else host
        # ``None`` is the advertised address, which only nats.config shows
        return RouteListener(member.node.name, names, specific_host, server.value.cluster_port, None, has_answered)
    return None


def _has_answered(member: NodeDraft, answering_names: set[str]) -> bool:
    """Tell whether a node's server has answered a request, or has greeted the doctor on its client or route port."""
    node = member.node
    return isinstance(node.server, Seen) or isinstance(node.greeting, Seen) or member.server_name in answering_names


def _answering_node(
    address: str, members: Iterable[NodeDraft], probes: Mapping[str, Evidence[RouteGreeting]]
) -> str | None:
    """Return the name of the node whose server has greeted at an address, or ``None`` unless exactly one matches."""
    probe = probes.get(address)
    if not isinstance(probe, Seen) or not probe.value.server_name:
        return None
    by_id = [member for member in members if member.server_id == probe.value.server_id]
    by_name = [member for member in members if member.server_name == probe.value.server_name]
    candidates = by_id or by_name
    return candidates[0].node.name if len(candidates) == 1 else None


def _is_balancer(
    address: str,
    answering_node: str | None,
    routes_by_node: RoutesByNode,
    listeners: list[RouteListener],
    probes: Probes,
) -> bool:
    """Tell whether an address is that of a load balancer, which has led the doctor to ``answering_node`` by chance.

    Two things must hold. All nodes list this address as their only route. And the port or the host of the address
    does not belong to the server that answered there.

    ``probes`` has the greeting at each route address. ``listeners`` tell where each node listens for routes.
    """
    listener = next((listener for listener in listeners if listener.node == answering_node), None)
    if listener is None or not _is_only_route_of_all(address, routes_by_node):
        return False
    host, port = split(address)
    # in its greeting, a server lists its own client addresses as HOST:PORT
    hosts_of_server = {url.rpartition(":")[0].strip("[]") for url in probes[address].get().connect_urls}
    return port != listener.port or host not in hosts_of_server


def _is_only_route_of_all(address: str, routes_by_node: RoutesByNode) -> bool:
    """Tell whether every node lists this address and no other. The routes of just one node prove nothing."""
    return len(routes_by_node) != 1 and all(routes == {address} for routes in routes_by_node.values())


def _node_by_configuration(
    address: str, addresses: list[str], routes_by_node: RoutesByNode, listeners: list[RouteListener]
) -> str | None:
    """Return the node that advertises an address, or listens on its host and port, or is the only one with its port.

    Return ``None`` if there is none, or several. ``addresses`` are all route addresses of the cluster.
    """
    for listener in listeners:
        if listener.advertise == address:
            return listener.node
    host, port = split(address)
    on_port = [listener for listener in listeners if listener.port == port]
    on_host_and_port = _listeners_on_host(on_port, host)
    if len(on_host_and_port) == 1:
        return on_host_and_port[0].node
    if len(on_port) == 1 and _does_port_identify(on_port[0].node, address, addresses, routes_by_node):
        return on_port[0].node
    return None


def _listeners_on_host(listeners: list[RouteListener], host: str) -> list[RouteListener]:
    return [listener for listener in listeners if listener.host == host or listener.is_named(host)]


def _does_port_identify(candidate: str, address: str, addresses: list[str], routes_by_node: RoutesByNode) -> bool:
    """Tell whether an address leads to the node ``candidate``, which is the only known node with that route port.

    It does if the address is loopback, or if the candidate does not list it as a route. Otherwise the address usually
    belongs to another node, because nodes on separate hosts may all use one port. It is the candidate's own then only
    if other nodes list it too, and none of the cluster's other route ``addresses`` has this port.
    """
    host, port = split(address)
    listing_nodes = {node for node, routes in routes_by_node.items() if address in routes}
    if host in LOOPBACK_HOSTS or candidate not in listing_nodes:
        return True
    is_only_address_with_port = sum(_port_of(other) == port for other in addresses) == 1
    return is_only_address_with_port and listing_nodes != {candidate}


def lacks_route_port(node: Node) -> bool:
    """Tell whether a node's nats.config is known to have no cluster block, or one without a port."""
    config = node.configured("cluster", "cluster.listen", "cluster.host", "cluster.port")
    return isinstance(config, Seen) and (config.value.cluster is None or config.value.cluster.listen is None)


def _node_without_route_port(address: str, members: list[NodeDraft]) -> str | None:
    """Return the node on the host of an address, if its nats.config has no usable route port to recognise it by."""
    host = _host_of(address).lower()
    short_host, _, _ = host.partition(".")
    for member in members:
        is_at_host = member.host.lower() in {host, short_host}
        if is_at_host and (lacks_route_port(member.node) or _has_mistyped_port(member.node, address)):
            return member.node.name
        # a container, or one of several nodes of a host, has only its name
        is_named_like_host = member.directory and not member.host and member.node.name.lower() == short_host
        if is_named_like_host and not _has_own_route_port(member.node, members):
            return member.node.name
    return None


def _has_own_route_port(node: Node, members: list[NodeDraft]) -> bool:
    """Tell whether a node's nats.config may have a route port that it can listen on."""
    if lacks_route_port(node) or not isinstance(node.nats_config, Seen):
        return False
    block = node.nats_config.value.cluster
    if block is None or block.listen is None:
        return True
    taken = taken_ports(node, (member.node for member in members))
    return block.listen.port not in taken and not 0 < block.listen.port < FIRST_FREE_PORT


def _has_mistyped_port(node: Node, address: str) -> bool:
    """Tell whether a node's route port is below 1024, unlike that of an address on its host."""
    block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
    return block is not None and block.listen is not None and block.listen.port < FIRST_FREE_PORT <= _port_of(address)


def _resolve_by_elimination(
    addresses: list[str], targets: dict[str, str], routes_by_node: RoutesByNode, listeners: list[RouteListener]
) -> None:
    """Find the node at each route address for which only one node is possible, and add it to ``targets``.

    Each resolved address rules out its node for the other addresses, so the search repeats until it finds nothing new.
    """
    has_progressed = True
    while has_progressed:
        has_progressed = False
        for address in addresses:
            if address in targets:
                continue
            candidates = _possible_nodes_at(address, targets, routes_by_node, listeners)
            if len(candidates) == 1:
                targets[address] = candidates[0]
                has_progressed = True


def _possible_nodes_at(
    address: str, targets: Mapping[str, str], routes_by_node: RoutesByNode, listeners: list[RouteListener]
) -> list[str]:
    """Return the nodes to which a route address may lead.

    A node is ruled out if it listens on another port, or if it already has an address in ``targets``. It is also ruled
    out if it lists this address as a route, because each node lists all nodes but itself.
    """
    port = _port_of(address)
    unplaced_nodes = [
        listener.node for listener in listeners if listener.port == port and listener.node not in targets.values()
    ]
    return [node for node in unplaced_nodes if address not in routes_by_node.get(node, ())]


def _addresses_of_further_nodes(
    addresses: list[str],
    targets: Mapping[str, str],
    routes_by_node: RoutesByNode,
    probes: Probes,
    absent_peers: frozenset[str],
) -> Iterable[tuple[str, str | None]]:
    """Yield the route addresses at which there must be a further node, each with the server name that answered, if any.

    An address counts if a route port answers there, or if more than half of the nodes list it. Half of the nodes are
    enough if the host is named like one of the ``absent_peers``, the peers of the meta group that match no known node.
    Otherwise a peer that is down would look removed as soon as one of two nodes has lost its route to it.

    ``targets`` has the addresses of the known nodes, and ``probes`` has the greeting at each address.
    """
    route_lists = list(filter(None, routes_by_node.values()))
    half_of_nodes = len(route_lists) / 2
    # the absent peers whose address most nodes list, and for each absent peer the addresses that just half of them list
    peers_with_address: set[str] = set()
    listed_by_half: dict[str, list[str]] = {}
    for address in addresses:
        if address in targets:
            continue
        probe = probes.get(address)
        if isinstance(probe, Seen):
            # a route port with TLS sends no name, but some node is there all the same
            yield address, probe.value.server_name or None
            continue
        peers_named_like_host = absent_peers & _peer_ids_for_host(address)
        listing_count = sum(address in routes for routes in route_lists)
        if listing_count > half_of_nodes:
            peers_with_address.update(peers_named_like_host)
            yield address, None
        elif peers_named_like_host and listing_count == half_of_nodes:
            listed_by_half.setdefault(min(peers_named_like_host), []).append(address)
    for address in _one_address_per_peer(listed_by_half, peers_with_address, targets):
        yield address, None


def _one_address_per_peer(
    spellings_by_peer: Mapping[str, list[str]], peers_with_address: set[str], targets: Mapping[str, str]
) -> Iterable[str]:
    """Yield the most plausible spelling of the address of each peer, except for the ``peers_with_address``.

    A second address for the same peer would make it count as two nodes. ``targets`` has the addresses of known nodes.
    """
    for peer, spellings in spellings_by_peer.items():
        if peer not in peers_with_address:
            yield _most_plausible_spelling(spellings, targets)


def _peer_ids_for_host(address: str) -> set[str]:
    """Return the peer IDs that a server would have if its name were the full or the short host name of an address."""
    host = _host_of(address)
    short_host, _, _ = host.partition(".")
    return {peer_id(host), peer_id(short_host)}


def _most_plausible_spelling(spellings: list[str], targets: Mapping[str, str]) -> str:
    """Return the address of a peer that shares most ports and domains with ``targets``, the addresses of known nodes.

    Only one spelling may count, because a misspelt route would otherwise turn one peer into two nodes.
    """
    return max(spellings, key=lambda address: _likeness(address, targets))


def _likeness(address: str, known: Iterable[str]) -> int:
    """Count the ports and the domains that an address shares with the ``known`` addresses of nodes."""
    host, port = split(address)
    matches = 0
    for known_host, known_port in map(split, known):
        matches += (known_port == port) + (known_host.partition(".")[2] == host.partition(".")[2])
    return matches


def _absent_peers(members: list[NodeDraft]) -> frozenset[str]:
    """Return the ids of the peers that every state of the meta group on a disk has, and that no member is."""
    metas = [member.node.store.value.meta for member in members if isinstance(member.node.store, Seen)]
    states = [frozenset(meta.value.peers) for meta in metas if isinstance(meta, Seen)]
    present = {peer_id(member.server_name or member.node.name) for member in members}
    return frozenset.intersection(*states) - present if states else frozenset()


def split(address: str) -> tuple[str, int]:
    """Return host and port of ``host:port``."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def _host_of(address: str) -> str:
    host, _ = split(address)
    return host


def _port_of(address: str) -> int:
    _, port = split(address)
    return port
