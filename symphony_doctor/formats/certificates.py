"""X.509 certificates, DER or PEM -> their public content. Of a private key only its public part is looked at."""

from __future__ import annotations

import hashlib
import re
from typing import TYPE_CHECKING

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.model.certificate import Certificate, Signer

if TYPE_CHECKING:
    from cryptography import x509

_LONGEST = 300
"""Characters of a name that are kept: a certificate of a stranger may hold anything."""

_MOST = 200
"""Names of one certificate that are kept."""

_BEGIN, _END = b"-----BEGIN CERTIFICATE-----", b"-----END CERTIFICATE-----"
_KEY = lazy_pattern(rb"-----BEGIN ((?:[A-Z]+ )?PRIVATE KEY)-----.*?-----END \1-----", re.DOTALL)


def parse_der(der: bytes, where: str) -> Certificate:
    """Return what a certificate says. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415 - imported only where there is a certificate

    try:
        return _content(x509.load_der_x509_certificate(der), hashlib.sha256(der).hexdigest())
    except (
        ValueError, TypeError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType,
    ) as error:  # fmt: skip
        raise FormatError(Position(where, 1, 1), "a certificate", f"something else ({type(error).__name__})") from None


def parse_pem(data: bytes, where: str) -> Certificate:
    """Return the first certificate of a PEM file, the one that a server shows. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import Encoding  # noqa: PLC0415

    start = data.find(_BEGIN)
    end = data.find(_END, start)
    if start < 0 or end < 0:
        raise FormatError(Position(where, 1, 1), "a PEM block CERTIFICATE", "none")
    line = data.count(b"\n", 0, start) + 1
    try:
        found = x509.load_pem_x509_certificate(data[start : end + len(_END)])
        der = found.public_bytes(Encoding.DER)
    except (ValueError, x509.InvalidVersion):
        raise FormatError(Position(where, line, 1), "a certificate in PEM", "a damaged block") from None
    return parse_der(der, where)


def parse_signers(data: bytes, where: str) -> tuple[tuple[Signer, ...], tuple[Signer, ...]]:
    """Return the certificates of a PEM file, and who signed them. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    try:
        every = x509.load_pem_x509_certificates(data)
        own = tuple(Signer(_name(each.subject), _key_id(each), each.not_valid_after_utc.timestamp()) for each in every)
        return own, tuple(Signer(_name(each.issuer), _signing_key_id(each)) for each in every)
    except (
        ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ) as error:  # fmt: skip
        raise FormatError(Position(where, 1, 1), "certificates", f"something else ({type(error).__name__})") from None


def _name(name: x509.Name) -> str:
    return name.rfc4514_string()[:_LONGEST]


def _key_id(found: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    try:
        return found.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest.hex()
    except x509.ExtensionNotFound:
        return x509.SubjectKeyIdentifier.from_public_key(found.public_key()).digest.hex()


def _signing_key_id(found: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    try:
        identifier = found.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    return identifier.hex() if identifier else ""


def pair_flaw(certificate: bytes, key: bytes) -> str | None:
    """Return why a server cannot use a certificate with a private key, both in PEM; ``None`` where it can."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    start, end = certificate.find(_BEGIN), certificate.find(_END)
    if start < 0 or end < start:
        return "cert_file contains no certificate"
    block = _KEY.search(key)
    if block is None:
        return "key_file contains no private key"
    try:
        of_certificate = x509.load_pem_x509_certificate(certificate[start : end + len(_END)]).public_key()
    except (ValueError, x509.InvalidVersion):
        return "cert_file contains a damaged certificate"
    except UnsupportedAlgorithm:
        return None
    try:
        of_key = serialization.load_pem_private_key(block[0], None, unsafe_skip_rsa_key_validation=True).public_key()
    except TypeError:
        return "key_file is encrypted; the server cannot ask for its password"
    except ValueError:
        return "key_file contains a damaged private key"
    except UnsupportedAlgorithm:
        return None
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    same = of_certificate.public_bytes(*form) == of_key.public_bytes(*form)
    return None if same else "key_file does not belong to the certificate in cert_file"


def _content(found: x509.Certificate, digest: str) -> Certificate:
    return Certificate(
        subject=found.subject.rfc4514_string()[:_LONGEST],
        issuer=found.issuer.rfc4514_string()[:_LONGEST],
        names=_names(found),
        not_before=found.not_valid_before_utc.timestamp(),
        not_after=found.not_valid_after_utc.timestamp(),
        digest=digest,
        refused_roles=_refused_roles(found),
    )


def _refused_roles(found: x509.Certificate) -> tuple[str, ...]:
    from cryptography import x509  # noqa: PLC0415
    from cryptography.x509.oid import ExtendedKeyUsageOID as Usage  # noqa: PLC0415

    try:
        usages = [*found.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value]
    except x509.ExtensionNotFound:
        return ()
    roles = {"server": Usage.SERVER_AUTH, "client": Usage.CLIENT_AUTH}
    return tuple(role for role, usage in roles.items() if not {usage, Usage.ANY_EXTENDED_KEY_USAGE} & {*usages})


def _names(found: x509.Certificate) -> tuple[str, ...]:
    from cryptography import x509  # noqa: PLC0415

    try:
        names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    every = [
        *names.get_values_for_type(x509.DNSName),
        *(str(address) for address in names.get_values_for_type(x509.IPAddress)),
    ]
    return tuple(name[:_LONGEST] for name in every[:_MOST])
