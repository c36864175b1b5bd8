"""Whether `run` disturbs a cluster with thousands of users: changes of leaders, and the writes of a client.

Run as root: python -m benchmarks.elections [RUNS] [USERS]

The cluster is that of ``benchmarks.users``. A client writes to a bucket with three replicas all the time. Each `run` on
node1 is followed by a control: as long a time without the doctor. Every election raises the term of its Raft group,
also one that the former leader wins. It needs what the tests of hosts need; see CONTRIBUTING.md.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable
from dataclasses import dataclass, field
from pathlib import Path

import nats.errors
from nats.aio.client import Client
from nats.js import JetStreamContext

from benchmarks.users import grow, wait_for_mirrors
from symphony_doctor.lab import buckets, control
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import why_impossible

RUNS = 10
USERS = 2_000

_SUBJECT = f"$KV.{buckets.EXTENSION_BUCKETS[0]}.record"
_WRITE_TIMEOUT = 5.0
"""The default of the Go client."""
_PAUSE = 0.01


@dataclass
class Turns:
    """What has happened in all turns of one side. ``latencies`` are the seconds of the acknowledged writes."""

    elections: int = 0
    failed_writes: int = 0
    latencies: list[float] = field(default_factory=list)

    def describe(self) -> str:
        """Return the counts and the slow writes in one line."""
        p99 = statistics.quantiles(self.latencies, n=100)[-1]
        return (
            f"{self.elections} elections, {self.failed_writes} of {len(self.latencies) + self.failed_writes:,} writes "
            f"failed, p99 {p99 * 1000:.0f} ms, slowest {max(self.latencies) * 1000:.0f} ms"
        )


async def _sum_of_terms(system: Client, accounts: list[str]) -> int:
    """Return the sum of the terms of all Raft groups in some accounts."""
    terms: dict[str, int] = {}
    for account in accounts:
        for answer in (await control.ping(system, "RAFTZ", {"account": account}, expect=3, window=60)).values():
            for name, group in answer.get(account, {}).items():
                terms[name] = max(terms.get(name, 0), group["term"])
    assert "_meta_" in terms, terms
    return sum(terms.values())


async def _write_during(work: Awaitable[object], stream: JetStreamContext, turns: Turns) -> None:
    task = asyncio.ensure_future(work)
    while not task.done():
        began = time.perf_counter()
        try:
            await stream.publish(_SUBJECT, b"{}", timeout=_WRITE_TIMEOUT)
        except nats.errors.Error:
            turns.failed_writes += 1
        else:
            turns.latencies.append(time.perf_counter() - began)
        await asyncio.sleep(_PAUSE)
    task.result()


async def _diagnose(lab: HostLab) -> None:
    done = await asyncio.to_thread(lab["node1"].doctor, "run")
    assert done.status == 0, done.out


async def measure(lab: HostLab, runs: int, replicated_users: list[str]) -> None:
    """Alternate between the doctor and the control, and print both. Only ``replicated_users`` have Raft groups."""
    accounts = [lab.keys.identity.system.key, lab.keys.identity.symphony.key, *replicated_users]
    diagnosed = Turns()
    left_alone = Turns()
    durations = []

    async def turn(work: Awaitable[object], turns: Turns) -> None:
        terms_before = await _sum_of_terms(system, accounts)
        await _write_during(work, client.jetstream(), turns)
        turns.elections += await _sum_of_terms(system, accounts) - terms_before

    async with lab.system_client() as system, lab.client("alice") as client:
        for _ in range(runs):
            began = time.perf_counter()
            await turn(_diagnose(lab), diagnosed)
            durations.append(time.perf_counter() - began)
            await turn(asyncio.sleep(durations[-1]), left_alone)
    print(f"{len(lab.keys.users):,} users, {runs} runs of {statistics.median(durations):.1f} s:")
    is_met = not diagnosed.elections and not diagnosed.failed_writes
    print(f"  run:     {diagnosed.describe()}; none of either is the goal: {'met' if is_met else 'MISSED'}")
    print(f"  control: {left_alone.describe()}")


def main(runs: int, users: int) -> None:
    """Start and fill a cluster, and measure it."""
    if why := why_impossible():
        print(f"elections: {why}")
        return
    with (
        tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder,
        lab_of_hosts(Path(folder)) as lab,
        lab.following(),
    ):
        lab.set_system_seed(is_there=True)
        first_users = [user.key for user in lab.keys.users]
        asyncio.run(grow(lab, users))
        asyncio.run(wait_for_mirrors(lab))
        asyncio.run(measure(lab, runs, first_users))


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    main(*(numbers + [RUNS, USERS][len(numbers) :]))
