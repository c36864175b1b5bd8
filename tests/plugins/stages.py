"""Puts each test into one stage: ``quick``, ``safety``, ``extended`` or ``thorough``.

See docs/development/testing.md.
"""

from __future__ import annotations

import math
import os
from collections import defaultdict
from collections.abc import Generator, Sequence
from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

from tests.plugins import draws, durations
from tests.plugins.live import is_live

STAGES = ("quick", "safety", "extended", "thorough")
_QUICK_FOLDERS = ("tests/unit/", "tests/recorded/")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """For ``-m STAGE``, skip the files that cannot have a test of it. Each worker would compile and import them."""
    stage = config.option.markexpr.partition(" and ")[0]
    if stage not in STAGES or " or " in config.option.markexpr or not collection_path.match("test_*.py"):
        return None
    source = collection_path.read_text(encoding="utf-8")
    is_quick = any(collection_path.is_relative_to(config.rootpath / each) for each in _QUICK_FOLDERS)
    is_possible = {
        "quick": is_quick,
        "safety": False,
        "extended": not is_quick or "mark.quick_cases" in source or "@given" in source,
        "thorough": "mark.cluster" in source,
    }
    return None if is_possible[stage] or f"mark.{stage}" in source else True


def _assign_stages(items: Sequence[pytest.Item]) -> None:
    """Give each test without a stage the default one. A live test must ask for its place in each commit's run."""
    beyond_quick = _beyond_quick_cases(items)
    for item in items:
        chosen = item.get_closest_marker("safety_case")
        if chosen and all(item.callspec.params[name] == value for name, value in chosen.kwargs.items()):
            item.add_marker("safety")
        stages = {marker.name for marker in item.iter_markers()}.intersection(STAGES)
        if len(stages) > 1:
            raise pytest.UsageError(f"{item.nodeid} is marked {' and '.join(sorted(stages))}; expected one stage")
        if stages:
            continue
        if is_live(item):
            item.add_marker("thorough")
        elif item.nodeid.startswith(_QUICK_FOLDERS) and item not in beyond_quick and not _is_property(item):
            item.add_marker("quick")
        else:
            item.add_marker("extended")


def _is_property(item: pytest.Item) -> bool:
    """Tell whether Hypothesis runs a test on a hundred examples or so."""
    return is_hypothesis_test(item.obj)


def _beyond_quick_cases(items: Sequence[pytest.Item]) -> set[pytest.Item]:
    """Return the cases of large tables that are not quick. ``quick_cases(N)`` keeps N, evenly spread."""
    tables: dict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        if item.get_closest_marker("quick_cases"):
            tables[draws.function_of(item.nodeid)].append(item)
    others = set()
    for cases in tables.values():
        (count,) = cases[0].get_closest_marker("quick_cases").args
        others.update(set(cases).difference(cases[:: math.ceil(len(cases) / count)]))
    return others


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """After ``-m`` and ``-k``, keep the drawn cases of the wanted part, and share them out among the workers."""
    _assign_stages(items)
    yield

    def deselect(left_out: set[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]

    if not config.option.markexpr:
        # thorough tests run only from files that the command line names
        named = {(config.invocation_params.dir / each.partition("::")[0]).resolve() for each in config.args}
        deselect({item for item in items if item.get_closest_marker("thorough") and item.path not in named})
    deselect(draws.not_drawn([item for item in items if not _is_named(item, config)]))
    if config.option.part:
        deselect(durations.in_other_parts(items, config.option.part))
    if hasattr(config, "workerinput"):
        items[:] = durations.shared_out(items, config.workerinput["workercount"])


def _is_named(item: pytest.Item, config: pytest.Config) -> bool:
    """Tell whether the command line names this very case."""
    return any(argument.endswith(f"::{item.name}") for argument in config.args)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a skipped safety test where .ci/run installs the programs: with ``CI=true``, as root."""
    report = yield
    must_run = item.get_closest_marker("safety") and os.environ.get("CI") == "true" and os.geteuid() == 0
    if must_run and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        report.outcome = "failed"
        report.longrepr = f"A safety test must run with CI=true, but was skipped: {reason}"
    return report
