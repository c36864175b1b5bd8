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

    def is_valid_for(self, host: str) -> bool:
        """Tell whether a client that dials ``host`` accepts the certificate's names; true if they are unknown."""
        if self.names is None:
            return True
        address = _address(host)
        if address is not None:
            return any(_address(name) == address for name in self.names)
        wanted = host.rstrip(".").lower()
        return any(_covers(name.rstrip(".").lower(), wanted) for name in self.names)


class Signer(Struct, frozen=True):
    """A certificate that signs others: its name, and its key id in hex (empty if unknown).

    ``not_after`` is its expiry in Unix seconds, if the certificate itself was read.
    """

    name: str
    key_id: str
    not_after: float | None = None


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
        return any(
            authority.name == each.name and (authority.key_id == each.key_id or not authority.key_id or not each.key_id)
            for each in self.signers
        )


class PortCertificate(Struct, frozen=True):
    """The certificate of one port of a node; absent if the port is known to have no TLS.

    ``where`` is ``host:port``, a file, or ``VARZ``. ``live`` is true if a port presented the certificate. It is false
    for a certificate from a file, which the server may not have loaded yet.
    """

    port: Port
    where: str
    certificate: Evidence[Certificate]
    live: bool = True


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
