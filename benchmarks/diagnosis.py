"""How long the start of the program and the diagnosis of a small cluster take.

Run: .venv/bin/python -m benchmarks.diagnosis [ROUNDS]
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, print_ratio, ratios
from symphony_doctor.lab.cluster import Lab

ROUNDS = 15
MAX_RATIO_TO_CLICK = 2.0


def commands(lab: Lab) -> dict[str, list[str]]:
    """Return what is timed, by name."""
    python = sys.executable
    doctor = str(Path(python).with_name("symphony-doctor"))
    credentials = str(lab.system_credentials)
    nodes = [argument for node in lab.nodes for argument in ("--node", str(node.directory))]
    servers = ["--server", ",".join(node.client_url for node in lab.nodes)]
    return {
        "interpreter": [python, "-c", "pass"],
        "import click": [python, "-c", "import click"],
        "--version": [doctor, "--version"],
        "checks list": [doctor, "checks", "list"],
        "run, files alone": [doctor, "run", *nodes, "--offline"],
        "run, NATS alone": [doctor, "run", *servers, "--creds", credentials],
        "run, both": [doctor, "run", *nodes, "--creds", credentials],
    }


def main(rounds: int) -> None:
    """Start a healthy cluster, time everything on it, print medians and ratios."""
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as folder:
        lab = asyncio.run(Lab.create(Path(folder) / "lab", nodes=3))
        try:
            seconds = alternate(commands(lab), rounds)
        finally:
            asyncio.run(lab.stop())
    print(f"three nodes, {rounds} rounds, median (quartiles):")
    for name, each in seconds.items():
        print(f"  {name:18}{milliseconds(each)}")
    print_ratio(
        "--version / import click", ratios(seconds["--version"], seconds["import click"]), most=MAX_RATIO_TO_CLICK
    )


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS)
