"""The greeting of an advertised NATS address, from ports that the test opens."""

from __future__ import annotations

import asyncio

import pytest

from symphony_doctor.model.evidence import Missing, Reason, Seen
from symphony_doctor.sources.advertised import greet_advertised
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.observation import Address


@pytest.mark.parametrize("ui", [Address("node2", 8080), Address("127.0.0.1", 8080, "k8s://a/b/c")])
def test_the_loopback_of_another_machine_is_not_greeted(ui: Address, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(asyncio, "open_connection")
    found = asyncio.run(greet_advertised(Address("localhost", 4222), ui, lambda _: None, Deadline.after(60)))
    assert isinstance(found.greeting, Missing)
    assert found.greeting.reason is Reason.NOT_READ


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'INFO {"server_id":"N1","client_id":5,"auth_required":true}\r\n', None),
        (b'INFO {"server_id":"N1"}\r\n', Reason.WRONG_KIND),
        (b"SSH-2.0-OpenSSH_9.2\r\n", Reason.WRONG_KIND),
        (b"", Reason.CLOSED),
    ],
    ids=["client port", "route port", "another program", "proxy without a node"],
)
def test_only_the_greeting_is_read(line: bytes, reason: Reason | None) -> None:
    async def ask() -> tuple[Reason | None, bytes]:
        received = asyncio.Queue[bytes]()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(line)
            writer.write_eof()
            try:
                received.put_nowait(await reader.read())
            except ConnectionError:
                received.put_nowait(b"")
            writer.close()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            address = Address(*server.sockets[0].getsockname())
            found = (await greet_advertised(address, address, lambda _: None, Deadline.after(60))).greeting
            return None if isinstance(found, Seen) else found.reason, await received.get()

    found, sent = asyncio.run(ask())
    assert found is reason
    assert b"CONNECT" not in sent
