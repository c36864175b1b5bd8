"""Whether the certificate files of a node let it open its routes again. Open routes outlast a bad certificate."""

from __future__ import annotations

from symphony_doctor.model import server_versions
from symphony_doctor.model.certificate import Certificate, PortCertificate, RouteTrust
from symphony_doctor.model.cluster import Cluster, Node
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.offers import node_options
from symphony_doctor.model.words import join_names
from symphony_doctor.safety.chains import incomplete_chains, route_certificates, route_trust
from symphony_doctor.safety.tls_nodes import with_wrong_name


def expired_operator(cluster: Cluster, node: Node) -> str:
    """Return a clause if the server of a node would refuse to start with its operator JWT by now; else nothing."""
    if not isinstance(node.version, Seen) or node.version.value not in server_versions.REFUSES_EXPIRED_OPERATOR:
        return ""
    operators = node.nats_config.value.operators if isinstance(node.nats_config, Seen) else ()
    now = cluster.observed_at
    for token in (operator.value for operator in operators):
        if isinstance(token, Token) and not (token.not_before or now) <= now <= (token.expires_at or now):
            return f"nats-server {node.version.value} does not start with an operator JWT that is not valid now"
    return ""


def route_certificate_flaw(cluster: Cluster, node: Node) -> str:
    """Return why too few other nodes would accept the routes of a node after its next start; empty if they would.

    The first flaw is returned: an expired certificate file, an incomplete chain, a wrong name, another CA, or
    expired peers.
    """
    if cluster.size == 1:
        return ""
    certificates = route_certificates(node)
    # The next start loads the certificates in the files. One that the running server presented on its port (``live``)
    # is among them only if a file was found to contain it.
    in_files = [entry for entry in certificates if entry.file or not entry.live]
    for entry in in_files:
        if flaw := _expiry_flaw(node, entry, now=cluster.observed_at):
            return flaw
    if flaw := _chain_flaw(cluster, node, certificates, in_files):
        return flaw
    if misnamed := with_wrong_name(cluster).get(node.name):
        return f"its certificate {misnamed.files.certificate.path} is not valid for {misnamed.host}"
    return _ca_mismatch(cluster, node) or expired_peers(cluster, node)


def _chain_flaw(
    cluster: Cluster, node: Node, certificates: tuple[PortCertificate, ...], in_files: list[PortCertificate]
) -> str:
    """Return a clause if one of a node's route ``certificates`` has an incomplete chain; else an empty string.

    The next start loads those ``in_files``, so a certificate that only the port presents counts if no file was read.
    """
    for incomplete in incomplete_chains(cluster):
        if incomplete.node != node.name or not incomplete.on_routes:
            continue
        if incomplete.entry in in_files:
            return f"the certificate chain in {incomplete.entry.file or incomplete.entry.where} is incomplete"
        if not in_files and incomplete.entry in certificates:
            options = node_options("--node or --ssh")
            return f"its certificate chain is incomplete, unless its file was corrected (use {options} to read it)"
    return ""


def presents_expired(node: Node, now: float) -> bool:
    """Tell whether the running server of a node has an expired certificate on its routes."""
    return any(entry.live and entry.certificate.get().not_after <= now for entry in route_certificates(node))


def expired_peers(cluster: Cluster, node: Node) -> str:
    """Return a clause if a majority of the nodes presents expired route certificates, and this node does not.

    Its open routes to them still work, but it would reject them after a restart. Otherwise return an empty string.
    """
    expired = [peer.name for peer in cluster.nodes if presents_expired(peer, cluster.observed_at)]
    if node.name in expired or len(expired) < cluster.majority:
        return ""
    return f"it would reject the expired certificates of {join_names(expired)}"


def _expiry_flaw(node: Node, entry: PortCertificate, now: float) -> str:
    """Return a clause if a certificate or its intermediate certificate is out of date; else an empty string."""
    path = entry.file or entry.where
    certificate = entry.certificate.get()
    valid_from = certificate.not_before or 0.0
    if not valid_from <= now < certificate.not_after:
        return f"its certificate {path} has expired or is not valid yet"
    if _needs_expired_intermediate(node, certificate, now):
        return f"the intermediate certificate in {path} has expired"
    return ""


def _needs_expired_intermediate(node: Node, certificate: Certificate, now: float) -> bool:
    """Tell whether the chain of a node's route certificate depends on an intermediate certificate that has expired.

    If the node's CA file has a certificate of the same issuer, that one is used, and the one in the chain is ignored.
    """
    if certificate.chain is None:
        return False
    issuer = certificate.chain.signers[0]
    trust = route_trust(node)
    if trust is not None and any(map(issuer.matches, trust.accepted)):
        return False
    is_intermediate = issuer.is_root is False  # None means unknown
    return is_intermediate and (issuer.not_after or 0.0) < now


def _ca_mismatch(cluster: Cluster, node: Node) -> str:
    """Return a clause if the CA files keep a node from connecting to a majority; else an empty string.

    A route needs both sides to accept the other's certificate. Nodes whose files were not read count as connected.
    """
    trust = route_trust(node)
    if trust is None:
        return ""
    trust_by_node = _trust_of_other_nodes(cluster, node)
    rejecting = [name for name, other_trust in trust_by_node.items() if not other_trust.accepts(trust)]
    rejected = [name for name, other_trust in trust_by_node.items() if not trust.accepts(other_trust)]
    connected_count = cluster.size - len({*rejecting, *rejected})
    if connected_count >= cluster.majority:
        return ""
    if rejecting:
        return f"{join_names(rejecting)} would reject its certificate {trust.certificate}"
    return f"its CA file {trust.authorities} would reject the certificates of {join_names(rejected)}"


def _trust_of_other_nodes(cluster: Cluster, node: Node) -> dict[str, RouteTrust]:
    """Return by name the route certificates and CA files of the other nodes that use TLS and whose files were read."""
    trust_by_node = {}
    for other in cluster.nodes:
        trust = route_trust(other)
        if other is not node and trust is not None:
            trust_by_node[other.name] = trust
    return trust_by_node


def route_certificate_doubt(cluster: Cluster, node: Node) -> str:
    """Return an open question if a node's CA file rejects its own route certificate; else an empty string.

    The other nodes may then reject it too. If all CA files were read, ``route_certificate_flaw`` decides instead.
    """
    trust = route_trust(node)
    if cluster.size == 1 or trust is None or trust.accepts(trust):
        return ""
    are_all_ca_files_read = all(route_trust(member) is not None for member in cluster.nodes)
    if are_all_ca_files_read:
        return ""
    option = node_options("--ssh")
    return f"whether the other nodes accept {trust.certificate}, which its own CA file rejects. Use {option}"
