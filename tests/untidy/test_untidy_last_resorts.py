"""Repairs by ``fix`` that give data up, on untidy data and under load. Each loses only what its plan names."""

import asyncio
import signal

import pytest

from symphony_doctor.lab import layout, sample_data
from symphony_doctor.lab.faults import common
from tests.measure.remedies import faults
from tests.untidy import audit, clients, commands, repairing, site
from tests.untidy.joining import run_join

pytestmark = pytest.mark.cluster

LOST_NODES = ("node2", "node3")
"""They have no single copy: these are all on the first node."""


def forget_account(one, name):
    """Take a deleted account from the clients and from the audit."""
    lab = one.lab
    lab.keys.users.remove(common.user(lab, name))
    lab.keys.save(lab.root)
    one.streams = tuple(stream for stream in one.streams if stream.account != name)
    one.records = {key: record for key, record in one.records.items() if key[0] != name}


@pytest.mark.safety
def test_a_killed_purge_deletes_only_the_streams_of_the_deleted_account(tmp_path):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            key = common.user(one.lab, "tiered").key
            its_streams = f"node*/{layout.STORAGE}/jetstream/{key}/streams/*"
            await faults.delete_account(one.lab, "tiered")
            forget_account(one, "tiered")
            assert len(list(one.root.glob(its_streams))) == 3
            async with clients.busy(one):
                (finding,) = (await repairing.diagnose(one, "--select", "AC005"))["findings"]
                repair = commands.fix(one, "--select", finding["id"], "--yes-destructive", key)
                status = await commands.kill_at(one, repair, "system", f"$JS.API.ACCOUNT.PURGE.{key}")
                assert status == -signal.SIGKILL
                assert (await commands.run(repair)).status == 0
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []
            assert list(one.root.glob(its_streams)) == []

    asyncio.run(scenario())


@pytest.mark.drawn("subject")
@pytest.mark.parametrize("subject", ["$JS.API.META.RESCUE", "$JS.API.SERVER.REMOVE"])
def test_a_killed_rescue_keeps_all_that_the_last_node_has(tmp_path, subject):
    """New nodes join before the restarts: the last node alone would not elect itself again."""

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            # writes that have not reached the last node would be lost, as the plan says
            assert await audit.audit(one) == []
            for name in LOST_NODES:
                await site.lose_node(one, name)
            await sample_data.wait_leaderless(one.lab, "node1")
            lost = [f"--lost={name}" for name in LOST_NODES]
            repair = commands.fix(one, "--select=QU001", "--yes-destructive=symphony-cluster", *lost)
            async with clients.busy(one):
                assert await commands.kill_at(one, repair, "system", subject) == -signal.SIGKILL
                continued = await commands.run(repair)
                # the last removal can be faster than the kill
                assert " fixed: Force a quorum" in continued.output or "1 check passed" in continued.output
                await clients.until_acknowledged(one)
                joined = await run_join(one, nodes=("node1", "node4", "node5"))
                assert "are now one cluster of 3 nodes" in joined.output
            assert await audit.after_change(one) == []

    asyncio.run(scenario())
