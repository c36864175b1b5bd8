"""INFO, the greeting of NATS ports: evidence that needs no credentials.

A client port sends INFO immediately, and then starts TLS if INFO announces it. A client port with ``handshake_first``
and a route port with TLS send nothing before the handshake. So if a port sends nothing for a moment, a second
connection tries a handshake while the first one keeps waiting.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Generic, TypeAlias, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.certificate import Certificate
from symphony_doctor.model.evidence import Evidence, Missing, Reason, Seen
from symphony_doctor.model.names import format_address
from symphony_doctor.model.server import Greeting, RouteGreeting
from symphony_doctor.sources.connecting import open_connection
from symphony_doctor.sources.deadline import Deadline, connection_failure
from symphony_doctor.sources.nats import tls
from symphony_doctor.sources.nats.refusals import stated_refusal

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T", bound=Struct)

MAX_LINE_BYTES = 64 * 1024
"""Bytes of a greeting that are read; a server's own is below 4 KB plus its connect_urls."""

PATIENCE = 0.5
"""Seconds of silence after which a port is tried with TLS."""


class Info(msgspec.Struct, frozen=True):
    """INFO as the server writes it; the ports differ in which fields they set."""

    server_id: str
    server_name: str = ""
    version: str = ""
    cluster: str = ""
    jetstream: bool = False
    auth_required: bool = False
    tls_required: bool = False
    tls_available: bool = False
    client_id: int | None = None
    connect_urls: tuple[str, ...] | None = None


class PortGreeting(Struct, Generic[T_co], frozen=True):
    """The greeting of a port and its certificate, which is missing if the port has no TLS."""

    greeting: Evidence[T_co]
    certificate: Evidence[Certificate]


Understand: TypeAlias = Callable[[Info | None, bool], T | str]
"""Converts INFO, and whether TLS came first, to a greeting or an error message.

INFO is ``None`` if the server closed the connection after the handshake, as it does without a client certificate.
"""


async def greet(
    host: str, port: int, deadline: Deadline, own: tuple[Path, Path | None] | None = None
) -> PortGreeting[Greeting]:
    """Read the greeting and the certificate of a client port. Send nothing but a TLS handshake.

    ``own`` is a client certificate and its key. A server may require them before it sends INFO.
    """

    def understand(info: Info | None, tls_first: bool) -> Greeting | str:  # noqa: FBT001
        if info is None:
            return "the server requires TLS with a client certificate"
        if info.client_id is None:
            return "this is not the client port, but a different NATS port"
        return greeting_of(info, tls_first=tls_first)

    return await _read(host, port, deadline, understand, own)


def greeting_of(info: Info, *, tls_first: bool) -> Greeting:
    """Return the greeting of a client port."""
    return Greeting(
        server_name=info.server_name,
        server_id=info.server_id,
        version=info.version,
        cluster=info.cluster,
        jetstream=info.jetstream,
        auth_required=info.auth_required,
        tls_required=info.tls_required,
        connect_urls=info.connect_urls or (),
        tls_first=tls_first,
    )


async def greet_route(
    host: str, port: int, deadline: Deadline, *, is_plain: bool = False
) -> PortGreeting[RouteGreeting]:
    """Read the greeting of a route port: it names the server behind the address.

    A port with TLS presents its certificate, but sends INFO only to a trusted server. With ``is_plain``, no TLS is
    expected, so the handshake is tried only after half of the time. A server that is merely slow would log the
    handshake as a rejected route login.
    """

    def understand(info: Info | None, tls_first: bool) -> RouteGreeting | str:  # noqa: FBT001
        if info is None:
            return RouteGreeting("", "", "", tls=True)
        if info.client_id is not None:
            return "this is not a route port, but a client port"
        return RouteGreeting(info.server_name, info.server_id, info.cluster, tls_first, info.connect_urls or ())

    return await _read(host, port, deadline, understand, patience=inf if is_plain else PATIENCE)


async def _read(
    host: str,
    port: int,
    deadline: Deadline,
    understand: Understand[T],
    own: tuple[Path, Path | None] | None = None,
    patience: float = PATIENCE,
) -> PortGreeting[T]:
    async def after_silence() -> PortGreeting[T] | None:
        await asyncio.wait({plain}, timeout=min(patience, deadline.remaining / 2))
        # a port that waits for a handshake closes the connection after its TLS timeout
        result = plain.result().greeting if plain.done() else None
        may_await_tls = result is None or (isinstance(result, Missing) and result.reason is Reason.CLOSED)
        return await _tls_first(host, port, deadline, understand, own) if may_await_tls else None

    plain = asyncio.create_task(_plain(host, port, deadline, understand))
    hidden = asyncio.create_task(after_silence())
    try:
        await asyncio.wait({plain, hidden}, return_when=asyncio.FIRST_COMPLETED)
        if plain.done() and isinstance(plain.result().greeting, Seen):
            return plain.result()
        found = await hidden
        return found if found is not None else await plain
    finally:
        for task in (plain, hidden):
            task.cancel()
        await asyncio.gather(plain, hidden, return_exceptions=True)


async def _plain(host: str, port: int, deadline: Deadline, understand: Understand[T]) -> PortGreeting[T]:
    """Connect without TLS and read the INFO line. Then read the certificate, if INFO announces TLS."""
    where = format_address(host, port)
    try:
        async with asyncio.timeout(deadline.remaining):
            reader, writer = await open_connection(host, port, limit=MAX_LINE_BYTES)
    except TimeoutError:
        return _silent(Missing.of(Reason.CONNECT_TIMED_OUT, where))
    except (OSError, UnicodeError, OverflowError) as error:
        return _silent(connection_failure(error, where))
    try:
        async with asyncio.timeout(deadline.remaining):
            began = time.monotonic()
            line = await reader.readline()
        greeting, info = _parse(line, where, lambda info: understand(info, False))  # noqa: FBT003
        if isinstance(greeting, Seen):
            greeting = replace(greeting, value=replace(greeting.value, delay=(time.monotonic() - began) // 0.25 / 4))
        if info is None or not (info.tls_required or info.tls_available):
            return PortGreeting(greeting, Missing.of(Reason.NO_TLS, where))
        return PortGreeting(greeting, await _certificate(tls.TlsStream(reader, writer, host), where, deadline))
    except TimeoutError:
        return _silent(Missing.of(Reason.NO_RESPONSE, where))
    except ValueError:
        return _silent(_garbage(where))
    except OSError as error:
        return _silent(connection_failure(error, where))
    finally:
        writer.transport.abort()


async def _certificate(stream: tls.TlsStream, where: str, deadline: Deadline) -> Evidence[Certificate]:
    try:
        async with asyncio.timeout(deadline.remaining):
            return tls.parse_certificate(await stream.handshake(), where)
    except TimeoutError:
        return Missing.of(Reason.TIMED_OUT, where, "during the TLS handshake")
    except OSError as error:
        return tls.handshake_failure(error, where)


async def _tls_first(
    host: str,
    port: int,
    deadline: Deadline,
    understand: Understand[T],
    own: tuple[Path, Path | None] | None,
) -> PortGreeting[T] | None:
    """Connect and start with a TLS handshake. Return ``None`` if the port does not respond with TLS."""
    where = format_address(host, port)
    try:
        async with asyncio.timeout(deadline.remaining):
            reader, writer = await open_connection(host, port, limit=MAX_LINE_BYTES)
    except (OSError, ValueError):
        return None
    try:
        return await _inside(tls.TlsStream(reader, writer, host, own), where, deadline, understand)
    finally:
        writer.transport.abort()


async def _inside(
    stream: tls.TlsStream, where: str, deadline: Deadline, understand: Understand[T]
) -> PortGreeting[T] | None:
    """Do the TLS handshake and read the INFO line. Return ``None`` if the handshake fails."""
    try:
        async with asyncio.timeout(at_first := deadline.remaining):
            certificate = tls.parse_certificate(await stream.handshake(), where)
    except OSError:
        return None
    left = deadline.remaining
    try:
        # a server that requires a client certificate closes the connection now, without INFO
        async with asyncio.timeout(left / 2):
            line = await stream.readline(MAX_LINE_BYTES)
    except TimeoutError:
        # a busy server can need as long for its INFO as for the handshake
        if left / 2 < PATIENCE + at_first - left:
            return PortGreeting(Missing.of(Reason.TIMED_OUT, where, "after the TLS handshake"), certificate)
        missing = Missing.of(Reason.WRONG_KIND, where, "not a NATS port: it uses TLS but sends no valid INFO line")
        return PortGreeting(missing, certificate)
    except OSError:
        line = b""
    if line:
        return PortGreeting(_parse(line, where, lambda info: understand(info, True))[0], certificate)  # noqa: FBT003
    return PortGreeting(_understood(understand(None, True), where), certificate)  # noqa: FBT003


def _silent(missing: Missing) -> PortGreeting[T]:
    return PortGreeting(missing, missing)


def _parse(line: bytes, where: str, understand: Callable[[Info], T | str]) -> tuple[Evidence[T], Info | None]:
    if not line:
        return Missing.of(Reason.CLOSED, where), None
    if not line.startswith(b"INFO "):
        # a full server with ``handshake_first`` sends its error in place of the handshake
        return stated_refusal(line.decode(errors="replace"), where) or _garbage(where), None
    try:
        info = msgspec.json.decode(line[5:], type=Info)
    except (*NOT_JSON, ValueError):
        return _garbage(where), None
    return _understood(understand(info), where), info


def _understood(understood: T | str, where: str) -> Evidence[T]:
    if isinstance(understood, str):
        return Missing.of(Reason.UNREADABLE, where, understood)
    return Seen(understood, where, read_at=time.time())


def _garbage(where: str) -> Missing:
    return Missing.of(Reason.WRONG_KIND, where, "not a NATS port: it sends no valid INFO line")
