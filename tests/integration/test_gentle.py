"""``--gentle`` takes longer than the timeout, and still has the findings of a usual run."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab

from .program import Done, doctor
from .test_races import above_info, meanwhile

pytestmark = pytest.mark.cluster


def run(lab: Lab, *options: str) -> Done:
    nodes = (f"--node={each.directory}" for each in lab.nodes)
    return doctor("run", *nodes, f"--creds={lab.system_credentials}", "--format=json", *options, within=200)


def test_streams_that_change_during_the_pauses_cause_no_finding(start: Callable[..., Lab]) -> None:
    """Streams are created, written and deleted between the reading of the files and each round."""
    lab = start()

    async def change(number: int) -> None:
        async with lab.client(lab.keys.users[0].name) as client:
            await buckets.request(client, f"STREAM.CREATE.KV_n{number}", buckets.bucket_config(f"KV_n{number}", 3))
            for _ in range(20):
                await client.jetstream().publish("$KV.n0.key", b"value")
                await asyncio.sleep(0.05)
            if number:
                await buckets.request(client, f"STREAM.DELETE.KV_n{number}", {})

    asyncio.run(change(0))
    with meanwhile(lambda number: asyncio.run(change(number))):
        done = run(lab, "--gentle")

    assert above_info(done) == []
    assert done.status == 0


@pytest.mark.thorough
def test_a_server_that_hangs_costs_no_evidence_of_the_others(start: Callable[..., Lab]) -> None:
    lab = start()
    process = lab.nodes[2].pid
    assert process is not None
    os.kill(process, signal.SIGSTOP)
    try:
        done = run(lab, "--gentle", "--timeout=2s")
    finally:
        os.kill(process, signal.SIGCONT)

    assert [each["nodes"] for each in done.findings("QU002")] == [["node3"]]
    assert [each["missing"] for each in done.report["cluster"]["nodes"][:2]] == [[], []]
