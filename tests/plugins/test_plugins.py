"""The plugins of this suite, on small suites that pytest runs in a copy of its configuration."""

from __future__ import annotations

import json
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

@pytest.mark.cluster
@pytest.mark.safety_case(kill="late")
@pytest.mark.parametrize("kill", ["early", "late"])
def test_killed(kill): pass
"""

TABLE = """
import pytest
from hypothesis import given, strategies

@pytest.mark.quick_cases(2)
@pytest.mark.parametrize("number", range(4))
def test_table(number): pass

@given(strategies.integers())
def test_property(number): pass
"""

DRAWN = """
import pytest

pytestmark = pytest.mark.cluster

@pytest.mark.safety_case(version="a", sequel="undone")
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", "abcdefgh")
@pytest.mark.parametrize("sequel", ["continued", "undone"])
def test_stopped(version, sequel): pass
"""

TIMED = """
import time
import pytest

pytestmark = pytest.mark.cluster

@pytest.fixture(scope="module")
def shared(): pass

def test_long(): time.sleep(1)
def test_first(shared): pass
def test_second(shared): pass
def test_short(): pass
"""

SKIPPED = """
import pytest

@pytest.mark.parametrize("number", [1, 2])
def test_containers(number): pytest.skip("there is no Docker")

@pytest.mark.safety
@pytest.mark.skipif(True, reason="hosts need sshd")
def test_hosts(): pass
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
    for text in ("{", sound, "{"):
        file.write_text(text)
        doctor("run", *Doctor(lab).arguments("files"), is_new=True)
    file.write_text(sound)
    assert ending == "passes"
"""


def run_suite(root: Path, source: str, *arguments: str, folder: str = "integration") -> list[str]:
    """Run one module of tests, and return the lines of the output."""
    if not (root / "tests").exists():
        shutil.copytree(ROOT / "tests", root / "tests", ignore=shutil.ignore_patterns("test_*", "unit", "fuzz"))
        shutil.copy(ROOT / "pyproject.toml", root)
        (root / "tools").symlink_to(ROOT / "tools")
    (root / "tests" / folder).mkdir(exist_ok=True)
    (root / "tests" / folder / "test_own.py").write_text(source)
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


def selected_by(root: Path, source: str, *arguments: str, folder: str = "integration") -> list[str]:
    """Return the cases that would run."""
    lines = run_suite(root, source, "--collect-only", *arguments, folder=folder)
    return re.findall(r"::test_(\S+)", " ".join(lines))


@pytest.mark.parametrize(
    ("arguments", "selected"),
    [
        (["-m", "quick"], ["chosen"]),
        (["-m", "extended"], ["plain"]),
        (["-m", "thorough"], ["live", "killed[early]"]),
        (["-m", "safety"], ["killed[late]"]),
        ([], ["plain", "chosen", "killed[late]"]),
        (["tests/integration/test_own.py"], ["plain", "live", "chosen", "killed[early]", "killed[late]"]),
    ],
)
def test_each_test_has_one_stage(arguments: list[str], selected: list[str], tmp_path: Path) -> None:
    assert selected_by(tmp_path, STAGED, *arguments) == selected


def test_a_large_table_has_some_quick_cases_and_a_property_none(tmp_path: Path) -> None:
    stages = [selected_by(tmp_path, TABLE, "-m", stage, folder="unit") for stage in ("quick", "extended")]
    assert stages == [["table[0]", "table[2]"], ["table[1]", "table[3]", "property"]]


def test_a_seed_draws_one_version_for_each_other_value(tmp_path: Path) -> None:
    first, again, other = (selected_by(tmp_path, DRAWN, "-m", "thorough", "--seed", seed) for seed in "114")
    assert [case.partition("-")[0] for case in first] == ["stopped[continued", "stopped[undone"]
    assert first == again != other
    assert len(selected_by(tmp_path, DRAWN, "-m", "thorough", "--seed", "all")) == 15


def test_workers_share_the_printed_seed_and_it_repeats_the_draw(tmp_path: Path) -> None:
    output = "\n".join(run_suite(tmp_path, DRAWN, "-m", "thorough", "-n", "2", "-rp"))
    (seed,) = re.findall(r"drawn with --seed (\d+)", output)
    passed = re.findall(r"PASSED \S+::test_(\S+)", output)
    assert sorted(passed) == selected_by(tmp_path, DRAWN, "-m", "thorough", "--seed", seed) != []


def test_stored_durations_divide_the_tests_into_parts(tmp_path: Path) -> None:
    run_suite(tmp_path, TIMED, "-m", "thorough", "--store-durations")
    file = tmp_path / "tests" / "durations.json"
    stored = json.loads(file.read_text())
    assert [(name, list(tests)) for name, tests in stored.items()] == [
        ("tests/integration/test_own.py", ["test_first", "test_long", "test_second", "test_short"])
    ]

    seconds = {"test_long": 50, "test_first": 20, "test_second": 20, "test_short": 5}
    file.write_text(json.dumps({"tests/integration/test_own.py": seconds}))
    parts = [selected_by(tmp_path, TIMED, "-m", "thorough", "--part", part) for part in ("1/2", "2/2")]
    assert parts == [["long"], ["first", "second", "short"]]

    seconds |= {"test_first": 500, "test_second": 500}
    file.write_text(json.dumps({"tests/integration/test_own.py": seconds}))
    parts = [selected_by(tmp_path, TIMED, "-m", "thorough", "--part", part) for part in ("1/2", "2/2")]
    assert parts == [["long", "first"], ["second", "short"]]
    assert "expected K/N" in " ".join(run_suite(tmp_path, TIMED, "--part", "3/2"))


@pytest.mark.parametrize("is_ci", [True, False])
def test_a_skipped_safety_test_fails_in_ci_as_root(tmp_path, monkeypatch, is_ci) -> None:
    monkeypatch.setenv("CI", str(is_ci).lower())
    lines = run_suite(tmp_path, SKIPPED, "-m", "safety or extended")
    must_run = is_ci and os.geteuid() == 0
    assert lines[-1].startswith("2 skipped, 1 error" if must_run else "3 skipped"), lines
    assert any("but was skipped: hosts need sshd" in line for line in lines) == must_run


def test_the_last_lines_name_what_could_not_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYMPHONY_DOCTOR_TESTS_SUMMARY", "summary.txt")
    lines = run_suite(tmp_path, SKIPPED, "-n", "1", "-m", "extended")
    expected = "NOT RUN: tests/integration/test_own.py (2): there is no Docker"
    assert lines[-2] == expected
    summary = (tmp_path / "summary.txt").read_text().splitlines()
    assert summary == ["0 passed, 0 failed, 2 skipped", "Clusters started: 0", expected]


def test_the_summary_has_the_first_line_of_each_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SYMPHONY_DOCTOR_TESTS_SUMMARY", "summary.txt")
    run_suite(tmp_path, r'def test_fails(): assert False, "the verdict\nthe screens"', "-n", "1")
    summary = (tmp_path / "summary.txt").read_text().splitlines()
    assert summary[1] == "FAILED: tests/integration/test_own.py::test_fails: AssertionError: the verdict"


@pytest.mark.cluster
@pytest.mark.extended
def test_a_failed_test_keeps_its_evidence_and_a_passed_one_is_recorded(tmp_path: Path) -> None:
    lines = run_suite(tmp_path, LIVE, "-m", "records", "--record")
    assert "Clusters started: 2" in lines

    (kept,) = (tmp_path / "test-failures").iterdir()
    assert lines[-4].endswith(f"[fails]: its evidence is in {kept}")
    assert lines[-5].endswith("[fails]: root causes of its last report: CF001 (node1)")
    assert "assert 'fails' == 'passes'" in (kept / "failure.txt").read_text()
    assert any("Server is ready" in each.read_text() for each in kept.rglob("*.log"))
    # the fault had ended when the test failed
    assert "CF001" not in diagnose_bundle(kept / "afterwards-1.tar.gz").codes
    assert [each[0] for each in roots(Recording(kept / "recording").diagnose("001").report)] == ["CF001"]

    (recorded,) = (tmp_path / "fixtures" / "recordings" / "checks").iterdir()
    assert recorded.name == "cf001_fault-passes"
    assert Recording(recorded).record["verdicts"] == {"CF001-found": ["error on node1"], "CF001-passed": []}
