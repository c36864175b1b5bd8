"""Make faults or generated mistakes on hosts, type `symphony-doctor run`, and then only what the screens offer."""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, as_completed
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.hosts.faults import FAULTS
from tests.hosts.machine import why_impossible

from .seeded import DONE, HARM, NO_EFFECT, NOT_DONE, SeededTrial, follow_seed
from .shapes import KUBERNETES_SEEDS, draw_shape
from .trial import Trial, follow
from .troubles import busy_processes
from .workplaces import ROLES, draw_workplace

_FAILED = "FAILED"
_FALSE_ALARM = "FALSE ALARM"
_FALSE_CLAIM = "FALSE CLAIM"
_RIGHT_CAUSES = "right causes"
_IN_TWO = "done in two commands"
_IN_TWO_IN_A_ROW = "done in two commands, counted anew after a kill or the work of a person"
_WITHOUT_PERSON = "done without a kill or a person"
_ONE_PLAN = "of these with one plan"


class _Row(NamedTuple):
    """A finished trial, as the table shows and counts it."""

    trial: Trial | SeededTrial
    title: str
    failures: list[str]
    counted_as: list[str]


def main() -> int:
    """Print a row for each fault or seed. Return 1 if a trial has failed, done harm, or stated something false."""
    parser = argparse.ArgumentParser(prog="python -m tests.measure.following", description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"default: all of {', '.join(FAULTS)}")
    parser.add_argument("--screens", type=Path, default=Path("build/screens"), help="directory for the screens")
    parser.add_argument("--jobs", "-j", type=int, default=1, help="trials at a time")
    parser.add_argument("--seeds", type=_seeds, metavar="FIRST-LAST", help="generate mistakes from these seeds")
    parser.add_argument("--operator", choices=ROLES, help="with --seeds: this operator instead of the drawn one")
    parser.add_argument("--healthy", action="store_true", help="with --seeds: require no finding before the mistakes")
    parser.add_argument(
        "--undo", action="store_true", help="with --seeds: judge the first screen by undoing the mistakes"
    )
    parser.add_argument("--overload", action="store_true", help="add two busy processes for each core")
    asked = parser.parse_args()
    if unknown := [name for name in asked.faults if name not in FAULTS]:
        parser.error(f"there is no fault {unknown[0]}")
    if (asked.operator or asked.healthy or asked.undo) and not asked.seeds:
        parser.error("--operator, --healthy and --undo need --seeds")
    if asked.undo and any(seed in KUBERNETES_SEEDS for seed in asked.seeds):
        parser.error("--undo cannot take back the mistakes in Kubernetes")
    if why := why_impossible():
        parser.error(why)
    asked.screens.mkdir(parents=True, exist_ok=True)
    subject = "fault"
    attempt = _follow_fault
    cases = asked.faults or FAULTS
    if asked.seeds:
        subject = "seed"
        cases = asked.seeds
        attempt = partial(_follow_seed, role=asked.operator, checks_healthy=asked.healthy, undoes=asked.undo)
    _print(f"| {subject} | result | commands | writes | seconds | failures |\n|---|---|---|---|---|---|")
    results: dict[str | int, list[str]] = {}
    # not threads: one fault changes the user of its process
    with (
        busy_processes(2 * len(os.sched_getaffinity(0)) if asked.overload else 0),
        ProcessPoolExecutor(asked.jobs, multiprocessing.get_context("fork")) as pool,
    ):
        running = {pool.submit(_try, attempt, case, asked.screens): case for case in cases}
        for future in as_completed(running):
            results[running[future]], row = future.result()
            _print(row)
    if asked.seeds and not asked.undo:
        _print_by_value(results, asked.operator, checks_healthy=asked.healthy)
    totals = Counter(chain.from_iterable(results.values()))
    counts = ", ".join(f"{count} {result}" for result, count in totals.most_common())
    _print(f"\nOf {len(results)} {subject}s: {counts}. The screens are in {asked.screens}.")
    return int(any(result in totals for result in (_FAILED, HARM, _FALSE_ALARM, _FALSE_CLAIM)))


def _print_by_value(results: dict[Any, list[str]], forced_role: str | None, *, checks_healthy: bool) -> None:
    """Print how many seeds had each result, for each operator and each value of the shapes."""
    columns = [DONE, _IN_TWO, NOT_DONE, NO_EFFECT, HARM, _FAILED, *([_FALSE_ALARM] if checks_healthy else [])]
    _print(f"\n| part | value | seeds | {' | '.join(columns)} |\n|---|---|---|{'---|' * len(columns)}")
    counts: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for seed, counted_as in results.items():
        values = {"operator": draw_workplace(seed, forced_role).role, **draw_shape(seed).values}
        for part, value in values.items():
            counts[part, value].update(["seeds", *counted_as])
    for (part, value), count in sorted(counts.items()):
        _print(f"| {part} | {value} | {' | '.join(str(count[column]) for column in ('seeds', *columns))} |")


def _seeds(text: str) -> list[int]:
    """Read seeds such as ``1-20`` or ``3,7,10-12``."""
    ranges = [part.split("-") for part in text.split(",")]
    return [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)]


def _try(follow_case: Callable[[Any, Path], _Row], case: str | int, screens: Path) -> tuple[list[str], str]:
    """Run the trial of a fault or a seed, and return the results to count and its line in the table."""
    since = time.monotonic()
    transcript = screens / f"{case}.txt"
    transcript.write_text("")
    try:
        row = follow_case(case, transcript)
    except (Exception, pytest.skip.Exception) as error:  # noqa: BLE001 - the other trials go on
        transcript.write_text(f"{transcript.read_text()}\n{traceback.format_exc()}")
        return [_FAILED], f"| {case} | not finished | | | | {repr(error)[:200]} |"
    commands = ", ".join(f"`{screen.line.brief}`" for screen in row.trial.screens)
    seconds = round(time.monotonic() - since)
    cells = (row.title, row.trial.result, commands, row.trial.written, seconds, "; ".join(row.failures[:4]))
    return row.counted_as, f"| {' | '.join(map(str, cells))} |"


def _follow_fault(fault: str, transcript: Path) -> _Row:
    with _folder() as folder:
        trial = follow(fault, Path(folder), transcript)
    transcript.write_text("\n".join((trial.transcript, trial.result, *trial.failures, "")))
    return _Row(trial, fault, trial.failures, [_FAILED if trial.failures else trial.result])


def _follow_seed(seed: int, transcript: Path, *, role: str | None, checks_healthy: bool, undoes: bool) -> _Row:
    with _folder() as folder:
        trial = follow_seed(
            seed, Path(folder), transcript, role, checks_healthy=checks_healthy, judges_screens=True, undoes=undoes
        )
        if trial.harm or trial.left:
            for log in Path(folder).glob("lab/*-journal.log"):
                shutil.copy(log, transcript.with_suffix(f".{log.name}"))
    transcript.write_text(f"{trial.transcript}{trial.result}\n")
    transcript.with_suffix(".json").write_text(json.dumps(trial.judgement.first_report, indent=1))
    failures = [*trial.harm, *trial.lost_by_mistake, *trial.left, *trial.judgement.lines]
    failures += [f"before the mistakes, {alarm}" for alarm in trial.false_alarms]
    title = f"{seed}, {trial.workplace.role}: {'; '.join(trial.mistakes)}"
    counted_as = [trial.result, *([_FALSE_ALARM] if trial.false_alarms else [])]
    if trial.judgement.false_claims:
        counted_as.append(_FALSE_CLAIM)
    if trial.judgement.are_causes_right:
        counted_as.append(_RIGHT_CAUSES)
    if trial.result == DONE and len(trial.screens) <= 2:
        counted_as.append(_IN_TWO)
    if trial.result == DONE and trial.commands_in_a_row <= 2:
        counted_as.append(_IN_TWO_IN_A_ROW)
    if trial.result == DONE and not trial.needs_person:
        counted_as.append(_WITHOUT_PERSON)
        if sum(screen.plans for screen in trial.screens) <= 1:
            counted_as.append(_ONE_PLAN)
    return _Row(trial, title, failures, counted_as)


def _folder() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="following-", ignore_cleanup_errors=True)


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
