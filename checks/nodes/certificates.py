"""Certificates of NATS, WebSocket and UI ports: their dates and their chains."""

from __future__ import annotations

from typing import NamedTuple

from symphony_doctor.api import (
    Certificate,
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
    IncompleteChain,
    Iterator,
    Kind,
    Port,
    PortCertificate,
    Remedy,
    RequestEffect,
    Seen,
    Severity,
    Signer,
    Subject,
    check,
    incomplete_chains,
)
from symphony_doctor.internal_api import cluster_finding, gaps_in, node_finding, require

from ..common.causes import of_same_subject
from ..common.chains import PORT_NAMES, by_issuer, chain_finding
from ..common.trust import renew, validity
from ..common.unread import read_first
from ..common.wording import listing, verb
from ..remedies.commands import restart

_Certificates = dict[str, Seen[tuple[PortCertificate, ...]]]
"""The certificates of the ports and files of each node."""


class _CertificateUse(NamedTuple):
    """A certificate, and each node with the port or the file in which the certificate was seen."""

    certificate: Certificate
    places: list[tuple[str, PortCertificate]]


@check(
    "SV003",
    name="tls-expiry",
    severity=Severity.ERROR,
    needs=(Kind.CERTIFICATES,),
    repairs_start=True,
    affects_requests=RequestEffect.ONLY_ERRORS,
    from_damaged_files=DamagedFiles.TLS,
)
def tls_expiry(cluster: Cluster, *, soon_days: int = 30) -> Iterator[Finding | Gap]:
    """A certificate of a NATS, WebSocket or UI port has expired, is not valid yet, or expires soon.

    What it means: clients and the other servers refuse new connections to the node. Open connections stay open, so the
    problem shows at the next restart or network fault. Nodes that share a certificate fail at the same time.

    How it is seen: the doctor reads the certificate of every port with TLS, and the certificate files in the tls blocks
    of nats.config. It compares their dates with the clock of this machine; a certificate that expires within soon_days
    is a warning. Key files are not read for this. If a port is unreachable, the doctor uses the expiry date that the
    server reports (VARZ, from 2.11.12 and 2.12.4). It also checks the intermediate certificate, and the CA certificate
    in --tlsca.

    What else it could be: the clock of this machine is wrong (see SV002). Or the file was renewed, but the server has
    not loaded it yet. The finding then lists the port and not the file.

    By hand: reissue the certificate, install it at the path in nats.config, then reload or restart the server.

    Verify: `openssl x509 -noout -dates -in FILE` for the file, and `symphony-doctor run` for the ports. (`openssl
    s_client` sees route, WebSocket and UI ports; a client port sends a greeting before TLS.)
    """
    certificates = yield from require(cluster, lambda node: node.certificates)
    # group the places by certificate, so that a shared one gets one finding. The key becomes its subject
    uses: dict[tuple[str, str], _CertificateUse] = {}
    for name, seen in sorted(certificates.items()):
        for entry in seen.value:
            if isinstance(entry.certificate, Seen):
                certificate = entry.certificate.value
                key = _subject_key(certificate, name, entry.port)
                uses.setdefault(key, _CertificateUse(certificate, [])).places.append((name, entry))
            # a certificate that could not be read is a gap, but one that does not exist is not
            elif not entry.certificate.is_absence:
                yield Gap(name, entry.certificate)
    yield from _expired_issuers(cluster, certificates, soon_days)
    for (subject_kind, subject_name), use in sorted(uses.items()):
        # None if the dates are fine, else a severity and a text such as "expires in 3 days"
        problem = validity(use.certificate.not_before, use.certificate.not_after, cluster.observed_at, soon_days)
        if problem is not None:
            yield _expiry_finding(cluster, certificates, use, Subject(subject_kind, subject_name), problem, soon_days)


def _subject_key(certificate: Certificate, node: str, port: Port) -> tuple[str, str]:
    """Return the kind and the name of the subject that identifies a certificate in a finding.

    That is its digest. VARZ reports only an expiry date, so a certificate from there is identified by node and port.
    """
    return ("certificate", certificate.digest) if certificate.digest else ("node", f"{node}/{port}")


def _expiry_finding(
    cluster: Cluster,
    certificates: _Certificates,
    use: _CertificateUse,
    subject: Subject,
    problem: tuple[Severity, str],
    soon_days: int,
) -> Finding:
    """Return the finding for a certificate that has expired, expires within ``soon_days``, or is not valid yet.

    ``use`` is the certificate with the nodes and ports that use it. ``problem`` is a severity and the end of the title,
    such as "expires in 3 days". If every affected node has a renewed certificate in its file already, the remedy is
    only a restart.
    """
    severity, state = problem
    nodes = tuple(sorted({node for node, _ in use.places}))
    renewed_files_by_node = {node: _renewed_files(certificates[node].value, use) for node in nodes}
    detail = _expiry_detail(use, set[str]().union(*renewed_files_by_node.values()))
    if all(renewed_files_by_node.values()):
        repair = restart(nodes, "it then loads the renewed certificate")
    else:
        repair = renew(use.certificate, nodes)
    expected = f"valid for at least {soon_days} days"
    return node_finding(
        title=f"The certificate of {listing(nodes)} {state}",
        detail=detail,
        subject=subject,
        evidence=(
            EvidenceEntry(node, entry.where, expected, f"{PORT_NAMES[entry.port]} port: {state}")
            for node, entry in use.places
        ),
        # if the files of an affected node were not read, the remedy is to read them, instead of the repair
        remedies=read_first(cluster, Kind.NATS_CONFIG, "whether it was renewed already", nodes) or repair,
        severity=severity,
    )


def _renewed_files(entries: tuple[PortCertificate, ...], use: _CertificateUse) -> set[str]:
    """Return the files among a node's ``entries`` that contain a renewal of the certificate in ``use``."""
    return {entry.where for entry in entries if _is_renewal(entry, use)}


def _expiry_detail(use: _CertificateUse, renewed_files: set[str]) -> str:
    """Say which ports use an expiring certificate, who issued it, and which files already contain a newer one."""
    certificate = use.certificate
    ports = _port_names({entry.port for _, entry in use.places})
    detail = f"The {listing(ports)} {verb(len(ports), 'port uses', 'ports use')} it"
    detail += f" ({certificate.subject}, issued by {certificate.issuer})." if certificate.subject else "."
    if renewed_files:
        detail += f" {listing(sorted(renewed_files))} contains a newer one, which is not loaded yet."
    return detail


def _port_names(ports: set[Port]) -> list[str]:
    """Return the names of the ports, always in the same order."""
    return [PORT_NAMES[port] for port in Port if port in ports]


def _expired_issuers(cluster: Cluster, certificates: _Certificates, soon_days: int) -> Iterator[Finding]:
    """Report intermediate certificates that expire before the nodes' own, and expired CAs that the doctor trusts.

    ``soon_days`` is how long before its end an intermediate certificate is reported.
    """
    # RT007 reports the CA certificates of the routes
    route_authorities: set[Signer] = set()
    for node in cluster.nodes:
        if isinstance(node.nats_config, Seen) and node.nats_config.value.route_trust:
            route_authorities.update(node.nats_config.value.route_trust.accepted)
    for (signer, is_trusted_ca), places in _short_lived_issuers(certificates, cluster.observed_at).items():
        # only the end date is judged. The result is None, or a severity and a text such as "expires in 3 days"
        problem = validity(None, signer.not_after, cluster.observed_at, soon_days)
        if problem is None or signer in route_authorities:
            continue
        severity, state = problem
        if is_trusted_ca:
            yield _expired_trust(signer, places, state)
        else:
            yield _expired_intermediate(signer, places, severity, state)


def _short_lived_issuers(certificates: _Certificates, now: float) -> dict[tuple[Signer, bool], dict[str, str]]:
    """Return the CA certificates that expire before a node's certificate which depends on them.

    The key is ``(issuer, is_trusted_ca)``: the issuer is either a CA that the doctor trusts, or an intermediate CA. The
    value tells, by node name, where the dependent certificate was seen.
    """
    places_by_issuer: dict[tuple[Signer, bool], dict[str, str]] = {}
    for node, seen in sorted(certificates.items()):
        for entry in seen.value:
            if not isinstance(entry.certificate, Seen):
                continue
            certificate = entry.certificate.value
            if intermediate := _intermediate_expiring_first(certificate):
                places_by_issuer.setdefault((intermediate, False), {})[node] = entry.where
            if trusted_ca := _expired_trusted_ca(certificate, now):
                places_by_issuer.setdefault((trusted_ca, True), {})[node] = entry.where
    return places_by_issuer


def _intermediate_expiring_first(certificate: Certificate) -> Signer | None:
    """Return the issuer of a certificate if it is an intermediate CA that expires before the certificate does.

    An intermediate CA that the doctor trusts directly does not count.
    """
    if certificate.chain is None:
        return None
    issuer = certificate.chain.signers[0]
    trusted_ca = certificate.chain.trusted
    is_intermediate = issuer.is_root is False  # ``is_root`` is None if it is unknown
    if not is_intermediate or (trusted_ca and trusted_ca.matches(issuer)):
        return None
    return issuer if (issuer.not_after or 0.0) < certificate.not_after else None


def _expired_trusted_ca(certificate: Certificate, now: float) -> Signer | None:
    """Return the trusted CA of a certificate if that CA has expired while the certificate itself has not."""
    trusted_ca = certificate.chain.trusted if certificate.chain is not None else None
    if trusted_ca and (trusted_ca.not_after or 0.0) < now < certificate.not_after:
        return trusted_ca
    return None


def _expired_trust(signer: Signer, places: dict[str, str], state: str) -> Finding:
    """Return the warning for an expired CA certificate of the doctor. ``places`` are the certificates by node."""
    return cluster_finding(
        title=f"The CA certificate that the doctor trusts {state}",
        detail=f"It is {signer.name}, from --tlsca or the system. The certificates of the nodes have not expired, but "
        "every client with this CA certificate will refuse them.",
        subject=Subject("certificate", f"trusted {signer.name}"),
        evidence=(EvidenceEntry(node, where, "a valid CA certificate", state) for node, where in places.items()),
        remedies=Remedy("Replace that CA file with the renewed CA certificate, here and on the clients", ()),
        severity=Severity.WARNING,
    )


def _expired_intermediate(signer: Signer, places: dict[str, str], severity: Severity, state: str) -> Finding:
    """Return the finding for an intermediate certificate whose ``state`` is, for example, ``expires in 3 days``."""
    return node_finding(
        title=f"The intermediate certificate of {listing(places)} {state}",
        detail=f"It is {signer.name}. Clients and servers refuse a chain with an expired certificate.",
        subject=Subject("certificate", f"intermediate {signer.name}"),
        evidence=(EvidenceEntry(node, where, "a valid chain", state) for node, where in places.items()),
        remedies=Remedy(
            f"Replace the intermediate certificate in cert_file on {listing(places)} with the renewed one, or "
            "reissue the certificate",
            (),
            follow_ups=("Restart Symphony there, one node at a time",),
            restarts_by_hand=tuple(places),
        ),
        severity=severity,
    )


def _is_renewal(entry: PortCertificate, old: _CertificateUse) -> bool:
    """Tell whether ``entry`` is a file with a later certificate for a port that still presents the old one."""
    return (
        not entry.live
        and isinstance(entry.certificate, Seen)
        and entry.certificate.value.not_after > old.certificate.not_after
        and any(place.port is entry.port and place.live for _, place in old.places)
    )


@check(
    "SV016",
    name="tls-chain",
    severity=Severity.ERROR,
    needs=(Kind.CERTIFICATES,),
    explained_by=of_same_subject("RT007"),
    repairs_start=True,
    from_damaged_files=DamagedFiles.TLS,
)
def tls_chain(cluster: Cluster) -> Iterator[Finding | Gap]:
    """The certificate chain of a NATS, WebSocket or UI port is incomplete: an intermediate certificate is missing.

    What it means: clients that trust the root CA refuse the node with 'certificate signed by unknown authority'. Some
    browsers download the missing certificate, so the problem may show only in other clients.

    How it is seen: the doctor reads all certificates that a port presents, and those in cert_file. The issuer is not
    among them, and neither --tlsca nor the system trusts it. In addition, the certificate is from a public CA, or the
    same CA certificates accept that port of another node. RT007 reports the same for routes.

    What else it could be: the issuer is the root of another CA. A certificate does not show that.

    By hand: append the intermediate certificate to cert_file, and restart Symphony. With certbot, use fullchain.pem
    instead of cert.pem. The clients need no change.

    Verify: `grep -c 'BEGIN CERTIFICATE' FILE` counts at least 2, and `symphony-doctor run` logs in on that node.
    """
    certificates = yield from require(cluster, lambda node: node.certificates)
    # route ports are left out, because RT007 reports the certificates of routes
    for name, seen in sorted(certificates.items()):
        yield from gaps_in(name, *(entry.certificate for entry in seen.value if entry.port is not Port.ROUTE))
    # one finding for each missing issuer
    for chains in by_issuer(chain for chain in incomplete_chains(cluster) if not chain.on_routes):
        yield chain_finding(cluster, chains, _consequence_for_clients(chains))


def _consequence_for_clients(chains: list[IncompleteChain]) -> str:
    """Say which ports clients may refuse. A chain that is only in a file matters only after the next start."""
    ports = _port_names({chain.entry.port for chain in chains})
    is_loaded = any(chain.entry.live for chain in chains)
    when = "" if is_loaded else " after the next start"
    return f"Clients may refuse the {listing(ports)} {verb(len(ports), 'port', 'ports')}{when}."
