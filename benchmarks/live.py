"""What a diagnosis of a large live cluster costs: against one round trip to each server, and the nats command line.

Run: python -m benchmarks.live [ROUNDS] [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT]

`nats` is looked for on the path; without it the comparison with `audit gather` and `audit analyze`, and with
`stream report` for one account after the other, is left out.
"""

from __future__ import annotations

import asyncio
import shlex
import shutil
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, print_ratio, ratios
from symphony_doctor.changes.jetstream.concurrency import for_each
from symphony_doctor.lab import buckets, control, sample_data
from symphony_doctor.lab.cluster import Lab

ROUNDS = 5
NODES = 3
ACCOUNTS = 300
STREAMS = 3
MAX_RATIO_TO_A_ROUND_TRIP = 3.0
LEAST_OF_AUDIT = 100.0
AT_ONCE = 8
HERE = Path(__file__).parent


async def filled(root: Path, accounts: int, streams: int, *, nodes: int = NODES, detached: bool = False) -> Lab:
    """Start a lab, and give it so many accounts with so many buckets each, on every node."""
    names = [f"bench{number:05}" for number in range(accounts)]

    async def fill(lab: Lab, name: str) -> None:
        await sample_data.load_account(lab, name)
        async with lab.client(name) as client:
            for config in (buckets.bucket_config(f"KV_ext_{number}", nodes) for number in range(streams)):
                await buckets.request(client, f"STREAM.CREATE.{config['name']}", config, within=60, attempt=10)

    async def fill_all(lab: Lab) -> None:
        async with lab.system_client() as system:
            for name in names:
                lab.add_account(name)
                await control.push_account(system, lab.keys.users[-1].jwt, expect=nodes)
        await for_each(partial(fill, lab), names, AT_ONCE)
        await lab.wait_healthy(within=300)

    return await Lab.create(root, nodes=nodes, detached=detached, finish=fill_all)


def commands(lab: Lab, folder: Path) -> dict[str, Sequence[str]]:
    """Return what is timed, by name."""
    doctor = str(Path(sys.executable).with_name("symphony-doctor"))
    credentials = str(lab.system_credentials)
    servers = ",".join(node.client_url for node in lab.nodes)
    found: dict[str, Sequence[str]] = {
        "round trip": [sys.executable, str(HERE / "_round_trip.py"), servers, credentials, str(NODES)],
        "run, NATS alone": [doctor, "run", "--server", servers, "--creds", credentials, "--timeout", "60s"],
    }
    found["why"] = [doctor, "why", "--account", "bench00000", "--bucket", "ext_0", *found["run, NATS alone"][2:]]
    nodes = [word for node in lab.nodes for word in ("--node", str(node.directory))]
    found["run with files"] = [*found["run, NATS alone"], *nodes]
    found["why with files"] = [*found["why"], *nodes]
    user = str(lab.root / "credentials" / "bench00000.creds")
    found["why --as"] = [*found["why with files"], "--as", user]
    nats = shutil.which("nats")
    if nats is not None:
        access = [nats, "--server", servers, "--creds", credentials]
        archive = str(folder / "audit.zip")
        gather = shlex.join([*access, "audit", "gather", "--output", archive])
        analyze = shlex.join([nats, "audit", "analyze", archive])
        found["audit"] = ["sh", "-c", f"rm -f {shlex.quote(archive)}; {gather} && {analyze}"]
        report = f'{shlex.join([nats, "--server", servers])} --creds "$each" stream report'
        found["stream reports"] = ["sh", "-c", f"for each in {lab.root}/credentials/bench*.creds; do {report}; done"]
    return found


def main(rounds: int, accounts: int, streams: int) -> None:
    """Start and fill a cluster, time everything on it, print medians and ratios."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        folder = Path(name)
        lab = asyncio.run(filled(folder / "lab", accounts, streams))
        try:
            seconds = alternate(commands(lab, folder), rounds)
        finally:
            asyncio.run(lab.stop())
    print(f"{NODES} nodes, {accounts:,} accounts, {accounts * streams:,} streams of 3 replicas, {rounds} rounds:")
    for command, each in seconds.items():
        print(f"  {command:18}{milliseconds(each)}")
    run = seconds["run, NATS alone"]
    print_ratio("run / round trip", ratios(run, seconds["round trip"]), most=MAX_RATIO_TO_A_ROUND_TRIP)
    print_ratio("why / run", ratios(seconds["why"], run), most=1.5)
    print_ratio("why / run, with files", ratios(seconds["why with files"], seconds["run with files"]), most=1.5)
    print_ratio("why --as / run, with files", ratios(seconds["why --as"], seconds["run with files"]), most=1.5)
    if "audit" not in seconds:
        print("  nats audit, nats stream report: no nats command line on the path")
        return
    print_ratio("audit / run", ratios(seconds["audit"], run), least=LEAST_OF_AUDIT)
    print_ratio("stream reports / run", ratios(seconds["stream reports"], run), least=1.0)


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    main(*(numbers + [ROUNDS, ACCOUNTS, STREAMS][len(numbers) :]))
