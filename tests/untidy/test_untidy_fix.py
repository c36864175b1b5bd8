"""``fix`` of the replicas and ``fix undo``, on untidy data and under load, each killed halfway and run again."""

from __future__ import annotations

import asyncio
import signal
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from tests.support.program import lab_service
from tests.support.servers import NEWEST, server_of
from tests.untidy import audit, clients, commands, data, site, variants
from tests.untidy.commands import Done
from tests.untidy.site import Site

pytestmark = pytest.mark.cluster


async def _killed_and_repeated(one: Site, command: list[str]) -> Done:
    """Kill the command when it asks to change the eighth stream of alice, then run it to its end."""
    async with one.lab.client("alice") as client:
        updates = await client.subscribe("$JS.API.STREAM.UPDATE.*")
        await client.flush()

        async def halfway() -> None:
            seen: set[str] = set()
            async for request in updates.messages:
                seen.add(request.subject)
                if len(seen) == 8:
                    return

        killed = await commands.run(command, stop_when=halfway)
    assert killed.status == -signal.SIGKILL
    return await commands.run(command)


@pytest.mark.safety_case(version=NEWEST, encrypted=False)
@variants.drawn_server
def test_fix_adds_replicas_and_loses_nothing(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=server, encrypted=encrypted) as one:
            async with clients.busy(one):
                done = await _killed_and_repeated(one, commands.fix(one))
            assert await audit.after_change(one) == []
            # the doctor does not ask for replicas of streams in memory
            left = await variants.single_replicas(one) - {("alice", "TASKS"), ("alice", "KV_sessions")}
            assert left == data.UNFIT
            assert variants.unnamed(left, done.output) == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.safety_case(version=NEWEST, encrypted=False)
@variants.drawn_server
def test_undo_takes_the_whole_plan_back(tmp_path: Path, version: str, *, encrypted: bool) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=server, encrypted=encrypted) as one:
            before = await audit.replica_counts(one)
            async with clients.busy(one):
                await commands.run(commands.fix(one))
                assert await audit.replica_counts(one) != before
                done = await _killed_and_repeated(one, commands.fix(one, "undo"))
            assert await audit.audit(one) == []
            # a stream with sources would skip messages, so it keeps its replicas while they deliver
            counts = await audit.replica_counts(one)
            left = {name for name in before if counts[name] != before[name]}
            assert left <= {("alice", "ALL")}
            assert variants.unnamed(left, done.output) == []
            if left:
                assert done.status == 1
                assert (await commands.run(commands.fix(one, "undo"))).status == 0
            assert await audit.replica_counts(one) == before
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


def test_fix_gets_its_own_access_and_loses_nothing(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3) as one:
            command = commands.fix(one, "--system-key", "--service", lab_service(one.root))
            at = command.index("--creds")
            del command[at : at + 2]
            # otherwise, each node can have data that only its memory holds, and then none may restart
            async with one.lab.client("alice") as client:
                config = one.records["alice", "KV_sessions"].config
                config["num_replicas"] = 3
                await buckets.request(client, "STREAM.UPDATE.KV_sessions", config)
            assert await audit.audit(one) == []
            journal = one.root / "journal" / "journal.jsonl"

            async def halfway() -> None:
                while not journal.exists() or journal.read_text().count('"phase":"began"') < 10:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

            async with clients.busy(one):
                assert (await commands.run(command, stop_when=halfway)).status == -signal.SIGKILL
                await commands.run(command)
            assert await audit.after_change(one) == []
            assert await variants.single_replicas(one) - {("alice", "TASKS")} == data.UNFIT

    asyncio.run(scenario())
