"""Certificates of NATS, WebSocket and UI ports: valid, and valid for some time yet."""

from __future__ import annotations

from symphony_doctor.api import (
    Certificate,
    Cluster,
    EvidenceEntry,
    Finding,
    Gap,
    Iterator,
    Kind,
    Port,
    PortCertificate,
    Seen,
    Severity,
    Subject,
    check,
    known,
)

from ..common.trust import renew, validity
from ..common.wording import listing, verb
from ..remedies.commands import restart

_LABELS = {Port.CLIENT: "client", Port.ROUTE: "route", Port.WEBSOCKET: "WebSocket", Port.UI: "UI"}


@check("SV003", name="tls-expiry", severity=Severity.ERROR, needs=(Kind.CERTIFICATES,), repairs_start=True)
def tls_expiry(cluster: Cluster, *, soon_days: int = 30) -> Iterator[Finding | Gap]:
    """A certificate of a NATS, WebSocket or UI port has expired, is not valid yet, or expires soon.

    What it means: clients and the other servers refuse new connections to the node. Open connections stay open, so the
    problem shows at the next restart or network fault. Nodes that share a certificate fail at the same time.

    How it is seen: the doctor reads the certificate of every port with TLS, and the certificate files in the tls blocks
    of nats.config. It compares their dates with the clock of this machine; a certificate that expires within soon_days
    is a warning. Key files are not read for this. If a port is unreachable, the doctor uses the expiry date that the
    server reports (VARZ, from 2.11).

    What else it could be: the clock of this machine is wrong (see SV002). Or the file was renewed, but the server has
    not loaded it yet. The finding then lists the port and not the file.

    By hand: reissue the certificate, install it at the path in nats.config, then reload or restart the server.

    Verify: `openssl x509 -noout -dates -in FILE` for the file, and `symphony-doctor run` for the ports. (`openssl
    s_client` sees route, WebSocket and UI ports; a client port sends a greeting before TLS.)
    """
    values, gaps = known(cluster, lambda node: node.certificates)
    yield from gaps
    found: dict[tuple[str, str], tuple[Certificate, list[tuple[str, PortCertificate]]]] = {}
    for name, seen in sorted(values.items()):
        for entry in seen.value:
            if isinstance(entry.certificate, Seen):
                certificate = entry.certificate.value
                # of one that only VARZ tells of, nothing is known that would tell it from another
                key = ("certificate", certificate.digest) if certificate.digest else ("node", f"{name}/{entry.port}")
                found.setdefault(key, (certificate, []))[1].append((name, entry))
            elif not entry.certificate.is_absence:
                yield Gap(name, entry.certificate)
    for (kind, identity), (certificate, entries) in sorted(found.items()):
        said = validity(certificate.not_before, certificate.not_after, cluster.observed_at, soon_days)
        if said is None:
            continue
        severity, words = said
        nodes = tuple(sorted({name for name, _ in entries}))
        ports = [_LABELS[port] for port in Port if any(entry.port is port for _, entry in entries)]
        renewed = sorted(
            {entry.where for name in nodes for entry in values[name].value if _replaces(entry, certificate, entries)}
        )
        yield Finding(
            title=f"The certificate of {listing(nodes)} {words}",
            detail=f"The {listing(ports)} {verb(len(ports), 'port uses', 'ports use')} it"
            + (f" ({certificate.subject}, issued by {certificate.issuer})." if certificate.subject else ".")
            + (f" {listing(renewed)} contains a newer one, which is not loaded yet." if renewed else ""),
            subject=Subject(kind, identity),
            nodes=nodes,
            evidence=tuple(
                EvidenceEntry(
                    name, entry.where, f"valid for at least {soon_days} days", f"{_LABELS[entry.port]} port: {words}"
                )
                for name, entry in entries
            ),
            remedies=(
                restart(nodes, "it then loads the renewed certificate")
                if all(any(_replaces(each, certificate, entries) for each in values[name].value) for name in nodes)
                else renew(certificate, nodes),
            ),
            severity=severity,
        )


def _replaces(entry: PortCertificate, old: Certificate, of: list[tuple[str, PortCertificate]]) -> bool:
    """Return whether a file holds a later certificate for a port that shows ``old``."""
    return (
        not entry.live
        and isinstance(entry.certificate, Seen)
        and entry.certificate.value.not_after > old.not_after
        and any(each.port is entry.port and each.live for _, each in of)
    )
