"""Make each fault on hosts, type `symphony-doctor run` on node1, and then only what the screens offer. Needs root."""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import tempfile
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.hosts.faults import FAULTS
from tests.hosts.machine import why_impossible

from .trial import follow

_FAILED = "FAILED"


def main() -> int:
    """Print a row for each fault. Return 1 if a trial has failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.following", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"default: all of {', '.join(FAULTS)}")
    parser.add_argument("--screens", type=Path, default=Path("build/screens"), help="directory for the screens")
    parser.add_argument("--jobs", "-j", type=int, default=1, help="trials at a time")
    asked = parser.parse_args()
    if unknown := [name for name in asked.faults if name not in FAULTS]:
        parser.error(f"there is no fault {unknown[0]}")
    if why := why_impossible():
        parser.error(why)
    asked.screens.mkdir(parents=True, exist_ok=True)
    _print("| fault | result | commands | writes | seconds | failures |\n|---|---|---|---|---|---|")
    results: Counter[str] = Counter()
    # not threads: one fault changes the user of its process
    with ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool:
        for each in as_completed([pool.submit(_try, name, asked.screens) for name in asked.faults or FAULTS]):
            result, row = each.result()
            results[result] += 1
            _print(row)
    counts = ", ".join(f"{count} {result}" for result, count in results.most_common())
    _print(f"\nOf {results.total()} faults: {counts}. The screens are in {asked.screens}.")
    return int(_FAILED in results)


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
