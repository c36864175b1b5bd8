"""Whom a connection of the system account leads to."""

from __future__ import annotations

import asyncio
import json
from typing import Any, cast

import pytest

from symphony_doctor.model.evidence import EvidenceState, Seen
from symphony_doctor.model.server import Greeting
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats import connection as system_account
from symphony_doctor.sources.nats import server as server_questions
from symphony_doctor.sources.nats.connection import Connection, connect
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.server import PAGE
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader
from symphony_doctor.sources.observation import ServerAnswers
from symphony_doctor.sources.reading import QueryContext

INFO = {"server_id": "NONE", "server_name": "node1", "version": "2.10.26", "max_payload": 1048576, "headers": True}
ANSWER = json.dumps({"server": {"name": "node2", "id": "NTWO"}, "data": {"user": "U", "account": "A"}}).encode()


async def _speak(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Be a server whose neighbour answers USER.INFO, as happens with 2.10."""
    writer.write(b"INFO " + json.dumps(INFO).encode() + b"\r\n")
    inbox = b""
    async for line in reader:
        words = line.split()
        if words[:1] == [b"PING"]:
            writer.write(b"PONG\r\n")
        elif words[:1] == [b"SUB"]:
            inbox = words[-1]
        elif words[:1] == [b"PUB"]:
            writer.write(b"MSG %s %s %d\r\n%s\r\n" % (words[2], inbox, len(ANSWER), ANSWER))
    writer.close()


def test_a_connection_is_to_the_server_that_greeted_whoever_answers_first() -> None:
    async def ask() -> tuple[str, str]:
        server = await asyncio.start_server(_speak, "127.0.0.1", 0)
        async with server:
            host, port = server.sockets[0].getsockname()[:2]
            greeting = Greeting(
                "node1", "NONE", "2.10.26", "c", jetstream=True, auth_required=True, tls_required=False, connect_urls=()
            )
            async with connect(f"{host}:{port}", Credentials(user="u"), greeting, Deadline.after(30)) as connection:
                return connection.server_id, connection.account

    assert asyncio.run(ask()) == ("NONE", "A")


class Flood:
    """A server that answers any question but the first with a message without end, and sees when it is left."""

    def __init__(self) -> None:
        self.sent = 0
        self.left = asyncio.Event()

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await self._speak(reader, writer)
        except OSError:
            pass
        finally:
            writer.close()
            self.left.set()

    async def _speak(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"INFO " + json.dumps(INFO).encode() + b"\r\n")
        inbox = b""
        questions = 0
        async for line in reader:
            words = line.split()
            if words[:1] == [b"PING"]:
                writer.write(b"PONG\r\n")
            elif words[:1] == [b"SUB"]:
                inbox = words[-1]
            elif words[:1] == [b"PUB"]:
                questions += 1
                if questions == 1:
                    writer.write(b"MSG %s %s %d\r\n%s\r\n" % (words[2], inbox, len(ANSWER), ANSWER))
                    continue
                writer.write(b"MSG %s %s %d\r\n" % (words[2], inbox, 10**12))
                while True:
                    writer.write(bytes(65536))
                    await writer.drain()
                    self.sent += 65536


def test_a_server_that_sends_without_end_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whichever version of nats-py makes the connection, it has a bound, and its socket is closed."""
    monkeypatch.setattr(system_account, "MAX_RECEIVED_BYTES", 1024 * 1024)

    async def ask() -> tuple[object, int]:
        flood = Flood()
        server = await asyncio.start_server(flood, "127.0.0.1", 0)
        async with server:
            host, port = server.sockets[0].getsockname()[:2]
            greeting = Greeting(
                "node1", "NONE", "2.10.26", "c", jetstream=True, auth_required=True, tls_required=False, connect_urls=()
            )
            async with connect(f"{host}:{port}", Credentials(user="u"), greeting, Deadline.after(30)) as connection:
                asking = asyncio.create_task(connection.call("x", Deadline.after(30)))
                # the client closes the connection by itself
                await asyncio.wait_for(flood.left.wait(), 30)
                asking.cancel()
                await asyncio.wait([asking])
            return connection.server_id, flood.sent

    server_id, sent = asyncio.run(ask())

    assert server_id == "NONE"
    # what the sockets of both sides hold comes on top
    assert sent < 32 * 1024 * 1024


class Endless:
    """A client of a server that has one more full page of accounts at once, whatever it is asked."""

    def __init__(self) -> None:
        accounts = [{"name": f"A{number}"} for number in range(PAGE)]
        answer = {"server": {"name": "node1", "id": "NONE"}, "data": {"account_details": accounts}}
        self.data = json.dumps(answer).encode()
        self.headers = None

    async def request(self, _subject: str, _body: bytes, timeout: float) -> Endless:  # noqa: ASYNC109 - as the client has it
        return await asyncio.wait_for(self._answer(), timeout)

    async def _answer(self) -> Endless:
        await asyncio.sleep(0)
        return self


def test_a_server_with_pages_without_end_is_ended_by_the_deadline() -> None:
    greeting = Greeting("n", "NONE", "", "", jetstream=True, auth_required=True, tls_required=False, connect_urls=())
    way = Connection(cast("Any", Endless()), "h:4222", greeting, "A", Credentials(label="x"))
    reading = QueryContext(TokenReader(), StreamConfigReader(str), str)

    async def ask() -> ServerAnswers:
        return await server_questions.ask(way, "NONE", reading, Deadline.after(0.1), lambda _: None)

    found = asyncio.run(ask()).jetstream
    assert isinstance(found, Seen)
    assert found.lacking is not None
    assert found.lacking.state is EvidenceState.TIMED_OUT
    assert found.lacking.why.startswith("only the streams of ")
