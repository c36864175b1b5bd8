"""How long ``fix`` takes to give streams three replicas, compared with the bare requests and the catch-up.

Run: python -m benchmarks.scaling [ROUNDS] [STREAMS]
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from nats.aio.client import Client

from benchmarks._paired import print_ratio, quartiles, ratios
from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.formats.nats.api_responses import ListPage, StreamInfo
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab

ROUNDS = 3
STREAMS = 1000

DOCTOR = Path(sys.executable).with_name("symphony-doctor")
_IN_FLIGHT = 64
_MESSAGES = 10
_PATIENCE = 600.0


async def _for_each(streams: int, work: Callable[[str], Awaitable[object]]) -> None:
    turns = asyncio.Semaphore(_IN_FLIGHT)

    async def one(number: int) -> None:
        async with turns:
            await work(f"S{number}")

    await asyncio.gather(*map(one, range(streams)))


async def _send(client: Client, verb: str, name: str, replicas: int) -> None:
    config = {"name": name, "subjects": [f"{name}.>"], "num_replicas": replicas}
    await buckets.request(client, f"STREAM.{verb}.{name}", config, within=_PATIENCE, attempt=20)


async def _bare(_lab: Lab, client: Client, streams: int) -> None:
    await _for_each(streams, lambda name: _send(client, "UPDATE", name, 3))
    account = JetStreamClient(client, 20)

    async def are_current() -> bool:
        every, absent = await account.pages("$JS.API.STREAM.LIST", ListPage[StreamInfo])
        return not absent and all(each.is_settled(3) for each in every if each.name.startswith("S"))

    if not await until(are_current, _PATIENCE):
        raise SystemExit("the replicas did not catch up")


async def _fix(lab: Lab, _client: Client, streams: int) -> None:
    nodes = [word for node in lab.nodes for word in ("--node", node.directory)]
    process = await asyncio.create_subprocess_exec(
        DOCTOR, "fix", *nodes, "--creds", lab.system_credentials, "--journal", lab.root / "journal", "--yes",
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
    )  # fmt: skip
    output = (await process.communicate())[0].decode()
    if process.returncode or output.count(" fixed: Scale") != streams:
        raise SystemExit(f"{output[-3000:]}\nsymphony-doctor fix failed")


async def _timed(streams: int, scale: Callable[[Lab, Client, int], Awaitable[None]]) -> float:
    """Return the seconds that one way takes on a new cluster."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        async with Lab.running(Path(folder) / "lab") as lab, lab.client("symphony") as client:

            async def create(name: str) -> None:
                await _send(client, "CREATE", name, 1)
                for number in range(_MESSAGES):
                    await buckets.put(client, f"{name}.{number}", b"x" * 100, within=_PATIENCE)

            await _for_each(streams, create)
            began = time.perf_counter()
            await scale(lab, client, streams)
            return time.perf_counter() - began


async def main(rounds: int, streams: int) -> None:
    """Scale the streams of one account in both ways, in alternation, and print the ratio."""
    bare = []
    fix = []
    for _ in range(rounds):
        bare.append(await _timed(streams, _bare))
        fix.append(await _timed(streams, _fix))
    print(f"{streams:,} streams from 1 to 3 replicas:")
    print(f"  bare requests and catch-up  {quartiles(bare)[0]:6.1f} s")
    print(f"  fix                         {quartiles(fix)[0]:6.1f} s")
    print_ratio("fix / bare", ratios(fix, bare), most=1.5)


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    asyncio.run(main(*(numbers + [ROUNDS, STREAMS][len(numbers) :])))
