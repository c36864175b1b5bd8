"""A report replaces its target at once, and a kill leaves no part of it."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from symphony_doctor.output.terminal import output

_KILLED_WRITER = """
import os, pathlib, signal, sys
from symphony_doctor.output.terminal.output import replace_file
with replace_file(pathlib.Path(sys.argv[1])) as file:
    file.write(b"new")
    file.flush()
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_a_kill_leaves_only_the_former_file(tmp_path: Path) -> None:
    target = tmp_path / "report"
    target.write_text("old")
    assert subprocess.run([sys.executable, "-c", _KILLED_WRITER, target], check=False).returncode == -signal.SIGKILL
    assert (list(tmp_path.iterdir()), target.read_text()) == ([target], "old")


@pytest.mark.parametrize("has_unnamed_files", [True, False])
def test_the_new_file_is_whole_and_private(tmp_path: Path, monkeypatch, has_unnamed_files) -> None:
    if not has_unnamed_files:
        monkeypatch.delattr("os.O_TMPFILE")
    target = tmp_path / "report"
    target.write_text("old")
    with output.replace_file(target) as file:
        file.write(b"new")
    assert (list(tmp_path.iterdir()), target.read_text(), target.stat().st_mode & 0o777) == ([target], "new", 0o600)
