"""Commands that examine the network between two nodes."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import AnyStep, Cluster, Inspect, Iterator, Node
from symphony_doctor.internal_api import items_of, node_of

from ..common.route_targets import address_of, host_of
from .commands import is_host, probe_address


def port_probes(cluster: Cluster, target: Node, source: Node) -> Iterator[AnyStep]:
    """Yield the command that tries the route port of a node from another one, where its address is known."""
    address = address_of(cluster, target.name)
    if address is not None:
        yield replace(probe_address(address), node=source.name)


def pings(cluster: Cluster, pair: tuple[str, ...]) -> Iterator[AnyStep]:
    """Yield the command that shows packet loss from one node to another, where its address is known."""
    for name in pair:
        for route in items_of(node_of(cluster, name).configured_routes):
            host = host_of(route.address)
            if set(route.targets) & set(pair) - {name} and is_host(host):
                yield Inspect(("ping", "-c", "100", "-i", "0.2", host), is_inside=True, node=name)
                return
