"""HTTP requests. The standard library's client runs in a thread: it follows no redirect and knows no proxy."""

import asyncio
import contextlib
import ssl
from typing import Final

from msgspec import Struct

from symphony_doctor.sources.connecting import connect_socket
from symphony_doctor.sources.deadline import Deadline, run_in_thread

REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
MAX_REDIRECTS: Final = 3


class Response(Struct, frozen=True):
    """An HTTP response. Header names are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes = b""


class NotHttpError(OSError):
    """A port has returned something else than HTTP. The argument names the kind of error."""


async def get(
    host: str, port: int, path: str, deadline: Deadline, *, most: int = 0, tls: ssl.SSLContext | None = None
) -> Response:
    """Return the response to a GET, with ``most`` bytes of its body. Raises ``OSError`` and ``ValueError``."""
    import http.client  # noqa: PLC0415 - only where a port is asked: start-up time

    def request() -> Response:
        seconds = max(0.1, deadline.remaining)
        connection = (
            http.client.HTTPConnection(host, port, timeout=seconds)
            if tls is None
            else http.client.HTTPSConnection(host, port, timeout=seconds, context=tls)
        )
        with contextlib.closing(connection):
            if connected is not None:
                # TLS takes over its socket, and a tunnel ends the channel of a socket that looks closed
                connection.sock = connected.dup()
                connection.sock.settimeout(seconds)
                if tls is not None:
                    connection.sock = tls.wrap_socket(connection.sock, server_hostname=host)
            connection.request("GET", path, headers={"Accept": "application/json", "User-Agent": "symphony-doctor"})
            with connection.getresponse() as response:
                headers = {name.lower(): value for name, value in response.getheaders()}
                return Response(response.status, headers, response.read(most))

    async with asyncio.timeout(deadline.remaining):
        connected = await connect_socket(host, port)
    try:
        with connected or contextlib.nullcontext():
            return await run_in_thread(request, deadline)
    except http.client.HTTPException as error:
        raise NotHttpError(type(error).__name__) from error
