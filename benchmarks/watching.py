"""CPU usage of `run --watch` on a live cluster, at the default interval.

Run: python -m benchmarks.watching [SECONDS] [ACCOUNTS] [STREAMS_OF_AN_ACCOUNT]
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.live import filled
from symphony_doctor.lab.cluster import Lab

SECONDS = 180
ACCOUNTS = 100
STREAMS = 10
MAX_PERCENT = 1.0


def _cpu_seconds(process: int) -> float:
    """Return the CPU time of a process and of those that it has waited for."""
    # after the name, which may contain blanks: utime, stime, cutime and cstime (proc_pid_stat(5))
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def _percent(command: Sequence[str], seconds: float) -> float:
    """Return the share of a core that a command uses, from its first line of output on."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        assert process.stdout is not None
        process.stdout.readline()
        before = _cpu_seconds(process.pid)
        began = time.perf_counter()
        time.sleep(seconds)
        used = (_cpu_seconds(process.pid) - before) / (time.perf_counter() - began)
        process.kill()
    return 100 * used


def main(seconds: float, accounts: int, streams: int) -> None:
    """Start and fill a cluster, watch it by its servers alone and by its node directories too."""
    doctor = str(Path(sys.executable).with_name("symphony-doctor"))
    with tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name:
        lab = asyncio.run(filled(Path(name) / "lab", accounts, streams, detached=True))
        try:
            access = ["--creds", str(lab.system_credentials), "--timeout", "60s"]
            servers = ["--server", ",".join(node.client_url for node in lab.nodes)]
            nodes = [word for node in lab.nodes for word in ("--node", str(node.directory))]
            print(f"3 nodes, {accounts:,} accounts, {accounts * streams:,} streams, watched for {seconds:g} s:")
            for label, what in (("servers", servers), ("servers and node directories", nodes)):
                used = _percent([doctor, "run", "--watch", *what, *access], seconds)
                verdict = "met" if used <= MAX_PERCENT else "MISSED"
                print(f"  {label}: {used:.1f} % of a core, at most {MAX_PERCENT:g} is the goal: {verdict}", flush=True)
        finally:
            asyncio.run(Lab.open(lab.root).stop())


if __name__ == "__main__":
    numbers = [int(each) for each in sys.argv[1:]]
    main(*(numbers + [SECONDS, ACCOUNTS, STREAMS][len(numbers) :]))
