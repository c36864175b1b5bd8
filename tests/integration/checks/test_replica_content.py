"""A replica with other messages than its leader, in a cluster whose meta group is whole."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import Doctor, StartBroken

pytestmark = pytest.mark.cluster


async def scale(lab: Lab, account: str, stream: str, replicas: int) -> None:
    """Do what `nats stream edit STREAM --replicas N` does."""
    async with lab.client(account) as client:
        config: dict[str, Any] = (await buckets.request(client, f"STREAM.INFO.{stream}"))["config"]
        await buckets.request(client, f"STREAM.UPDATE.{stream}", config | {"num_replicas": replicas})


async def copies(lab: Lab, account: str, stream: str) -> set[tuple[int, int]]:
    """Return the content of a stream on each server: one where all are the same."""
    async with lab.system_client() as system:
        seen = await control.streams(system, expect=3)
    states = [reported[account][stream]["state"] for reported in seen.values() if stream in reported.get(account, {})]
    return {(state["messages"], state["last_seq"]) for state in states} if len(states) == 3 else set()


def test_js003_refill_makes_the_copies_the_same(start_broken: StartBroken) -> None:
    """JS016 is the cause, JS003 names the replica. To scale to 1 replica and back heals it without a restart."""
    lab, broken = start_broken("replica-diverged", meta="kept")
    assert broken.stream is not None
    assert broken.account is not None
    deadline = time.monotonic() + 40
    found: dict[tuple[str, str], dict[str, Any]] = {}
    while ("JS003", broken.stream) not in found and time.monotonic() < deadline:
        _, report = Doctor(lab).run("nats")
        found = {(each["code"], each["subject"]["name"]): each for each in report["findings"]}
    assert found["JS016", "node2"]["cause"] is None
    # some leaders take the replica for current: then JS016 alone tells that it is not
    if ("JS003", broken.stream) in found:
        remedy = found["JS003", broken.stream]["remedies"][0]["commands"]
        bucket = broken.stream.removeprefix("KV_")
        down, up = (each for each in remedy if each.startswith("nats "))
        assert down.startswith(f"nats kv edit {bucket} --replicas 1")
        assert up.startswith(f"nats kv edit {bucket} --replicas 3")

    asyncio.run(scale(lab, "alice", broken.stream, 1))
    time.sleep(10)  # as the remedy has it
    asyncio.run(scale(lab, "alice", broken.stream, 3))
    deadline = time.monotonic() + 90
    while len(asyncio.run(copies(lab, broken.account, broken.stream))) != 1:
        assert time.monotonic() < deadline
