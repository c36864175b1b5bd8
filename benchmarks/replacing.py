"""The time from the confirmation of `join --replace` until every stream has three copies again.

Run as root: python -m benchmarks.replacing [ROUNDS]

One of three hosts is unplugged, or two, and blank machines have new addresses. The doctor has no credentials. The time
begins with the last line of the plan, and ends when the doctor has compared all replicas. The later restarts of the
other nodes count only in the total. It needs what the tests of hosts need; see CONTRIBUTING.md.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
from pathlib import Path

from tests.hosts.lab import lab_of_hosts
from tests.hosts.machine import why_impossible
from tests.measure.following.hosts import Site

ROUNDS = 3
MAX_SECONDS = 60.0

_STAMPED = 'while IFS= read -r line; do echo "$(date +%s.%N) $line"; done'
_PLANNED = "Replaced files are kept"
_COMPARED = ("now one cluster", ": moved ", ": restart ...")
"""The first line after the comparison."""


def timed(lost: tuple[str, ...]) -> tuple[float, float]:
    """Replace some machines, and return the seconds until three copies and until the end of the command."""
    with (
        tempfile.TemporaryDirectory(prefix="symphony-benchmark-") as name,
        lab_of_hosts(Path(name), spare=len(lost), base=Site) as lab,
    ):
        assert isinstance(lab, Site)
        lab.replace(lost)
        words = [lab.configuration, *(f"ssh://{lab[node].name}{lab.configuration}" for node in ("node2", "node3"))]
        words += (f"--replace {node} --yes-destructive {node}" for node in lost)
        command = f"symphony-doctor join {' '.join(words)} --system-key --temporary-keys --yes"
        output = lab["node1"].sh(f"{command} 2>&1 | {_STAMPED}").out
    lines = [(float(line.split()[0]), line) for line in output.splitlines()]
    assert lines[-1][1].endswith("Healthy."), output
    confirmed = next(at for at, line in lines if _PLANNED in line)
    compared = next(at for at, line in lines if any(words in line for words in _COMPARED))
    return compared - confirmed, lines[-1][0] - confirmed


def main(rounds: int) -> None:
    """Print the median and the longest time of each case."""
    if why := why_impossible():
        print(f"replacing: {why}")
        return
    print(f"join --replace on hosts, from the confirmation, {rounds} rounds (goal: {MAX_SECONDS:g} s to three copies):")
    for lost in (("node3",), ("node2", "node3")):
        copies, totals = zip(*(timed(lost) for _ in range(rounds)), strict=True)
        print(
            f"  {len(lost)} lost: three copies after {statistics.median(copies):.0f} s (at most {max(copies):.0f} s), "
            f"end after {statistics.median(totals):.0f} s"
        )


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else ROUNDS)
