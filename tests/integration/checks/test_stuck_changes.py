"""A server that is up, and applies no change of streams any more."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from nats.errors import TimeoutError as LateError

from symphony_doctor.lab import leadership
from symphony_doctor.lab.cluster import Lab
from tests.support.background import end
from tests.support.diagnosing import Doctor

pytestmark = pytest.mark.cluster


async def create(lab: Lab, *names: str) -> None:
    async with lab.client("alice") as client:
        stream = client.jetstream(timeout=5)
        for name in names:
            try:
                await stream.add_stream(name=name, subjects=[name], num_replicas=3)
            except LateError:
                continue  # the node that is stuck may have been chosen as the leader


def hold_up(lab: Lab, node: str) -> Path:
    """Let a server wait for ever for the file that it writes for a new stream."""
    key = next(account.key for account in lab.keys.users if account.name == "alice")
    directory = lab.node(node).directory / "storage" / "jetstream" / key / "streams" / "held"
    directory.mkdir()
    for name in ("meta.inf", "meta.inf.tmp"):
        os.mkfifo(directory / name)
    return directory


def test_sv014_fault_a_change_never_ends(start: Callable[..., Lab]) -> None:
    """As with nats-server #5976: all that follows waits, and a restart heals it."""
    lab = start(nodes=3)
    asyncio.run(leadership.move_meta_leader(lab, "node1"))
    directory = hold_up(lab, "node2")
    asyncio.run(create(lab, "held", "next"))
    for file in directory.glob("meta.*"):
        file.unlink()
    until = time.monotonic() + 30
    while not (report := Doctor(lab).run("both")[1])["findings"]:
        assert time.monotonic() < until

    roots = [(each["code"], each["nodes"]) for each in report["findings"] if each["cause"] is None]
    assert roots == [("SV014", ["node2"])]

    asyncio.run(lab.stop_node("node2", kill=True))
    asyncio.run(lab.start_node("node2"))
    asyncio.run(lab.wait_healthy())
    assert Doctor(lab).run("both")[1]["findings"] == []


def test_sv014_near_miss_changes_that_are_applied(start: Callable[..., Lab]) -> None:
    """Streams are created all the time while the doctor looks."""
    lab = start(nodes=3)

    async def take_snapshot() -> str:
        creating = asyncio.create_task(create(lab, *(f"new{number}" for number in range(1000))))
        _, report = await asyncio.to_thread(Doctor(lab).run, "nats")
        await end(creating)
        return next(str(check["status"]) for check in report["checks"] if check["code"] == "SV014")

    assert asyncio.run(take_snapshot()) == "passed"
