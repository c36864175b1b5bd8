"""Every way to break a lab, by name."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from types import MappingProxyType

from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import accounts, configuration, identity, nodes, routes, servers, storage, streams, tls
from symphony_doctor.lab.faults.common import MadeFault, names
from symphony_doctor.lab.servers import LabServers


class Fault(Struct, frozen=True):
    """A fault that can be made."""

    cause: Callable[..., Awaitable[MadeFault]]
    """takes the lab, the name of the node to break, and options"""
    least: int = 1
    """the nodes that it needs"""
    usual: int | None = 1
    """the index of the node to break if none is named; with ``None``, the name is then empty"""

    @property
    def name(self) -> str:
        """Return its name on the command line."""
        return self.cause.__name__.replace("_", "-")

    @property
    def description(self) -> str:
        """Return the first line of the docstring of ``cause``."""
        return (self.cause.__doc__ or "").partition("\n")[0]

    async def make(self, lab: LabServers, node: str | None = None, **options: str) -> MadeFault:
        """Break a lab. Raises ``LabError`` if it is too small, or has no such node."""
        all_nodes = names(lab)
        if len(all_nodes) < self.least:
            raise LabError(f"this fault needs a lab of {self.least} nodes or more, not {len(all_nodes)}")
        default_node = "" if self.usual is None else all_nodes[self.usual % len(all_nodes)]
        node_name = lab.node(node).name if node else default_node
        outcome = await self.cause(lab, node_name, **options)
        return replace(outcome, fault=self.name)


_ALL = (
    Fault(identity.wizard_per_node, least=2, usual=None),
    Fault(identity.config_drift, least=2),
    Fault(routes.cluster_name, least=2),
    Fault(routes.missing_route, least=3),
    Fault(routes.dead_node, least=2),
    Fault(routes.route_partition, least=3),
    Fault(accounts.missing_jwt, least=2),
    Fault(accounts.truncated_jwt),
    Fault(accounts.foreign_jwt),
    Fault(accounts.empty_jwt),
    Fault(streams.r1_bucket, least=3),
    Fault(streams.missing_stream_directory, least=3),
    Fault(streams.absent_replica, least=3),
    Fault(accounts.account_without_jetstream),
    Fault(accounts.stale_jwt, least=2),
    Fault(routes.unknown_route, least=2),
    Fault(routes.route_password, least=3),
    Fault(routes.foreign_cluster, least=2),
    Fault(routes.duplicate_server_name, least=2),
    Fault(routes.hung_node),
    Fault(routes.quorum_lost, least=2, usual=0),
    Fault(identity.operator_differs, least=2),
    Fault(identity.system_account_differs, least=2),
    Fault(identity.preload_differs, least=2),
    Fault(identity.wizard_showing, least=2),
    Fault(streams.system_bucket_missing),
    Fault(streams.jetstream_disabled, least=2),
    Fault(streams.ghost_peer, least=3, usual=-1),
    Fault(streams.removed_node_runs, least=3),
    Fault(streams.replica_not_replaced, least=4, usual=-1),
    Fault(tls.route_tls_one_side, least=3),
    Fault(tls.certificate_host, least=2),
    Fault(tls.certificate_expired, least=3),
    Fault(tls.certificate_expiring),
    Fault(servers.slow_consumers),
    Fault(servers.too_few_files, least=3),
    Fault(configuration.jetstream_limits, least=2),
    Fault(configuration.limit_not_set),
    Fault(configuration.resolver_memory, least=2),
    Fault(configuration.resolver_interval),
    Fault(configuration.port_clash, least=2),
    Fault(storage.orphan_data),
    Fault(nodes.reloaded),
    Fault(storage.bucket_nearly_full),
    Fault(storage.reserved_memory),
    Fault(storage.config_split, least=3),
    Fault(storage.store_shared, least=3),
    Fault(storage.replica_diverged, least=3),
    Fault(storage.stalled_mirror),
    Fault(storage.extra_replicas),
    Fault(nodes.ui_degraded),
    Fault(nodes.cluster_info),
    Fault(configuration.advertise_copied, least=2),
    Fault(configuration.config_pitfall),
)
FAULTS: Mapping[str, Fault] = MappingProxyType({fault.name: fault for fault in _ALL})
