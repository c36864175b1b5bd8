"""The rebuild of a node by ``fix``, on untidy data and under load, killed halfway and run again."""

from __future__ import annotations

import asyncio
import shutil
import signal
from pathlib import Path

import pytest

from symphony_doctor.lab import sample_data
from tests.support.program import lab_service
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, server_of
from tests.untidy import audit, clients, commands, data, repairing, site, variants
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster


def _damage(directory: Path, *, keeps_data: bool) -> None:
    """Cut nats.config, and remove symphony.config. The ports stay, because the clients of the test know them."""
    config = directory / "nats.config"
    text = config.read_text()
    config.write_text(text[: text.index("operator: ") + 40])
    (directory / "symphony.config").unlink()
    for name in () if keeps_data else ("storage", "accounts"):
        shutil.rmtree(directory / name)


async def _rebuild_after_a_kill(one: Site) -> commands.Done:
    command = commands.fix(one, "--select", "CF001,QU,JS016", "--restart", "--service", lab_service(one.root))

    async def has_written_a_file() -> None:
        while not list((one.root / "node3").glob("nats.config.before-*-1")):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    assert (await commands.run(command, stop_when=has_written_a_file)).status == -signal.SIGKILL
    # on NATS 2.10, the killed server can bring purged messages back, and the operator must confirm their removal
    return await (repairing.confirmed if one.minor_version == 10 else commands.run)(command)


@pytest.mark.safety_case(version=NEWEST, encrypted=False, keeps_data=False)
@variants.drawn_server
@pytest.mark.parametrize("keeps_data", [True, False], ids=["files", "blank"])
def test_a_rebuild_loses_nothing(tmp_path: Path, version: str, *, encrypted: bool, keeps_data: bool) -> None:
    """The node has no single copy: these are all on the first node."""

    async def scenario() -> None:
        async with site.running(
            tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server, encrypted=encrypted
        ) as one:
            async with clients.busy(one):
                await clients.until_acknowledged(one)
                before = await audit.replica_counts(one)
                await one.lab.stop_node("node3", kill=True)
                _damage(one.root / "node3", keeps_data=keeps_data)
                await sample_data.wait_settled(one.lab, ["node1", "node2"])
                done = await _rebuild_after_a_kill(one)
            assert done.status == 0, done.output
            assert await audit.after_change(one) == []
            assert await audit.replica_counts(one) == before

    server = server_of(version)
    asyncio.run(scenario())


_FEEDS = tuple(
    data.Stream("alice", f"FEED{number}", {"retention": "interest"}, {"slow": {}, "other": {}}, pause=0.05)
    for number in range(10)
)
"""So many that a server which starts empty is almost sure to drop messages of one."""


async def _kill_before_start(one: Site) -> list[str]:
    command = repairing.fix_with_one_kill(one, "CF001,QU", "start", "node3")
    await repairing.run_until_killed(command)
    return command


async def _kill_after_start(one: Site) -> list[str]:
    service = lab_service(one.root)

    async def has_started() -> None:
        while one.lab.nodes[2].pid is None:  # noqa: ASYNC110 - a file
            await asyncio.sleep(0.01)

    command = commands.fix(one, "--select", "CF001,QU,JS022", "--restart", "--service", service)
    assert (await commands.run(command, stop_when=has_started)).status == -signal.SIGKILL
    return command


@pytest.mark.safety_case(version=NEWEST, kill=_kill_before_start)
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE, *LAST_PATCHES])
@pytest.mark.parametrize("kill", [_kill_before_start, _kill_after_start], ids=["before", "after"])
def test_a_blank_node_drops_no_message_of_interest_streams(tmp_path: Path, version: str, kill) -> None:
    """No refill is selected, so the new replicas must be whole from their start."""

    async def scenario() -> None:
        streams = (*data.STREAMS, *_FEEDS)
        async with site.running(
            tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server, streams=streams
        ) as one:
            async with clients.busy(one):
                await clients.until_acknowledged(one)
                await one.lab.stop_node("node3")
                _damage(one.root / "node3", keeps_data=False)
                await sample_data.wait_settled(one.lab, ["node1", "node2"])
                done = await commands.run(await kill(one))
            assert done.status == 0, done.output
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


@variants.drawn_server
def test_a_node_without_its_raft_logs_repeats_no_purge(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    """No refill is selected. The doctor is killed between the move of the messages and the start."""

    async def scenario() -> None:
        async with site.running(
            tmp_path / "lab", nodes=3, single=site.AS_JOINED, server=server, encrypted=encrypted
        ) as one:
            async with clients.busy(one):
                await clients.until_acknowledged(one)
                await one.lab.stop_node("node3")
                (logs,) = (one.root / "node3").glob("storage/jetstream/*/_js_")
                shutil.rmtree(logs)
                await sample_data.wait_settled(one.lab, ["node1", "node2"])
                repairing.expect_missed_acknowledgements(one)
                # an encrypted log can hide a purge, and the interest stream is not copied again
                confirmation = ("--yes-destructive", "node3") if encrypted else ()
                command = [*repairing.fix_with_one_kill(one, "QU", "start", "node3"), *confirmation]
                await repairing.run_until_killed(command)
                done = await commands.run(command)
            assert done.status == 0, done.output
            assert list((one.root / "node3").glob("storage/without-raft-log.before-*/*/streams/*/msgs"))
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
