"""Consumers of a real cluster: one whose client does not acknowledge, and many that no client uses."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster
STREAM = f"KV_{buckets.EXTENSION_BUCKETS[0]}"


async def create(lab: Lab, *names: str, **config: object) -> None:
    """Create durable pull consumers."""
    async with lab.client("alice") as client:
        for name in names:
            body: dict[str, Any] = {
                "stream_name": STREAM,
                "config": {"durable_name": name, "ack_policy": "explicit", **config},
            }
            await buckets.request(client, f"CONSUMER.DURABLE.CREATE.{STREAM}.{name}", body)


async def take(lab: Lab, name: str, count: int) -> None:
    """Receive messages and acknowledge none."""
    async with lab.client("alice") as client:
        inbox = client.new_inbox()
        subscription = await client.subscribe(inbox)
        await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{name}", b'{"batch": %d}' % count, reply=inbox)
        for _ in range(count):
            await subscription.next_msg(timeout=10)


def found(lab: Lab, mode: str, *more: str) -> list[tuple[str, str]]:
    _, report = Doctor(lab).run(mode, *more)
    return [(each["code"], each["subject"]["name"]) for each in report["findings"]]


def test_co001_fault_nobody_acknowledges(start: Callable[..., Lab]) -> None:
    """Ten messages are out, which is the limit, and more wait; a consumer below its limit is in order."""
    lab = start(nodes=3)

    async def stall() -> None:
        async with lab.client("alice") as client:
            await buckets.put_records(client, STREAM, 40)
        await create(lab, "billing", max_ack_pending=10)
        await create(lab, "reports", max_ack_pending=100)
        await take(lab, "billing", 10)
        await take(lab, "reports", 10)

    asyncio.run(stall())
    for mode in ("both", "nats"):
        assert found(lab, mode, "--samples", "2", "--interval", "1s") == [("CO001", f"{STREAM} > billing")]


def test_co004_fault_a_message_that_no_client_can_process(start: Callable[..., Lab]) -> None:
    """The client refuses the second message each time; another one that processes all messages is in order."""
    lab = start(nodes=3)

    async def process(name: str, *, refuses: bool) -> None:
        positions: list[str] = []
        async with lab.client("alice") as client:
            inbox = client.new_inbox()
            subscription = await client.subscribe(inbox)
            for _ in range(30):
                await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{name}", b"1", reply=inbox)
                message = await subscription.next_msg(timeout=10)
                positions.append(message.reply.split(".")[-4])
                is_second = positions[1:2] == positions[-1:]
                await client.publish(message.reply, b"-NAK" if refuses and is_second else b"+ACK")

    async def work() -> None:
        async with lab.client("alice") as client:
            await buckets.put_records(client, STREAM, 40)
        await create(lab, "billing", "reports")
        await process("billing", refuses=True)
        await process("reports", refuses=False)

    asyncio.run(work())
    for mode in ("both", "nats"):
        assert found(lab, mode) == [("CO004", f"{STREAM} > billing")]


@pytest.mark.extended
def test_co003_fault_a_consumer_for_each_start_of_a_client(start: Callable[..., Lab]) -> None:
    """No client waits for any of them, and their server has been up for a minute."""
    lab = start(nodes=1)
    asyncio.run(create(lab, *(f"run-{number}" for number in range(101))))
    _, report = Doctor(lab).run("nats", "--select", "CO003", "--wait", "1s")
    assert report["findings"] == []


def test_co002_fault_a_server_lost_its_replica_of_a_consumer(start: Callable[..., Lab]) -> None:
    """The stream has all its replicas; JS017 says why the consumer has not. Another leader can still be elected."""
    lab = start(nodes=3)
    asyncio.run(create(lab, "billing"))
    asyncio.run(lab.break_("too-few-files", consumer="billing"))
    deadline = time.monotonic() + 40
    report: dict[str, Any] = {"findings": []}
    # on a busy machine another replica may not be heard for a moment
    while not (found_here := [f for f in report["findings"] if (f["code"], f["nodes"]) == ("CO002", ["node2"])]):
        assert time.monotonic() < deadline
        _, report = Doctor(lab).run("nats")
    assert [each["subject"]["name"] for each in found_here] == [f"{STREAM} > billing"]
    codes = {each["id"]: each["code"] for each in report["findings"]}
    assert codes[found_here[0]["cause"]] == "JS017"
    (command,) = (each for each in found_here[0]["remedies"][0]["commands"] if each.startswith("nats "))
    assert command.startswith(f"nats consumer cluster step-down {STREAM} billing")

    async def step_down() -> None:
        async with lab.client("alice") as client:
            await buckets.request(client, f"CONSUMER.LEADER.STEPDOWN.{STREAM}.billing")
        await take(lab, "billing", 1)

    asyncio.run(step_down())
