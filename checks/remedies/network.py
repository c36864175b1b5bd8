"""Commands that examine the network between two nodes."""

from __future__ import annotations

from msgspec.structs import replace
from symphony_doctor.api import AnyStep, Cluster, Inspect, Iterator, Node, Remedy
from symphony_doctor.internal_api import items_of, namespace_of, node_of

from ..common.route_targets import address_of, host_of
from .commands import is_host, probe_address

_ADVICE = {
    "a name does not resolve": "Add {peer} to DNS or to /etc/hosts on {node}, or correct it in cluster.routes",
    "the DNS server fails": "Repair the DNS server in /etc/resolv.conf of {node}, or add {peer} to /etc/hosts",
    "connection refused": "Check that a server listens on {peer}, and that no firewall rejects {node}",
    "i/o timeout": "Open {peer} for {node} in firewalls and security groups",
}
_ADVICE_FOR_PODS = {
    "a name does not resolve": "Check that the pod and the headless Service in {peer} exist, or correct cluster.routes",
    "the DNS server fails": "Check the DNS service of Kubernetes, and that no NetworkPolicy keeps {node} from it",
    "connection refused": "Check that a server listens on {peer}",
    "i/o timeout": "Check that no NetworkPolicy blocks {peer} for {node}",
}


def dial_failure(cluster: Cluster, node: str, peer: str, cause: str = "no such host") -> tuple[str, Remedy]:
    """Return the reason why ``node`` cannot connect to the route address ``peer``, and the remedy.

    ``cause`` is the error of the connection, and is returned as the reason. But a ``peer`` without a port means that
    the DNS lookup of that host failed: then the reason distinguishes an unknown name from a failing DNS server.
    """
    has_port = peer.rpartition(":")[2].isdigit()
    if has_port:
        probe = probe_address(peer)
    else:
        cause = "a name does not resolve" if cause == "no such host" else "the DNS server fails"
        host_arguments = (peer,) if is_host(peer) else ("--", peer)
        probe = Inspect(("getent", "hosts", *host_arguments), is_inside=True)
    if namespace_of(cluster, node):
        advice = _ADVICE_FOR_PODS.get(cause, "Check the network of the pods from {node} to {peer}")
    else:
        advice = _ADVICE.get(cause, "Check the routing and the firewalls from {node} to {peer}")
    return cause, Remedy(advice.format(node=node, peer=peer), (replace(probe, node=node),))


def port_probes(cluster: Cluster, target: Node, source: Node) -> Iterator[AnyStep]:
    """Yield the command that tries the route port of ``target`` from ``source``, if the address is known."""
    address = address_of(cluster, target.name)
    if address is not None:
        yield replace(probe_address(address), node=source.name)


def pings(cluster: Cluster, pair: tuple[str, ...]) -> Iterator[AnyStep]:
    """Yield one command that shows the packet loss between two nodes, if either has a route to the other."""
    for name in pair:
        for route in items_of(node_of(cluster, name).configured_routes):
            host = host_of(route.address)
            leads_to_partner = any(target in pair and target != name for target in route.targets)
            if leads_to_partner and is_host(host):
                yield Inspect(("ping", "-c", "100", "-i", "0.2", host), is_inside=True, node=name)
                return
