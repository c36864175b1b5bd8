"""Make client requests fail by changing one field, and judge whether `why` names that field."""

from __future__ import annotations

import argparse
import asyncio
import logging
import multiprocessing
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import aclosing
from pathlib import Path

from symphony_doctor.lab.cluster import Lab

from . import records
from .asking import DOCTOR
from .baselines import WORKLOADS, baseline, seeded
from .draws import candidates
from .fields import FIELDS, HALVES
from .judge import CRASH, DEFECTS, DISTURBED, FALSE_ALARM, MERITS, OFFERS_FIX, TOO_LONG, UNSTABLE
from .servers import lab_with
from .trial import Trial, has_credentials_in, run_draw, run_healthy, search, workload_of

_TRIALS = "trials"
_NO_DRAW = "no draw kept"
_NOT_FINISHED = "not finished"
_CELL_WIDTH = 90


def main() -> int:
    """Print a row for each seed, and the totals. Return 1 if an answer has a defect, or a trial did not finish."""
    options = _options()
    options.screens.mkdir(parents=True, exist_ok=True)
    _print("| seed | workload | --as | change | client | verdicts | seconds |\n|---|---|---|---|---|---|---|")
    shares = [options.seeds[job :: options.jobs] for job in range(min(options.jobs, len(options.seeds)))]
    with ProcessPoolExecutor(len(shares), multiprocessing.get_context("fork")) as pool:
        totals = sum(pool.map(_run_job, shares, [options] * len(shares)), Counter())
    counted = (FALSE_ALARM, DISTURBED, UNSTABLE, TOO_LONG, CRASH, OFFERS_FIX) if options.healthy else MERITS + DEFECTS
    _print("")
    for name in (_TRIALS, *(() if options.dry else counted), _NO_DRAW, _NOT_FINISHED):
        _print(f"{totals[name]:4} {name}")
    _print(f"The screens are in {options.screens}.")
    return int(any(totals[name] for name in (*DEFECTS, FALSE_ALARM, DISTURBED, _NOT_FINISHED)))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.measure.requests", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, default="1-20", metavar="FIRST-LAST", help="such as 1-20 or 3,7-9")
    parser.add_argument("--half", choices=HALVES, default=HALVES[0], help="the half of the fields to draw from")
    parser.add_argument("--jobs", "-j", type=int, default=1, help="trials at a time, each in its own lab")
    parser.add_argument("--screens", type=Path, default=Path("build/requests"), help="directory for the screens")
    parser.add_argument("--healthy", action="store_true", help="change nothing, and require no finding")
    parser.add_argument("--dry", action="store_true", help="find the draws, but do not run why")
    parser.add_argument("--doctor", type=Path, default=DOCTOR, help="the symphony-doctor program")
    parser.add_argument("--field", metavar="OWNER.NAME", help="draw only values of this field")
    parser.add_argument("--workload", choices=WORKLOADS, help="this workload instead of the seed's")
    options = parser.parse_args()
    if options.jobs < 1 or not options.seeds:
        parser.error("--jobs and --seeds must select at least one trial")
    if options.field and options.field not in FIELDS:
        parser.error(f"there is no field {options.field}")
    if options.field and FIELDS[options.field].half != options.half:
        parser.error(f"{options.field} is not in the half {options.half}")
    if not options.dry and not options.doctor.exists():
        parser.error(f"{options.doctor} does not exist")
    return options


def _seeds(text: str) -> list[int]:
    ranges = [part.split("-") for part in text.split(",")]
    return [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


def _run_job(seeds: list[int], options: argparse.Namespace) -> Counter[str]:
    # nats-py leaves failed tasks behind when a server closes its connection
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    return asyncio.run(_run_seeds(seeds, options))


async def _run_seeds(seeds: list[int], options: argparse.Namespace) -> Counter[str]:
    """Run the seeds in one lab. Replace the lab after a trial that did not finish."""
    totals: Counter[str] = Counter()
    remaining = list(seeds)
    while remaining:
        async with lab_with({}) as lab:
            while remaining:
                results = await _run_seed(lab, remaining.pop(0), options)
                totals.update(results)
                if _NOT_FINISHED in results:
                    break
    return totals


async def _run_seed(lab: Lab, seed: int, options: argparse.Namespace) -> list[str]:
    """Write the transcript and print the row of a seed. Return the results to count."""
    since = time.monotonic()
    workload = options.workload or workload_of(seed)
    parts = ("healthy" if options.healthy else options.half, options.workload, options.field, str(seed))
    file = options.screens / f"{'-'.join(filter(None, parts))}.txt"
    log: list[str] = []
    try:
        trial = await _trial_of(lab, seed, workload, options, file.parent / "draws" / f"{file.stem}.json", log)
    except Exception as error:  # noqa: BLE001 - the other trials go on
        file.write_text("\n".join([*log, traceback.format_exc()]))
        results = [_NOT_FINISHED]
        cells = ["", "", repr(error), _NOT_FINISHED]
    else:
        file.write_text(records.transcript(seed, trial, log) if trial else "\n".join(log))
        results = [_TRIALS, *trial.verdicts] if trial else [_NO_DRAW]
        cells = _cells(trial) if trial else ["", "", "", _NO_DRAW]
    _print(f"| {seed} | {workload} | {' | '.join(cells)} | {time.monotonic() - since:.0f} |")
    return results


async def _trial_of(
    lab: Lab, seed: int, workload: str, options: argparse.Namespace, draw_file: Path, log: list[str]
) -> Trial | None:
    plan = baseline(workload, seed)
    doctor = None if options.dry else options.doctor
    has_credentials = has_credentials_in(seed)
    if options.healthy:
        return await run_healthy(lab, plan, doctor, has_credentials=has_credentials)
    stored = records.stored_draw(draw_file, plan)
    if stored and (trial := await run_draw(lab, plan, stored, doctor, has_credentials=has_credentials)):
        return trial
    fields = [FIELDS[options.field]] if options.field else [it for it in FIELDS.values() if it.half == options.half]
    async with aclosing(search(lab, plan, candidates(plan, fields, seeded("draws", seed)), log)) as kept_draws:
        async for draw in kept_draws:
            if trial := await run_draw(lab, plan, draw, doctor, has_credentials=has_credentials):
                records.store_draw(draw_file, plan, draw)
                return trial
    return None


def _cells(trial: Trial) -> list[str]:
    change, outcome = (" ".join(text.split())[:_CELL_WIDTH] for text in (records.change_of(trial), str(trial.outcome)))
    verdicts = ", ".join(sorted(trial.verdicts)) or "-"
    return ["yes" if trial.has_credentials else "no", change, outcome, verdicts]


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
