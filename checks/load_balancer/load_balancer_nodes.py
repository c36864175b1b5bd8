"""Load balancers: every node is behind them, and nothing that is no node."""

from __future__ import annotations

from collections import Counter

from msgspec import Struct
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    PoolServer,
    RequestEffect,
    Service,
    Severity,
    State,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import node_finding, node_of

from ..common.wording import listing, verb
from .common import (
    SOURCE,
    PoolInFile,
    add,
    address_of,
    addresses,
    change,
    enable,
    pools_of,
    port_of,
)


@check(
    "LB001",
    name="lb-node-missing",
    severity=Severity.WARNING,
    needs=(Kind.LOAD_BALANCERS, Kind.LISTENERS),
    affects_requests=RequestEffect.NONE,
)
def lb_node_missing(cluster: Cluster) -> Iterator[Finding | Gap]:
    """A load balancer does not use one of the nodes, or forwards to an address that is not a node.

    What it means: a missing node receives no clients, even if another node fails. For an unknown address, clients wait
    for a timeout (specification, Load Balancing).

    How it is seen: the servers of each upstream or backend against the hosts and ports of the nodes. Hosts are the
    listen addresses, advertised addresses and route addresses of the nodes; names are not resolved. All single
    addresses are judged together, and only if no upstream with several servers leads there.

    What else it could be: the load balancer uses another address for a node, such as a published port of a container.

    By hand: add the missing node to the upstream, or remove the unknown address. Then reload.

    Verify: `symphony-doctor run` with --load-balancer shows no LB001.
    """
    gaps: list[Gap] = []
    for service in Service:
        pools, lacking = pools_of(cluster, service)
        gaps += lacking
        several = [[each] for each in pools if len(addresses(each.pool.servers)) > 1]
        for together in several or ([pools] if pools else []):
            found = _compare(cluster, service, together)
            gaps += found.gaps
            if found.is_fault:
                yield _node_missing(cluster, service, together, found)
    # a service that no load balancer forwards to is no fault, as long as another one is
    absent = [gap for gap in gaps if gap.missing.state is State.ABSENT]
    yield from dict.fromkeys(
        gap for gap in gaps if gap.missing.state is not State.ABSENT or len(absent) == len(Service)
    )


class _Comparison(Struct, frozen=True):
    """What is wrong with the servers of some pools: nodes that lack, how many of which, and strangers."""

    lacking: tuple[str, ...]
    vaguely: tuple[tuple[int, tuple[str, ...]], ...]
    strangers: tuple[PoolServer, ...]
    unused: tuple[PoolServer, ...]
    gaps: tuple[Gap, ...]

    @property
    def is_fault(self) -> bool:
        return bool(self.lacking or self.vaguely or self.strangers or self.unused)


def _compare(cluster: Cluster, service: Service, together: list[PoolInFile]) -> _Comparison:
    ports, unknown = known(cluster, lambda node: port_of(node, service))
    servers = {server.address.lower(): server for each in together for server in each.pool.servers}
    gaps = [
        Gap(None, Missing(State.UNREADABLE, f"{each.pool.title}: {each.pool.open_ended}", each.pool.where))
        for each in together
        if each.pool.open_ended
    ]
    gaps += (
        Gap(None, Missing(State.UNREADABLE, f"{server.where}: cannot determine the node behind {server.address}"))
        for server in servers.values()
        if server.port is None
    )
    used = [server for server in servers.values() if not server.unused]
    sure = {server.nodes[0] for server in servers.values() if len(server.nodes) == 1}
    groups = Counter(server.nodes for server in used if len(server.nodes) > 1)
    maybe = {node for nodes in groups for node in nodes}
    # as long as there may be more servers or more nodes than are known, what lacks or is strange cannot be told
    lacking = () if gaps else tuple(sorted(set(ports) - sure - maybe))
    vaguely = tuple((len(nodes) - count, nodes) for nodes, count in groups.items() if count < len(nodes) and not gaps)
    crowded = {nodes for nodes, count in groups.items() if count > len(nodes)}
    strangers = tuple(
        server for server in used if server.port is not None and (not server.nodes or server.nodes in crowded)
    )
    reached = {server.nodes[0] for server in used if len(server.nodes) == 1}
    unused = tuple(
        server
        for server in servers.values()
        if server.unused and len(server.nodes) == 1 and server.nodes[0] not in reached
    )
    return _Comparison(lacking, vaguely, () if unknown else strangers, unused, tuple(gaps))


def _node_missing(cluster: Cluster, service: Service, together: list[PoolInFile], found: _Comparison) -> Finding:
    first = together[0]
    name = first.pool.title if len(together) == 1 else f"The load balancer for the {service.value} port"
    said = []
    entries = []
    todo = []
    for node in found.lacking:
        address = address_of(node_of(cluster, node), service)
        listed = ", ".join(server.address for each in together for server in each.pool.servers)
        entries.append(EvidenceEntry(SOURCE, first.pool.where, f"{node}, at {address}", listed))
        todo.append(add(first, address, node))
    if found.lacking:
        said.append(f"does not use {listing(found.lacking)}")
    for count, nodes in found.vaguely:
        said.append(f"does not use {'one' if count == 1 else count} of {listing(nodes)}")
        entries.append(
            EvidenceEntry(SOURCE, first.pool.where, f"{len(nodes)} servers: {listing(nodes)}", f"{len(nodes) - count}")
        )
        todo.append("add the missing node")
    for why in dict.fromkeys(server.unused for server in found.unused):
        off = [server for server in found.unused if server.unused == why]
        said.append(f"does not use {listing(server.nodes[0] for server in off)} ({why})")
        entries += (EvidenceEntry(SOURCE, server.where, f"traffic to {server.nodes[0]}", why) for server in off)
        todo.append(enable(first, listing(server.address for server in off)))
    if found.strangers:
        shown = listing(server.address for server in found.strangers)
        maybe = any(server.nodes for server in found.strangers)
        strange = verb(len(found.strangers), "which is not a node", "which are not nodes")
        said.append(f"forwards to {shown}, {'not all of which are nodes' if maybe else strange}")
        expected = listing(address_of(node, service) for node in cluster.nodes)
        entries += (
            EvidenceEntry(SOURCE, server.where, f"a node's {service.value} port: {expected}", server.address)
            for server in found.strangers
        )
        todo.append(f"remove or correct {shown}")
    unused = tuple(server.nodes[0] for server in found.unused)
    return node_finding(
        title=f"{name} {' and '.join(said)}",
        detail="A node that is not used receives no clients, even if another node fails."
        if found.lacking or found.vaguely or found.unused
        else "Clients that are sent to an unknown address may fail or time out.",
        subject=Subject("setting", first.name if len(together) == 1 else f"{first.path}: {service.value} port"),
        nodes=sorted({*found.lacking, *unused}),
        evidence=entries,
        remedies=change(first, entries[0].where, "; ".join(todo)),
    )
