"""Repairs that only older servers need, on untidy data and under load, killed halfway and continued."""

import asyncio
import shutil
import signal

import pytest

from symphony_doctor.lab import buckets, control, layout, sample_data
from tests.support.program import lab_service
from tests.support.servers import OLDEST, server_of
from tests.untidy import audit, clients, commands, reading, repairing, site
from tests.untidy.commands import NODES

pytestmark = pytest.mark.cluster

PURGED = ("alice", "RECENT")


async def with_purged_messages(one):
    """Return the nodes whose copy begins with the first message, which the data set has purged."""
    held = (await reading.replicas(one.lab))[PURGED]
    return sorted(node for node, copy in held.items() if copy["state"]["first_seq"] == 1)


async def start_and_settle(one, node):
    await one.lab.start_node(node)
    await sample_data.wait_settled(one.lab, NODES, within=audit.WITHIN)


async def crash_node3(one):
    # a message after the purge outdates the index, which alone records the purge
    assert await audit.audit(one) == []
    await one.lab.stop_node("node3", kill=True)
    await start_and_settle(one, "node3")


async def rebuild_node2_from_node3(one):
    async with one.lab.client(PURGED[0]) as client:
        # makes it the leader
        await reading.messages_on(client, PURGED[1], "node3")
    await one.lab.stop_node("node2")
    shutil.rmtree(one.root / "node2" / layout.STORAGE / "jetstream")
    await start_and_settle(one, "node2")


async def follow_the_advice(one):
    """Repair as the screen says. If the node has kept acknowledged messages too, `fix` only prints the commands."""
    for _ in NODES:
        if not await with_purged_messages(one):
            return
        repair = commands.fix(one, "--select", "JS016", "--restart", "--service", lab_service(one.root))
        done = await repairing.confirmed(repair)
        if f"nats stream edit {PURGED[1]} --replicas 1" in done.output:
            async with one.lab.client(PURGED[0]) as client:
                config = (await reading.info(client, PURGED[1]))["config"]
                await buckets.request(client, f"STREAM.UPDATE.{PURGED[1]}", config | {"num_replicas": 1})
            await asyncio.sleep(10)
            await commands.run(commands.fix(one, "--select", "JS001"))


@pytest.mark.drawn("longer")
@pytest.mark.parametrize("longer", [["node3"], ["node2", "node3"]], ids=["one copy", "two copies"])
def test_a_killed_removal_of_purged_messages_loses_nothing(tmp_path, longer):
    """The repair is killed when it has set a copy aside, in place of the start of that node."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            await crash_node3(one)
            if "node2" in longer:
                await rebuild_node2_from_node3(one)
            assert await with_purged_messages(one) == longer

            repair = repairing.fix_with_one_kill(one, "JS016", "start", "node3")
            async with clients.busy(one):
                await repairing.run_until_killed(repair)
                offered = repairing.offered_command(await repairing.diagnose(one))
                assert (await repairing.confirmed(offered)).status == 0
                await follow_the_advice(one)
                await clients.until_acknowledged(one)
            assert await with_purged_messages(one) == []
            repairing.expect_missed_acknowledgements(one)
            assert await audit.after_change(one) == []
            assert (await audit.replica_counts(one))[PURGED] == len(NODES)

    server = server_of(OLDEST)
    asyncio.run(scenario())


async def meta_group_sizes(one):
    async with one.lab.system_client() as system:
        answers = await control.ping(system, "JSZ", expect=len(NODES))
    return {answer["meta_cluster"]["cluster_size"] for answer in answers.values()}


@pytest.mark.drawn("killed_at")
@pytest.mark.parametrize("killed_at", ["$JS.API.SERVER.REMOVE", "$JS.API.META.LEADER.STEPDOWN"])
def test_a_killed_removal_of_a_peer_loses_nothing(tmp_path, killed_at):
    """Without its step-down, the leader can bring the peer back after a restart. The next `fix` then removes it."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=4, server=server) as one:
            held = await reading.replicas(one.lab)
            await site.place(one, "node1", *(name for name in held if list(held[name]) == ["node4"]))
            await one.lab.break_("ghost-peer", "node4")
            await audit.expect_losses_in_memory(one)

            repair = commands.fix(one, "--select", "JS007", "--yes-destructive", "node4")
            async with clients.busy(one):
                await clients.until_acknowledged(one)
                assert await commands.kill_at(one, repair, "system", killed_at) == -signal.SIGKILL
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []

            assert (await commands.run(repair)).status == 0
            await audit.restart(one)
            assert await meta_group_sizes(one) == {len(NODES)}

    server = server_of(OLDEST)
    asyncio.run(scenario())
