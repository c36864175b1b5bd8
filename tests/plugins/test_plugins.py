"""The plugins of this suite, on small suites that pytest runs in a copy of its configuration."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.diagnosing import roots
from tests.support.recordings import Recording, diagnose_bundle
from tests.support.tools import ROOT

STAGED = """
import pytest

def test_plain(): pass

@pytest.mark.cluster
def test_live(): pass

@pytest.mark.cluster
@pytest.mark.quick
def test_chosen(): pass
"""

SKIPPED = """
import pytest

@pytest.mark.parametrize("number", [1, 2])
def test_containers(number): pytest.skip("there is no Docker")
"""

LIVE = """
import pytest
from tests.support.diagnosing import Doctor
from tests.support.program import doctor

@pytest.mark.cluster
@pytest.mark.parametrize("ending", ["passes", "fails"])
def test_cf001_fault(start, ending):
    lab = start(nodes=1)
    file = lab.nodes[0].directory / "symphony.config"
    sound = file.read_text()
    for text in ("{", sound):
        file.write_text(text)
        doctor("run", *Doctor(lab).arguments("files"), is_new=True)
    assert ending == "passes"
"""


def run_suite(root: Path, source: str, *arguments: str) -> list[str]:
    """Run one module of integration tests, and return the lines of the output."""
    shutil.copytree(ROOT / "tests", root / "tests", ignore=shutil.ignore_patterns("test_*", "unit", "fuzz"))
    shutil.copy(ROOT / "pyproject.toml", root)
    (root / "tools").symlink_to(ROOT / "tools")
    (root / "tests" / "integration" / "test_own.py").write_text(source)
    outer = ("PYTEST_ADDOPTS", "SYMPHONY_DOCTOR_RECORDINGS", "SYMPHONY_DOCTOR_FAILURES")
    done = subprocess.run(
        [sys.executable, "-P", "-m", "pytest", "--quiet", f"--basetemp={root / 'temporary'}", *arguments],
        cwd=root,
        env={name: value for name, value in os.environ.items() if name not in outer},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    return (done.stdout + done.stderr).splitlines()


@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        (["-m", "quick"], ["chosen"]),
        (["-m", "extended"], ["plain"]),
        (["-m", "thorough"], ["live"]),
        ([], ["plain", "chosen"]),
        (["tests/integration/test_own.py"], ["plain", "live", "chosen"]),
    ],
)
def test_each_test_has_one_stage(arguments: list[str], selected: list[str], tmp_path: Path) -> None:
    lines = run_suite(tmp_path, STAGED, "--collect-only", *arguments)
    assert re.findall(r"::test_(\w+)", " ".join(lines)) == selected, lines


def test_the_last_lines_name_what_could_not_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYMPHONY_DOCTOR_TESTS_SUMMARY", "summary.txt")
    lines = run_suite(tmp_path, SKIPPED, "-n", "1")
    expected = "NOT RUN: tests/integration/test_own.py (2): there is no Docker"
    assert lines[-2] == expected
    summary = (tmp_path / "summary.txt").read_text().splitlines()
    assert summary == ["0 passed, 0 failed, 2 skipped", "Clusters started: 0", expected]


@pytest.mark.cluster
@pytest.mark.extended
def test_a_failed_test_keeps_its_evidence_and_a_passed_one_is_recorded(tmp_path: Path) -> None:
    lines = run_suite(tmp_path, LIVE, "-m", "records", "--record")
    assert "Clusters started: 2" in lines

    (kept,) = (tmp_path / "test-failures").iterdir()
    assert lines[-3].endswith(f"[fails]: its evidence is in {kept}")
    assert "assert 'fails' == 'passes'" in (kept / "failure.txt").read_text()
    assert any("Server is ready" in each.read_text() for each in kept.rglob("*.log"))
    # the fault had ended when the test failed
    assert "CF001" not in diagnose_bundle(kept / "afterwards-1.tar.gz").codes
    assert [each[0] for each in roots(Recording(kept / "recording").diagnose("001").report)] == ["CF001"]

    (recorded,) = (tmp_path / "fixtures" / "recordings" / "checks").iterdir()
    assert recorded.name == "cf001_fault-passes"
    assert Recording(recorded).record["verdicts"] == {"CF001-found": ["error on node1"], "CF001-passed": []}
