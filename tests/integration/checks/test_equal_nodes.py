"""What must be the same on all nodes: accounts and meta peers. And the load of Raft."""

from __future__ import annotations

import asyncio
import os
import re
import resource
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets, control, layout, leadership, processes
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.ports import Reservation
from tests.measure.remedies import faults
from tests.support.diagnosing import Doctor
from tests.support.program import call

pytestmark = pytest.mark.cluster


def selected(lab: Lab, mode: str, codes: str, *more: str) -> list[dict[str, Any]]:
    return list(Doctor(lab).run(mode, "--select", codes, "--timeout", "30s", *more)[1]["findings"])


def wait_for_meta(lab: Lab, what: str, holds: Callable[[dict[str, Any]], bool]) -> None:
    """Wait until the meta group as node1 reports it meets a condition."""

    async def complaint() -> str | None:
        async with lab.system_client("node1") as system:
            answers = await control.ping(system, "JSZ", {"server_name": "node1"}, expect=1)
        return None if holds(answers.get("node1", {}).get("meta_cluster", {})) else f"no {what}"

    asyncio.run(control.until(complaint, within=90, every=0.3))


def test_ac012_fault_a_node_misses_the_deletion(start: Callable[..., Lab]) -> None:
    """The files show it, and so do the servers alone. No finding tells anybody to push the JWT."""
    lab = start(nodes=3)
    asyncio.run(faults.deletion_missed(lab, "bob", "node3"))

    async def complaint() -> str | None:
        async with lab.system_client("node3") as system:
            lists = await control.ask_servers(system, "$SYS.REQ.CLAIMS.LIST", expect=3)
            return None if len(lists) == 3 else "node3 has no routes"

    asyncio.run(control.until(complaint, within=60))

    for mode in ("both", "nats", "files"):
        (finding,) = selected(lab, mode, "AC001,AC012")
        assert (finding["code"], finding["nodes"]) == ("AC012", ["node3"])
        assert "(bob) was deleted on node1 and node2" in finding["title"]


def test_ac001_near_miss_a_resolver_without_file_descriptors(start: Callable[..., Lab]) -> None:
    """The server cannot open its directory, and returns an empty list."""
    lab = start(nodes=3)
    pid = lab.node("node2").pid
    assert pid is not None
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    try:
        access = ("--server", lab.node("node1").client_url, "--creds", str(lab.system_credentials))
        _, report = Doctor(lab).run_with(*access, "--select", "AC001,AC010")
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)

    assert [each["title"] for each in report["findings"]] == ["The resolver on node2 lists no accounts"]


def test_js033_fault_a_gateway_adds_peers(start: Callable[..., Lab], tmp_path: Path) -> None:
    """Two servers of another cluster join the meta group. They are neither nodes nor removed ones."""
    lab = start(nodes=3)
    model = (lab.node("node1").directory / layout.NATS_CONFIG).read_text()
    with Reservation(9) as reserved:
        ports = iter(reserved.ports)
    near, far, routes = ([f"127.0.0.1:{next(ports)}" for _ in range(count)] for count in (3, 2, 2))

    def gateway(name: str, address: str, other: str, addresses: list[str]) -> str:
        urls = ", ".join(f'"nats://{each}"' for each in addresses)
        return f'gateway {{name: {name}, listen: "{address}", gateways: [{{name: {other}, urls: [{urls}]}}]}}\n'

    asyncio.run(common.stop_all(lab, common.names(lab)))
    for node, address in zip(lab.nodes, near, strict=True):
        common.edit_nats_config(
            lab, node.name, "logfile:", f"{gateway('symphony-cluster', address, 'dr', far)}logfile:"
        )
    asyncio.run(common.start_all(lab, common.names(lab)))
    asyncio.run(lab.wait_healthy())
    for at, name in enumerate(("far1", "far2")):
        (tmp_path / name).mkdir()
        config = tmp_path / name / layout.NATS_CONFIG
        config.write_text(
            f'server_name: {name}\nlisten: "127.0.0.1:{next(ports)}"\njetstream {{store_dir: storage}}\n'
            f'cluster {{name: dr, listen: "{routes[at]}", routes: ["nats://{routes[0]}", "nats://{routes[1]}"]}}\n'
            + gateway("dr", far[at], "symphony-cluster", near)
            + model[model.index("operator:") :]
        )
        command = (lab.state.server, "-c", str(config))
        lab.state.helpers.append(
            processes.start(command, directory=config.parent, output=config.parent / "out", detached=False)
        )
    wait_for_meta(lab, "five peers", lambda meta: meta.get("cluster_size") == 5)
    asyncio.run(leadership.move_meta_leader(lab, "node1"))
    wait_for_meta(lab, "current peers", lambda meta: sum(each["current"] for each in meta.get("replicas", ())) == 4)

    (finding,) = selected(lab, "nats", "JS007,JS033,QU001,QU002")
    assert finding["severity"] == "warning"
    assert "has 5 peers" in finding["title"]
    assert "has 3 nodes" in finding["title"]
    assert "Quorum:" not in call("ok-to-stop", "node3", *Doctor(lab).arguments("both")).stdout

    asyncio.run(lab.stop_node("node3"))
    assert sorted(each["code"] for each in selected(lab, "both", "JS007,JS033,QU001,QU002,QU004")) == ["JS033", "QU004"]


@pytest.mark.extended
def test_js034_fault_snapshots_fail_and_a_log_grows(start: Callable[..., Lab], tmp_path: Path) -> None:
    """One server cannot write the snapshots of a stream. The limits are lowered to the size of a test."""
    lab = start(nodes=3)

    async def fill() -> None:
        await leadership.move_meta_leader(lab, "node2")
        async with lab.client("alice") as client:
            config = {"name": "BIG", "subjects": ["big"], "num_replicas": 3, "max_msgs": 2}
            await buckets.create_streams(client, [config])
            await buckets.put(client, "big", b"first", within=30)
            group = (await buckets.request(client, "STREAM.INFO.BIG"))["cluster"]["raft_group"]
            pattern = f"{layout.STORAGE}/jetstream/*/_js_/{group}/snapshots"

            async def complaint() -> str | None:
                return None if any(lab.node("node2").directory.glob(pattern)) else "node2 has no replica"

            await control.until(complaint, within=30)
            await lab.wait_healthy()
            (snapshots,) = lab.node("node2").directory.glob(pattern)
            shutil.rmtree(snapshots)
            snapshots.touch()
            for _ in range(80):
                await buckets.put(client, "big", os.urandom(2**19), within=30)
            await lab.wait_healthy()

    asyncio.run(fill())
    # a new leader takes a snapshot; otherwise the first one comes after a minute
    asyncio.run(leadership.move_meta_leader(lab, "node1"))
    wait_for_meta(lab, "snapshot", lambda meta: "last_duration" in meta.get("snapshot", {}))
    assert selected(lab, "nats", "JS034") == []
    inventory = tmp_path / "symphony-doctor.toml"
    limits = f"most_groups = 5\nmost_log_bytes = {32 * 2**20}\nmost_snapshot_seconds = 0\n"
    inventory.write_text(f"[thresholds.JS034]\n{limits}", encoding="utf-8")

    titles = "\n".join(each["title"] for each in selected(lab, "nats", "JS034", "--inventory", str(inventory)))

    assert "The Raft log of stream BIG on node2 has grown to " in titles
    assert re.search(r"node1, node2 and node3 have up to \d+ Raft groups", titles)
    assert "The last meta snapshot took " in titles
