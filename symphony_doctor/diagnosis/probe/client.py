"""A small NATS client on a ``Channel``. nats-py needs aiohttp for WebSockets, and logs in to whoever greets."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import msgspec
from msgspec import Struct

from symphony_doctor.common.polling import poll
from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import ProbeStep
from symphony_doctor.model.server_versions import MESSAGE_TRACES
from symphony_doctor.sources.channel import Channel
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.monitoring import Envelope, UserInfo
from symphony_doctor.sources.nats.own_users import USER_INFO

NO_RESPONDERS: Final = 503

_MAX_MESSAGE_BYTES: Final = 8 * 1024 * 1024
_RESEND_SECONDS: Final = 2.0
"""Seconds after which a request without a reply is sent again: a new leader drops what the old one had."""
_TRACE_DELAY: Final = 0.2
"""Seconds by which the report of a trace can follow the reply."""
_PAUSE: Final = 0.05
"""Seconds before a request is repeated after a temporary error. Each further pause is twice as long."""


class StepError(Exception):
    """A step has failed. ``step`` is its result."""

    def __init__(self, failure: Missing, *, is_fault: bool) -> None:
        super().__init__(failure.why)
        self.failure = failure
        self.step = ProbeStep(failure=failure, is_fault=is_fault)


async def timed(work: Awaitable[object]) -> ProbeStep:
    """Return the duration of a step, or its failure."""
    began = time.perf_counter()
    try:
        await work
    except StepError as error:
        return error.step
    return ProbeStep(time.perf_counter() - began)


class Message(Struct, frozen=True):
    """A message. ``status`` is that of its header, such as ``NO_RESPONDERS``; 0 if it has none."""

    data: bytes
    status: int = 0
    headers: bytes = b""
    subject: str = ""
    reply: str = ""


class Client:
    """A connection with a logged-in user. Its methods raise ``StepError``."""

    def __init__(self, channel: Channel, user: Credentials, seconds: float) -> None:
        """Begin to read from a channel on which ``user`` has logged in. ``seconds`` is the timeout of each step."""
        self.seconds = seconds
        self.lost: StepError | None = None
        self._channel = channel
        self.permissions = user.permissions
        self.inbox_prefix = f"{user.inbox_prefix or '_INBOX'}.{secrets.token_hex(8)}"
        self._numbers = itertools.count(1)
        self._inboxes: dict[str, asyncio.Queue[Message | None]] = {}
        self._received = bytearray()
        self._listeners: dict[str, Callable[[Message], None]] = {}
        self._reader = asyncio.create_task(self._read())

    async def start(self) -> None:
        """Subscribe to replies, and ask for the user's permissions: a scoped signing key keeps them out of the JWT."""
        await self._subscribe(f"{self.inbox_prefix}.*")
        if self.can_publish(USER_INFO):
            with contextlib.suppress(*NOT_JSON):
                reply = await self.request(USER_INFO)
                user = msgspec.json.decode(reply.data, type=Envelope[UserInfo]).data or UserInfo()
                self.permissions = user.permissions or self.permissions

    async def close(self) -> None:
        """End the connection."""
        self._reader.cancel()
        self._channel.close()
        await asyncio.wait({self._reader})

    def can_publish(self, subject: str) -> bool:
        """Tell whether the user may publish to a subject."""
        return self.permissions.publish.permits(subject)

    def require(self, *subjects: str) -> None:
        """Raise unless the user may publish to all subjects: a server logs each violation."""
        for subject in subjects:
            if not self.can_publish(subject):
                raise StepError(Missing.of(Reason.NOT_ALLOWED, subject), is_fault=False)

    async def serve(self, subject: str) -> bool:
        """Reply to each request on a subject from now on. Return false if the user may not."""
        if not (self.permissions.subscribe.permits(subject) and self.can_publish("_INBOX.x.x")):
            return False
        await self._subscribe(subject)
        return True

    async def request(
        self,
        subject: str,
        body: bytes = b"",
        is_final: Callable[[Message], bool] = lambda _: True,
        headers: bytes = b"",
    ) -> Message:
        """Send a request, and repeat it until a reply ``is_final``. Return that reply, or the last one at the timeout.

        After a reply that is not final, the pause doubles each time. Without a reply, the request is sent again
        after ``_RESEND_SECONDS``. Raises ``StepError`` if no reply arrives at all, or the user may not send the
        request.
        """
        # raises if the user lacks the permission
        self.require(subject)
        pause = _PAUSE
        last_reply: Message | None = None
        with self._inbox() as (inbox, replies):
            async for attempt in poll(self.seconds):
                # no request is sent once the time is over: its reply would be missed, and with it a bucket that was
                # created
                if not attempt.reserve_retry():
                    break
                await self._publish(subject, body, inbox, headers)
                reply = await self._next_message(replies, min(_RESEND_SECONDS, self.seconds - attempt.waited))
                if reply is None:
                    attempt.every = 0  # the pause before the next attempt: none, because the wait for the reply was one
                elif is_final(reply):
                    return reply
                else:
                    last_reply = reply
                    attempt.every = pause
                    pause = 2 * pause
        if last_reply is None:
            raise StepError(self._timeout("without a response"), is_fault=True)
        return last_reply

    async def request_with_trace(self, subject: str, body: bytes, is_complete: Callable[[bytes], bool]) -> Message:
        """Send a request with a message trace, and return its reply.

        Each report of the trace is passed to ``is_complete``, until that returns true or no further report arrives.
        There are no reports before nats-server 2.11, without the permission, or for a request that had to be
        repeated.
        """
        info = self._channel.info
        with self._inbox() as (inbox, reports):
            can_trace = info is not None and info.version in MESSAGE_TRACES and self.can_publish(inbox)
            if not can_trace:
                return await self.request(subject, body)
            began = time.monotonic()
            reply = await self.request(subject, body, headers=f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\n\r\n".encode())
            # `request` sends it again after this time without a reply
            is_repeated = time.monotonic() - began >= _RESEND_SECONDS
            expects_reports = not is_repeated and reply.status != NO_RESPONDERS
            while expects_reports:
                report = await self._next_message(reports, _TRACE_DELAY)
                if report is None or is_complete(report.data):
                    break
        return reply

    async def deliver(self, receiver: Client) -> float:
        """Publish until a message reaches another client, and return the seconds that this message took.

        The first one can be lost while the subscription is still on its way through the routes.
        """
        pause = _PAUSE
        sent_at_by_body: dict[bytes, float] = {}
        with receiver._inbox() as (inbox, messages):
            if not self.can_publish(inbox):
                raise StepError(Missing.of(Reason.NOT_ALLOWED, _wildcard_for(inbox)), is_fault=False)
            async for attempt in poll(self.seconds, every=0):
                body = secrets.token_hex(8).encode()
                sent_at_by_body[body] = time.perf_counter()
                await self._publish(inbox, body)
                message = await receiver._next_message(messages, min(pause, self.seconds - attempt.waited))
                if message is not None and message.data in sent_at_by_body:
                    return time.perf_counter() - sent_at_by_body[message.data]
                pause *= 2
        raise StepError(self._timeout("without a message"), is_fault=True)

    async def listen(self, subject: str, receive: Callable[[Message], None], most: int | None = None) -> str:
        """Pass on each message, and never reply. Return the subscription's ID.

        With ``most``, the server ends the subscription after so many messages, even if this process is suspended.
        """
        subscription = await self._subscribe(subject, receive)
        if most is not None:
            await self._write(f"UNSUB {subscription} {most}\r\n".encode())
        return subscription

    async def unsubscribe(self, subscription: str) -> None:
        """End a subscription of ``listen``. Its listener still gets the messages that are on their way."""
        await self._write(f"UNSUB {subscription}\r\n".encode())

    async def stay(self, seconds: float) -> None:
        """Wait for some seconds, and raise as soon as the connection is lost."""
        with self._inbox() as (_, losses):
            await self._next_message(losses, seconds)

    async def trace(self, subject: str, is_complete: Callable[[bytes], bool]) -> None:
        """Ask the servers what they would do with an empty message on a subject, without delivering it to clients.

        Each report is passed to ``is_complete``, until that returns true. Raises ``StepError`` if a report is late,
        or the server is too old. Servers do pass such a message to their own handlers, so the subject must not lead
        to one of their APIs.
        """
        info = self._channel.info
        if info is None or info.version not in MESSAGE_TRACES:
            # an older server would ignore the headers, and deliver the message
            raise StepError(Missing.of(Reason.NOT_READ, "a message trace", "needs nats-server 2.11"), is_fault=False)
        with self._inbox() as (inbox, reports):
            # raises if the user lacks the permission
            self.require(subject, inbox)
            head = f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\nNats-Trace-Only: true\r\n\r\n".encode()
            await self._write(f"HPUB {subject} {len(head)} {len(head)}\r\n".encode() + head + b"\r\n")
            while (report := await self._next_message(reports, min(_RESEND_SECONDS, self.seconds))) is not None:
                if is_complete(report.data):
                    return
        raise StepError(Missing.of(Reason.REQUEST_TIMED_OUT, "a server in the message trace"), is_fault=False)

    def _timeout(self, what: str) -> Missing:
        return Missing.of(Reason.TIMED_OUT, detail=f"after {self.seconds:g} s {what}")

    @contextlib.contextmanager
    def _inbox(self) -> Iterator[tuple[str, asyncio.Queue[Message | None]]]:
        subject = f"{self.inbox_prefix}.{next(self._numbers)}"
        self._inboxes[subject] = asyncio.Queue()
        try:
            yield subject, self._inboxes[subject]
        finally:
            del self._inboxes[subject]

    async def _next_message(self, messages: asyncio.Queue[Message | None], seconds: float) -> Message | None:
        """Return the next message of an inbox; ``None`` after ``seconds``. Raise if the connection is lost."""
        message = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                message = await messages.get() if self.lost is None else None
        if message is None and self.lost is not None:
            raise self.lost
        return message

    async def _subscribe(self, subject: str, listener: Callable[[Message], None] | None = None) -> str:
        """Subscribe to a subject, and return the subscription's ID. Raises ``StepError`` if the user may not."""
        if not self.permissions.subscribe.permits(subject):
            denied = Missing.of(Reason.NOT_ALLOWED, f"subscription to {_wildcard_for(subject)}")
            raise StepError(denied, is_fault=False)
        subscription = str(next(self._numbers))
        if listener is not None:
            self._listeners[subscription] = listener
        await self._write(f"SUB {subject} {subscription}\r\n".encode())
        return subscription

    async def _publish(self, subject: str, body: bytes, reply: str = "", headers: bytes = b"") -> None:
        sizes = (len(headers), len(headers) + len(body)) if headers else (len(body),)
        arguments = filter(None, ("HPUB" if headers else "PUB", subject, reply, *map(str, sizes)))
        await self._write(" ".join(arguments).encode() + b"\r\n" + headers + body + b"\r\n")

    async def _write(self, data: bytes) -> None:
        if self.lost is None:
            try:
                async with asyncio.timeout(self.seconds):
                    await self._channel.write(data)
            except OSError:
                self._record_loss("closed by the other side")
        if self.lost is not None:
            raise self.lost

    def _record_loss(self, why: str, *, is_fault: bool = True) -> None:
        if self.lost is None:
            self.lost = StepError(Missing.of(Reason.CONNECTION_LOST, detail=why), is_fault=is_fault)
        for inbox in self._inboxes.values():
            inbox.put_nowait(None)

    async def _read(self) -> None:
        try:
            while True:
                await self._handle(await self._read_line())
        except (OSError, StepError):
            self._record_loss("closed by the other side")
        except (ValueError, IndexError):
            self._record_loss("the server sent an invalid message")

    async def _handle(self, line: bytes) -> None:
        """Act on one line of the protocol. Raises ``ValueError`` or ``IndexError`` if it is malformed."""
        operation, *arguments = line.decode("utf-8", "replace").split()
        if operation == "PING":
            await self._write(b"PONG\r\n")
        elif operation == "-ERR":
            error = " ".join(arguments).strip("'")[:200]
            self._record_loss(error, is_fault=not is_limit_of_user(error))
        elif operation in {"MSG", "HMSG"}:
            subscription, message = await self._read_message(arguments, has_headers=operation == "HMSG")
            await self._dispatch(subscription, message)

    async def _read_message(self, arguments: list[str], *, has_headers: bool) -> tuple[str, Message]:
        """Read the content that follows a MSG or HMSG line. Return the subscription's ID and the message.

        The line's ``arguments`` are: subject, subscription, an optional reply subject, the size of the headers if it
        ``has_headers``, and the total size.
        """
        total_size = int(arguments.pop())
        header_size = int(arguments.pop()) if has_headers else 0
        if not 0 <= header_size <= total_size <= _MAX_MESSAGE_BYTES:
            raise ValueError(total_size)
        content = await self._read_exactly(total_size + len(b"\r\n"))
        headers = content[:header_size]
        subject, subscription, *optional_reply = arguments
        reply = optional_reply[0] if optional_reply else ""
        return subscription, Message(content[header_size:total_size], _status_in(headers), headers, subject, reply)

    async def _dispatch(self, subscription: str, message: Message) -> None:
        """Pass a message to its listener or its inbox. Any other is a request to ``serve``, and gets an empty reply."""
        # the listener comes first, because one with a wildcard also gets a copy of the replies to this client
        if subscription in self._listeners:
            self._listeners[subscription](message)
        elif message.subject in self._inboxes:
            self._inboxes[message.subject].put_nowait(message)
        elif message.reply.startswith("_INBOX.") and not message.subject.startswith(self.inbox_prefix):
            await self._publish(message.reply, b"")

    async def _read_line(self) -> bytes:
        while (end := self._received.find(b"\n")) < 0:
            if len(self._received) > _MAX_MESSAGE_BYTES:
                raise ValueError(len(self._received))
            await self._receive()
        return await self._read_exactly(end + 1)

    async def _read_exactly(self, size: int) -> bytes:
        while len(self._received) < size:
            await self._receive()
        taken = bytes(self._received[:size])
        del self._received[:size]
        return taken

    async def _receive(self) -> None:
        if not (data := await self._channel.read()):
            raise ConnectionResetError
        self._received += data


def _status_in(headers: bytes) -> int:
    """Return the status in the first line of a header block, such as ``NATS/1.0 503``; 0 if it has none."""
    first_line, _, _ = headers.partition(b"\r\n")
    fields = first_line.split()
    return int(fields[1]) if len(fields) > 1 and fields[1].isdigit() else 0


def _wildcard_for(subject: str) -> str:
    """Return the pattern for all subjects with the same first token, such as ``_INBOX.>``."""
    first_token, _, _ = subject.partition(".")
    return f"{first_token}.>"


def is_limit_of_user(error: str) -> bool:
    """Tell whether an error of a server is about the permissions or limits of the user, and not about the cluster."""
    phrases = ("permissions violation", "account active connections", "maximum subscriptions", "maximum payload")
    return any(phrase in error.lower() for phrase in phrases)
