"""JS016 on a busy interest stream whose replica lacks far fewer messages than are acknowledged between two samples."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

import nats.errors
import pytest
from nats.aio.client import Client

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.measure.remedies import contents
from tests.support.background import end
from tests.support.damaged_copies import drop_message
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.monitoring_ports import open_monitoring_ports
from tests.untidy import reading

pytestmark = pytest.mark.cluster

BACKLOG = 3000
"""More messages than the consumer reads during a test."""

LOST = pytest.mark.parametrize("lost", [1, BACKLOG - 1], ids=["delivered", "waiting"])


async def fill(lab: Lab) -> None:
    async with lab.client("alice") as client:
        await buckets.create_streams(client, [contents.configuration("EVENTS", 3) | {"retention": "interest"}])
        await client.jetstream().add_consumer("EVENTS", durable_name="mail", ack_wait=3600)
        for _ in range(BACKLOG // 100):
            await asyncio.gather(*(buckets.put(client, "EVENTS.new", b"x") for _ in range(100)))


async def work(client: Client) -> None:
    """Write a message and acknowledge one, ten times a second. The first stays, so that the others leave gaps."""
    worker = await client.jetstream().pull_subscribe_bind("mail", stream="EVENTS")
    while True:
        with contextlib.suppress(nats.errors.Error, TimeoutError):
            await client.request("EVENTS.new", b"x", timeout=1)
            (message,) = await worker.fetch(1, timeout=1)
            if message.metadata.sequence.stream > 1:
                await message.ack()
        await asyncio.sleep(0.1)


@contextlib.asynccontextmanager
async def busy(lab: Lab) -> AsyncIterator[None]:
    async with lab.client("alice") as client:
        worker = asyncio.create_task(work(client))
        try:
            yield
            assert not worker.done()
        finally:
            await end(worker)


async def titles(lab: Lab, *ways: list[str]) -> list[list[str]]:
    """Return the titles of JS016 in a run with each list of arguments."""
    reports = [(await asyncio.to_thread(Doctor(lab).run_with, *way))[1] for way in ways]
    return [[each["title"] for each in report["findings"] if each["code"] == "JS016"] for report in reports]


@LOST
def test_js016_fault_a_busy_replica_lacks_one_message(start: Callable[..., Lab], lost: int) -> None:
    """The system account and the monitoring ports both show it, and neither blames a whole replica."""
    lab = start()
    with_login = Doctor(lab).arguments("both")
    without_login = [*(f"--node={node.directory}" for node in lab.nodes), "--no-seeds"]

    async def scenario() -> None:
        await open_monitoring_ports(lab)
        await lab.wait_healthy()
        await fill(lab)
        async with busy(lab):
            assert await titles(lab, with_login, without_login) == [[], []]
        await drop_message(lab, "node3", "EVENTS", lost)
        async with busy(lab):
            assert await titles(lab, with_login, without_login) == [["Stream EVENTS lacks messages on node3"]] * 2

    asyncio.run(scenario())


@LOST
def test_fix_refills_the_replica_while_the_client_works(start: Callable[..., Lab], lost: int) -> None:
    lab = start()
    repairer = Repairer(lab)

    async def scenario() -> None:
        await fill(lab)
        async with busy(lab):
            await asyncio.sleep(2)
        await drop_message(lab, "node3", "EVENTS", lost)
        async with busy(lab):
            _, report = await asyncio.to_thread(repairer.run, "both", "--select", "JS016")
            (finding,) = report["findings"]
            options = ("--select", finding["id"], "--yes", *repairer.creds("alice"))
            done = await asyncio.to_thread(repairer.fix, *options)
        assert done.returncode == 0, done.stdout + done.stderr
        for node in lab.nodes:
            await lab.restart_node(node.name)
            await lab.wait_healthy()
        async with lab.client("alice") as client:
            assert lost in {each.sequence for each in await reading.messages_on(client, "EVENTS", "node3")}

    asyncio.run(scenario())
