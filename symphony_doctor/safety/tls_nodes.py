"""The TLS files of the nodes of a cluster, with the hosts for which they must be valid."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, ConfiguredRoute, Node
from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.tls_files import TlsNode
from symphony_doctor.safety.node_identity import route_host
from symphony_doctor.safety.tls_repair import TlsRepair, has_wrong_name, tls_repair


def tls_nodes(cluster: Cluster) -> dict[str, TlsNode]:
    """Return by name the nodes whose TLS files were read."""
    nodes = {}
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen) and node.nats_config.value.tls_files is not None:
            nodes[node.name] = TlsNode(node.name, route_host(cluster, node), node.nats_config.value.tls_files)
    return nodes


def tls_repair_of(cluster: Cluster, node: Node) -> TlsRepair:
    """Return the repair of the files that the present tls block of a node names."""
    peers = tls_nodes(cluster)
    tls_node = peers.pop(node.name, None)
    return TlsRepair({}) if tls_node is None else tls_repair(tls_node, list(peers.values()), cluster.observed_at)


def is_trusted_by_no_node(cluster: Cluster, node: TlsNode) -> bool:
    """Tell whether each CA file that was read rejects the certificate file of a node. False if one is unknown."""
    trusts = [other.files.trust for other in tls_nodes(cluster).values()]
    return all(trust.accepted and not trust.accepts(node.files.trust) for trust in trusts)


def with_wrong_name(cluster: Cluster) -> dict[str, TlsNode]:
    """Return by name the nodes whose certificate file is not valid for the host of their route."""
    nodes = tls_nodes(cluster)
    misnamed_nodes = {name: node for name, node in nodes.items() if has_wrong_name(node, list(nodes.values()))}
    misspelled = _misspelled_hosts(cluster) if misnamed_nodes else set()
    return {name: node for name, node in misnamed_nodes.items() if node.host not in misspelled}


def _misspelled_hosts(cluster: Cluster) -> set[str]:
    """Return the hosts of routes that do not resolve, while other routes are reachable. No certificate needs them."""
    routes: list[ConfiguredRoute] = []
    for node in cluster.nodes:
        routes += items_of(node.configured_routes)
    if not any(isinstance(route.probe, Seen) for route in routes):
        return set()
    return {
        route.address.rpartition(":")[0]
        for route in routes
        if isinstance(route.probe, Missing) and route.probe.reason is Reason.UNRESOLVED
    }
