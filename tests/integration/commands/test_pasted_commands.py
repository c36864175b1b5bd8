"""A command that the doctor offers runs in the shell that started it, however the doctor was called."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.program import PROGRAM


def shell(line: str, folder: Path) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": f"{folder}/bin:/usr/bin:/bin", "HOME": str(folder)}
    return subprocess.run(
        ["/bin/sh", "-c", line], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize(
    ("link", "typed", "offered"),
    [
        ("bin/symphony-doctor", "symphony-doctor", "symphony-doctor"),
        ("bin/symphony-doctor", str(PROGRAM), "symphony-doctor"),
        ("bin/doctor", "doctor", "doctor"),
        ("doctor-x86_64", "./doctor-x86_64", "{folder}/doctor-x86_64"),
        ("my venv/symphony-doctor", "'my venv/symphony-doctor'", "'{folder}/my venv/symphony-doctor'"),
        ("unused", f"{sys.executable} -m symphony_doctor", f"{sys.executable} -m symphony_doctor"),
    ],
    ids=["on PATH", "on PATH, by its path", "renamed", "relative", "with a space", "module"],
)
def test_the_offered_line_runs_from_any_directory(tmp_path: Path, link: str, typed: str, offered: str) -> None:
    (tmp_path / link).parent.mkdir(exist_ok=True)
    (tmp_path / link).symlink_to(PROGRAM)

    (line,) = re.findall("`(.+)`", shell(f"{typed} fix undo --journal {tmp_path}/j", tmp_path).stderr)

    assert line == f"{offered.format(folder=tmp_path)} fix log --journal {tmp_path}/j"
    assert shell(f"cd /; {line}", tmp_path).returncode == 0


def test_another_program_of_the_same_name_is_not_offered(tmp_path: Path) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/symphony-doctor").symlink_to("/bin/false")

    assert f"`{PROGRAM} fix log`" in shell(f"{PROGRAM} fix undo", tmp_path).stderr
