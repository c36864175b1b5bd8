"""The lease that lets one doctor at a time ask the gate and stop a node, also if the doctors share no directory.

The lease is a subscription, so it stores nothing and ends with its connection. Each doctor subscribes first, and then
asks for other subscribers. Of two doctors, at least the later one therefore finds the other.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from msgspec.structs import replace
from nats.aio.msg import Msg

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import FAILURES
from symphony_doctor.changes.jetstream.login import connect
from symphony_doctor.changes.session.access import RepairAccess, endpoints_of
from symphony_doctor.common.errors import LockedError
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.nats.seeds import make_user, new_inbox
from symphony_doctor.model.cluster import Cluster
from symphony_doctor.model.keys import system_account
from symphony_doctor.sources.nats.credentials import Credentials

SUBJECT: Final = "_SYMPHONY_DOCTOR.stop"
_QUESTION: Final = b"free?"
_ANSWER: Final = b"held"

_WAIT_SECONDS: Final = 120.0
_PROPAGATION_SECONDS: Final = 0.5
"""Seconds in which a subscription reaches the other servers."""

_ANSWER_SECONDS: Final = 5.0
"""Seconds after which a subscriber that does not answer counts as a client with a wildcard."""

_USER_SECONDS: Final = 24 * 3600.0


@asynccontextmanager
async def stop_lease(
    cluster: Cluster, stopping: Collection[str], access: RepairAccess, seconds: float
) -> AsyncIterator[None]:
    """Hold the lease during a block that stops the nodes ``stopping``. Raises ``LockedError`` if it stays taken.

    The lease is in Symphony's account and in the system account, so that doctors with different access meet. It is
    left out where no login works within ``seconds``, because a repair of that login needs a stop.
    """
    staying = replace(cluster, nodes=tuple(node for node in cluster.nodes if node.name not in stopping))
    endpoints = endpoints_of(staying, access)
    accounts = [account for account in (cluster.symphony_account, system_account(cluster)) if account and endpoints]
    async with AsyncExitStack() as connections:
        clients = []
        for account in accounts:
            if not access.has_key(account, cluster):
                continue
            with suppress(*FAILURES):
                login = connect(endpoints, await _user_of(account, access, cluster), seconds, echoes=False)
                clients.append(await connections.enter_async_context(login))
        async with held_by(clients):
            yield


async def _user_of(account: str, access: RepairAccess, cluster: Cluster) -> Credentials:
    if account in access.given:
        return access.given[account]
    inbox = new_inbox()
    seed = await access.signer(account, cluster)
    user = make_user(account, seed, (SUBJECT,), [SUBJECT, f"{inbox}.>"], time.time(), _USER_SECONDS)
    return Credentials(made=user, inbox_prefix=inbox)


@asynccontextmanager
async def held_by(clients: Collection[JetStreamClient], seconds: float = _WAIT_SECONDS) -> AsyncIterator[None]:
    """Hold the lease in the account of each client, which must not get its own messages. Raises ``LockedError``."""
    async for attempt in poll(seconds):
        async with AsyncExitStack() as subscriptions:
            if all(await asyncio.gather(*(_try_to_take(client, subscriptions) for client in clients))):
                yield
                return
        # two doctors that came at once must not meet again
        attempt.every = random.uniform(0.1, 2.0)  # noqa: S311 - not a secret
    raise LockedError("another symphony-doctor is stopping a node of this cluster. Run the command again afterwards")


async def _try_to_take(client: JetStreamClient, subscriptions: AsyncExitStack) -> bool:
    """Subscribe to the lease until ``subscriptions`` closes. Return false if another doctor has subscribed too."""
    has_rival = asyncio.Event()

    async def receive(message: Msg) -> None:
        has_rival.set()
        if message.data == _QUESTION:
            with suppress(*FAILURES):
                await client.publish(SUBJECT, _ANSWER)

    async def ask() -> None:
        # this ends at once if the server knows no other subscriber
        with suppress(*FAILURES):
            await client.request(SUBJECT, _QUESTION, seconds=_ANSWER_SECONDS)

    with suppress(*FAILURES):
        await subscriptions.enter_async_context(client.listening(SUBJECT, receive))
    await asyncio.sleep(_PROPAGATION_SECONDS)
    waits = (asyncio.create_task(ask()), asyncio.create_task(has_rival.wait()))
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
    return not has_rival.is_set()
