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
from tests.support.disks import mount_again, mount_tmpfs, resize_tmpfs
from tests.support.program import PROGRAM, lab_service
from tests.support.servers import MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands, repairing
from tests.untidy.commands import NODES
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

MESSAGES = 40
ACKNOWLEDGED = 7
PAYLOAD = b"x" * 300_000
"""With this, the stream has more than one block."""

DURABLE = {"durable_name": "billing"}
NAMED = {"name": "billing", "inactive_threshold": 86_400 * 10**9}
"""Without a durable name, a consumer has one replica, whatever its stream has."""


async def fill(lab, replicas=1, names=DURABLE):
    """Create the stream ORDERS with a consumer that has acknowledged a part. Return the first node that has it."""
    async with lab.client("alice") as client:
        config = {"name": "ORDERS", "subjects": ["orders"], "num_replicas": replicas}
        await buckets.request(client, "STREAM.CREATE.ORDERS", config, within=90)
        consumer = {"stream_name": "ORDERS", "config": {**names, "ack_policy": "explicit"}}
        await buckets.request(client, "CONSUMER.CREATE.ORDERS.billing", consumer, within=90)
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


async def stop_for_risky_start(lab, name):
    """Stop a node and remove its state of the meta group. Return the directory of its stream."""
    await lab.stop_node(name)
    shutil.rmtree(next((lab.root / name).glob("storage/jetstream/*/_js_")))
    return directories(lab, name, "jetstream")[0]


@pytest.mark.safety_case(version=NEWEST, is_mounted_again=True)
@pytest.mark.parametrize(("version", "is_mounted_again"), [(NEWEST, True), (NEWEST, False), (MIDDLE, False)])
def test_the_messages_behind_a_damaged_record_stay_in_the_restore_point(tmp_path, version, is_mounted_again):
    async def refuse_until_enlarged(site, holder, mounts):
        """The store is a second mount of its disk, which has room for the last block only."""
        storage = site.root / holder / "storage"
        mount_again(storage / "jetstream", mounts)
        resize_tmpfs(storage, shutil.disk_usage(storage).used + MESSAGES * len(PAYLOAD) * 2 // 3)
        refused = await restart(site, holder)
        assert "a copy needs" in " ".join(refused.output.split()), refused.output
        assert (site.lab.node(holder).pid, list(storage.glob("restore-point-*"))) == (None, [])
        resize_tmpfs(storage, 2 * 1024**3)

    async def scenario(mounts):
        async with stopped_and_empty(tmp_path / "lab", version, "mount") as site:
            await common.start_all(site.lab, NODES)
            holder = await fill(site.lab)
            stream = await stop_for_risky_start(site.lab, holder)
            # as after a crash, the server has to read all blocks
            (stream / "msgs/index.db").unlink()
            with (stream / "msgs/1.blk").open("r+b") as block:
                block.seek(10 * len(PAYLOAD) + 5000)
                block.write(b"y")
            before = data_in(stream)
            if is_mounted_again:
                await refuse_until_enlarged(site, holder, mounts)

            done = await restart(site, holder)

            assert (stream / "msgs/1.blk").stat().st_size < 11 * len(PAYLOAD)
            assert (done.status != 0, "deleted data of ORDERS" in done.output) == (True, True), done.output
            (copy,) = directories(site.lab, holder, "restore-point-*")
            is_unchanged = data_in(copy) == before
            assert is_unchanged

    with contextlib.ExitStack() as mounts:
        asyncio.run(scenario(mounts))


@pytest.mark.parametrize("version", ["2.12.2", NEWEST])
def test_a_purge_changes_no_restore_point_and_is_no_loss(tmp_path, version):
    """Before NATS 2.12.3, a purge up to a sequence overwrites a block in place."""

    async def scenario():
        async with stopped_and_empty(tmp_path / "lab", version, "plain") as site:
            await common.start_all(site.lab, NODES)
            holder = await fill(site.lab)
            before = data_in(await stop_for_risky_start(site.lab, holder))
            async with site.lab.client("alice") as client:
                restarting = asyncio.create_task(restart(site, holder))
                await buckets.request(client, "STREAM.PURGE.ORDERS", {"seq": 20}, within=120)
            (copy,) = directories(site.lab, holder, "restore-point-*")
            is_unchanged = data_in(copy) == before
            done = await restarting
            assert is_unchanged
            assert (done.status, directories(site.lab, holder, "restore-point-*")) == (0, []), done.output

    asyncio.run(scenario())


@pytest.mark.safety
def test_the_only_replica_of_a_named_consumer_is_guarded_and_kept(tmp_path):
    async def ok_to_stop(site, name):
        nodes = [f"--node={site.root / node}" for node in NODES]
        return await commands.run([str(PROGRAM), "ok-to-stop", name, *nodes, f"--creds={site.lab.system_credentials}"])

    async def scenario():
        async with stopped_and_empty(tmp_path / "lab", NEWEST, "plain") as site:
            await common.start_all(site.lab, NODES)
            await fill(site.lab, replicas=3, names=NAMED)
            (consumer,) = site.root.glob("*/storage/jetstream/*/streams/ORDERS/obs/billing")
            holder = consumer.relative_to(site.root).parts[0]
            is_guarded = {name: "ORDERS > billing" in (await ok_to_stop(site, name)).output for name in NODES}
            await site.lab.stop_node(holder)
            position = (consumer / "o.dat").read_bytes()
            common.edit_nats_config(site.lab, holder, f"server_name: {holder}", "server_name: renamed")

            done = await restart(site, holder)

            copies = directories(site.lab, holder, "restore-point-*")
            assert [(copy / "obs/billing/o.dat").read_bytes() for copy in copies] == [position], done.output
            assert is_guarded == {name: name == holder for name in NODES}
            assert (done.status != 0, "deleted data of ORDERS" in done.output) == (True, True), done.output
            await restore_and_read(site)

    asyncio.run(scenario())
