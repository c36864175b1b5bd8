"""Puts each test into one stage: ``quick``, ``extended`` or ``thorough``. See docs/development/testing.md."""

from __future__ import annotations

from collections.abc import Generator
from itertools import groupby, islice
from pathlib import Path

import pytest

from tests.plugins.live import is_live

STAGES = ("quick", "extended", "thorough")
_QUICK_FOLDERS = ("tests/unit/", "tests/recorded/")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """For ``-m quick``, skip files without such a test. Each worker would compile and import them."""
    if config.option.markexpr != "quick" or not collection_path.match("test_*.py"):
        return None
    is_quick = any(collection_path.is_relative_to(config.rootpath / each) for each in _QUICK_FOLDERS)
    return None if is_quick or "mark.quick" in collection_path.read_text(encoding="utf-8") else True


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
    """Without ``-m``, run thorough tests only from files that the command line names."""
    yield
    if not config.option.markexpr:
        named = {(config.invocation_params.dir / each.partition("::")[0]).resolve() for each in config.args}
        left_out = {each for each in items if each.get_closest_marker("thorough") and each.path not in named}
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [each for each in items if each not in left_out]
    if hasattr(config, "workerinput"):
        items[:] = _shared_out(items, config.workerinput["workercount"])


def _shared_out(items: list[pytest.Item], workers: int) -> list[pytest.Item]:
    """Give every worker a share of the live tests, and after these one of the short ones.

    Workers get consecutive tests at first, and take from the end of each other's when they are done. So all of them
    work until the end, and waiting for servers overlaps with work from the beginning.
    """
    shares: list[list[pytest.Item]] = [[] for _ in range(workers)]
    # a file stays whole, as its tests can share a cluster
    files = [list(group) for _, group in groupby(filter(is_live, items), lambda item: item.path)]
    # changes under load take the longest, so they begin first
    for file in sorted(files, key=lambda file: (file[0].path.parent.name != "untidy", -len(file))):
        min(shares, key=len).extend(file)
    rest = (item for item in items if not is_live(item))
    for share in shares:
        share.extend(islice(rest, max(0, len(items) // workers - len(share))))
    return [*(item for share in shares for item in share), *rest]
