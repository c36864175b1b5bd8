"""Compare the doctor's verdict on nats.config with the server that is really started, on files that chance has made.

    python -m tests.fuzz.starting --files 1000 --server /opt/nats/2.12.8/bin/nats-server

It prints how many of them both accept, both refuse, and an example of each disagreement. Exit status 1 where there
is one.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Final

from symphony_doctor.lab.server import find_server
from symphony_doctor.model.configuration import ConfigPitfall, NatsConfig
from symphony_doctor.model.evidence import Evidence, Missing
from symphony_doctor.sources.deadline import Deadline
from symphony_doctor.sources.node.directory import NodeDirectory, NodeReader
from symphony_doctor.sources.node.stream_configs import StreamConfigReader
from symphony_doctor.sources.node.tokens import TokenReader

from .starting_texts import make, material

_PATIENCE: Final = 20.0
"""Seconds until a server has started or has not."""
_READY: Final = re.compile(r"Server is ready")


@dataclass(frozen=True, slots=True)
class Started:
    """A file, and why the server and the doctor refuse it; ``None`` where they accept it."""

    text: str
    server: str | None
    doctor: str | None

    @property
    def agreed(self) -> bool:
        """Tell whether both accept or both refuse."""
        return (self.server is None) is (self.doctor is None)


def server_refusal(server: Path, folder: Path) -> str | None:
    """Start the server in a folder with its nats.config; stop it as soon as it is ready."""
    output = folder / "output.txt"
    log = folder / "nats.log"
    # JetStream without a store_dir writes into the temporary directory
    environment = {"PATH": os.defpath, "HOME": str(folder), "TMPDIR": str(folder)}
    with output.open("wb") as written:
        process = subprocess.Popen([server, "-c", "nats.config"], cwd=folder, env=environment, stderr=written)
        try:
            end = time.monotonic() + _PATIENCE
            while time.monotonic() < end:
                over = process.poll() is not None
                said = output.read_text(errors="replace") + (log.read_text(errors="replace") if log.exists() else "")
                if over:
                    return said[-300:]
                if _READY.search(said):
                    return None
                time.sleep(0.01)
        finally:
            process.kill()
            process.wait()
    raise TimeoutError(f"nats-server neither started nor exited within {_PATIENCE:.0f} s")


def doctor_refusal(folder: Path, version: str | None = None) -> str | None:
    """Return the first problem that the doctor finds in the nats.config of a folder, for a server of a version."""
    found = _read(folder)
    if isinstance(found, Missing):
        return found.why
    return next((each.message for each in found.value.problems if each.concerns(version)), None)


@cache
def version_of(server: Path) -> str:
    """Return the version that a server reports, such as ``2.12.8``."""
    done = subprocess.run([server, "--version"], capture_output=True, text=True, check=True, timeout=_PATIENCE)
    return done.stdout.strip().rpartition("v")[2]


def pitfalls_of(folder: Path) -> tuple[ConfigPitfall, ...]:
    """Return the values that CF010 would report for the nats.config of a folder."""
    return _read(folder).get().pitfalls


def _read(folder: Path) -> Evidence[NatsConfig]:
    read = NodeReader(NodeDirectory(folder), TokenReader(), StreamConfigReader(str), str, dict).collect(
        Deadline.after(30)
    )
    return asyncio.run(read).nats_config


def judge(server: Path, seed: int) -> Started:
    """Make the file of a seed and ask both."""
    with tempfile.TemporaryDirectory(prefix="starting-") as name:
        folder = Path(name)
        text = make(seed)
        for file, data in {**material().files, "nats.config": text.encode()}.items():
            (folder / file).write_bytes(data)
        doctor = doctor_refusal(folder, version_of(server))
        return Started(text, server_refusal(server, folder), doctor)


def judge_all(server: Path, seeds: range) -> Iterator[Started]:
    """Judge the files of many seeds, two at a time."""
    material()
    with ThreadPoolExecutor(2) as pool:
        yield from pool.map(partial(judge, server), seeds)


def _shortened(text: str) -> str:
    return re.sub(r"eyJ[\w.-]+", "JWT", text)


def main() -> int:
    """Run and print the score."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="the first seed; the files have seeds from it on")
    parser.add_argument("--server", type=Path, help="the nats-server to start")
    asked = parser.parse_args()
    counts: Counter[str] = Counter()
    for found in judge_all(find_server(asked.server), range(asked.seed, asked.seed + asked.files)):
        if found.agreed:
            counts["both accept" if found.server is None else "both refuse"] += 1
            continue
        kind = f"server: {found.server and found.server.strip()[-160:]}\n  doctor: {found.doctor}"
        kind = re.sub(r"\d{2,}", "N", re.sub(r"[A-Z2-7]{56}", "KEY", kind))
        counts[kind] += 1
        if counts[kind] == 1:
            sys.stdout.write(f"{kind}\n{_shortened(found.text)}\n")
    agreed = counts.pop("both accept", 0), counts.pop("both refuse", 0)
    sys.stdout.write("".join(f"{count} of {kind}\n" for kind, count in counts.most_common()))
    sys.stdout.write(
        f"{asked.files} files: {agreed[0]} accepted by both, {agreed[1]} refused by both, "
        f"{counts.total()} disagreements\n"
    )
    return 1 if counts else 0


if __name__ == "__main__":
    raise SystemExit(main())
