"""Mapping of route addresses to nodes.

Believed, in this order: the server name that answers at the address; the address that a node advertises;
the node whose host is written there; the one node that listens on that port; the one node left over that
does not itself list the address, as each node lists all the others. What is left then may be a further
name of a node: see ``aliases``. The node that answers at a load balancer proves nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from symphony_doctor.assemble.aliases import Listener, alias_candidates, self_route_candidates
from symphony_doctor.assemble.node_draft import NodeDraft
from symphony_doctor.formats.nats.addresses import route_address
from symphony_doctor.model.cluster import Node
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.model.listeners import ALL_INTERFACES, FIRST_FREE_PORT, LOOPBACK_HOSTS
from symphony_doctor.model.names import format_address
from symphony_doctor.model.raft import peer_id
from symphony_doctor.model.server import RouteGreeting
from symphony_doctor.model.shared_host import taken_ports


class Listed(Struct, frozen=True):
    """One configured route: ``host:port`` and where it is written."""

    address: str
    where: str


class RouteMap(Struct, frozen=True):
    """``listed`` by node name, ``targets`` from address to node name, ``shared`` to the names it may be of.

    ``expected`` are addresses at which there must be a node that is not among the members, with its
    server name where it answered.
    """

    listed: Mapping[str, tuple[Listed, ...]]
    targets: Mapping[str, str]
    expected: tuple[tuple[str, str | None], ...]
    shared: Mapping[str, tuple[str, ...]]

    def name_at(self, address: str) -> str:
        """Return what to call an unknown node at an address: its host, unless other nodes are on that host."""
        host = split(address)[0]
        others = (each.address for routes in self.listed.values() for each in routes if each.address != address)
        return address if host in LOOPBACK_HOSTS or any(split(each)[0] == host for each in others) else host

    def leads_to(self, name: str) -> bool:
        """Tell whether any address is that of the node, or may be."""
        return name in self.targets.values() or any(name in names for names in self.shared.values())


def map_routes(members: Iterable[NodeDraft], probes: Mapping[str, Evidence[RouteGreeting]]) -> RouteMap:
    """Find the node at each address that any node is configured to connect to."""
    everyone = list(members)
    listed = {member.node.name: found for member in everyone if (found := _listed(member)) is not None}
    own = {node: frozenset(each.address for each in routes) for node, routes in listed.items()}
    greeting = {probe.value.server_name for probe in probes.values() if isinstance(probe, Seen)}
    listeners = [heard for member in everyone if (heard := _listener(member, greeting)) is not None]
    addresses = list(dict.fromkeys(each.address for routes in listed.values() for each in routes))
    targets: dict[str, str] = {}
    answering = {address: _answering(address, everyone, probes) for address in addresses}
    balancers = {each for each in addresses if _is_balancer(each, answering[each], own, listeners, probes)}
    for address in addresses:
        target = None if address in balancers else answering[address]
        target = target or _configured(address, addresses, own, listeners) or _without_port(address, everyone)
        if target is not None:
            targets[address] = target
    _eliminate(addresses, targets, own, listeners)
    shared = alias_candidates(addresses, targets, own, listeners, probes)
    single = [each for each in addresses if each not in {*shared, *balancers}]
    expected = tuple(_expected(single, targets, own, probes, _absent_peers(everyone)))
    placed = {*targets, *shared, *dict(expected)}
    shared |= self_route_candidates([each for each in addresses if each not in placed], targets, own, listeners, probes)
    return RouteMap(listed, targets, expected, shared)


def _listed(member: NodeDraft) -> tuple[Listed, ...] | None:
    config = member.node.nats_config
    server = member.node.server
    if isinstance(config, Seen) and config.value.lacking("cluster.routes") is None:
        cluster = config.value.cluster
        return tuple(Listed(route.address, route.where) for route in cluster.routes) if cluster else ()
    if isinstance(server, Seen):
        found = (route_address(url) for url in server.value.cluster_routes)
        return tuple(Listed(format_address(*each), "VARZ") for each in found if each is not None)
    return None


def _listener(member: NodeDraft, greeting: set[str]) -> Listener | None:
    config = member.node.nats_config
    server = member.node.server
    names = frozenset(name.lower() for name in (member.node.name, member.server_name) if name is not None)
    answers = isinstance(server, Seen) or isinstance(member.node.greeting, Seen) or member.server_name in greeting
    if isinstance(config, Seen) and config.value.cluster and config.value.cluster.listen:
        block = config.value.cluster
        listen = config.value.cluster.listen
        advertise = block.advertise.value if block.advertise else None
        return Listener(member.node.name, names, listen.host, listen.port, advertise, answers)
    if isinstance(server, Seen) and server.value.cluster_port:
        host = server.value.cluster_host
        specific = None if host in ALL_INTERFACES else host
        return Listener(member.node.name, names, specific, server.value.cluster_port, None, answers)
    return None


def _answering(address: str, members: Iterable[NodeDraft], probes: Mapping[str, Evidence[RouteGreeting]]) -> str | None:
    probe = probes.get(address)
    if not isinstance(probe, Seen) or not probe.value.server_name:
        return None
    by_id = [member for member in members if member.server_id == probe.value.server_id]
    by_name = [member for member in members if member.server_name == probe.value.server_name]
    found = by_id or by_name
    return found[0].node.name if len(found) == 1 else None


def _is_balancer(
    address: str,
    answering: str | None,
    own: Mapping[str, frozenset[str]],
    listeners: list[Listener],
    probes: Mapping[str, Evidence[RouteGreeting]],
) -> bool:
    """Tell whether the only route of all nodes leads to the answering node by chance: it is not that node's address."""
    listener = next((each for each in listeners if each.node == answering), None)
    if listener is None or len(own) == 1 or any(listed != {address} for listed in own.values()):
        return False
    host, port = split(address)
    hosts = {url.rpartition(":")[0].strip("[]") for url in probes[address].get().connect_urls}
    return port != listener.port or host not in hosts


def _configured(
    address: str, addresses: list[str], own: Mapping[str, frozenset[str]], listeners: list[Listener]
) -> str | None:
    for listener in listeners:
        if listener.advertise == address:
            return listener.node
    host, port = split(address)
    on_port = [listener for listener in listeners if listener.port == port]
    by_host = [listener for listener in on_port if listener.host == host or listener.is_named(host)]
    if len(by_host) == 1:
        return by_host[0].node
    if len(on_port) != 1:
        return None
    # nodes on hosts of their own may all use one port: an address that the node lists itself is of another one
    only = on_port[0].node
    listers = {node for node, listed in own.items() if address in listed}
    alone = sum(split(other)[1] == port for other in addresses) == 1
    return only if host in LOOPBACK_HOSTS or only not in listers or (alone and listers != {only}) else None


def lacks_route_port(node: Node) -> bool:
    """Tell whether a node's nats.config is known to have no cluster block, or one without a port."""
    config = node.configured("cluster", "cluster.listen", "cluster.host", "cluster.port")
    return isinstance(config, Seen) and (config.value.cluster is None or config.value.cluster.listen is None)


def _without_port(address: str, members: list[NodeDraft]) -> str | None:
    """Return the node on the host of an address, if its nats.config has no route port to recognise it by."""
    host = split(address)[0].lower()
    for member in members:
        is_at_host = member.host.lower() in {host, host.partition(".")[0]}
        if is_at_host and (lacks_route_port(member.node) or _has_mistyped_port(member.node, address)):
            return member.node.name
        # a container, or one of several nodes of a host, has only its name
        is_named = member.directory and not member.host and member.node.name.lower() == host.partition(".")[0]
        if is_named and not _has_own_route_port(member.node, members):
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
    return block is not None and block.listen is not None and block.listen.port < FIRST_FREE_PORT <= split(address)[1]


def _eliminate(
    addresses: list[str], targets: dict[str, str], own: Mapping[str, frozenset[str]], listeners: list[Listener]
) -> None:
    """Each node lists all but itself: where one candidate is left for an address, it is that one."""
    changed = True
    while changed:
        changed = False
        for address in addresses:
            if address in targets:
                continue
            port = split(address)[1]
            candidates = [
                listener.node
                for listener in listeners
                if listener.port == port
                and listener.node not in targets.values()
                and address not in own.get(listener.node, ())
            ]
            if len(candidates) == 1:
                targets[address] = candidates[0]
                changed = True


def _expected(
    addresses: list[str],
    targets: Mapping[str, str],
    own: Mapping[str, frozenset[str]],
    probes: Mapping[str, Evidence[RouteGreeting]],
    absent_peers: frozenset[str],
) -> Iterable[tuple[str, str | None]]:
    lists = [listed for listed in own.values() if listed]
    placed_peers: set[str] = set()
    # by absent peer, the addresses on a host of its name that just half of the nodes list
    disputed: dict[str, list[str]] = {}
    for address in addresses:
        if address in targets:
            continue
        probe = probes.get(address)
        if isinstance(probe, Seen):
            # a route port with TLS tells no name: some node is there all the same
            yield address, probe.value.server_name or None
            continue
        host = split(address)[0]
        listers = sum(address in each for each in lists)
        peers = absent_peers.intersection(map(peer_id, (host, host.partition(".")[0])))
        if 2 * listers > len(lists):
            placed_peers.update(peers)
            yield address, None
        elif peers and 2 * listers == len(lists):
            disputed.setdefault(min(peers), []).append(address)
    # one lost route must not make a peer that is down look removed, and a misspelt one must not make it two nodes
    for peer, spellings in disputed.items():
        if peer not in placed_peers:
            yield max(spellings, key=lambda address: _likeness(address, targets)), None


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
