"""The requests with which others update or delete an account, as they pass through the system account."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from nats.aio.msg import Msg
from nats.aio.subscription import Subscription

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.resolvers import DELETE, update_subjects
from symphony_doctor.formats.nats.jwt import Jwt, JwtError, decode
from symphony_doctor.formats.nats.jwt_change import named_accounts


class UpdateWatch:
    """The foreign ``updates`` of one account in the order of their arrival, and a ``deletion`` that followed them."""

    def __init__(self, system: JetStreamClient, account: str) -> None:
        self.account = account
        self.updates: list[Jwt] = []
        self.deletion = b""
        self.has_news = False
        """set by each foreign request; the reader resets it"""
        self.own: set[bytes] = set()
        """the payloads of the doctor's requests"""
        self.has_echo = False
        """one of those has come back, which proves that the watch works"""
        self.min_issued_at = 0
        """the servers refuse updates that were issued earlier, in Unix seconds"""
        self.subscriptions: list[Subscription] = []
        self._system = system

    async def receive(self, message: Msg) -> None:
        """Record another program's request to update or delete the account, and set ``has_news``.

        A request of the doctor only proves that the watch works. A valid update cancels an earlier deletion.
        """
        text = message.data.strip()
        # ``own`` has the payloads that the doctor has sent itself
        if text in self.own:
            self.has_echo = True
            return
        if self.account not in named_accounts(text):
            return
        # the payload is a request to delete accounts, or on any other subject the new JWT of an account
        if message.subject == DELETE:
            self.deletion = text
            self.has_news = True
            return
        # a JWT that the servers refuse is ignored. Carried over with a new signature, it would undo newer changes
        with suppress(JwtError):
            jwt = decode(text, kind="account")
            if jwt.signature_valid and (jwt.issued_at or 0) >= self.min_issued_at:
                self.updates.append(jwt)
                self.deletion = b""  # no deletion is pending
                self.has_news = True

    async def catch_up(self) -> None:
        """Let ``receive`` see all messages that have arrived."""
        while any(subscription.pending_msgs for subscription in self.subscriptions) and not self._system.is_closed:  # noqa: ASYNC110
            await asyncio.sleep(0)


@asynccontextmanager
async def watching_updates(system: JetStreamClient, account: str) -> AsyncIterator[UpdateWatch]:
    """Subscribe to all subjects on which resolvers accept a change of the account. Raises ``RequestFailed``."""
    watch = UpdateWatch(system, account)
    async with AsyncExitStack() as stack:
        for subject in update_subjects(account):
            watch.subscriptions.append(await stack.enter_async_context(system.listening(subject, watch.receive)))
        yield watch
