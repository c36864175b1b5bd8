"""Steps that destroy data, taken up to the last moment in which they can be stopped, on real servers."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.model import timing
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.program import call, lab_service

pytestmark = pytest.mark.cluster

Report = dict[str, Any]
NODES = ("node1", "node2", "node3")
AT_RISK = {"DL001", "DL002", "DL003", "DL004", "DL005", "DL006", "DL008", "DL010", "JS013"}


def finding(report: Report, code: str) -> dict[str, Any]:
    """Return the one finding of a check, which stands above all that is not about data."""
    found = [each for each in report["findings"] if each["code"] == code]
    assert len(found) == 1, [each["title"] for each in report["findings"]]
    codes = [each["code"] in AT_RISK for each in report["findings"] if each["cause"] is None]
    assert codes == sorted(codes, reverse=True)
    return dict(found[0])


def stop(lab: Lab, *names: str) -> None:
    asyncio.run(common.stop_all(lab, names))


def store(lab: Lab, name: str) -> Path:
    return lab.node(name).directory / "storage" / "jetstream"


def lose_meta_group(lab: Lab) -> None:
    for name in NODES:
        shutil.rmtree(store(lab, name) / lab.keys.identity.system.key / "_js_")


async def make_single(lab: Lab, stream: str) -> str:
    """Create a stream of one replica, and return the node that has it."""
    async with lab.client("symphony") as client:
        await buckets.create_streams(client, [buckets.bucket_config(stream, 1)])
        await buckets.put_records(client, stream)
    (holder,) = (name for name in NODES if list(store(lab, name).glob(f"*/streams/{stream}")))
    return holder


def test_dl001_fault_the_meta_group_was_deleted_and_dl006_fault_the_servers_start(start: Callable[..., Lab]) -> None:
    """The streams are lost 30 s after the start; before, they are named with what saves them, and afterwards too."""
    lab = start()
    stop(lab, *NODES)
    lose_meta_group(lab)
    _, report = Doctor(lab).run("files")
    before = finding(report, "DL001")
    assert before["nodes"] == [*NODES]
    assert "Do not start" in before["detail"]
    assert before["remedies"][0]["action"] == "stream.adopt"
    asyncio.run(common.start_all(lab, NODES))

    async def gone() -> str | None:
        left = [name for name in NODES if list(store(lab, name).glob("*/streams/*"))]
        return f"streams are left on {left}" if left else None

    asyncio.run(control.until(gone, within=90))
    _, report = Doctor(lab).run("both")
    deleted = [each for each in report["findings"] if each["code"] == "DL006"]
    assert {name for each in deleted for name in each["nodes"]} == {*NODES}


def test_dl002_fault_two_of_three_disks_are_new(start: Callable[..., Lab]) -> None:
    """The doctor tells nobody to start the empty nodes, whichever finding that would repair."""
    lab = start()
    stop(lab, "node1", "node2")
    for name in ("node1", "node2"):
        shutil.rmtree(store(lab, name).parent)
    _, report = Doctor(lab).run("both")
    assert finding(report, "DL002")["nodes"] == ["node1", "node2"]
    others = [each for each in report["findings"] if each["code"] != "DL002"]
    lines = [line for each in others for remedy in each["remedies"] for line in remedy["commands"]]
    assert [line for line in lines if "systemctl start" in line or "compose up" in line] == []


def test_dl003_fault_the_disk_with_the_only_copy_is_new(start: Callable[..., Lab]) -> None:
    """A stream of one replica is named with the node that had it; that node is not to be started."""
    lab = start()
    holder = asyncio.run(make_single(lab, "KV_single"))
    stop(lab, holder)
    shutil.rmtree(store(lab, holder).parent)
    _, report = Doctor(lab).run("both")
    found = finding(report, "DL003")
    assert (found["nodes"], "KV_single" in found["detail"]) == ([holder], True)


def test_dl003_near_miss_a_rolling_restart(start: Callable[..., Lab]) -> None:
    """What is on one node alone is back with it."""
    lab = start()
    asyncio.run(make_single(lab, "KV_single"))
    for name in NODES:
        stop(lab, name)
        _, report = Doctor(lab).run("both")
        assert AT_RISK.isdisjoint(each["code"] for each in report["findings"])
        asyncio.run(common.start_all(lab, (name,)))
        asyncio.run(lab.wait_healthy())


def change_store(lab: Lab) -> None:
    for name in NODES:
        common.edit_nats_config(lab, name, "storage", "bigdisk")


def test_dl004_fault_store_dir_is_edited_and_js013_fault_the_servers_start(start: Callable[..., Lab]) -> None:
    """Before the restart the store can be moved; afterwards the former one is named."""
    lab = start()
    change_store(lab)
    _, report = Doctor(lab).run("both")
    assert finding(report, "DL004")["nodes"] == [*NODES]
    stop(lab, *NODES)
    asyncio.run(common.start_all(lab, NODES))
    _, report = Doctor(lab).run("both")
    assert finding(report, "JS013")["nodes"] == [*NODES]


@pytest.mark.parametrize("has_meta_group", [True, False])
def test_js013_fault_no_node_starts_from_a_former_store_without_a_meta_group(
    start: Callable[..., Lab], *, has_meta_group: bool
) -> None:
    """A copy of a store can lack the meta group, and still be the only one."""
    lab = start()
    stop(lab, *NODES)
    former = [lab.node(name).directory / "storage" / "jetstream" for name in NODES]
    if not has_meta_group:
        for store in former:
            shutil.rmtree(store / lab.keys.identity.system.key)
    change_store(lab)
    asyncio.run(common.start_all(lab, NODES))
    asyncio.run(lab.wait_healthy())
    lab.state.detached = True  # nodes outlive the command that starts them
    lab.save()
    try:
        done = Repairer(lab).fix("--select", "JS013", "--restart", "--yes", "--service", lab_service(lab.root))
    finally:
        started = [(store / lab.keys.identity.system.key).exists() for store in former]
        call("lab", "down", "--dir", lab.root)
    assert ("fixed: Set store_dir to its former value" in done.stdout) == has_meta_group, done.stdout + done.stderr
    assert ("Fix: Save " in done.stdout) != has_meta_group, done.stdout
    # a server that starts from a store gives it a meta group
    assert started == [has_meta_group] * len(NODES)


def test_js013_fault_one_node_must_not_start_from_the_last_copy_of_a_stream(start: Callable[..., Lab]) -> None:
    """A start from the former store brings back an assigned stream, and destroys one that was deleted since."""
    lab = start()
    holder = asyncio.run(make_single(lab, "KV_single"))
    stop(lab, holder)
    common.edit_nats_config(lab, holder, "storage", "bigdisk")
    asyncio.run(common.start_all(lab, (holder,)))
    asyncio.run(lab.wait_healthy())
    (remedy,) = finding(Doctor(lab).run("both")[1], "JS013")["remedies"]
    assert remedy["title"].startswith(f"Set store_dir to its former value on {holder}")

    async def delete() -> None:
        async with lab.client("symphony") as client:
            await client.jetstream().delete_stream("KV_single")

    asyncio.run(delete())
    (remedy,) = finding(Doctor(lab).run("both")[1], "JS013")["remedies"]
    assert remedy["title"].startswith("Keep these directories")
    assert remedy["commands"] == []


def test_dl005_fault_stores_of_different_moments(start: Callable[..., Lab], tmp_path: Path) -> None:
    """Two nodes get the copy of an earlier moment, and the third one has the newest messages alone."""
    lab = start()

    async def write() -> None:
        async with lab.client("symphony") as client:
            await buckets.put_records(client, buckets.system_stream("roles"), 20)

    stop(lab, *NODES)
    for name in NODES[1:]:
        shutil.copytree(store(lab, name), tmp_path / name)
    asyncio.run(common.start_all(lab, NODES))
    asyncio.run(lab.wait_healthy())
    asyncio.run(write())
    stop(lab, *NODES)
    for name in NODES[1:]:
        shutil.rmtree(store(lab, name))
        shutil.copytree(tmp_path / name, store(lab, name))
    inventory = tmp_path / "inventory.toml"
    inventory.write_text("[thresholds.DL005]\nseconds_apart = 0.5\n", encoding="utf-8")
    _, report = Doctor(lab).run("files", "--inventory", str(inventory))
    assert finding(report, "DL005")["nodes"] == ["node1"]


def test_a_restart_of_all_nodes_puts_nothing_at_risk(start: Callable[..., Lab]) -> None:
    """Killed or stopped, from files or while they start: no finding warns of a loss."""
    lab = start()
    asyncio.run(make_single(lab, "KV_single"))
    for name in NODES:
        asyncio.run(lab.stop_node(name, kill=True))
    _, report = Doctor(lab).run("files")
    assert AT_RISK.isdisjoint(each["code"] for each in report["findings"])
    asyncio.run(common.start_all(lab, NODES))
    _, report = Doctor(lab).run("both")
    assert AT_RISK.isdisjoint(each["code"] for each in report["findings"])
    asyncio.run(lab.wait_healthy())
    _, report = Doctor(lab).run("both")
    assert AT_RISK.isdisjoint(each["code"] for each in report["findings"])


def test_dl010_fault_the_store_with_an_only_replica_was_lost(start: Callable[..., Lab]) -> None:
    """A node starts without its store, and its server creates the stream again."""
    lab = start()
    holder = asyncio.run(make_single(lab, "KV_single"))
    stop(lab, holder)
    time.sleep(2 * timing.CLOCK_TOLERANCE)
    shutil.rmtree(store(lab, holder))
    asyncio.run(common.start_all(lab, (holder,)))

    async def is_back() -> str | None:
        return None if list(store(lab, holder).glob("*/streams/KV_single/msgs/1.blk")) else "KV_single is missing"

    asyncio.run(control.until(is_back, within=60))
    _, report = Doctor(lab).run("both")
    lost = finding(report, "DL010")
    assert lost["nodes"] == [holder]
    assert "KV_single" in lost["detail"]


def test_js041_fault_all_nodes_get_another_cluster_name(start: Callable[..., Lab]) -> None:
    """The streams keep the former name, and the one with a single replica cannot be scaled."""
    lab = start()
    asyncio.run(make_single(lab, "KV_single"))
    stop(lab, *NODES)
    for name in NODES:
        common.edit_nats_config(lab, name, "name: symphony-cluster", "name: symphony-prod")
    asyncio.run(common.start_all(lab, NODES))
    asyncio.run(lab.wait_healthy())
    _, report = Doctor(lab).run("both")
    renamed = finding(report, "JS041")
    assert (renamed["severity"], renamed["title"].endswith("to symphony-cluster")) == ("error", True)

    operations = [change["operation"] for change in renamed["remedies"][0]["changes"]]
    assert operations == ["stop"] * 3 + ["edit"] * 3 + ["start"] * 3
    stop(lab, *NODES)
    for name in NODES:
        common.edit_nats_config(lab, name, "name: symphony-prod", "name: symphony-cluster")
    asyncio.run(common.start_all(lab, NODES))
    asyncio.run(lab.wait_healthy())
    _, report = Doctor(lab).run("both")
    assert "JS041" not in {found["code"] for found in report["findings"]}
    assert finding(report, "JS001")["remedies"][0]["fix_command"]
