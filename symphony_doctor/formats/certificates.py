"""Parser of X.509 certificates in DER or PEM. Only the public part of a private key is used."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from msgspec.structs import replace

from symphony_doctor.formats.patterns import lazy_pattern
from symphony_doctor.formats.position import FilePosition, FormatError
from symphony_doctor.model.certificate import Certificate, Chain, Signer

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

T = TypeVar("T")
_MAX_NAME_CHARACTERS = 300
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


class _SignerWithIssuer(NamedTuple):
    """A certificate as a possible link of a chain, and the CA that has signed it."""

    signer: Signer
    issuer: Signer


def parse_der(der: bytes, where: str, others: Iterable[bytes] | None = None) -> Certificate:
    """Parse a certificate. ``others`` is the rest of its chain, ``None`` if unknown. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415 - imported only where there is a certificate

    try:
        certificate = x509.load_der_x509_certificate(der)
        content = _content(certificate, hashlib.sha256(der).hexdigest())
        if others is None:
            return content
        return replace(content, chain=_chain(certificate, islice(others, _MAX_SIGNERS)))
    except _parse_errors() as error:
        raise FormatError(
            FilePosition(where, 1, 1), "a certificate", f"something else ({type(error).__name__})"
        ) from None


def parse_pem(data: bytes, where: str) -> Certificate:
    """Return the first certificate of a PEM file, the one that a server shows. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives.serialization import Encoding  # noqa: PLC0415

    start = data.find(_BEGIN)
    end = data.find(_END, start)
    if start < 0 or end < 0:
        raise FormatError(FilePosition(where, 1, 1), "a PEM block CERTIFICATE", "none")
    line = data.count(b"\n", 0, start) + 1
    try:
        certificate = x509.load_pem_x509_certificate(data[start : end + len(_END)])
        der = certificate.public_bytes(Encoding.DER)
    except (ValueError, x509.InvalidVersion):
        raise FormatError(FilePosition(where, line, 1), "a certificate in PEM", "a damaged block") from None
    rest_of_chain = _der_blocks(data[end:])
    return parse_der(der, where, rest_of_chain)


def parse_signers(data: bytes, where: str) -> tuple[Signer, ...]:
    """Return the certificates of a PEM file. Raises ``FormatError``."""
    from cryptography import x509  # noqa: PLC0415

    try:
        return tuple(map(_signer, x509.load_pem_x509_certificates(data)))
    except _parse_errors() as error:
        raise FormatError(
            FilePosition(where, 1, 1), "certificates", f"something else ({type(error).__name__})"
        ) from None


def find_signer(data: bytes, wanted: Signer) -> Signer | None:
    """Return a CA certificate from a PEM file. Only those that contain its key id are parsed: a system has hundreds."""
    key = bytes.fromhex(wanted.key_id)
    candidates = _signers_with_issuers(der for der in _der_blocks(data) if key in der)
    return max((signer for signer, _ in candidates if signer.matches(wanted)), key=_expiry, default=None)


def complete_certificates(data: bytes) -> bytes:
    """Return a PEM file with only its complete certificates."""
    return b"\n".join(block[0] for block in _BLOCK.finditer(data))


def _expiry(signer: Signer) -> float:
    return signer.not_after or 0.0


def _parse_errors() -> tuple[type[Exception], ...]:
    """Return the exceptions that ``cryptography`` raises for a certificate that it cannot read."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    return (
        ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    )  # fmt: skip


def _der_blocks(data: bytes) -> Iterator[bytes]:
    for block in _BLOCK.finditer(data):
        with suppress(ValueError):
            yield base64.b64decode(block[1])


def _signers_with_issuers(certificates: Iterable[bytes]) -> Iterator[_SignerWithIssuer]:
    """Yield each readable certificate with its issuer."""
    from cryptography import x509  # noqa: PLC0415

    for der in certificates:
        with suppress(*_parse_errors()):
            certificate = x509.load_der_x509_certificate(der)
            yield _SignerWithIssuer(_signer(certificate), _issuer(certificate))


def _chain(certificate: x509.Certificate, others: Iterable[bytes]) -> Chain:
    """Describe the chain of a certificate: its signers, whether a public CA issued it, and where its issuer is."""
    from cryptography import x509  # noqa: PLC0415

    signers = _follow_issuers(certificate, others)
    policies = _extension(certificate, x509.CertificatePolicies) or ()
    is_public = any(policy.policy_identifier.dotted_string.startswith(_PUBLIC_POLICIES) for policy in policies)
    return Chain(signers, is_public, _issuer_url(certificate))


def _follow_issuers(certificate: x509.Certificate, others: Iterable[bytes]) -> tuple[Signer, ...]:
    """Return the CAs above a certificate, beginning with its issuer. A root certificate is its own signer.

    ``others`` are further certificates in DER, in any order. Those of unrelated CAs are ignored. Each CA is first known
    only by the name and the key id in the certificate that it has signed. If its own certificate is among ``others``,
    the full description replaces that, and its issuer is looked up in turn.
    """
    # sorted by expiry, so that the renewed certificate of a CA overwrites its old one below
    unused = sorted(_signers_with_issuers(others), key=lambda candidate: _expiry(candidate.signer))
    signers = [_signer(certificate) if _is_root(certificate) else _issuer(certificate)]
    for index, wanted in enumerate(signers):  # the loop also visits the issuers that it appends
        certificates_of_wanted = [candidate for candidate in unused if candidate.signer.matches(wanted)]
        for candidate in certificates_of_wanted:
            unused.remove(candidate)
            signers[index] = candidate.signer
            is_issuer_listed = any(map(candidate.issuer.matches, signers))
            if not is_issuer_listed:
                signers.append(candidate.issuer)
    return tuple(signers)


def _issuer_url(certificate: x509.Certificate) -> str:
    """Return the first HTTP address at which the issuer's certificate is published; empty if there is none."""
    from cryptography import x509  # noqa: PLC0415

    ca_issuers = x509.oid.AuthorityInformationAccessOID.CA_ISSUERS
    entries = _extension(certificate, x509.AuthorityInformationAccess) or ()
    urls = [str(entry.access_location.value) for entry in entries if entry.access_method == ca_issuers]
    return next((url[:_MAX_NAME_CHARACTERS] for url in urls if url.startswith("http")), "")


def _signer(certificate: x509.Certificate) -> Signer:
    return Signer(
        _name(certificate.subject),
        _key_id(certificate),
        certificate.not_valid_after_utc.timestamp(),
        _is_root(certificate),
    )


def _issuer(certificate: x509.Certificate) -> Signer:
    return Signer(_name(certificate.issuer), _signing_key_id(certificate))


def _is_root(certificate: x509.Certificate) -> bool:
    return certificate.subject == certificate.issuer and _signing_key_id(certificate) in {"", _key_id(certificate)}


def _name(name: x509.Name) -> str:
    return name.rfc4514_string()[:_MAX_NAME_CHARACTERS]


def _extension(certificate: x509.Certificate, kind: type[T]) -> T | None:
    return next((extension.value for extension in certificate.extensions if isinstance(extension.value, kind)), None)


def _key_id(certificate: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    stated_id = _extension(certificate, x509.SubjectKeyIdentifier)
    return (stated_id or x509.SubjectKeyIdentifier.from_public_key(certificate.public_key())).digest.hex()


def _signing_key_id(certificate: x509.Certificate) -> str:
    from cryptography import x509  # noqa: PLC0415

    authority = _extension(certificate, x509.AuthorityKeyIdentifier)
    return authority.key_identifier.hex() if authority and authority.key_identifier else ""


def pair_flaw(certificate: bytes, key: bytes) -> str | None:
    """Return why a server cannot use a certificate with a private key, both in PEM.

    Return ``None`` if they belong together, or if their algorithm is not supported here. If another host has read
    the private key, ``key`` is only the public key that it has derived, after the marker ``DERIVED``.
    """
    from cryptography import x509  # noqa: PLC0415
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415

    start = certificate.find(_BEGIN)
    end = certificate.find(_END)
    if start < 0 or end < start:
        return "cert_file contains no certificate"
    if _KEY.search(key) is None and not key.startswith(DERIVED + _PUBLIC_KEY):
        return "key_file contains no private key"
    try:
        certificate_public_key = x509.load_pem_x509_certificate(certificate[start : end + len(_END)]).public_key()
    except (ValueError, x509.InvalidVersion):
        return "cert_file contains a damaged certificate"
    except UnsupportedAlgorithm:
        return None
    return _key_flaw(key, certificate_public_key)


def _key_flaw(key: bytes, certificate_public_key: PublicKeyTypes) -> str | None:
    """Return why a key file is unusable, or does not belong to a certificate's public key.

    ``key`` is a private key in PEM, or the public key that another host has derived from it, after the marker
    ``DERIVED``. Return ``None`` if the keys match, or if the algorithm is not supported here.
    """
    from cryptography.exceptions import UnsupportedAlgorithm  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415

    private_block = _KEY.search(key)
    try:
        if private_block is None:
            derived_public_key = serialization.load_pem_public_key(key.removeprefix(DERIVED))
        else:
            private_key = serialization.load_pem_private_key(
                private_block[0], None, unsafe_skip_rsa_key_validation=True
            )
            derived_public_key = private_key.public_key()
    except TypeError:  # the library raises it for a missing password
        return "key_file is encrypted; the server cannot ask for its password"
    except ValueError:
        return "key_file contains a damaged private key"
    except UnsupportedAlgorithm:
        return None
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    is_same_key = certificate_public_key.public_bytes(*form) == derived_public_key.public_bytes(*form)
    return None if is_same_key else MISMATCH


def _content(certificate: x509.Certificate, digest: str) -> Certificate:
    """Convert a certificate to the model's ``Certificate``, without its chain."""
    return Certificate(
        subject=certificate.subject.rfc4514_string()[:_MAX_NAME_CHARACTERS],
        issuer=certificate.issuer.rfc4514_string()[:_MAX_NAME_CHARACTERS],
        names=_names(certificate),
        not_before=certificate.not_valid_before_utc.timestamp(),
        not_after=certificate.not_valid_after_utc.timestamp(),
        digest=digest,
        refused_roles=_refused_roles(certificate),
    )


def _refused_roles(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the roles (``server``, ``client``) that the extended key usage excludes; none without that extension."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.x509.oid import ExtendedKeyUsageOID as Usage  # noqa: PLC0415

    if (usages := _extension(certificate, x509.ExtendedKeyUsage)) is None:
        return ()
    roles = {"server": Usage.SERVER_AUTH, "client": Usage.CLIENT_AUTH}
    return tuple(role for role, usage in roles.items() if not {usage, Usage.ANY_EXTENDED_KEY_USAGE} & {*usages})


def _names(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the DNS names and IP addresses for which a certificate is valid, limited in number and length."""
    from cryptography import x509  # noqa: PLC0415

    if (names := _extension(certificate, x509.SubjectAlternativeName)) is None:
        return ()
    hosts = [
        *names.get_values_for_type(x509.DNSName),
        *(str(address) for address in names.get_values_for_type(x509.IPAddress)),
    ]
    return tuple(name[:_MAX_NAME_CHARACTERS] for name in hosts[:_MAX_NAMES])
