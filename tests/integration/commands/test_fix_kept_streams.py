"""``fix`` restores the streams of a restore point into a running cluster."""

import asyncio
import re
import shutil
import signal

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.model.restore_points import COMPARED_SUFFIX, marker_file_name
from tests.measure.remedies import contents
from tests.support.fixing import Repairer
from tests.support.identities import write_later
from tests.support.kubernetes import wait
from tests.support.program import lab_service
from tests.support.servers import NEWEST, OLDEST, server_of

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")
REPAIR = ("--select", "DL009", "--temporary-keys", "--yes")
POINT = "restore-point-1.compared"


async def fill(lab, replicas_by_stream):
    async with lab.client("alice") as client:
        for name, replicas in replicas_by_stream.items():
            config = {**contents.configuration(name, replicas), "compression": "s2", "max_bytes": 100_000}
            await buckets.create_streams(client, [config])
            await contents.publish(client, name, 30)
            await contents.acknowledge(client, name, 10)


def keep(lab, streams):
    """Copy streams of stopped nodes to restore points."""
    for stream in streams:
        for folder in list(lab.root.glob(f"*/storage/jetstream/*/streams/{stream}")):
            store = folder.parents[2]
            shutil.copytree(folder, store.parent / POINT / folder.relative_to(store))


def kept(lab):
    return {path.name for path in lab.root.glob(f"*/storage/{POINT}/*/streams/*")}


async def restart_all(lab, while_stopped):
    await common.stop_all(lab, NODES)
    while_stopped()
    await common.start_all(lab, NODES)
    await lab.wait_healthy()


@pytest.mark.drawn("version", "cipher")
@pytest.mark.parametrize(("version", "cipher"), [(NEWEST, ""), (NEWEST, "chacha"), (OLDEST, "aes")])
def test_dl009_fault_only_a_stream_with_other_messages_needs_its_name(start, version, cipher):
    """A missing or empty stream comes back with its acknowledgements, also from an encrypted store."""
    lab = start(server=server_of(version))
    streams = {"GONE": 3, "EMPTY": 1, "OTHER": 3, "LONGER": 3}

    def encrypt():
        for name in NODES:
            common.edit_nats_config(lab, name, "jetstream {", f"jetstream {{\n  key: s3cr3t-k3y\n  cipher: {cipher}")

    async def lose_streams():
        if cipher:
            await restart_all(lab, encrypt)
        await fill(lab, streams)
        await restart_all(lab, lambda: keep(lab, streams))
        async with lab.client("alice") as client:
            await contents.publish(client, "LONGER", 5, first=30)
            recorded = await contents.record(lab)
            for name in ("GONE", "EMPTY", "OTHER"):
                await buckets.request(client, f"STREAM.DELETE.{name}")
            await buckets.create_streams(client, [contents.configuration(name, 3) for name in ("EMPTY", "OTHER")])
            await contents.publish(client, "OTHER", 40, first=100)
            await contents.acknowledge(client, "OTHER", 20)
        return recorded

    before = asyncio.run(lose_streams())
    doctor = Repairer(lab)
    first = doctor.fix(*REPAIR)
    assert (first.returncode, kept(lab)) == (1, {"OTHER"}), first.stdout + first.stderr
    assert "--yes-destructive OTHER" in " ".join(first.stderr.split())
    assert "s3cr3t" not in first.stdout + first.stderr

    second = doctor.fix(*REPAIR, "--yes-destructive", "OTHER")
    assert (second.returncode, kept(lab)) == (0, set()), second.stdout + second.stderr
    assert len(list(doctor.journal.glob("replaced/*/manifest.json"))) == 1
    asyncio.run(restart_all(lab, lambda: None))
    assert contents.lost(before, asyncio.run(contents.record(lab))) == []


def test_a_stream_whose_limit_has_removed_kept_messages_is_not_replaced(start):
    """The replacement would lose the newer messages. The kept ones stay on disk."""
    lab = start()

    async def publish_more():
        async with lab.client("alice") as client:
            await buckets.create_streams(client, [{**contents.configuration("RING", 3), "max_msgs": 30}])
            await contents.publish(client, "RING", 30)
        await restart_all(lab, lambda: keep(lab, ["RING"]))
        async with lab.client("alice") as client:
            await contents.publish(client, "RING", 20, first=30)
        return await contents.record(lab)

    before = asyncio.run(publish_more())
    done = Repairer(lab).fix(*REPAIR, "--yes-destructive", "RING")
    assert contents.lost(before, asyncio.run(contents.record(lab))) == [], done.stdout + done.stderr
    assert kept(lab) == set()
    assert len(list(lab.root.glob("*/storage/second-copies*/*/streams/RING"))) == 3
    assert "lost data" not in done.stderr
    assert done.returncode == 0


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, OLDEST])
def test_dl009_fault_a_stream_is_assigned_only_to_the_former_name_of_a_node(start, version):
    """The renamed server has deleted the stream, and its name is still taken."""
    lab = start(server=server_of(version))

    async def rename():
        await fill(lab, {"SINGLE": 1})
        recorded = await contents.record(lab)
        (folder,) = lab.root.glob("*/storage/jetstream/*/streams/SINGLE")
        name = folder.relative_to(lab.root).parts[0]
        await lab.stop_node(name)
        keep(lab, ["SINGLE"])
        shutil.rmtree(folder)
        common.edit_nats_config(lab, name, f"server_name: {name}", "server_name: renamed")
        await lab.start_node(name)
        return recorded

    before = asyncio.run(rename())
    done = Repairer(lab).fix(*REPAIR)
    assert (done.returncode, kept(lab)) == (0, set()), done.stdout + done.stderr
    assert contents.lost(before, asyncio.run(contents.record(lab))) == []


def test_the_restore_point_of_a_killed_command_is_removed_if_nothing_is_lost(start):
    lab = start()

    def leave_uncompared_points():
        keep(lab, ["ORDERS"])
        for point in list(lab.root.glob(f"*/storage/{POINT}")):
            point.rename(str(point).removesuffix(COMPARED_SUFFIX))
        for config in list(lab.root.glob("*/storage/jetstream/*/streams/ORDERS/**/meta.inf")):
            config.with_name(marker_file_name(POINT)).touch()

    asyncio.run(fill(lab, {"ORDERS": 3}))
    asyncio.run(restart_all(lab, leave_uncompared_points))
    done = Repairer(lab).fix("--yes")
    assert "fixed: Compare the restore points" in done.stdout, done.stdout + done.stderr
    assert list(lab.root.glob("*/storage/**/*restore-point-*")) == []


def test_dl001_fault_a_reload_has_switched_jetstream_off(start):
    """The reload erases the meta group. No node is stopped until nats.config lets it take the streams back."""
    lab = start(server=server_of(OLDEST), detached=True)
    doctor = Repairer(lab)
    repair = ("--restart", "--service", lab_service(lab.root), "--temporary-keys", "--yes")
    asyncio.run(fill(lab, {"KEPT": 3}))
    recorded = asyncio.run(contents.record(lab))
    servers = [node.pid for node in lab.nodes]
    files = [node.directory / "nats.config" for node in lab.nodes]
    former = write_later({file: re.sub(r"jetstream \{[^}]*\}", "", file.read_text()) for file in files})
    for name in NODES:
        lab.node_state(name).process.send(signal.SIGHUP)
    wait(lambda: not list(lab.root.glob("*/storage/jetstream/*/_js_/_meta_")), "the end of the meta group")

    (finding,) = (finding for finding in doctor.run("both")[1]["findings"] if finding["code"] == "DL001")
    assert "Add a jetstream block" in finding["remedies"][0]["title"]
    assert (doctor.fix(*repair).returncode, [node.pid for node in lab.nodes]) == (1, servers)

    write_later(former)
    done = doctor.fix(*repair)
    assert done.returncode == 0, done.stdout + done.stderr
    lab = Lab.open(lab.root)
    asyncio.run(restart_all(lab, lambda: None))
    assert [loss for loss in contents.lost(recorded, asyncio.run(contents.record(lab))) if "KEPT" in loss] == []
