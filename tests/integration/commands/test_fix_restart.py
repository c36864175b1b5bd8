"""--fix --restart leaves a healthy cluster behind where a start or restart is the repair, or names what is left."""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import Callable, Iterator

import pytest

from symphony_doctor.lab.cluster import Lab
from tests.support.diagnosing import StartBroken
from tests.support.fixing import Repairer
from tests.support.program import call, lab_service

pytestmark = pytest.mark.cluster

Restartable = Callable[[str], tuple[Lab, tuple[str, str]]]
PENDING = "To complete the repair:"


@pytest.fixture
def restartable(start_broken: StartBroken) -> Iterator[Restartable]:
    """Return a function that starts a lab with a fault, and returns it with the option that restarts its nodes."""
    labs: list[Lab] = []

    def begin(fault: str) -> tuple[Lab, tuple[str, str]]:
        lab, _ = start_broken(fault)
        lab.state.detached = True  # nodes outlive the command that starts them
        lab.save()
        labs.append(lab)
        return lab, ("--service", lab_service(lab.root))

    yield begin
    for lab in labs:
        assert call("lab", "down", "--dir", lab.root).returncode == 0


@pytest.mark.parametrize("fault", ["hung-node", "quorum-lost", "config-drift"])
def test_a_restart_heals(fault: str, restartable: Restartable) -> None:
    lab, service = restartable(fault)
    doctor = Repairer(lab)
    done = doctor.call("run", *doctor.arguments("both"), "--fix", "--yes", "--restart", *service)
    assert done.returncode == 0, done.stderr + done.stdout
    assert "\N{CHECK MARK} Nodes" in done.stdout
    assert PENDING not in done.stdout


def test_a_repair_without_its_restart_is_not_called_healthy(restartable: Restartable) -> None:
    """Only the file shows this fault, so its check passes while the server still runs with the old one."""
    lab, service = restartable("config-drift")
    doctor = Repairer(lab)
    before = lab.node("node2").pid

    written = doctor.fix("--yes")
    assert written.returncode == 0, written.stderr + written.stdout
    assert "Healthy" not in written.stdout
    assert f"{PENDING}\n  symphony-doctor restart node2 " in written.stdout
    assert doctor.undo().returncode == 0
    path = lab.node("node2").directory / "symphony.config"
    os.utime(path, (0, 0))  # a newer value would be the operator's decision
    faulty = path.read_bytes()

    asyncio.run(lab.break_("dead-node", "node3"))
    refused = doctor.fix("--yes", "--select", "CF008", "--restart", *service)
    assert refused.returncode == 1, refused.stderr + refused.stdout
    assert "node2 must restart for it" in refused.stdout
    assert (lab.node("node2").pid, path.read_bytes()) == (before, faulty)

    assert call("lab", "start", "node3", "--dir", lab.root).returncode == 0
    assert doctor.roots("--wait", "45s", "--ignore", "CF008") == []
    _, *arguments = shlex.split(doctor.fix("--yes").stdout.splitlines()[-1])
    done = doctor.call(*arguments, "--yes", *service)
    assert done.returncode == 0, done.stderr + done.stdout
    assert Lab.open(lab.root).node("node2").pid not in {None, before}
