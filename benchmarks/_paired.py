"""Whole commands timed in alternation, so that a slow moment of the machine hits all of them alike."""

from __future__ import annotations

import math
import statistics
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence


def alternate(commands: Mapping[str, Sequence[str]], rounds: int, *, cwd: str = "/") -> dict[str, list[float]]:
    """Run every command once a round, in order; the seconds of each, by name.

    Of several rounds, one more is run first and thrown away.
    """
    seconds: dict[str, list[float]] = {name: [] for name in commands}
    thrown_away = int(rounds > 1)
    for number in range(rounds + thrown_away):
        for name, command in commands.items():
            began = time.perf_counter()
            done = subprocess.run(list(command), cwd=cwd, capture_output=True, check=False)
            took = time.perf_counter() - began
            if done.returncode != 0:
                raise SystemExit(
                    f"{name}: exit status {done.returncode}: {done.stderr.decode(errors='replace')[-500:]}"
                )
            if number >= thrown_away:
                seconds[name].append(took)
    return seconds


def quartiles(values: Sequence[float]) -> tuple[float, float, float]:
    """Return the median, the lower and the upper quartile; of a single value, that value."""
    if len(values) == 1:
        return values[0], values[0], values[0]
    low, middle, high = statistics.quantiles(values, n=4)
    return middle, low, high


def ratios(over: Sequence[float], under: Sequence[float]) -> tuple[float, float, float]:
    """Return the median of the rounds' ratios, and their lower and upper quartile."""
    return quartiles([one / other for one, other in zip(over, under, strict=True)])


def milliseconds(seconds: Sequence[float]) -> str:
    """Write a median with its quartiles."""
    middle, low, high = quartiles(seconds)
    return f"{middle * 1000:8.1f} ms  ({low * 1000:.1f} to {high * 1000:.1f})"


def print_ratio(
    label: str, figure: tuple[float, float, float], *, most: float = math.inf, least: float = -math.inf
) -> None:
    """Print a ratio with its quartiles, the goal, and whether it was met."""
    middle, low, high = figure
    goal = f"at most {most:g}" if most < math.inf else f"at least {least:g}"
    verdict = "met" if least <= middle <= most else "MISSED"
    print(f"  {label}: {middle:.2f} ({low:.2f} to {high:.2f}), {goal} is the goal: {verdict}")


_MEASURE = """
import resource, subprocess, sys
done = subprocess.run(sys.argv[2:], stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
if str(done.returncode) not in sys.argv[1]:
    sys.exit(f"{done.stdout[-4000:].decode(errors='replace')}exit status {done.returncode}")
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(used.ru_utime + used.ru_stime, used.ru_maxrss)
"""


def memory(command: Sequence[str]) -> float:
    """Return the most memory that a command had, in MB; of processes that it starts, that of the largest one."""
    return usage(command)[1]


def usage(command: Sequence[str], statuses: str = "0") -> tuple[float, float]:
    """Return the CPU seconds of a command, and its memory as ``memory`` does. ``statuses`` are its expected exits."""
    # a process begins with what the one that starts it has: this one may hold a whole tree
    measured = subprocess.run(
        [sys.executable, "-I", "-S", "-c", _MEASURE, statuses, *command], check=True, stdout=subprocess.PIPE, text=True
    )
    seconds, kilobytes = map(float, measured.stdout.split())
    return seconds, kilobytes / 1024
