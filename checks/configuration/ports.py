"""Ports: what the nodes of one host may not share."""

from __future__ import annotations

import re
from itertools import combinations

from msgspec import Struct
from msgspec.structs import replace
from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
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
    are_units_of_one_host,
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

_KEYS = {"client": "port", "WebSocket": "websocket.port"}


class _Port(Struct, frozen=True):
    what: str
    host: str | None
    port: int
    where: str


_LISTENING = tuple(f"{block}{key}" for block in ("", "websocket.", "cluster.") for key in ("host", "port", "listen"))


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
    nats = yield from require(cluster, lambda node: node.configured("cluster.routes", *_LISTENING))
    symphony = yield from require(cluster, lambda node: node.symphony_config)
    configs = {node: seen.value for node, seen in nats.items()}
    together = _all_on_one_host([_configured(config) for config in configs.values()])
    advertised = {node: _route_hosts(cluster, node) for node in configs}
    listening = {node: _listen_hosts(config) for node, config in configs.items()}
    sockets = {node: _sockets(cluster, node) for node in configs}
    ports = {node: [*_nats_ports(config)] for node, config in configs.items()}
    for node in configs.keys() & symphony.keys():
        ports[node].append(_ui_port(symphony[node].value))
    clashes: dict[int, dict[str, _Port]] = {}
    for one, other in combinations(configs, 2):
        is_one_host = together or are_units_of_one_host(node_of(cluster, one), node_of(cluster, other))
        if not (is_one_host or advertised[one] & advertised[other] or listening[one] & listening[other]):
            continue
        if sockets[one] & sockets[other]:
            continue  # both servers listen there, so they are on different hosts
        for mine in ports[one]:
            for theirs in ports[other]:
                if mine.port == theirs.port and (mine.host is None or theirs.host in {None, mine.host}):
                    clashes.setdefault(mine.port, {}).update({one: mine, other: theirs})
    used = {port.port for each in ports.values() for port in each}
    yield from _used_twice(ports, used)
    for number, clashing in sorted(clashes.items()):
        yield _clash(cluster, number, clashing, used)


def _free(above: int, used: set[int]) -> int:
    return next(each for each in range(above + 1, 65536) if each not in used)


def _used_twice(ports: Mapping[str, list[_Port]], used: set[int]) -> Iterator[Finding]:
    for node, every in sorted(ports.items()):
        for one, other in combinations(every, 2):
            if one.port == other.port and (one.host == other.host or None in {one.host, other.host}):
                yield _twice(node, one, other, _free(one.port, used))


def _twice(node: str, one: _Port, other: _Port, free: int) -> Finding:
    return node_finding(
        title=f"{node} uses port {one.port} twice ({one.what} and {other.what})",
        detail="Its server cannot start with this configuration.",
        subject=Subject("setting", f"port {one.port} of {node}"),
        evidence=(
            EvidenceEntry(node, port.where, "a unique port", f"{port.what} port {port.port}") for port in (one, other)
        ),
        remedies=_move(node, other, f"set another {other.what} port, such as {free}", free),
    )


def _move(node: str, port: _Port, change: str, free: int) -> Remedy:
    """Give a node another port: by an action where no other file names the port."""
    if port.what in _KEYS:
        return set_key((node,), _KEYS[port.what], str(free), change)
    return edit(
        "symphony.config" if port.what == "UI" else "nats.config",
        (node,),
        change + (", and change it in the routes of the other nodes" if port.what == "route" else ""),
        setting=SettingChange("network.uiport", "set", str(free)) if port.what == "UI" else None,
    )


def _former_port(node: Node, port: _Port, used: set[int]) -> int:
    """Return the port that a node had for the same purpose, if that is free; else 0."""
    client, websocket = last_ports(node)
    former = {"client": client, "WebSocket": websocket}.get(port.what)
    return former if former is not None and former not in used else 0


def _clash(cluster: Cluster, number: int, ports: dict[str, _Port], used: set[int]) -> Finding:
    nodes = tuple(sorted(ports))
    kinds = sorted({port.what for port in ports.values()})
    former = {node: _former_port(node_of(cluster, node), ports[node], used) for node in nodes}
    # the one that had another port, or else the one that lost this port, moves
    loser = max(nodes, key=lambda node: (former[node] > 0, not node_of(cluster, node).is_up, node))
    free = former[loser] or _free(number, used)
    moved = ports[loser]
    files = sorted({"symphony.config, as network.uiport" if kind == "UI" else "nats.config" for kind in kinds})
    finding = node_finding(
        title=f"{listing(nodes)} use the same port {number} on one host ({listing(kinds)})",
        detail=f"It is set in {listing(files)}. Only one node can listen on it, and the one that starts later fails.",
        subject=Subject("setting", f"port {number}"),
        evidence=(
            EvidenceEntry(node, port.where, "a unique port", f"{port.what} port {number}")
            for node, port in sorted(ports.items())
        ),
        remedies=_move(
            loser, moved, f"set a {moved.what} port that no other node on this host uses, such as {free}", free
        ),
    )
    # the route ports tell which address is which node, so the routes and the number of nodes cannot be judged
    return replace(finding, explains=("RT002", "QU003")) if kinds == ["route"] else finding


def _nats_ports(config: NatsConfig) -> Iterator[_Port]:
    listeners = (
        ("client", config.client),
        ("WebSocket", config.websocket),
        ("route", config.cluster.listen if config.cluster else None),
    )
    for what, listen in listeners:
        if listen is not None and listen.port > 0:
            yield _Port(what, listen.host, listen.port, listen.where)


def _ui_port(config: SymphonyConfig) -> _Port:
    where = next((each.where for each in config.settings if each.path == ("network", "uiport")), config.path)
    return _Port("UI", None, config.ui_port or DEFAULT_UI_PORT, where)


def _configured(config: NatsConfig) -> frozenset[tuple[str, int]]:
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


def _all_on_one_host(routes: list[frozenset[tuple[str, int]]]) -> bool:
    """Return whether the routes of all nodes lead to this machine, or to several ports of one host."""
    every = frozenset[tuple[str, int]]().union(*routes)
    hosts = {host for host, _ in every}
    # one address alone may be a list that was copied to the very node it leads to
    return all(routes) and (hosts <= LOOPBACK_HOSTS or (len(hosts) == 1 and len(every) > 1))


def _route_hosts(cluster: Cluster, name: str) -> frozenset[str]:
    """Return the hosts at which the others' routes find a node: of loopback every host has its own."""
    return frozenset(host_of(each).lower() for each in route_addresses(cluster, name)) - LOOPBACK_HOSTS


def _listen_hosts(config: NatsConfig) -> frozenset[str]:
    """Return the addresses that a node listens on for others."""
    listeners = (config.client, config.cluster.listen if config.cluster else None)
    hosts = frozenset(each.host for each in listeners if each is not None and each.host) - LOOPBACK_HOSTS
    return frozenset(host for host in hosts if not _MISSPELLED_ADDRESS.fullmatch(host))
