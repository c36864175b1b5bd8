"""The man pages are those of the present commands, and man shows them without a warning."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest

from symphony_doctor.cli.main import COMMANDS, cli

ROOT = Path(__file__).parents[2]
MAN = shutil.which("man")
NAMES = ["symphony-doctor", *(f"symphony-doctor-{name}" for name in COMMANDS)]


def test_the_pages_are_up_to_date() -> None:
    # a command that another test has invoked keeps the help option of that context
    check = [sys.executable, str(ROOT / "tools" / "make_man.py"), "--check"]
    done = subprocess.run(check, capture_output=True, text=True, check=False, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout


def shown(path: Path) -> str:
    done = subprocess.run(
        [str(MAN), "-l", "--warnings", "-Tascii", path],
        capture_output=True, text=True, check=False, timeout=300, env={"MANWIDTH": "200", "PATH": "/usr/bin:/bin"},
    )  # fmt: skip
    assert (done.returncode, done.stderr) == (0, ""), path
    return " ".join(re.sub(r".\x08|\x1b\[[0-9;]*m", "", done.stdout).split())


@pytest.mark.skipif(MAN is None or shutil.which("groff") is None, reason="no man here")
@pytest.mark.parametrize("name", NAMES)
def test_man_shows_a_page_without_a_warning_and_with_every_option(name: str) -> None:
    text = shown(ROOT / "docs" / "man" / f"{name}.1")
    command = cli if name == "symphony-doctor" else cli.get_command(click.Context(cli), name[len("symphony-doctor-") :])
    assert command is not None
    for parameter in command.params:
        if isinstance(parameter, click.Option) and not parameter.hidden:
            assert all(option in text for option in parameter.opts), parameter.opts
