"""What names a build, and how a release finds its changes."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from symphony_doctor.cli.main import build_details
from symphony_doctor.diagnosis.engine import providers

TREE = Path(__file__).parents[2]


def test_a_build_names_its_commit_and_kind(monkeypatch: pytest.MonkeyPatch) -> None:
    assert build_details("0c31519b8f6e4d").startswith("commit 0c31519b8f6e, Python package, Python 3.")
    assert build_details("$Format:%H$").startswith("commit unknown, ")

    monkeypatch.setattr(sys, "frozen", True, raising=False)
    assert ", executable file, " in build_details("0c31519b8f6e4d")


def test_the_executable_file_has_no_checks_of_others(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    archive.touch()
    monkeypatch.setattr(sys, "path", [str(archive)])
    monkeypatch.setattr("importlib.metadata.entry_points", lambda **_: ())
    assert providers.installed_providers() == ()

    monkeypatch.setattr(sys, "executable", str(archive))
    assert [each.module for each in providers.installed_providers()] == [providers.GROUP]


def test_release_notes_are_the_section_of_the_version() -> None:
    pytest.importorskip("cyclonedx", reason="the dependency group release is not installed")
    from tools.release import changes

    log = "# Changelog\n\n## Unreleased\n\n- new\n\n## [0.2.0] - 2027-01-01\n\n- old\n\n## 0.1.0\n"
    assert changes("0.2.0", log) == "- old\n"
    assert changes("0.3.0", log) == "- new\n"


def test_the_executable_file_contains_the_versions_that_are_tested() -> None:
    def versions(name: str) -> dict[str, str]:
        text = (TREE / "requirements" / name).read_text()
        return dict(re.findall(r"^([\w.-]+)==([^\s;]+)", text, re.MULTILINE))

    tested = versions("ci.lock")
    packed = versions("executable.lock")
    assert packed
    assert packed == {name: tested[name] for name in packed}
