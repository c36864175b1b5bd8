"""Usage: python -m tests.measure.chaos [--seeds 0-199] [--results FILE] [--reports DIR] | --seed N [--keep]

Each seed is a new cluster of real servers, on hosts of network namespaces (root, iproute2), with its faults; the
doctor is run on it as a user would. A line of JSON a seed goes to FILE, what the doctor said to DIR, and the score to
standard output.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from pathlib import Path

import pytest

from .plan import plan
from .score import score
from .trial import trial


def main() -> None:
    """Run what the command line asks for."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.chaos", description=__doc__)
    parser.add_argument("--seeds", default="0-199", help="N, N-M, or several of them with commas")
    parser.add_argument("--seed", type=int)
    parser.add_argument("--keep", action="store_true", help="with --seed: leave the cluster broken until Enter")
    parser.add_argument("--plan", action="store_true", help="only print what the seeds would do")
    parser.add_argument("--results", type=Path)
    parser.add_argument("--reports", type=Path)
    parser.add_argument("--score", type=Path, help="only count a file of results")
    asked = parser.parse_args()
    if asked.score:
        sys.stdout.write(score([json.loads(line) for line in asked.score.read_text().splitlines()]) + "\n")
        return
    seeds = [asked.seed] if asked.seed is not None else _numbers(asked.seeds)
    if asked.plan:
        sys.stdout.writelines(f"{plan(seed)}\n" for seed in seeds)
        return
    os.nice(19)
    lines = []
    for seed in seeds:
        try:
            tried = trial(seed, keep=asked.keep)
        except pytest.skip.Exception as reason:
            sys.exit(f"cannot be done here: {reason}")
        line = tried.line()
        lines.append(line)
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()
        if asked.results:
            with asked.results.open("a") as file:
                file.write(json.dumps(line) + "\n")
        if asked.reports and tried.done is not None:
            asked.reports.mkdir(exist_ok=True)
            (asked.reports / f"{seed}.json").write_text(tried.done.out)
    sys.stdout.write(score(lines) + "\n")


def _numbers(text: str) -> list[int]:
    found: list[int] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        found += range(int(first), int(last or first) + 1)
    return found


if __name__ == "__main__":
    main()
