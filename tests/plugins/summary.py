"""The last lines of a run: clusters that were started or made again, and tests that could not run."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--summary-file", type=Path, help="append the last lines of the run to this file")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> Generator[None]:
    yield
    stats = terminalreporter.stats
    reports = [each for group in stats.values() for each in group]
    lines = [f"{each.nodeid}: {note}" for each in reports for note in getattr(each, "notes", ())]
    lines.append(f"Clusters started: {sum(getattr(each, 'clusters', 0) for each in reports)}")
    lines += _skipped(stats.get("skipped", []))
    for line in lines:
        terminalreporter.write_line(line)
    if config.option.summary_file is not None and not hasattr(config, "workerinput"):
        failed = [f"FAILED: {each.nodeid}" for kind in ("failed", "error") for each in stats.get(kind, ())]
        counts = f"{len(stats.get('passed', ()))} passed, {len(failed)} failed, {len(stats.get('skipped', ()))} skipped"
        with config.option.summary_file.open("a") as file:
            file.writelines(f"{line}\n" for line in (counts, *failed, *lines))


def _skipped(reports: list[pytest.TestReport]) -> Iterator[str]:
    groups: dict[str, Counter[str]] = defaultdict(Counter)
    for each in reports:
        groups[each.longrepr[2].removeprefix("Skipped: ")][each.nodeid.partition("::")[0]] += 1
    for reason, files in sorted(groups.items()):
        yield f"NOT RUN: {', '.join(f'{file} ({count})' for file, count in sorted(files.items()))}: {reason}"
