"""``backup save`` misses nothing that it can reach, and names the reason for the rest."""

import asyncio
import json
import os
import shlex
import time

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup import stream_copy
from symphony_doctor.changes.backup.live_stream import read_stream
from symphony_doctor.changes.backup.stream_copy import save_stream
from symphony_doctor.changes.jetstream.client import JetStreamClient, until
from symphony_doctor.changes.jetstream.closing import for_restore
from symphony_doctor.changes.jetstream.errors import Code, RequestFailed
from symphony_doctor.changes.jetstream.snapshots import SnapshotHeader, snapshot, upload
from symphony_doctor.lab import buckets
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import PATIENCE, ask, backup, reissue
from tests.support.program import doctor, lab_service
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import reading

pytestmark = pytest.mark.cluster

KEYS = ("--temporary-keys", "--yes")


async def consumer_on(client, node, stream, name, **config):
    """Create a consumer with one replica until the server's choice falls on a node."""
    config |= {"name": name, "num_replicas": 1, "ack_policy": "explicit", "inactive_threshold": 3600 * 10**9}
    body = {"stream_name": stream, "config": config}
    while (await ask(client, f"CONSUMER.CREATE.{stream}.{name}", body))["cluster"]["leader"] != node:
        await ask(client, f"CONSUMER.DELETE.{stream}.{name}")


async def next_of(client, stream, name):
    inbox = await client.subscribe(client.new_inbox())
    await wait_for_leader(client, stream, name)
    await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}", b"1", reply=inbox.subject)
    message = await inbox.next_msg(PATIENCE)
    await client.request(message.reply, b"+ACK", PATIENCE)
    return message.metadata.sequence.stream


async def restart_all(lab):
    for node in lab.nodes:
        await lab.stop_node(node.name)
    for node in lab.nodes:
        await lab.start_node(node.name)


async def wait_for_leader(client, stream, name):
    assert await until(lambda: JetStreamClient(client).find_consumer(stream, name), PATIENCE)


@pytest.mark.parametrize(("version", "kill"), [(NEWEST, False), (NEWEST, True), (OLDEST, False)])
def test_consumers_on_a_dead_node_keep_no_message_out(version, kill, start, tmp_path):
    """After a kill, the servers do not even report the configuration of these consumers."""
    lab = start(nodes=3, user_accounts=1, server=server_of(version))
    streams = ("watched", "plain")

    async def fill(client, name):
        config = {"name": name, "subjects": [f"{name}.*"], "num_replicas": 3}
        await ask(client, f"STREAM.CREATE.{name}", config)
        durable = {} if name == "watched" else {"durable_name": "dead"}
        await consumer_on(client, "node3", name, "dead", filter_subject=f"{name}.1", **durable)
        alive = {"durable_name": "alive", "ack_policy": "explicit", "filter_subject": f"{name}.0"}
        await ask(client, f"CONSUMER.CREATE.{name}.alive", {"stream_name": name, "config": alive})
        for number in range(10):  # several chunks
            await buckets.put(client, f"{name}.{number % 2}", os.urandom(250_000), within=PATIENCE)
        assert await next_of(client, name, "alive") == 1

    async def contents(client):
        return {name: [(it.sequence, it.identity) for it in await reading.messages(client, name)] for name in streams}

    async def scenario():
        async with lab.client("alice") as client:
            await asyncio.gather(*(fill(client, each) for each in streams))
        await lab.stop_node("node3", kill=kill)
        async with lab.client("alice") as client:
            await ask(client, "STREAM.NAMES")
            await asyncio.gather(*(wait_for_leader(client, each, "alive") for each in streams))
            before = await contents(client)
            assert (await save_stream(JetStreamClient(client), "A", "plain", tmp_path, "copy")).messages == 10
        report = (await backup(lab, "save", tmp_path / "backups", *KEYS, "--json")).report
        assert {each["stream"] for each in report["missing"]} == {"plain"}, report
        await lab.start_node("node3")
        await lab.wait_healthy()
        async with lab.client("alice") as client:
            for name in streams:
                await ask(client, f"STREAM.DELETE.{name}")
        done = await backup(lab, "restore", report["path"], *KEYS, *(f"--stream={each}" for each in streams))
        await restart_all(lab)
        async with lab.client("alice") as client:
            assert await contents(client) == before, done.out
            assert [await next_of(client, each, "alive") for each in streams] == [3, 3]

    asyncio.run(scenario())


def test_queues_keep_the_messages_of_a_silent_consumer(start, tmp_path, monkeypatch):
    """Their consumers have all replicas, and are silent only for an election. So the first snapshot is failed here."""
    lab = start(nodes=3, user_accounts=1)

    def failing(client, stream, **options):
        if not options:
            raise RequestFailed("failed to get consumer state", Code.SNAPSHOT_ABORTED)
        return snapshot(client, stream, **options)

    monkeypatch.setattr(stream_copy, "snapshot", failing)

    async def save_and_load(raw, name):
        client = JetStreamClient(raw)
        await client.create_stream({"name": name, "subjects": [f"{name}.*"], "retention": name, "num_replicas": 3})
        for at, each in enumerate(("alive", "silent")):
            config = {"durable_name": each, "ack_policy": "explicit", "filter_subject": f"{name}.{at}"}
            await client.create_consumer(name, config)
        for number in range(6):
            await buckets.put(raw, f"{name}.{number % 2}", b"job", within=PATIENCE)
        assert await next_of(raw, name, "alive") == 1
        live = await read_stream(client, name)
        live = replace(live, consumers=live.consumers[:1], unanswered=("silent",))
        saved = await save_stream(client, "A", name, tmp_path, name, live)
        await client.delete_stream(name)
        with (tmp_path / saved.archive.path).open("rb") as file:
            await upload(client, SnapshotHeader(**json.loads((tmp_path / saved.meta.path).read_text())), file)

    async def scenario():
        async with lab.client("alice") as client:
            for name in ("interest", "workqueue"):
                await save_and_load(client, name)
                await wait_for_leader(client, name, "alive")
        await restart_all(lab)
        async with lab.client("alice") as client:
            for name in ("interest", "workqueue"):
                assert [each.sequence for each in await reading.messages(client, name)][-5:] == [2, 3, 4, 5, 6]
                assert await next_of(client, name, "alive") == 3

    asyncio.run(scenario())


def test_an_account_is_saved_within_its_limits_or_the_reason_is_given(start, tmp_path):
    lab = start(nodes=1, user_accounts=1)
    later = int(time.time()) + 3600
    cases = (
        ({"limits": {"subs": 2}}, ""),
        ({"limits": {"payload": 256}}, ""),
        ({"limits": {"subs": 1}}, "maximum subscriptions exceeded"),
        ({"limits": {"payload": 20}}, "payload limit of 20 bytes"),
        ({"limits": {"conn": 0}}, "maximum account active connections exceeded"),
        ({"revocations": {"*": later}}, "revokes all users"),
    )

    async def reasons(name):
        report = (await backup(lab, "save", tmp_path / name, "--lasting-keys", "--yes", "--json")).report
        return [each["reason"] for each in report["missing"]]

    async def scenario():
        async with lab.client("alice") as client:
            for number in range(6):
                await ask(client, f"STREAM.CREATE.s{number}", {"name": f"s{number}"})
                await buckets.put(client, f"s{number}", bytes(5000), within=PATIENCE)
        for at, (changes, reason) in enumerate(cases):
            await reissue(lab, **changes)
            found = await reasons(str(at))
            assert {reason in each for each in found} == ({True} if reason else set()), (changes, found)
        await reissue(lab, is_fresh=False, revocations={}, expires_at=int(time.time()) + 2)
        await asyncio.sleep(3)
        assert "expired" in json.dumps(await reasons("expired"))

    asyncio.run(scenario())


def test_a_trial_stream_of_an_interrupted_restore_is_only_a_warning(start, tmp_path):
    lab = start(nodes=1, user_accounts=1)
    name = "symphony-doctor-trial-0123456789ab"

    async def scenario():
        async with lab.client("alice") as client:
            await ask(client, f"STREAM.CREATE.{name}", for_restore({"name": name}, "a backup"))
        return await backup(lab, "save", tmp_path / "backups", *KEYS)

    done = asyncio.run(scenario())
    assert (done.status, name in done.out) == (0, True)
    assert name not in {each.name for each in open_backup(tmp_path / "backups").manifest.streams}


def test_a_single_instance_restarts_for_the_key_only_if_it_is_named(start, tmp_path):
    lab = start(nodes=1, user_accounts=1, detached=True)
    words = ("backup", "save", tmp_path / "backups", "--node", lab.nodes[0].directory, "--journal", tmp_path / "j")

    async def in_memory(*, creates=False):
        async with lab.client("alice") as client:
            if creates:
                await ask(client, "STREAM.CREATE.cache", {"name": "cache", "storage": "memory"})
                await buckets.put(client, "cache", b"only here", within=PATIENCE)
            return len(await reading.messages(client, "cache"))

    asyncio.run(in_memory(creates=True))
    refused = doctor(*words, "--system-key", *KEYS, "--service", lab_service(lab.root))
    assert (refused.status, asyncio.run(in_memory())) == (3, 1)
    offered = shlex.split(refused.err.splitlines()[-1])[1:]
    assert offered[-1] == "--yes-destructive=node1"
    try:
        assert doctor(*offered).status == 0
    finally:
        asyncio.run(lab.open(lab.root).stop())
