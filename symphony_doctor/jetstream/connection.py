"""NATS requests on one connection, which raise the exceptions of a repair on failure."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, TypeVar

import nats.errors
from nats.aio.client import Client

from symphony_doctor.formats.position import NOT_JSON
from symphony_doctor.model.action import RepairFailed, RepairRefused, RepairUncertain

WINDOW: Final = 3.0
"""Seconds to wait for all servers to respond to a broadcast request."""

T = TypeVar("T")

_POLL: Final = 0.25


class Requester(Protocol):
    """A connection to one account. ``Connection`` and ``ActionIO`` both implement it."""

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Send a request and return the response. Raises ``RepairFailed`` or ``RepairUncertain`` without one."""

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something."""

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Poll until the condition holds or ``seconds`` have passed. Return true if it holds."""


def error_code(answer: Mapping[str, Any]) -> int:
    """Return the JetStream error code of a response, 0 for success."""
    error = answer.get("error")
    return int(error.get("err_code") or error.get("code") or -1) if isinstance(error, Mapping) else 0


def raise_if_refused(answer: Mapping[str, Any]) -> None:
    """Raise ``RepairFailed`` with the server's reason if the response is an error."""
    if code := error_code(answer):
        reason = answer["error"].get("description", "unknown reason")
        raise RepairFailed(f"the server refused the change: {reason} ({code})")


async def ask_servers(
    client: Client,
    subject: str,
    body: bytes,
    read: Callable[[bytes], T],
    enough: Callable[[list[T]], bool],
    seconds: float,
    *,
    repeat_after: float | None = None,
) -> list[T] | None:
    """Send a request to all servers. Return the responses when there are ``enough``, or after ``seconds``.

    After a silence of ``repeat_after`` seconds it is sent once more, so a server can respond twice.
    ``None`` means that no server listens. A lost connection, or a response that is not JSON, ends the list early.
    """
    answers: list[T] = []
    with contextlib.suppress(TimeoutError, nats.errors.Error, OSError, ValueError, *NOT_JSON):
        inbox = client.new_inbox()
        subscription = await client.subscribe(inbox)
        try:
            await client.publish(subject, body, reply=inbox)
            async with asyncio.timeout(seconds):
                while not enough(answers):
                    try:
                        message = await subscription.next_msg(timeout=repeat_after or seconds)
                    except nats.errors.TimeoutError:
                        if repeat_after is None:
                            raise
                        repeat_after = None
                        await client.publish(subject, body, reply=inbox)
                        continue
                    if message.headers and message.headers.get("Status") == "503":
                        return None
                    answers.append(read(message.data))
        finally:
            with contextlib.suppress(nats.errors.Error, OSError):
                await subscription.unsubscribe()
    return answers


class Connection:
    """A client with timeouts: ``seconds`` for one response, and at most ``window`` for those of all servers."""

    def __init__(self, client: Client | None, seconds: float = 5.0, window: float = WINDOW) -> None:
        self._client = client
        self._seconds = seconds
        self._window = window

    @property
    def is_lost(self) -> bool:
        """Tell whether the connection is permanently closed."""
        return self._client is not None and self._client.is_closed

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Send a request, and return the response as a JSON object."""
        payload = b"" if body is None else json.dumps(body).encode()
        client = self._connected()
        try:
            reply = await client.request(subject, payload, timeout=self._seconds)
            answer = json.loads(reply.data)
        except nats.errors.NoRespondersError:
            raise RepairFailed(f"no server responds to {subject} for this user") from None
        except (TimeoutError, nats.errors.Error, OSError, asyncio.CancelledError) as error:
            if isinstance(error, asyncio.CancelledError) and _asked_to_stop():
                raise
            raise RepairUncertain(f"no response to {subject} within {self._seconds:g} s") from None
        except (ValueError, RecursionError):
            raise RepairUncertain(f"the response to {subject} is not JSON") from None
        if not isinstance(answer, dict):
            raise RepairUncertain(f"the response to {subject} is not a JSON object")
        return answer

    async def ask_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a request to all servers, and return up to ``expect`` responses that arrive in time."""
        seconds = min(self._window, self._seconds)
        answers = await ask_servers(self._connected(), subject, body, bytes, lambda got: len(got) >= expect, seconds)
        if answers is None:
            raise RepairFailed(f"no server responds to {subject} for this user")
        return tuple(answers)

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, and return the response."""
        return await self.ask(subject, body)

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Poll until the condition holds or ``seconds`` have passed. Return true if it holds.

        A request without a response is retried, unless the connection is lost.
        """
        end = time.monotonic() + seconds
        while True:
            with contextlib.suppress(RepairUncertain):
                if await condition():
                    return True
            if self.is_lost:
                raise RepairUncertain("the connection was lost")
            if time.monotonic() >= end:
                return False
            await asyncio.sleep(_POLL)

    def _connected(self) -> Client:
        if self._client is None:
            raise RepairRefused("the step did not request access to a server, which is a bug")
        return self._client


def _asked_to_stop() -> bool:
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0
