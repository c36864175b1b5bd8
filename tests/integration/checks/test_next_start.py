"""A file that was changed under a running server: the next start would separate the node, and nothing else shows it."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.fixing import Repairer
from tests.support.kubernetes import wait
from tests.support.program import call

pytestmark = pytest.mark.cluster

ANOTHER_NAME = (r"name: symphony-cluster", "name: other")
NO_ROUTE_TLS = (r"  tls \{[^}]*\}\n", "")
RENAMED = (r"server_name: node2", "server_name: node9")


@pytest.mark.parametrize(
    ("key", "change", "tls"),
    [("cluster.name", ANOTHER_NAME, False), ("cluster.tls", NO_ROUTE_TLS, True), ("server_name", RENAMED, False)],
)
def test_cf014_fault_a_changed_setting(
    start: Callable[..., Lab], key: str, change: tuple[str, str], *, tls: bool
) -> None:
    """No restart is recommended, the node is not OK to stop, and a repair restores the value that the server uses."""
    lab = start(nodes=3, tls=tls)
    file = lab.node("node2").directory / "nats.config"
    old = file.read_text()
    new = re.sub(*change, old, count=1)
    assert new != old
    file.write_text(new)
    later = time.time() + 60  # files are dated in whole seconds, and the server has only just started
    os.utime(file, (later, later))
    repairer = Repairer(lab)
    _, report = repairer.run("both")
    (root,) = (each for each in report["findings"] if each["cause"] is None)
    assert (root["code"], root["nodes"]) == ("CF014", ["node2"])
    assert key in root["title"]
    assert "restart" not in str(root["remedies"][0]["commands"])

    asked = call("ok-to-stop", "node2", *repairer.arguments("both"))
    assert asked.returncode == 1, asked.stdout + asked.stderr
    assert "node2 would leave the cluster" in asked.stdout

    fixed = repairer.fix("--yes")
    assert fixed.returncode == 0, fixed.stdout + fixed.stderr
    assert repairer.until_healthy() in ([], ["CF011"])
    asyncio.run(lab.restart_node("node2"))
    assert repairer.until_healthy() == []


def test_dl003_fault_all_servers_were_renamed(start: Callable[..., Lab], tmp_path: Path) -> None:
    """They deleted their streams when they started. A backup and the former names bring all of them back."""
    lab = start(nodes=3)
    names = tuple(node.name for node in lab.nodes)
    before = asyncio.run(messages(lab))
    asyncio.run(common.stop_all(lab, names))
    for node in lab.nodes:
        shutil.copytree(node.directory / "storage", tmp_path / "backup" / node.name)
        common.edit_nats_config(lab, node.name, f"server_name: {node.name}", f"server_name: prod-{node.name}")
    asyncio.run(common.start_all(lab, names))

    def roots() -> list[dict[str, Any]]:
        found = Repairer(lab).run("both")[1]["findings"]
        return [each for each in found if each["cause"] is None and each["severity"] != "info"]

    wait(lambda: [each["code"] for each in roots()] == ["DL003"], "one cause")
    (root,) = roots()
    assert root["nodes"] == [f"prod-{name}" for name in names]
    assert "started with a new server_name" in root["title"]
    commands = "\n".join(root["remedies"][0]["commands"])
    assert all(f"change server_name from prod-{name} to {name}" in commands for name in names)

    asyncio.run(common.stop_all(lab, names))
    for node in lab.nodes:
        common.edit_nats_config(lab, node.name, f"server_name: prod-{node.name}", f"server_name: {node.name}")
        shutil.rmtree(node.directory / "storage")
        shutil.copytree(tmp_path / "backup" / node.name, node.directory / "storage")
    asyncio.run(common.start_all(lab, names))
    assert Repairer(lab).until_healthy() == []
    # mirrors in memory fill up again
    wait(lambda: asyncio.run(messages(lab)) == before, "all messages")


async def messages(lab: Lab) -> dict[str, int]:
    """Return how many messages each stream of a user has."""
    async with lab.client("alice") as client:
        # a leader that was just elected drops requests
        listed = await buckets.request(client, "STREAM.LIST", within=60, attempt=6)
        return {each["config"]["name"]: each["state"]["messages"] for each in listed["streams"]}
