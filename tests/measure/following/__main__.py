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
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.hosts.faults import FAULTS
from tests.hosts.machine import why_impossible

from .seeded import HARM, follow_seed
from .trial import follow

_FAILED = "FAILED"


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
    subject, attempt, cases = "fault", _try, asked.faults or FAULTS
    if asked.seeds:
        subject, attempt, cases = "seed", _try_seed, asked.seeds
    _print(f"| {subject} | result | commands | writes | seconds | failures |\n|---|---|---|---|---|---|")
    results: Counter[str] = Counter()
    # not threads: one fault changes the user of its process
    with (
        _busy_processes(2 * len(os.sched_getaffinity(0)) if asked.overload else 0),
        ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool,
    ):
        for each in as_completed([pool.submit(attempt, case, asked.screens) for case in cases]):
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


def _try_seed(seed: int, screens: Path) -> tuple[str, str]:
    since, transcript = time.monotonic(), screens / f"{seed}.txt"
    transcript.write_text("")
    try:
        with tempfile.TemporaryDirectory(prefix="following-", ignore_cleanup_errors=True) as folder:
            trial = follow_seed(seed, Path(folder), transcript)
    except Exception as error:  # noqa: BLE001 - the other trials go on
        transcript.write_text(f"{transcript.read_text()}\n{traceback.format_exc()}")
        return _FAILED, f"| {seed} | not finished | | | | {repr(error)[:200]} |"
    transcript.write_text(f"{trial.transcript}{trial.result}\n")
    cells = (
        f"{seed}: {'; '.join(trial.mistakes)}",
        trial.result,
        ", ".join(f"`{screen.command}`" for screen in trial.screens),
        trial.written,
        round(time.monotonic() - since),
        "; ".join([*trial.harm, *trial.lost_by_mistake, *trial.left][:4]),
    )
    return trial.result, f"| {' | '.join(map(str, cells))} |"


def _try(fault: str, screens: Path) -> tuple[str, str]:
    since, transcript = time.monotonic(), screens / f"{fault}.txt"
    transcript.write_text("")
    try:
        with tempfile.TemporaryDirectory(prefix="following-", ignore_cleanup_errors=True) as folder:
            trial = follow(fault, Path(folder), transcript)
    except Exception as error:  # noqa: BLE001 - the other trials go on
        transcript.write_text(f"{transcript.read_text()}\n{traceback.format_exc()}")
        return _FAILED, f"| {fault} | not finished | | | | {repr(error)[:200]} |"
    transcript.write_text("\n".join((trial.transcript, trial.result, *trial.failures, "")))
    commands = ", ".join(f"`{each.command}`" for each in trial.screens)
    cells = (
        fault,
        trial.result,
        commands,
        trial.written,
        round(time.monotonic() - since),
        "; ".join(trial.failures[:4]),
    )
    return _FAILED if trial.failures else trial.result, f"| {' | '.join(map(str, cells))} |"


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
