"""Usage: python -m tests.measure.remedies [--fault NAME ...] [--rounds N] [--keep] [--list] [--results FILE]
       python -m tests.measure.remedies --score FILE

Each scenario is a new cluster of real servers with data in several accounts. A fault is made, the doctor is run, and
the first remedy of each root finding is executed word for word, each command on its host; services, ssh and the editor
are emulated, the nats command line is real. Then every node is restarted once, and all messages, sequences, consumers
and acknowledgements are compared with before. A line for each remedy goes to standard output.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import sys
from collections.abc import Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any

import nats.errors

from symphony_doctor.lab.errors import LabError

from .scenarios import SCENARIOS
from .trial import Outcome, attempt

_TITLE = 90
_HEALED = {True: "yes", False: "NO", None: "by a person"}


def main() -> None:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.remedies", description=__doc__)
    parser.add_argument("--fault", action="append", choices=SCENARIOS, metavar="NAME")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--keep", action="store_true", help="leave each cluster until Enter")
    parser.add_argument("--list", action="store_true", help="only print the names")
    parser.add_argument("--results", type=Path, help="add a line of JSON for each scenario to this file")
    parser.add_argument("--score", type=Path, help="only count a file of results")
    asked = parser.parse_args()
    if asked.score:
        _print(score(map(json.loads, asked.score.read_text().splitlines())))
        return
    names = asked.fault or list(SCENARIOS)
    if asked.list:
        sys.stdout.write("\n".join(names) + "\n")
        return
    os.nice(10)
    _print("| fault | check | remedy | healed | lost |\n|---|---|---|---|---|")
    failed = 0
    for _ in range(asked.rounds):
        for name in names:
            try:
                outcome = attempt(SCENARIOS[name], keep=asked.keep)
            except (LabError, nats.errors.Error, OSError, TimeoutError, AssertionError) as error:
                _print(f"| {name} | could not be tried: {error!r} | | | |")
                failed += 1
                continue
            failed += bool(outcome.failures)
            _print(table(outcome))
            if asked.results:
                with asked.results.open("a") as file:
                    file.write(json.dumps(asdict(outcome) | {"failures": outcome.failures}) + "\n")
    sys.exit(1 if failed else 0)


def table(outcome: Outcome) -> str:
    """Return a row for each remedy that was followed."""
    lost = "; ".join(outcome.lost[:3]) + (f" and {len(outcome.lost) - 3} more" if len(outcome.lost) > 3 else "")
    rows = [
        f"| {outcome.scenario} | {each.code} | {each.remedy[:_TITLE]} | {_HEALED[each.healed]} | {lost or 'nothing'} |"
        for each in outcome.followed
        if each.changes or each.problem or each.healed is None
    ]
    rows = list(dict.fromkeys(re.sub(r" of account \S+ \([^)]*\)", " of account ...", row) for row in rows))
    return "\n".join(rows or [f"| {outcome.scenario} | | no remedy | | {lost or 'nothing'} |"])


def score(results: Iterable[dict[str, Any]]) -> str:
    """Return a row for each scenario: how often it ran, how often all was healed, and how often data was lost."""
    rounds: dict[str, list[dict[str, Any]]] = {}
    for each in results:
        rounds.setdefault(each["scenario"], []).append(each)
    rows = ["| scenario | remedies of | rounds | healed | data lost |", "|---|---|---|---|---|"]
    for name in SCENARIOS:
        runs = rounds.get(name, [])
        followed = sorted({each["code"] for run in runs for each in run["followed"]})
        healed = sum(not run["failures"] for run in runs)
        lost = sum(bool(run["lost"]) for run in runs)
        rows.append(f"| {name} | {', '.join(followed)} | {len(runs)} | {healed} | {lost} |")
    return "\n".join(rows)


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
