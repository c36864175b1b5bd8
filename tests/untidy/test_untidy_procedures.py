"""Repairs by ``fix`` that move or copy whole stores, on untidy data and under load, killed and continued."""

import asyncio
import shutil

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.faults import common
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, repairing, site
from tests.untidy.commands import NODES

pytestmark = pytest.mark.cluster

OTHERS = NODES[1:]
"""They have no single copy: these are all on the first node."""


async def two_new_disks(one):
    await common.stop_all(one.lab, OTHERS)
    for name in OTHERS:
        shutil.rmtree(one.root / name / layout.STORAGE)
    repairing.expect_losses_of_all_memory(one)


async def two_old_snapshots(one):
    """All nodes are stopped, and two have the stores of an earlier moment."""
    for name in OTHERS:
        await one.lab.stop_node(name)
        shutil.copytree(one.root / name / layout.STORAGE, one.root / f"snapshot-{name}")
        await one.lab.start_node(name)
        await audit.recover(one, name)
    async with clients.busy(one):
        # the doctor takes stores whose last messages are up to 20 s apart for those of one moment
        await asyncio.sleep(25)
    assert await audit.audit(one) == []
    await common.stop_all(one.lab, NODES)
    for name in OTHERS:
        shutil.rmtree(one.root / name / layout.STORAGE)
        (one.root / f"snapshot-{name}").rename(one.root / name / layout.STORAGE)
    repairing.expect_losses_of_all_memory(one)


async def edited_store_dir(one):
    """The node with the single copies would start empty."""
    common.edit_nats_config(one.lab, "node1", f'store_dir: "{layout.STORAGE}"', 'store_dir: "bigdisk"')
    await audit.expect_losses_in_memory(one)


async def foreign_identity(one):
    await one.lab.break_("wizard-per-node", "node3")


FAULTS = {
    "DL002": (two_new_disks, [("start", "node2"), ("stop", "node1"), ("start", "node3")]),
    "DL005": (two_old_snapshots, [("start", "node2"), ("start", "node1")]),
    "DL004": (edited_store_dir, [("start", "node1"), ("stop", "node1")]),
    "ID004": (foreign_identity, [("start", "node3"), ("stop", "node3")]),
}
"""By check: how to make its fault, and the actions of the service in whose place the repair is killed."""

CASES = [
    pytest.param(code, kill, version, id=f"{code}-{'-'.join(kill)}-{version}", marks=marks)
    for code, (_, kills) in FAULTS.items()
    for kill in kills
    for version in (NEWEST, OLDEST)
    for marks in [[pytest.mark.safety] if (kill, version) == (kills[0], NEWEST) else []]
]


@pytest.mark.drawn("code", "kill", "version", count=2)
@pytest.mark.parametrize(("code", "kill", "version"), CASES)
def test_a_killed_procedure_loses_nothing(tmp_path, code, kill, version):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            before = await audit.replica_counts(one)
            await make_fault(one)
            repair = repairing.fix_with_one_kill(one, code, *kill)
            async with clients.busy(one):
                await repairing.run_until_killed(repair)
                offered = repairing.offered_command(await repairing.diagnose(one))
                done = await repairing.confirmed(offered)
                if offered[2] == "undo":
                    assert done.status == 0
                    done = await repairing.confirmed(repair)
                assert done.status == 0
                assert all(node.pid is not None for node in one.lab.nodes)
                await clients.until_acknowledged(one)
            if make_fault is foreign_identity:
                await repairing.refill_interest_replicas(one)
            repairing.expect_missed_acknowledgements(one)
            assert await audit.after_change(one) == []
            assert await audit.replica_counts(one) == before
            assert code not in {finding["code"] for finding in (await repairing.diagnose(one))["findings"]}

    make_fault, _ = FAULTS[code]
    server = server_of(version)
    asyncio.run(scenario())
