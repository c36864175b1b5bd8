"""Time and memory of `verify` on 1 GB, in paired runs against `sha256sum` of the same files.

Run: .venv/bin/python -m benchmarks.verifying [ROUNDS] [MEGABYTES] [BYTES OF A MESSAGE]...

By default, it measures messages of 1,000 bytes and then of 60 bytes.
The megabytes are those of all three replicas together. One node alone has a third of them, and no identical block to
share the work with. Without NumPy, that part is left out: it would take minutes.
"""

from __future__ import annotations

import asyncio
import importlib.util
import os
import sys
import tempfile
from pathlib import Path

from benchmarks._paired import alternate, memory, milliseconds, print_ratio, ratios
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab

ROUNDS = 5
MEGABYTES = 1_000
MESSAGES = (1_000, 60)
MAX_RATIO_TO_SHA256SUM = 2.0
MAX_MEMORY = 150

_IN_FLIGHT = 2_000_000
"""Bytes that are published before an acknowledgement is awaited."""


async def _nodes(folder: Path, megabytes: int, message: int) -> list[Path]:
    """Return the directories of a stopped cluster with one large stream."""
    together = max(1, min(2_000, _IN_FLIGHT // message))
    async with Lab.running(folder) as lab:
        async with lab.client("alice") as client:
            await buckets.create_streams(client, [{"name": "LARGE", "subjects": ["large.>"], "num_replicas": 3}])
            for _ in range(max(1, megabytes * 1_000_000 // 3 // (message + 40) // together)):
                for at in range(together - 1):
                    await client.publish(f"large.{at}", os.urandom(message))
                await buckets.put(client, "large.last", os.urandom(message), within=120)
        await lab.wait_healthy()
        return [each.directory for each in lab.nodes]


def _measure(label: str, nodes: list[Path], rounds: int) -> None:
    blocks = [each for node in nodes for each in node.glob("**/LARGE/msgs/*.blk")]
    verify = [str(Path(sys.executable).with_name("symphony-doctor")), "verify", "LARGE", "--offline"]
    verify += (word for each in nodes for word in ("--node", str(each)))
    seconds = alternate({"sha256sum": ["sha256sum", *map(str, blocks)], "verify": verify}, rounds)
    most = memory(verify)
    print(f"{label}, {sum(each.stat().st_size for each in blocks) / 1e6:,.0f} MB, {rounds} rounds, median (quartiles):")
    for command, each in seconds.items():
        print(f"  {command:18}{milliseconds(each)}")
    print_ratio("verify / sha256sum", ratios(seconds["verify"], seconds["sha256sum"]), most=MAX_RATIO_TO_SHA256SUM)
    print(f"  memory: {most:.0f} MB, at most {MAX_MEMORY} is the goal: {'met' if most <= MAX_MEMORY else 'MISSED'}")


def main(rounds: int = ROUNDS, megabytes: int = MEGABYTES, *messages: int) -> None:
    """For each size of messages, fill a cluster, stop it, and time both commands on its stores."""
    has_numpy = importlib.util.find_spec("numpy") is not None
    for message in messages or MESSAGES:
        print(f"messages of {message:,} bytes, {'with' if has_numpy else 'without'} NumPy")
        with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
            nodes = asyncio.run(_nodes(Path(name) / "lab", megabytes, message))
            _measure("three replicas", nodes, rounds)
            if has_numpy:
                _measure("one node alone", nodes[:1], rounds)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
