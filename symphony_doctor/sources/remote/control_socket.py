"""The request that ``ssh -W`` sends to a control master, as OpenSSH's PROTOCOL.mux describes it.

The program ``ssh -W`` does not report when its connection is open. Without that, a server that hangs and a host that
drops packets would look the same.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from pathlib import Path
from typing import Final

from msgspec import Struct

_HELLO: Final = 0x00000001
_NEW_STDIO_FORWARDING: Final = 0x10000008
_SESSION_OPENED: Final = 0x80000006
_PROTOCOL_VERSION: Final = 4
_REQUEST_ID: Final = 1
_NUMBER: Final = struct.Struct(">I")


class ForwardedConnection(Struct, frozen=True):
    """A forwarded connection. ``data`` carries its bytes. The master ends it when ``control`` is closed."""

    data: socket.socket
    control: socket.socket


async def request_forwarding(control_path: Path, host: str, port: int) -> ForwardedConnection | None:
    """Ask the control master at ``control_path`` to connect from the SSH server to an address.

    Return the connection, or ``None`` if the server cannot or may not connect. The connection is a pair of unnamed
    sockets, so no local port listens for it. Raises ``OSError`` if the master has ended.

    The control master is the ssh process that holds a shared connection. The messages are those of OpenSSH's
    multiplexing protocol (PROTOCOL.mux): ``_numbers`` packs 32-bit integers, and ``_string`` puts the length before
    some bytes.
    """
    loop = asyncio.get_running_loop()
    with contextlib.ExitStack() as unless_opened:
        control = unless_opened.enter_context(socket.socket(socket.AF_UNIX))
        control.setblocking(False)  # noqa: FBT003 - the signature of the standard library
        await _connect(control, control_path)
        # both sides begin with a hello
        await loop.sock_sendall(control, _string(_numbers(_HELLO, _PROTOCOL_VERSION)))
        await _receive_type(control)

        reserved = _string(b"")
        request = _numbers(_NEW_STDIO_FORWARDING, _REQUEST_ID) + reserved + _string(host.encode("idna"))
        await loop.sock_sendall(control, _string(request + _numbers(port)))
        data, masters_end = socket.socketpair()
        unless_opened.enter_context(data)
        # the master expects two descriptors, which it treats as the standard input and output of ssh -W
        with masters_end:
            for _stream in ("input", "output"):
                socket.send_fds(control, [b"\0"], [masters_end.fileno()])

        if await _receive_type(control) != _SESSION_OPENED:
            return None
        # success: the caller owns both sockets, so they must not be closed here
        unless_opened.pop_all()
        return ForwardedConnection(data, control)


async def _connect(control: socket.socket, path: Path) -> None:
    """Connect to the master. While its queue is full, a socket that does not block fails instead of waiting."""
    while True:
        try:
            control.connect(str(path))
        except BlockingIOError:
            await asyncio.sleep(0.01)
        else:
            return


async def _receive_type(control: socket.socket) -> int:
    """Read one message and return its type."""
    (length,) = _NUMBER.unpack(await _receive(control, _NUMBER.size))
    (message_type,) = _NUMBER.unpack_from(await _receive(control, length))
    return int(message_type)


async def _receive(control: socket.socket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        part = await asyncio.get_running_loop().sock_recv(control, size - len(received))
        if not part:
            raise ConnectionResetError
        received += part
    return received


def _numbers(*values: int) -> bytes:
    return b"".join(map(_NUMBER.pack, values))


def _string(content: bytes) -> bytes:
    return _NUMBER.pack(len(content)) + content
