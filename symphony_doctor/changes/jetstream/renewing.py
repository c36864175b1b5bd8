"""A connection whose user gets its signing key again, when a new JWT of the account has dropped it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.connection import Renewal
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.login import LoginEndpoint, LoginRejected, connect, is_rejection
from symphony_doctor.sources.nats.credentials import Credentials

Renew = Callable[[], Awaitable[Credentials]]
"""Adds the key again if the account's JWT lacks it, and returns a new user."""

_PAUSES: Final = (0.0, 0.1, 0.4, 0.7)
"""Seconds before each new user. A revocation of all users also covers those that are made in its second."""


@asynccontextmanager
async def connect_renewing(
    endpoints: Sequence[LoginEndpoint], login: Credentials, seconds: float, renew: Renew | None
) -> AsyncIterator[JetStreamClient]:
    """Log in to the first server that accepts a user, and yield a client that can survive the loss of that user.

    Another program can push a JWT of the account that lacks the doctor's signing key. The servers then reject the user,
    and close its connection. ``renew`` adds the key again and returns a new user, at the first login and at any later
    request. Without ``renew``, the client never reconnects. Raises ``RepairRefused`` if no login succeeds.
    """
    if renew is None:
        async with connect(endpoints, login, seconds) as client:
            yield client
        return

    async with AsyncExitStack() as connections:

        async def log_in(user: Credentials) -> JetStreamClient:
            """Connect, with a new user after each of a few rejections. The last rejection is raised."""
            for pause in _PAUSES:
                try:
                    return await connections.enter_async_context(connect(endpoints, user, seconds))
                except LoginRejected as rejection:
                    await asyncio.sleep(pause)
                    try:
                        user = await renew()
                    except FAILURES as error:
                        raise LoginRejected(f"{rejection}; {error}") from None
            return await connections.enter_async_context(connect(endpoints, user, seconds))

        async def reconnect(closed_client: Client) -> Client | None:
            """Return a new client; ``None`` if the login fails, or the server has named a cause other than the user."""
            # no cause may be known: the server's error gets lost if it closes a socket with unread data
            server_error = getattr(closed_client, "server_error", None)
            if server_error is not None and not is_rejection(server_error):
                return None
            try:
                successor = await log_in(await renew())
            except FAILURES:
                return None
            return successor.nats

        client = await log_in(login)
        # the client calls ``reconnect`` through this when a request finds its connection closed
        renewal = Renewal(client.nats, reconnect)
        try:
            yield replace(client, renewal=renewal)
        finally:
            # no request may reconnect once the block has ended
            renewal.is_over = True
