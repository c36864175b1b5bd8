"""``backup save`` of an idle cluster, in paired runs against another installation.

Run: python -m benchmarks.backup_releases OTHER_VIRTUAL_ENVIRONMENT [ROUNDS] [ACCOUNTS] [MEGABYTES]

Install both as for ``releases``. Each save goes to a new directory, and uses temporary keys.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from benchmarks._paired import print_ratio, quartiles, ratios, usage
from benchmarks.backups import DOCTOR, MAX_MEMORY, STREAMS, one_node
from benchmarks.live import filled
from symphony_doctor.lab.cluster import Lab

ROUNDS = 5
ACCOUNTS = 300
MEGABYTES = 1_000
MAX_RATIO_TO_OTHER = 1.2

_VALUE = 1_000
_TOGETHER = 2_000
_PATIENCE = 300.0


async def _compare(lab: Lab, other: Path, rounds: int) -> None:
    target = lab.root.with_name("backups")
    options = [f"--node={node.directory}" for node in lab.nodes]
    options += [f"--creds={lab.system_credentials}", f"--journal={target / 'journal'}", "--timeout=60s"]
    doctors = {"this": DOCTOR, "other": str(other / "bin" / "symphony-doctor")}
    seconds: dict[str, list[float]] = {name: [] for name in doctors}
    peak = 0.0
    for number in range(rounds):
        for name in sorted(doctors, reverse=bool(number % 2)):
            shutil.rmtree(target, ignore_errors=True)
            command = [doctors[name], "backup", "save", str(target / "saved"), *options, "--temporary-keys", "--yes"]
            began = time.perf_counter()
            _, megabytes = await asyncio.to_thread(usage, command)
            seconds[name].append(time.perf_counter() - began)
            peak = max(peak, megabytes) if name == "this" else peak
    for name, values in seconds.items():
        print(f"  {name:8}{quartiles(values)[0]:7.1f} s")
    print_ratio("this / other", ratios(seconds["this"], seconds["other"]), most=MAX_RATIO_TO_OTHER)
    print_ratio("memory in MB", (peak, peak, peak), most=MAX_MEMORY)


async def main(other: Path, rounds: int = ROUNDS, accounts: int = ACCOUNTS, megabytes: int = MEGABYTES) -> None:
    """Compare with many small buckets on three nodes, and with one large bucket on one node."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        async with await filled(Path(folder) / "lab", accounts, STREAMS) as lab:
            print(f"{accounts:,} accounts with {accounts * STREAMS:,} streams:")
            await _compare(lab, other, rounds)
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        async with one_node(Path(folder), megabytes) as lab, lab.client("bench") as client:
            bucket = await client.jetstream(timeout=_PATIENCE).create_key_value(bucket="large")
            for batch in range(max(1, megabytes * 1_000_000 // _VALUE // _TOGETHER)):
                for number in range(_TOGETHER - 1):
                    await client.publish(f"$KV.large.{batch}.{number}", os.urandom(_VALUE))
                await bucket.put("rewritten", os.urandom(_VALUE))
            print(f"One bucket of {megabytes:,} MB:")
            await _compare(lab, other, rounds)


if __name__ == "__main__":
    if not sys.argv[1:]:
        raise SystemExit("usage: python -m benchmarks.backup_releases OTHER_VIRTUAL_ENVIRONMENT [ROUNDS]")
    asyncio.run(main(Path(sys.argv[1]).absolute(), *map(int, sys.argv[2:5])))
