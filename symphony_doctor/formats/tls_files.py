"""Parser of the files of a tls block, for the diagnosis and for repairs."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct

from symphony_doctor.formats.certificates import MISMATCH, pair_flaw, parse_pem, parse_signers
from symphony_doctor.formats.nats.config import Map, Scalar
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.certificate import RouteTrust, Signer
from symphony_doctor.model.tls_files import AUTHORITY, CERTIFICATE, FILE_SETTINGS, KEY, Condition, TlsFile, TlsFiles


class RawFile(Struct, frozen=True):
    """The content of a file, or the reason why it is missing. A public key can replace a private one."""

    path: str
    content: bytes | Condition
    is_denied: bool = False

    def __repr__(self) -> str:
        """Return a representation without secrets."""
        return f"RawFile({self.path!r})"


def named_files(config: Map) -> dict[str, str]:
    """Return the paths in the tls block of a nats.config by setting; none unless certificate and key are two files."""
    block = config.get("tls")
    paths = {}
    for setting in FILE_SETTINGS:
        value = block.get(setting) if isinstance(block, Map) else None
        if isinstance(value, Scalar) and isinstance(value.value, str) and value.value:
            paths[setting] = value.value
    return paths if CERTIFICATE in paths and KEY in paths and paths[CERTIFICATE] != paths[KEY] else {}


def parse_tls_files(config: Map, files: Mapping[str, RawFile]) -> TlsFiles:
    """Parse the ``named_files`` of a nats.config."""
    certificate = files[CERTIFICATE]
    key = files[KEY]
    authority = files.get(AUTHORITY)
    content = None
    flaw = None
    if isinstance(certificate.content, bytes):
        with suppress(FormatError):
            content = parse_pem(certificate.content, certificate.path)
        if content is not None and isinstance(key.content, bytes):
            flaw = pair_flaw(certificate.content, key.content)
    signers = (*_signers(certificate)[:1], *content.chain.signers) if content and content.chain else ()
    return TlsFiles(
        certificate=_judged(certificate, is_intact=content is not None),
        key=_judged(key, is_intact=flaw in {None, MISMATCH}),
        authority=_judged(authority, is_intact=has_certificate(authority.content)) if authority else None,
        content=content,
        trust=RouteTrust(certificate.path, signers, authority.path if authority else "", _signers(authority)),
        is_mismatched=flaw == MISMATCH,
        is_for_routes=_is_verified_on_routes(config),
    )


def has_certificate(content: bytes | Condition) -> bool:
    """Tell whether a CA file has a complete certificate. The server skips those that it cannot parse."""
    return isinstance(content, bytes) and b"-----END CERTIFICATE-----" in content


def _judged(file: RawFile, *, is_intact: bool) -> TlsFile:
    if isinstance(file.content, Condition):
        return TlsFile(file.path, file.content, file.is_denied)
    return TlsFile(file.path, Condition.INTACT if is_intact else Condition.DAMAGED, file.is_denied)


def _signers(file: RawFile | None) -> tuple[Signer, ...]:
    if file is not None and isinstance(file.content, bytes):
        with suppress(FormatError):
            return parse_signers(file.content, file.path)
    return ()


def _is_verified_on_routes(config: Map) -> bool:
    cluster = config.get("cluster")
    block = config.get("tls")
    if not isinstance(cluster, Map) or not isinstance(block, Map):
        return False
    return cluster.unread is None and cluster.get("tls") is None and block.get("insecure") is None
