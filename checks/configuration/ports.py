"""Ports that the nodes of one host must not share."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import chain, combinations, product

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    Inspect,
    Iterator,
    Kind,
    Mapping,
    Missing,
    NatsConfig,
    Node,
    Remedy,
    SettingChange,
    Severity,
    Subject,
    SymphonyConfig,
    check,
)
from symphony_doctor.internal_api import (
    DEFAULT_UI_PORT,
    StartFault,
    are_units_of_one_host,
    is_written_since_start,
    judges_start,
    last_ports,
    node_finding,
    node_of,
    require,
    route_addresses,
)

from ..common.causes import on_same_node
from ..common.route_targets import host_of
from ..common.wording import listing
from ..remedies.commands import edit, set_key

_MISSPELLED_ADDRESS = re.compile(r"(?!(\d+\.){3}\d+$)[\d.]+")
"""Digits and dots that are not an IP address. No host has it."""

_KEY_BY_PURPOSE = {"client": "port", "WebSocket": "websocket.port"}


class _Port(Struct, frozen=True):
    """A port that the files of a node set."""

    purpose: str
    """``client``, ``WebSocket``, ``route`` or ``UI``"""
    host: str | None
    """``None`` if the port is open on all interfaces"""
    number: int
    where: str

    @property
    def file(self) -> str:
        """The configuration file that sets it."""
        return "symphony.config" if self.purpose == "UI" else "nats.config"

    def collides_with(self, other: _Port) -> bool:
        """Tell whether both ports cannot be open on one machine."""
        share_interface = self.host is None or other.host is None or self.host == other.host
        return self.number == other.number and share_interface


_LISTENER_KEYS = (
    "host", "port", "listen",
    "websocket.host", "websocket.port", "websocket.listen",
    "cluster.host", "cluster.port", "cluster.listen",
)  # fmt: skip


@judges_start
@check(
    "CF007",
    name="port-clash",
    severity=Severity.ERROR,
    needs=(Kind.NATS_CONFIG, Kind.SYMPHONY_CONFIG),
    explained_by=on_same_node("CF006"),
    from_damaged_files=DamagedFiles.SETTINGS,
)
def port_clash(cluster: Cluster) -> Iterator[Finding | Gap]:
    """Two nodes on one host use the same port, or a node uses a port twice.

    What it means: the node that starts later stops, or runs without that port ('When all instances run on the same
    host, each must use different ports', specification).

    How it is seen: the client, WebSocket, route and UI ports in both files of every node, compared between nodes on one
    host. Nodes are on one host if all their routes lead to this machine, if the other nodes use one host name for both,
    if both listen on one address, or if both have a unit there. Nodes on different hosts may use the same ports.

    What else it could be: two directories of the same node, such as an old copy.

    By hand: set another port in the files of one node, and for a route port also in the routes of all others. Then
    restart it.

    Verify: `ss -ltn` on that host shows every port once, and `symphony-doctor run` shows no CF007.
    """
    nats = yield from require(cluster, lambda node: node.configured("cluster.routes", *_LISTENER_KEYS))
    symphony = yield from require(cluster, lambda node: node.symphony_config)
    configs = {name: config.value for name, config in nats.items()}
    ports_by_node = {name: list(_nats_ports(config)) for name, config in configs.items()}
    for name in configs.keys() & symphony.keys():
        ports_by_node[name].append(_ui_port(symphony[name].value))
    used_numbers = {port.number for port in chain.from_iterable(ports_by_node.values())}

    yield from _check_ports_used_twice(ports_by_node, used_numbers)
    clashes = _clashes_between_nodes(_pairs_on_one_host(cluster, configs), ports_by_node)
    for number, port_by_node in sorted(clashes.items()):
        yield _clash_finding(cluster, number, port_by_node, used_numbers)


class _HostClues(Struct, frozen=True):
    """The addresses that show on which host a node runs."""

    node: Node
    route_hosts: frozenset[str]
    """The hosts in the other nodes' routes to this node."""
    listen_hosts: frozenset[str]
    """The addresses on which its nats.config lets it listen."""
    sockets: frozenset[tuple[str, int]]
    """The addresses and ports on which its running server listens."""

    def suggests_same_host(self, other: _HostClues) -> bool:
        """Tell whether two nodes are systemd units of one host, or have an address in common."""
        if are_units_of_one_host(self.node, other.node):
            return True
        return bool(self.route_hosts & other.route_hosts or self.listen_hosts & other.listen_hosts)


def _pairs_on_one_host(cluster: Cluster, configs: Mapping[str, NatsConfig]) -> Iterator[tuple[str, str]]:
    """Yield the names of each two nodes that share a host, judged by their routes, systemd units or addresses."""
    are_all_on_one_host = _all_on_one_host([_configured_routes(config) for config in configs.values()])
    clues = {
        name: _HostClues(
            node_of(cluster, name), _route_hosts(cluster, name), _listen_hosts(config), _sockets(cluster, name)
        )
        for name, config in configs.items()
    }
    for first, second in combinations(configs, 2):
        seem_to_share_host = are_all_on_one_host or clues[first].suggests_same_host(clues[second])
        # two running servers can only listen on the same address and port if they are on different hosts
        listen_on_same_socket = clues[first].sockets & clues[second].sockets
        if seem_to_share_host and not listen_on_same_socket:
            yield first, second


def _clashes_between_nodes(
    pairs: Iterable[tuple[str, str]], ports_by_node: Mapping[str, list[_Port]]
) -> dict[int, dict[str, _Port]]:
    """Return the ports that collide within any of the ``pairs`` of nodes, by port number and then by node."""
    clashes: dict[int, dict[str, _Port]] = {}
    for first, second in pairs:
        for first_port, second_port in product(ports_by_node[first], ports_by_node[second]):
            if first_port.collides_with(second_port):
                clashes.setdefault(first_port.number, {}).update({first: first_port, second: second_port})
    return clashes


def _next_free_number(above: int, used_numbers: set[int]) -> int:
    return next(number for number in range(above + 1, 65536) if number not in used_numbers)


def _check_ports_used_twice(ports_by_node: Mapping[str, list[_Port]], used_numbers: set[int]) -> Iterator[Finding]:
    """Yield a finding for each two ports of the same node that collide."""
    for node, ports in sorted(ports_by_node.items()):
        for first, second in combinations(ports, 2):
            if first.collides_with(second):
                yield _used_twice_finding(node, first, second, _next_free_number(first.number, used_numbers))


def _used_twice_finding(node: str, first: _Port, second: _Port, free_number: int) -> Finding:
    """Return the finding for a node that uses one port for two purposes. The remedy moves the second one."""
    return node_finding(
        title=f"{node} uses port {first.number} twice ({first.purpose} and {second.purpose})",
        detail="Its server cannot start with this configuration.",
        subject=Subject("setting", f"port {first.number} of {node}"),
        evidence=(
            EvidenceEntry(node, port.where, "a unique port", f"{port.purpose} port {port.number}")
            for port in (first, second)
        ),
        remedies=_move_port_remedy(
            node, second, f"set another {second.purpose} port, such as {free_number}", free_number
        ),
        start_faults=(StartFault(node, f"its files use port {first.number} twice"),),
    )


def _move_port_remedy(node: str, port: _Port, change: str, new_number: int) -> Remedy:
    """Return the remedy that gives a port of a node another number. ``change`` describes the edit.

    A route port is changed by hand, because the files of the other nodes name it too.
    """
    if port.purpose in _KEY_BY_PURPOSE:
        return set_key((node,), _KEY_BY_PURPOSE[port.purpose], str(new_number), change)
    if port.purpose == "UI":
        return edit("symphony.config", (node,), change, setting=SettingChange("network.uiport", "set", str(new_number)))
    return edit("nats.config", (node,), f"{change}, and change it in the routes of the other nodes", setting=None)


def _former_port(node: Node, port: _Port, used_numbers: set[int]) -> int:
    """Return the port that a node had for the same purpose, if that is free; else 0."""
    client, websocket = last_ports(node)
    former = {"client": client, "WebSocket": websocket}.get(port.purpose)
    return former if former is not None and former not in used_numbers else 0


def _clash_finding(cluster: Cluster, number: int, port_by_node: dict[str, _Port], used_numbers: set[int]) -> Finding:
    """Return the finding for nodes on one host that all use the port ``number``."""
    nodes = tuple(sorted(port_by_node))
    purposes = sorted({port.purpose for port in port_by_node.values()})
    files = sorted({"symphony.config, as network.uiport" if purpose == "UI" else "nats.config" for purpose in purposes})
    if listening := [name for name in nodes if _listens_on(cluster, name, number)]:
        too_late = [name for name in nodes if name not in listening]
        reason = f"{listening[0]} listens on its port {number}"
    else:
        too_late = [name for name in nodes if _is_edited_while_running(cluster, name, port_by_node[name])]
        reason = f"another node has its port {number}"
    finding = node_finding(
        title=f"{listing(nodes)} use the same port {number} on one host ({listing(purposes)})",
        detail=f"It is set in {listing(files)}. Only one node can listen on it, and the one that starts later fails.",
        subject=Subject("setting", f"port {number}"),
        evidence=(
            EvidenceEntry(node, port.where, "a unique port", f"{port.purpose} port {number}")
            for node, port in sorted(port_by_node.items())
        ),
        remedies=_end_clash_remedy(cluster, number, port_by_node, used_numbers),
        start_faults=(StartFault(name, reason) for name in too_late),
    )
    # The route ports tell which address is which node. So their clash explains the findings on a missing route
    # (RT002) and on an even number of nodes (QU003).
    return replace(finding, explains=("RT002", "QU003")) if purposes == ["route"] else finding


def _is_edited_while_running(cluster: Cluster, name: str, port: _Port) -> bool:
    node = node_of(cluster, name)
    return node.is_up and bool(is_written_since_start(cluster, node, port.file))


def _listens_on(cluster: Cluster, name: str, number: int) -> bool:
    return any(port == number for _, port in _sockets(cluster, name))


def _end_clash_remedy(cluster: Cluster, number: int, port_by_node: dict[str, _Port], used_numbers: set[int]) -> Remedy:
    """Return the remedy that moves one of the nodes away from the port ``number``.

    A node that had another port before moves back to it. Otherwise a node that is not running moves, because it has
    lost the port to the other one. A node that still serves on an unknown port gets no new one: its clients use that.
    """
    nodes = sorted(port_by_node)
    former_numbers = {name: _former_port(node_of(cluster, name), port_by_node[name], used_numbers) for name in nodes}

    edited = {name for name in nodes if _is_edited_while_running(cluster, name, port_by_node[name])}

    def priority_to_move(name: str) -> tuple[bool, bool, bool, str]:
        had_other_port = former_numbers[name] > 0
        return had_other_port, not node_of(cluster, name).is_up, name in edited, name

    moving_node = max(nodes, key=priority_to_move)
    port = port_by_node[moving_node]
    if moving_node in edited and not former_numbers[moving_node]:
        task = (
            f"Edit {port.file} on {moving_node}: set the {port.purpose} port back to the one on which it still listens"
        )
        return Remedy(task, (Inspect(("ss", "-ltnp"), as_root=True, node=moving_node),))
    new_number = former_numbers[moving_node] or _next_free_number(number, used_numbers)
    change = f"set a {port.purpose} port that no other node on this host uses, such as {new_number}"
    return _move_port_remedy(moving_node, port, change, new_number)


def _nats_ports(config: NatsConfig) -> Iterator[_Port]:
    """Yield the client, WebSocket and route ports to which nats.config gives a fixed number."""
    listeners = (
        ("client", config.client),
        ("WebSocket", config.websocket),
        ("route", config.cluster.listen if config.cluster else None),
    )
    for purpose, listen in listeners:
        if listen is not None and listen.port > 0:
            yield _Port(purpose, listen.host, listen.port, listen.where)


def _ui_port(config: SymphonyConfig) -> _Port:
    where = next((setting.where for setting in config.settings if setting.path == ("network", "uiport")), config.path)
    return _Port("UI", None, config.ui_port or DEFAULT_UI_PORT, where)


def _configured_routes(config: NatsConfig) -> frozenset[tuple[str, int]]:
    routes = config.cluster.routes if config.cluster else ()
    return frozenset((route.host.lower(), route.port) for route in routes)


def _sockets(cluster: Cluster, name: str) -> frozenset[tuple[str, int]]:
    """Return the addresses that the running server of a node listens on."""
    node = node_of(cluster, name)
    if isinstance(node.server, Missing):
        return frozenset()
    server = node.server.value
    listeners = ((server.client_host, server.client_port), (server.cluster_host, server.cluster_port))
    return frozenset((host, port) for host, port in listeners if port)


def _all_on_one_host(routes_of_nodes: list[frozenset[tuple[str, int]]]) -> bool:
    """Tell whether the routes of all nodes lead to this machine, or to several ports of one host."""
    addresses = frozenset[tuple[str, int]]().union(*routes_of_nodes)
    hosts = {host for host, _ in addresses}
    # one address alone may be a list that was copied to the very node it leads to
    are_ports_of_one_host = len(hosts) == 1 and len(addresses) > 1
    return all(routes_of_nodes) and (hosts <= LOOPBACK_HOSTS or are_ports_of_one_host)


def _route_hosts(cluster: Cluster, name: str) -> frozenset[str]:
    """Return the hosts in the other nodes' routes to a node, without loopback addresses, which every host has."""
    return frozenset(host_of(address).lower() for address in route_addresses(cluster, name)) - LOOPBACK_HOSTS


def _listen_hosts(config: NatsConfig) -> frozenset[str]:
    """Return the addresses that a node listens on for others."""
    listeners = (config.client, config.cluster.listen if config.cluster else None)
    hosts = (
        frozenset(listener.host for listener in listeners if listener is not None and listener.host) - LOOPBACK_HOSTS
    )
    return frozenset(host for host in hosts if not _MISSPELLED_ADDRESS.fullmatch(host))
