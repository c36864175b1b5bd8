"""How long a client cannot write during ``join``, compared with a plain restart of the same instance.

Run: python -m benchmarks.joining [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT]

A client writes to a system bucket every 50 ms, and connects again after each error. The instance is restarted, and then
joined with two new nodes. A pause is the longest time between two acknowledged writes.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

import nats.errors

from benchmarks.live import filled
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.errors import LabError
from tests.support.background import end

ACCOUNTS = 100
STREAMS = 10

DOCTOR = Path(sys.executable).with_name("symphony-doctor")


@contextlib.asynccontextmanager
async def _writing(lab: Lab) -> AsyncIterator[list[float]]:
    """Write to a system bucket all the time, and yield the seconds between two acknowledgements."""
    pauses: list[float] = []

    async def write() -> None:
        last = time.perf_counter()
        while True:
            with contextlib.suppress(LabError, OSError, TimeoutError, nats.errors.Error):
                async with lab.client("symphony", "node1") as client:
                    while True:
                        async with asyncio.timeout(1):
                            await buckets.put(client, "$KV.symphony_usage.benchmark", b"1")
                        pauses.append(time.perf_counter() - last)
                        last += pauses[-1]
                        await asyncio.sleep(0.05)
            await asyncio.sleep(0.1)

    task = asyncio.create_task(write())
    try:
        yield pauses
        # the pause ends with the next acknowledgement
        count = len(pauses)
        async with asyncio.timeout(120):
            while len(pauses) == count:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    finally:
        await end(task)


async def _doctor(*words: str | Path) -> str:
    process = await asyncio.create_subprocess_exec(DOCTOR, *words, stdout=asyncio.subprocess.PIPE)
    output = (await process.communicate())[0].decode()
    if process.returncode:
        raise SystemExit(f"{output}\nsymphony-doctor {words[0]} failed")
    return output


async def main(accounts: int, streams: int) -> None:
    """Fill an instance, restart it, join it, and print the longest pause of each."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        lab = await filled(Path(name) / "lab", accounts, streams, nodes=1, detached=True)
        try:
            async with _writing(lab) as restart:
                for action in ("stop", "start"):
                    await _doctor("lab", action, "node1", "--dir", lab.root)
            began = time.perf_counter()
            async with _writing(lab) as join:
                output = await _doctor(
                    "join", *(lab.root / f"node{number}" for number in (1, 2, 3)), "--yes", "--temporary-keys",
                    "--creds", lab.system_credentials, "--journal", lab.root / "journal",
                    "--service", f"{DOCTOR} lab {{action}} {{directory}} --dir {lab.root}",
                )  # fmt: skip
            planned = re.findall(r"about (\d+) s without", " ".join(output.split()))[0]
            print(
                f"{accounts:,} accounts, {accounts * streams:,} streams; join took {time.perf_counter() - began:.0f} s:"
            )
            print(f"  longest pause of a restart  {max(restart):5.1f} s")
            print(f"  longest pause of join       {max(join):5.1f} s (planned: {planned} s)")
            print(f"  join / restart              {max(join) / max(restart):5.1f}")
        finally:
            await Lab.open(lab.root).stop()


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    asyncio.run(main(*(numbers + [ACCOUNTS, STREAMS][len(numbers) :])))
