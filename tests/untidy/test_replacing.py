"""A restore over a live stream that is refused, killed or starved: no acknowledged message is lost."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
from contextlib import asynccontextmanager, suppress

import pytest

from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.changes.jetstream.trials import trial_name
from symphony_doctor.formats.nats.stream_archive import Archive
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import promise_more, save_words
from tests.support.program import PROGRAM
from tests.support.servers import LAST_PATCHES, MIDDLE, NEWEST, OLDEST, server_of
from tests.untidy import commands
from tests.untidy.draws import STREAM, content, limit

pytestmark = pytest.mark.cluster

_KB = 1024
_CONFIG = {"name": STREAM, "subjects": ["s.>"], "num_replicas": 3}


def _command(lab, verb, account=""):
    words = save_words(lab, lab.root / "backups", "--yes", "--temporary-keys")[2:]
    selection = ["--account", account, "--stream", STREAM, "--yes-destructive", STREAM] if account else []
    return [str(PROGRAM), "backup", verb, *words, *selection]


async def _put(lab, account, *sizes, **config):
    async with lab.client(account) as connection:
        client = JetStreamClient(connection, 20)
        if await client.find_stream(STREAM) is None:
            await client.create_stream(_CONFIG | config)
            await client.create_consumer(STREAM, {"durable_name": "push", "deliver_subject": "pushed"})
        for size in sizes:
            await client.deliver("s.key", dict, os.urandom(size))


async def _restart(lab):
    for node in lab.nodes:
        await lab.restart_node(node.name)
        await lab.wait_healthy()


def _on_lab(tmp_path, scenario, version=NEWEST):
    async def run():
        async with Lab.running(tmp_path / "lab", user_accounts=0, server=server) as lab:
            await limit(lab, "alice")
            await scenario(lab)

    server = server_of(version)
    asyncio.run(run())


@asynccontextmanager
async def _writing(lab):
    """Yield the list of acknowledged payloads, which grows until the block ends."""
    acknowledged = []

    async def write(client):
        while True:
            with suppress(RequestFailed):
                if "error" not in json.loads(await client.request("s.busy", data := os.urandom(8))):
                    acknowledged.append(data)
            await asyncio.sleep(0.05)

    async with lab.client("alice") as connection:
        task = asyncio.create_task(write(JetStreamClient(connection, 1)))
        try:
            yield acknowledged
        finally:
            task.cancel()


async def _at(lab, subject, act=None):
    """Run a restore, and kill it or ``act`` at its first request to a subject."""
    async with lab.client("alice") as client:
        requests = await client.subscribe(subject)
        await client.flush()

        async def then():
            await requests.next_msg(timeout=None)
            if act:
                await act()
                await asyncio.Event().wait()

        return await commands.run(_command(lab, "restore", "alice"), stop_when=then)


def test_a_message_above_the_servers_new_limit_stops_the_restore_before_the_deletion(tmp_path):
    accounts = {"saved": -1, "live": -1, "saved-full": 1, "live-full": 1}

    async def scenario(lab):
        for name, streams in accounts.items():
            await limit(lab, name, {"streams": streams})
            await _put(lab, name, 10, 200 * _KB if "saved" in name else 10)
        await _put(lab, "alice", 100 * _KB)
        assert (await commands.run(_command(lab, "save"))).status == 0
        for name in accounts:
            await _put(lab, name, 200 * _KB)
        for node in lab.nodes:
            path = node.directory / "nats.config"
            path.write_text(re.sub(r"(?m)^max_payload.*", "", path.read_text()) + f"\nmax_payload: {100 * _KB}\n")
        await _restart(lab)

        for name in accounts:
            before = await content(lab, name)
            done = await commands.run(_command(lab, "restore", name))
            words = " ".join(done.output.split())
            assert (done.status, "payload" in words) == (1, True)
            assert ("the backup would not load" if "saved" in name else "could not be put back") in words
            assert await content(lab, name) == before
        assert (await commands.run(_command(lab, "restore", "alice"))).status == 0

    _on_lab(tmp_path, scenario)


@pytest.mark.safety_case(version=NEWEST, fails=True)
@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])
@pytest.mark.parametrize("fails", [False, True], ids=["restored", "put-back"])
def test_writers_lose_nothing_when_a_replacement_is_killed_at_each_phase(tmp_path, version, fails):
    phases = (
        f"$JS.API.STREAM.CREATE.{trial_name(STREAM)}",
        f"$JS.SNAPSHOT.RESTORE.{trial_name(STREAM)}.*",
        f"$JS.API.STREAM.SNAPSHOT.{STREAM}",
        f"$JS.API.STREAM.DELETE.{STREAM}",
        f"$JS.SNAPSHOT.RESTORE.{STREAM}.*",
    )

    async def scenario(lab):
        await _put(lab, "alice", *[20 * _KB] * 100)
        saved = await content(lab, "alice")
        assert (await commands.run(_command(lab, "save"))).status == 0
        promise_more(lab.root / "backups", {"alice"} if fails else ())
        async with _writing(lab) as acknowledged:
            assert {(await _at(lab, each)).status for each in phases} == {-signal.SIGKILL}
            done = await commands.run(_command(lab, "restore", "alice"))
            await _put(lab, "alice", 1)
            # the server that gives up the killed upload must not delete the new stream
            await asyncio.sleep(6)
        assert done.status == int(fails)
        await _restart(lab)

        now = await content(lab, "alice")
        assert (now["streams"], now["config"], now["messages"][:100]) == ([STREAM], saved["config"], saved["messages"])
        gone = set(acknowledged) - {each[3] for each in now["messages"]}
        assert acknowledged
        assert bool(gone) != fails
        if not fails:
            copy = open_backup(lab.root / re.search(r"journal/replaced/\S+", done.output)[0])
            with copy.open(copy.manifest.streams[0].archive) as file:
                assert gone <= {each.data for each in Archive(file).messages()}

    _on_lab(tmp_path, scenario, version)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE, OLDEST, *LAST_PATCHES])
def test_the_trials_reach_no_client_and_cause_no_finding(tmp_path, version):
    async def scenario(lab):
        await _put(lab, "alice", 10, 10, republish={"src": "s.>", "dest": "again.>"})
        assert (await commands.run(_command(lab, "save"))).status == 0
        async with lab.client("alice") as client:
            pushed = await client.subscribe("pushed")
            again = await client.subscribe("again.>")
            for _ in range(3):
                assert (await commands.run(_command(lab, "restore", "alice"))).status == 0
            senders = {(await pushed.next_msg()).metadata.stream for _ in range(pushed.pending_msgs)}
            assert (senders, again.pending_msgs) == ({STREAM}, 0)
        nodes = [f"--node={each.directory}" for each in lab.nodes]
        done = await commands.run(
            [str(PROGRAM), "run", *nodes, f"--creds={lab.system_credentials}", "--fail-on=warning"]
        )
        assert done.status == 0

    _on_lab(tmp_path, scenario, version)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE])
def test_the_node_of_the_doctors_connection_dies_after_the_deletion(tmp_path, version):
    async def scenario(lab):
        await _put(lab, "alice", *[100 * _KB] * 100)
        assert (await commands.run(_command(lab, "save"))).status == 0
        await _put(lab, "alice", 5)
        before = await content(lab, "alice")
        done = await _at(lab, f"$JS.SNAPSHOT.RESTORE.{STREAM}.*", lambda: lab.stop_node("node1", kill=True))
        assert (done.status, await content(lab, "alice") == before) == (1, True)
        await lab.start_node("node1")
        await _restart(lab)
        assert await content(lab, "alice") == before

    _on_lab(tmp_path, scenario, version)


@pytest.fixture
def small_disk():
    mounted = []

    def mount(folder, size):
        folder.mkdir(parents=True, exist_ok=True)
        if subprocess.run(["/bin/mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder], check=False).returncode:
            pytest.skip("needs the right to mount")
        mounted.append(folder)

    yield mount
    for each in mounted:
        subprocess.run(["/bin/umount", "-l", each], check=True)


def _fill(folder, leave):
    status = os.statvfs(folder)
    (folder / "filler").write_bytes(bytes(status.f_bavail * status.f_frsize - leave))


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE])
def test_a_disk_that_fills_costs_no_stream(tmp_path, small_disk, version):
    async def scenario(lab):
        key = lab.keys.users[-1].key
        stores = [each.directory / "storage" / "jetstream" / key for each in lab.nodes]
        for each in stores:
            small_disk(each, "64m")
            (each / "streams").mkdir()
        await _put(lab, "alice", *[100 * _KB] * 100)
        assert (await commands.run(_command(lab, "save"))).status == 0
        async with lab.client("alice") as client:
            await client.request(f"$JS.API.STREAM.DELETE.{STREAM}", timeout=20)
        await _put(lab, "alice", *[100 * _KB] * 5)
        before = await content(lab, "alice")

        small_disk(copies := lab.root / "journal" / "replaced", "16m")
        _fill(copies, 100 * _KB)
        done = await commands.run(_command(lab, "restore", "alice"))
        assert (done.status, await content(lab, "alice") == before) == (1, True)
        (copies / "filler").unlink()

        async def shrink():
            # Unlike a filler, this gives no room to a server that deletes the trial stream late. It fails until then.
            for each in stores:
                command = ("/bin/mount", "-o", "remount,size=3500k", each)
                while await (await asyncio.create_subprocess_exec(*command)).wait():  # noqa: ASYNC110
                    await asyncio.sleep(0.005)

        done = await _at(lab, f"$JS.API.STREAM.SNAPSHOT.{STREAM}", shrink)
        logs = "".join((each.directory / "nats.log").read_text() for each in lab.nodes)
        failed_uploads = re.findall(f"Restore failed for .* > {STREAM}'", logs)
        assert len(failed_uploads) == 1, "the backup is not tried on another server"
        assert (done.status, "The former stream is back" in " ".join(done.output.split())) == (1, True)
        assert await content(lab, "alice") == before

    _on_lab(tmp_path, scenario, version)


def test_a_spoiled_upload_of_the_former_stream_is_repeated_with_its_replicas(tmp_path):
    async def scenario(lab):
        await limit(lab, "alice", tier=3)
        await _put(lab, "alice", 10)
        assert (await commands.run(_command(lab, "save"))).status == 0
        promise_more(lab.root / "backups", {"alice"})
        await _put(lab, "alice", *[100 * _KB] * 50)
        before = await content(lab, "alice")
        spoiled = []

        async def end_early(chunk):
            # only the former stream has large chunks
            if len(chunk.data) > 10 * _KB and not spoiled:
                spoiled.append(chunk.subject)
                await client.publish(chunk.subject, b"", reply=client.new_inbox())

        async with lab.client("alice") as client:
            await client.subscribe(f"$JS.SNAPSHOT.RESTORE.{STREAM}.*", cb=end_early)
            done = await commands.run(_command(lab, "restore", "alice"))
        assert (done.status, len(spoiled)) == (1, 1)
        assert "The former stream is back" in " ".join(done.output.split())
        await _restart(lab)
        assert await content(lab, "alice") == before

    _on_lab(tmp_path, scenario, MIDDLE)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [NEWEST, MIDDLE])
def test_a_backup_names_the_streams_that_their_account_would_not_take_back(tmp_path, version):
    limits = {
        "pending": {"max_ack_pending": 999},
        "storage": {"disk_storage": 50 * _KB},
        "enough": {"max_ack_pending": 1000, "disk_storage": 310 * _KB, "streams": 1, "consumer": 2},
    }

    async def scenario(lab):
        for name, lowered in limits.items():
            await limit(lab, name)
            await _put(lab, name, 100 * _KB)
            async with lab.client(name) as client:
                await JetStreamClient(client).create_consumer(
                    STREAM, {"durable_name": "pull", "ack_policy": "explicit"}
                )
            await limit(lab, name, lowered)
        words = " ".join((await commands.run(_command(lab, "save"))).output.split())
        for name in limits:
            async with lab.client(name) as client:
                await JetStreamClient(client).delete_stream(STREAM)
            done = await commands.run(_command(lab, "restore", name))
            is_refused = name != "enough"
            assert (f"{name}/S: it cannot be restored" in words, done.status) == (is_refused, int(is_refused))
            assert (await content(lab, name) is None) == is_refused
        assert "fewer replicas" not in done.output

    _on_lab(tmp_path, scenario, version)


def test_a_key_that_was_deleted_before_the_last_backup_comes_back_by_the_offered_command(tmp_path):
    async def scenario(lab):
        async with lab.client("alice") as client:
            bucket = await client.jetstream(timeout=30).create_key_value(bucket="roles")
            for key in ("lost", "kept"):
                await bucket.put(key, b"value")
            await commands.run(_command(lab, "save"))
            await bucket.delete("lost")
            await commands.run(_command(lab, "save"))
            done = await commands.run([*_command(lab, "restore"), "--missing"])
            (offer,) = re.findall(r"(?m)^ +symphony-doctor (.*)", done.output)
            assert (await commands.run([str(PROGRAM), *offer.split()])).status == 0
            assert (await bucket.get("lost")).value == b"value"

    _on_lab(tmp_path, scenario)
