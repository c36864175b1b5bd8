"""The requests of ``ActionIO``, for plugins: each is sent once, and an error of the server is a normal response."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from symphony_doctor.changes.jetstream.client import JetStreamClient, encode
from symphony_doctor.changes.jetstream.connection import BROADCAST_TIMEOUT_SECONDS
from symphony_doctor.changes.jetstream.errors import RequestUncertain
from symphony_doctor.common.polling import poll
from symphony_doctor.model.action import RepairRefused, RepairUncertain


class ActionRequests:
    """Untyped requests through a client."""

    def __init__(self, client: JetStreamClient | None, seconds: float, before_change: Callable[[], None]) -> None:
        """Use ``client`` with a timeout of ``seconds``. It is ``None`` for a step that needs no NATS login.

        ``before_change`` is called before each changing request, and raises if the step may not change anything yet.
        """
        self._client = None if client is None else replace(client, seconds=seconds, before_change=before_change)
        self._before_change = before_change

    @property
    def client(self) -> JetStreamClient:
        """Return the client of the step's account."""
        if self._client is None:
            raise RepairRefused("the step did not request access to a server, which is a bug")
        return self._client

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Send a request, and return the response as a JSON object."""
        try:
            response = await self.client.request(subject, encode(body))
            return msgspec.json.decode(response, type=dict[str, Any])
        except RequestUncertain as error:
            # ``RequestUncertain`` is also a ``RepairFailed``, which a plugin would take for a certain failure
            raise RepairUncertain(str(error)) from None
        except (msgspec.DecodeError, ValueError, RecursionError):
            raise RepairUncertain(f"the response to {subject} is not a JSON object") from None

    async def ask_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a request to all servers, and return up to ``expect`` responses that arrive in time."""
        seconds = min(BROADCAST_TIMEOUT_SECONDS, self.client.seconds)
        responses = await self.client.broadcast(
            subject, body, lambda received: len(received) >= expect, seconds, repeats=False
        )
        return tuple(responses)

    async def change(self, subject: str, body: object) -> dict[str, Any]:
        """Send a request that changes something, and return the response. Raises if the step may not do so yet."""
        self._before_change()
        return await self.ask(subject, body)

    async def change_all(self, subject: str, body: bytes, expect: int) -> tuple[bytes, ...]:
        """Send a change to every server, and return up to ``expect`` responses. Raises if it is not permitted yet."""
        self._before_change()
        return await self.ask_all(subject, body, expect)

    async def until(self, condition: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        """Poll until the condition holds or ``seconds`` have passed. Return true if it holds.

        A request without a response counts as a failed poll. Raises ``RepairUncertain`` once the connection is closed.
        """
        async for _ in poll(seconds):
            with suppress(RepairUncertain):
                if await condition():
                    return True
            if self._client is not None and self._client.is_closed:
                raise RepairUncertain(self._client.why_closed)
        return False
