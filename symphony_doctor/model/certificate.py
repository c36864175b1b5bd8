"""TLS certificates that ports present, and those in the files that nats.config names."""

from __future__ import annotations

import ipaddress
from enum import StrEnum

from msgspec import Struct

from symphony_doctor.model.evidence import Evidence


class Port(StrEnum):
    """The ports of a node that can have TLS."""

    CLIENT = "client"
    ROUTE = "route"
    WEBSOCKET = "websocket"
    UI = "ui"


class Signer(Struct, frozen=True):
    """A certificate that signs others: its name, and its key id in hex (empty if unknown).

    ``not_after`` is its expiry in Unix seconds, and ``is_root`` is true if it signed itself. Both are ``None``
    unless the certificate itself was read.
    """

    name: str
    key_id: str
    not_after: float | None = None
    is_root: bool | None = None

    def matches(self, other: Signer) -> bool:
        """Tell whether both are the same CA: by the name, and by the key id if both have one."""
        return self.name == other.name and (self.key_id == other.key_id or not self.key_id or not other.key_id)


class Chain(Struct, frozen=True):
    """The CAs above a certificate: its issuer, and then the issuer of each CA certificate that came with it.

    A client must trust one of the ``signers``. ``is_public`` marks a certificate of a public CA, which always needs an
    intermediate certificate. ``issuer_url`` is where the issuer publishes its own certificate; empty if unknown.
    """

    signers: tuple[Signer, ...]
    is_public: bool = False
    issuer_url: str = ""
    trusted: Signer | None = None
    """the signer that ``--tlsca`` or the doctor's system trusts, if there is one"""

    @property
    def may_lack_intermediate(self) -> bool:
        """Tell whether the certificate came alone, and its issuer may be an intermediate CA."""
        issuer = self.trusted or self.signers[0]
        return len(self.signers) == 1 and not issuer.is_root


class Certificate(Struct, frozen=True):
    """A certificate's public content. Times are Unix seconds; ``digest`` is SHA-256 of it, in hex.

    ``names`` are the subject alternative names: DNS names and IP addresses. The common name is ignored. ``names`` is
    ``None`` if a server reported only the expiry. ``refused_roles`` are the TLS roles, server and client, that the
    extended key usage excludes.
    """

    subject: str
    issuer: str
    names: tuple[str, ...] | None
    not_before: float | None
    not_after: float
    digest: str = ""
    refused_roles: tuple[str, ...] = ()
    chain: Chain | None = None
    """``None`` if unknown"""

    def is_valid_for(self, host: str) -> bool:
        """Tell whether a client that dials ``host`` accepts the certificate's names; true if they are unknown."""
        if self.names is None:
            return True
        address = _address(host)
        if address is not None:
            return any(_address(name) == address for name in self.names)
        wanted = host.rstrip(".").lower()
        return any(_covers(name.rstrip(".").lower(), wanted) for name in self.names)


class RouteTrust(Struct, frozen=True):
    """The certificate that a node presents on its routes, and the CA certificates that it accepts there.

    ``signers`` signed the certificates in the file; the certificate itself counts as one. ``accepted`` are in the file
    ``authorities``.
    """

    certificate: str
    signers: tuple[Signer, ...]
    authorities: str
    accepted: tuple[Signer, ...]

    def accepts(self, other: RouteTrust) -> bool:
        """Tell whether this node accepts the route certificate of ``other``. Expiry is not checked."""
        return any(map(other.is_signed_by, self.accepted))

    def is_signed_by(self, authority: Signer) -> bool:
        """Tell whether a CA certificate signed the certificate of the node, directly or through others."""
        return any(map(authority.matches, self.signers))


class PortCertificate(Struct, frozen=True):
    """The certificate of one port of a node; absent if the port is known to have no TLS.

    ``where`` is ``host:port``, a file, or ``VARZ``. ``live`` is true if a port presented the certificate. It is false
    for a certificate from a file, which the server may not have loaded yet.
    """

    port: Port
    where: str
    certificate: Evidence[Certificate]
    live: bool = True
    file: str = ""
    """the file in nats.config, if it contains the same certificate and chain as the port presented"""


class CertificateFile(Struct, frozen=True):
    """``tls.cert_file`` of one block of nats.config, and where it is written.

    With ``holds_key``, the same file is also the key file, so it is not opened. ``authorities`` is ``tls.ca_file``.
    """

    port: Port
    path: str
    where: str
    holds_key: bool = False
    authorities: str = ""
    key: str = ""
    """``tls.key_file``, if the port asks its clients for a certificate"""


class ClientTls(Struct, frozen=True):
    """The files of a client port with TLS, by their paths on the node's host; ``key`` as in ``CertificateFile``."""

    certificate: str
    authorities: str
    key: str


def _covers(pattern: str, host: str) -> bool:
    """Match a host name as TLS clients do: a wildcard covers only the first label."""
    if pattern == host:
        return True
    first, _, rest = host.partition(".")
    return bool(first) and bool(rest) and pattern == f"*.{rest}"


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text.strip("[]"))
    except ValueError:
        return None
