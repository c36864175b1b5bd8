"""The transport under every connection to a server."""

from __future__ import annotations

import asyncio

from symphony_doctor.sources.nats.client import DoctorTransport

CHUNK_BYTES = 1024


def test_other_connections_are_served_between_the_chunks_of_a_flood() -> None:
    turns = []

    async def read_three_chunks() -> None:
        transport = DoctorTransport()
        transport._io_reader = asyncio.StreamReader()
        transport._io_reader.feed_data(b"x" * 3 * CHUNK_BYTES)
        for _ in range(3):
            asyncio.get_running_loop().call_soon(turns.append, "other")
            turns.append(len(await transport.read(CHUNK_BYTES)))

    asyncio.run(read_three_chunks())
    assert turns == ["other", CHUNK_BYTES] * 3
