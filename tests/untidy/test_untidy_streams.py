"""Repairs of single streams by ``fix``, on untidy data and under load."""

from __future__ import annotations

import asyncio
import shutil
import signal
from pathlib import Path

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.lab import buckets, layout
from tests.support.diagnosing import Doctor
from tests.support.program import PROGRAM, lab_service
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import audit, clients, commands, data, site

pytestmark = pytest.mark.cluster

LED = ("ORDERS", "JOBS", "KV_prices", "COPY")
FOLLOWED = ("HOLES", "OBJ_files", "ARCHIVE")


@pytest.mark.safety_case(end="killed")
@pytest.mark.drawn("version")
@pytest.mark.parametrize(
    ("version", "end"),
    [(NEWEST, "killed"), *((version, "whole") for version in (NEWEST, MIDDLE, OLDEST, *LAST_PATCHES))],
)
def test_missing_directories_come_back(tmp_path: Path, version: str, end: str) -> None:
    name = "node2"

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, single=data.UNFIT, server=server) as one:
            await audit.expect_losses_in_memory(one)
            async with one.lab.client("alice") as client:
                account = JetStreamClient(client)
                for each in ("EVENTS", *LED, *FOLLOWED):
                    assert await move_leader(account, each, to="node1" if each in FOLLOWED else name, seconds=120)
            store = one.lab.node(name).directory / layout.STORAGE / "jetstream" / one.lab.keys.users[0].key / "streams"
            command = [str(PROGRAM), "fix", *(f"--node={each.directory}" for each in one.lab.nodes), "--no-seeds"]
            command += ["--select=JS002", "--restart", "--yes", f"--yes-destructive={name}"]
            command += ["--service", lab_service(one.root), f"--journal={one.root / 'journal'}"]

            async def moved() -> None:
                storage = one.lab.node(name).directory / layout.STORAGE
                while len([*storage.glob("jetstream.before-*/*/_js_/S-*")]) < len(LED + FOLLOWED):  # noqa: ASYNC110
                    await asyncio.sleep(1)

            async with clients.busy(one):
                # only an interest stream needs an account
                shutil.rmtree((store / "EVENTS").rename(tmp_path / "EVENTS"))
                assert "Stop node" not in (await commands.run(command)).output
                assert (
                    " 1. fixed: Copy stream EVENTS"
                    in (await commands.run(commands.fix(one, "--select=JS002", "--restart", "--service=false"))).output
                )
                for each in (*LED, *FOLLOWED):
                    shutil.rmtree((store / each).rename(tmp_path / each))
                if end == "killed":
                    assert (await commands.run(command, stop_when=moved)).status == -signal.SIGKILL
                    command.append("--select=QU002")
                done = await commands.run(command)
            assert done.status == 0
            assert all((store / each / "meta.inf").exists() for each in (*LED, *FOLLOWED))
            # with interest retention, a restarted replica can miss an acknowledgement
            one.records["alice", "EVENTS"].may_keep_more = True
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())


@pytest.mark.safety_case(code="JS028")
@pytest.mark.parametrize(
    ("code", "version", "change"), [("JS028", NEWEST, "UPDATE"), ("JS036", "2.11.11", "LEADER.STEPDOWN")]
)
def test_a_lost_subject_is_stored_again(tmp_path: Path, code: str, version: str, change: str) -> None:
    """The repair is killed at its request, and run again. On 2.11.11, a stream that scales ignores a new subject."""

    async def scenario() -> None:
        async with site.running(tmp_path / "lab", nodes=3, server=server) as one:
            record = one.records["alice", "ORDERS"]
            both = {**record.config, "subjects": ["ORDERS.>", "returns.>"], "num_replicas": 3}
            async with one.lab.client("alice") as client, clients.busy(one):
                await buckets.request(client, "STREAM.UPDATE.ORDERS", both)
                await commands.run(commands.fix(one, "--select=JS001"))
                if code == "JS028":
                    reader = await client.jetstream().pull_subscribe("returns.>", "returns", "ORDERS")
                    await client.jetstream().publish("returns.1")
                    await (await reader.fetch(1, 30))[0].ack_sync(30)
                    await buckets.request(client, "STREAM.UPDATE.ORDERS", {**both, "subjects": ["ORDERS.>"]})
                _, report = await asyncio.to_thread(Doctor(one.lab).run, "both", "--select", code)
                (finding,) = report["findings"]
                repair = commands.fix(one, f"--select={finding['id']}")
                status = await commands.kill_at(one, repair, "alice", f"$JS.API.STREAM.{change}.ORDERS")
                assert status == -signal.SIGKILL
                assert (await commands.run(commands.fix(one, f"--select={code}"))).status == 0
                assert (await client.jetstream().publish("returns.2", timeout=30)).stream == "ORDERS"
                if code == "JS028":
                    assert [each.subject for each in await reader.fetch(1, 30)] == ["returns.2"]
                    await client.jetstream().delete_consumer("ORDERS", "returns")
            record.config["subjects"] = both["subjects"]
            record.uncertain |= {("returns.1", b""), ("returns.2", b"")}
            assert await audit.after_change(one) == []

    server = server_of(version)
    asyncio.run(scenario())
