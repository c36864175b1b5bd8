"""`run` without options on one of three hosts: healthy, and with a peer that hangs or drops all packets.

Run as root: python -m benchmarks.first_run [ROUNDS]

It needs what the tests of hosts need; see CONTRIBUTING.md.
"""

from __future__ import annotations

import sys
import tempfile
import time
from pathlib import Path

from benchmarks._paired import milliseconds, print_ratio, quartiles, ratios
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import why_impossible

ROUNDS = 5
TIMEOUT = 5.0
MAX_SECONDS = 2.0
MAX_TIMEOUTS = 1.5
"""One timeout, and less than half of another for all else."""


def timed(lab: HostLab, rounds: int, status: int) -> dict[str, list[float]]:
    """Return the seconds of each kind of access, taken in alternation."""
    seconds: dict[str, list[float]] = {}
    for _ in range(rounds):
        for name, options in (("Symphony seed", ""), ("system seed", ""), ("system seed, --ssh", "--ssh")):
            lab.set_system_seed(is_there=name != "Symphony seed")
            began = time.perf_counter()
            # not through ``doctor``, which extends the timeout of --ssh
            done = lab["node1"].sh(f"symphony-doctor run {options}", check=False)
            assert done.status == status, done
            seconds.setdefault(name, []).append(time.perf_counter() - began)
    return seconds


def main(rounds: int) -> None:
    """Boot the hosts, time the runs, and print them in timeouts."""
    if why := why_impossible():
        print(f"first run: {why}")
        return
    with (
        tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name,
        lab_of_hosts(Path(name), network_faults=True) as lab,
    ):
        healthy = timed(lab, rounds, 0)
        lab["node2"].sh("systemctl kill --signal=STOP symphony")
        hung = timed(lab, rounds, 1)
        lab.network.cut_off("node2")
        dropped = timed(lab, rounds, 1)
    print(f"run on node1 of 3 hosts, {rounds} rounds:")
    for access, seconds in healthy.items():
        print(f"  healthy, {access:20}{milliseconds(seconds)}")
        if "--ssh" not in access:
            print_ratio("  in seconds", quartiles(seconds), most=MAX_SECONDS)
        for fault, slow in (("node2 hangs", hung), ("node2 drops all packets", dropped)):
            extra = [one - other for one, other in zip(slow[access], seconds, strict=True)]
            print_ratio(f"  {fault}, further timeouts", ratios(extra, [TIMEOUT] * rounds), most=MAX_TIMEOUTS)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
