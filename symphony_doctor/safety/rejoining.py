"""Whether the certificate files of a node let it open its routes again. Open routes outlast a bad certificate."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.chains import incomplete_chains, route_certificates, route_trust


def route_certificate_flaw(cluster: Cluster, node: Node) -> str:
    """Return why too few other nodes would accept the routes of a node after its next start; empty if they would."""
    if cluster.size == 1:
        return ""
    entries = route_certificates(node)
    files = [each for each in entries if each.file or not each.live]
    for entry in files:
        certificate = entry.certificate.get()
        if not (certificate.not_before or 0.0) <= cluster.observed_at < certificate.not_after:
            return f"its certificate {entry.file or entry.where} has expired or is not valid yet"
        issuer = certificate.chain.signers[0] if certificate.chain is not None else None
        own = route_trust(node)
        is_replaced = own is not None and issuer is not None and any(map(issuer.matches, own.accepted))
        if issuer and issuer.is_root is False and (issuer.not_after or 0.0) < cluster.observed_at and not is_replaced:
            return f"the intermediate certificate in {entry.file or entry.where} has expired"
    for each in incomplete_chains(cluster):
        if each.node == node.name and each.on_routes and each.entry in (files or entries):
            if files:
                return f"the certificate chain in {each.entry.file or each.entry.where} is incomplete"
            return "its certificate chain is incomplete, unless its file was corrected (use --node or --ssh to read it)"
    return _other_authority(cluster, node)


def _other_authority(cluster: Cluster, node: Node) -> str:
    own = route_trust(node)
    others = {
        each.name: trust for each in cluster.nodes if each is not node and (trust := route_trust(each)) is not None
    }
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
    own = route_trust(node)
    if cluster.size == 1 or own is None or own.accepts(own) or all(map(route_trust, cluster.nodes)):
        return ""
    return f"whether the other nodes accept {own.certificate}, which its own CA file rejects. Use --ssh"
