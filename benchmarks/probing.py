"""Time of `probe` on three real servers, from the directory of one node, in paired runs against `run`.

Run: .venv/bin/python -m benchmarks.probing [ROUNDS]

The probe also goes through a NATS address and a WebSocket address. It contacts no OIDC provider.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, quartiles
from symphony_doctor.lab.cluster import Lab

ROUNDS = 20
MAX_SECONDS = 3.0


async def main(rounds: int) -> None:
    """Start a cluster, and time both commands on it."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        async with Lab.running(Path(name) / "lab") as lab:
            program = str(Path(sys.executable).with_name("symphony-doctor"))
            node = lab.nodes[0]
            options = ["--node", str(node.directory), "--url", node.client_url]
            options += ["--url", f"ws://{node.host}:{node.websocket_port}"]
            commands = {"run": [program, "run", *options], "probe": [program, "probe", *options, "--ignore", "PR005"]}
            seconds = await asyncio.to_thread(alternate, commands, rounds)
    print(f"three nodes, {rounds} rounds, median (quartiles):")
    for command, each in seconds.items():
        print(f"  {command:8}{milliseconds(each)}, slowest {max(each) * 1000:.0f} ms")
    is_met = quartiles(seconds["probe"])[0] < MAX_SECONDS
    print(f"  probe in under {MAX_SECONDS:g} s is the goal: {'met' if is_met else 'MISSED'}")


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS))
