"""The certificate files that nats.config names. Key files are not opened here."""

from __future__ import annotations

from pathlib import Path, PurePath

from msgspec.structs import replace

from symphony_doctor.formats.certificates import parse_pem, parse_signers
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.certificate import Certificate, CertificateFile, ClientTls, Port, PortCertificate, RouteTrust
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen, State
from symphony_doctor.sources.files.file_system import LOCAL, FileSystem
from symphony_doctor.sources.node.paths import in_copy

_LIMIT = 1024 * 1024
"""Bytes of a certificate file; a chain of ten is below 64 KB."""


def read_certificates(
    named: tuple[CertificateFile, ...], directory: Path, files: FileSystem = LOCAL
) -> tuple[PortCertificate, ...]:
    """Read the certificates that a node's server is configured to present."""
    located = ((each, _locate(each.path, directory, files)) for each in named)
    return tuple(PortCertificate(it.port, str(path), _certificate(it, path, files), live=False) for it, path in located)


def read_route_trust(
    named: tuple[CertificateFile, ...], directory: Path, files: FileSystem = LOCAL
) -> RouteTrust | None:
    """Read the signers of a node's route certificate, and the CA certificates that it accepts on routes.

    Symphony uses those of the client port where the cluster block has none.
    """
    by_port = {each.port: each for each in named}
    file = by_port.get(Port.ROUTE) or by_port.get(Port.CLIENT)
    if file is None or file.holds_key or not file.authorities:
        return None
    certificate, authorities = (_locate(path, directory, files) for path in (file.path, file.authorities))
    shown = files.read_file(certificate, _LIMIT)
    accepted = files.read_file(authorities, _LIMIT)
    if isinstance(shown, Missing) or isinstance(accepted, Missing):
        return None
    try:
        own = parse_signers(shown.value, str(certificate))
        chain = parse_pem(shown.value, str(certificate)).chain
        known = parse_signers(accepted.value, str(authorities))
        return RouteTrust(str(certificate), (*own[:1], *(chain.signers if chain else ())), str(authorities), known)
    except FormatError:
        return None  # another check reports a certificate that cannot be read


def locate_client_tls(named: tuple[CertificateFile, ...], directory: Path, files: FileSystem) -> ClientTls | None:
    """Return where the files of the client port are."""
    file = next((each for each in named if each.port is Port.CLIENT and not each.holds_key), None)
    if file is None:
        return None
    return ClientTls(
        *(each and str(_locate(each, directory, files)) for each in (file.path, file.authorities, file.key))
    )


def _certificate(file: CertificateFile, path: Path, files: FileSystem) -> Evidence[Certificate]:
    if file.holds_key:
        return Missing.of(Reason.NOT_READ, str(path), "also contains the private key and is not read")
    found = files.read_file(path, _LIMIT)
    if isinstance(found, Missing):
        # in a copied directory, a missing file may still exist on the original machine
        state = State.UNREADABLE if found.is_absence else found.state
        return replace(found, state=state)
    try:
        return Seen(parse_pem(found.value, str(path)), str(path))
    except FormatError as error:
        return Missing.of(Reason.INVALID, str(path), str(error))


def _locate(written: str, directory: Path, files: FileSystem) -> Path:
    """Find the file: relative paths count from the node's directory.

    An absolute one of another machine, as in a copied directory, is looked for inside by its last components.
    """
    path = PurePath(written)
    if not path.is_absolute():
        return directory / path
    return next((each for each in in_copy(directory, path) if files.kind(each) == "file"), Path(path))
