"""Copies that differ, nodes that ran alone and data on several identities: what the report says keeps the data."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import shutil
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import nats.errors
import pytest
from nats.aio.client import Client

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.leadership import move_leader
from symphony_doctor.formats.nats import raft_state
from symphony_doctor.lab import buckets, control, layout
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.faults import common
from symphony_doctor.lab.identity import create_identity
from symphony_doctor.lab.layout import NodeAddress
from symphony_doctor.lab.ports import Reservation
from tests.measure.healing.trial import fix
from tests.measure.joining import instance
from tests.measure.remedies import contents, faults
from tests.measure.remedies.editing import Editor
from tests.measure.remedies.following import follow, roots, wait_healthy
from tests.measure.remedies.hosts import hosts
from tests.measure.remedies.trial import diagnose
from tests.support.background import end
from tests.support.damaged_copies import MESSAGES, damage, drop_message, fill
from tests.support.diagnosing import Doctor
from tests.support.fixing import Repairer
from tests.support.program import lab_service
from tests.support.servers import MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import reading

pytestmark = pytest.mark.cluster

NODES = ("node1", "node2", "node3")
_Found = TypeVar("_Found")
SAMPLES = ("--samples", "2", "--interval", "1s")


async def counts(lab: Lab, stream: str) -> dict[str, int]:
    """Return the number of messages on each server."""
    async with lab.system_client() as system:
        seen = await control.streams(system, expect=len(NODES))
    return {
        server: held[stream]["state"]["messages"]
        for server, accounts in seen.items()
        for held in accounts.values()
        if stream in held
    }


def eventually(probe: Callable[[], _Found], what: str, seconds: float = 90) -> _Found:
    deadline = time.monotonic() + seconds
    while not (found := probe()):
        assert time.monotonic() < deadline, what
        time.sleep(0.5)
    return found


def with_code(report: dict[str, Any], code: str) -> list[dict[str, Any]]:
    return [each for each in roots(report) if each["code"] == code]


def is_whole(lab: Lab, stream: str) -> bool:
    return asyncio.run(counts(lab, stream)) == dict.fromkeys(NODES, MESSAGES)


def test_js016_fault_two_short_copies_and_one_of_them_leads(start: Callable[..., Lab]) -> None:
    """A repair keeps the only whole copy, and makes the others anew from it."""
    lab = start()
    asyncio.run(fill(lab, "FILES"))
    wait_healthy(lab)
    for node in NODES[1:]:
        asyncio.run(damage(lab, node, ["FILES"]))
    wait_healthy(lab)
    asyncio.run(faults.leads(lab, "node2"))
    before = asyncio.run(counts(lab, "FILES"))
    assert before["node1"] == MESSAGES > max(before["node2"], before["node3"])
    found = eventually(lambda: with_code(diagnose(lab), "JS016"), "no finding")
    assert [each["nodes"] for each in found] == [["node2"], ["node3"]]

    output = ""
    for _ in range(3):
        output = fix(lab)
        assert "node1: mv " not in output
        assert asyncio.run(counts(lab, "FILES"))["node1"] == MESSAGES, output
        if is_whole(lab, "FILES"):
            break
    eventually(lambda: is_whole(lab, "FILES"), output, 30)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("leader", ["node1", "node3"])
@pytest.mark.parametrize("version", [OLDEST, MIDDLE, NEWEST])
def test_the_repair_of_one_stream_does_not_repeat_the_purge_of_another(version, leader, start):
    """A replica that starts without its Raft log applies the leader's purge again, also to the later messages."""
    lab = start(server=server_of(version))
    asyncio.run(fill(lab, "FILES"))
    wait_healthy(lab)
    asyncio.run(drop_message(lab, "node3", "FILES", MESSAGES // 2))

    async def purge_and_write() -> None:
        await fill(lab, "RECENT")
        async with lab.client("alice") as client:
            # a leader that stops takes a snapshot, which would hide the purge
            assert await move_leader(JetStreamClient(client), "RECENT", to="node1", seconds=120)
            assert await move_leader(JetStreamClient(client), "FILES", to=leader, seconds=120)
            await buckets.request(client, "STREAM.PURGE.RECENT", {"keep": 5})
            for _ in range(20):
                await buckets.put(client, "RECENT.later", b"x")

    asyncio.run(purge_and_write())
    eventually(lambda: with_code(diagnose(lab), "JS016"), "no finding")
    output = fix(lab)
    eventually(lambda: is_whole(lab, "FILES"), output, 30)
    assert asyncio.run(counts(lab, "RECENT")) == dict.fromkeys(NODES, 25), output
    assert "RECENT" not in output


@pytest.mark.parametrize(
    ("node2_is_rebuilt_from", "longer"),
    [(None, ["node3"]), ("node1", ["node3"]), ("node3", ["node2", "node3"])],
    ids=["no rebuild", "rebuilt from node1", "rebuilt from node3"],
)
def test_purged_messages_that_a_killed_server_brings_back_do_not_spread(node2_is_rebuilt_from, longer, start):
    """Without a confirmation, the repair changes no copy. With it, only the copies with the purged messages go."""
    lab = start(server=server_of(OLDEST))
    kept = dict.fromkeys(NODES, MESSAGES - 3)

    async def purge_and_crash() -> None:
        await fill(lab, "FILES")
        async with lab.client("alice") as client:
            await buckets.request(client, "STREAM.PURGE.FILES", {"keep": MESSAGES - 4})
            # a later message outdates the index, which alone records the purge
            await buckets.put(client, "FILES.last", b"x")
        await control.until(differ, within=30)
        await lab.stop_node("node3", kill=True)
        await lab.start_node("node3")
        await lab.wait_healthy()

    async def differ() -> str | None:
        return None if await counts(lab, "FILES") == kept else "the purge has not reached every replica"

    async def rebuild_node2(source: str) -> None:
        async with lab.client("alice") as client:
            # makes it the leader
            await reading.messages_on(client, "FILES", source)
        await lab.stop_node("node2")
        shutil.rmtree(lab.node("node2").directory / "storage" / "jetstream")
        await lab.start_node("node2")
        await lab.wait_healthy()

    asyncio.run(purge_and_crash())
    if node2_is_rebuilt_from:
        asyncio.run(rebuild_node2(node2_is_rebuilt_from))
    found = eventually(lambda: with_code(diagnose(lab), "JS016"), "no finding")
    assert sorted(node for each in found for node in each["nodes"]) == longer
    assert all("probably purged" in each["detail"] for each in found)
    unconfirmed = Repairer(lab).fix("--yes", "--restart", "--temporary-keys", "--service", lab_service(lab.root))
    assert f"use --yes-destructive {longer[0]}" in unconfirmed.stderr
    assert asyncio.run(counts(lab, "FILES")) == kept | dict.fromkeys(longer, MESSAGES + 1)
    output = fix(lab)
    eventually(lambda: asyncio.run(counts(lab, "FILES")) == kept, output, 30)


def test_js016_fault_a_default_run_names_the_short_copy_of_a_busy_bucket(start: Callable[..., Lab]) -> None:
    """No server is ever at rest, and every message replaces another one."""
    lab = start()
    asyncio.run(fill(lab, "KEYS", max_msgs_per_subject=1, deny_delete=True, discard="new"))
    wait_healthy(lab)
    asyncio.run(damage(lab, "node3", ["KEYS"]))

    async def write(client: Client) -> None:
        while True:
            with contextlib.suppress(nats.errors.Error):
                await client.request("KEYS.busy", b"x", timeout=1)
            await asyncio.sleep(0.005)

    async def scenario() -> list[dict[str, Any]]:
        async with lab.client("alice") as client:
            await buckets.put(client, "KEYS.busy", b"x")
            writer = asyncio.create_task(write(client))
            try:
                return await asyncio.to_thread(eventually, lambda: with_code(diagnose(lab), "JS016"), "no finding")
            finally:
                await end(writer)

    assert [each["title"] for each in asyncio.run(scenario())] == ["Stream KEYS lacks messages on node3"]


def test_dl001_near_miss_the_log_deletes_a_stream_whose_directory_is_still_there(
    start: Callable[..., Lab], tmp_path: Path
) -> None:
    """A server writes its log first, and deletes the directory later. A newer directory is another stream."""
    lab = start()

    def directories() -> list[Path]:
        return [path for node in lab.nodes for path in node.directory.glob("storage/jetstream/*/streams/GONE")]

    async def delete() -> None:
        async with lab.client("alice") as client:
            await buckets.request(client, "STREAM.DELETE.GONE")

    asyncio.run(fill(lab, "GONE"))
    eventually(lambda: sum((each / "meta.inf").exists() for each in directories()) == len(NODES), "not created")
    directory = directories()[0]
    shutil.copytree(directory, tmp_path / "copy", ignore=shutil.ignore_patterns("msgs"))
    asyncio.run(delete())
    eventually(lambda: not directories(), "not deleted")
    for name in NODES:
        asyncio.run(lab.stop_node(name, kill=True))
    shutil.copytree(tmp_path / "copy", directory)
    # a server that has compacted its log has deleted the directory before
    log = next(lab.nodes[0].directory.glob("storage/jetstream/*/_js_/_meta_/msgs"))
    if any(stream == "GONE" for _, stream in raft_state.deletions(each.read_bytes() for each in log.glob("*.blk"))):
        assert not with_code(Doctor(lab).run("files")[1], "DL001")

    os.utime(directory / "meta.inf", (time.time() + 60,) * 2)
    (found,) = with_code(Doctor(lab).run("files")[1], "DL001")
    assert "GONE" in found["detail"]


@pytest.mark.parametrize("scaler", ["nats", "fix"])
def test_each_node_has_the_only_whole_copy_of_another_stream(scaler: str, start: Callable[..., Lab]) -> None:
    """No node may lose its Raft logs: the printed steps move the leaders, and scale each stream by itself."""
    lab = start()
    streams = dict(zip(("FIRST", "SECOND", "THIRD"), NODES, strict=True))
    for stream in streams:
        asyncio.run(fill(lab, stream))
    wait_healthy(lab)
    for node in NODES:
        asyncio.run(damage(lab, node, [stream for stream, whole in streams.items() if whole != node]))
    wait_healthy(lab)
    asyncio.run(faults.leads(lab, "node1"))
    followed: set[str] = set()
    with hosts(lab) as there:
        editor = Editor(lab)
        for _ in range(8):
            found = with_code(diagnose(lab, *SAMPLES), "JS016")
            if not found:
                break
            if scaler == "fix" and found[0]["remedies"][0]["action"] == "stream.refill":
                made = Repairer(lab).fix("--yes", "--select", found[0]["id"], "--temporary-keys")
                assert "were compared on each" in made.stdout, made.stdout + made.stderr
                followed.add("Scale")
                continue
            done = follow(there, found[0], found[0]["remedies"][0], editor)
            assert not done.problem
            assert scaler == "nats" or not done.remedy.startswith("Scale")
            followed.add(done.remedy.split()[0])
            wait_healthy(lab)
        assert {"Make", "Scale"} <= followed
        eventually(lambda: all(is_whole(lab, stream) for stream in streams), "a copy is still short", 30)


def test_dl007_fault_a_node_runs_alone(start: Callable[..., Lab]) -> None:
    """It is named while it runs alone, and the stream that was made there before it returns."""
    lab = start()
    run_alone(lab)


def test_dl006_fault_a_node_that_ran_alone_has_returned(start: Callable[..., Lab]) -> None:
    """The stream that was made there is named afterwards, also without the server's line about it."""
    lab = start()
    run_alone(lab)
    asyncio.run(lab.stop_node("node1"))
    asyncio.run(common.start_all(lab, NODES))
    directory = lab.node("node1").directory
    eventually(lambda: not list(directory.glob("storage/jetstream/*/streams/MEANWHILE")), "the stream is kept")
    for log in directory.glob("*.log"):
        log.write_text(re.sub(r".*Detected orphaned.*\n", "", log.read_text()))
    (found,) = with_code(diagnose(lab), "DL006")
    assert found["detail"].startswith("MEANWHILE is gone from that store.")


def run_alone(lab: Lab) -> None:
    """Let node1 run alone and get a stream, and follow DL007 up to the restart."""
    asyncio.run(common.stop_all(lab, NODES))
    config = lab.node("node1").directory / layout.NATS_CONFIG
    clustered = config.read_text()
    layout.write_private(config, re.sub(r"(?ms)^cluster \{.*?^\}\n", "", clustered))
    asyncio.run(lab.start_node("node1"))

    async def create() -> None:
        async with lab.client("alice", "node1") as client:
            await buckets.create_streams(client, [contents.configuration("MEANWHILE", 1)])
            await contents.publish(client, "MEANWHILE", 10)

    asyncio.run(create())
    _, report = Doctor(lab).run_with("--node", str(config.parent), "--creds", str(lab.system_credentials))
    (found,) = with_code(report, "DL007")
    assert found["remedies"][0]["title"].startswith("Restore the cluster block in nats.config on node1")
    assert not with_code(report, "JS005")

    layout.write_private(config, clustered)
    (found,) = with_code(diagnose(lab), "DL001")
    assert "MEANWHILE" in found["detail"]


def test_dl001_fault_two_identities_have_data(tmp_path: Path) -> None:
    """A repair does not choose. The printed join keeps the data of one node, and that of the other on its disk."""

    async def scenario() -> None:
        async with instance.running(tmp_path / "lab", accounts=1) as one:
            lab = one.lab
            other = await Lab.create(tmp_path / "other", nodes=1, user_accounts=1)
            async with other, other.client("alice") as client:
                await buckets.create_streams(client, [contents.configuration("S0", 1)])
                await contents.publish(client, "S0", 7)
            await lab.stop_node("node1")
            # they were in memory
            one.before = {name: each for name, each in one.before.items() if not each.is_mirror}
            with Reservation(8) as free:
                ports = free.ports
            new = [
                NodeAddress(name, ports[at], ports[at + 2], ports[at + 4], ports[at + 6])
                for at, name in enumerate(NODES[1:])
            ]
            addresses = (lab.node_state("node1").address, *new)
            for address, identity in zip(
                addresses, (lab.keys.identity, other.keys.identity, create_identity()), strict=True
            ):
                layout.write_node(one.directory(address.name), address, addresses, identity)
            for folder in (layout.STORAGE, layout.ACCOUNTS):
                shutil.copytree(other.nodes[0].directory / folder, one.directory("node2") / folder, dirs_exist_ok=True)

            nodes = [word for name in NODES for word in ("--node", str(one.directory(name)))]
            _, report = await asyncio.to_thread(Doctor(lab).run_with, *nodes, "--offline")
            (found,) = with_code(report, "DL001")
            (remedy,) = found["remedies"]
            assert "S0 has messages up to 7 on node2" in remedy["title"]
            assert remedy["action"] is None
            places = shlex.split(remedy["commands"][-1])[2:5]
            assert places == [str(one.directory(name)) for name in NODES]

            assert [each["node"] for each in remedy["steps"]] == ["node1", None]
            await lab.start_node("node1")
            done = await asyncio.to_thread(one.join, *NODES)
            assert done.returncode == 0, (done.stdout, done.stderr)
            assert await one.complaints() == []
            assert list(one.directory("node2").glob(f"**/before-join-*/**/{other.keys.users[0].key}/streams/S0/msgs/*"))

    asyncio.run(scenario())


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", ["2.10.26", NEWEST])
def test_js016_absent_and_dl005_absent_while_clients_write_and_remove(version: str, start: Callable[..., Lab]) -> None:
    """Keys are overwritten, and messages expire, are purged and exceed limits. Then all nodes stop under that load."""
    lab = start(server=server_of(version))
    settings: dict[str, dict[str, object]] = {
        "KEYS": {"max_msgs_per_subject": 1, "deny_delete": True},
        "RING": {"max_msgs": 50},
        "AGED": {"max_age": 1_000_000_000},
        "PURGED": {},
        "PLAIN": {},
    }

    async def write(client: Client, stream: str) -> None:
        for number in count():
            with contextlib.suppress(nats.errors.Error):
                await client.request(f"{stream}.{number % 20}", b"x", timeout=1)
                if stream == "PURGED" and number % 3 == 0:
                    await client.request(f"$JS.API.STREAM.PURGE.{stream}", b'{"filter": "PURGED.3"}', timeout=1)
            await asyncio.sleep(0.002)

    async def scenario() -> list[dict[str, Any]]:
        async with lab.client("alice") as client:
            await buckets.create_streams(
                client, [contents.configuration(name, 3) | settings[name] for name in settings]
            )
            writers = [asyncio.create_task(write(client, stream)) for stream in settings]
            reports = [await asyncio.to_thread(diagnose, lab, *options) for options in ((), SAMPLES) * 4]
            await lab.stop_node("node3")
            await asyncio.sleep(3)
            await lab.stop_node("node2", kill=True)
            await lab.stop_node("node1")
            await end(*writers)
        return [*reports, await asyncio.to_thread(diagnose, lab)]

    found = [each for report in asyncio.run(scenario()) for each in report["findings"]]
    assert [each["title"] for each in found if each["code"] in {"JS016", "DL005"}] == []
