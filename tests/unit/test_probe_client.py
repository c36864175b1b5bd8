"""The NATS client of `probe` reads whatever a server or a proxy sends."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from symphony_doctor.diagnosis.probe.client import NO_RESPONDERS, Client, Message, StepError
from symphony_doctor.sources.channel import Channel
from symphony_doctor.sources.nats.credentials import Credentials
from tests.support import virtual_time


class _Server:
    """Responds to the first request with bytes, one at a time, and closes the connection."""

    def __init__(self, response: bytes) -> None:
        self._response = response
        self._pending: asyncio.Queue[bytes] = asyncio.Queue()

    async def write(self, data: bytes) -> None:
        if data.startswith(b"PUB subject "):
            response = self._response.replace(b"INBOX", data.split()[2])
            for at in range(len(response) + 1):
                self._pending.put_nowait(response[at : at + 1])

    async def read(self) -> bytes:
        return await self._pending.get()

    def close(self) -> None:
        pass


def reply_to(response: bytes) -> Message | StepError:
    async def request() -> Message | StepError:
        client = Client(cast("Channel", _Server(response)), Credentials(), 60)
        try:
            return await client.request("subject")
        except StepError as error:
            return error
        finally:
            await client.close()

    return asyncio.run(request())


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        (b"PING\r\nINFO {}\r\nMSG other 1 1\r\nx\r\nMSG INBOX 1 4\r\na\r\nb\r\n", Message(b"a\r\nb")),
        (b"HMSG INBOX 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n", Message(b"", NO_RESPONDERS, b"NATS/1.0 503\r\n\r\n")),
        (b"HMSG INBOX 1 reply 18 20\r\nNATS/1.0\r\nA: b\r\n\r\nhi\r\n", Message(b"hi", 0, b"NATS/1.0\r\nA: b\r\n\r\n")),
    ],
)
def test_a_reply(response: bytes, expected: Message) -> None:
    assert replace(reply_to(response), subject="", reply="") == expected


@pytest.mark.parametrize(
    ("response", "is_fault"),
    [
        (b"", True),
        (b"MSG INBOX 1 99999999999\r\n", True),
        (b"-ERR 'Slow Consumer'\r\n", True),
        (b"-ERR 'Permissions Violation for Publish to \"subject\"'\r\n", False),
        (b"-ERR 'maximum account active connections exceeded'\r\n", False),
    ],
)
def test_an_error_ends_the_request_at_once(response: bytes, *, is_fault: bool) -> None:
    error = reply_to(response)
    assert isinstance(error, StepError)
    assert error.step.is_fault is is_fault


_WORDS = st.sampled_from([b"MSG ", b"HMSG ", b"INBOX ", b"1 ", b"-1 ", b"12 ", b"\r\n", b"-ERR ", b"NATS/1.0 "])


@given(st.lists(_WORDS | st.binary(max_size=4), max_size=20))
def test_any_bytes_are_a_reply_or_a_lost_connection(parts: list[bytes]) -> None:
    reply = reply_to(b"".join(parts))
    assert isinstance(reply, Message) or "the connection was lost" in str(reply)


@pytest.mark.parametrize(("is_answered", "expected"), [(False, 3), (True, 7)])
def test_a_request_is_repeated_but_not_at_the_deadline(*, is_answered: bool, expected: int) -> None:
    sent = []

    class Busy(_Server):
        async def write(self, data: bytes) -> None:
            sent.append(data)
            if is_answered:
                self._pending.put_nowait(b"MSG " + data.split()[2] + b" 1 4\r\nbusy\r\n")

    async def request() -> bool:
        client = Client(cast("Channel", Busy(b"")), Credentials(), 5)
        try:
            return (await client.request("subject", is_final=lambda _: False)).data == b"busy"
        except StepError:
            return False
        finally:
            await client.close()

    assert (virtual_time.run(request()), len(sent)) == (is_answered, expected)
