"""A connection whose user gets its signing key again, when a new JWT of the account has dropped it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from msgspec.structs import replace
from nats.aio.client import Client

from symphony_doctor.jetstream.client import JetStream
from symphony_doctor.jetstream.connection import Renewal
from symphony_doctor.jetstream.errors import FAILURES
from symphony_doctor.jetstream.login import Endpoint, LoginRejected, connect, is_rejection
from symphony_doctor.sources.nats.credentials import Credentials

Renew = Callable[[], Awaitable[Credentials]]
"""Adds the key again if the account's JWT lacks it, and returns a new user."""

_PAUSES: Final = (0.0, 0.1, 0.4, 0.7)
"""Seconds before each new user. A revocation of all users also covers those that are made in its second."""


@asynccontextmanager
async def connect_renewing(
    endpoints: Sequence[Endpoint], login: Credentials, seconds: float, renew: Renew | None
) -> AsyncIterator[JetStream]:
    """Connect as ``connect`` does. With ``renew``, a rejection leads to a new login, now and later."""
    if renew is None:
        async with connect(endpoints, login, seconds) as client:
            yield client
        return

    async def log_in(user: Credentials) -> JetStream:
        for pause in _PAUSES:
            try:
                return await stack.enter_async_context(connect(endpoints, user, seconds))
            except LoginRejected as rejection:
                await asyncio.sleep(pause)
                try:
                    user = await renew()
                except FAILURES as error:
                    raise LoginRejected(f"{rejection}; {error}") from None
        return await stack.enter_async_context(connect(endpoints, user, seconds))

    async def reconnect(closed: Client) -> Client | None:
        # the server's reason gets lost if it closes a socket with unread data
        reason = getattr(closed, "server_error", None)
        if reason is not None and not is_rejection(reason):
            return None
        try:
            return (await log_in(await renew())).nats
        except FAILURES:
            return None

    async with AsyncExitStack() as stack:
        client = await log_in(login)
        renewal = Renewal(client.nats, reconnect)
        try:
            yield replace(client, renewal=renewal)
        finally:
            renewal.is_over = True
