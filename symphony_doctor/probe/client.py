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

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.evidence import Missing, Reason
from symphony_doctor.model.probe import ProbeStep
from symphony_doctor.model.server_versions import MESSAGE_TRACES
from symphony_doctor.polling import poll
from symphony_doctor.sources.channel import Channel
from symphony_doctor.sources.nats.credentials import Credentials
from symphony_doctor.sources.nats.monitoring import Envelope, UserInfo
from symphony_doctor.sources.nats.own_users import USER_INFO

NO_RESPONDERS: Final = 503

_LARGEST_MESSAGE: Final = 8 * 1024 * 1024
_RESEND: Final = 2.0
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
        """Repeat a request until a reply ``is_final``. At the timeout, return the last reply if there was one."""
        self.require(subject)
        pause = _PAUSE
        last: Message | None = None
        with self._inbox() as (inbox, replies):
            async for attempt in poll(self.seconds):
                # the reply to a request at the deadline would be missed, and with it a bucket that was created
                if not attempt.reserve_retry():
                    break
                await self._publish(subject, body, inbox, headers)
                reply = await self._next(replies, min(_RESEND, self.seconds - attempt.waited))
                if reply is None:
                    attempt.every = 0
                elif is_final(reply):
                    return reply
                else:
                    last = reply
                    attempt.every = pause
                    pause = 2 * pause
        if last is None:
            raise StepError(self._timeout("without a response"), is_fault=True)
        return last

    async def request_with_trace(self, subject: str, body: bytes, is_complete: Callable[[bytes], bool]) -> Message:
        """Send a request, and pass on the reports of its trace until one ``is_complete``.

        A trace report needs nats-server 2.11 and the permission. A repeated request has none.
        """
        info = self._channel.info
        with self._inbox() as (inbox, reports):
            if info is None or info.version not in MESSAGE_TRACES or not self.can_publish(inbox):
                return await self.request(subject, body)
            began = time.monotonic()
            reply = await self.request(subject, body, headers=f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\n\r\n".encode())
            is_repeated = time.monotonic() - began >= _RESEND
            while not is_repeated and reply.status != NO_RESPONDERS:
                report = await self._next(reports, _TRACE_DELAY)
                if report is None or is_complete(report.data):
                    break
        return reply

    async def deliver(self, receiver: Client) -> float:
        """Publish until a message reaches another client, and return the seconds that this message took.

        The first one can be lost while the subscription is still on its way through the routes.
        """
        pause = _PAUSE
        sent: dict[bytes, float] = {}
        with receiver._inbox() as (inbox, messages):
            if not self.can_publish(inbox):
                raise StepError(Missing.of(Reason.NOT_ALLOWED, f"{inbox.partition('.')[0]}.>"), is_fault=False)
            async for attempt in poll(self.seconds, every=0):
                body = secrets.token_hex(8).encode()
                sent[body] = time.perf_counter()
                await self._publish(inbox, body)
                message = await receiver._next(messages, min(pause, self.seconds - attempt.waited))
                if message is not None and message.data in sent:
                    return time.perf_counter() - sent[message.data]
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
            await self._next(losses, seconds)

    async def trace(self, subject: str, is_complete: Callable[[bytes], bool]) -> None:
        """Ask what the servers would do with an empty message, and pass on each report until it ``is_complete``.

        Servers do pass such a message to their own handlers, so the subject must not lead to one of their APIs.
        """
        info = self._channel.info
        if info is None or info.version not in MESSAGE_TRACES:
            # it would deliver the message
            raise StepError(Missing.of(Reason.NOT_READ, "a message trace", "needs nats-server 2.11"), is_fault=False)
        with self._inbox() as (inbox, reports):
            self.require(subject, inbox)
            head = f"NATS/1.0\r\nNats-Trace-Dest: {inbox}\r\nNats-Trace-Only: true\r\n\r\n".encode()
            await self._write(f"HPUB {subject} {len(head)} {len(head)}\r\n".encode() + head + b"\r\n")
            while (report := await self._next(reports, min(_RESEND, self.seconds))) is not None:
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

    async def _next(self, messages: asyncio.Queue[Message | None], seconds: float) -> Message | None:
        message = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                message = await messages.get() if self.lost is None else None
        if message is None and self.lost is not None:
            raise self.lost
        return message

    async def _subscribe(self, subject: str, listener: Callable[[Message], None] | None = None) -> str:
        if not self.permissions.subscribe.permits(subject):
            denied = Missing.of(Reason.NOT_ALLOWED, f"subscription to {subject.partition('.')[0]}.>")
            raise StepError(denied, is_fault=False)
        subscription = str(next(self._numbers))
        if listener is not None:
            self._listeners[subscription] = listener
        await self._write(f"SUB {subject} {subscription}\r\n".encode())
        return subscription

    async def _publish(self, subject: str, body: bytes, reply: str = "", headers: bytes = b"") -> None:
        sizes = (len(headers), len(headers) + len(body)) if headers else (len(body),)
        words = filter(None, ("HPUB" if headers else "PUB", subject, reply, *map(str, sizes)))
        await self._write(" ".join(words).encode() + b"\r\n" + headers + body + b"\r\n")

    async def _write(self, data: bytes) -> None:
        if self.lost is None:
            try:
                async with asyncio.timeout(self.seconds):
                    await self._channel.write(data)
            except OSError:
                self._lose("closed by the other side")
        if self.lost is not None:
            raise self.lost

    def _lose(self, why: str, *, is_fault: bool = True) -> None:
        if self.lost is None:
            self.lost = StepError(Missing.of(Reason.CONNECTION_LOST, detail=why), is_fault=is_fault)
        for each in self._inboxes.values():
            each.put_nowait(None)

    async def _read(self) -> None:
        try:
            while True:
                await self._handle(await self._line())
        except (OSError, StepError):
            self._lose("closed by the other side")
        except (ValueError, IndexError):
            self._lose("the server sent an invalid message")

    async def _handle(self, line: bytes) -> None:
        kind, *words = line.decode("utf-8", "replace").split()
        if kind == "PING":
            await self._write(b"PONG\r\n")
        elif kind == "-ERR":
            text = " ".join(words).strip("'")[:200]
            self._lose(text, is_fault=not is_limit_of_user(text))
        elif kind in {"MSG", "HMSG"}:
            size = int(words.pop())
            header_size = int(words.pop()) if kind == "HMSG" else 0
            if not 0 <= header_size <= size <= _LARGEST_MESSAGE:
                raise ValueError(size)
            content = await self._take(size + 2)
            status = content[:header_size].partition(b"\r\n")[0].split()[1:2]
            subject, subscription, *reply = words
            message = Message(
                data=content[header_size:size],
                status=int(status[0]) if status and status[0].isdigit() else 0,
                headers=content[:header_size],
                subject=subject,
                reply=reply[0] if reply else "",
            )
            # a listener with a wildcard also gets a copy of the replies to this client
            if subscription in self._listeners:
                self._listeners[subscription](message)
            elif subject in self._inboxes:
                self._inboxes[subject].put_nowait(message)
            elif reply and reply[0].startswith("_INBOX.") and not subject.startswith(self.inbox_prefix):
                await self._publish(reply[0], b"")

    async def _line(self) -> bytes:
        while (end := self._received.find(b"\n")) < 0:
            if len(self._received) > _LARGEST_MESSAGE:
                raise ValueError(len(self._received))
            await self._receive()
        return await self._take(end + 1)

    async def _take(self, size: int) -> bytes:
        while len(self._received) < size:
            await self._receive()
        taken = bytes(self._received[:size])
        del self._received[:size]
        return taken

    async def _receive(self) -> None:
        if not (data := await self._channel.read()):
            raise ConnectionResetError
        self._received += data


def is_limit_of_user(error: str) -> bool:
    """Tell whether an error of a server is about the permissions or limits of the user, and not about the cluster."""
    parts = ("permissions violation", "account active connections", "maximum subscriptions", "maximum payload")
    return any(each in error.lower() for each in parts)
