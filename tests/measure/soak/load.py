"""Moderate, varied load from well-behaved clients: they reconnect, retry and keep up."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from itertools import count

import nats
import nats.errors
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js.errors import NoKeysError, NotFoundError

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.untidy.clients import FAILURES, consume
from tests.untidy.data import SECOND, Json
from tests.untidy.record import ConsumerRecord

Job = Callable[[int], Awaitable[object]]
"""One step of a client. The argument counts its steps."""

_PRICES = buckets.bucket_config("KV_prices", 3) | {"max_msgs_per_subject": 3}
_TTL = {"max_age": 20 * SECOND, "duplicate_window": 10 * SECOND}
# 100 seconds of messages: a consumer that waits for an election loses nothing
_LIMIT = {"max_msgs": 500}
STREAMS: dict[str, Json] = {
    "KV_prices": _PRICES,
    "KV_sessions": buckets.bucket_config("KV_sessions", 3) | _TTL,
    "OBJ_files": {"subjects": ["$O.files.C.>", "$O.files.M.>"], "allow_rollup_hdrs": True, "discard": "new"},
    "JOBS": {"subjects": ["jobs.*"], "retention": "workqueue", "discard": "new", "max_msgs": 5000},
    "EVENTS": {"subjects": ["events.*"], "retention": "interest"},
    "ORDERS": {"subjects": ["orders.*"], **_LIMIT},
    "METRICS": {"subjects": ["metrics.*"], "storage": "memory", "max_age": 120 * SECOND},
    "ORDERS_COPY": {"mirror": {"name": "ORDERS"}, **_LIMIT},
    "KV_prices_copy": _PRICES | {"subjects": [], "mirror": {"name": "KV_prices"}, "mirror_direct": True},
    "ALL": {"sources": [{"name": "ORDERS", "filter_subject": "orders.0"}, {"name": "METRICS"}], "compression": "s2"},
}
CONSUMERS: dict[tuple[str, str], Json] = {
    ("JOBS", "mail"): {"filter_subject": "jobs.0"},
    ("JOBS", "other"): {"filter_subjects": ["jobs.1", "jobs.2"]},
    ("EVENTS", "index"): {},
    ("EVENTS", "alerts"): {"filter_subject": "events.1"},
    ("ORDERS", "billing"): {"max_deliver": 10},
    ("ORDERS", "returns"): {"filter_subject": "orders.rare"},
    ("METRICS", "chart"): {"ack_policy": "all"},
    ("ALL", "report"): {},
}


@contextlib.asynccontextmanager
async def busy(lab: Lab) -> AsyncIterator[Counter[tuple[str, bool]]]:
    """Create the streams and use them until the block ends. Count the steps of each job, by whether they succeeded."""
    steps: Counter[tuple[str, bool]] = Counter()
    is_over = asyncio.Event()

    async def repeat(name: str, job: Job, pause: float) -> None:
        for number in count():
            if is_over.is_set():
                return
            try:
                await job(number)
            except FAILURES:
                steps[name, False] += 1
            else:
                steps[name, True] += 1
            await asyncio.sleep(pause)

    async with await _connect(lab, "alice") as user, await _connect(lab, "symphony") as symphony:
        await _create(user)
        jobs = await _jobs(user, symphony)
        tasks = [asyncio.create_task(repeat(name, *job)) for name, job in jobs.items()]
        try:
            yield steps
        finally:
            # nats-py takes a cancellation for a timeout, so the loops have to end by themselves
            is_over.set()
            await asyncio.gather(*tasks)


async def _connect(lab: Lab, account: str) -> Client:
    async def ignore(_: Exception) -> None:
        """Report nothing: nodes restart on purpose."""

    credentials = str(lab.credentials_of(account))
    return await nats.connect(
        lab.urls(), user_credentials=credentials, max_reconnect_attempts=-1, reconnect_time_wait=0.5, error_cb=ignore
    )


async def _create(client: Client) -> None:
    for name, settings in STREAMS.items():
        await buckets.request(client, f"STREAM.CREATE.{name}", settings | {"name": name, "num_replicas": 3}, within=60)
    for (stream, name), settings in CONSUMERS.items():
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 10 * SECOND, **settings}
        body = {"stream_name": stream, "config": config}
        await buckets.request(client, f"CONSUMER.DURABLE.CREATE.{stream}.{name}", body, within=60)


async def _jobs(user: Client, symphony: Client) -> dict[str, tuple[Job, float]]:
    """Start the subscribers. Return the jobs by name, each with the seconds between its steps."""
    js = user.jetstream(timeout=2)
    prices = await js.key_value("prices")
    sessions = await js.key_value("sessions")
    files = await js.object_store("files")
    usage = await symphony.jetstream(timeout=2).key_value("symphony_usage")

    async def publish(prefix: str, number: int) -> None:
        await js.publish(f"{prefix}.{number % 3}", os.urandom(200))

    async def fetch(stream: str, name: str, _: int) -> None:
        await consume(user, stream, name, ConsumerRecord(), batch=50)

    async def change_price(number: int) -> None:
        key = f"k{number % 23}"
        await prices.put(key, b"%d" % number)
        await prices.get(key)
        if number % 5 == 0:
            await (prices.delete if number % 10 else prices.purge)(key)

    async def list_sessions(_: int) -> None:
        with contextlib.suppress(NoKeysError):
            await sessions.keys()

    async def change_file(number: int) -> None:
        await files.put(f"file{number % 4}", os.urandom(200_000))
        if number % 3 == 0:
            with contextlib.suppress(NotFoundError):
                await files.delete(f"file{(number + 2) % 4}")

    async def answer(request: Msg) -> None:
        await request.respond(request.data)

    async def discard(_: Msg) -> None:
        """Take the message of an ordered consumer, which needs no acknowledgement."""

    await user.subscribe("service.echo", queue="echo", cb=answer)
    await js.subscribe("orders.*", stream="ORDERS", ordered_consumer=True, cb=discard)
    return {
        **{f"publish {each}": (partial(publish, each), 0.2) for each in ("jobs", "events", "orders", "metrics")},
        **{f"fetch {stream} {name}": (partial(fetch, stream, name), 0.3) for stream, name in CONSUMERS},
        "change a price": (change_price, 0.3),
        "add a session": (lambda number: sessions.put(f"s{number}", b"open"), 0.5),
        "list the sessions": (list_sessions, 10),
        "change a file": (change_file, 3),
        "record usage": (lambda number: usage.put(f"user{number % 10}", b"%d" % number), 1),
        "call a service": (lambda _: user.request("service.echo", b"hello", timeout=2), 0.5),
    }
