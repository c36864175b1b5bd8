"""Starts that delete streams, by a doctor whose predictions are switched off. The restore points must have the data."""

import asyncio
import contextlib
import re
import shutil
from itertools import product

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from tests.support.disks import mount_tmpfs
from tests.support.program import lab_service
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import commands, repairing
from tests.untidy.commands import NODES
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

MESSAGES = 40
ACKNOWLEDGED = 7
PAYLOAD = b"x" * 300_000
"""With this, the stream has more than one block."""


async def fill(lab, replicas=1):
    """Create the stream ORDERS with a consumer that has acknowledged a part. Return the first node that has it."""
    async with lab.client("alice") as client:
        config = {"name": "ORDERS", "subjects": ["orders"], "num_replicas": replicas}
        await buckets.request(client, "STREAM.CREATE.ORDERS", config, within=90)
        consumer = {"stream_name": "ORDERS", "config": {"durable_name": "billing", "ack_policy": "explicit"}}
        await buckets.request(client, "CONSUMER.DURABLE.CREATE.ORDERS.billing", consumer, within=90)
        for _ in range(MESSAGES):
            await client.jetstream().publish("orders", PAYLOAD, timeout=30)
        subscription = await client.jetstream().pull_subscribe_bind("billing", "ORDERS")
        for _ in range(ACKNOWLEDGED):
            (message,) = await subscription.fetch(timeout=30)
            await message.ack_sync(timeout=30)
    return next(name for name in NODES if directories(lab, name, "jetstream"))


def directories(lab, node, folder):
    return list((lab.root / node / "storage").glob(f"{folder}/*/streams/ORDERS"))


def data_in(directory):
    """Return the messages and the acknowledgements in the directory of a stream."""
    files = (*directory.glob("msgs/*.blk"), directory / "obs/billing/o.dat")
    return {file.name: file.read_bytes() for file in files}


async def fill_single_instance(lab):
    """Leave node1 stopped, with its cluster block and a stream from a time without one."""
    config = lab.root / "node1/nats.config"
    clustered = config.read_text()
    config.write_text(re.sub(r"(?ms)^cluster \{.*?^\}", "", clustered))
    await lab.start_node("node1")
    await fill(lab)
    await lab.stop_node("node1")
    config.write_text(clustered)


async def rename(lab):
    await common.start_all(lab, NODES)
    holder = await fill(lab)
    await lab.stop_node(holder)
    common.edit_nats_config(lab, holder, f"server_name: {holder}", "server_name: renamed")
    return [holder]


async def cluster_block(lab):
    await fill_single_instance(lab)
    await common.start_all(lab, NODES[1:])
    return ["node1"]


async def lost_meta_group(lab):
    await common.start_all(lab, NODES)
    await fill(lab, replicas=3)
    await asyncio.sleep(2)
    await common.stop_all(lab, NODES)
    for name in NODES:
        shutil.rmtree(lab.root / name / "storage/jetstream" / lab.keys.identity.system.key / "_js_")
    return list(NODES)


async def expired_account(lab):
    """The cluster was formed while the JWT was gone, as a server leaves an expired one. Then it was renewed."""
    await fill_single_instance(lab)
    files = [common.jwt_file(lab, name, common.user(lab, "alice").key) for name in NODES]
    jwt = files[0].read_text()
    for file in files:
        file.unlink()
    await common.start_all(lab, NODES)
    async with lab.client("symphony") as client:
        await buckets.request(client, "STREAM.CREATE.KV_new", buckets.bucket_config("KV_new", 3), within=90)
    for file in files:
        file.write_text(jwt)
    return ["node1"]


@contextlib.asynccontextmanager
async def stopped_and_empty(root, version, disk):
    """Yield a site whose nodes are stopped, each with an empty store_dir of the kind ``disk``."""
    lab = await Lab.create(root, user_accounts=1, server=server_of(version), detached=True)
    with contextlib.ExitStack() as mounts:
        try:
            await common.stop_all(lab, NODES)
            for name in NODES:
                storage = root / name / "storage"
                shutil.rmtree(storage / "jetstream")
                if disk == "link":
                    storage.symlink_to(storage.rename(root.parent / f"disk-of-{name}"))
                elif disk == "mount":
                    mount_tmpfs(storage, mounts)
                elif disk == "encrypted":
                    common.edit_nats_config(lab, name, "jetstream {", 'jetstream {\n  key: "a key for the test"')
            yield Site(root)
        finally:
            await Lab.open(root).stop()


async def restart(site, *names):
    return await commands.run(commands.restart_without_predictions(site, *names))


async def restore_and_read(site):
    repair = commands.fix(site, "--select=DL009", "--restart", "--service", lab_service(site.root), "--timeout=20s")
    done = await repairing.confirmed(repair)
    assert list(site.root.glob("*/storage/restore-point-*")) == [], done.output
    async with site.lab.client("alice") as client:
        consumer = await buckets.request(client, "CONSUMER.INFO.ORDERS.billing", within=90)
    assert (consumer["ack_floor"]["stream_seq"], consumer["num_pending"]) == (ACKNOWLEDGED, MESSAGES - ACKNOWLEDGED)


FAULTS = {fault.__name__: fault for fault in (rename, cluster_block, lost_meta_group, expired_account)}
CASES = [
    *product(FAULTS, (NEWEST, OLDEST), ("plain", "link", "mount")),
    *product(FAULTS, [NEWEST], ["encrypted"]),
]


@pytest.mark.safety_case(fault="lost_meta_group", version=NEWEST, disk="link")
@pytest.mark.drawn("fault", "version", "disk", count=6)
@pytest.mark.parametrize(("fault", "version", "disk"), CASES)
def test_a_loss_that_nothing_predicts_leaves_the_data_on_disk(tmp_path, fault, version, disk):
    async def scenario():
        async with stopped_and_empty(tmp_path / "lab", version, disk) as site:
            holders = await FAULTS[fault](site.lab)
            before = {name: data_in(*directories(site.lab, name, "jetstream")) for name in holders}

            done = await restart(site, *holders)

            assert (done.status != 0, "deleted data of ORDERS" in done.output) == (True, True), done.output
            for name in holders:
                (copy,) = directories(site.lab, name, "restore-point-*") or directories(site.lab, name, "jetstream")
                is_unchanged = data_in(copy) == before[name]
                assert is_unchanged, copy
            findings = (await repairing.diagnose(site, "--select", "DL009"))["findings"]
            assert {finding["severity"] for finding in findings} == {"critical"}
            await restore_and_read(site)

    asyncio.run(scenario())


@pytest.mark.parametrize(("version", "disk"), [(NEWEST, "plain"), (OLDEST, "plain"), (NEWEST, "encrypted")])
def test_a_plain_restart_keeps_no_copy_and_a_harmless_start_leaves_none(tmp_path, version, disk):
    async def scenario():
        async with stopped_and_empty(tmp_path / "lab", version, disk) as site:
            await common.start_all(site.lab, NODES)
            holder = await fill(site.lab)
            plain = await restart(site)
            assert (plain.status, "keep a copy" in plain.output, "Waiting" in plain.output) == (0, False, False)

            # one node gets the state of the meta group again from the others
            await site.lab.stop_node(holder)
            storage = site.root / holder / "storage"
            shutil.rmtree(next(storage.glob("jetstream/*/_js_")))
            risky = await restart(site, holder)
            assert (risky.status, "keep a copy of 1 stream" in risky.output) == (0, True)
            assert list(storage.rglob("*restore-point-*")) == []

    asyncio.run(scenario())
