"""What a diagnosis costs those who publish: the time until a record is on a majority, with the doctor and without it.

Run: python -m benchmarks.publishing [ROUNDS] [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT]

A client puts one record after the other into a bucket with a replica on every node. In turns, the cluster is left
alone, diagnosed again and again, and left alone beside programs that use as much of the processor as the doctor did.
The difference of the last two is what the doctor's requests cost the servers. A turn ends only after a whole diagnosis.
"""

from __future__ import annotations

import asyncio
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Coroutine
from pathlib import Path
from typing import TypeVar

from nats.js import JetStreamContext

from benchmarks._paired import print_ratio, quartiles
from benchmarks.live import filled
from symphony_doctor.lab.cluster import Lab

T = TypeVar("T")

ROUNDS = 8
ACCOUNTS = 300
STREAMS = 3
SECONDS = 5.0
"""How long each turn takes at least."""

MAX_ADDED = 1.0
"""Milliseconds that the doctor's requests may add to the 99th percentile with ``--gentle``."""

MAX_RATIO_TO_GENTLE = 2.0

RECORD = bytes(1024)
PAUSE = 0.002
"""Seconds between two records: some hundred a second."""


async def _publish(stream: JetStreamContext, meanwhile: Coroutine[None, None, T]) -> tuple[list[float], T]:
    """Publish until some work is done; return how many seconds each record took, and the result of the work."""
    took = []
    work = asyncio.create_task(meanwhile)
    while not work.done():
        began = time.perf_counter()
        await stream.publish("$KV.ext_0.record", RECORD)
        took.append(time.perf_counter() - began)
        await asyncio.sleep(PAUSE)
    return took, work.result()


async def _diagnose(lab: Lab, until: float, options: tuple[str, ...]) -> int:
    """Run the doctor on live NATS again and again until a time; return how often it was done."""
    servers = ",".join(node.client_url for node in lab.nodes)
    doctor = str(Path(sys.executable).with_name("symphony-doctor"))
    count = 0
    while not count or time.perf_counter() < until:
        process = await asyncio.create_subprocess_exec(
            doctor, "run", "--server", servers, "--creds", str(lab.system_credentials), "--timeout", "60s", *options,
            stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL,
        )  # fmt: skip
        if await process.wait() not in {0, 1}:
            raise SystemExit(f"the diagnosis is incomplete: exit status {process.returncode}")
        count += 1
    return count


_BURN = "import sys, time\nwhile time.process_time() < float(sys.argv[1]): pass"


async def _burn(until: float, count: int, processor_seconds: float) -> None:
    """Start as many programs as there were diagnoses, which together use the processor as long, until a time."""
    began = time.perf_counter()
    for number in range(count):
        await asyncio.sleep(began + number * (until - began) / count - time.perf_counter())
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", _BURN, str(processor_seconds / count))
        await process.wait()
    await asyncio.sleep(until - time.perf_counter())


def _processor_seconds() -> float:
    """Return the processor time of all children that have ended."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _percentile(took: list[float], percent: int) -> float:
    return statistics.quantiles(took, n=100)[percent - 1] * 1000


async def _measure(lab: Lab, rounds: int, seconds: float, *options: str) -> float:
    """Print the delays, and return the milliseconds that the requests add to the 99th percentile."""
    turns: dict[str, list[list[float]]] = {"alone": [], "beside the doctor": [], "beside other programs": []}
    alone, diagnosed, burdened = turns.values()
    durations = []
    async with lab.client("bench00000") as client:
        stream = client.jetstream(timeout=30)
        await _publish(stream, asyncio.sleep(seconds))
        for _ in range(rounds):
            alone.append((await _publish(stream, asyncio.sleep(seconds)))[0])
            began = time.perf_counter()
            before = _processor_seconds()
            took, count = await _publish(stream, _diagnose(lab, began + seconds, options))
            diagnosed.append(took)
            length = time.perf_counter() - began
            used = _processor_seconds() - before
            durations += [length / count] * count
            burdened.append((await _publish(stream, _burn(time.perf_counter() + length, count, used)))[0])
    print(
        f"{' '.join(('run', *options))}: {sum(map(len, diagnosed)):,} records during {len(durations)} diagnoses of "
        f"{statistics.median(durations):.1f} s:"
    )
    for percent in (50, 99):
        each = {name: [_percentile(took, percent) for took in every] for name, every in turns.items()}
        print(f"  p{percent}: " + ", ".join(f"{statistics.median(took):.2f} ms {name}" for name, took in each.items()))
        added = [ours - others for ours, others in zip(*list(each.values())[1:], strict=True)]
        middle, low, high = quartiles(added)
        goal = f", at most {MAX_ADDED:g} is the goal: {'met' if middle <= MAX_ADDED else 'MISSED'}"
        has_goal = percent > 50 and options
        print(f"       the requests add {middle:.2f} ms ({low:.2f} to {high:.2f}){goal if has_goal else ''}")
    print(
        "  slowest: "
        + ", ".join(f"{statistics.median(map(max, took)) * 1000:.0f} ms {name}" for name, took in turns.items())
    )
    return middle


async def main(rounds: int, accounts: int, streams: int, *, seconds: float = SECONDS) -> None:
    """Start and fill a cluster, publish in turns of so many seconds, print percentiles."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        lab = await filled(Path(name) / "lab", accounts, streams)
        try:
            default = await _measure(lab, rounds, seconds)
            gentle = await _measure(lab, rounds, seconds, "--gentle")
        finally:
            await lab.stop()
    if gentle > 0:
        print_ratio("added delay at p99, default / gentle", quartiles([default / gentle]), most=MAX_RATIO_TO_GENTLE)
    else:
        print("  added delay at p99, default / gentle: no ratio, because --gentle adds nothing measurable")


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    asyncio.run(main(*(numbers + [ROUNDS, ACCOUNTS, STREAMS][len(numbers) :])))
