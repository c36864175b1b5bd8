"""The addresses that servers tell clients and each other to connect to."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Node,
    Remedy,
    Seen,
    SettingChange,
    Severity,
    Subject,
    check,
)
from symphony_doctor.internal_api import (
    ALL_INTERFACES,
    format_address,
    host_port,
    node_finding,
    node_of,
    require,
    route_addresses,
)

from ..common.causes import on_same_node
from ..common.settings import setting_of
from ..common.wording import listing, verb
from ..remedies.commands import edit

_Address = tuple[str, int | None]
"""A host, and its port if that is known."""

_UNKNOWN_OWN_ADDRESS = "the node's own address"
"""The expected value in the evidence if the doctor does not know the right address."""

_ROLE_BY_KEY = {"client_advertise": "client", "cluster.advertise": "route", "websocket.advertise": "WebSocket"}
"""The port that each setting stands for."""

_RECEIVERS = {
    "client": "Clients that lose their server",
    "route": "Servers that learn its address from a peer",
    "WebSocket": "Browsers that lose their server",
}


class _AdvertisedAddress(NamedTuple):
    """An address that a node advertises, as it is written, and where the doctor has seen it."""

    text: str
    where: str


@check(
    "CF012",
    name="advertise-address",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("ID008", "ID009", "ID004", "RT004"),
)
def advertise_address(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node advertises the address of another node, or a port that has another purpose.

    What it means: a server sends its clients the addresses of the other servers. If several nodes advertise one
    address, a client that loses its server cannot connect to another one. The same is true for routes between servers.
    Nobody can connect to a port that speaks another protocol, such as a client to a route port.

    How it is seen: client_advertise, cluster.advertise and websocket.advertise in nats.config, or the first of the
    connect_urls in a server's greeting. The port and the host in the routes show which node the address belongs to.
    It is compared with the client, route, WebSocket, monitoring and UI ports of the nodes on that host.

    What else it could be: nothing. All nodes may advertise the address of a load balancer to clients, with any port.

    By hand: set the advertised address to the node's own, and restart the node. Without this setting a server
    advertises the addresses that it listens on.

    Verify: the greeting of each server (`nc HOST PORT`) lists the addresses of all nodes in connect_urls.
    """
    # this only yields a gap for each node whose settings are unknown
    yield from require(cluster, lambda node: node.configured(*_ROLE_BY_KEY))
    yield from _check_port_roles(cluster)
    yield from _check_client_addresses(cluster)
    yield from _check_route_addresses(cluster)


def _check_port_roles(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each address that leads to a port of a node with another role than the advertised one."""
    for key, role in _ROLE_BY_KEY.items():
        written = {node.name: address for node in cluster.nodes if (address := _written_address(node, key))}
        # an address without a port gets the right one from the server
        addresses = {name: _parse_address(address.text, None) for name, address in written.items()}
        # a host that other nodes advertise too can be a load balancer, which has its own ports
        uses_of_host = Counter(host for host, _ in addresses.values())
        for name, (host, port) in addresses.items():
            node = node_of(cluster, name)
            on_host = [other for other in cluster.nodes if host in _own_hosts(cluster, other)]
            # a public name is the node's own if the other nodes have other ones, or if it begins with the server name
            is_individual = len(addresses) > 1 or (cluster.size > 1 and host.startswith(f"{node.peer_name.lower()}."))
            if not on_host and is_individual and uses_of_host[host] == 1:
                on_host = [node]
            owners = _nodes_by_role_of_port(cluster, on_host, port)
            if owners and role not in owners:
                own_hosts = [host] if node in on_host else _own_hosts(cluster, node)
                own_port = _ports_by_role(cluster, node).get(role)
                expected = _address_to_advertise(tuple((own_host, own_port) for own_host in own_hosts))
                entry = EvidenceEntry(name, written[name].where, expected, written[name].text)
                yield _wrong_role_finding(key, entry, *owners.popitem())


def _written_address(node: Node, key: str) -> _AdvertisedAddress | None:
    """Return an advertised address in a node's nats.config. Without that file, its server shows the one for clients."""
    if isinstance(node.nats_config, Seen):
        block = node.nats_config.value.cluster
        if key == "cluster.advertise":
            # this key has a second spelling, which the block resolves
            located = block.advertise if block is not None else None
            return None if located is None else _AdvertisedAddress(located.value, located.where)
        setting = setting_of(node, key)
        return None if setting is None or setting.secret else _AdvertisedAddress(setting.shown, setting.where)
    if key != "client_advertise":
        return None
    if isinstance(node.server, Seen):
        return _AdvertisedAddress(format_address(node.server.value.client_host, node.server.value.client_port), "VARZ")
    return _advertised_client_address(node)


def _nodes_by_role_of_port(cluster: Cluster, nodes: list[Node], port: int | None) -> dict[str, str]:
    """Return for each role in which one of some nodes uses a port, the name of that node."""
    owners: dict[str, str] = {}
    for node in nodes:
        owners |= {role: node.name for role, number in _ports_by_role(cluster, node).items() if number == port}
    return owners


def _ports_by_role(cluster: Cluster, node: Node) -> dict[str, int]:
    """Return the ports that a node is known to have, from its files or else from the connections to it."""
    ports: dict[str, int | None] = {}
    # VARZ has only the advertised client port
    if isinstance(node.nats_config, Seen) or node.client_url is not None:
        ports["client"] = _client_port(node)
    if isinstance(node.nats_config, Seen):
        config = node.nats_config.value
        route = config.cluster.listen if config.cluster is not None else None
        listeners = {"route": route, "WebSocket": config.websocket, "monitoring": config.monitoring}
        ports |= {role: listener.port for role, listener in listeners.items() if listener is not None}
    elif isinstance(node.server, Seen):
        ports["route"] = node.server.value.cluster_port
    elif addresses := route_addresses(cluster, node.name):
        _, ports["route"] = _parse_address(addresses[0], None)
    if isinstance(node.symphony_config, Seen):
        ports["UI"] = node.symphony_config.value.ui_port
    return {role: number for role, number in ports.items() if number}


def _wrong_role_finding(key: str, entry: EvidenceEntry, actual_role: str, owner: str) -> Finding:
    """Return the finding that the setting ``key`` of a node leads to the port of ``owner`` with another role."""
    node = entry.source
    role = _ROLE_BY_KEY[key]
    port = f"its {actual_role} port" if owner == node else f"the {actual_role} port of {owner}"
    return node_finding(
        title=f"{node} advertises {port} as its {role} port",
        detail=f"{key} is {entry.actual}. {_RECEIVERS[role]} cannot connect to {node} there.",
        subject=Subject("setting", f"{node}/{key}"),
        evidence=entry,
        remedies=_advertise_own_address_remedy(key, [entry]),
    )


def _check_client_addresses(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each client address that belongs to exactly one node, and that other nodes advertise."""
    addresses_by_node = {node.name: _client_addresses(cluster, node) for node in cluster.nodes}
    evidence_by_owner_and_address: dict[tuple[str, str], list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        advertised = _advertised_client_address(node)
        if advertised is None:
            continue
        address = _parse_address(advertised.text, _client_port(node))
        owners = _owners_of(cluster, address, addresses_by_node)
        belongs_to_another_node = len(owners) == 1 and owners[0] != node.name
        if belongs_to_another_node:
            expected = _address_to_advertise(addresses_by_node[node.name])
            entry = EvidenceEntry(node.name, advertised.where, expected, advertised.text)
            evidence_by_owner_and_address.setdefault((owners[0], advertised.text), []).append(entry)
    for (owner, address_text), entries in sorted(evidence_by_owner_and_address.items()):
        yield _foreign_client_address_finding(owner, address_text, entries)


def _address_to_advertise(own_addresses: tuple[_Address, ...]) -> str:
    """Return the first of a node's own client addresses that has a port, or a placeholder if none is known."""
    formatted = (format_address(host, port) for host, port in own_addresses if port)
    return next(formatted, _UNKNOWN_OWN_ADDRESS)


def _owners_of(cluster: Cluster, address: _Address, addresses_by_node: dict[str, tuple[_Address, ...]]) -> list[str]:
    """Return the names of the nodes that have a client address, or else of those that advertise it by default."""
    owners = [name for name, addresses in addresses_by_node.items() if address in addresses]
    return owners or [node.name for node in cluster.nodes if _default_advertised_address(node) == address]


def _foreign_client_address_finding(owner: str, address: str, entries: list[EvidenceEntry]) -> Finding:
    """Return the finding for the nodes in ``entries``, which advertise the client address of the node ``owner``."""
    nodes = tuple(entry.source for entry in entries)
    return node_finding(
        title=f"{listing(nodes)} {verb(len(nodes), 'advertises', 'advertise')} the client address of {owner}",
        detail=f"It is {address}. If {owner} fails, clients that have received it may be unable to reconnect.",
        subject=Subject("setting", "nats.config/client_advertise"),
        evidence=entries,
        remedies=_advertise_own_address_remedy("client_advertise", entries),
    )


def _check_route_addresses(cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding for each address that several nodes have in cluster.advertise."""
    # an entry has the node as `source`, its own address as `expected`, and the advertised one as `actual`
    groups = _route_evidence_by_address(cluster).values()
    for entries in sorted(groups, key=lambda group: group[0].source):
        # the node that listens on the address is right to advertise it
        wrong_entries = [entry for entry in entries if entry.expected != entry.actual]
        is_shared = len(entries) > 1
        if is_shared and wrong_entries:
            names = listing([entry.source for entry in entries])
            yield node_finding(
                title=f"{names} advertise the same route address: {entries[0].actual}",
                detail="With this cluster.advertise, a server that learns of them from a peer will reach only one.",
                subject=Subject("setting", "nats.config/cluster.advertise"),
                evidence=wrong_entries,
                remedies=_advertise_own_address_remedy("cluster.advertise", wrong_entries),
            )


def _route_evidence_by_address(cluster: Cluster) -> dict[_Address, list[EvidenceEntry]]:
    """Group the nodes that set cluster.advertise by that address. Each entry expects the node's listen address."""
    by_address: dict[_Address, list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
        if block is None or block.advertise is None:
            continue
        default_port = block.listen.port if block.listen else None
        address = _parse_address(block.advertise.value, default_port)
        expected = (
            f"{block.listen.host}:{block.listen.port}" if block.listen and block.listen.host else _UNKNOWN_OWN_ADDRESS
        )
        entry = EvidenceEntry(node.name, block.advertise.where, expected, block.advertise.value)
        by_address.setdefault(address, []).append(entry)
    return by_address


def _advertise_own_address_remedy(key: str, entries: list[EvidenceEntry]) -> Remedy:
    """Return the remedy that sets ``key`` in nats.config to each node's own address.

    In each evidence entry, ``source`` is the node and ``expected`` is its right address. Where the doctor does not
    know that address, the change has no value, and the operator must enter it.
    """
    changes: dict[str, tuple[SettingChange]] = {}
    known_addresses = []
    for entry in entries:
        if entry.expected == _UNKNOWN_OWN_ADDRESS:
            changes[entry.source] = (SettingChange(key),)
        else:
            changes[entry.source] = (SettingChange(key, "set", entry.expected),)
            known_addresses.append(f"{entry.expected} on {entry.source}")
    description = f"set {key} to the node's own address"
    if known_addresses:
        description += f" ({', '.join(known_addresses)})"
    return edit("nats.config", changes, description, setting=changes, is_choice=False)


def _advertised_client_address(node: Node) -> _AdvertisedAddress | None:
    """Return the client address that a node advertises, or ``None``. The server's greeting outranks nats.config."""
    if isinstance(node.greeting, Seen):
        # a server lists its own address before those of the others, and none where it is not to advertise any
        urls = node.greeting.value.connect_urls
        return _AdvertisedAddress(urls[0], "connect_urls") if urls else None
    setting = setting_of(node, "client_advertise")
    if setting is None or setting.secret:
        return None
    return _AdvertisedAddress(setting.shown, setting.where)


def _default_advertised_address(node: Node) -> _Address | None:
    """Return what a server advertises if it is known to lack client_advertise: the address of its own interface."""
    config = node.configured("client_advertise")
    advertised = _advertised_client_address(node)
    lacks_setting = isinstance(config, Seen) and setting_of(node, "client_advertise") is None
    if not lacks_setting or advertised is None:
        return None
    return _parse_address(advertised.text, _client_port(node))


def _client_port(node: Node) -> int | None:
    """Return the client port of a node: from nats.config, or the URL at which the doctor reached it, or VARZ.

    VARZ comes last, because it has the port that the server advertises.
    """
    listen = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
    if listen is not None:
        return listen.port
    if node.client_url is not None:
        _, reached_port = _parse_address(node.client_url, None)
        if reached_port:
            return reached_port
    return node.server.value.client_port if isinstance(node.server, Seen) else None


def _client_addresses(cluster: Cluster, node: Node) -> tuple[_Address, ...]:
    """Return the addresses at which clients reach a node directly; none if its client port is unknown."""
    port = _client_port(node)
    hosts = _own_hosts(cluster, node)
    return tuple((host, port) for host in hosts) if port else ()


def _own_hosts(cluster: Cluster, node: Node) -> list[str]:
    """Return the hosts that surely belong to a node: those in the routes to it, and the one that it listens on.

    The host by which the doctor reached the node is left out, because it may be a load balancer. The host in VARZ is
    left out too, because it is only what the server advertises.
    """
    hosts: list[str | None] = []
    for route_address in route_addresses(cluster, node.name):
        route_host, _ = _parse_address(route_address, None)
        hosts.append(route_host)
    if isinstance(node.nats_config, Seen) and node.nats_config.value.client is not None:
        hosts.append(node.nats_config.value.client.host)
    return list(dict.fromkeys(host.lower() for host in hosts if host and host not in ALL_INTERFACES))


def _parse_address(text: str, default_port: int | None) -> _Address:
    return host_port(text, default_port) or (text.lower(), default_port)
