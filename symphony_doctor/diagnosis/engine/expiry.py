"""The times at which the certificates and JWTs of a cluster expire."""

from __future__ import annotations

from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.evidence import Seen
from symphony_doctor.model.keys import operators_of
from symphony_doctor.model.lookup import items_of
from symphony_doctor.model.report import CertificateExpiry, JwtExpiry


def certificate_expiries(cluster: Cluster) -> tuple[CertificateExpiry, ...]:
    """Return the expiry of each certificate that a port shows or that nats.config names."""
    expiries = []
    for node in cluster.nodes:
        for entry in items_of(node.certificates):
            if isinstance(entry.certificate, Seen):
                expires_at = entry.certificate.value.not_after
                expiries.append(CertificateExpiry(node.name, entry.port.value, entry.live, expires_at))
    return tuple(expiries)


def jwt_expiries(cluster: Cluster) -> tuple[JwtExpiry, ...]:
    """Return the expiry of the JWTs of operators, of accounts and of the given credentials, where they have one."""
    account_tokens = (account.token for account in cluster.accounts)
    user_tokens = (credentials.value for credentials in items_of(cluster.credentials))
    tokens = (*operators_of(cluster), *account_tokens, *user_tokens)
    expiries = (
        JwtExpiry(token.kind, token.subject, token.name, token.expires_at) for token in tokens if token.expires_at
    )
    return tuple(dict.fromkeys(expiries))
