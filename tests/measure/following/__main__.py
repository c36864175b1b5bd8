"""Make faults or generated mistakes on hosts, type `symphony-doctor run`, and then only what the screens offer."""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path
from typing import Any, NamedTuple

from tests.hosts.faults import FAULTS
from tests.hosts.machine import why_impossible

from .seeded import HARM, SeededTrial, follow_seed
from .trial import Trial, follow

_FAILED = "FAILED"


class _Row(NamedTuple):
    """A finished trial, as the table shows and counts it."""

    trial: Trial | SeededTrial
    title: str
    failures: list[str]
    counted_as: str


def main() -> int:
    """Print a row for each fault or seed. Return 1 if a trial has failed or done harm."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.following", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"default: all of {', '.join(FAULTS)}")
    parser.add_argument("--screens", type=Path, default=Path("build/screens"), help="directory for the screens")
    parser.add_argument("--jobs", "-j", type=int, default=1, help="trials at a time")
    parser.add_argument("--seeds", type=_seeds, metavar="FIRST-LAST", help="generate mistakes from these seeds")
    parser.add_argument("--overload", action="store_true", help="add two busy processes for each core")
    asked = parser.parse_args()
    if unknown := [name for name in asked.faults if name not in FAULTS]:
        parser.error(f"there is no fault {unknown[0]}")
    if why := why_impossible():
        parser.error(why)
    asked.screens.mkdir(parents=True, exist_ok=True)
    subject, attempt, cases = "fault", _follow_fault, asked.faults or FAULTS
    if asked.seeds:
        subject, attempt, cases = "seed", _follow_seed, asked.seeds
    _print(f"| {subject} | result | commands | writes | seconds | failures |\n|---|---|---|---|---|---|")
    results: Counter[str] = Counter()
    # not threads: one fault changes the user of its process
    with (
        _busy_processes(2 * len(os.sched_getaffinity(0)) if asked.overload else 0),
        ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool,
    ):
        for each in as_completed([pool.submit(_try, attempt, case, asked.screens) for case in cases]):
            result, row = each.result()
            results[result] += 1
            _print(row)
    counts = ", ".join(f"{count} {result}" for result, count in results.most_common())
    _print(f"\nOf {results.total()} {subject}s: {counts}. The screens are in {asked.screens}.")
    return int(_FAILED in results or HARM in results)


def _seeds(text: str) -> list[int]:
    """Read seeds such as ``1-20`` or ``3,7,10-12``."""
    ranges = [part.split("-") for part in text.split(",")]
    return [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


@contextlib.contextmanager
def _busy_processes(count: int) -> Iterator[None]:
    command = ["setpriv", "--pdeathsig=KILL", "sh", "-c", "while :; do :; done"]
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        yield


def _try(follow_case: Callable[[Any, Path], _Row], case: str | int, screens: Path) -> tuple[str, str]:
    """Run the trial of a fault or a seed, and return the result to count and its line in the table."""
    since, transcript = time.monotonic(), screens / f"{case}.txt"
    transcript.write_text("")
    try:
        row = follow_case(case, transcript)
    except Exception as error:  # noqa: BLE001 - the other trials go on
        transcript.write_text(f"{transcript.read_text()}\n{traceback.format_exc()}")
        return _FAILED, f"| {case} | not finished | | | | {repr(error)[:200]} |"
    commands = ", ".join(f"`{screen.command}`" for screen in row.trial.screens)
    seconds = round(time.monotonic() - since)
    cells = (row.title, row.trial.result, commands, row.trial.written, seconds, "; ".join(row.failures[:4]))
    return row.counted_as, f"| {' | '.join(map(str, cells))} |"


def _follow_fault(fault: str, transcript: Path) -> _Row:
    with _folder() as folder:
        trial = follow(fault, Path(folder), transcript)
    transcript.write_text("\n".join((trial.transcript, trial.result, *trial.failures, "")))
    return _Row(trial, fault, trial.failures, _FAILED if trial.failures else trial.result)


def _follow_seed(seed: int, transcript: Path) -> _Row:
    with _folder() as folder:
        trial = follow_seed(seed, Path(folder), transcript)
    transcript.write_text(f"{trial.transcript}{trial.result}\n")
    failures = [*trial.harm, *trial.lost_by_mistake, *trial.left]
    return _Row(trial, f"{seed}: {'; '.join(trial.mistakes)}", failures, trial.result)


def _folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="following-", ignore_cleanup_errors=True)


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
