"""The cause and the effects of an outage that no server reports: they are on the disks."""

import asyncio
import contextlib
import os
import shutil
import subprocess

import pytest

from symphony_doctor.lab import layout
from tests.support.damaged_copies import fill
from tests.support.diagnosing import Doctor, above_info, roots
from tests.support.disks import mount_tmpfs, resize_tmpfs
from tests.support.program import call

pytestmark = pytest.mark.cluster


def reports(lab):
    """Return the reports with the system account and without it."""
    doctor = Doctor(lab)
    nodes = [argument for argument in doctor.arguments("files") if argument != "--offline"]
    return [doctor.run("both", "--timeout", "60s")[1], doctor.run_with(*nodes, "--timeout", "60s")[1]]


def details(report, code):
    return " ".join(finding["detail"] for finding in above_info(report) if finding["code"] == code)


def test_a_disk_that_also_has_the_log_is_read_only_or_full(start, tmp_path):
    lab = start()
    directory = lab.node("node3").directory
    asyncio.run(lab.stop_node("node3"))
    with contextlib.ExitStack() as mounts:
        shutil.copytree(directory, tmp_path / "copy")
        mount_tmpfs(directory, mounts)
        subprocess.check_call(["/bin/cp", "-a", f"{tmp_path}/copy/.", directory])
        asyncio.run(lab.start_node("node3"))
        asyncio.run(lab.stop_node("node3"))

        subprocess.check_call(["/bin/mount", "-o", "remount,ro", directory])
        for report in reports(lab):
            assert [code for code, *_ in roots(report)] == ["QU002"]
            assert "node3 cannot start: the disk of its store is read-only." in details(report, "QU002")

        subprocess.check_call(["/bin/mount", "-o", "remount,rw", directory])
        resize_tmpfs(directory, shutil.disk_usage(directory).used)
        for report in reports(lab):
            assert "JS009" not in [code for code, *_ in roots(report)]
            assert "node3 cannot start: the disk of its store is full." in details(report, "QU002")


def test_the_streams_of_a_killed_server_are_verified(start):
    lab = start()
    asyncio.run(fill(lab, "ORDERS"))
    # a start writes the index, so that the block is the only damage
    asyncio.run(lab.restart_node("node3"))
    asyncio.run(lab.wait_healthy())
    asyncio.run(lab.stop_node("node3", kill=True))
    for report in reports(lab):
        assert [code for code, *_ in roots(report)] == ["QU002"]

    (block,) = (lab.node("node3").directory / layout.STORAGE).glob("jetstream/*/streams/ORDERS/msgs/2.blk")
    with block.open("r+b") as file:
        file.seek(4096)
        file.write(os.urandom(4096))
    for report in reports(lab):
        assert [(code, nodes) for code, _, nodes, _ in roots(report)] == [("JS025", ("node3",))]


def test_the_node_of_a_consumer_with_one_replica_stops(start):
    lab = start()

    async def create_consumer():
        await fill(lab, "ORDERS")
        async with lab.client("alice") as client:
            info = await client.jetstream().add_consumer("ORDERS", durable_name="worker", num_replicas=1)
        return info.cluster.leader

    node = asyncio.run(create_consumer())
    asyncio.run(lab.stop_node(node))
    offline = f"Consumer worker of stream ORDERS is offline: its only replica is on {node}"
    for report in reports(lab):
        assert [code for code, *_ in roots(report)] == ["QU002"]
        assert "consumer worker of ORDERS of account alice (1 replica)" in details(report, "QU002")
        assert offline in [finding["title"] for finding in report["findings"]]

    question = (
        "why",
        "nats: timeout",
        "--stream",
        "ORDERS",
        "--consumer",
        "worker",
        "--as",
        lab.credentials_of("alice"),
    )
    doctor = Doctor(lab)
    for mode, cause in (
        ("both", "Consumer worker of stream ORDERS is offline"),
        ("nats", "Consumer worker exists, but no leader of it responds"),
    ):
        answer = call(*question, *doctor.arguments(mode), "--timeout", "30s")
        assert cause in " ".join(answer.stdout.split())
        assert "The first link that fails: consumer." in answer.stdout
