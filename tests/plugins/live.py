"""Taps the evidence of live tests, and counts their clusters."""

from __future__ import annotations

import logging
import os
import re
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

from symphony_doctor.lab.attempts import ATTEMPTS
from tests.support.evidence import Evidence
from tests.support.startup import evidence_tap

EVIDENCE = pytest.StashKey[Evidence]()
_NOTES = pytest.StashKey[list[str]]()


class _Attempts(logging.Handler):
    """Keeps why labs were made again, until the report of the test takes it."""

    def __init__(self) -> None:
        super().__init__()
        self.reasons: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.reasons.append(record.getMessage()[:300])


_MADE_AGAIN = _Attempts()


def is_live(item: pytest.Item) -> bool:
    """Tell whether a test starts real servers."""
    return item.get_closest_marker("cluster") is not None


def _is_tapped(item: pytest.Item) -> bool:
    """Include the tests on the files of a stopped cluster: the first of them starts it."""
    return is_live(item) or "origin" in item.fixturenames


def note(item: pytest.Item, text: str) -> None:
    """Add a line about a live test to the end of the run."""
    item.stash.setdefault(_NOTES, []).append(text)


def folder_name(text: str) -> str:
    """Return the name of a test as that of a folder."""
    return re.sub(r"[^\w.]+", "-", text.removeprefix("test_"), flags=re.ASCII).strip("-")[-200:]


def pytest_configure(config: pytest.Config) -> None:
    folder = tempfile.TemporaryDirectory(prefix="evidence-")
    config.add_cleanup(folder.cleanup)
    config.stash[EVIDENCE] = Evidence(Path(folder.name))
    ATTEMPTS.setLevel(logging.INFO)
    ATTEMPTS.addHandler(_MADE_AGAIN)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    if not _is_tapped(item):
        return (yield)
    evidence = item.config.stash[EVIDENCE]
    os.environ[evidence_tap.VARIABLE] = str(evidence.folder)
    try:
        return (yield)
    finally:
        del os.environ[evidence_tap.VARIABLE]
        evidence.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Put the clusters into the report, which a worker sends to the main process."""
    report = yield
    if report.when == "teardown" and _is_tapped(item):
        report.clusters = len(item.config.stash[EVIDENCE].labs())
        report.notes = [*_MADE_AGAIN.reasons, *item.stash.get(_NOTES, ())]
        _MADE_AGAIN.reasons = []
    return report
