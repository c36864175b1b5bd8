"""The two sets of programs with which the scripts of the package must work."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

_BUSYBOX = shutil.which("busybox")

TOOLS = ("dash", pytest.param("busybox", marks=pytest.mark.skipif(not _BUSYBOX, reason="no BusyBox")))
"""The parameters of a test: dash with the GNU tools, and the shell and the tools of BusyBox."""


def install_tools(tools: str, folder: Path) -> dict[str, str]:
    """Link one of the ``TOOLS`` into a folder, and return an environment that has the folder first in its PATH."""
    folder.mkdir(exist_ok=True)
    if tools == "busybox":
        for program in subprocess.check_output([_BUSYBOX, "--list"], text=True).split():
            (folder / program).symlink_to(_BUSYBOX)
    else:
        (folder / "sh").symlink_to(shutil.which("dash") or "/bin/sh")
    return {"PATH": f"{folder}:/usr/bin:/bin"}
