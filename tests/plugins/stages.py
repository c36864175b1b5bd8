"""Puts each test into one stage: ``quick``, ``safety``, ``extended`` or ``thorough``.

See docs/development/testing.md.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path

import pytest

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
    defaults = {"quick" if is_quick else "extended", *(["thorough"] if "mark.cluster" in source else [])}
    return None if stage in defaults or f"mark.{stage}" in source else True


def pytest_itemcollected(item: pytest.Item) -> None:
    """Give a test without a stage the default one. A live test must ask for its place in each commit's run."""
    stages = {each.name for each in item.iter_markers()}.intersection(STAGES)
    if len(stages) > 1:
        raise pytest.UsageError(f"{item.nodeid} is marked {' and '.join(sorted(stages))}; expected one stage")
    if not stages:
        is_quick = item.nodeid.startswith(_QUICK_FOLDERS)
        item.add_marker("thorough" if is_live(item) else "quick" if is_quick else "extended")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """After ``-m`` and ``-k``, keep the drawn cases of the wanted part, and share them out among the workers."""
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
