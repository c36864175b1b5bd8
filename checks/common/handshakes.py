"""Causes of failed TLS handshakes between servers, as their logs state them, and the remedy for each."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct
from symphony_doctor.api import Remedy
from symphony_doctor.internal_api import doctor_command

from .ongoing_complaints import LogComplaint

TLS = "TLS"
"""The first word of ``LogEvent.about`` for a route that fails in the handshake. A second word names the cause."""


class HandshakeCause(Struct, frozen=True):
    """Why handshakes fail, as a clause, and what to change."""

    words: str
    change: str

    @property
    def remedy(self) -> Remedy:
        """Return the remedy. It has no commands, because a log names the other node only by an address."""
        gate = doctor_command("ok-to-stop", "NODE")
        restart = f"Restart Symphony there, one node at a time, and only if {gate} agrees"
        return Remedy(self.change, (), follow_ups=(restart,))


_CAUSES = {
    "ip": HandshakeCause(
        "a certificate does not contain the IP address of its node (no IP SAN)",
        "Reissue the certificates with the IP address of each node as an alternative name, or use host names from the "
        "certificates in cluster.routes and cluster.advertise on all nodes",
    ),
    "host": HandshakeCause(
        "a certificate is not valid for the host in its route",
        "Reissue the certificate of that node with the host of its route as an alternative name, or use a name from "
        "the certificate in cluster.routes and cluster.advertise",
    ),
    "cn": HandshakeCause(
        "a certificate has no alternative names",
        "Reissue the certificate of that node with its host as an alternative name: servers ignore the common name",
    ),
    "time": HandshakeCause(
        "a certificate has expired or is not valid yet",
        "Renew the certificate or its CA certificate, unless the dates in the log line show that a clock is wrong",
    ),
    "role": HandshakeCause(
        "a certificate lacks a key usage",
        "Reissue the certificate of that node with the key usages serverAuth and clientAuth",
    ),
    "ca": HandshakeCause(
        "a certificate chain is incomplete, or from another CA",
        "Append the intermediate certificate to cert_file of that node, or reissue a certificate of another root CA "
        "with the CA in ca_file of the other nodes",
    ),
    "rsa": HandshakeCause(
        "a certificate has an insecure signature",
        "Reissue the certificate of that node with a SHA-256 signature",
    ),
    "key": HandshakeCause(
        "a certificate is not in pinned_certs",
        "Add the hash of that certificate's public key to cluster.tls.pinned_certs on the other nodes",
    ),
}
"""By the second word, the most specific one first."""


def handshake_cause(complaints: Iterable[LogComplaint]) -> tuple[HandshakeCause, list[LogComplaint]] | None:
    """Return the most specific cause that some complaints state, with those complaints; ``None`` if they state none."""
    all_complaints = list(complaints)
    for keyword, cause in _CAUSES.items():
        matching = [complaint for complaint in all_complaints if complaint.event.about == f"{TLS} {keyword}"]
        if matching:
            return cause, matching
    return None
