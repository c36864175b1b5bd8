"""Servers that respond at different moments while clients write: each is stopped again and again for under a second."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
from collections.abc import AsyncIterator, Callable
from itertools import count
from typing import Any

import nats.errors
import pytest
from nats.aio.client import Client

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.measure.remedies import contents
from tests.measure.remedies.following import wait_healthy
from tests.support.background import end
from tests.support.damaged_copies import damage, fill
from tests.support.diagnosing import Doctor
from tests.support.servers import NEWEST, server_of

pytestmark = pytest.mark.cluster

RUNS = 8
BUCKET = {"max_msgs_per_subject": 1, "deny_delete": True, "discard": "new"}
STREAMS: dict[str, dict[str, object]] = {
    "KEYS": BUCKET,
    "RING": {"max_msgs": 50},
    "AGED": {"max_age": 1_000_000_000},
    "PLAIN": {},
    "WORK": {"retention": "workqueue"},
    "INTEREST": {"retention": "interest"},
}


async def write(client: Client, stream: str) -> None:
    for number in count():
        with contextlib.suppress(nats.errors.Error):
            await client.request(f"{stream}.busy{number % 20}", b"x", timeout=1)
        await asyncio.sleep(0.01)


async def consume(client: Client, stream: str) -> None:
    worker = await client.jetstream().pull_subscribe(f"{stream}.>", "worker", stream=stream)
    while True:
        with contextlib.suppress(nats.errors.Error, TimeoutError):
            for message in await worker.fetch(5, timeout=1):
                await message.ack()
        await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def late(lab: Lab) -> AsyncIterator[None]:
    """Stop each server at random moments, for less time than an election needs."""

    async def pause(process: int) -> None:
        chance = random.Random(process)  # noqa: S311 - no secret
        while True:
            await asyncio.sleep(chance.uniform(0, 0.25))
            os.kill(process, signal.SIGSTOP)
            try:
                await asyncio.sleep(0.7 * chance.random() ** 3)
            finally:
                os.kill(process, signal.SIGCONT)

    tasks = [asyncio.create_task(pause(node.pid)) for node in lab.nodes]
    try:
        yield
    finally:
        await end(*tasks)


async def reports(lab: Lab, *ways: list[str]) -> list[dict[str, Any]]:
    async with late(lab):
        return [(await asyncio.to_thread(Doctor(lab).run_with, *way))[1] for way in ways * RUNS]


def alarms(report: dict[str, Any]) -> list[tuple[str, str]]:
    return [(each["code"], each["title"]) for each in report["findings"] if each["severity"] != "info"]


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", ["2.10.26", NEWEST])
def test_a_healthy_cluster_raises_no_alarm(version: str, start: Callable[..., Lab]) -> None:
    lab = start(server=server_of(version))
    one_host = ["--node", str(lab.nodes[0].directory)]
    ways = Doctor(lab).arguments("both"), Doctor(lab).arguments("nats"), one_host, [*one_host, "--no-seeds"]

    async def scenario() -> list[dict[str, Any]]:
        async with lab.client("alice") as client:
            await buckets.create_streams(client, [contents.configuration(name, 3) | STREAMS[name] for name in STREAMS])
            clients = [asyncio.create_task(consume(client, name)) for name in STREAMS if "retention" in STREAMS[name]]
            clients += [asyncio.create_task(write(client, name)) for name in STREAMS]
            try:
                found = await reports(lab, *ways)
                assert not any(each.done() for each in clients)
                return found
            finally:
                await end(*clients)

    assert [each for report in asyncio.run(scenario()) for each in alarms(report)] == []


def test_every_run_names_the_short_copy_of_a_bucket(start: Callable[..., Lab]) -> None:
    lab = start()
    asyncio.run(fill(lab, "KEYS", **BUCKET))
    wait_healthy(lab)
    asyncio.run(damage(lab, "node3", ["KEYS"]))

    async def scenario() -> list[dict[str, Any]]:
        async with lab.client("alice") as client:
            for number in range(20):
                await buckets.put(client, f"KEYS.busy{number}", b"x")
            writer = asyncio.create_task(write(client, "KEYS"))
            try:
                return await reports(lab, Doctor(lab).arguments("both"), Doctor(lab).arguments("nats"))
            finally:
                await end(writer)

    found = [alarms(report) for report in asyncio.run(scenario())]
    assert found == [[("JS016", "Stream KEYS lacks messages on node3")]] * 2 * RUNS
