"""A client's connection over TCP, TLS or a WebSocket, opened stage by stage, so that a failure names its stage."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Final

import msgspec
from wsproto import utilities  # not later: the import would use up the short timeouts of other connections
from wsproto.frame_protocol import FrameProtocol, Opcode, ParseFailed

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.client_path import ClientEndpoint, Protocol, Stage
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.names import is_address
from symphony_doctor.sources.connecting import may_use_ssh, open_connection
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.http_client import HttpResponse
from symphony_doctor.sources.nats.credentials import Credentials, sign_in
from symphony_doctor.sources.nats.info import MAX_LINE_BYTES, PATIENCE, Info
from symphony_doctor.sources.nats.tls import presented_chain

_SWITCHING_PROTOCOLS: Final = 101
_NORMAL_CLOSURE: Final = 1000
_GATEWAY_ERRORS: Final = frozenset({502, 503, 504})
_WANTS_CERTIFICATE: Final = frozenset(
    {"TLSV13_ALERT_CERTIFICATE_REQUIRED", "SSLV3_ALERT_BAD_CERTIFICATE", "TLSV1_ALERT_UNKNOWN_CA"}
)
_MAX_ERROR_BYTES: Final = 200


class ClientInfo(Info, frozen=True):
    """INFO with the fields that only a client needs."""

    nonce: str = ""


class PathError(Exception):
    """A connection failed at ``stage``. ``missing`` is the reason, and ``missing.why`` its sentence."""

    def __init__(self, stage: Stage, missing: Missing) -> None:
        super().__init__(missing.why)
        self.stage = stage
        self.missing = missing


class _UnexpectedError(OSError):
    """The other side returned something else than the protocol demands. The argument describes it."""


class Channel:
    """A connection to one endpoint. ``open`` and ``log_in`` raise ``PathError``; reads and writes ``OSError``.

    ``context`` is used for all TLS. ``address`` overrides the host to connect to; TLS and HTTP still use the name of
    the endpoint. ``origin`` is the Origin header of a WebSocket: the endpoint's by default, and omitted for ``None``.
    After a failure, ``response``, ``info`` and ``chain`` keep the data received so far.
    """

    _reader: asyncio.StreamReader

    def __init__(
        self, endpoint: ClientEndpoint, context: ssl.SSLContext, origin: str | None = "", address: str = ""
    ) -> None:
        """Prepare a connection, without opening it.

        ``origin`` is the Origin header of a WebSocket: that of the endpoint if it is empty, and no header if it is
        ``None``. ``address`` is the host to connect to instead of the endpoint's, whose name TLS and HTTP still use.
        """
        self.endpoint = endpoint
        self.stage = Stage.NAME
        """the step of the connection that is being tried, so that an error can name it"""
        self.response: HttpResponse | None = None
        self.info: ClientInfo | None = None
        """the server's greeting"""
        self.tls: ssl.SSLObject | None = None
        self.chain: tuple[bytes, ...] = ()
        """the certificates that the other side has presented"""
        self.is_tls_first = False
        """the TLS handshake came before the greeting"""
        self.expects_tls_first = False
        """set by the caller, to try that order without waiting for a greeting"""
        self.authority = endpoint.authority
        """the value of the HTTP header Host"""
        self._context = context
        self._origin = endpoint.origin if origin == "" else origin
        self._address = address or endpoint.host
        self._writer: asyncio.StreamWriter | None = None
        self._frames: FrameProtocol | None = None
        """the WebSocket framing; ``None`` unless the connection was upgraded"""
        self._buffer = bytearray()

    async def open(self, deadline: Deadline, connect_within: float | None = None) -> None:
        """Connect without credentials, and read the HTTP response or the NATS greeting. Raises ``PathError``.

        ``connect_within`` limits the seconds for name resolution and the TCP handshake.
        """
        async with self._reporting_stage(deadline):
            async with asyncio.timeout(connect_within):
                await self._connect()
            if self.endpoint.protocol is Protocol.NATS:
                await self._greet_native(deadline)
                return
            if self.endpoint.tls:
                await self._start_tls()
            if self.endpoint.protocol is Protocol.HTTP:
                await self._request({"Accept": "application/json", "Connection": "close"})
                return
            # the remaining protocol is WebSocket
            await self._upgrade()
            await self._greet()

    async def log_in(self, user: Credentials, deadline: Deadline, **options: object) -> None:
        """Log in with the user's JWT, or anonymously without one. ``options`` are further fields of CONNECT."""
        async with self._reporting_stage(deadline):
            self.stage = Stage.LOGIN
            fields = {"verbose": False, "name": "symphony-doctor", "lang": "python3", "protocol": 1, **options}
            # the callbacks that return the user's JWT and sign the nonce of the server's greeting; empty without a user
            signer = sign_in(user)
            if signer and self.info is not None:
                fields["jwt"] = signer["user_jwt_cb"]().decode()
                fields["sig"] = signer["signature_cb"](self.info.nonce).decode()
            # a server does not confirm CONNECT, so the PONG is the sign of success
            await self.write(b"CONNECT " + msgspec.json.encode(fields) + b"\r\nPING\r\n")
            while (line := await self.readline()) != b"PONG\r\n":
                if line.startswith(b"-ERR"):
                    message = line.removeprefix(b"-ERR").strip(b" '\r\n")
                    raise _UnexpectedError(message[:_MAX_ERROR_BYTES].decode("utf-8", "replace"))

    async def read(self) -> bytes:
        """Return the next bytes of the NATS protocol; none at the end of the connection."""
        if self._buffer:
            data = bytes(self._buffer)
            self._buffer = bytearray()
            return data
        return await self._receive()

    async def readline(self) -> bytes:
        """Return the next line, including its line break."""
        while (end := self._buffer.find(b"\n")) < 0:
            if len(self._buffer) > MAX_LINE_BYTES:
                raise _UnexpectedError("a line that is too long")
            if not (data := await self._receive()):
                raise _ClosedError
            self._buffer += data
        line = bytes(self._buffer[: end + 1])
        del self._buffer[: end + 1]
        return line

    async def write(self, data: bytes) -> None:
        """Send bytes of the NATS protocol."""
        await self._send(data if self._frames is None else self._frames.send_data(data))

    def close(self) -> None:
        """End the connection. A server records the end of a WebSocket without a close frame as an error."""
        if self._writer is not None:
            if self._frames is not None and not self._writer.is_closing():
                self._writer.write(self._frames.close(_NORMAL_CLOSURE))
            self._writer.transport.abort()
            self._writer = None

    @contextlib.asynccontextmanager
    async def _reporting_stage(self, deadline: Deadline) -> AsyncIterator[None]:
        """Enforce the deadline on a block. On a failure, close the connection and raise ``PathError``."""
        try:
            async with asyncio.timeout(deadline.remaining):
                yield
        except (OSError, ValueError, OverflowError) as error:
            self.close()
            raise PathError(self.stage, self._explain(error)) from error
        except asyncio.CancelledError:
            self.close()
            raise

    def _explain(self, error: Exception) -> Missing:
        """Return what an exception means at the current stage of the connection.

        After TCP has connected, a timeout means that the other side does not respond, not that it is unreachable.
        """
        where = self.endpoint.url
        if isinstance(error, _UnexpectedError):
            return Missing.of(Reason.UNEXPECTED_RESPONSE, where, str(error))
        if wants_certificate(error):
            return Missing.of(Reason.NOT_READ, where, "requires a client certificate; use --tlscert and --tlskey")
        if isinstance(error, ssl.SSLError):
            return Missing.of(Reason.UNEXPECTED_RESPONSE, where, describe_tls_error(error))
        if self.stage is Stage.NAME:
            return Missing.of(Reason.UNRESOLVED, self._address)
        if self.stage is not Stage.TCP and isinstance(error, TimeoutError):
            return Missing.of(Reason.NO_RESPONSE, where)
        if self.stage is not Stage.TCP and isinstance(error, ConnectionError):
            return Missing.of(Reason.CLOSED, where)
        return connection_failure(error, where)

    async def _connect(self) -> None:
        """Open the TCP connection, and set ``stage`` so that a failure shows whether the name or TCP has failed."""
        if may_use_ssh(self._address):
            # the SSH host may be the one that resolves the name, so only the error reveals the stage
            self.stage = Stage.TCP
            try:
                self._reader, self._writer = await open_connection(
                    self._address, self.endpoint.port, limit=MAX_LINE_BYTES
                )
            except socket.gaierror:
                self.stage = Stage.NAME
                raise
            return

        self.stage = Stage.NAME
        ip_addresses = [self._address]
        if not is_address(self._address):
            records = await asyncio.get_running_loop().getaddrinfo(self._address, None, type=socket.SOCK_STREAM)
            ip_addresses = list(dict.fromkeys(str(socket_address[0]) for *_, socket_address in records))

        self.stage = Stage.TCP
        if len(ip_addresses) == 1:
            host = ip_addresses[0]
            next_address_delay = None
        else:
            # like a browser, do not wait for an IPv6 address that drops packets
            host = self._address
            next_address_delay = 0.25
        self._reader, self._writer = await asyncio.open_connection(
            host, self.endpoint.port, limit=MAX_LINE_BYTES, happy_eyeballs_delay=next_address_delay
        )

    async def _start_tls(self) -> None:
        self.stage = Stage.TLS
        if self._writer is None:
            raise _ClosedError
        await self._writer.start_tls(self._context, server_hostname=self.endpoint.host)
        self.tls = self._writer.get_extra_info("ssl_object")
        self.chain = presented_chain(self.tls) if self.tls is not None else ()

    async def _greet_native(self, deadline: Deadline) -> None:
        """Read the greeting of a NATS port, and start TLS if the server or the endpoint requires it.

        A port with ``handshake_first`` sends nothing before the TLS handshake. So if the greeting is late, a second
        connection tries the handshake first.
        """
        greeting = asyncio.create_task(self._greet())
        try:
            seconds_to_wait = 0 if self.expects_tls_first else min(PATIENCE, deadline.remaining / 2)
            # the set of finished tasks is empty if the greeting is late
            is_greeted, _ = await asyncio.wait({greeting}, timeout=seconds_to_wait)
            if not is_greeted and await self._switch_to_tls_first(greeting, deadline):
                return  # the second connection has replaced the first, and has read the greeting over TLS
            info = await greeting
        finally:
            greeting.cancel()
            await asyncio.gather(greeting, return_exceptions=True)
        if info.tls_required or self.endpoint.tls:
            await self._start_tls()
            # the handshake has passed, so a later error must not be attributed to TLS
            self.stage = Stage.GREETING

    async def _switch_to_tls_first(self, greeting: asyncio.Task[ClientInfo], deadline: Deadline) -> bool:
        """Try a TLS handshake on a second connection, while the first one still waits for its ``greeting``.

        If the handshake succeeds, continue on the second connection, read the greeting there, and return true. Return
        false if the plain greeting arrives first or the handshake fails. Only a rejected certificate raises its error.
        """
        second = Channel(self.endpoint, self._context, address=self._address)
        handshake = asyncio.create_task(second._handshake(deadline))
        try:
            await asyncio.wait({greeting, handshake}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            # if the greeting came first, the error is the cancellation. It is None only if the handshake has succeeded
            handshake.cancel()
            (error,) = await asyncio.gather(handshake, return_exceptions=True)
        if isinstance(error, PathError) and isinstance(error.__cause__, ssl.SSLCertVerificationError):
            self.stage = Stage.TLS
            raise error.__cause__
        if error is not None:
            return False

        # give up the first connection, and take over the second
        greeting.cancel()
        await asyncio.gather(greeting, return_exceptions=True)
        self.close()
        self._reader = second._reader
        self._writer = second._writer
        self.tls = second.tls
        self.is_tls_first = True
        self.chain = second.chain
        await self._greet()
        return True

    async def _handshake(self, deadline: Deadline) -> None:
        async with self._reporting_stage(deadline):
            await self._connect()
            await self._start_tls()

    async def _request(self, headers: dict[str, str]) -> HttpResponse:
        """Send an HTTP GET for the endpoint's path. Return the status and the headers of the response, not its body.

        Raises ``_UnexpectedError`` if the response is not HTTP, or if a proxy reports that its backend has failed.
        """
        self.stage = Stage.PROXY
        all_headers = {"Host": self.authority, "User-Agent": "symphony-doctor", **headers}
        request_line = f"GET {self.endpoint.path or '/'} HTTP/1.1"
        header_lines = [f"{name}: {value}" for name, value in all_headers.items()]
        await self._send("\r\n".join((request_line, *header_lines, "", "")).encode())

        status = _http_status(await self.readline())
        self.response = HttpResponse(status, await self._read_headers())
        if status in _GATEWAY_ERRORS:
            raise _UnexpectedError(f"HTTP {status}")
        return self.response

    async def _read_headers(self) -> dict[str, str]:
        """Read HTTP headers up to the empty line, or up to the size limit. Their names are in lower case."""
        headers = {}
        size = 0
        while line := (await self.readline()).strip():
            size += len(line)
            if size >= MAX_LINE_BYTES:
                break
            name, _, value = line.decode("latin-1").partition(":")
            headers[name.lower()] = value.strip()
        return headers

    async def _upgrade(self) -> None:
        """Upgrade the connection to a WebSocket, as a browser does. Raises ``_UnexpectedError`` if that is refused."""
        key = utilities.generate_nonce()
        origin_header = {"Origin": self._origin} if self._origin else {}
        response = await self._request(
            {
                **origin_header,
                "Upgrade": "websocket",
                "Connection": "Upgrade",
                "Sec-WebSocket-Version": "13",
                "Sec-WebSocket-Key": key.decode(),
            }
        )
        self.stage = Stage.UPGRADE
        if response.status != _SWITCHING_PROTOCOLS:
            raise _UnexpectedError(f"HTTP {response.status}")
        if response.headers.get("sec-websocket-accept") != utilities.generate_accept_token(key).decode():
            raise _UnexpectedError("HTTP 101 without a valid Sec-WebSocket-Accept header")
        self._frames = FrameProtocol(client=True, extensions=[])
        # the bytes that were read beyond the headers are already WebSocket frames
        self._frames.receive_bytes(bytes(self._buffer))
        self._buffer.clear()

    async def _greet(self) -> ClientInfo:
        """Read the INFO line of a NATS server, and keep it in ``info``."""
        self.stage = Stage.GREETING
        line = await self.readline()
        with contextlib.suppress(*NOT_JSON, ValueError):
            if line.startswith(b"INFO "):
                self.info = msgspec.json.decode(line[5:], type=ClientInfo)
                return self.info
        raise _UnexpectedError("an HTTP response" if line.startswith(b"HTTP/") else "no valid INFO line")

    async def _receive(self) -> bytes:
        """Return the next bytes of the NATS protocol from the network; empty at the end of the connection.

        On a WebSocket, read from the network until a data frame is complete, and return its payload.
        """
        if self._frames is None:
            return await self._reader.read(MAX_LINE_BYTES)
        while True:
            try:
                payload = await self._buffered_payload(self._frames)
            except ParseFailed:
                raise _UnexpectedError("a WebSocket frame that is too large or not valid") from None
            if payload is not None:
                return payload
            data = await self._reader.read(MAX_LINE_BYTES)
            if not data:
                return b""
            self._frames.receive_bytes(data)

    async def _buffered_payload(self, frames: FrameProtocol) -> bytes | None:
        """Return the payload of the next WebSocket data frame that has arrived, and answer any ping before it.

        Return empty bytes if the server has closed the WebSocket, and ``None`` if more bytes must arrive first.
        """
        for frame in frames.received_frames():
            if isinstance(frame.payload, tuple):  # the code and the reason of a close frame
                return b""
            data = frame.payload.encode() if isinstance(frame.payload, str) else bytes(frame.payload)
            if frame.opcode is Opcode.PING:
                await self._send(frames.pong(data))
            elif data and frame.opcode is not Opcode.PONG:
                return data
        return None

    async def _send(self, data: bytes | bytearray) -> None:
        if self._writer is None:
            raise _ClosedError
        self._writer.write(data)
        await self._writer.drain()


class _ClosedError(ConnectionError):
    """The other side closed the connection."""


def _http_status(status_line: bytes) -> int:
    """Return the status code in the first line of an HTTP response. Raises ``_UnexpectedError`` for any other line."""
    match status_line.split():
        case [version, status, *_] if version.startswith(b"HTTP/") and status.isdigit():
            return int(status)
        case [b"INFO", *_]:
            raise _UnexpectedError("a NATS greeting")
        case _:
            raise _UnexpectedError("a response that is not HTTP")


def describe_tls_error(error: ssl.SSLError) -> str:
    """Describe what the other side has returned."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"a certificate that is not accepted: {error.verify_message.rstrip('.')}"
    return f"a TLS error: {(error.reason or 'handshake').replace('_', ' ').lower()}"


def wants_certificate(error: BaseException | None) -> bool:
    """Tell whether the other side has ended TLS for lack of a client certificate that it accepts."""
    return isinstance(error, ssl.SSLError) and error.reason in _WANTS_CERTIFICATE
