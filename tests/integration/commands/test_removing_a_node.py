"""``remove-node``, and what is found after a node was removed without it."""

from __future__ import annotations

import asyncio
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets, layout, sample_data
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.diagnosing import Doctor, StartBroken
from tests.support.how_to import Documented
from tests.support.program import doctor as call
from tests.support.program import lab_service
from tests.untidy.reading import eventually

pytestmark = pytest.mark.cluster


def roots(report: dict[str, Any]) -> list[str]:
    return [each["code"] for each in report["findings"] if each["cause"] is None and each["severity"] != "info"]


needs_nats = pytest.mark.skipif(shutil.which("nats") is None, reason="the nats command line is not installed")


def _options(lab: Lab) -> list[str]:
    service = lab_service(lab.root)
    own = ["--journal", str(lab.root / "journal"), "--timeout=30s", "--json"]
    return [*Doctor(lab).arguments("both"), "--service", service, *own]


async def _single_copy(lab: Lab) -> str:
    """Create a stream with one replica in memory, and three messages. Return its node."""
    async with lab.client("symphony") as client:
        config = {"name": "SINGLE", "subjects": ["single"], "storage": "memory", "num_replicas": 1}
        await buckets.request(client, "STREAM.CREATE.SINGLE", config, within=90)

        async def publish() -> list[str]:
            # a repetition doubles nothing, because each message has an id
            for number in range(3):
                await client.request("single", b"kept", timeout=30, headers={"Nats-Msg-Id": str(number)})
            return []

        assert await eventually(publish, 90, "SINGLE") == []
        return str((await buckets.request(client, "STREAM.INFO.SINGLE", within=90))["cluster"]["leader"])


async def _messages(lab: Lab) -> int:
    async with lab.client("symphony") as client:
        return int((await buckets.request(client, "STREAM.INFO.SINGLE", within=90))["state"]["messages"])


@pytest.fixture
def four(start: Callable[..., Lab]) -> Iterator[Lab]:
    """Four nodes that the doctor may stop and start."""
    lab = start(nodes=4, detached=True, user_accounts=0)
    yield lab
    asyncio.run(Lab.open(lab.root).stop())


@pytest.mark.quick
def test_a_node_with_a_single_copy_is_removed(four: Lab, documented: Documented, tmp_path: Path) -> None:
    name = asyncio.run(_single_copy(four))
    options = _options(four)
    names = {"node5": name, "--ssh": ""}
    config = (four.node(name).directory / layout.NATS_CONFIG).read_bytes()
    assert call("remove-node", "node9", *options).status == 2
    plan = documented.run("--dry-run", tmp_path, names=names, more=options).report["plan"]
    assert {"stream": "SINGLE", "treatment": "raise", "replicas": 3}.items() <= next(
        each for each in plan["streams"] if each["stream"] == "SINGLE"
    ).items()
    assert not (four.root / "journal").exists()

    result = documented.run("keys$", tmp_path, names=names, more=[*options, "--yes"]).report
    assert (result["status"], any("load balancer" in each for each in result["advice"])) == ("removed", True)
    lab = Lab.open(four.root)
    assert lab.node(name).pid is None
    assert (lab.node(name).directory / layout.NATS_CONFIG).read_bytes() == config
    assert asyncio.run(_messages(lab)) == 3
    # its directory is still among the nodes
    assert call("remove-node", name, *options).report["status"] == "removed"
    refused = call("remove-node", plan["remaining"][0], *options, "--yes")
    assert (refused.status, "2 nodes would remain" in refused.report["problems"][0]) == (1, True)
    lab.state.nodes = [state for state in lab.state.nodes if state.address.name != name]
    assert roots(Doctor(lab).run("both", "--wait", "3m")[1]) == []


def test_yes_does_not_confirm_the_loss_of_a_dead_node(four: Lab) -> None:
    """The node's directory is gone too, and only one other can be reached: the routes of the rest are left."""
    name = asyncio.run(_single_copy(four))
    asyncio.run(four.stop_node(name))
    own, *others = (each for each in four.nodes if each.name != name)
    asyncio.run(sample_data.wait_settled(four, [each.name for each in (own, *others)]))
    every = _options(four)
    options = ["--node", str(own.directory), *every[every.index("--creds") :], "--yes"]
    refused = call("remove-node", name, *options)
    assert (refused.status, refused.report["status"]) == (1, "refused")
    assert [each["stream"] for each in refused.report["plan"]["lost"]] == ["SINGLE"]

    done = call("remove-node", name, *options, "--yes-destructive", name)
    assert (done.status, done.report["status"]) == (1, "unfinished")
    assert all(any(each.name in line for line in done.report["problems"]) for each in others)
    assert any("backup restore" in each and "SINGLE" in each for each in done.report["advice"])
    assert f":{four.node(name).route_port}" not in (own.directory / layout.NATS_CONFIG).read_text()
    left = call("remove-node", name, *options, "--dry-run").report["plan"]
    assert (left["is_peer"], sorted(left["restarts"])) == (False, sorted(each.name for each in others))


@needs_nats
def test_js007_fault_goes_with_the_command_that_is_given(start_broken: StartBroken) -> None:
    """The command of the finding, run by the real nats CLI, removes the ghost, and the finding is gone."""
    lab, _ = start_broken("ghost-peer", nodes=4)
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


def test_rt005_fault_route_to_a_removed_node(start: Callable[..., Lab]) -> None:
    """One node still lists the removed one: its route is stale, and the ghost is found beside it."""
    lab = start(nodes=4)
    gone = lab.node("node4").route_port
    asyncio.run(lab.break_("ghost-peer", "node4"))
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


def test_js007_absent_while_the_routes_still_list_the_node(start_broken: StartBroken) -> None:
    """A node that is down and that the others are configured with is down, and no ghost."""
    lab, _ = start_broken("dead-node", nodes=4, node="node4")
    lab.state.nodes = [state for state in lab.state.nodes if state.address.name != "node4"]
    for mode in ("both", "nats"):
        _, report = Doctor(lab).run(mode)
        codes = {each["code"] for each in report["findings"]}
        assert "JS007" not in codes
        assert "QU002" in codes
