"""The times at which the certificates and JWTs of a cluster expire."""

from __future__ import annotations

from collections.abc import Iterator

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.identity import Token
from symphony_doctor.model.report import CertificateExpiry, JwtExpiry


def certificate_expiries(cluster: Cluster) -> tuple[CertificateExpiry, ...]:
    """Return the expiry of each certificate that a port shows or that nats.config names."""
    return tuple(
        CertificateExpiry(node.name, each.port.value, each.live, each.certificate.value.not_after)
        for node in cluster.nodes
        for each in (node.certificates.value if isinstance(node.certificates, Seen) else ())
        if isinstance(each.certificate, Seen)
    )


def jwt_expiries(cluster: Cluster) -> tuple[JwtExpiry, ...]:
    """Return the expiry of the JWTs of operators, of accounts and of the given credentials, where they have one."""
    return tuple(
        dict.fromkeys(
            JwtExpiry(each.kind, each.subject, each.name, each.expires_at)
            for each in _tokens(cluster)
            if each.expires_at
        )
    )


def _tokens(cluster: Cluster) -> Iterator[Token]:
    for node in cluster.nodes:
        if isinstance(node.operator, Seen):
            yield from node.operator.value.tokens
    yield from (each.token for each in cluster.accounts)
    if isinstance(cluster.credentials, Seen):
        yield from (each.value for each in cluster.credentials.value)
