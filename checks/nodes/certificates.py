"""Certificates of NATS, WebSocket and UI ports: their dates and their chains."""

from __future__ import annotations

from symphony_doctor.api import (
    Certificate,
    Cluster,
    DamagedFiles,
    EvidenceEntry,
    Finding,
    Gap,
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
    values = yield from require(cluster, lambda node: node.certificates)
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
    yield from _expired_issuers(cluster, values, soon_days)
    for (kind, identity), (certificate, entries) in sorted(found.items()):
        said = validity(certificate.not_before, certificate.not_after, cluster.observed_at, soon_days)
        if said is None:
            continue
        severity, words = said
        nodes = tuple(sorted({name for name, _ in entries}))
        ports = [PORT_NAMES[port] for port in Port if any(entry.port is port for _, entry in entries)]
        renewed = sorted(
            {entry.where for name in nodes for entry in values[name].value if _replaces(entry, certificate, entries)}
        )
        yield node_finding(
            title=f"The certificate of {listing(nodes)} {words}",
            detail=f"The {listing(ports)} {verb(len(ports), 'port uses', 'ports use')} it"
            + (f" ({certificate.subject}, issued by {certificate.issuer})." if certificate.subject else ".")
            + (f" {listing(renewed)} contains a newer one, which is not loaded yet." if renewed else ""),
            subject=Subject(kind, identity),
            evidence=(
                EvidenceEntry(
                    name, entry.where, f"valid for at least {soon_days} days", f"{PORT_NAMES[entry.port]} port: {words}"
                )
                for name, entry in entries
            ),
            remedies=read_first(cluster, Kind.NATS_CONFIG, "whether it was renewed already", nodes)
            or (
                restart(nodes, "it then loads the renewed certificate")
                if all(any(_replaces(each, certificate, entries) for each in values[name].value) for name in nodes)
                else renew(certificate, nodes)
            ),
            severity=severity,
        )


def _expired_issuers(
    cluster: Cluster, values: dict[str, Seen[tuple[PortCertificate, ...]]], soon_days: int
) -> Iterator[Finding]:
    """Report intermediate certificates that expire before the nodes' own, and expired CAs that the doctor trusts."""
    found: dict[tuple[Signer, bool], dict[str, str]] = {}
    for name, seen in sorted(values.items()):
        for entry in seen.value:
            certificate = entry.certificate.value if isinstance(entry.certificate, Seen) else None
            if certificate is None or certificate.chain is None:
                continue
            issuer = certificate.chain.signers[0]
            trusted = certificate.chain.trusted
            is_needed = issuer.is_root is False and not (trusted and trusted.matches(issuer))
            if is_needed and (issuer.not_after or 0.0) < certificate.not_after:
                found.setdefault((issuer, False), {})[name] = entry.where
            if trusted and (trusted.not_after or 0.0) < cluster.observed_at < certificate.not_after:
                found.setdefault((trusted, True), {})[name] = entry.where
    # RT007 reports the CA certificates of the nodes
    configs = (node.nats_config.value for node in cluster.nodes if isinstance(node.nats_config, Seen))
    of_routes = {each for config in configs if config.route_trust for each in config.route_trust.accepted}
    for (signer, is_trusted), places in found.items():
        state = validity(None, signer.not_after, cluster.observed_at, soon_days)
        if state is not None and signer not in of_routes:
            yield (_expired_trust if is_trusted else _expired_intermediate)(signer, places, *state)


def _expired_trust(signer: Signer, places: dict[str, str], _: Severity, words: str) -> Finding:
    return cluster_finding(
        title=f"The CA certificate that the doctor trusts {words}",
        detail=f"It is {signer.name}, from --tlsca or the system. The certificates of the nodes have not expired, but "
        "every client with this CA certificate will refuse them.",
        subject=Subject("certificate", f"trusted {signer.name}"),
        evidence=(EvidenceEntry(node, where, "a valid CA certificate", words) for node, where in places.items()),
        remedies=Remedy("Replace that CA file with the renewed CA certificate, here and on the clients", ()),
        severity=Severity.WARNING,
    )


def _expired_intermediate(signer: Signer, places: dict[str, str], severity: Severity, words: str) -> Finding:
    return node_finding(
        title=f"The intermediate certificate of {listing(places)} {words}",
        detail=f"It is {signer.name}. Clients and servers refuse a chain with an expired certificate.",
        subject=Subject("certificate", f"intermediate {signer.name}"),
        evidence=(EvidenceEntry(node, where, "a valid chain", words) for node, where in places.items()),
        remedies=Remedy(
            f"Replace the intermediate certificate in cert_file on {listing(places)} with the renewed one, or "
            "reissue the certificate",
            (),
            follow_ups=("Restart Symphony there, one node at a time",),
            restarts_by_hand=tuple(places),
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
    values = yield from require(cluster, lambda node: node.certificates)
    for name, seen in sorted(values.items()):
        yield from gaps_in(name, *(each.certificate for each in seen.value if each.port is not Port.ROUTE))
    for chains in by_issuer(each for each in incomplete_chains(cluster) if not each.on_routes):
        ports = [PORT_NAMES[port] for port in Port if any(each.entry.port is port for each in chains)]
        when = "" if any(each.entry.live for each in chains) else " after the next start"
        yield chain_finding(
            cluster, chains, f"Clients may refuse the {listing(ports)} {verb(len(ports), 'port', 'ports')}{when}."
        )
