"""The repair of a lost meta group by ``fix``, on untidy data and under load, killed and continued."""

import asyncio
import copy
import re
import shutil
import signal

import pytest

from symphony_doctor.changes.jetstream.closing import restoring
from symphony_doctor.lab.faults import common
from tests.support.program import killing_service, lab_service
from tests.support.servers import LAST_PATCHES, NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, reading, repairing, site
from tests.untidy.commands import NODES

pytestmark = pytest.mark.cluster


async def lose_meta_group(one):
    await common.stop_all(one.lab, NODES)
    for folder in list(one.root.glob("*/storage/jetstream/*/_js_")):
        shutil.rmtree(folder)
    # only the meta group had the definitions of what is in memory
    site.forget_memory(one)


async def kill_between_starts(one):
    await repairing.run_until_killed(repairing.fix_with_one_kill(one, "DL001", "start", "node3"))


async def kill_during_restore(one):
    async def has_restored_some():
        journal = one.root / "journal" / "journal.jsonl"
        while not journal.exists() or '"complete"' not in journal.read_text():  # noqa: ASYNC110 - of another process
            await asyncio.sleep(0.1)

    repair = commands.fix(one, "--select", "DL001", "--restart", "--service", lab_service(one.root))
    assert (await commands.run(repair, stop_when=has_restored_some)).status == -signal.SIGKILL


async def consumers_of_closed_streams(one):
    """Return the consumers of the streams that are half restored, by account, stream and name."""
    closed = [
        name
        for name, held in (await reading.replicas(one.lab)).items()
        if any(restoring(replica["config"]) for replica in held.values())
    ]
    return [(name, consumer) for name in closed for consumer in one.records[name].consumers]


KILLS = {"starting": kill_between_starts, "restoring": kill_during_restore}


@pytest.mark.safety_case(version=NEWEST, stage="restoring")
@pytest.mark.drawn("version", "stage")
@pytest.mark.parametrize("stage", KILLS)
@pytest.mark.parametrize("version", [NEWEST, OLDEST, *LAST_PATCHES])
def test_a_killed_repair_of_a_lost_meta_group_loses_nothing(tmp_path, version, stage):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            await lose_meta_group(one)
            before = copy.deepcopy(one.records)
            async with clients.busy(one):
                await KILLS[stage](one)
                loaded_twice = await consumers_of_closed_streams(one)
                done = await commands.run(repairing.offered_command(await repairing.diagnose(one)))
                assert done.status == 0, done.output
                await clients.until_acknowledged(one)
            # the second load of a stream forgets what clients have acknowledged since the first, but nothing older
            for name, consumer in loaded_twice:
                record = one.records[name].consumers[consumer]
                record.repeated = sorted(before[name].consumers[consumer].acknowledged.intersection(record.repeated))
            assert await audit.after_change(one) == []
            assert {path.name for path in one.root.glob("*/storage/*")} == {"jetstream"}

    server = server_of(version)
    asyncio.run(scenario())


def test_the_streams_that_a_killed_restart_has_kept_come_back(tmp_path):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            await lose_meta_group(one)
            service = killing_service(one.root, "start", "node2", f"mkdir {one.root}/killed 2>/dev/null")
            restart = commands.restart_without_predictions(one, *NODES, service=service)
            repair = commands.fix(one, "--select", "DL009,QU", "--restart", "--service", service)
            async with clients.busy(one):
                await repairing.run_until_killed(restart)
                failed = await commands.run(restart)
                assert (failed.status, "deleted data of" in failed.output) == (1, True)
                assert (await repairing.confirmed(repair)).status == 0
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []
            assert {path.name for path in one.root.glob("*/storage/*")} == {"jetstream"}

    asyncio.run(scenario())


def test_kept_streams_come_back_over_ssh(tmp_path):
    """The doctor runs on node2, and the streams with one replica are on node1."""

    async def scenario():
        await lose_meta_group(one)
        repair = "fix --select DL001 --ssh --timeout 30s --restart --system-key --temporary-keys --yes"
        async with clients.busy(one):
            done = await asyncio.to_thread(one.lab["node2"].doctor, repair)
            assert done.status == 0, done.out
            await clients.until_acknowledged(one)
        assert await audit.after_change(one) == []
        assert {path.name for path in one.root.glob("*/storage/*")} == {"jetstream"}

    with site.on_hosts(tmp_path, single=site.AS_JOINED) as one:
        asyncio.run(scenario())


@pytest.mark.safety
def test_no_node_is_stopped_for_streams_that_could_not_be_restored(tmp_path):
    """node1 runs without a meta leader, so it has kept its streams. The others have no room for them at first."""

    def set_limit(one, old, new):
        for name in NODES[1:]:
            common.edit_nats_config(one.lab, name, f"max_file: {old}", f"max_file: {new}")

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            await lose_meta_group(one)
            await one.lab.start_node("node1")
            server = one.lab.node("node1").pid
            limit = re.search(r"max_file: (\S+)", (one.root / "node2" / "nats.config").read_text())[1]
            repair = commands.fix(one, "--select", "DL001,DL009", "--restart", "--service", lab_service(one.root))

            set_limit(one, limit, "1KB")
            refused = await commands.run(repair)
            assert (refused.status, one.lab.node("node1").pid) == (1, server)
            assert "No node was stopped" in " ".join(refused.output.split())
            assert "symphony-doctor fix" not in refused.output

            set_limit(one, "1KB", limit)
            async with clients.busy(one):
                assert (await repairing.confirmed(repair)).status == 0
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())
