"""The times at which the certificates and JWTs of a cluster expire."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operators_of
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.report import CertificateExpiry, JwtExpiry


def certificate_expiries(cluster: Cluster) -> tuple[CertificateExpiry, ...]:
    """Return the expiry of each certificate that a port shows or that nats.config names."""
    return tuple(
        CertificateExpiry(node.name, each.port.value, each.live, each.certificate.value.not_after)
        for node in cluster.nodes
        for each in items_of(node.certificates)
        if isinstance(each.certificate, Seen)
    )


def jwt_expiries(cluster: Cluster) -> tuple[JwtExpiry, ...]:
    """Return the expiry of the JWTs of operators, of accounts and of the given credentials, where they have one."""
    given = (each.value for each in items_of(cluster.credentials))
    tokens = (*operators_of(cluster), *(each.token for each in cluster.accounts), *given)
    found = (JwtExpiry(each.kind, each.subject, each.name, each.expires_at) for each in tokens if each.expires_at)
    return tuple(dict.fromkeys(found))
