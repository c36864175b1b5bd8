"""The doctor's subclass of the nats-py client, and every other use of that library's private parts.

``pyproject.toml`` allows only versions of nats-py with which ``tests/unit/sources/test_system_account.py`` has passed.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Any
from urllib.parse import ParseResult

import nats.errors
from nats.aio.client import Client
from nats.aio.transport import TcpTransport, Transport
from nats.protocol.command import hpub_cmd
from nats.protocol.parser import PERMISSIONS_ERR

from symphony_doctor.sources.connecting import open_connection

logging.getLogger("nats").addHandler(logging.NullHandler())
logging.getLogger("nats").propagate = False
# nats-py starts TLS with a protocol that asyncio warns of at each end of a connection; it does no harm
logging.getLogger("asyncio").addFilter(lambda record: "eof_received" not in record.getMessage())


class DoctorTransport(TcpTransport):
    """A transport that can go through SSH, and that aborts after it has received ``max_received_bytes``.

    The limit exists because nats-py buffers whatever a server sends.
    """

    def __init__(self, max_received_bytes: float = math.inf) -> None:
        super().__init__()  # type: ignore[no-untyped-call] # the library has no annotation there
        self._max_received_bytes = max_received_bytes
        self.received_bytes = 0

    async def connect(self, uri: ParseResult, buffer_size: int, connect_timeout: int) -> None:
        """Connect to the host and port of a URL. The client starts TLS afterwards, with that host name."""
        async with asyncio.timeout(connect_timeout):
            reader, writer = await open_connection(uri.hostname or "", uri.port or 0, limit=buffer_size)
        self._bare_io_reader = self._io_reader = reader
        self._bare_io_writer = self._io_writer = writer

    async def read(self, buffer_size: int) -> bytes:
        """Return the next bytes. Raise ``ConnectionAbortedError`` if the server has sent more than the limit."""
        data = bytes(await super().read(buffer_size))
        if len(data) == buffer_size:
            # More is buffered, and asyncio would return it without letting other tasks run. A server that floods its
            # connection must not use up the deadlines of the others.
            await asyncio.sleep(0)
        self.received_bytes += len(data)
        if self.received_bytes > self._max_received_bytes:
            self.abort()  # not every version of nats-py closes the socket after an error
            raise ConnectionAbortedError(f"more than {self._max_received_bytes:,} bytes")
        return data

    def abort(self) -> None:
        """Close the open sockets immediately, without flushing."""
        for writer in (self._io_writer, self._bare_io_writer):
            if writer is not None:
                writer.transport.abort()


class DoctorClient(Client):
    """The client of nats-py, with the doctor's transport and with the errors that the server reports after the login.

    By default, the client suits commands that change a cluster: it obeys the payload limit of the account and the
    user, and it fails all waiting requests when the connection closes. A client that ``is_for_diagnosis`` does neither:
    its requests are small, and each has a short deadline.
    """

    def __init__(self, *, is_for_diagnosis: bool = False, max_received_bytes: float = math.inf) -> None:
        """Make a client without a connection. It aborts the connection after ``max_received_bytes``.

        A client that ``is_for_diagnosis`` sends only small requests with short deadlines. So it ignores the account's
        payload limit, and does not fail the waiting requests when the connection closes.
        """
        # the constructor of nats-py already assigns ``_transport``, which needs these
        self._max_received_bytes = max_received_bytes
        self._transports: list[DoctorTransport] = []
        self._current_transport: DoctorTransport | None = None
        super().__init__()
        self._is_for_diagnosis = is_for_diagnosis
        self.server_error: Exception | None = None
        """the server's last ``-ERR`` that is not about permissions; nats-py replaces its own when the socket closes"""
        self.denied_subjects: set[str] = set()
        """the subjects, in lower case, that the user was not allowed to publish or to subscribe to"""
        self.was_denied = asyncio.Event()
        """set at the first permissions violation"""

    @property
    def _transport(self) -> Transport | None:
        return self._current_transport

    @_transport.setter
    def _transport(self, standard_transport: Transport | None) -> None:
        """Put a ``DoctorTransport`` in place of each transport that nats-py creates: one per attempt or per client."""
        if standard_transport is None:
            self._current_transport = None
        else:
            self._current_transport = DoctorTransport(self._max_received_bytes)
            self._transports.append(self._current_transport)

    @property
    def last_error(self) -> Exception | None:
        """Return the server's own reason for closing the connection, or else the last error of nats-py."""
        return self.server_error or self._err

    @property
    def first_info(self) -> dict[str, Any]:
        """Return the INFO with which the server has greeted this connection."""
        return self._server_info

    def abort(self) -> None:
        """Close all sockets immediately, and cancel the subscription tasks that an interrupted close has left."""
        for transport in self._transports:
            transport.abort()
        for subscription in self._subs.values():
            task: asyncio.Task[None] | None = getattr(subscription, "_wait_for_msgs_task", None)
            if task is not None:
                task.cancel()

    def reset_received_bytes(self) -> None:
        """Allow the connection to receive its full limit of bytes again."""
        for transport in self._transports:
            transport.received_bytes = 0

    def forget_seed(self) -> None:
        """Forget the nkey seed, which the client would keep as long as the connection lasts."""
        self._nkeys_seed_str = None

    def _process_info(self, info: dict[str, Any], *arguments: Any, **options: Any) -> Any:  # noqa: ANN401
        """Adopt the payload limit of each INFO, which nats-py reads only from the first one."""
        # only a later INFO has the limits of the account and the user (client.go, generateClientInfoJSON)
        if not self._is_for_diagnosis and info.get("max_payload", -1) >= 0:
            self._max_payload = info["max_payload"]
        return super()._process_info(info, *arguments, **options)  # not a coroutine in older versions

    async def _process_err(self, err_msg: str) -> None:
        """Record an ``-ERR`` of the server, before nats-py handles it."""
        if PERMISSIONS_ERR in err_msg:
            # the message is like: permissions violation for publish to "subject"
            quoted_subject = err_msg.split('"')[1:2]
            self.denied_subjects.update(quoted_subject)
            self.was_denied.set()
        else:
            self.server_error = nats.errors.Error(err_msg)
        await super()._process_err(err_msg)

    async def _close(self, status: int, do_cbs: bool = True) -> None:  # noqa: FBT001, FBT002
        """Fail the waiting requests, and close. Otherwise each waits for its timeout: minutes, after an upload."""
        if not self._is_for_diagnosis:
            for response in self._resp_map.values():
                if not response.done():
                    response.set_exception(nats.errors.ConnectionClosedError())
        try:
            await super()._close(status, do_cbs)
        except OSError:
            # nats-py flushes first, also to a server that has reset the connection, and in a task that nothing awaits
            self.abort()


async def ignore_error(_error: Exception) -> None:
    """Ignore a connection error, as the ``error_cb`` of nats-py. The request that awaits a response reports it."""


def server_max_payload(client: Client) -> int:
    """Return the payload limit of the server alone, without the limits of the account and the user."""
    return int(client._server_info["max_payload"])  # noqa: SLF001


async def publish_with_header_block(client: Client, subject: str, reply: str, headers: bytes, payload: bytes) -> None:
    """Publish a message with a header block exactly as it is given. The caller validates the subject and the size.

    The public API of nats-py takes headers as a dict of text, which cannot have repeated names or other bytes.
    """
    await client._send_command(hpub_cmd(subject, reply, headers, payload))  # noqa: SLF001
    await client._flush_pending()  # noqa: SLF001
