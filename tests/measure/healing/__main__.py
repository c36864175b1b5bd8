"""Usage: python -m tests.measure.healing [--logs DIR] [--list] [--kills NUMBER] [FAULT ...]

Each fault of `symphony-doctor lab break` is made in a new cluster with data. Then `symphony-doctor fix --yes --restart`
runs once. The table tells whether the cluster is healthy afterwards, and what it lost.
Scenarios of tests.measure.remedies work too.
With --kills, that many repairs are killed before, each at a random moment, and undone.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
from pathlib import Path

import nats.errors

from symphony_doctor.lab.errors import LabError
from symphony_doctor.lab.faults import FAULTS
from tests.measure.remedies.scenarios import SCENARIOS

from .trial import heal, heal_after_kills

_MAX_LISTED = 3
_LONGEST = 60.0
"""Seconds from the first change until a repair is killed, at the latest: most take longer."""


def main() -> None:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.healing", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT")
    parser.add_argument("--logs", type=Path, help="directory for what the doctor writes, a file for each fault")
    parser.add_argument("--list", action="store_true", help="only print the names")
    parser.add_argument("--kills", type=int, default=0, metavar="NUMBER", help="repairs to kill and undo before")
    asked = parser.parse_args()
    names = asked.faults or list(FAULTS)
    if unknown := [name for name in names if name not in SCENARIOS]:
        parser.error(f"there is no fault {unknown[0]}")
    if asked.list:
        _print("\n".join(names))
        return
    os.nice(10)
    _print("| fault | healed | seconds | left | lost |\n|---|---|---|---|---|")
    healed = 0
    for name in names:
        try:
            moments = [random.uniform(0, _LONGEST) for _ in range(asked.kills)]  # noqa: S311 - no secret
            outcome = heal_after_kills(SCENARIOS[name], moments) if moments else heal(SCENARIOS[name])
        except (LabError, nats.errors.Error, OSError, TimeoutError, AssertionError) as error:
            _print(f"| {name} | could not be tried: {error!r} | | | |")
            continue
        healed += outcome.is_healed
        left, lost = ("; ".join(each[:_MAX_LISTED]) or "nothing" for each in (outcome.left, outcome.lost))
        _print(f"| {name} | {'yes' if outcome.is_healed else 'NO'} | {outcome.seconds:.0f} | {left} | {lost} |")
        if asked.kills:
            _print(f"{outcome.killed} repairs were killed before")
        if outcome.not_undone:
            _print(f"not undone: {'; '.join(outcome.not_undone[:_MAX_LISTED])}")
        if asked.logs:
            asked.logs.mkdir(exist_ok=True)
            (asked.logs / f"{name}.txt").write_text(outcome.output)
    _print(f"\n{healed} of {len(names)} healed")


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
