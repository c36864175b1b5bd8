"""A connection names the stage at which it fails. The servers here send fixed bytes."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
import ssl
from collections.abc import Callable

import pytest
import trustme

from symphony_doctor.formats.endpoints import parse_endpoint
from symphony_doctor.model.client_path import ClientEndpoint, Protocol, Stage
from symphony_doctor.sources.channel import Channel, PathError
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.nats.credentials import Credentials

INFO = b'INFO {"server_id":"N1","client_id":1}\r\n'


def upgraded(frames: bytes) -> Callable[[bytes], bytes]:
    def respond(request: bytes) -> bytes:
        key = re.findall(rb"Sec-WebSocket-Key: (\S+)", request)[0] + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        accept = base64.b64encode(hashlib.sha1(key, usedforsecurity=False).digest())
        return b"HTTP/1.1 101 OK\r\nSec-WebSocket-Accept: " + accept + b"\r\n\r\n" + frames

    return respond


def connect(
    scheme: str, response: bytes | Callable[[bytes], bytes], *, logs_in: bool = False, tls: trustme.CA | None = None
) -> Channel | PathError:
    """Connect to a server that sends one response and then no more."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = b"" if scheme == "nats" else await reader.readuntil(b"\r\n\r\n")
        writer.write(response if isinstance(response, bytes) else response(request))
        if writer.can_write_eof():
            writer.write_eof()
        try:
            await reader.read()
        finally:
            writer.close()

    async def run() -> Channel | PathError:
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if tls is not None:
            tls.issue_cert("127.0.0.1").configure_cert(own)
            tls.configure_trust(client)
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=own if tls else None) as server:
            channel = Channel(parse_endpoint(f"{scheme}://127.0.0.1:{server.sockets[0].getsockname()[1]}"), client)
            channel.expects_tls_first = tls is not None
            try:
                await channel.open(Deadline.after(300))
                if logs_in:
                    await channel.log_in(Credentials(), Deadline.after(300))
            except PathError as error:
                return error
            channel.close()
            return channel

    return asyncio.run(run())


@pytest.mark.parametrize(
    ("scheme", "response", "stage", "words"),
    [
        ("http", b"HTTP/1.1 502 Bad Gateway\r\n\r\n", Stage.PROXY, "returned HTTP 502"),
        ("http", INFO, Stage.PROXY, "returned a NATS greeting"),
        ("http", b"x" * 200_000, Stage.PROXY, "too long"),
        ("ws", b"HTTP/1.1 200 OK\r\n\r\n", Stage.UPGRADE, "returned HTTP 200"),
        ("ws", b"HTTP/1.1 101 OK\r\n\r\n", Stage.UPGRADE, "Sec-WebSocket-Accept"),
        ("ws", upgraded(b""), Stage.GREETING, "closes connections"),
        ("ws", upgraded(b"\x82\x7f" + b"\xff" * 8), Stage.GREETING, "too large"),
        ("ws", upgraded(b"\x83\x00"), Stage.GREETING, "not valid"),
        ("ws", upgraded(b"\x88\x02\x03\xe8"), Stage.GREETING, "closes connections"),
        ("ws", upgraded(b"\x82\x7f" + (1 << 40).to_bytes(8) + b"x" * 200_000), Stage.GREETING, "too long"),
        ("nats", b"", Stage.GREETING, "closes connections"),
        ("nats", b"SSH-2.0-OpenSSH\r\n", Stage.GREETING, "no valid INFO line"),
        ("nats", INFO + b"-ERR 'Authorization Violation'\r\n", Stage.LOGIN, "Authorization Violation"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_the_stage_of_a_failure(scheme: str, response: bytes, stage: Stage, words: str) -> None:
    error = connect(scheme, response, logs_in=True)
    assert isinstance(error, PathError)
    assert error.stage is stage
    assert words in error.missing.why


def test_a_greeting_in_two_frames_with_a_ping_between() -> None:
    frames = b"\x02\x05" + INFO[:5] + b"\x89\x00" + bytes((0x80, len(INFO) - 5)) + INFO[5:]
    assert connect("ws", upgraded(frames)).info.server_id == "N1"


def test_a_port_that_greets_only_after_the_handshake() -> None:
    channel = connect("nats", INFO, tls=trustme.CA())
    assert (channel.info.server_id, channel.is_tls_first, len(channel.chain)) == ("N1", True, 1)


def test_urls() -> None:
    assert parse_endpoint("Symphony.test/") == ClientEndpoint(Protocol.HTTP, "symphony.test", 443, tls=True)
    for url in ("wss://symphony.test/ws", "http://[::1]:8080/symphony", "tls://symphony.test:4222"):
        assert parse_endpoint(url).url == url


@pytest.mark.parametrize("url", ["", "ftp://a", "https://u:p@a", "https://a/?k=v", "a:0", "nats://a/b", "a/b\r\nX: y"])
def test_an_invalid_url(url: str) -> None:
    assert parse_endpoint(url) is None
