"""Keeps the bundles and the server logs of a failed live test: a rare failure may never come again."""

from __future__ import annotations

import os
import shutil
from collections.abc import Generator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.plugins.live import EVIDENCE, folder_name, is_live, note
from tests.support import recordings
from tests.support.diagnosing import Doctor
from tests.support.program import doctor
from tests.support.tools import ROOT

FOLDER = Path(os.environ.get("SYMPHONY_DOCTOR_FAILURES") or ROOT / "test-failures")
_MAX_SAMPLES = 20

_labs: dict[Path, Lab] = {}
"""The labs of the present test, and those that still run, as for all tests of a module."""


def pytest_configure() -> None:
    initialize = Lab.__init__

    def register(lab: Lab, *arguments: object) -> None:
        initialize(lab, *arguments)
        _labs[lab.root] = lab

    Lab.__init__ = register


def _is_running(lab: Lab) -> bool:
    return any(node.pid is not None for node in lab.nodes)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and is_live(item):
        folder = FOLDER / f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}-{folder_name(item.name)}"
        _keep(item, report, folder)
        note(item, f"its evidence is in {folder}")
    if report.when == "teardown":
        for root in [root for root, lab in _labs.items() if not _is_running(lab)]:
            del _labs[root]
    return report


def _keep(item: pytest.Function, report: pytest.TestReport, folder: Path) -> None:
    def output(_item: pytest.Function, folder: Path) -> None:
        folder.mkdir(mode=0o700, parents=True)
        (folder / "failure.txt").write_text(f"{report.longreprtext}\n{report.capstdout}", errors="backslashreplace")

    for part in (output, _root_causes, _samples, _logs, _bundles):
        try:
            part(item, folder)
        except Exception as error:  # noqa: BLE001 - it must cost neither the other parts nor the test's own failure
            note(item, f"cannot keep its {part.__name__.strip('_')}: {error!r:.300}")


def _root_causes(item: pytest.Function, _folder: Path) -> None:
    """Name the root causes of the last report in the summary: a CI service may keep the log, but not the folder."""
    reports = [each.findings for each in item.config.stash[EVIDENCE].diagnoses() if each.findings is not None]
    if not reports:
        return
    causes = [f"{code} ({', '.join(nodes)})" for code, _severity, nodes, _id, cause in reports[-1] if cause is None]
    note(item, f"root causes of its last report: {', '.join(dict.fromkeys(causes)) or 'none'}")


def _samples(item: pytest.Function, folder: Path) -> None:
    numbered = list(enumerate(item.config.stash[EVIDENCE].diagnoses(), 1))[-_MAX_SAMPLES:]
    if numbered:
        recordings.save(folder / "recording", item.nodeid, {f"{number:03}": each.snapshot for number, each in numbered})


def _logs(item: pytest.Function, folder: Path) -> None:
    """Copy the logs of all labs, and of servers that the test has started by other means."""
    for lab in _labs.values():
        if hasattr(lab, "save_journals"):
            lab.save_journals()
    base = item.config._tmp_path_factory.getbasetemp()
    own = [each for each in item.funcargs.values() if isinstance(each, Path) and each.is_relative_to(base)]
    for root in {*_labs, *item.config.stash[EVIDENCE].labs(), *own}:
        # not deeper: below are the stores, and the root directories of hosts
        for path in (each for depth in range(3) for each in root.glob(f"{'*/' * depth}*.log") if each.is_file()):
            target = folder / "logs" / path.relative_to(base if path.is_relative_to(base) else path.anchor)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, target)


def _bundles(_item: pytest.Function, folder: Path) -> None:
    """Collect a whole bundle of each lab. A test can fail without having run the doctor."""
    for number, lab in enumerate((each for each in _labs.values() if each.root.exists()), 1):
        access = Doctor(lab).arguments("both" if _is_running(lab) else "files")
        output = folder / f"afterwards-{number}.tar.gz"
        done = doctor("bundle", "collect", *access, "--samples", "1", "--output", output, within=60)
        assert output.exists(), done.err
