"""`python -m tests.measure.mutation [MODULE or DIRECTORY ...]`: the score of each module, and its surviving mutants."""

from __future__ import annotations

import argparse
import ast
import random
import sys
import time
from pathlib import Path

from .mutants import mutants
from .trial import DIRECTORIES, ROOT, modules_in, name_of, start, statuses, unit_tests_of, warm_up

_SEED = 1


def main() -> int:
    """Measure the modules named; the status is 1 where fewer are killed than asked for."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.mutation", description=__doc__)
    parser.add_argument("modules", nargs="*", type=Path, default=DIRECTORIES, help="files or directories")
    parser.add_argument("--sample", type=int, help=f"at most so many mutants a module, by chance with seed {_SEED}")
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--at-least", type=float, default=85.0, help="percent of each module")
    options = parser.parse_args()
    # the tree is found by way of the installed package, in which checks/ is symphony_doctor.checks
    sys.path[:] = [each for each in sys.path if each not in {"", str(ROOT)}]
    enough = [_measure(path, options.sample, options.jobs) >= options.at_least for path in modules_in(options.modules)]
    return 0 if all(enough) else 1


def _measure(path: Path, sample: int | None, jobs: int) -> float:
    warm_up(name_of(path))
    source = path.read_text()
    tests = unit_tests_of(path)
    began = time.monotonic()
    started = {start(path, ast.parse(source), tests, 300): -1}
    ((_, status),) = statuses(started, 300)
    if status:
        raise SystemExit(f"{path.name}: its tests fail, or there are none, without any change")
    seconds = int((time.monotonic() - began) * 4) + 5
    total = sum(1 for _ in mutants(source))
    chosen = set(range(total))
    if sample is not None and sample < total:
        chosen = set(random.Random(_SEED).sample(range(total), sample))  # noqa: S311 - the same ones each time
    survivors: list[int] = []
    said: dict[int, str] = {}
    for number, mutant in enumerate(mutants(source)):
        if number in chosen:
            said[number] = f"{path.name}:{mutant.line}: {mutant.before}  ->  {mutant.after}"
            started[start(path, mutant.code, tests, seconds)] = number
            if len(started) >= jobs:
                survivors += [key for key, status in statuses(started, seconds * 3) if status == 0]
    while started:
        survivors += [key for key, status in statuses(started, seconds * 3) if status == 0]
    score = 100 * (1 - len(survivors) / len(chosen)) if chosen else 100.0
    killed = len(chosen) - len(survivors)
    for number in sorted(survivors):
        print(f"  {said[number]}")  # noqa: T201
    name = path.relative_to(ROOT)
    seconds = int(time.monotonic() - began)
    print(f"{name} {killed}/{len(chosen)} of {total} killed, {score:.1f} %, {seconds} s", flush=True)  # noqa: T201
    return score


if __name__ == "__main__":
    sys.exit(main())
