"""Stores that vanish under real servers, and the repair that keeps all messages."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model import timing
from tests.support.fixing import Repairer
from tests.support.program import call, lab_service

pytestmark = pytest.mark.cluster

MESSAGES = 150
ACKNOWLEDGED = 20


@pytest.fixture
def lab(start: Callable[..., Lab]) -> Iterator[Lab]:
    """A cluster whose nodes outlive the command that starts them."""
    started = start()
    started.state.detached = True
    started.save()
    yield started
    call("lab", "down", "--dir", started.root)


def storage(lab: Lab, name: str) -> Path:
    return lab.node(name).directory / "storage"


def only_root(doctor: Repairer) -> dict[str, Any]:
    _, report = doctor.run("both")
    roots = [found for found in report["findings"] if found["cause"] is None and found["severity"] != "info"]
    assert len(roots) == 1, [found["title"] for found in roots]
    return dict(roots[0])


async def fill(lab: Lab) -> None:
    """Write several blocks, so that no server has all of them open."""
    async with lab.client("alice") as client:
        jetstream = client.jetstream(timeout=30)
        await jetstream.add_stream(name="ORDERS", subjects=["orders"], num_replicas=3)
        for _ in range(MESSAGES):
            await jetstream.publish("orders", bytes(100_000))
        worker = await jetstream.pull_subscribe("orders", "worker")
        for message in await worker.fetch(ACKNOWLEDGED):
            await message.ack_sync(30)


async def write_and_count(lab: Lab) -> tuple[list[int], int]:
    """Publish one message. Return the messages of each replica, and the position of the consumer."""
    counts: list[int] = []
    lab = Lab.open(lab.root)
    async with lab.client("alice") as client, lab.system_client() as system:
        await client.jetstream(timeout=30).publish("orders", b"after the repair")

        async def differing() -> str | None:
            answers = await control.ping(system, "JSZ", {"accounts": True, "streams": True}, expect=3)
            accounts = [account for answer in answers.values() for account in answer.get("account_details") or ()]
            streams = [stream for account in accounts for stream in account.get("stream_detail") or ()]
            counts[:] = [stream["state"]["messages"] for stream in streams if stream["name"] == "ORDERS"]
            return None if counts == [max(counts)] * 3 else f"the replicas have {counts} messages"

        await control.until(differing, within=30)
        reply = await client.request("$JS.API.CONSUMER.INFO.ORDERS.worker", b"", 30)
    return counts, json.loads(reply.data)["ack_floor"]["stream_seq"]


def test_dl008_fault_two_of_three_stores_are_deleted(lab: Lab) -> None:
    """The gate refuses a plain restart, `fix` copies the intact store, and no undo empties the stores again."""
    doctor = Repairer(lab)
    service = ("--service", lab_service(lab.root))
    asyncio.run(fill(lab))
    shutil.rmtree(storage(lab, "node2") / "jetstream")
    shutil.rmtree(storage(lab, "node3"))
    finding = only_root(doctor)
    assert (finding["code"], finding["nodes"]) == ("DL008", ["node2", "node3"])
    assert "Restart node2 and node3 with" in finding["remedies"][0]["title"]
    assert "store of node1" in finding["remedies"][0]["title"]
    for name in ("node2", "node3"):
        refused = call("ok-to-stop", name, *doctor.arguments("both"))
        assert (refused.returncode, "vanished" in refused.stdout) == (1, True), refused.stdout

    done = doctor.fix("--restart", "--yes", *service)
    assert done.returncode == 0, done.stdout + done.stderr
    undone = doctor.undo(*service)
    assert "empty stores" in undone.stdout + undone.stderr
    assert doctor.until_healthy() == []
    assert asyncio.run(write_and_count(lab)) == ([MESSAGES + 1] * 3, ACKNOWLEDGED)


def test_dl008_near_miss_the_stores_were_moved(lab: Lab) -> None:
    """The data is beside the store, so DL004 moves it back."""
    doctor = Repairer(lab)
    asyncio.run(fill(lab))
    storage(lab, "node2").rename(storage(lab, "node2").with_name("moved"))
    assert only_root(doctor)["code"] == "DL004"
    done = doctor.fix("--restart", "--yes", "--service", lab_service(lab.root))
    assert done.returncode == 0, done.stdout + done.stderr
    assert asyncio.run(write_and_count(lab)) == ([MESSAGES + 1] * 3, ACKNOWLEDGED)


def test_the_only_copy_of_a_stream_is_searched_for_before_a_restart(lab: Lab) -> None:
    async def make_single() -> None:
        async with lab.client("symphony") as client:
            await buckets.create_streams(client, [buckets.bucket_config("KV_single", 1)])
            await buckets.put_records(client, "KV_single")

    asyncio.run(make_single())
    (holder,) = (node.name for node in lab.nodes if list(storage(lab, node.name).glob("*/*/streams/KV_single")))
    shutil.rmtree(storage(lab, holder) / "jetstream")
    doctor = Repairer(lab)
    finding = only_root(doctor)
    search, backup, restart, _ = finding["remedies"]
    assert search["title"].startswith("Put the store back")
    assert backup["title"].startswith("Try to back up KV_single")
    assert (restart["risk"], "loses the messages of stream KV_single" in restart["title"]) == ("destructive", True)
    doctor.fix("--restart", "--yes", "--service", lab_service(lab.root))
    assert only_root(doctor)["code"] == "DL008"

    # the last resort, as it is printed
    asyncio.run(lab.stop_node(holder))
    time.sleep(timing.ELECTION)
    asyncio.run(lab.start_node(holder))
    assert doctor.until_healthy() == ["DL010", "JS001"]
