"""``--record``: live tests save their evidence for the tests in tests/recorded."""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

import pytest

from symphony_doctor.sources.observation import Snapshot
from tests.plugins.live import EVIDENCE, folder_name, is_live, note
from tests.support import recordings
from tests.support.recorded_proofs import choose
from tests.support.tools import tool


class Recorder:
    """Collects the samples of one recording."""

    def __init__(self, item: pytest.Item) -> None:
        self._item = item
        self._snapshots: dict[str, Snapshot] = {}

    def keep(self, name: str) -> None:
        """Take the evidence of the doctor's last run as the bundle of that name."""
        if self._item.config.option.record:
            self._snapshots[name] = self._item.config.stash[EVIDENCE].diagnoses()[-1].snapshot

    def save(self, name: str, **facts: object) -> None:
        """Write the recording, whatever the doctor has reported."""
        if self._item.config.option.record:
            recordings.save(self._item.config.option.record_in / name, self._item.nodeid, self._snapshots, **facts)


@pytest.fixture
def recorder(request: pytest.FixtureRequest) -> Recorder:
    return Recorder(request.node)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", action="store_true", help="replace the recordings of the live tests that run")
    parser.addoption("--record-in", type=Path, default=recordings.FOLDER, metavar="DIR", help="save them there instead")


def _proofs(item: pytest.Function) -> list[tuple[str, str]]:
    return tool("proofs").proven_by(item.originalname) if is_live(item) else []


def pytest_itemcollected(item: pytest.Function) -> None:
    if "recorder" in item.fixturenames or _proofs(item):
        item.add_marker(pytest.mark.records)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Generator[None]:
    """Record the proof of a check. Its verdict counts only if the test has passed."""
    yield
    if not item.config.option.record or not (proofs := _proofs(item)):
        return
    chosen = list(choose(proofs, item.config.stash[EVIDENCE].diagnoses()))
    verdicts = {name: lines for name, _, lines in chosen}
    if chosen:
        snapshots = {name: snapshot for name, snapshot, _ in chosen}
        folder = item.config.option.record_in / "checks" / folder_name(item.name)
        recordings.save(folder, item.nodeid, snapshots, verdicts=verdicts)
    for code, kind in proofs:
        if f"{code}-{'found' if kind == 'fault' else 'passed'}" not in verdicts:
            note(item, f"{code} is not recorded: no bundle gives the result of the live run")
