"""The last lines of a run: clusters that were started or made again, the seed, and tests that could not run."""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.plugins import draws

_FILE = os.environ.pop("SYMPHONY_DOCTOR_TESTS_SUMMARY", None)
"""Gets these lines too, for the end of .ci/run. Workers, and runs of pytest inside a test, do not inherit it."""

_MAX_ERROR_LENGTH = 600


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> Generator[None]:
    yield
    stats = terminalreporter.stats
    reports = [each for group in stats.values() for each in group]
    lines = [f"{each.nodeid}: {note}" for each in reports for note in getattr(each, "notes", ())]
    lines.append(f"Clusters started: {sum(getattr(each, 'clusters', 0) for each in reports)}")
    if any(isinstance(each, pytest.TestReport) and "thorough" in each.keywords for each in reports):
        lines.append(f"Server versions and kill points were drawn with --seed {draws.seed()}")
    lines += [f"KNOWN TO FAIL: {each.nodeid}: {each.wasxfail}" for each in stats.get("xfailed", ())]
    lines += _skipped(stats.get("skipped", []))
    for line in lines:
        terminalreporter.write_line(line)
    if _FILE:
        failed = [_failure(each) for kind in ("failed", "error") for each in stats.get(kind, ())]
        counts = f"{len(stats.get('passed', ()))} passed, {len(failed)} failed, {len(stats.get('skipped', ()))} skipped"
        with Path(_FILE).open("a") as file:
            file.writelines(f"{line}\n" for line in (counts, *failed, *lines))


def _failure(report: pytest.TestReport) -> str:
    """Return the test with the first line of its error: of a long log, a CI service may keep only the end."""
    crash = getattr(report.longrepr, "reprcrash", None)
    message = crash.message if crash else str(report.longrepr)
    first_line = message.partition("\n")[0]
    return f"FAILED: {report.nodeid}: {first_line[:_MAX_ERROR_LENGTH]}"


def _skipped(reports: list[pytest.TestReport]) -> Iterator[str]:
    groups: dict[str, Counter[str]] = defaultdict(Counter)
    for each in reports:
        groups[each.longrepr[2].removeprefix("Skipped: ")][each.nodeid.partition("::")[0]] += 1
    for reason, files in sorted(groups.items()):
        yield f"NOT RUN: {', '.join(f'{file} ({count})' for file, count in sorted(files.items()))}: {reason}"
