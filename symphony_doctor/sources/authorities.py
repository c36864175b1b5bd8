"""The CA certificates that the doctor trusts: those in ``--tlsca``, and those of the system."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.formats.certificates import find_signer
from symphony_doctor.model.certificate import Certificate, PortCertificate, Signer
from symphony_doctor.model.evidence import Evidence, Seen
from symphony_doctor.sources.files.file_system import LOCAL
from symphony_doctor.sources.observation import NodeFiles, Observation, PortProbe, RouteProbe, ServerAnswers

_MAX_CA_FILE_BYTES = 4 * 1024 * 1024


def with_trust(observations: Iterable[Observation], authority: Path | None) -> list[Observation]:
    """Return the observations, and record in each certificate chain which of its signers the doctor trusts.

    The doctor trusts the CA certificates in ``authority``, which is the file of ``--tlsca``, and those of the system.
    """
    trust = _TrustedAuthorities(authority)
    return [_with_trusted_chains(observation, trust) for observation in observations]


class _TrustedAuthorities:
    """The CA files of ``--tlsca`` and of the system. Each is read at most once, when a chain needs it."""

    def __init__(self, authority: Path | None) -> None:
        self._authority = authority
        self._read_ca_file = cache(_read_ca_file)
        self._trusted_signer = cache(self._find_trusted_signer)

    def add_to(self, certificate: Evidence[Certificate]) -> Evidence[Certificate]:
        """Return a certificate whose chain names its trusted signer. One without a chain stays as it is."""
        if not isinstance(certificate, Seen) or certificate.value.chain is None:
            return certificate
        chain = certificate.value.chain
        chain = replace(chain, trusted=self._trusted_signer(chain.signers))
        return replace(certificate, value=replace(certificate.value, chain=chain))

    def add_to_port(self, port: PortCertificate) -> PortCertificate:
        """Return a port whose certificate chain names its trusted signer."""
        return replace(port, certificate=self.add_to(port.certificate))

    def _find_trusted_signer(self, signers: tuple[Signer, ...]) -> Signer | None:
        for path in (self._authority, _system_ca_file()):
            for signer in signers:
                if trusted := find_signer(self._read_ca_file(path), signer):
                    return trusted
        return None


def _with_trusted_chains(observation: Observation, trust: _TrustedAuthorities) -> Observation:
    if isinstance(observation, NodeFiles | ServerAnswers):
        return replace(observation, certificates=tuple(map(trust.add_to_port, observation.certificates)))
    if isinstance(observation, RouteProbe):
        return replace(observation, certificate=trust.add_to(observation.certificate))
    if isinstance(observation, PortProbe):
        return replace(observation, found=trust.add_to_port(observation.found))
    return observation


def _read_ca_file(path: Path | None) -> bytes:
    content = LOCAL.read_file(path, _MAX_CA_FILE_BYTES) if path is not None else None
    return content.value if isinstance(content, Seen) else b""


def _system_ca_file() -> Path | None:
    import ssl  # noqa: PLC0415 - a run on files without TLS does not need it

    path = ssl.get_default_verify_paths().cafile
    return Path(path) if path else None
