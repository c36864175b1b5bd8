"""``fix`` while most servers hang, on untidy data and under load."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.hosts.repairing import offered_fix
from tests.support.program import lab_service
from tests.support.servers import MIDDLE, NEWEST, OLDEST, last_patch_of, server_of
from tests.untidy import audit, clients, commands, repairing, site
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster

HUNG = ("node2", "node3")


async def _suspend(one: Site) -> list[int]:
    """Suspend two servers, and return the processes of all three."""
    await clients.until_acknowledged(one)
    for name in HUNG:
        os.kill(one.lab.node(name).pid, signal.SIGSTOP)
    return [node.pid for node in one.lab.nodes]


def _is_suspended(one: Site, name: str) -> bool:
    return "T (stopped)" in Path(f"/proc/{one.lab.node(name).pid}/status").read_text()


def test_suspended_servers_keep_their_memory_if_fix_is_killed(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED) as one:
            command = commands.fix(one, "--select", "QU", "--restart", "--service", lab_service(one.root))

            async def first_resumption() -> None:
                while _is_suspended(one, HUNG[0]):  # noqa: ASYNC110 - another process
                    await asyncio.sleep(0.001)

            async with clients.busy(one):
                processes = await _suspend(one)
                killed = await commands.run(command, stop_when=first_resumption)
                assert killed.status == -signal.SIGKILL
                assert "node1 is suspended" not in killed.output, "it has kept its memory"
                done = await commands.run(command)
                assert "--yes-destructive" not in done.output
                # beside a majority that runs again, the last one may be restarted
                assert [node.pid for node in one.lab.nodes][:2] == processes[:2], done.output
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


@pytest.mark.parametrize(("version", "is_killed"), [(last_patch_of(OLDEST), False), (MIDDLE, True), (NEWEST, False)])
def test_a_restarted_server_does_not_elect_the_suspended_one_that_is_behind(tmp_path, version, is_killed) -> None:
    behind, ahead = HUNG

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server_of(version)) as one:
            command = commands.fix(one, "--select", "QU", "--restart", "--service", lab_service(one.root))
            await audit.expect_losses_in_memory(one)
            repairing.expect_missed_acknowledgements(one)
            processes = [one.lab.node(name).pid for name in HUNG]

            async def first_resumption() -> None:
                while all(_is_suspended(one, name) for name in HUNG):  # noqa: ASYNC110 - another process
                    await asyncio.sleep(0.001)
                assert _is_suspended(one, "node1")

            async with clients.busy(one):
                os.kill(one.lab.node(behind).pid, signal.SIGSTOP)
                await clients.until_acknowledged(one, 100)
                os.kill(one.lab.node(ahead).pid, signal.SIGSTOP)
                # not killed: the servers would then lose the streams that were just moved there (docs/limits.md)
                await one.lab.restart_node("node1")

                resumption = asyncio.create_task(first_resumption())
                first = await commands.run(command, stop_when=(lambda: resumption) if is_killed else None)
                assert "node1 is suspended" in first.output
                await resumption
                assert first.status == (-signal.SIGKILL if is_killed else 0)
                if is_killed:
                    assert _is_suspended(one, "node1")
                    done = await commands.run(command)
                    assert done.status == 0, done.output
                await clients.until_acknowledged(one)
            assert [one.lab.node(name).pid for name in HUNG] == processes
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


def test_the_offered_repair_suspends_a_restarted_server_through_ssh(tmp_path: Path) -> None:
    async def scenario() -> None:
        await audit.expect_losses_in_memory(one)
        async with clients.busy(one):
            await clients.until_acknowledged(one)
            for name in ("node1", "node3"):
                one.lab[name].sh("systemctl kill --signal=STOP symphony")
            await asyncio.to_thread(one.lab["node2"].sh, "systemctl restart symphony")
            command = await asyncio.to_thread(offered_fix, one.lab)
            done = await asyncio.to_thread(one.lab["node1"].doctor, f"{command} --yes")
            assert "for the elections without node2" in done.out + done.err, done.out + done.err
            await clients.until_acknowledged(one)
        assert await audit.after_change(one) == []

    with site.on_hosts(tmp_path, single=site.AS_JOINED) as one:
        asyncio.run(scenario())


def test_servers_that_cannot_be_resumed_restart_only_after_a_confirmation(tmp_path: Path) -> None:
    # under another name, the doctor does not find the process to resume
    server = Path(shutil.copy(server_of(NEWEST), tmp_path / "other-server"))

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server) as one:
            command = repairing.fix_with_one_kill(one, "QU", "start", "node2")
            async with clients.busy(one):
                processes = await _suspend(one)
                refused = await commands.run(command)
                assert refused.status == 1, refused.output
                assert "node2 cannot be resumed. Its restart loses the messages of" in refused.output
                assert "memory stream TASKS" in refused.output
                assert [node.pid for node in one.lab.nodes] == processes

                repairing.expect_losses_of_all_memory(one)
                await repairing.run_until_killed(command)
                done = await repairing.confirmed(command)
                assert done.status == 0, done.output
                await clients.until_acknowledged(one)
            assert await audit.after_change(one) == []

    asyncio.run(scenario())
