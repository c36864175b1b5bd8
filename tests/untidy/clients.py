"""Writers and consumers that reconnect, and record what the servers confirmed."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

import nats.errors
from nats.aio.client import Client

from symphony_doctor.lab import control
from symphony_doctor.lab.errors import LabError
from tests.untidy.data import SECOND, Stream
from tests.untidy.record import ConsumerRecord, Message, StreamRecord

if TYPE_CHECKING:
    from tests.untidy.site import Site

FAILURES = (LabError, nats.errors.Error, TimeoutError, OSError)
_TIMEOUT = 2.0
_CONNECTS_WITHIN = 5.0
_DELETES_EVERY = 5


async def write(client: Client, stream: Stream, record: StreamRecord, *, size: int = 0) -> Message:
    """Publish the next message once, and record it. Raises one of ``FAILURES`` unless it is acknowledged."""
    record.published += 1
    number = record.published
    subject = stream.subject_of(number)
    data = f"{stream.name}:{number}:".encode() + b"x" * size
    is_marker = stream.keys and number % _DELETES_EVERY == 0
    headers = {"KV-Operation": "DEL"} if is_marker else stream.headers
    record.uncertain.add((subject, data))
    answer = json.loads((await client.request(subject, data, timeout=_TIMEOUT, headers=headers or None)).data)
    if "error" in answer:
        raise LabError(answer["error"]["description"])
    message = Message(subject, data, answer["seq"])
    record.uncertain.remove(message.identity)
    record.messages.append(message)
    return message


async def write_and_delete(client: Client, stream: Stream, record: StreamRecord, *, size: int = 0) -> None:
    """Publish a message; in a stream with deletions, sometimes delete the one before it."""
    await write(client, stream, record, size=size)
    if stream.deletes is None or record.published % _DELETES_EVERY:
        return
    message = record.messages.pop(-2)
    record.uncertain.add(message.identity)
    body = {"filter": message.subject} if stream.deletes == "PURGE" else {"seq": message.sequence, "no_erase": True}
    subject = f"$JS.API.STREAM.{stream.deletes}.{stream.name}"
    if json.loads((await client.request(subject, json.dumps(body).encode(), timeout=_TIMEOUT)).data).get("success"):
        record.uncertain.remove(message.identity)


async def consume(
    client: Client, stream: str, name: str, record: ConsumerRecord, *, batch: int = 1, hold: bool = False
) -> None:
    """Fetch up to ``batch`` messages, and acknowledge those that are not held."""
    inbox = client.new_inbox()
    subscription = await client.subscribe(inbox)
    deliveries = {}
    try:
        request = json.dumps({"batch": batch, "expires": SECOND // 2}).encode()
        await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", request, reply=inbox)
        with contextlib.suppress(TimeoutError):
            for _ in range(batch):
                delivery = await subscription.next_msg(timeout=_TIMEOUT)
                if not delivery.reply:
                    break
                deliveries[delivery.metadata.sequence.stream] = delivery.reply
    finally:
        await subscription.unsubscribe()
    record.repeated += sorted(deliveries.keys() & record.acknowledged)
    if hold:
        record.held.update(deliveries)
    for sequence, reply in deliveries.items():
        if sequence not in record.held:
            record.attempted.add(sequence)
            await client.request(reply, b"+ACK", timeout=_TIMEOUT)
            record.acknowledged.add(sequence)


@asynccontextmanager
async def busy(site: Site) -> AsyncIterator[None]:
    """Write to every stream, and read more slowly than that, until the block ends."""
    is_over = asyncio.Event()
    accounts = {each.account for each in site.streams}
    tasks = [asyncio.create_task(_work(site, account, is_over)) for account in accounts]
    try:
        yield
    finally:
        # nats-py takes a cancellation for a timeout, so the loops have to end by themselves
        is_over.set()
        await asyncio.gather(*tasks)


async def until_acknowledged(site: Site, count: int = 20) -> None:
    """Wait until the busy clients have stored that many further orders."""
    orders = site.records["alice", "ORDERS"]
    wanted = len(orders.messages) + count

    async def complaint() -> str | None:
        return None if len(orders.messages) >= wanted else "the writers do not write"

    await control.until(complaint, within=60)


async def _work(site: Site, account: str, is_over: asyncio.Event) -> None:
    """Connect to one running node after the other, as behind a load balancer, and work while the connection lasts."""
    turn = 0
    while not is_over.is_set():
        turn += 1
        async with AsyncExitStack() as stack:
            with contextlib.suppress(*FAILURES):
                lab = site.lab
                if urls := lab.urls():
                    connection = control.connected(urls[turn % len(urls)], lab.credentials_of(account), lab.authority)
                    # the client would try one server for minutes
                    async with asyncio.timeout(_CONNECTS_WITHIN):
                        client = await stack.enter_async_context(connection)
                    await asyncio.gather(*(_repeat(client, *job, is_over) for job in _jobs(site, account, client)))
        await asyncio.sleep(0.2)


def _jobs(site: Site, account: str, client: Client) -> list[tuple[Callable[[], Awaitable[None]], float]]:
    jobs: list[tuple[Callable[[], Awaitable[None]], float]] = []
    for stream in site.streams:
        if stream.account == account:
            record = site.records[account, stream.name]
            if stream.is_written:
                jobs.append((partial(write_and_delete, client, stream, record), stream.pause))
            for name, consumer in record.consumers.items():
                jobs.append((partial(consume, client, stream.name, name, consumer), max(0.2, 2 * stream.pause)))
    return jobs


async def _repeat(client: Client, job: Callable[[], Awaitable[None]], pause: float, is_over: asyncio.Event) -> None:
    while client.is_connected and not is_over.is_set():
        with contextlib.suppress(*FAILURES):
            await job()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(is_over.wait(), pause)
