"""A restore beside missing data fails, and the command that it offers brings the data back."""

from __future__ import annotations

import asyncio
import json
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest

from symphony_doctor.lab import buckets
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import ask, save_words
from tests.support.program import PROGRAM
from tests.untidy import commands
from tests.untidy.commands import Done

pytestmark = pytest.mark.cluster


async def _backup(lab: Lab, verb: str, *more: str) -> Done:
    words = save_words(lab, lab.root / "backups", "--temporary-keys", "--yes", *more)[2:]
    return await commands.run([str(PROGRAM), "backup", verb, *words])


async def _follow(done: Done) -> Done:
    """Run the first restore that a failed command offers."""
    assert done.status, done.output
    assert "Nothing to restore" not in done.output
    line = next(each for each in done.output.splitlines() if each.startswith("  symphony-doctor backup restore"))
    followed = await commands.run([str(PROGRAM), *shlex.split(line)[1:]])
    assert followed.status == 0, followed.output
    return followed


def test_each_loss_is_named_with_its_command(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1, user_accounts=1)
    alice = ("--account", "alice")

    async def scenario() -> None:
        async with lab.client("alice") as client:
            js = client.jetstream(timeout=30)
            for name, more in (("LOG", {"max_age": 3600 * 10**9}), ("QUEUE", {"retention": "workqueue"})):
                await ask(client, f"STREAM.CREATE.{name}", {"name": name, "subjects": [name], **more})
                for _ in range(5):
                    await buckets.put(client, name, b"x")
            worker = await js.pull_subscribe("QUEUE", "worker")
            bucket = await js.create_key_value(bucket="cfg")
            for key in "abc":
                await bucket.put(key, b"saved")
            assert (await _backup(lab, "save")).status == 0

            for job in await worker.fetch(5):
                await job.ack_sync(30)
            await bucket.put("a", b"new")
            ordinary = await _backup(lab, "restore", *alice)
            assert (ordinary.status, ordinary.output.splitlines()[-1]) == (0, "Nothing to restore.")

            await bucket.delete("b")
            assert "backup diff" in (await _backup(lab, "restore", *alice, "--dry-run")).output
            await _follow(await _backup(lab, "restore", *alice))
            assert [(await bucket.get(key)).value for key in "ab"] == [b"new", b"saved"]

            for _ in ("lost", "lost again"):
                await ask(client, "STREAM.PURGE.LOG", {"keep": 2})
                await _follow(await _backup(lab, "restore", *alice))
                assert (await js.stream_info("LOG")).state.messages == 5

            await ask(client, "STREAM.DELETE.LOG")
            await ask(client, "STREAM.PURGE.KV_cfg")
            planned = (await _backup(lab, "save", "--keep-daily", "1", "--dry-run", "--json")).output
            (removed,) = json.loads(planned[planned.index("\n{") :])["removed"]
            assert Path(removed) == open_backup(lab.root / "backups").folder
            assert (await _backup(lab, "save")).status == 0
            await _follow(await _backup(lab, "restore", *alice, "--stream", "LOG"))
            await _follow(await _backup(lab, "restore", *alice, "--stream", "KV_cfg", "--missing"))
            assert ((await js.stream_info("LOG")).state.messages, (await bucket.get("c")).value) == (5, b"saved")

    asyncio.run(scenario())


def test_one_option_replaces_the_new_buckets_and_their_mirrors(start: Callable[..., Lab]) -> None:
    lab = start(nodes=1, user_accounts=1)

    async def scenario() -> None:
        assert (await _backup(lab, "save")).status == 0
        saved = open_backup(lab.root / "backups").manifest.streams
        async with lab.client("symphony") as symphony, lab.client("alice") as alice:
            owners = [(alice if each.account == lab.keys.users[0].key else symphony, each) for each in saved]
            for client, each in owners:
                await ask(client, f"STREAM.DELETE.{each.name}")
            # a stream of the same second would count as the saved one
            await asyncio.sleep(1)
            for name in SYSTEM_BUCKETS:
                await ask(symphony, f"STREAM.CREATE.{name}", buckets.bucket_config(name, 1))
                await buckets.put_records(symphony, name, 50)
            await buckets.create_streams(alice, (each.config for each in saved if each.config.get("mirror")))

            skipped = await _backup(lab, "restore")
            assert skipped.output.count("--yes-destructive") == 1, skipped.output
            assert (await ask(symphony, f"STREAM.INFO.{SYSTEM_BUCKETS[0]}"))["state"]["messages"] == 50
            await _follow(skipped)
            for client, each in owners:
                assert (await ask(client, f"STREAM.INFO.{each.name}"))["state"]["messages"] == each.messages

    asyncio.run(scenario())


def test_a_restored_queue_that_its_worker_drains_has_lost_nothing(start: Callable[..., Lab]) -> None:
    lab = start(user_accounts=1)

    async def scenario() -> None:
        async with lab.client("alice") as client:
            await ask(client, "STREAM.CREATE.Q", {"name": "Q", "retention": "workqueue", "num_replicas": 3})
            for _ in range(9):
                await buckets.put(client, "Q", b"x", within=30)
            worker = await client.jetstream(timeout=30).pull_subscribe("Q", "worker")
            for job in (await worker.fetch(5, 30))[::2]:
                await job.ack_sync(30)
            assert (await _backup(lab, "save")).status == 0
            await ask(client, "STREAM.DELETE.Q")
            assert (await _backup(lab, "restore", "--stream", "Q")).status == 0
            for job in await worker.fetch(4, 30):
                await job.ack_sync(30)
            again = await _backup(lab, "restore", "--account", "alice")
            assert again.status == 0, again.output

    asyncio.run(scenario())
