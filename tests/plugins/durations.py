"""The stored durations of the tests. They divide the thorough stage into parts, and the tests among the workers."""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from functools import cache
from itertools import groupby
from pathlib import Path

import pytest

from tests.plugins.draws import function_of
from tests.plugins.live import is_live

FILE = Path(__file__).parents[1] / "durations.json"
"""By file and function, the mean seconds of one case, with its share of the fixtures."""

_MIN_STORED_SECONDS = 1
_UNKNOWN_LIVE_SECONDS = 20.0
_UNKNOWN_SECONDS = 0.05
_MAX_UNIT_SECONDS = 800


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", metavar="K/N", help="run the K-th of N parts that take equally long")
    parser.addoption("--store-durations", action="store_true", help=f"update {FILE.name} from the tests that pass")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.part:
        _parse_part(config.option.part)
    if config.option.store_durations and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Stopwatch())


def _parse_part(text: str) -> tuple[int, int]:
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise pytest.UsageError(f"--part is {text!r}; expected K/N with K from 1 to N, such as 2/8")
    return int(number), int(count)


@cache
def _stored() -> dict[str, dict[str, float]]:
    return json.loads(FILE.read_text()) if FILE.exists() else {}


def seconds_of(items: Iterable[pytest.Item]) -> float:
    """Return how long one worker is expected to take for these tests."""
    total = 0.0
    for item in items:
        file, _, function = function_of(item.nodeid).partition("::")
        total += _stored().get(file, {}).get(function, _UNKNOWN_LIVE_SECONDS if is_live(item) else _UNKNOWN_SECONDS)
    return total


def _shares_a_fixture(item: pytest.Item) -> bool:
    definitions = item._fixtureinfo.name2fixturedefs.values()
    return any(overrides[-1].scope in {"module", "class"} for overrides in definitions)


def _units(items: Sequence[pytest.Item]) -> list[list[pytest.Item]]:
    """Return the groups of tests that stay together, the longest first. Those of a file can share a cluster."""
    shared: dict[Path, list[pytest.Item]] = defaultdict(list)
    units = []
    for item in items:
        if _shares_a_fixture(item):
            shared[item.path].append(item)
        else:
            units.append([item])
    return sorted([*shared.values(), *units], key=seconds_of, reverse=True)


def _pieces(unit: list[pytest.Item]) -> list[list[pytest.Item]]:
    """Divide a unit that would keep one worker busy for longer than a part may take."""
    count = min(len(unit), math.ceil(seconds_of(unit) / _MAX_UNIT_SECONDS))
    return [unit[first::count] for first in range(count)] if count > 1 else [unit]


def _deal(units: Sequence[list[pytest.Item]], count: int) -> list[list[pytest.Item]]:
    """Give each unit to the share that has the least to do."""
    shares: list[list[pytest.Item]] = [[] for _ in range(count)]
    loads = [0.0] * count
    for unit in units:
        index = loads.index(min(loads))
        shares[index] += unit
        loads[index] += seconds_of(unit)
    return shares


def in_other_parts(items: Sequence[pytest.Item], part: str) -> set[pytest.Item]:
    """Return the tests that ``--part`` leaves out. With one seed, each test is in exactly one part."""
    number, count = _parse_part(part)
    pieces = sorted((piece for unit in _units(items) for piece in _pieces(unit)), key=seconds_of, reverse=True)
    return set(items).difference(_deal(pieces, count)[number - 1])


def shared_out(items: Sequence[pytest.Item], workers: int) -> list[pytest.Item]:
    """Order the tests so that each worker begins with the longest of its share, and all end together.

    Each worker gets the same number of consecutive tests at first. One that is done takes from the end of another's.
    """
    size = len(items) // workers
    short = [item for item in items if not is_live(item)]
    shares = _deal(_units([item for item in items if is_live(item)]), workers)
    for share in shares:
        short[:0] = share[size:]
        del share[size:]
    for share in shares:
        missing = size - len(share)
        share.extend(short[:missing])
        del short[:missing]
    return [*(item for share in shares for item in share), *short]


class _Stopwatch:
    """Adds up the phases of each test, and writes the file at the end."""

    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()
        self._unfinished: set[str] = set()
        self._live: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if not report.passed:
            self._unfinished.add(report.nodeid)
        if "cluster" in report.keywords:
            self._live.add(report.nodeid)

    def pytest_sessionfinish(self) -> None:
        stored = defaultdict(dict, _stored())
        for name, group in groupby(sorted(self._seconds.keys() - self._unfinished, key=function_of), function_of):
            cases = list(group)
            mean = sum(self._seconds[case] for case in cases) / len(cases)
            file, _, function = name.partition("::")
            if mean >= _MIN_STORED_SECONDS or cases[0] in self._live:
                stored[file][function] = round(mean, 1)
        FILE.write_text(json.dumps(_of_existing_tests(stored), indent=1, sort_keys=True) + "\n")


def _of_existing_tests(stored: dict[str, dict[str, float]]) -> dict[str, dict[str, float]]:
    kept = {}
    for file, functions in stored.items():
        path = FILE.parents[1] / file
        source = path.read_text(encoding="utf-8") if path.exists() else ""
        if existing := {name: seconds for name, seconds in functions.items() if f"def {name}(" in source}:
            kept[file] = existing
    return kept
