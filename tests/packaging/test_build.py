"""The build of a release checks its needs first and can be repeated; an installation names its commit."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from symphony_doctor.cli import main
from tests.support.tools import tool

TREE = Path(__file__).parents[2]


def release(target: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Start the build where it has no program and no package."""
    command = [sys.executable, "-S", str(TREE / "tools" / "release.py"), str(target), *options]
    return subprocess.run(command, env={"PATH": "/nonexistent"}, capture_output=True, text=True, check=False)


def test_all_that_is_missing_is_named_before_anything_is_written(tmp_path: Path) -> None:
    done = release(tmp_path / "dist")

    assert done.returncode == 1
    assert [line.split()[0] for line in done.stderr.splitlines()] == ["Cannot", "git", "micromamba", "nfpm", "Python"]
    assert not (tmp_path / "dist").exists()
    assert "nfpm" not in release(tmp_path / "dist", "--no-packages").stderr


def test_a_folder_with_other_files_is_refused(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").touch()

    assert "contains notes.txt" in release(tmp_path).stderr


def test_a_second_build_replaces_the_files_of_the_first(tmp_path: Path) -> None:
    for version in ("1", "2"):
        (built := tmp_path / version).mkdir()
        (built / f"symphony_doctor-{version}.whl").touch()
        (built / "SHA256SUMS").write_text(version)
        tool("release").replace_files(tmp_path / "dist", built)

    found = {each.name: each.read_text() for each in (tmp_path / "dist").iterdir()}
    assert found == {"symphony_doctor-2.whl": "", "SHA256SUMS": "2"}


@pytest.mark.parametrize(
    ("record", "commit"),
    [
        (json.dumps({"vcs_info": {"vcs": "git", "commit_id": "0c31519b8f6e4d77"}}), "0c31519b8f6e"),
        (json.dumps({"dir_info": {}}), "unknown"),
        ("{", "unknown"),
    ],
)
def test_an_installation_from_a_git_url_names_its_commit(
    record: str, commit: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (notes := tmp_path / "symphony_doctor-1.0.dist-info").mkdir()
    (notes / "direct_url.json").write_text(record)
    monkeypatch.setattr(main, "__file__", str(tmp_path / "symphony_doctor" / "cli" / "main.py"))

    assert main.build_details("$Format:%H$").startswith(f"commit {commit}, ")
