"""The files of the release in the folder SYMPHONY_DOCTOR_RELEASE, installed on a node as docs/install.md says."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from symphony_doctor import __version__
from tests.support.how_to import Documented

from .lab import METRICS, lab_of_hosts
from .machine import HOME

RELEASE = os.environ.get("SYMPHONY_DOCTOR_RELEASE", "")

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(not RELEASE, reason="SYMPHONY_DOCTOR_RELEASE does not name the files of a release"),
    pytest.mark.skipif(not shutil.which("apt"), reason="the hosts have no apt"),
]


def test_the_file_and_the_package_work_on_a_node(documented: Documented, tmp_path: Path) -> None:
    """node2 copies the file to node1, and installs the package on itself."""
    with lab_of_hosts(tmp_path) as lab:
        node2 = lab["node2"]
        shutil.copytree(RELEASE, f"/proc/{node2.init}/root{HOME}/dist")
        node2.sh("rm /usr/local/bin/symphony-doctor")
        for command in documented:
            node2.sh(command)
        lab["node1"].sh("./symphony-doctor bundle verify symphony-bundle-*.tar.gz")

        assert __version__ in node2.sh("/usr/bin/symphony-doctor version").out
        assert node2.sh("systemctl is-enabled symphony-doctor.timer", check=False).out == "disabled\n"
        assert node2.sh("systemctl is-enabled symphony-doctor-backup.timer", check=False).out == "disabled\n"
        done = node2.sh(f"mkdir -p {Path(METRICS).parent}; systemctl start symphony-doctor; cat {METRICS}")
        assert 'symphony_doctor_healthy{cluster="symphony-cluster"} 1' in done.out
        node2.sh("apt purge --yes symphony-doctor; test ! -e /usr/bin/symphony-doctor")
