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
    host: str, port: int, deadline: Deadline, client_certificate: tuple[Path, Path | None] | None = None
) -> PortGreeting[Greeting]:
    """Read the greeting and the certificate of a client port. Send nothing but a TLS handshake.

    ``client_certificate`` has the files of a certificate and of its key. A server may require it before it sends INFO.
    """

    def understand(info: Info | None, tls_first: bool) -> Greeting | str:  # noqa: FBT001
        if info is None:
            # the server has closed the connection after the handshake
            return "the server requires TLS with a client certificate"
        # only a client port gives the connection an id
        if info.client_id is None:
            return "this is not the client port, but a different NATS port"
        return greeting_of(info, tls_first=tls_first)

    return await _greet_either_way(host, port, deadline, understand, client_certificate)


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

    The doctor first waits for a plain INFO, and tries a TLS handshake if none comes. With ``is_plain``, no TLS is
    expected, so it waits longer: a server that is merely slow would log the handshake as a rejected route login.
    """

    def understand(info: Info | None, tls_first: bool) -> RouteGreeting | str:  # noqa: FBT001
        if info is None:
            # a port with TLS presents its certificate, but sends INFO with its names only to a trusted server
            return RouteGreeting(server_name="", server_id="", cluster="", tls=True)
        if info.client_id is not None:
            return "this is not a route port, but a client port"
        return RouteGreeting(info.server_name, info.server_id, info.cluster, tls_first, info.connect_urls or ())

    # the wait for a plain INFO ends after half of the remaining time in any case
    max_seconds_before_tls = inf if is_plain else PATIENCE
    return await _greet_either_way(host, port, deadline, understand, patience=max_seconds_before_tls)


async def _greet_either_way(
    host: str,
    port: int,
    deadline: Deadline,
    understand: Understand[T],
    client_certificate: tuple[Path, Path | None] | None = None,
    patience: float = PATIENCE,
) -> PortGreeting[T]:
    """Read the greeting of a port that either sends INFO at once, or expects a TLS handshake first.

    A plain connection waits for INFO. If it gets none within ``patience`` seconds or half of the time, a second one
    tries a handshake. If the port does not respond with TLS either, the result is that of the plain connection.
    """

    async def try_tls_after_silence() -> PortGreeting[T] | None:
        await asyncio.wait({plain_attempt}, timeout=min(patience, deadline.remaining / 2))
        if plain_attempt.done():
            greeting = plain_attempt.result().greeting
            # a port that waits for a handshake closes the connection after its TLS timeout
            was_closed = isinstance(greeting, Missing) and greeting.reason is Reason.CLOSED
            if not was_closed:
                return None
        return await _greet_with_tls_first(host, port, deadline, understand, client_certificate)

    plain_attempt = asyncio.create_task(_greet_without_tls(host, port, deadline, understand))
    tls_attempt = asyncio.create_task(try_tls_after_silence())
    try:
        await asyncio.wait({plain_attempt, tls_attempt}, return_when=asyncio.FIRST_COMPLETED)
        if plain_attempt.done() and isinstance(plain_attempt.result().greeting, Seen):
            return plain_attempt.result()
        tls_result = await tls_attempt
        return tls_result if tls_result is not None else await plain_attempt
    finally:
        plain_attempt.cancel()
        tls_attempt.cancel()
        await asyncio.gather(plain_attempt, tls_attempt, return_exceptions=True)


async def _greet_without_tls(host: str, port: int, deadline: Deadline, understand: Understand[T]) -> PortGreeting[T]:
    """Connect without TLS and read the INFO line. Then read the certificate, if INFO announces TLS.

    ``understand`` converts the INFO to a greeting. The greeting records how long the server took to send INFO,
    rounded down to a quarter of a second. A failure is returned as missing evidence.
    """
    address = format_address(host, port)
    try:
        async with asyncio.timeout(deadline.remaining):
            reader, writer = await open_connection(host, port, limit=MAX_LINE_BYTES)
    except TimeoutError:
        return _failed_greeting(Missing.of(Reason.CONNECT_TIMED_OUT, address))
    except (OSError, UnicodeError, OverflowError) as error:
        return _failed_greeting(connection_failure(error, address))
    try:
        async with asyncio.timeout(deadline.remaining):
            began = time.monotonic()
            line = await reader.readline()
        greeting, info = _parse_info(line, address, understand, tls_first=False)
        if isinstance(greeting, Seen):
            whole_quarter_seconds = (time.monotonic() - began) // 0.25
            greeting = replace(greeting, value=replace(greeting.value, delay=whole_quarter_seconds / 4))
        offers_tls = info is not None and (info.tls_required or info.tls_available)
        if not offers_tls:
            return PortGreeting(greeting, Missing.of(Reason.NO_TLS, address))
        certificate = await _read_certificate(tls.TlsStream(reader, writer, host), address, deadline)
        return PortGreeting(greeting, certificate)
    except TimeoutError:
        return _failed_greeting(Missing.of(Reason.NO_RESPONSE, address))
    except ValueError:  # the line exceeds the limit
        return _failed_greeting(_not_nats(address))
    except OSError as error:
        return _failed_greeting(connection_failure(error, address))
    finally:
        writer.transport.abort()


async def _read_certificate(stream: tls.TlsStream, where: str, deadline: Deadline) -> Evidence[Certificate]:
    try:
        async with asyncio.timeout(deadline.remaining):
            return tls.parse_certificate(await stream.handshake(), where)
    except TimeoutError:
        return Missing.of(Reason.TIMED_OUT, where, "during the TLS handshake")
    except OSError as error:
        return tls.handshake_failure(error, where)


async def _greet_with_tls_first(
    host: str,
    port: int,
    deadline: Deadline,
    understand: Understand[T],
    client_certificate: tuple[Path, Path | None] | None,
) -> PortGreeting[T] | None:
    """Connect and start with a TLS handshake. Return ``None`` if the port does not respond with TLS."""
    address = format_address(host, port)
    try:
        async with asyncio.timeout(deadline.remaining):
            reader, writer = await open_connection(host, port, limit=MAX_LINE_BYTES)
    except (OSError, ValueError):
        return None
    try:
        stream = tls.TlsStream(reader, writer, host, client_certificate)
        return await _read_info_after_handshake(stream, address, deadline, understand)
    finally:
        writer.transport.abort()


async def _read_info_after_handshake(
    stream: tls.TlsStream, address: str, deadline: Deadline, understand: Understand[T]
) -> PortGreeting[T] | None:
    """Do the TLS handshake and read the INFO line. Return ``None`` if the handshake fails.

    ``understand`` converts the INFO to a greeting. INFO gets half of the remaining time. If none arrives, the port
    is reported as not NATS only if that wait was clearly longer than the handshake; otherwise the server may just be
    busy.
    """
    seconds_before_handshake = deadline.remaining
    try:
        async with asyncio.timeout(seconds_before_handshake):
            certificate = tls.parse_certificate(await stream.handshake(), address)
    except OSError:
        return None
    seconds_after_handshake = deadline.remaining
    handshake_seconds = seconds_before_handshake - seconds_after_handshake
    info_timeout = seconds_after_handshake / 2
    try:
        async with asyncio.timeout(info_timeout):
            line = await stream.readline(MAX_LINE_BYTES)
    except TimeoutError:
        may_be_busy = info_timeout < PATIENCE + handshake_seconds  # PATIENCE is the usual wait for INFO, in seconds
        if may_be_busy:
            return PortGreeting(Missing.of(Reason.TIMED_OUT, address, "after the TLS handshake"), certificate)
        missing = Missing.of(Reason.WRONG_KIND, address, "not a NATS port: it uses TLS but sends no valid INFO line")
        return PortGreeting(missing, certificate)
    except OSError:
        line = b""
    if line:
        greeting, _ = _parse_info(line, address, understand, tls_first=True)
    else:
        # a server that requires a client certificate closes the connection without INFO
        no_info = None
        tls_first = True
        greeting = _as_evidence(understand(no_info, tls_first), address)
    return PortGreeting(greeting, certificate)


def _failed_greeting(missing: Missing) -> PortGreeting[T]:
    return PortGreeting(missing, missing)


def _parse_info(
    line: bytes, address: str, understand: Understand[T], *, tls_first: bool
) -> tuple[Evidence[T], Info | None]:
    """Return the greeting in the first line of a port, and the INFO that it is made from.

    ``understand`` converts the INFO to a greeting, or to an error message if it is from the wrong kind of port. If
    the line is not a valid INFO, return the reason and ``None``. An empty line means a closed connection.
    """
    if not line:
        return Missing.of(Reason.CLOSED, address), None
    if not line.startswith(b"INFO "):
        # a full server with ``handshake_first`` sends its error in place of the handshake
        return stated_refusal(line.decode(errors="replace"), address) or _not_nats(address), None
    try:
        info = msgspec.json.decode(line.removeprefix(b"INFO "), type=Info)
    except (*NOT_JSON, ValueError):
        return _not_nats(address), None
    return _as_evidence(understand(info, tls_first), address), info


def _as_evidence(greeting_or_error: T | str, where: str) -> Evidence[T]:
    if isinstance(greeting_or_error, str):
        return Missing.of(Reason.UNREADABLE, where, greeting_or_error)
    return Seen(greeting_or_error, where, read_at=time.time())


def _not_nats(where: str) -> Missing:
    return Missing.of(Reason.WRONG_KIND, where, "not a NATS port: it sends no valid INFO line")
