"""HTTP requests. The standard library's client runs in a thread: it follows no redirect and knows no proxy."""

import asyncio
import contextlib
import socket
import ssl
from typing import Final

from msgspec import Struct

from symphony_doctor.sources.connecting import connect_socket
from symphony_doctor.sources.deadline import Deadline, run_in_thread

REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
MAX_REDIRECTS: Final = 3


class HttpResponse(Struct, frozen=True):
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes = b""


class NotHttpError(OSError):
    """A port has returned something else than HTTP. The argument names the kind of error."""


async def get(
    host: str, port: int, path: str, deadline: Deadline, *, most: int = 0, tls: ssl.SSLContext | None = None
) -> HttpResponse:
    """Send a GET, and return the response with up to ``most`` bytes of its body.

    The standard library's client blocks, so it runs in a thread. If the address may need an SSH tunnel, the socket
    is connected first, and the client uses it instead of connecting by itself. Raises ``OSError`` or ``ValueError``.
    """
    import http.client  # noqa: PLC0415 - only where a port is asked: start-up time

    def request(tunnel_socket: socket.socket | None) -> HttpResponse:
        """Send the request and read the response, over ``tunnel_socket`` if there is one. This blocks."""
        seconds = max(0.1, deadline.remaining)
        if tls is None:
            connection = http.client.HTTPConnection(host, port, timeout=seconds)
        else:
            connection = http.client.HTTPSConnection(host, port, timeout=seconds, context=tls)
        with contextlib.closing(connection):
            if tunnel_socket is not None:
                # use a duplicate: TLS would detach the original, and a tunnel ends a socket that looks closed
                connection.sock = tunnel_socket.dup()
                connection.sock.settimeout(seconds)
                if tls is not None:
                    connection.sock = tls.wrap_socket(connection.sock, server_hostname=host)
            connection.request("GET", path, headers={"Accept": "application/json", "User-Agent": "symphony-doctor"})
            with connection.getresponse() as response:
                headers = {name.lower(): value for name, value in response.getheaders()}
                return HttpResponse(response.status, headers, response.read(most))

    async with asyncio.timeout(deadline.remaining):
        tunnel_socket = await connect_socket(host, port)
    try:
        with tunnel_socket or contextlib.nullcontext():
            return await run_in_thread(lambda: request(tunnel_socket), deadline)
    except http.client.HTTPException as error:
        raise NotHttpError(type(error).__name__) from error
