"""``backup restore`` into the running cluster that was saved, ``restore-node``, and ``verify --restore-test``."""

from __future__ import annotations

import asyncio
import hashlib
import json
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest
from nats.aio.client import Client

from symphony_doctor.changes.backup.restore.plan import RestoreAction, StreamDecision
from symphony_doctor.changes.backup.restore.replacing import StreamInTheWay, make_way
from symphony_doctor.changes.backup.restore.stream import Loader
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.jetstream.resolvers import read_copies
from symphony_doctor.formats.backup_manifest import CHECKSUM, MANIFEST, checksum_of
from symphony_doctor.formats.nats import jwt_make
from symphony_doctor.formats.nats.nkey import public_of_seed
from symphony_doctor.lab import buckets, control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.lab.identity import sign_user_account
from symphony_doctor.sources.backups import Backup, open_backup
from tests.support.backups import PATIENCE, ask, save_words, stream_of
from tests.support.program import PROGRAM
from tests.untidy import commands
from tests.untidy.commands import Done

pytestmark = pytest.mark.cluster

_SAVED = 5
_STREAMS = ("FULL", "EMPTY", "RACED", "AGAIN", "ORIGIN", "SEALED", "QUEUE")


@dataclass(frozen=True)
class Saved:
    """A lab and its backup. Each test has streams of its own."""

    lab: Lab
    backup: Backup
    passphrase: Path

    def run(self, *words: str | Path, backup: Path | None = None) -> Done:
        access = save_words(self.lab, Path())[3:]
        return _doctor("restore", backup or self.backup.folder, *access, "--temporary-keys", "--yes", *words)

    def ask(self, subject: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        async def request() -> dict[str, Any]:
            async with self.lab.client("alice") as client:
                return await ask(client, subject, body)

        return asyncio.run(request())

    def put(self, stream: str, count: int = 1) -> None:
        async def publish() -> None:
            async with self.lab.client("alice") as client:
                await _put(client, stream, count)

        asyncio.run(publish())

    def messages(self, stream: str) -> int:
        return int(self.ask(f"STREAM.INFO.{stream}")["state"]["messages"])

    def edited(self, folder: Path, change: Any) -> Path:
        """Return a copy of the backup with a changed manifest and a matching checksum."""
        shutil.copytree(self.backup.folder, folder)
        manifest = json.loads((folder / MANIFEST).read_bytes())
        change(manifest)
        (folder / MANIFEST).write_bytes(content := json.dumps(manifest).encode())
        (folder / CHECKSUM).write_bytes(checksum_of(content))
        return folder


def _doctor(*words: object) -> Done:
    return asyncio.run(commands.run([str(PROGRAM), "backup", *map(str, words)]))


async def _nothing(_info) -> int:
    return 0


def _config(name: str) -> dict[str, Any]:
    retention = "workqueue" if name == "QUEUE" else "limits"
    return {"name": name, "subjects": [f"{name}.>"], "num_replicas": 3, "retention": retention}


async def _put(client: Client, stream: str, count: int) -> None:
    """Publish messages, each once however often it is repeated."""
    for _ in range(count):
        headers = {"Nats-Msg-Id": str(time.time_ns())}

        async def refused(headers: dict[str, str] = headers) -> str | None:
            try:
                answer = await client.request(f"{stream}.key", b"x", timeout=20, headers=headers)
            except Exception as error:  # noqa: BLE001 - repeated, and reported at the end
                return repr(error)
            return str(json.loads(answer.data).get("error") or "") or None

        await control.until(refused, within=PATIENCE)


async def _await_messages(client: Client, stream: str, count: int) -> None:
    async def behind() -> str | None:
        messages = (await ask(client, f"STREAM.INFO.{stream}"))["state"]["messages"]
        return None if messages >= count else f"{stream} has {messages}"

    await control.until(behind, within=PATIENCE)


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Saved]:
    root = tmp_path_factory.mktemp("restore")
    (root / "passphrase").write_text("correct horse battery staple\n")

    async def fill(lab: Lab) -> None:
        async with lab.client("alice") as client:
            await asyncio.gather(*(ask(client, f"STREAM.CREATE.{each}", _config(each)) for each in _STREAMS))
            await asyncio.gather(*(_put(client, each, _SAVED) for each in _STREAMS))
            reader = {"stream_name": "FULL", "config": {"durable_name": "reader", "ack_policy": "explicit"}}
            await ask(client, "CONSUMER.CREATE.FULL.reader", reader)
            await ask(client, "STREAM.UPDATE.SEALED", {**_config("SEALED"), "sealed": True})
            await ask(client, "STREAM.CREATE.SUM", {"name": "SUM", "sources": [{"name": "ORIGIN"}]})
            await _await_messages(client, "SUM", _SAVED)
        async with lab.system_client() as system:
            for name in ("deleted", "renewed"):
                lab.add_account(name)
                await control.push_account(system, lab.keys.users[-1].jwt, expect=3)

    lab = asyncio.run(Lab.create(root / "lab", user_accounts=1, detached=True, finish=fill))
    try:
        options = ("--temporary-keys", "--yes", "--passphrase-file", str(root / "passphrase"))
        assert _doctor(*save_words(lab, root / "backups", *options)[1:]).status == 0
        yield Saved(lab, open_backup(root / "backups"), root / "passphrase")
    finally:
        asyncio.run(lab.stop())


@pytest.mark.quick
def test_a_stream_with_messages_is_replaced_only_by_name_and_saved_first(saved: Saved) -> None:
    saved.put("FULL", 2)
    skipped = saved.run("--stream", "FULL")
    assert (skipped.status, saved.messages("FULL")) == (1, _SAVED + 2)
    assert "--yes-destructive FULL" in skipped.output

    replaced = saved.run("--stream", "FULL", "--yes-destructive", "FULL")
    assert (replaced.status, saved.messages("FULL")) == (0, _SAVED)

    copy = Path(replaced.output.partition(" is saved in ")[2].splitlines()[0])
    back = replaced.output.partition("To go back")[2].splitlines()[1].split()
    assert str(copy) in back
    assert _doctor(*back[2:], "--yes-destructive", "FULL").status == 0
    saved.put("FULL")
    assert saved.messages("FULL") == _SAVED + 3


def test_an_empty_stream_is_replaced_and_a_drained_queue_is_not(saved: Saved) -> None:
    saved.ask("STREAM.DELETE.EMPTY")
    saved.ask("STREAM.CREATE.EMPTY", _config("EMPTY"))
    saved.ask("STREAM.DELETE.SEALED")
    saved.ask("STREAM.PURGE.QUEUE")
    selection = ("--stream", "EMPTY", "--stream", "SEALED", "--stream", "QUEUE")

    planned = saved.run(*selection, "--dry-run", "--json")
    document = json.loads(planned.output[planned.output.index("\n{") :])
    actions = {each["name"]: each["action"] for each in document["streams"]}
    assert actions == {"EMPTY": "replace-empty", "SEALED": "restore", "QUEUE": "unconfirmed"}
    assert saved.messages("EMPTY") == 0

    assert saved.run(*selection).status == 1
    assert [saved.messages(each) for each in ("EMPTY", "SEALED", "QUEUE")] == [_SAVED, _SAVED, 0]
    assert saved.ask("STREAM.INFO.SEALED")["config"]["sealed"]


def test_a_write_just_before_the_replacement_keeps_the_stream(saved: Saved) -> None:
    class Racing:
        """A connection on which another client writes after the stream was seen empty, and before it is closed."""

        def __init__(self, client: Client) -> None:
            self.client = client
            self.has_written = False

        async def request(self, subject: str, *arguments: Any, **options: Any) -> Any:
            if "STREAM.UPDATE" in subject and not self.has_written:
                self.has_written = True
                await _put(self.client, "RACED", 1)
            return await self.client.request(subject, *arguments, **options)

    async def never(_info) -> int:
        raise AssertionError

    async def scenario() -> None:
        async with saved.lab.client("alice") as client:
            await ask(client, "STREAM.PURGE.RACED")
            step = StreamDecision(stream_of(saved.backup, "RACED"), RestoreAction.REPLACE_EMPTY)
            with pytest.raises(StreamInTheWay):
                await make_way(JetStreamClient(cast("Client", Racing(client))), step, never, _nothing)

    asyncio.run(scenario())
    saved.put("RACED")
    assert saved.messages("RACED") == 2


def test_a_bucket_that_is_created_again_meanwhile_gives_way(saved: Saved) -> None:
    async def scenario() -> None:
        async with saved.lab.client("alice") as client:
            step = StreamDecision(stream_of(saved.backup, "AGAIN"), RestoreAction.RESTORE)
            calls = []

            async def create() -> None:
                await ask(client, "STREAM.CREATE.AGAIN", _config("AGAIN"))

            async def clear() -> None:
                await make_way(JetStreamClient(client), step, _nothing, _nothing)
                calls.append(await JetStreamClient(client).find_stream("AGAIN"))
                if len(calls) == 1:
                    await create()

            await ask(client, "STREAM.DELETE.AGAIN")
            await create()
            loaded = await Loader(JetStreamClient(client), saved.backup, "2.15.1").load(step.saved, 3, clear)
            assert (loaded.messages, len(calls) >= 2) == (_SAVED, True)

    asyncio.run(scenario())


def test_a_stream_that_stays_does_not_copy_its_restored_source_twice(saved: Saved) -> None:
    saved.ask("STREAM.DELETE.ORIGIN")
    assert saved.run("--stream", "ORIGIN").status == 0

    async def scenario() -> int:
        async with saved.lab.client("alice") as client:
            await buckets.put(client, "ORIGIN.last", b"x", within=PATIENCE)

            async def lacks_last() -> str | None:
                info = await ask(client, "STREAM.INFO.SUM", {"subjects_filter": "ORIGIN.last"})
                return None if info["state"].get("subjects") else "SUM does not follow"

            await control.until(lacks_last, within=2 * PATIENCE)
            info = await ask(client, "STREAM.INFO.SUM", {"subjects_filter": "ORIGIN.key"})
            return int(info["state"]["subjects"]["ORIGIN.key"])

    assert asyncio.run(scenario()) == _SAVED


def test_a_deleted_account_stays_deleted_and_a_newer_jwt_stays(saved: Saved) -> None:
    lab = saved.lab
    identity, deleted, renewed = lab.keys.identity, *lab.keys.users[-2:]
    newer = sign_user_account(identity, renewed.seed, "renewed", jetstream=False, issued_at=int(time.time()) + 60)

    async def held() -> list[set[str]]:
        async with lab.system_client() as system:
            return [
                {it.text for it in (await read_copies(JetStreamClient(system), each.key)).jwts()}
                for each in (deleted, renewed)
            ]

    async def change() -> None:
        signer = identity.operator_signing_seed
        claims = {"sub": public_of_seed(signer), "nats": {"accounts": [deleted.key], "type": "generic", "version": 2}}
        async with lab.system_client() as system:
            await control.push_account(system, newer, expect=3)
            request = jwt_make.encode(claims, signer, issued_at=int(time.time()))
            await system.request("$SYS.REQ.CLAIMS.DELETE", request.encode(), timeout=PATIENCE)

        async def remains() -> str | None:
            return "a resolver has the account" if (await held())[0] else None

        await control.until(remains, within=PATIENCE)

    asyncio.run(change())
    done = saved.run("--dry-run")
    assert done.status == 1
    assert "account deleted\n    It was deleted after the backup. To restore it, use --deleted-accounts" in done.output

    assert saved.run("--account", "deleted", "--account", "renewed").status == 0
    assert asyncio.run(held()) == [{deleted.jwt}, {newer}]


def test_a_damaged_foreign_or_newer_backup_is_refused(saved: Saved, tmp_path: Path) -> None:
    def forge(manifest: dict[str, Any]) -> None:
        manifest["operators"] = ["O" + "A" * 55]

    damaged = saved.edited(tmp_path / "damaged", lambda _: None)
    archive = stream_of(saved.backup, "QUEUE").archive
    assert archive is not None
    (damaged / archive.path).write_bytes(b"x" * archive.size)
    before = saved.ask("STREAM.INFO.QUEUE")["created"]
    for folder, message in (
        (damaged, "is damaged: its digest does not match"),
        (saved.edited(tmp_path / "foreign", forge), "from another Symphony installation"),
        (saved.edited(tmp_path / "newer", lambda it: it.update(format=2)), "Upgrade symphony-doctor"),
    ):
        done = saved.run("--yes-destructive", "QUEUE", backup=folder)
        assert (done.status, message in done.output) == (2, True)
    assert saved.ask("STREAM.INFO.QUEUE")["created"][:19] == before[:19]


def test_the_restore_test_finds_what_the_digests_cannot(saved: Saved, tmp_path: Path) -> None:
    passed = _doctor("verify", saved.backup.folder, "--restore-test")
    assert (passed.status, "passed" in passed.output.splitlines()[-1]) == (0, True)

    def cut(manifest: dict[str, Any]) -> None:
        streams = {each["name"]: each for each in manifest["streams"]}
        streams["FULL"]["last_seq"] += 1
        archive = streams["EMPTY"]["archive"]
        content = (folder / archive["path"]).read_bytes()[:-20]
        (folder / archive["path"]).write_bytes(content)
        archive |= {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
        manifest["streams"] = [streams[each] for each in ("EMPTY", "FULL", "QUEUE")]

    folder = tmp_path / "cut"
    failed = _doctor("verify", saved.edited(folder, cut), "--restore-test", "--json")
    document = json.loads(failed.output)
    assert (failed.status, document["damaged"]) == (1, [])
    assert [each["name"] for each in document["restore_test"]["failed"]] == ["EMPTY", "FULL"]


def test_the_files_of_a_node_replace_others_only_by_name(saved: Saved, tmp_path: Path) -> None:
    target = tmp_path / "symphony"
    original = saved.lab.node("node2").directory
    target.mkdir()
    (target / "symphony.config").write_text("of the setup wizard")
    options = ("--passphrase-file", saved.passphrase, "--yes", "--journal", tmp_path / "journal")
    words = ("restore-node", saved.backup.folder, "node2", target, *options)

    assert _doctor(*words).status == 1
    assert [each.name for each in target.iterdir()] == ["symphony.config"]

    assert _doctor(*words, "--yes-destructive", "node2").status == 0
    for name in ("symphony.config", "nats.config"):
        assert (target / name).read_bytes() == (original / name).read_bytes()
    assert (target / "nats.config").stat().st_mode & 0o077 == 0
    assert [each.read_text() for each in target.glob("*.before-restore-*")] == ["of the setup wizard"]
