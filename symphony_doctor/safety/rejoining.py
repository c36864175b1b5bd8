"""Whether the certificate files of a node let it open its routes again. Open routes outlast a bad certificate."""

from __future__ import annotations

from symphony_doctor.model.certificate import Port, RouteTrust
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.words import join_names


def route_certificate_flaw(cluster: Cluster, node: Node) -> str:
    """Return why too few other nodes would accept the routes of a node after its next start; empty if they would."""
    if cluster.size == 1 or not _has_tls(node):
        return ""
    entries = [each for each in node.certificates.value if not each.live] if isinstance(node.certificates, Seen) else []
    # Symphony uses the certificate of the client port if routes have none
    for entry in [each for each in entries if each.port is Port.ROUTE] or [e for e in entries if e.port is Port.CLIENT]:
        if isinstance(entry.certificate, Seen):
            certificate = entry.certificate.value
            if not (certificate.not_before or 0.0) <= cluster.observed_at < certificate.not_after:
                return f"its certificate {entry.where} has expired or is not valid yet"
    own = _trust(node)
    others = {each.name: trust for each in cluster.nodes if each is not node and (trust := _trust(each)) is not None}
    if own is None:
        return ""
    rejecting = [name for name, trust in others.items() if not trust.accepts(own)]
    rejected = [name for name, trust in others.items() if not own.accepts(trust)]
    if cluster.size - len({*rejecting, *rejected}) >= cluster.majority:
        return ""
    if rejecting:
        return f"{join_names(rejecting)} would reject its certificate {own.certificate}"
    return f"its CA file {own.authorities} would reject the certificates of {join_names(rejected)}"


def route_certificate_doubt(cluster: Cluster, node: Node) -> str:
    """Return a doubt if a node's CA file rejects its own certificate, and the others' CA files were not read."""
    own = _trust(node)
    if cluster.size == 1 or own is None or own.accepts(own) or all(map(_trust, cluster.nodes)):
        return ""
    return f"whether the other nodes accept {own.certificate}, which its own CA file rejects. Use --ssh"


def _has_tls(node: Node) -> bool:
    return isinstance(node.route_tls, Seen) and node.route_tls.value


def _trust(node: Node) -> RouteTrust | None:
    return node.nats_config.value.route_trust if isinstance(node.nats_config, Seen) and _has_tls(node) else None
