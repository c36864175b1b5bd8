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
    EvidenceState,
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
    is_address,
    known,
)

LABELS = "Traefik labels"
"""The program of pools that Traefik makes of labels of containers."""

SOURCE = "load balancer"
"""The source of evidence from a load balancer, in the place of a node's name."""


class PoolInFile(Struct, frozen=True):
    """A pool of servers, with the path of its file and the program that reads the file."""

    path: str
    program: str
    pool: Pool

    @property
    def name(self) -> str:
        """Return what identifies the pool among all files."""
        return f"{self.path}: {self.pool.title}"


def pools_of(cluster: Cluster, service: Service) -> tuple[list[PoolInFile], list[Gap]]:
    """Return the pools of the load balancers that lead to one service of the nodes, and the gaps in that list.

    A pool is a group of servers behind a load balancer. A gap is a reason why the list may be incomplete: a file was
    not read, a file forwards to an unknown target, a node's port is unknown, or no pool leads to the service at all.
    """
    pools: list[PoolInFile] = []
    gaps: list[Gap] = []
    unknown_targets: list[Gap] = []
    for balancer in cluster.load_balancers.get():
        if isinstance(balancer.content, Missing):
            gaps.append(Gap(None, balancer.content))
            continue
        unknown_targets += _unknown_targets(balancer.content.value)
        pools += _used_pools(balancer.path, balancer.content.value, service)
    # if the pools of the service were found, an unknown target is assumed to belong to another application
    if not _are_known_to_be_used(pools):
        gaps += unknown_targets
    _, unknown_ports = known(cluster, lambda node: port_of(node, service))
    gaps += unknown_ports
    if not pools and not gaps:
        why = f"none of the given load balancers forwards to a {service.value} port"
        gaps.append(Gap(None, Missing(EvidenceState.ABSENT, why)))
    return pools, gaps


def _unknown_targets(balancing: Balancing) -> list[Gap]:
    """Return a gap for each place and each pool in a load balancer's file whose target could not be worked out."""
    missing_services = [pool.service for pool in balancing.pools if isinstance(pool.service, Missing)]
    # an absent service is not unknown: it means that the pool belongs to another application
    unknown_services = [missing for missing in missing_services if not missing.is_absence]
    return [Gap(None, missing) for missing in (*balancing.undecided, *unknown_services)]


def _used_pools(path: str, balancing: Balancing, service: Service) -> list[PoolInFile]:
    """Return the pools in the file at ``path`` that lead to ``service`` and that the load balancer uses."""
    return [
        PoolInFile(path, balancing.program, pool)
        for pool in balancing.pools
        if not isinstance(pool.service, Missing) and pool.service.value is service and is_used(pool, balancing)
    ]


def _are_known_to_be_used(pools: list[PoolInFile]) -> bool:
    """Tell whether there is at least one pool, and the files show for each pool what forwards to it."""
    return bool(pools) and all(pool_in_file.pool.used_by for pool_in_file in pools)


def forwardings(pools: Iterable[PoolInFile]) -> list[tuple[PoolInFile, Forwarding]]:
    """Return each place that forwards to one of the pools, with its pool."""
    pairs: list[tuple[PoolInFile, Forwarding]] = []
    for placed in pools:
        pairs += ((placed, forwarding) for forwarding in placed.pool.used_by)
    return pairs


def addresses(servers: Iterable[PoolServer]) -> set[str]:
    """Return the addresses of servers, each once: a server that is named twice is one."""
    return {server.address.lower() for server in servers}


def is_used(pool: Pool, balancing: Balancing) -> bool:
    """Return whether traffic may reach a pool; a file of upstreams alone is used by one that was not given."""
    return bool(pool.used_by or balancing.undecided) or not any(other.used_by for other in balancing.pools)


def port_of(node: Node, service: Service) -> Evidence[int]:
    """Return the port of a node's service."""
    if isinstance(node.listeners, Missing):
        return node.listeners
    listeners: Listeners = node.listeners.value
    return {Service.UI: listeners.ui, Service.WEBSOCKET: listeners.websocket, Service.NATS: listeners.client}[service]


def address_of(node: Node, service: Service) -> str:
    """Return the address to write for a node: its host where one is known beside loopback, and the port."""
    port = port_of(node, service)
    hosts = node.listeners.value.hosts if isinstance(node.listeners, Seen) else ()
    outside_hosts = [host for host in hosts if host not in LOOPBACK_HOSTS]
    # a name is what others call the node by; an address may be of one interface among several
    host_names = [host for host in outside_hosts if not is_address(host)]
    best_host, *_ = (*host_names, *outside_hosts, *hosts, node.name)
    host = f"[{best_host}]" if ":" in best_host else best_host
    return f"{host}:{port.value}" if isinstance(port, Seen) else host


def add(placed: PoolInFile, address: str, node: str) -> str:
    """Return how a node gets into a pool, as a clause with an imperative."""
    return f"give {node} the same labels" if placed.program == LABELS else f"add {address} ({node})"


def enable(placed: PoolInFile, servers: str) -> str:
    """Return how servers that a pool has and does not use get traffic."""
    if placed.program == LABELS:
        return f"correct the labels of {servers}"
    return f"enable {servers} again, if its maintenance is over"


def change(placed: PoolInFile, where: str, what: str) -> Remedy:
    """Return the remedy that edits a load balancer's file, tests it, and reloads it without dropping connections.

    ``where`` is the place as ``FILE:LINE``, and ``what`` is the change as an imperative clause. A change of Traefik
    labels needs new containers instead of a reload.
    """
    file, _, line = where.rpartition(":")
    config_path = NodePath(placed.path)
    test_commands: dict[str, tuple[str | NodePath, ...]] = {
        "nginx": ("nginx", "-t"),
        "HAProxy": ("haproxy", "-c", "-f", config_path),
        "Caddy": ("caddy", "validate", "--adapter", "caddyfile", "--config", config_path),
    }
    # the change names no key, only the line at which to open the file. SOURCE stands for the load balancer's host
    edit = Edit((file,), SettingChange("", line=int(line) if line.isdecimal() else 0), node=SOURCE)
    if placed.program == LABELS:
        recreate = "Run `docker compose up -d --no-deps SERVICE` for one node at a time, while all others are healthy"
        cost = "It recreates the container, which keeps only the data on its volumes"
        return Remedy(f"Edit {where}: {what}", (edit,), Risk.DISRUPTIVE, follow_ups=(recreate,), costs=(cost,))
    test_command = test_commands.get(placed.program)
    if test_command is None:
        # Traefik loads a dynamic configuration as soon as it is written
        return Remedy(f"Edit {where} on the load balancer: {what}", (edit,), Risk.SAFE)
    # joined to the test on one line, so that a file that fails the test is not loaded
    reload = Run(("systemctl", "reload", placed.program.lower()), as_root=True, node=SOURCE, is_joined=True)
    return Remedy(
        f"Edit {where} on the load balancer: {what}",
        (edit, Run(test_command, as_root=True, node=SOURCE), reload),
        Risk.SAFE,
        follow_ups=("Test the file, and reload",),
    )
