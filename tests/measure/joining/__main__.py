"""One instance becomes three nodes, then five; one is replaced; nothing may be missing.

After each step, and after a restart of every node, all messages, sequences and acknowledgements are compared.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import subprocess
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path

from symphony_doctor.lab import buckets
from tests.measure.joining import instance, variety
from tests.measure.joining.instance import Instance
from tests.measure.remedies import contents
from tests.support import sshd


async def _check(one: Instance, process: subprocess.CompletedProcess[str], since: float, what: str) -> int:
    complaints = await one.complaints()
    print(f"{what}: {instance.timed(process, since)}, {len(complaints)} complaints", flush=True)  # noqa: T201
    if process.returncode:
        print(process.stdout[-2000:], process.stderr[-2000:])  # noqa: T201
    for each in complaints[:10]:
        print(f"  {each}")  # noqa: T201
    return len(complaints) + (process.returncode != 0)


async def measure(arguments: argparse.Namespace, root: Path) -> int:
    """Take one instance through all steps, and return the number of faults."""
    server = Path(f"{arguments.servers}/{arguments.version}/bin/nats-server") if arguments.version else None
    sizes = {"accounts": arguments.accounts, "streams": arguments.streams, "messages": arguments.messages}
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(instance.running(root, **sizes, server=server))
        if arguments.ssh:
            host = stack.enter_context(sshd.host(root.parent / "host"))
            os.environ.update(host.environment)
            one.place = host.url
        async with one.lab.client(one.lab.keys.users[0].name) as client:
            unknown = await variety.fill(client)
            if (arguments.version or "").startswith("2.10."):
                # it loses them at any restart, so join refuses the instance
                await buckets.request(client, "STREAM.PURGE.LATE")
        one.before = await contents.record(one.lab)
        print(f"{len(one.before)} streams in {arguments.accounts + 1} accounts", flush=True)  # noqa: T201
        print(f"not known to this server: {', '.join(unknown) or 'none'}", flush=True)  # noqa: T201
        since = time.monotonic()
        if arguments.kills:
            done = await asyncio.to_thread(
                one.join_killed, "node1", "node2", "node3", kills=arguments.kills, within=15, seed=arguments.seed
            )
        else:
            done = await asyncio.to_thread(one.join, "node1", "node2", "node3")
        faults = await _check(one, done, since, "1 to 3 nodes")
        if arguments.only_first or done.returncode:
            return faults
        await one.restart()
        faults += await _check(one, done, since, "after a restart of every node")
        since = time.monotonic()
        done = await asyncio.to_thread(one.join, "node1", "node2", "node3", "node4", "node5")
        faults += await _check(one, done, since, "3 to 5 nodes")
        await one.lab.stop_node("node5")
        one.lab.state.nodes = [each for each in one.lab.state.nodes if each.address.name != "node5"]
        one.lab.save()
        shutil.rmtree(one.directory("node5"))
        since = time.monotonic()
        options = ("--yes", "--replace", "node5")
        done = await asyncio.to_thread(one.join, "node1", "node2", "node3", "node4", "node6", options=options)
        faults += await _check(one, done, since, "node5 replaced by node6")
        await one.restart()
        return faults + await _check(one, done, since, "after a restart of every node")


def main() -> int:
    """Read the options and measure."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.joining", description=__doc__)
    parser.add_argument("--version", help="version of nats-server, below --servers; the installed one if not given")
    parser.add_argument("--servers", default="/tmp/nats-servers", help="directory with VERSION/bin/nats-server")  # noqa: S108
    parser.add_argument("--accounts", type=int, default=20)
    parser.add_argument("--streams", type=int, default=10, help="in each account")
    parser.add_argument("--messages", type=int, default=20, help="in each stream")
    parser.add_argument("--kills", type=int, default=0, help="how often join is killed before it may complete")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--ssh", action="store_true", help="reach all nodes through a real sshd")
    parser.add_argument("--only-first", action="store_true", help="stop when three nodes are a cluster")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        faults = asyncio.run(measure(arguments, Path(folder) / "lab"))
    print("nothing lost" if not faults else f"{faults} faults")  # noqa: T201
    return min(faults, 1)


if __name__ == "__main__":
    raise SystemExit(main())
