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
    are_two_files = CERTIFICATE in paths and KEY in paths and paths[CERTIFICATE] != paths[KEY]
    return paths if are_two_files else {}


def parse_tls_files(config: Map, files: Mapping[str, RawFile]) -> TlsFiles:
    """Parse the certificate, the key and the CA file of a tls block, and judge whether each is intact.

    ``files`` has the content of the ``named_files`` of the nats.config, by setting. The CA file is optional.
    """
    certificate_file = files[CERTIFICATE]
    key_file = files[KEY]
    ca_file = files.get(AUTHORITY)
    certificate = None
    # why the key and the certificate are not a pair; None if they are, or if they could not be compared
    flaw = None
    if isinstance(certificate_file.content, bytes):
        with suppress(FormatError):  # the certificate stays None, and is reported as damaged
            certificate = parse_pem(certificate_file.content, certificate_file.path)
        if certificate is not None and isinstance(key_file.content, bytes):
            flaw = pair_flaw(certificate_file.content, key_file.content)
    # the server's own certificate, then the CAs above it
    chain = (*_signers(certificate_file)[:1], *certificate.chain.signers) if certificate and certificate.chain else ()
    ca_path = ca_file.path if ca_file else ""
    return TlsFiles(
        certificate=_file_with_condition(certificate_file, is_intact=certificate is not None),
        # a key that merely belongs to another certificate (MISMATCH) is intact, and ``is_mismatched`` reports it
        key=_file_with_condition(key_file, is_intact=flaw in {None, MISMATCH}),
        authority=_file_with_condition(ca_file, is_intact=has_certificate(ca_file.content)) if ca_file else None,
        content=certificate,
        trust=RouteTrust(certificate_file.path, chain, ca_path, _signers(ca_file)),
        is_mismatched=flaw == MISMATCH,
        is_for_routes=_is_verified_on_routes(config),
    )


def has_certificate(content: bytes | Condition) -> bool:
    """Tell whether a CA file has a complete certificate. The server skips those that it cannot parse."""
    return isinstance(content, bytes) and b"-----END CERTIFICATE-----" in content


def _file_with_condition(file: RawFile, *, is_intact: bool) -> TlsFile:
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
