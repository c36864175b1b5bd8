"""A route port that lets everyone through but one: the cut of one route, without root.

Run as a program: `relay PORT UPSTREAM BLOCKED` per relayed node, all as HOST:PORT. UPSTREAM is where the
node really listens for routes, BLOCKED the client port of the peer that must not get through.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from asyncio import StreamReader, StreamWriter

from msgspec import Struct

from symphony_doctor.common.polling import poll

_HANDSHAKE_WITHIN = 4.0
_FIRST_LINE_WITHIN = 1.0
_POLL = 0.005
_CHUNK = 65536
_LINE_LIMIT = 1 << 20


class Relay(Struct, frozen=True):
    """One relayed route port."""

    listen: tuple[str, int]
    upstream: tuple[str, int]
    blocked: tuple[str, int]

    async def serve(self) -> None:
        """Relay for ever."""
        async for _ in poll(every=_POLL):
            # The node may still have the port: it is about to be restarted elsewhere.
            with contextlib.suppress(OSError):
                async with await asyncio.start_server(self._accept, *self.listen, limit=_LINE_LIMIT) as server:
                    await server.serve_forever()

    async def _accept(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Connect a new peer to the server behind the relay, and close both connections at the end."""
        with contextlib.suppress(OSError, TimeoutError, ValueError):
            up_reader, up_writer = await asyncio.open_connection(*self.upstream, limit=_LINE_LIMIT)
            try:
                await self._relay(reader, writer, up_reader, up_writer)
            finally:
                up_writer.close()
        writer.close()

    async def _relay(
        self,
        peer_reader: StreamReader,
        peer_writer: StreamWriter,
        server_reader: StreamReader,
        server_writer: StreamWriter,
    ) -> None:
        """Pass the traffic between a peer and the server until one side closes, unless the peer is the blocked one.

        A server that dials sends its CONNECT line at once, and counts the route as soon as it is greeted. So the
        greeting is held back until that line shows which server it is.
        """
        async with asyncio.timeout(_HANDSHAKE_WITHIN):
            greeting = await server_reader.readline()
            connect_line = await _first_line(peer_reader)
            if not connect_line:
                # a probe waits for the greeting, and must see an ordinary route port
                peer_writer.write(greeting)
                await peer_writer.drain()
                connect_line = await peer_reader.readline()
                greeting = b""
            peer_id = _id_in_connect(connect_line)
            blocked_id = await _server_id(self.blocked)
            may_be_blocked = peer_id is None or blocked_id is None or peer_id == blocked_id
            if may_be_blocked:
                return  # a peer that is refused by mistake dials again
        peer_writer.write(greeting)
        server_writer.write(connect_line)
        pumps = {
            asyncio.create_task(_pump(peer_reader, server_writer)),
            asyncio.create_task(_pump(server_reader, peer_writer)),
        }
        _, pending = await asyncio.wait(pumps, return_when=asyncio.FIRST_COMPLETED)
        for pump in pending:
            pump.cancel()
        await asyncio.gather(*pumps, return_exceptions=True)


async def _first_line(reader: StreamReader) -> bytes:
    """Return the line that a peer sends before it is greeted; empty if it sends none in time."""
    try:
        async with asyncio.timeout(_FIRST_LINE_WITHIN):
            return await reader.readline()
    except TimeoutError:
        return b""


def _id_in_connect(line: bytes) -> str | None:
    # Routes name themselves by the server's id, which is new at every start.
    if not line.startswith(b"CONNECT "):
        return None
    name = json.loads(line[len(b"CONNECT ") :]).get("name")
    return name if isinstance(name, str) else None


async def _server_id(address: tuple[str, int]) -> str | None:
    """Return the ID of the server at a client port, from its greeting; ``None`` if it does not respond."""
    try:
        async with asyncio.timeout(_HANDSHAKE_WITHIN):
            reader, writer = await asyncio.open_connection(*address)
            try:
                line = await reader.readline()
            finally:
                writer.close()
    except (OSError, TimeoutError):
        return None
    return str(json.loads(line.removeprefix(b"INFO "))["server_id"])


async def _pump(reader: StreamReader, writer: StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(_CHUNK):
            writer.write(data)
            await writer.drain()


def _address(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    return host, int(port)


async def _main(arguments: list[str]) -> None:
    relays = []
    for start in range(0, len(arguments), 3):
        addresses = map(_address, arguments[start : start + 3])
        relays.append(Relay(*addresses))
    await asyncio.gather(*(relay.serve() for relay in relays))


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_main(sys.argv[1:]))
