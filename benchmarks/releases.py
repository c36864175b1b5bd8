"""A default `run` on a healthy cluster of three nodes, in paired runs against another installation.

Run: python -m benchmarks.releases OTHER_VIRTUAL_ENVIRONMENT [ROUNDS] [ACCOUNTS]

Install both from wheels with pip, which compiles them, and use the same versions of Python and of the libraries.
Imports take more than half of the time, so an editable or uncompiled installation distorts the ratio.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, print_ratio, ratios
from benchmarks.live import filled

ROUNDS = 21
ACCOUNTS = 15
STREAMS = 3
"""Streams of each account. With the lab's own, the cluster has 79."""

MAX_RATIO_TO_OTHER = 1.1


def main(other: Path, rounds: int = ROUNDS, accounts: int = ACCOUNTS) -> None:
    """Start a cluster, and time both installations with the nodes' files and system credentials."""
    doctors = {"this": Path(sys.executable).with_name("symphony-doctor"), "other": other / "bin" / "symphony-doctor"}
    if not doctors["other"].is_file():
        raise SystemExit(f"{doctors['other']} does not exist. Name a virtual environment with symphony-doctor.")
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        lab = asyncio.run(filled(Path(folder) / "lab", accounts, STREAMS))
        try:
            run = ["run", "--creds", str(lab.system_credentials), *(f"--node={each.directory}" for each in lab.nodes)]
            commands = {name: [str(doctor), *run] for name, doctor in doctors.items()}
            seconds = alternate(commands, rounds)
            screens = {name: subprocess.check_output(each, text=True).splitlines() for name, each in commands.items()}
        finally:
            asyncio.run(lab.stop())
    print(f"{screens['this'][0].partition('  ')[0]}, {rounds} rounds, median (quartiles):")
    for name, each in seconds.items():
        print(f"  {name:18}{milliseconds(each)}  {screens[name][-1]}")
    print_ratio("this / other", ratios(seconds["this"], seconds["other"]), most=MAX_RATIO_TO_OTHER)


if __name__ == "__main__":
    if not sys.argv[1:]:
        raise SystemExit("usage: python -m benchmarks.releases OTHER_VIRTUAL_ENVIRONMENT [ROUNDS] [ACCOUNTS]")
    main(Path(sys.argv[1]).absolute(), *map(int, sys.argv[2:4]))
