"""The certificate files that nats.config names. Key files are not opened here."""

from __future__ import annotations

from pathlib import Path, PurePath

from msgspec.structs import replace

from symphony_doctor.formats.certificates import parse_pem, parse_signers
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.certificate import Certificate, CertificateFile, ClientTls, Port, PortCertificate, RouteTrust
from symphony_doctor.model.evidence import Evidence, EvidenceState, Missing, Reason, Seen
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem
from symphony_doctor.sources.node.paths import in_copy

_LIMIT = 1024 * 1024
"""Bytes of a certificate file; a chain of ten is below 64 KB."""


def read_certificates(
    named: tuple[CertificateFile, ...], directory: Path, files: FileSystem = LOCAL
) -> tuple[PortCertificate, ...]:
    """Read the certificates that a node's server is configured to present."""
    certificates = []
    for file in named:
        path = _locate(file.path, directory, files)
        certificates.append(PortCertificate(file.port, str(path), _read_certificate(file, path, files), live=False))
    return tuple(certificates)


def read_route_trust(
    named: tuple[CertificateFile, ...], directory: Path, files: FileSystem = LOCAL
) -> RouteTrust | None:
    """Read the signers of a node's route certificate, and the CA certificates that it accepts on routes.

    ``named`` are the certificate files that its nats.config names. Return ``None`` if routes have no certificate and
    CA file that the doctor can read.
    """
    route_file = _route_certificate_file(named)
    if route_file is None:
        return None
    certificate_path = _locate(route_file.path, directory, files)
    ca_path = _locate(route_file.authorities, directory, files)
    certificate_pem = files.read_file(certificate_path, _LIMIT)
    ca_pem = files.read_file(ca_path, _LIMIT)
    if isinstance(certificate_pem, Missing) or isinstance(ca_pem, Missing):
        return None
    try:
        leaf_signer = parse_signers(certificate_pem.value, str(certificate_path))[:1]
        chain = parse_pem(certificate_pem.value, str(certificate_path)).chain
        accepted_signers = parse_signers(ca_pem.value, str(ca_path))
    except FormatError:
        return None  # another check reports a certificate that cannot be read
    chain_signers = chain.signers if chain else ()
    return RouteTrust(str(certificate_path), (*leaf_signer, *chain_signers), str(ca_path), accepted_signers)


def _route_certificate_file(named: tuple[CertificateFile, ...]) -> CertificateFile | None:
    """Return the certificate of the route port, or else that of the client port, which Symphony then uses for routes.

    Return ``None`` if it has no CA file, or if its file also contains the private key, which the doctor never reads.
    """
    files_by_port = {file.port: file for file in named}
    route_file = files_by_port.get(Port.ROUTE) or files_by_port.get(Port.CLIENT)
    if route_file is None or route_file.holds_key or not route_file.authorities:
        return None
    return route_file


def locate_client_tls(named: tuple[CertificateFile, ...], directory: Path, files: FileSystem) -> ClientTls | None:
    """Return where the files of the client port are."""
    client_file = next((file for file in named if file.port is Port.CLIENT and not file.holds_key), None)
    if client_file is None:
        return None
    written_paths = (client_file.path, client_file.authorities, client_file.key)
    return ClientTls(*(path and str(_locate(path, directory, files)) for path in written_paths))


def _read_certificate(file: CertificateFile, path: Path, files: FileSystem) -> Evidence[Certificate]:
    """Read and parse a certificate. A file that also contains the private key is not opened."""
    if file.holds_key:
        return Missing.of(Reason.NOT_READ, str(path), "also contains the private key and is not read")
    content = files.read_file(path, _LIMIT)
    if isinstance(content, Missing):
        # in a copied directory, a missing file may still exist on the original machine
        state = EvidenceState.UNREADABLE if content.is_absence else content.state
        return replace(content, state=state)
    try:
        return Seen(parse_pem(content.value, str(path)), str(path))
    except FormatError as error:
        return Missing.of(Reason.INVALID, str(path), str(error))


def _locate(written: str, directory: Path, files: FileSystem) -> Path:
    """Find the file: relative paths count from the node's directory.

    An absolute one of another machine, as in a copied directory, is looked for inside by its last components.
    """
    path = PurePath(written)
    if not path.is_absolute():
        return directory / path
    return next((candidate for candidate in in_copy(directory, path) if files.kind(candidate) == "file"), Path(path))
