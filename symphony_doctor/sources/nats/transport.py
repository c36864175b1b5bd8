"""The transport of nats-py for every connection of the doctor."""

from __future__ import annotations

import asyncio
from urllib.parse import ParseResult

from nats.aio.transport import TcpTransport

from symphony_doctor.sources.connecting import open_connection


class DoctorTransport(TcpTransport):
    """A transport that can go through SSH. It sets private attributes, so ``pyproject.toml`` limits nats-py."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call] # the library has no annotation there

    async def connect(self, uri: ParseResult, buffer_size: int, connect_timeout: int) -> None:
        """Connect to the host and port of a URL. The client starts TLS afterwards, with that host name."""
        async with asyncio.timeout(connect_timeout):
            reader, writer = await open_connection(uri.hostname or "", uri.port or 0, limit=buffer_size)
        self._bare_io_reader = self._io_reader = reader
        self._bare_io_writer = self._io_writer = writer

    async def read(self, buffer_size: int) -> bytes:
        """Return the next bytes. A server that floods its connection must not use up the deadlines of the others."""
        data = bytes(await super().read(buffer_size))
        if len(data) == buffer_size:
            # more is buffered, and asyncio would return it without letting other tasks run
            await asyncio.sleep(0)
        return data
