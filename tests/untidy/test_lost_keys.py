"""Each command finishes although another program reissues the accounts without its temporary keys, at any moment."""

import asyncio
import signal

import pytest

from symphony_doctor.changes.jetstream.resolvers import UPDATE
from tests.support.account_writer import dropping_keys
from tests.support.backups import save_words
from tests.support.program import PROGRAM
from tests.support.servers import MIDDLE, NEWEST, server_of
from tests.untidy import audit, clients, commands, data, site, variants

pytestmark = pytest.mark.cluster
each_draw = pytest.mark.parametrize(("version", "seed"), [(NEWEST, 1), (NEWEST, 2), (MIDDLE, 3)])


async def _run_losing_keys(one, command, seed, longest_delay):
    async with dropping_keys(one.lab, seed, longest_delay):
        return await commands.run(command)


@pytest.mark.drawn("version", "seed")
@each_draw
def test_fix(tmp_path, version, seed):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, server=server) as one:
            async with clients.busy(one):
                await _run_losing_keys(one, commands.fix(one), seed, 0.5)
            assert await audit.after_change(one) == []
            assert await variants.single_replicas(one) - {("alice", "TASKS"), ("alice", "KV_sessions")} == data.UNFIT

    server = server_of(version)
    asyncio.run(scenario())


def test_fix_removes_the_keys_of_a_killed_backup_and_is_killed_itself(tmp_path):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3) as one:
            save = save_words(one.lab, tmp_path / "backups", "--temporary-keys", "--yes", f"--journal={tmp_path / 'j'}")
            fix = [*commands.fix(one), "--select", "AC013"]
            async with clients.busy(one):
                killed = await commands.kill_at(one, [str(PROGRAM), *save], "alice", "$JS.API.STREAM.NAMES")
                assert killed == -signal.SIGKILL
                assert await commands.kill_at(one, fix, "system", UPDATE) == -signal.SIGKILL
                assert (await commands.run(fix)).status == 0
            # this also compares the claims of every account on every node
            assert await audit.after_change(one) == []

    asyncio.run(scenario())


@pytest.mark.drawn("version", "seed")
@each_draw
def test_remove_node(tmp_path, version, seed):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=4, server=server) as one:
            await variants.place_for_removal(one, "node4", version, ("tight", "KV_data"), ("alice", "TASKS"))
            async with clients.busy(one):
                assert (await _run_losing_keys(one, commands.remove_node(one, "node4"), seed, 0.5)).status == 0
            variants.expect_replicated_consumers(one)
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.drawn("version", "seed")
@each_draw
def test_save_and_restore(tmp_path, version, seed):
    async def scenario():
        async with site.running(tmp_path / "lab", nodes=3, server=server) as one:

            async def backup(verb, *more):
                options = save_words(one.lab, tmp_path / "backups", "--temporary-keys", "--yes", *more)[2:]
                return await _run_losing_keys(one, [str(PROGRAM), "backup", verb, *options], seed, 0.15)

            assert (await backup("save")).status == 0
            replaced = ("--account", "alice", "--stream", "KV_prices", "--yes-destructive", "KV_prices")
            assert (await backup("restore", *replaced)).status == 0
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
