"""Of the server versions and kill points of a thorough test, a seed draws those that run.

    @pytest.mark.drawn("version", "phase", count=2)

runs two combinations of these parameters for each value of the others. As ``pytestmark``, it draws the same values for
all tests of the file, so that they can share a cluster. ``--seed N`` repeats a draw; ``--seed all`` runs every case.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, TypeVar

import pytest

ALL = "all"
_MAX_SEED = 1_000_000

_Value = TypeVar("_Value")
_seed = ALL
_thorough_test = ""
"""The ID of the running test, if that is a thorough one. Other tests draw nothing."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seed", help=f"draws the server versions and kill points of thorough tests; `{ALL}` runs each")


def pytest_configure(config: pytest.Config) -> None:
    global _seed  # noqa: PLW0603 - helpers of tests draw too, and have no config
    is_worker = hasattr(config, "workerinput")
    _seed = config.workerinput["seed"] if is_worker else config.option.seed or str(random.randrange(_MAX_SEED))
    if _seed != ALL and not _seed.isdecimal():
        raise pytest.UsageError(f"--seed is {_seed!r}; expected a number or `{ALL}`")


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Give all workers the same seed: they must collect the same tests."""
    node.workerinput["seed"] = _seed


def pytest_runtest_setup(item: pytest.Item) -> None:
    global _thorough_test  # noqa: PLW0603
    _thorough_test = item.nodeid if item.get_closest_marker("thorough") else ""


def seed() -> str:
    """Return the seed of this run."""
    return _seed


def function_of(test_id: str) -> str:
    """Return the ID of a test without its parameters."""
    return test_id.partition("[")[0]


def some_of(values: Sequence[_Value], count: int) -> Sequence[_Value]:
    """Draw from the kill points or dropped responses that the running test finds."""
    if _seed == ALL or not _thorough_test or len(values) <= count:
        return values
    return random.Random(f"{_seed} {_thorough_test} {len(values)}").sample(values, count)


def not_drawn(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Return the thorough cases that do not run with this seed."""
    if _seed == ALL:
        return set()
    alternatives: dict[tuple[Any, ...], list[tuple[float, pytest.Item]]] = defaultdict(list)
    for item in items:
        owner, marker = next(item.iter_markers_with_node("drawn"), (None, None))
        if marker is None or not item.get_closest_marker("thorough") or not hasattr(item, "callspec"):
            continue
        parameters = item.callspec.params
        drawn = [parameters[name] for name in marker.args if name in parameters]
        others = [repr(value) for name, value in parameters.items() if name not in marker.args]
        lot = random.Random(f"{_seed} {function_of(owner.nodeid)} {drawn}").random()
        alternatives[marker.kwargs.get("count", 1), function_of(item.nodeid), *others].append((lot, item))

    left_out = set()
    for (count, *_), cases in alternatives.items():
        cases.sort(key=lambda case: case[0])
        left_out.update(item for _, item in cases[count:])
    return left_out
