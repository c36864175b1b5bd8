"""Unverified TLS connections that read the certificate and the first line of a port.

Certificates are not verified, because the checks must see expired ones and those for another host. No secret is sent
over such a connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
import sys
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from symphony_doctor.formats.certificates import parse_der
from symphony_doctor.formats.position import FormatError
from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.names import format_address
from symphony_doctor.sources.connecting import open_connection
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.tls_context import client_context

_CHUNK = 16 * 1024


class TlsStream:
    """A TLS client on an open connection. It drives the handshake itself, so that a failure still yields evidence."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        host: str,
        client_certificate: tuple[Path, Path | None] | None = None,
    ) -> None:
        """Wrap an open connection. ``client_certificate`` has the files of a certificate and of its key."""
        self._reader = reader
        self._writer = writer
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = unverified_context(client_certificate).wrap_bio(
            self._incoming, self._outgoing, server_hostname=host or None
        )

    async def handshake(self) -> tuple[bytes, ...]:
        """Return the certificates of the other side in DER, its own first. Raises ``OSError`` or ``ssl.SSLError``."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._exchange()
            else:
                await self._send()
                return presented_chain(self._tls)

    async def readline(self, limit: int) -> bytes:
        """Return the next decrypted line, or its beginning if the TLS session ends or ``limit`` is reached."""
        line = bytearray()
        while not line.endswith(b"\n") and len(line) < limit:
            try:
                # read single bytes from the buffer, so that nothing after the line is consumed
                line += self._tls.read(1)
            except ssl.SSLWantReadError:
                await self._exchange()
            except ssl.SSLZeroReturnError:
                break
        return bytes(line)

    async def _exchange(self) -> None:
        await self._send()
        data = await self._reader.read(_CHUNK)
        if not data:
            raise ConnectionResetError("the connection was closed")
        self._incoming.write(data)

    async def _send(self) -> None:
        self._writer.write(self._outgoing.read())
        await self._writer.drain()


def presented_chain(connection: ssl.SSLObject) -> tuple[bytes, ...]:
    """Return the certificates that the other side has sent, in DER."""
    if sys.version_info >= (3, 13):
        return tuple(connection.get_unverified_chain())
    # the same method is private in Python 3.10 to 3.12
    chain = connection._sslobj.get_unverified_chain()  # type: ignore[attr-defined]  # noqa: SLF001
    return tuple(ssl.PEM_cert_to_DER_cert(certificate.public_bytes()) for certificate in chain or ())


@cache
def unverified_context(client_certificate: tuple[Path, Path | None] | None) -> ssl.SSLContext:
    """Return a context that accepts every certificate. ``client_certificate`` has the files of one and its key."""
    context = client_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # the checks must see weak certificates, too
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    if client_certificate is not None:
        # the files were validated earlier; the handshake does not send the key
        with contextlib.suppress(OSError, ValueError):
            context.load_cert_chain(*client_certificate, password="")
    return context


def parse_certificate(chain: tuple[bytes, ...], where: str) -> Evidence[Certificate]:
    """Return the content of the certificate that a port presented, with its chain."""
    try:
        return Seen(parse_der(chain[0] if chain else b"", where, chain[1:]), where)
    except FormatError as error:
        return Missing.of(Reason.INVALID, where, str(error))


def handshake_failure(error: OSError, where: str) -> Missing:
    """Return the reason why a handshake yielded no certificate."""
    if isinstance(error, ssl.SSLError):
        why = (error.reason or "handshake").replace("_", " ").lower()
        return Missing.of(Reason.UNEXPECTED_RESPONSE, where, f"no certificate: {why}")
    missing = connection_failure(error, where)
    return replace(missing, detail=f"{missing.detail} during the TLS handshake".lstrip())


async def certificate_at(host: str, port: int, deadline: Deadline) -> Evidence[Certificate]:
    """Do a TLS handshake with a port, and return its certificate without verifying it, or the reason for a failure."""
    where = format_address(host, port)
    try:
        async with asyncio.timeout(deadline.remaining):
            reader, writer = await open_connection(host, port)
            try:
                return parse_certificate(await TlsStream(reader, writer, host).handshake(), where)
            finally:
                writer.transport.abort()
    except TimeoutError:
        return Missing.of(Reason.TIMED_OUT, where, "during the TLS handshake")
    except ssl.SSLError as error:
        return handshake_failure(error, where)
    except (OSError, ValueError, OverflowError) as error:
        return connection_failure(error, where)
