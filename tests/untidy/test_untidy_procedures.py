"""Repairs by ``fix`` that move or copy whole stores, on untidy data and under load, killed and continued."""

import asyncio
import os
import shutil
from contextlib import ExitStack

import pytest

from symphony_doctor.lab import layout
from symphony_doctor.lab.faults import common
from tests.support.disks import mount_tmpfs
from tests.support.program import FIND_DOCTOR, PROGRAM, lab_service
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, reading, repairing, site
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
    """A node would start empty. The doctor moves no store with single copies."""
    common.edit_nats_config(one.lab, "node2", f'store_dir: "{layout.STORAGE}"', 'store_dir: "bigdisk"')
    await audit.expect_losses_in_memory(one)


async def foreign_identity(one):
    await one.lab.break_("wizard-per-node", "node3")


FAULTS = {
    "DL002": (two_new_disks, [("start", "node2"), ("stop", "node1"), ("start", "node3")]),
    "DL005": (two_old_snapshots, [("start", "node2"), ("start", "node1")]),
    "DL004": (edited_store_dir, [("start", "node2"), ("stop", "node2")]),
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


def test_a_killed_rename_keeps_the_second_copies(tmp_path):
    async def lacks_second_copy(one):
        return [] if list(one.root.glob("node3/storage/jetstream/*/streams/NOTES")) else ["NOTES"]

    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            common.edit_nats_config(one.lab, "node3", "server_name: node3", "server_name: node1")
            await one.lab.restart_node("node3")
            assert await reading.eventually(lambda: lacks_second_copy(one), audit.WITHIN, "node3") == []
            repair = repairing.fix_with_one_kill(one, "RT004", "start", "node3")
            await repairing.run_until_killed(repair)
            # earlier, the second copies would have accepted writes that the audit expects in the first ones
            async with clients.busy(one):
                offered = repairing.offered_command(await repairing.diagnose(one))
                assert (await repairing.confirmed(offered)).status == 0
                if offered[2] == "undo":
                    assert (await repairing.confirmed(repair)).status == 0
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []
            assert list(one.root.glob("node3/storage/second-copies.before-*/*/streams/NOTES"))

    asyncio.run(scenario())


async def move_to_disks(one, mounts):
    """Give node1 and node2 a linked store_dir, and node3 a mounted one. Only that of node1 has data."""
    await two_new_disks(one)
    await one.lab.stop_node("node1")
    (one.root / "node1" / layout.STORAGE).rename(one.root / "disk-node1")
    (one.root / "disk-node2").mkdir()
    for name in ("node1", "node2"):
        (one.root / name / layout.STORAGE).symlink_to(one.root / f"disk-{name}")
    mount_point = one.root / "node3" / layout.STORAGE
    mount_point.mkdir()
    mount_tmpfs(mount_point, mounts)
    await one.lab.start_node("node1")


def kill_in_copy_to_node3(folder, patch):
    """Put a `sync` into PATH that kills the doctor when the copy on node3 still has its temporary name."""
    program = folder / "sync"
    program.write_text(f'#!/bin/sh\n{FIND_DOCTOR}case "$*" in */node3/*/jetstream.part) kill -9 $doctor;; esac\n')
    program.chmod(0o755)
    patch.setenv("PATH", str(folder), prepend=os.pathsep)


@pytest.mark.safety_case(version=NEWEST, is_started_by_hand=False)
@pytest.mark.parametrize(("version", "is_started_by_hand"), [(NEWEST, False), (OLDEST, False), (OLDEST, True)])
def test_a_copy_that_is_killed_halfway_is_completed_without_its_journal(tmp_path, version, is_started_by_hand):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            await move_to_disks(one, mounts)
            service = ("--service", lab_service(one.root))
            repair = commands.fix(one, "--select", "DL002", "--restart", *service)
            async with clients.busy(one):
                with pytest.MonkeyPatch.context() as patch:
                    kill_in_copy_to_node3(tmp_path, patch)
                    await repairing.run_until_killed(repair)
                shutil.rmtree(one.root / "journal")

                access = [*(f"--node={one.root / name}" for name in NODES), f"--journal={one.root / 'other'}"]
                refused = await commands.run([str(PROGRAM), "restart", "node3", *access, *service, "--yes"])
                assert (refused.status, "is not complete" in refused.output) == (1, True)
                assert all(node.pid is None for node in one.lab.nodes)

                if is_started_by_hand:
                    for name in NODES:
                        await one.lab.start_node(name)
                    await audit.recover(one, "node3")
                assert "DL002" in {finding["code"] for finding in (await repairing.diagnose(one))["findings"]}
                assert (await repairing.confirmed(repair)).status == 0
                await clients.until_acknowledged(one)
            repairing.expect_missed_acknowledgements(one)
            assert await audit.after_change(one) == []
            assert (one.root / "node2" / layout.STORAGE).resolve() == one.root / "disk-node2"
            assert list(one.root.glob(f"*/{layout.STORAGE}/unfinished-copy")) == []

    server = server_of(version)
    with ExitStack() as mounts:
        asyncio.run(scenario())
