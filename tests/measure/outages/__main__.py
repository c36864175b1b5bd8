"""Usage: python -m tests.measure.outages DIR [FIRST_SEED] [LAST_SEED]

Each seed is a sequence of faults on three real servers (root, iproute2), of 2.15, 2.12 and 2.10 in turn. It takes two
to three minutes, mostly of waiting, so several ranges can run side by side. DIR keeps the logs and the record of each
seed; a seed that is there is only scored again.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from tests.support.servers import MIDDLE, NEWEST, OLDEST, server_of

from .plan import plan
from .score import score
from .trial import RECORD, trial


def main() -> None:
    """Run and score the seeds."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.outages", description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("first", type=int, nargs="?", default=0)
    parser.add_argument("last", type=int, nargs="?", default=49)
    asked = parser.parse_args()
    scores = []
    for seed in range(asked.first, asked.last + 1):
        folder = asked.folder / str(seed)
        if not (folder / RECORD).exists():
            trial(plan(seed), folder, server_of((NEWEST, MIDDLE, OLDEST)[seed % 3]))
        scores.append(score(folder))
        sys.stdout.write(f"{seed}: { ({name: each for name, each in vars(scores[-1]).items() if each}) }\n")
    counts = {name: sum(len(getattr(each, name)) for each in scores) for name in ("missed", "inexact", "invented")}
    right = sum(not each.wrong_causes for each in scores)
    sys.stdout.write(
        f"{sum(each.outages for each in scores)} outages in {len(scores)} sequences: {counts}. "
        f"All first causes are right in {right} sequences.\n"
    )


if __name__ == "__main__":
    main()
