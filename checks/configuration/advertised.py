"""The addresses that servers tell clients and each other to connect to."""

from __future__ import annotations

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
    require,
    route_addresses,
)

from ..common.causes import on_same_node
from ..common.settings import setting_of
from ..common.wording import listing, verb
from ..remedies.commands import edit

_Address = tuple[str, int | None]


@check(
    "CF012",
    name="advertise-address",
    severity=Severity.WARNING,
    needs=(Kind.NATS_CONFIG,),
    explained_by=on_same_node("ID008", "ID009", "ID004", "RT004"),
)
def advertise_address(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A node advertises the client or route address of another node.

    What it means: a server sends its clients the addresses of the other servers. If several nodes advertise one
    address, a client that loses its server cannot connect to another one. The same is true for routes between servers.

    How it is seen: client_advertise and cluster.advertise in nats.config, or the first of the connect_urls in a
    server's greeting. The port and the host in the routes show which node the address belongs to.

    What else it could be: nothing. All nodes may advertise the address of a load balancer to clients.

    By hand: set client_advertise or cluster.advertise to the node's own address, and restart the node. Without this
    setting a server advertises the addresses that it listens on.

    Verify: the greeting of each server (`nc HOST PORT`) lists the addresses of all nodes in connect_urls.
    """
    yield from require(cluster, lambda node: node.configured("client_advertise", "cluster.advertise"))
    owners = {node.name: _client_addresses(cluster, node) for node in cluster.nodes}
    found: dict[tuple[str, str], list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        advertised = _advertised(node)
        if advertised is None:
            continue
        text, where = advertised
        address = _split(text, _client_port(node))
        others = [name for name, own in owners.items() if address in own]
        others = others or [each.name for each in cluster.nodes if _interface(each) == address]
        if len(others) == 1 and others[0] != node.name:
            expected = next((format_address(host, port) for host, port in owners[node.name] if port), _OWN)
            found.setdefault((others[0], text), []).append(EvidenceEntry(node.name, where, expected, text))
    for (other, text), entries in sorted(found.items()):
        nodes = tuple(entry.source for entry in entries)
        yield node_finding(
            title=f"{listing(nodes)} {verb(len(nodes), 'advertises', 'advertise')} the client address of {other}",
            detail=f"It is {text}. If {other} fails, clients that have received it may be unable to reconnect.",
            subject=Subject("setting", "nats.config/client_advertise"),
            evidence=entries,
            remedies=_advertise_own("client_advertise", entries),
        )
    yield from _same_route_address(cluster)


def _same_route_address(cluster: Cluster) -> Iterator[Finding]:
    by_address: dict[_Address, list[EvidenceEntry]] = {}
    for node in cluster.nodes:
        block = node.nats_config.value.cluster if isinstance(node.nats_config, Seen) else None
        if block is not None and block.advertise is not None:
            address = _split(block.advertise.value, block.listen.port if block.listen else None)
            own = f"{block.listen.host}:{block.listen.port}" if block.listen and block.listen.host else _OWN
            entry = EvidenceEntry(node.name, block.advertise.where, own, block.advertise.value)
            by_address.setdefault(address, []).append(entry)
    for _, entries in sorted(by_address.items(), key=lambda item: item[1][0].source):
        # the node whose own address it is has the right one
        wrong = [entry for entry in entries if entry.expected != entry.actual]
        if len(entries) > 1 and wrong:
            everyone = listing([entry.source for entry in entries])
            yield node_finding(
                title=f"{everyone} advertise the same route address: {entries[0].actual}",
                detail="With this cluster.advertise, a server that learns of them from a peer will reach only one.",
                subject=Subject("setting", "nats.config/cluster.advertise"),
                evidence=wrong,
                remedies=_advertise_own("cluster.advertise", wrong),
            )


_OWN = "the node's own address"


def _advertise_own(key: str, entries: list[EvidenceEntry]) -> Remedy:
    changes = {
        entry.source: (SettingChange(key) if entry.expected == _OWN else SettingChange(key, "set", entry.expected),)
        for entry in entries
    }
    advertised = [f"{entry.expected} on {entry.source}" for entry in entries if entry.expected != _OWN]
    return edit(
        "nats.config",
        changes,
        f"set {key} to the node's own address" + (f" ({', '.join(advertised)})" if advertised else ""),
        setting=changes,
        is_choice=False,
    )


def _advertised(node: Node) -> tuple[str, str] | None:
    """Return the client address that a node advertises, and where that is seen: the server's own word comes first."""
    if isinstance(node.greeting, Seen):
        # a server lists its own address before those of the others, and none where it is not to advertise any
        urls = node.greeting.value.connect_urls
        return (urls[0], "connect_urls") if urls else None
    setting = setting_of(node, "client_advertise")
    return (setting.shown, setting.where) if setting is not None and not setting.secret else None


def _interface(node: Node) -> _Address | None:
    """Return the address that a server advertises without the setting: that of its own interface."""
    config = node.configured("client_advertise")
    own = _advertised(node)
    is_default = isinstance(config, Seen) and setting_of(node, "client_advertise") is None
    return _split(own[0], _client_port(node)) if is_default and own is not None else None


def _client_port(node: Node) -> int | None:
    """Return the client port of a node. VARZ comes last: it has the port that the server advertises."""
    listen = node.nats_config.value.client if isinstance(node.nats_config, Seen) else None
    if listen is not None:
        return listen.port
    reached = _split(node.client_url, None)[1] if node.client_url is not None else None
    return reached or (node.server.value.client_port if isinstance(node.server, Seen) else None)


def _client_addresses(cluster: Cluster, node: Node) -> tuple[_Address, ...]:
    """Return the client addresses of a node: its port at the hosts that it listens on and that routes to it name.

    The host by which the doctor reached it is not among them: it may be that of a load balancer. Neither is that in
    VARZ, which is the one that the server advertises.
    """
    port = _client_port(node)
    hosts: list[str | None] = [_split(each, None)[0] for each in route_addresses(cluster, node.name)]
    if isinstance(node.nats_config, Seen):
        listen = node.nats_config.value.client
        hosts.append(listen.host if listen is not None else None)
    return tuple(dict.fromkeys((host.lower(), port) for host in hosts if host and host not in ALL_INTERFACES and port))


def _split(text: str, default: int | None) -> _Address:
    return host_port(text, default) or (text.lower(), default)
