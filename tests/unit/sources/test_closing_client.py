"""The end of a connection that the server has already reset."""

from __future__ import annotations

import asyncio
import socket
import struct
from unittest.mock import Mock
from urllib.parse import urlparse

import pytest

from symphony_doctor.sources.nats.client import DoctorClient


def test_unsent_data_is_no_error_at_the_end_of_a_reset_connection() -> None:
    """A server resets the connection of a user whose account it does not know."""

    async def close() -> bool:
        with socket.create_server(("127.0.0.1", 0)) as server:
            client = DoctorClient(is_for_diagnosis=True)
            client._transport = Mock()  # the client puts its own in place
            await client._transport.connect(urlparse(f"nats://127.0.0.1:{server.getsockname()[1]}"), 1024, 5)
            accepted, _ = server.accept()
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            accepted.close()
        with pytest.raises(ConnectionResetError):
            await client._transport.readline()
        client._status = client.CONNECTED
        client._current_server = Mock()
        client._flush_queue = asyncio.Queue()
        client._pending = [b"PING\r\n"]
        client._pending_data_size = 6
        await client.close()
        return client.is_closed

    assert asyncio.run(close())
