"""`run` through SSH alone, from a jump host, against `run --ssh` as root on a node. The cluster is healthy.

Run as root: python -m benchmarks.jump_host [ROUNDS]

It needs what the tests of hosts need; see CONTRIBUTING.md. Each run makes its own SSH connections.
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from benchmarks._paired import alternate, milliseconds, print_ratio, ratios
from tests.hosts.lab import HostLab, lab_of_hosts
from tests.hosts.machine import why_impossible
from tests.hosts.operators import Firewall, let_root_log_in, user_on_jump_host

ROUNDS = 10
MAX_TIMES = 2.0
FIREWALLS: tuple[Firewall, ...] = ("drop", "reject")


def timed(lab: HostLab, firewall: Firewall, rounds: int) -> dict[str, list[float]]:
    """Return the seconds of both places, taken in alternation."""
    remote = user_on_jump_host(lab, firewall)
    let_root_log_in(lab)
    commands = {
        "on a node": lab["node1"].command("symphony-doctor", "run", "--ssh"),
        "through SSH": remote.command("symphony-doctor", "run", "--node", "ssh://node1", "--sudo"),
    }
    return alternate(commands, rounds)


def main(rounds: int) -> None:
    """Boot the hosts, time the runs, and print their ratio."""
    if why := why_impossible():
        print(f"jump host: {why}")
        return
    with (
        tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name,
        lab_of_hosts(Path(name), jump_host=True) as lab,
    ):
        print(f"run on 3 hosts, {rounds} rounds:")
        for firewall in FIREWALLS:
            seconds = timed(lab, firewall, rounds)
            print(f"  behind a firewall that {firewall}s:")
            for place, values in seconds.items():
                print(f"    {place:14}{milliseconds(values)}")
            print_ratio(
                "  through SSH / on a node", ratios(seconds["through SSH"], seconds["on a node"]), most=MAX_TIMES
            )


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
