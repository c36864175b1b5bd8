"""Parser of X.509 certificates in DER or PEM. Only the public part of a private key is used."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, TypeVar

from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FormatError, Position
from symphony_doctor.model.certificate import Certificate, Chain, Signer

if TYPE_CHECKING:
    from cryptography import x509

T = TypeVar("T")
_LONGEST = 300
"""Maximum characters kept of a name, because certificates are untrusted input."""

_MAX_NAMES = 200
"""Maximum names kept for one certificate."""

_BEGIN = b"-----BEGIN CERTIFICATE-----"
_END = b"-----END CERTIFICATE-----"
_KEY = lazy_pattern(rb"-----BEGIN ((?:[A-Z]+ )?PRIVATE KEY)-----.*?-----END \1-----", re.DOTALL)

_PUBLIC_KEY = b"-----BEGIN PUBLIC KEY-----"

MISMATCH = "key_file does not belong to the certificate in cert_file"
DERIVED = b"derived\n"
"""Precedes a public key that stands for the private key from which another host has derived it."""

_MAX_SIGNERS = 10
"""Maximum length of a chain to follow."""

_BLOCK = lazy_pattern(rb"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]*)-----END CERTIFICATE-----")
_PUBLIC_POLICIES = "2.23.140.1."
"""Policies of the CA/Browser Forum. Its rules forbid a root CA to sign the certificate of a server."""


def parse_der(der: bytes, where: str, others: Iterable[bytes] | None = None) -> Certificate:
    """Parse a certificate. ``others`` is the rest of its chain, ``None`` if unknown. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415 - imported only where there is a certificate

    try:
        found = x509.load_der_x509_certificate(der)
        content = _content(found, hashlib.sha256(der).hexdigest())
        return content if others is None else replace(content, chain=_chain(found, islice(others, _MAX_SIGNERS)))
    except _errors() as error:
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
    return parse_der(der, where, _blocks(data[end:]))


def parse_signers(data: bytes, where: str) -> tuple[Signer, ...]:
    """Return the certificates of a PEM file. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415

    try:
        return tuple(map(_signer, x509.load_pem_x509_certificates(data)))
    except _errors() as error:
        raise FormatError(Position(where, 1, 1), "certificates", f"something else ({type(error).__name__})") from None


def find_signer(data: bytes, wanted: Signer) -> Signer | None:
    """Return a CA certificate from a PEM file. Only those that contain its key id are parsed: a system has hundreds."""
    key = bytes.fromhex(wanted.key_id)
    candidates = _readable(der for der in _blocks(data) if key in der)
    return max((signer for signer, _ in candidates if signer.matches(wanted)), key=_expiry, default=None)


def complete_certificates(data: bytes) -> bytes:
    """Return a PEM file with only its complete certificates."""
    return b"\n".join(block[0] for block in _BLOCK.finditer(data))


def _expiry(signer: Signer) -> float:
    return signer.not_after or 0.0


def _errors() -> tuple[type[Exception], ...]:
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    return (
        ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    )  # fmt: skip


def _blocks(data: bytes) -> Iterator[bytes]:
    for block in _BLOCK.finditer(data):
        with suppress(ValueError):
            yield base64.b64decode(block[1])


def _readable(certificates: Iterable[bytes]) -> Iterator[tuple[Signer, Signer]]:
    """Yield each readable certificate with its issuer."""
    from cryptography import x509  # noqa: PLC0415

    for der in certificates:
        with suppress(*_errors()):
            found = x509.load_der_x509_certificate(der)
            yield _signer(found), _issuer(found)


def _chain(found: x509.Certificate, others: Iterable[bytes]) -> Chain:
    """Follow the issuers through the other certificates, in any order. Those of other CAs do not count."""
    from cryptography import x509  # noqa: PLC0415

    # if a CA has an old and a renewed certificate, the last one wins
    left = sorted(_readable(others), key=lambda pair: _expiry(pair[0]))
    signers = [_signer(found) if _is_root(found) else _issuer(found)]
    for at, wanted in enumerate(signers):  # the list grows while it is read
        for pair in [pair for pair in left if pair[0].matches(wanted)]:
            left.remove(pair)
            signers[at], issuer = pair
            if not any(map(issuer.matches, signers)):
                signers.append(issuer)
    policies = _extension(found, x509.CertificatePolicies) or ()
    is_public = any(each.policy_identifier.dotted_string.startswith(_PUBLIC_POLICIES) for each in policies)
    method = x509.oid.AuthorityInformationAccessOID.CA_ISSUERS
    access = _extension(found, x509.AuthorityInformationAccess) or ()
    urls = [str(each.access_location.value) for each in access if each.access_method == method]
    return Chain(tuple(signers), is_public, next((url[:_LONGEST] for url in urls if url.startswith("http")), ""))


def _signer(found: x509.Certificate) -> Signer:
    return Signer(_name(found.subject), _key_id(found), found.not_valid_after_utc.timestamp(), _is_root(found))


def _issuer(found: x509.Certificate) -> Signer:
    return Signer(_name(found.issuer), _signing_key_id(found))


def _is_root(found: x509.Certificate) -> bool:
    return found.subject == found.issuer and _signing_key_id(found) in {"", _key_id(found)}


def _name(name: x509.Name) -> str:
    return name.rfc4514_string()[:_LONGEST]


def _extension(found: x509.Certificate, kind: type[T]) -> T | None:
    return next((each.value for each in found.extensions if isinstance(each.value, kind)), None)


def _key_id(found: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    own = _extension(found, x509.SubjectKeyIdentifier)
    return (own or x509.SubjectKeyIdentifier.from_public_key(found.public_key())).digest.hex()


def _signing_key_id(found: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    authority = _extension(found, x509.AuthorityKeyIdentifier)
    return authority.key_identifier.hex() if authority and authority.key_identifier else ""


def pair_flaw(certificate: bytes, key: bytes) -> str | None:
    """Return why a server cannot use a certificate with a private key, both in PEM; ``None`` where it can."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    start = certificate.find(_BEGIN)
    end = certificate.find(_END)
    if start < 0 or end < start:
        return "cert_file contains no certificate"
    block = _KEY.search(key)
    if block is None and not key.startswith(DERIVED + _PUBLIC_KEY):
        return "key_file contains no private key"
    try:
        of_certificate = x509.load_pem_x509_certificate(certificate[start : end + len(_END)]).public_key()
    except (ValueError, x509.InvalidVersion):
        return "cert_file contains a damaged certificate"
    except UnsupportedAlgorithm:
        return None
    try:
        if block is None:
            of_key = serialization.load_pem_public_key(key.removeprefix(DERIVED))
        else:
            private_key = serialization.load_pem_private_key(block[0], None, unsafe_skip_rsa_key_validation=True)
            of_key = private_key.public_key()
    except TypeError:
        return "key_file is encrypted; the server cannot ask for its password"
    except ValueError:
        return "key_file contains a damaged private key"
    except UnsupportedAlgorithm:
        return None
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    same = of_certificate.public_bytes(*form) == of_key.public_bytes(*form)
    return None if same else MISMATCH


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

    if (usages := _extension(found, x509.ExtendedKeyUsage)) is None:
        return ()
    roles = {"server": Usage.SERVER_AUTH, "client": Usage.CLIENT_AUTH}
    return tuple(role for role, usage in roles.items() if not {usage, Usage.ANY_EXTENDED_KEY_USAGE} & {*usages})


def _names(found: x509.Certificate) -> tuple[str, ...]:
    from cryptography import x509  # noqa: PLC0415

    if (names := _extension(found, x509.SubjectAlternativeName)) is None:
        return ()
    every = [
        *names.get_values_for_type(x509.DNSName),
        *(str(address) for address in names.get_values_for_type(x509.IPAddress)),
    ]
    return tuple(name[:_LONGEST] for name in every[:_MAX_NAMES])
