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

_LIMIT = 4 * 1024 * 1024


def with_trust(observations: Iterable[Observation], authority: Path | None) -> list[Observation]:
    """Mark in each chain of a node the CA that the doctor trusts. ``authority`` is the file of ``--tlsca``."""

    @cache
    def content(path: Path | None) -> bytes:
        found = LOCAL.read_file(path, _LIMIT) if path is not None else None
        return found.value if isinstance(found, Seen) else b""

    @cache
    def trusted(signers: tuple[Signer, ...]) -> Signer | None:
        found = (find_signer(content(path), each) for path in (authority, _system_file()) for each in signers)
        return next(filter(None, found), None)

    def marked(seen: Evidence[Certificate]) -> Evidence[Certificate]:
        if not isinstance(seen, Seen) or (chain := seen.value.chain) is None:
            return seen
        return replace(seen, value=replace(seen.value, chain=replace(chain, trusted=trusted(chain.signers))))

    def port(entry: PortCertificate) -> PortCertificate:
        return replace(entry, certificate=marked(entry.certificate))

    def observation(each: Observation) -> Observation:
        if isinstance(each, NodeFiles | ServerAnswers):
            return replace(each, certificates=tuple(map(port, each.certificates)))
        if isinstance(each, RouteProbe):
            return replace(each, certificate=marked(each.certificate))
        return replace(each, found=port(each.found)) if isinstance(each, PortProbe) else each

    return list(map(observation, observations))


def _system_file() -> Path | None:
    import ssl  # noqa: PLC0415 - a run on files without TLS does not need it

    path = ssl.get_default_verify_paths().cafile
    return Path(path) if path else None
