"""Draw Symphonies, and judge the doctor on each: while it is healthy, with a fault, and in a repair."""

from __future__ import annotations

import argparse
import multiprocessing
import shlex
import signal
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.hosts.machine import why_impossible
from tests.measure.following.__main__ import _print, _seeds
from tests.support.program import PROGRAM
from tests.support.servers import symphony_program

from .draw import draw, summary
from .trial import Result, fault_of, try_seed, working_cluster

_MISSED = {"not found", "wrong node"}


def main() -> int:
    """Print each draw with its flaws, and then the counts. Return 1 if a trial has failed or has not finished."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.symphonies", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, required=True, metavar="FIRST-LAST")
    parser.add_argument("--jobs", "-j", type=int, default=1, help="trials at a time")
    parser.add_argument("--screens", type=Path, default=Path("build/symphonies"), help="gets a folder for each seed")
    parser.add_argument(
        "--doctor", type=Path, default=PROGRAM, help="a program of a Python environment on the root disk, not in /tmp"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--list", action="store_true", help="only print the draws")
    mode.add_argument("--no-doctor", action="store_true", help="only try whether the draws work")
    mode.add_argument("--keep", action="store_true", help="keep the cluster of one seed running until Ctrl-C")
    asked = parser.parse_args()
    if asked.list:
        for seed in asked.seeds:
            _print(_heading(seed))
        return 0
    if why := why_impossible():
        parser.error(why)
    if not asked.doctor.is_file():
        parser.error(f"{asked.doctor} is not a program")
    if asked.keep and len(asked.seeds) != 1:
        parser.error("--keep takes one seed")
    symphony_program()
    doctor = None if asked.no_doctor else asked.doctor.absolute()
    if asked.keep:
        _keep(asked.seeds[0], doctor)
        return 0
    results = []
    # not threads: a trial enters the network of its hosts
    with ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool:
        running = [pool.submit(_try, seed, asked.screens / str(seed), doctor) for seed in asked.seeds]
        for future in as_completed(running):
            result, text = future.result()
            results.append(result)
            _print(text)
    _print(f"{totals(results)}\nThe screens and bundles are in {asked.screens}.")
    return int(any(result.failures or result.unfinished for result in results))


def _heading(seed: int) -> str:
    return f"Seed {seed}, with the fault {fault_of(seed)}\n{summary(draw(seed))}"


def _folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="symphonies-", ignore_cleanup_errors=True)


def _try(seed: int, screens: Path, doctor: Path | None) -> tuple[Result, str]:
    since = time.monotonic()
    with _folder() as folder:
        try:
            result = try_seed(seed, Path(folder), screens, doctor)
        except Exception:  # noqa: BLE001 - the other trials go on
            result = Result(seed, is_kept=True, unfinished=traceback.format_exc())
    lines = [_heading(seed)]
    for step, flaws in result.steps.items():
        lines += [f"  {'FAILED' if flaw.is_failure else 'apart'} {step}: {flaw.kind}: {flaw.detail}" for flaw in flaws]
    if result.unfinished:
        lines.append(f"  {'NOT FINISHED' if result.is_kept else 'DISCARDED'}: {result.unfinished}")
    lines.append(f"  {len(result.failures)} failures in {time.monotonic() - since:.0f} s\n")
    (screens / "result.txt").write_text("\n".join(lines))
    return result, "\n".join(lines)


def totals(results: Sequence[Result]) -> str:
    """Return the seeds of each kind of flaw, the most frequent first, and the figures of the measurement."""
    seeds: dict[str, set[int]] = defaultdict(set)
    for result in results:
        for step, flaws in result.steps.items():
            for flaw in flaws:
                seeds[f"{step}: {flaw.kind}{'' if flaw.is_failure else ' (counted apart)'}"].add(result.seed)
        if result.unfinished:
            seeds["not finished" if result.is_kept else "discarded"].add(result.seed)
    lines = ["| flaw | count | seeds |", "|---|---|---|"]
    for kind, affected in sorted(seeds.items(), key=lambda row: (-len(row[1]), row[0])):
        lines.append(f"| {kind} | {len(affected)} | {', '.join(map(str, sorted(affected)))} |")

    kept = [result for result in results if result.is_kept]

    def passed(*steps: str) -> int:
        return sum(result.steps.keys() >= {*steps} and not dict(result.failures).keys() & steps for result in kept)

    diagnosed = [result.steps["fault"] for result in kept if "fault" in result.steps]
    figures = {
        "no warning, plan or refused stop": passed("healthy", "plan", "stop"),
        "the bundle has the same verdict and no secret": passed("bundle"),
        "only the stopped peer is blamed": passed("stopped peer"),
        "the fault is found on its node": sum(not _MISSED & {flaw.kind for flaw in flaws} for flaws in diagnosed),
        "the fault is the only new root cause": passed("fault"),
        "the bucket is repaired": sum(result.steps.get("repair") == [] for result in kept),
    }
    lines.append(f"\n{len(kept)} of {len(results)} draws were kept.")
    if any(result.steps for result in kept):
        lines += [f"- {name}: {count}" for name, count in figures.items()]
    return "\n".join(lines)


def _keep(seed: int, doctor: Path | None) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    _print(_heading(seed))
    with _folder() as folder, working_cluster(seed, Path(folder), doctor) as (lab, _):
        for name, machine in lab.machines.items():
            script = Path(folder, name + ".sh")
            script.write_text(f'#!/bin/sh\nexec {shlex.join(machine.command())} "${{@:-bash}}"\n')
            script.chmod(0o700)
        _print(f"{folder}/node1.sh opens a shell on node1, or runs its arguments there. So do node2.sh and node3.sh.")
        _print(f"The credentials are in {lab.system_credentials.parent}. Ctrl-C or SIGTERM removes the cluster.")
        try:
            signal.pause()
        except KeyboardInterrupt:
            return


if __name__ == "__main__":
    sys.exit(main())
