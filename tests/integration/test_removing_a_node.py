"""Removing a node as the product's page describes it: what is left behind is found, and goes away as it is told."""

from __future__ import annotations

import asyncio
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.how_to import Documented, name_directories

from .conftest import Doctor
from .program import doctor as call

pytestmark = pytest.mark.cluster


def roots(report: dict[str, Any]) -> list[str]:
    return [each["code"] for each in report["findings"] if each["cause"] is None and each["severity"] != "info"]


needs_nats = pytest.mark.skipif(shutil.which("nats") is None, reason="the nats command line is not installed")


@needs_nats
def test_the_steps_of_the_page_remove_a_node(start: Callable[..., Lab], documented: Documented, tmp_path: Path) -> None:
    lab = start(nodes=4, detached=True, user_accounts=0)
    folder, as_json = name_directories(lab, tmp_path), ("--timeout=30s", "--format=json")
    context = {"NATS_URL": lab.urls("node1")[0], "NATS_CREDS": str(lab.system_credentials)}
    everyone, rest = common.addresses(lab), ("node1", "node2", "node3")

    def service(action: str, node: str) -> None:
        stop, begin = (f"symphony-doctor lab {each} {node} --dir {lab.root}" for each in ("stop", "start"))
        names = {"sudo systemctl stop symphony": stop, "sudo systemctl restart symphony": f"{stop}; {begin}"}
        documented.run(f"systemctl {action}", folder, names=names)

    try:
        assert roots(documented.run("--node n4", folder, more=as_json).report) == ["QU003"]
        service("stop", "node4")
        asyncio.run(sample_data.wait_settled(lab, rest))  # it can have been the meta leader
        documented.run("peer-remove", folder, environment=context)
        for name in rest:
            listed = [each for each in everyone if each.name != name]
            common.edit_nats_config(lab, name, layout.routes(listed), layout.routes(listed[:-1]))
        for name in rest:
            service("restart", name)
            assert roots(documented.run("--ignore", folder, more=as_json).report) == []
        assert roots(documented.run("--wait 2m$", folder, more=as_json).report) == []
    finally:
        asyncio.run(Lab.open(lab.root).stop())


@needs_nats
def test_js007_fault_goes_with_the_command_that_is_given(start: Callable[..., Lab]) -> None:
    """The command of the finding, run by the real nats CLI, removes the ghost, and the finding is gone."""
    lab = start(nodes=4)
    asyncio.run(lab.break_("ghost-peer"))
    doctor = Doctor(lab)
    _, report = doctor.run("both")
    assert roots(report) == ["JS007"]
    ghost = next(each for each in report["findings"] if each["code"] == "JS007")
    (remedy,) = ghost["remedies"]
    (command,) = remedy["commands"]
    assert remedy["risk"] == "destructive"
    done = subprocess.run(shlex.split(command), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    # the replicas that were on it are placed anew, and filled
    asyncio.run(lab.wait_healthy(within=90))
    status, report = doctor.run("both", "--wait", "60s")
    assert (status, roots(report)) == (0, [])


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    """A working directory whose lab is stopped at the end."""
    yield tmp_path
    call("lab", "down", directory=tmp_path)


def test_rt005_fault_route_to_a_removed_node(documented: Documented, folder: Path) -> None:
    """One node still lists the removed one: its route is stale, and the ghost is found beside it."""
    documented.run("lab up", folder)
    gone = Lab.open(folder / "symphony-lab").node("node4").route_port
    documented.run("lab break", folder)
    lab = Lab.open(folder / "symphony-lab")
    common.edit_nats_config(lab, "node2", "  routes: [\n", f"  routes: [\n    nats-route://127.0.0.1:{gone},\n")

    async def restart() -> None:
        await lab.restart_node("node2")
        # every stream that had a replica on both has lost its majority for a moment
        await sample_data.wait_settled(lab, common.names(lab))

    asyncio.run(restart())
    _, report = Doctor(lab).run("both")
    assert sorted(roots(report)) == ["JS007", "RT005"]
    stale = next(each for each in report["findings"] if each["code"] == "RT005")
    assert (stale["nodes"], stale["subject"]["name"]) == (["node2"], f"127.0.0.1:{gone}")
    if shutil.which("nats") is None:
        documented.left.clear()
    else:
        documented.run("peer-remove", lab.system_credentials.parent, names={"nats://node1:4222": lab.urls("node1")[0]})


def test_js007_absent_while_the_routes_still_list_the_node(start: Callable[..., Lab]) -> None:
    """A node that is down and that the others are configured with is down, and no ghost."""
    lab = start(nodes=4)
    asyncio.run(lab.break_("dead-node", "node4"))
    lab.state.nodes = [state for state in lab.state.nodes if state.address.name != "node4"]
    for mode in ("both", "nats"):
        _, report = Doctor(lab).run(mode)
        codes = {each["code"] for each in report["findings"]}
        assert "JS007" not in codes
        assert "QU002" in codes
