"""Load balancers: they must forward to every node, and to nothing else."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from typing import NamedTuple

from msgspec import Struct
from symphony_doctor.api import (
    Cluster,
    EvidenceEntry,
    EvidenceState,
    Finding,
    Gap,
    Iterator,
    Kind,
    Missing,
    PoolServer,
    RequestEffect,
    Service,
    Severity,
    Subject,
    check,
    known,
)
from symphony_doctor.internal_api import by_key, node_finding, node_of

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
        pools, pool_gaps = pools_of(cluster, service)
        gaps += pool_gaps
        # each group must reach all nodes: a pool with several servers, or else all single addresses together
        for pool_group in _groups_to_judge(pools):
            coverage = _compare(cluster, service, pool_group)
            gaps += coverage.gaps
            if coverage.is_fault:
                yield _coverage_finding(cluster, service, pool_group, coverage)
    # each service that no load balancer forwards to has one ABSENT gap. Report these only if all services have one
    is_nothing_forwarded = sum(gap.missing.state is EvidenceState.ABSENT for gap in gaps) == len(Service)
    yield from dict.fromkeys(
        gap for gap in gaps if gap.missing.state is not EvidenceState.ABSENT or is_nothing_forwarded
    )


def _groups_to_judge(pools: list[PoolInFile]) -> list[list[PoolInFile]]:
    """Return the groups of pools that must each reach all nodes: each pool with several servers, else all together."""
    balancing_pools = [placed for placed in pools if len(addresses(placed.pool.servers)) > 1]
    if balancing_pools:
        return [[placed] for placed in balancing_pools]
    return [pools] if pools else []


class _NodeCoverage(Struct, frozen=True):
    """How the servers of some pools differ from the nodes of the cluster."""

    missing_nodes: tuple[str, ...]
    missing_among: tuple[tuple[int, tuple[str, ...]], ...]
    """How many nodes are missing among some nodes that the addresses of the servers do not tell apart."""
    unknown_servers: tuple[PoolServer, ...]
    """The servers that are not nodes."""
    disabled_servers: tuple[PoolServer, ...]
    """The servers that get no traffic, although no other server leads to their node."""
    gaps: tuple[Gap, ...]

    @property
    def lacks_nodes(self) -> bool:
        return bool(self.missing_nodes or self.missing_among or self.disabled_servers)

    @property
    def is_fault(self) -> bool:
        return self.lacks_nodes or bool(self.unknown_servers)


def _compare(cluster: Cluster, service: Service, pools: list[PoolInFile]) -> _NodeCoverage:
    """Compare the servers of some load balancer pools with the nodes that have a port for ``service``.

    No node counts as missing while the pools may have servers that the doctor does not know. Likewise, no server
    counts as unknown while the port of a node is unknown, because the server could be that node.
    """
    ports, unknown_ports = known(cluster, lambda node: port_of(node, service))
    servers = list({server.address.lower(): server for server in _servers_of(pools)}.values())
    # the reasons why the pools may have servers that the doctor does not know
    gaps = _gaps_of_pools(pools, servers)
    return _NodeCoverage(
        missing_nodes=() if gaps else _nodes_without_server(set(ports), servers),
        missing_among=() if gaps else _groups_with_too_few_servers(servers),
        unknown_servers=() if unknown_ports else _servers_without_node(servers),
        disabled_servers=_disabled_servers(servers),
        gaps=gaps,
    )


def _count_ambiguous_servers(servers: list[PoolServer]) -> Counter[tuple[str, ...]]:
    """Count the enabled servers whose address fits several nodes, by the group of nodes that it fits."""
    return Counter(server.nodes for server in servers if not server.unused and len(server.nodes) > 1)


def _nodes_without_server(nodes: set[str], servers: list[PoolServer]) -> tuple[str, ...]:
    """Return those of ``nodes`` that no server of a pool can stand for."""
    listed_nodes = {server.nodes[0] for server in servers if len(server.nodes) == 1}
    possibly_listed_nodes = set(chain.from_iterable(_count_ambiguous_servers(servers)))
    return tuple(sorted(nodes - listed_nodes - possibly_listed_nodes))


def _groups_with_too_few_servers(servers: list[PoolServer]) -> tuple[tuple[int, tuple[str, ...]], ...]:
    """Return how many servers are missing for each group of nodes that the addresses cannot tell apart, with the group.

    For example, if two servers each fit any of three nodes, one node is missing, although it is unknown which one.
    """
    counts = _count_ambiguous_servers(servers)
    return tuple((len(nodes) - count, nodes) for nodes, count in counts.items() if count < len(nodes))


def _servers_without_node(servers: list[PoolServer]) -> tuple[PoolServer, ...]:
    """Return the enabled servers with a known port that fit no node, or fit a group with more servers than nodes."""
    overfull_groups = {nodes for nodes, count in _count_ambiguous_servers(servers).items() if count > len(nodes)}
    candidates = (server for server in servers if not server.unused and server.port is not None)
    return tuple(server for server in candidates if not server.nodes or server.nodes in overfull_groups)


def _disabled_servers(servers: list[PoolServer]) -> tuple[PoolServer, ...]:
    """Return the servers that get no traffic, and whose node is not reached through another server either."""
    unambiguous = [server for server in servers if len(server.nodes) == 1]
    reached_nodes = {server.nodes[0] for server in unambiguous if not server.unused}
    return tuple(server for server in unambiguous if server.unused and server.nodes[0] not in reached_nodes)


def _servers_of(pools: list[PoolInFile]) -> Iterator[PoolServer]:
    return chain.from_iterable(placed.pool.servers for placed in pools)


def _gaps_of_pools(pools: list[PoolInFile], servers: list[PoolServer]) -> tuple[Gap, ...]:
    """Return a gap for each pool whose file may not list all servers, and for each server with an unknown port."""
    open_pools = [
        Missing(EvidenceState.UNREADABLE, f"{placed.pool.title}: {placed.pool.open_ended}", placed.pool.where)
        for placed in pools
        if placed.pool.open_ended
    ]
    unclear_servers = [
        Missing(EvidenceState.UNREADABLE, f"{server.where}: cannot determine the node behind {server.address}")
        for server in servers
        if server.port is None
    ]
    return tuple(Gap(None, missing) for missing in (*open_pools, *unclear_servers))


class _Flaw(NamedTuple):
    """One flaw of a pool: a ``clause`` for the title, its evidence, and the changes as imperative clauses."""

    clause: str
    evidence: list[EvidenceEntry]
    changes: list[str]


def _coverage_finding(cluster: Cluster, service: Service, pools: list[PoolInFile], coverage: _NodeCoverage) -> Finding:
    """Return one finding for all flaws of some pools, with one edit of the first pool's file as its remedy."""
    first = pools[0]
    flaws = [
        *_missing_node_flaws(cluster, service, pools, coverage),
        *_disabled_flaws(first, coverage.disabled_servers),
    ]
    if coverage.unknown_servers:
        flaws.append(_unknown_servers_flaw(cluster, service, coverage.unknown_servers))
    evidence = list(chain.from_iterable(flaw.evidence for flaw in flaws))
    changes = chain.from_iterable(flaw.changes for flaw in flaws)
    if coverage.lacks_nodes:
        detail = "A node that is not used receives no clients, even if another node fails."
    else:
        detail = "Clients that are sent to an unknown address may fail or time out."
    name = first.pool.title if len(pools) == 1 else f"The load balancer for the {service.value} port"
    disabled_nodes = (server.nodes[0] for server in coverage.disabled_servers)
    return node_finding(
        title=f"{name} {' and '.join(flaw.clause for flaw in flaws)}",
        detail=detail,
        subject=Subject("setting", first.name if len(pools) == 1 else f"{first.path}: {service.value} port"),
        nodes=sorted({*coverage.missing_nodes, *disabled_nodes}),
        evidence=evidence,
        remedies=change(first, evidence[0].where, "; ".join(changes)),
    )


def _missing_node_flaws(
    cluster: Cluster, service: Service, pools: list[PoolInFile], coverage: _NodeCoverage
) -> Iterator[_Flaw]:
    """Yield a flaw for the nodes that some pools do not list, and one for each ambiguous set with too few servers.

    A set of nodes is ambiguous if the addresses in the pools do not tell its nodes apart. Then only the number of
    missing nodes is known, not their names. The evidence and the changes refer to the first pool.
    """
    first = pools[0]
    if coverage.missing_nodes:
        listed = ", ".join(server.address for server in _servers_of(pools))
        evidence = []
        changes = []
        for node in coverage.missing_nodes:
            address = address_of(node_of(cluster, node), service)
            evidence.append(EvidenceEntry(SOURCE, first.pool.where, f"{node}, at {address}", listed))
            changes.append(add(first, address, node))
        yield _Flaw(f"does not use {listing(coverage.missing_nodes)}", evidence, changes)
    for missing_count, nodes in coverage.missing_among:
        how_many = "one" if missing_count == 1 else missing_count
        expected = f"{len(nodes)} servers: {listing(nodes)}"
        entry = EvidenceEntry(SOURCE, first.pool.where, expected, f"{len(nodes) - missing_count}")
        yield _Flaw(f"does not use {how_many} of {listing(nodes)}", [entry], ["add the missing node"])


def _disabled_flaws(pool: PoolInFile, disabled_servers: tuple[PoolServer, ...]) -> Iterator[_Flaw]:
    """Yield a flaw for each reason for which listed servers get no traffic."""
    for reason, servers in by_key((server.unused, server) for server in disabled_servers).items():
        yield _Flaw(
            f"does not use {listing(server.nodes[0] for server in servers)} ({reason})",
            [EvidenceEntry(SOURCE, server.where, f"traffic to {server.nodes[0]}", reason) for server in servers],
            [enable(pool, listing(server.address for server in servers))],
        )


def _unknown_servers_flaw(cluster: Cluster, service: Service, servers: tuple[PoolServer, ...]) -> _Flaw:
    """Return the flaw of a pool that forwards to addresses which are not those of nodes."""
    unknown_addresses = listing(server.address for server in servers)
    # a server that fits some nodes is here because more servers have such an address than there are such nodes
    may_some_be_nodes = any(server.nodes for server in servers)
    if may_some_be_nodes:
        fault = "not all of which are nodes"
    else:
        fault = verb(len(servers), "which is not a node", "which are not nodes")
    node_addresses = listing(address_of(node, service) for node in cluster.nodes)
    expected = f"a node's {service.value} port: {node_addresses}"
    return _Flaw(
        f"forwards to {unknown_addresses}, {fault}",
        [EvidenceEntry(SOURCE, server.where, expected, server.address) for server in servers],
        [f"remove or correct {unknown_addresses}"],
    )
