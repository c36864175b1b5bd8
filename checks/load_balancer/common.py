"""Functions that checks of load balancers share: pools by service, and file changes."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from symphony_doctor.api import (
    LOOPBACK_HOSTS,
    Balancing,
    Cluster,
    Edit,
    Evidence,
    Forwarding,
    Gap,
    Listeners,
    Missing,
    Node,
    NodePath,
    Pool,
    PoolServer,
    Remedy,
    Risk,
    Run,
    Seen,
    Service,
    SettingChange,
    State,
    is_address,
    known,
)

LABELS = "Traefik labels"
"""The program of pools that Traefik makes of labels of containers."""

SOURCE = "load balancer"
"""Who says so, in the evidence of findings."""


class PoolInFile(Struct, frozen=True):
    """A pool, and the file and program it is of."""

    path: str
    program: str
    pool: Pool

    @property
    def name(self) -> str:
        """Return what identifies the pool among all files."""
        return f"{self.path}: {self.pool.title}"


def pools_of(cluster: Cluster, service: Service) -> tuple[list[PoolInFile], list[Gap]]:
    """Return the pools that lead to one service of the nodes, and what kept others from being told.

    That no pool leads there is a gap too: nothing can be said of what is not in the files. Where some do, and
    their users are known, a place that leads to something unknown is taken for one of another application.
    """
    found: list[PoolInFile] = []
    gaps: list[Gap] = []
    unclear: list[Gap] = []
    for balancer in cluster.load_balancers.get():
        if isinstance(balancer.content, Missing):
            gaps.append(Gap(None, balancer.content))
            continue
        balancing = balancer.content.value
        unclear += (Gap(None, missing) for missing in balancing.undecided)
        for pool in balancing.pools:
            if isinstance(pool.service, Missing):
                if not pool.service.is_absence:
                    unclear.append(Gap(None, pool.service))
            elif pool.service.value is service and is_used(pool, balancing):
                found.append(PoolInFile(balancer.path, balancing.program, pool))
    is_clear = bool(found) and all(each.pool.used_by for each in found)
    gaps += () if is_clear else unclear
    gaps += known(cluster, lambda node: port_of(node, service))[1]
    if not found and not gaps:
        gaps.append(
            Gap(None, Missing(State.ABSENT, f"none of the given load balancers forwards to a {service.value} port"))
        )
    return found, gaps


def forwardings(pools: Iterable[PoolInFile]) -> list[tuple[PoolInFile, Forwarding]]:
    """Return each place that forwards to one of the pools, with its pool."""
    return [(placed, each) for placed in pools for each in placed.pool.used_by]


def addresses(servers: Iterable[PoolServer]) -> set[str]:
    """Return the addresses of servers, each once: a server that is named twice is one."""
    return {server.address.lower() for server in servers}


def is_used(pool: Pool, balancing: Balancing) -> bool:
    """Return whether traffic may reach a pool; a file of upstreams alone is used by one that was not given."""
    return bool(pool.used_by or balancing.undecided) or not any(each.used_by for each in balancing.pools)


def port_of(node: Node, service: Service) -> Evidence[int]:
    """Return the port of a node's service."""
    if isinstance(node.listeners, Missing):
        return node.listeners
    heard: Listeners = node.listeners.value
    return {Service.UI: heard.ui, Service.WEBSOCKET: heard.websocket, Service.NATS: heard.client}[service]


def address_of(node: Node, service: Service) -> str:
    """Return the address to write for a node: its host where one is known beside loopback, and the port."""
    port = port_of(node, service)
    hosts = node.listeners.value.hosts if isinstance(node.listeners, Seen) else ()
    outside = [host for host in hosts if host not in LOOPBACK_HOSTS]
    # a name is what others call the node by; an address may be of one interface among several
    host = next((each for each in outside if not is_address(each)), (*outside, *hosts, node.name)[0])
    shown = f"[{host}]" if ":" in host else host
    return f"{shown}:{port.value}" if isinstance(port, Seen) else shown


def add(placed: PoolInFile, address: str, node: str) -> str:
    """Return how a node gets into a pool, as a clause with an imperative."""
    return f"give {node} the same labels" if placed.program == LABELS else f"add {address} ({node})"


def enable(placed: PoolInFile, servers: str) -> str:
    """Return how servers that a pool has and does not use get traffic."""
    if placed.program == LABELS:
        return f"correct the labels of {servers}"
    return f"enable {servers} again, if its maintenance is over"


def change(placed: PoolInFile, where: str, what: str) -> Remedy:
    """Edit the load balancer's file where it stands, test it, and reload without dropping connections."""
    file, _, line = where.rpartition(":")
    name = NodePath(placed.path)
    tests: dict[str, tuple[str | NodePath, ...]] = {
        "nginx": ("nginx", "-t"),
        "HAProxy": ("haproxy", "-c", "-f", name),
        "Caddy": ("caddy", "validate", "--adapter", "caddyfile", "--config", name),
    }
    edit = Edit((file,), SettingChange("", line=int(line) if line.isdecimal() else 0), node=SOURCE)
    if placed.program == LABELS:
        recreate = "Run `docker compose up -d --no-deps SERVICE` for one node at a time, while all others are healthy"
        cost = "It recreates the container, which keeps only the data on its volumes"
        return Remedy(f"Edit {where}: {what}", (edit,), Risk.DISRUPTIVE, follow_ups=(recreate,), costs=(cost,))
    test = tests.get(placed.program)
    if test is None:
        # Traefik loads a dynamic configuration as soon as it is written
        return Remedy(f"Edit {where} on the load balancer: {what}", (edit,), Risk.SAFE)
    reload = Run(("systemctl", "reload", placed.program.lower()), as_root=True, node=SOURCE, is_joined=True)
    return Remedy(
        f"Edit {where} on the load balancer: {what}",
        (edit, Run(test, as_root=True, node=SOURCE), reload),
        Risk.SAFE,
        follow_ups=("Test the file, and reload",),
    )
