"""Messages on one connection, as bytes. Each error of nats-py becomes a ``RequestFailed`` here."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

import nats.errors
from msgspec import Struct
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from symphony_doctor.changes.jetstream.errors import Code, RequestFailed, RequestUncertain
from symphony_doctor.sources.nats.client import publish_with_header_block, server_max_payload

RESPONSE_TIMEOUT_SECONDS: Final = 5.0
"""Seconds to wait for one response. The meta leader collects a list for up to 4 s."""

BROADCAST_TIMEOUT_SECONDS: Final = 3.0
"""Seconds to wait for the responses of all servers."""


def server_reason(error: object) -> str:
    """Return the text of a ``-ERR``, without what the protocol and nats-py put around it."""
    return str(error).removeprefix("nats:").removeprefix("-ERR").strip().strip("'")


async def _next_response(inbox: Subscription, seconds: float) -> Msg:
    message = await inbox.next_msg(timeout=seconds)
    if (message.headers or {}).get("Status") == "503":
        raise nats.errors.NoRespondersError
    return message


async def _unsubscribe(subscription: Subscription) -> None:
    with suppress(nats.errors.Error, OSError):
        await subscription.unsubscribe()


class Renewal:
    """The successors of a connection that a server closes when a new JWT of the account drops the user's key.

    ``reconnect`` gets the closed client, and returns a new one if it can. After one failure, no further try follows.
    """

    def __init__(self, client: Client, reconnect: Callable[[Client], Awaitable[Client | None]]) -> None:
        self.client = client
        self.is_over = False
        self._reconnect = reconnect
        self._turn = asyncio.Lock()

    async def renew(self) -> None:
        """Replace the client if it is closed."""
        async with self._turn:
            if self.client.is_closed and not self.is_over:
                successor = await self._reconnect(self.client)
                self.is_over = successor is None
                self.client = successor or self.client


class AccountConnection(Struct, frozen=True):
    """A connection to one account, which waits ``seconds`` for a response. Only a ``renewal`` reconnects."""

    first: Client
    seconds: float = RESPONSE_TIMEOUT_SECONDS
    renewal: Renewal | None = None

    @property
    def nats(self) -> Client:
        """Return the current client."""
        return self.renewal.client if self.renewal else self.first

    @property
    def was_lost(self) -> bool:
        """Tell whether the connection was ever lost, even if it is renewed."""
        return self.first.is_closed

    @property
    def is_closed(self) -> bool:
        """Tell whether the connection is lost."""
        return self.nats.is_closed

    @property
    def why_closed(self) -> str:
        """Return a sentence on a lost connection, with the server's reason."""
        return "the connection was lost" + (f": {server_reason(self.nats.last_error)}" if self.nats.last_error else "")

    @property
    def max_payload(self) -> int:
        """Return the bytes that a message may have: the lowest limit of the server, the account and the user."""
        return self.nats.max_payload

    @property
    def server_payload(self) -> int:
        """Return the payload limit of the server alone."""
        return server_max_payload(self.nats)

    async def request(self, subject: str, payload: bytes, headers: bytes = b"", seconds: float = 0.0) -> bytes:
        """Send one request, and return the body of its response. ``headers`` is a whole block, as a stream stores it.

        Raises ``RequestUncertain`` if no response arrives in ``seconds``, and ``RequestFailed`` if the request was
        refused or had no responder. A lost connection is renewed if possible, but the request is not repeated.

        With ``seconds`` 0, the connection's default timeout applies.
        """
        # reconnect first if the connection was lost earlier
        await self._renew()
        try:
            # the request method of nats-py takes no raw block of headers, so use a separate inbox for the response
            if headers:
                async with self.inbox(subject) as inbox:
                    await self.publish(subject, payload, inbox.subject, headers)
                    reply = await _next_response(inbox, seconds or self.seconds)
            else:
                with self._translating_errors(subject):
                    reply = await self.nats.request(subject, payload, seconds or self.seconds)
        except RequestUncertain as error:
            is_connection_lost = error.code is None
            if is_connection_lost and await self._renew():
                # this code lets the caller go on as after a lost response: it repeats a read, and examines a change
                raise RequestUncertain(error.reason, Code.NO_RESPONSE, subject) from None
            # a forbidden request gets no response either; only the doctor's own client records the server's error
            if subject.lower() in getattr(self.nats, "denied_subjects", ()):
                raise RequestFailed("permissions violation for this user", None, subject) from None
            raise
        if reply.data.startswith(b"-ERR"):
            raise RequestFailed(server_reason(reply.data.decode("utf-8", "replace")), None, subject)
        return reply.data

    async def publish(self, subject: str, payload: bytes = b"", reply: str = "", headers: bytes = b"") -> None:
        """Send a message without waiting for a response. ``headers`` is a whole block. Raises ``RequestFailed``."""
        with self._translating_errors(subject):
            if not headers:
                await self.nats.publish(subject, payload, reply=reply)
                return
            # a raw header block bypasses the checks of nats-py, so they are made here
            self.require_open(subject)
            if len(headers) + len(payload) > self.max_payload:
                raise nats.errors.MaxPayloadError
            if any(whitespace in subject for whitespace in " \t\r\n"):
                raise RequestFailed("the subject is not valid", None, subject)
            await publish_with_header_block(self.nats, subject, reply, headers, payload)

    @asynccontextmanager
    async def inbox(self, context: str, suffix: str = "") -> AsyncIterator[Subscription]:
        """Subscribe to a new inbox subject, which ends with ``suffix``, for the duration of the block.

        A timeout or an error of the connection within the block is raised as a ``RequestFailed`` that names
        ``context``.
        """
        await self._renew()
        with self._translating_errors(context):
            subscription = await self.nats.subscribe(self.nats.new_inbox() + suffix)
            try:
                yield subscription
            finally:
                await _unsubscribe(subscription)

    @asynccontextmanager
    async def listening(self, subject: str, receive: Callable[[Msg], Awaitable[None]]) -> AsyncIterator[Subscription]:
        """Pass the messages of a subject to ``receive``."""
        with self._translating_errors(subject):
            subscription = await self.nats.subscribe(subject, cb=receive)
        try:
            yield subscription
        finally:
            await _unsubscribe(subscription)

    async def _renew(self) -> bool:
        """Reconnect if that is needed and possible. Return true if a renewed connection is open."""
        if self.renewal is None or not self.was_lost:
            return False
        await self.renewal.renew()
        return not self.is_closed

    async def broadcast(
        self, subject: str, payload: bytes, enough: Callable[[list[bytes]], bool], seconds: float, *, repeats: bool
    ) -> list[bytes]:
        """Send a request to all servers. Return the responses as soon as there are ``enough``.

        If it ``repeats``, it is sent once more after a silence: a request is lost while routes are being made. Each
        attempt has its own reply subject, and their responses are never mixed, because not every response names its
        server. After ``seconds``, or if the connection is lost, the result is that of the attempt with most responses.
        """
        # for each attempt: the seconds without a response after which it is given up
        max_silences = (min(seconds / 2, RESPONSE_TIMEOUT_SECONDS), seconds) if repeats else (seconds,)
        responses_by_reply: dict[str, list[bytes]] = {}
        with suppress(RequestUncertain):
            async with self.inbox(subject, ".*") as inbox, asyncio.timeout(seconds):
                for attempt, max_silence in enumerate(max_silences):
                    reply_subject = inbox.subject.removesuffix("*") + str(attempt)
                    responses = responses_by_reply.setdefault(reply_subject, [])
                    await self.publish(subject, payload, reply_subject)
                    with suppress(nats.errors.TimeoutError):
                        while not enough(responses):
                            message = await _next_response(inbox, max_silence)
                            # a late response belongs to the first attempt, and can still complete it
                            responses = responses_by_reply.get(message.subject, [])
                            responses.append(message.data)
                        return responses
        return max(responses_by_reply.values(), key=len, default=[])

    def require_open(self, context: str) -> None:
        """Raise ``RequestUncertain`` with the server's reason if the connection is lost."""
        if self.is_closed:
            raise RequestUncertain(self.why_closed, None, context) from None

    @contextmanager
    def _translating_errors(self, context: str) -> Iterator[None]:
        """Raise each error of nats-py in the block as a ``RequestFailed`` that names ``context``.

        It is a ``RequestUncertain`` if a server may have got the message: after a timeout, or a lost connection.
        """
        try:
            yield
        except nats.errors.NoRespondersError:
            raise RequestFailed("no server responds for this user", Code.NO_RESPONDERS, context) from None
        except nats.errors.MaxPayloadError:
            reason = f"the message exceeds the payload limit of {self.max_payload:,} bytes"
            raise RequestFailed(f"{reason} of the server, the account or the user", None, context) from None
        except (TimeoutError, ConnectionError, nats.errors.Error):
            # for a lost connection, this raises with the server's reason instead
            self.require_open(context)
            raise RequestUncertain("no response", Code.NO_RESPONSE, context) from None
