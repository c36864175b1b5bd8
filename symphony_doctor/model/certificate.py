"""TLS certificates: what a port shows, and what a file that nats.config names holds."""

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

    ``names`` are what it is valid for: DNS names and IP addresses (subject alternative names; the common
    name counts for nothing). Of a certificate of which a server told only the end, ``names`` are unknown:
    ``None``. ``refused_roles`` are those of a TLS connection, server and client, that its extended key usage excludes.
    """

    subject: str
    issuer: str
    names: tuple[str, ...] | None
    not_before: float | None
    not_after: float
    digest: str = ""
    refused_roles: tuple[str, ...] = ()

    def is_valid_for(self, host: str) -> bool:
        """Tell whether a client that dials ``host`` accepts its names; true where they are not known."""
        if self.names is None:
            return True
        address = _address(host)
        if address is not None:
            return any(_address(name) == address for name in self.names)
        wanted = host.rstrip(".").lower()
        return any(_covers(name.rstrip(".").lower(), wanted) for name in self.names)


class Signer(Struct, frozen=True):
    """A certificate that signs others: its name, and the id of its key in hex, empty where that is unknown.

    ``not_after`` is its end in Unix seconds, where the certificate itself was read.
    """

    name: str
    key_id: str
    not_after: float | None = None


class RouteTrust(Struct, frozen=True):
    """The certificate that a node shows on its routes, and the CA certificates that it accepts there.

    ``signers`` signed the certificates in the file; the certificate itself counts as one. ``accepted`` are in the file
    ``authorities``.
    """

    certificate: str
    signers: tuple[Signer, ...]
    authorities: str
    accepted: tuple[Signer, ...]

    def accepts(self, other: RouteTrust) -> bool:
        """Tell whether the node accepts the certificate of another one, unless a certificate has expired."""
        return any(map(other.is_signed_by, self.accepted))

    def is_signed_by(self, authority: Signer) -> bool:
        """Tell whether a CA certificate signed the certificate of the node, directly or through others."""
        return any(
            authority.name == each.name and (authority.key_id == each.key_id or not authority.key_id or not each.key_id)
            for each in self.signers
        )


class PortCertificate(Struct, frozen=True):
    """The certificate of one port of a node; absent where the port is known to have no TLS.

    ``where`` is ``host:port``, a file, or ``VARZ``. ``live`` tells one that a port showed from one that a
    file holds, which the server may not have loaded yet.
    """

    port: Port
    where: str
    certificate: Evidence[Certificate]
    live: bool = True


class CertificateFile(Struct, frozen=True):
    """``tls.cert_file`` of one block of nats.config, and where it is written.

    ``holds_key`` tells that the same file is named as the key's: it is not opened. ``authorities`` is ``tls.ca_file``.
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
    """Match as TLS clients do: an asterisk stands for the first label alone."""
    if pattern == host:
        return True
    first, _, rest = host.partition(".")
    return bool(first) and bool(rest) and pattern == f"*.{rest}"


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(text.strip("[]"))
    except ValueError:
        return None
