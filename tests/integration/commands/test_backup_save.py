"""``backup save``, ``inspect`` and ``verify`` on real servers."""

from __future__ import annotations

import asyncio
import base64
import os
import stat
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyrage
import pytest
from nats.aio.client import Client

from symphony_doctor.changes.backup.identity import decrypt_identity
from symphony_doctor.changes.backup.memory_streams import replay
from symphony_doctor.changes.backup.stream_copy import save_stream
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.closing import for_restore
from symphony_doctor.formats.backup_manifest import BackupManifest
from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import Backup, folders_in, open_backup
from tests.measure.remedies.hosts import find_nats
from tests.support.backups import PATIENCE, ask, restore_archive, save_words, signing_keys, stream_of
from tests.support.how_to import Documented
from tests.support.program import Done, assert_clean, call, doctor
from tests.support.servers import NEWEST, OLDEST, server_of
from tests.untidy import reading

pytestmark = pytest.mark.cluster

KEYS = ("--temporary-keys", "--yes")
CHANGED = ("written", "deleted", "purged", "edited", "recreated", "acknowledged", "consumer", "damaged")
ODD_NAMES = ("-rf", "a:b$(c)", "Größe", "same", "SAME", "x" * 200)
NATS = {"oldest": (os.environ.get("OLDEST_NATS_CLI"), OLDEST), "newest": (find_nats(), NEWEST)}


async def fill(client: Client, name: str, subject: str = "", **settings: object) -> None:
    """Create a stream with five messages, and a consumer that has acknowledged the first and waits for two."""
    subject = subject or name
    await ask(client, f"STREAM.CREATE.{name}", {"name": name, "subjects": [f"{subject}.>"], **settings})
    await add_consumer(client, name, "reader")
    for number in range(5):
        await buckets.put(client, f"{subject}.{number}", b"%d" % number, within=PATIENCE)
    deliveries = await client.subscribe(inbox := client.new_inbox())
    await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{name}.reader", b"3", reply=inbox)
    first, *_ = [await deliveries.next_msg(PATIENCE) for _ in range(3)]
    await client.request(first.reply, b"+ACK", PATIENCE)


async def add_consumer(client: Client, stream: str, name: str) -> None:
    config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
    await ask(client, f"CONSUMER.DURABLE.CREATE.{stream}.{name}", {"stream_name": stream, "config": config})


def as_alice(lab: Lab, work: Callable[[Client], Any]) -> Any:
    async def connected() -> Any:
        async with lab.client("alice") as client:
            return await work(client)

    return asyncio.run(connected())


def save(lab: Lab, directory: Path, *more: str) -> Done:
    return doctor(*save_words(lab, directory, *more))


def test_only_unchanged_streams_are_linked(start: Callable[..., Lab], tmp_path: Path) -> None:
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"

    async def create(client: Client) -> None:
        await asyncio.gather(*(fill(client, each) for each in CHANGED))
        await asyncio.gather(*(fill(client, each, f"odd{at}") for at, each in enumerate(ODD_NAMES)))

    async def change(client: Client) -> None:
        await buckets.put(client, "written.5", b"5", within=PATIENCE)
        await ask(client, "STREAM.MSG.DELETE.deleted", {"seq": 4})
        await ask(client, "STREAM.PURGE.purged", {"filter": "purged.4"})
        await ask(client, "STREAM.UPDATE.edited", {"name": "edited", "subjects": ["edited.>"], "description": "new"})
        await ask(client, "STREAM.DELETE.recreated")
        await fill(client, "recreated")
        # out of order: neither the floor nor the last delivery moves
        await client.request("$JS.ACK.acknowledged.reader.1.3.3.0.0", b"+ACK", PATIENCE)
        await add_consumer(client, "consumer", "second")

    as_alice(lab, create)
    assert save(lab, directory, *KEYS).status == 0
    first = open_backup(directory)
    as_alice(lab, change)
    (first.folder / stream_of(first, "damaged").files[1].path).write_bytes(b"lost")
    assert doctor("backup", "verify", directory).status == 1

    done = save(lab, directory, *KEYS, "--json")
    second = open_backup(directory)
    assert (done.status, done.report["path"]) == (0, str(second.folder))
    assert {each.name for each in second.manifest.streams if each.files and not each.is_linked} == {*CHANGED}
    for name in ODD_NAMES:
        old, new = (each.folder / stream_of(each, name).files[1].path for each in (first, second))
        assert old.samefile(new)
    assert len({stream_of(second, name).files[0].path.lower() for name in ODD_NAMES}) == len(ODD_NAMES)

    assert save(lab, directory, *KEYS, "--keep", "1").status == 0
    assert [*directory.iterdir()] == [open_backup(directory).folder] != [second.folder]
    assert doctor("backup", "verify", directory, "--json").report["damaged"] == []


def test_missing_access_makes_it_incomplete_and_secrets_are_encrypted(
    start: Callable[..., Lab], tmp_path: Path
) -> None:
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    keys = asyncio.run(signing_keys(lab))
    planned = save(lab, directory, "--dry-run")
    assert (planned.status, directory.exists()) == (1, False)
    assert "No credentials for 1 account: alice" in planned.out
    assert save(lab, directory, "--temporary-keys").status == 2
    assert "is inside" in save(lab, next(lab.nodes[0].directory.rglob("jetstream")) / "backups").err

    done = save(lab, directory)
    assert (done.status, folders_in(directory)) == (1, [])
    assert "INCOMPLETE" in done.out.splitlines()[-1]
    assert "identity is not included" in done.out
    assert "no complete backup" in doctor("backup", "verify", directory).err
    assert doctor("backup", "verify", *directory.iterdir()).status == 1
    assert save(lab, tmp_path / "without", "--exclude", "alice").status == 0

    key = pyrage.x25519.Identity.generate()
    given = ("--repair-creds", str(lab.credentials_of("alice")), "--recipient", str(key.to_public()))
    assert save(lab, directory, *given).status == 0
    assert asyncio.run(signing_keys(lab)) == keys
    backup = open_backup(directory)
    assert decrypt_identity(backup, str(key)) == {
        f"nodes/node1/{name}": (lab.nodes[0].directory / name).read_bytes()
        for name in ("nats.config", "symphony.config")
    }
    for path in (directory, *directory.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600)
        assert_clean("" if path.is_dir() else path.read_text("latin-1"))
    jwts = {each.id: backup.read(each.jwt).decode() for each in backup.manifest.accounts if each.jwt}
    assert jwts[lab.keys.users[0].key] == lab.keys.users[0].jwt
    assert "encrypted to 1 recipient" in doctor("backup", "inspect", directory).out


def test_a_full_disk_and_a_closed_stream(
    start: Callable[..., Lab], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    with monkeypatch.context() as patch:
        patch.setattr("symphony_doctor.workflows.backup.save.usable_space", lambda _: 1000)
        refused = call(*save_words(lab, directory, *KEYS))
    assert (refused.returncode, [*directory.iterdir()]) == (1, [])
    assert "the backup needs about" in refused.stderr

    as_alice(lab, lambda client: ask(client, "STREAM.CREATE.half", for_restore({"name": "half"}, "a backup")))
    done = save(lab, directory, *KEYS, "--json")
    assert (done.status, [each["stream"] for each in done.report["missing"]]) == (1, ["half"])


@pytest.mark.quick
def test_the_commands_of_the_page(start: Callable[..., Lab], tmp_path: Path, documented: Documented) -> None:
    lab = start(nodes=1, user_accounts=1)
    directory = tmp_path / "backups"
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("four words are enough\n")
    names = {"/var/backups/symphony": directory, "/root/backup-passphrase": passphrase, "--ssh": ""}
    documented.run("backup save", tmp_path, names=names, more=[*save_words(lab, directory)[3:], "--yes"])
    assert "encrypted to a passphrase" in documented.run("backup inspect", tmp_path, names=names).out
    assert "complete" in documented.run("backup list", tmp_path, names=names).out
    assert "match" in documented.run("backup verify", tmp_path, names=names).out
    assert len(decrypt_identity(open_backup(directory), "four words are enough")) == 2


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", NATS)
def test_the_nats_command_line_restores_a_stream(version: str, start: Callable[..., Lab], tmp_path: Path) -> None:
    program, server = NATS[version]
    if not program:
        pytest.skip("this nats command line is not installed: see OLDEST_NATS_CLI in CONTRIBUTING.md")
    lab = start(nodes=1, user_accounts=1, server=server_of(server))
    as_alice(lab, lambda client: fill(client, "orders"))
    assert save(lab, tmp_path / "backups", *KEYS).status == 0
    as_alice(lab, lambda client: ask(client, "STREAM.DELETE.orders"))
    folder = open_backup(tmp_path / "backups").folder / "accounts" / lab.keys.users[0].key / "streams" / "orders"
    words = ("stream", "restore") if version == "oldest" else ("backup", "restore", "stream")
    access = ("--server", lab.urls()[0], "--creds", lab.credentials_of("alice"), "--timeout", "60s")
    subprocess.run([program, *words, folder, *access], env={"HOME": str(tmp_path)}, check=True)
    assert len(as_alice(lab, lambda client: reading.messages(client, "orders"))) == 5
    assert as_alice(lab, lambda client: ask(client, "CONSUMER.INFO.orders.reader"))["ack_floor"]["stream_seq"] == 1


def _alone(folder: Path, saved: Any) -> Backup:
    return Backup(folder, BackupManifest(started_at=datetime.now(UTC), finished_at=datetime.now(UTC), streams=(saved,)))


def test_a_key_that_is_overwritten_during_the_snapshot_is_kept(start: Callable[..., Lab], tmp_path: Path) -> None:
    """The server saves neither value: the old one is gone when it gets there, and the new one is too late."""
    count = 150

    async def scenario(client: Client) -> None:
        await ask(client, "STREAM.CREATE.KV_big", buckets.bucket_config("KV_big", 1) | {"max_msgs_per_subject": 1})
        # much more than the server reads ahead of the acknowledged chunks
        for number in range(count):
            await buckets.put(client, f"$KV.big.k{number}", os.urandom(300_000), within=PATIENCE)
        is_written = False

        def overwrite(_: int) -> None:
            nonlocal is_written
            if not is_written:
                is_written = True
                tasks.append(asyncio.ensure_future(client.publish(f"$KV.big.k{count - 1}", b"new")))

        tasks: list[asyncio.Future[None]] = []
        saved = await save_stream(JetStreamClient(client), "A", "KV_big", tmp_path, "big", advance=overwrite)
        assert (saved.fingerprint, saved.last_seq) == ("", count + 1)
        await ask(client, "STREAM.DELETE.KV_big")
        await restore_archive(client, _alone(tmp_path, saved), saved)
        found = await ask(client, "STREAM.MSG.GET.KV_big", {"last_by_subj": f"$KV.big.k{count - 1}"})
        assert base64.b64decode(found["message"]["data"]) == b"new"
        assert (await ask(client, "STREAM.INFO.KV_big"))["state"]["messages"] == count

    as_alice(start(nodes=1, user_accounts=1), scenario)


def test_memory_streams_of_an_old_server_are_read_and_replayed(start: Callable[..., Lab], tmp_path: Path) -> None:
    async def scenario(client: Client) -> None:
        await fill(client, "jobs", storage="memory", retention="workqueue")
        await client.request("jobs.5", b"", PATIENCE, headers={"Kind": "x", "Nats-Expected-Last-Sequence": "5"})
        await buckets.put(client, "jobs.6", b"6", within=PATIENCE)
        for sequence in (4, 7):
            await ask(client, "STREAM.MSG.DELETE.jobs", {"seq": sequence})
        before = await reading.messages(client, "jobs")
        saved = await save_stream(JetStreamClient(client), "A", "jobs", tmp_path, "jobs")
        assert (saved.method, saved.consumers[0].pending, bool(saved.fingerprint)) == ("messages", 2, True)
        await ask(client, "STREAM.DELETE.jobs")
        subscriber = await client.subscribe("jobs.>")
        with (tmp_path / saved.files[1].path).open("rb") as archive:
            await replay(JetStreamClient(client), saved.config, archive)
        info = await ask(client, "STREAM.UPDATE.jobs", saved.config)
        assert (info["config"], info["state"]["last_seq"], subscriber.pending_msgs) == (saved.config, 7, 0)
        after = await reading.messages(client, "jobs")
        assert [(each.sequence, each.identity) for each in after] == [(each.sequence, each.identity) for each in before]
        assert [each.sequence for each in after] == [2, 3, 5, 6]
        assert b"Kind: x" in base64.b64decode((await ask(client, "STREAM.MSG.GET.jobs", {"seq": 6}))["message"]["hdrs"])

    as_alice(start(nodes=1, user_accounts=1, server=server_of(OLDEST)), scenario)


def test_the_loss_of_the_leader_during_a_snapshot(start: Callable[..., Lab], tmp_path: Path) -> None:
    """A replicated stream comes from its new leader. A single copy on the lost node makes the backup incomplete."""
    lab = start(nodes=3, user_accounts=1)
    directory = tmp_path / "backups"
    count = 200

    async def create(client: Client) -> str:
        await ask(client, "STREAM.CREATE.big", {"name": "big", "subjects": ["big.>"], "num_replicas": 3})
        for number in range(count):
            await buckets.put(client, f"big.{number}", os.urandom(300_000), within=PATIENCE)
        return str((await reading.info(client, "big"))["cluster"]["leader"])

    async def scenario(leader: str) -> Done:
        running = asyncio.create_task(asyncio.to_thread(save, lab, directory, *KEYS, "--json"))
        while not running.done() and not any(each.stat().st_size for each in directory.glob("*/*/*/*/big/*")):  # noqa: ASYNC110
            await asyncio.sleep(0.002)
        await lab.stop_node(leader, kill=True)
        return await running

    leader = as_alice(lab, create)
    done = asyncio.run(scenario(leader))
    backup = open_backup(Path(done.report["path"]))
    assert stream_of(backup, "big").messages == count
    assert doctor("backup", "verify", backup.folder, "--json").report["damaged"] == []

    async def lose_a_single_copy() -> None:
        async with lab.client("alice") as client:
            holder = (await ask(client, "STREAM.CREATE.single", {"name": "single"}))["cluster"]["leader"]
        await lab.start_node(leader)
        await lab.wait_healthy()
        await lab.stop_node(holder)
        async with lab.client("alice") as client:
            await ask(client, "STREAM.NAMES")

    asyncio.run(lose_a_single_copy())
    done = save(lab, directory, *KEYS, "--json")
    assert (done.status, done.report["whole"]) == (1, False)
    # the offline mirrors in memory have nothing to save
    assert [each["stream"] for each in done.report["missing"]] == ["single"]
