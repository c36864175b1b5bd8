"""``backup diff``, ``backup restore --keys`` and ``--missing``, and their undo. Each test has buckets of its own."""

from __future__ import annotations

import asyncio
import functools
import json
import random
import shlex
import shutil
from contextlib import suppress

import pytest
from msgspec.structs import replace
from nats.js.errors import NotFoundError

from symphony_doctor.changes.backup.keys.comparison import BucketComparison
from symphony_doctor.changes.backup.keys.writing import ACTION, OVERTAKEN, KeyWriter
from symphony_doctor.changes.jetstream.client import JetStreamClient
from symphony_doctor.changes.session.journal import Journal
from symphony_doctor.lab import control
from symphony_doctor.lab.cluster import Lab
from symphony_doctor.sources.backups import open_backup
from tests.support.backups import PATIENCE, ask, save_words, signing_keys, stream_of
from tests.support.program import PROGRAM
from tests.support.servers import server_of
from tests.support.terminal import on_terminal
from tests.untidy import commands

pytestmark = [pytest.mark.cluster, pytest.mark.drawn("lab")]

LARGE = random.Random(1).randbytes(3_000_000)  # noqa: S311
MANY = 1500
ODD = "ü/=-$(x)"
KEYS = ("same", "changed", "eu.deleted", "eu.purged", "erased", ODD)
NAMES = ("same", "changed", "a dir/déleted.pdf", "damaged")
MIRROR = {"name": "KV_view", "mirror": {"name": "KV_cfg"}, "allow_rollup_hdrs": True, "max_msgs_per_subject": 1}


async def _followed(js, wanted):
    async def behind():
        found = await values(js, "cfg", stream="KV_view")
        return None if found == wanted else str(found)

    await control.until(behind, within=PATIENCE)


async def _fill(lab):
    async with lab.client("alice") as client:
        js = client.jetstream(timeout=30)
        for name in ("cfg", "raced", "guarded", "full", "small", "gone", "memory", "many", "late", "asked", "offered"):
            storage, history = ("memory", 5) if name == "memory" else ("file", 1)
            await js.create_key_value(bucket=name, replicas=3, storage=storage, history=history)
            for value in (b"older", b"saved-value"):
                for key in (*KEYS, "revoked"):
                    await js.publish(f"$KV.{name}.{key}", value, headers={"Nats-Msg-Id": f"{key}{value}", "Own": "1"})
            await js.publish(f"$KV.{name}.revoked", headers={"KV-Operation": "DEL"})
        await js.publish("$KV.small.large", bytes(1000))
        await asyncio.gather(*(js.publish(f"$KV.many.k{at}", b"saved-value") for at in range(MANY)))
        await ask(client, "STREAM.CREATE.KV_view", MIRROR)
        await _followed(js, dict.fromkeys(KEYS, b"saved-value"))
        await ask(client, "STREAM.CREATE.KV_all", MIRROR | {"name": "KV_all", "mirror": {"name": "KV_many"}})
        for bucket in ("files", "killed"):
            store = await js.create_object_store(bucket, replicas=3)
            for name in NAMES:
                await store.put(name, LARGE if "/" in name else b"saved-value")
        link = {"name": "lnk", "bucket": "files", "nuid": "n", "options": {"link": {"bucket": "files", "name": "same"}}}
        await js.publish("$O.files.M.bG5r", json.dumps(link).encode())


@pytest.fixture(scope="module", params=["", "2.10.26"])
def lab(request, tmp_path_factory):
    root = tmp_path_factory.mktemp("keys")
    server = server_of(request.param) if request.param else None
    made = asyncio.run(Lab.create(root / "lab", server=server, user_accounts=1, detached=True, finish=_fill))
    try:
        assert asyncio.run(backup(made, "save", "--temporary-keys")).status == 0
        yield made
    finally:
        asyncio.run(made.stop())


def with_client(test):
    @functools.wraps(test)
    def run(lab):
        async def connected():
            async with lab.client("alice") as client:
                await test(lab, client, client.jetstream(timeout=30))

        asyncio.run(connected())

    del run.__wrapped__
    return run


def access(lab):
    return [*save_words(lab, lab.root)[3:], "--yes", "--repair-creds", str(lab.credentials_of("alice"))]


async def backup(lab, verb, *words, has_creds=True, **stop):
    given = access(lab) if has_creds else access(lab)[:-2]
    return await commands.run([str(PROGRAM), "backup", verb, str(lab.root / "backups"), *words, *given], **stop)


async def follow(done):
    """Run the last command that an output offers."""
    line = [each for each in done.output.splitlines() if each.startswith("  symphony-doctor ")][-1]
    return await commands.run([str(PROGRAM), *shlex.split(line)[1:]])


async def states(lab, stream):
    done = await backup(lab, "diff", "--stream", stream, "--json")
    assert done.status == 0
    assert "-value" not in done.output
    document = json.loads(done.output[done.output.index("\n{") :])
    return {each["name"]: each["state"] for each in document["buckets"][0]["keys"]}


async def values(js, bucket, keys=(*KEYS, "revoked", "added"), stream=""):
    found = {}
    for key in keys:
        with suppress(NotFoundError):
            message = await js.get_last_msg(stream or f"KV_{bucket}", f"$KV.{bucket}.{key}")
            found |= {} if "KV-Operation" in (message.headers or {}) else {key: message.data}
    return found


async def spoil(js, bucket):
    kv = await js.key_value(bucket)
    await kv.put("changed", b"later-value")
    await kv.put("added", b"later-value")
    await kv.delete("eu.deleted")
    await kv.purge("eu.purged")
    for key in ("erased", ODD):
        await js.purge_stream(f"KV_{bucket}", subject=f"$KV.{bucket}.{key}")
    return await values(js, bucket)


async def state(client, stream):
    return (await ask(client, f"STREAM.INFO.{stream}"))["state"]


async def update(client, stream, **settings):
    await ask(client, f"STREAM.UPDATE.{stream}", (await ask(client, f"STREAM.INFO.{stream}"))["config"] | settings)


@with_client
async def test_keys_come_back_for_watchers_and_mirrors_and_are_taken_back(lab, client, js):
    spoiled = await spoil(js, "cfg")
    assert await states(lab, "KV_cfg") == {"changed": "changed", "added": "added"} | dict.fromkeys(KEYS[2:], "deleted")
    watcher = await js.subscribe("$KV.cfg.changed", ordered_consumer=True)
    assert (await watcher.next_msg(PATIENCE)).data == b"later-value"

    first = await backup(lab, "restore", "--stream", "KV_cfg", "--missing")
    assert (first.status, await values(js, "cfg")) == (0, dict.fromkeys(KEYS, b"saved-value") | spoiled)
    mirror = await backup(lab, "restore", "--stream", "KV_view", "--keys", ">")
    second = await follow(mirror)
    assert (mirror.status, second.status) == (2, 0)
    seen = await watcher.next_msg(PATIENCE)
    assert (seen.data, seen.headers["Own"]) == (b"saved-value", "1")

    await _followed(js, dict.fromkeys(KEYS, b"saved-value") | {"added": b"later-value"})
    before = await state(client, "KV_cfg")
    assert (await follow(mirror)).status == 0
    assert (await state(client, "KV_cfg"))["last_seq"] == before["last_seq"]
    journal = lab.root / "journal"
    assert "-value" not in first.output + second.output + (journal / "journal.jsonl").read_text()
    assert {each.stat().st_mode & 0o777 for each in journal.glob("overwritten-*")} == {0o600}

    assert [(await follow(each)).status for each in (second, first)] == [0, 0]
    assert await values(js, "cfg") == spoiled
    await js.delete_stream("KV_view")
    await ask(client, "STREAM.CREATE.KV_view", MIRROR)
    await _followed(js, spoiled)


@with_client
async def test_a_dry_run_changes_nothing_and_the_offered_temporary_key_goes_again(lab, client, js):
    spoiled = await spoil(js, "memory")
    keys = await signing_keys(lab)
    journal = lab.root / "journal" / "journal.jsonl"
    words = ("restore", "--stream", "KV_memory", "--keys", "eu.*")
    entries = journal.read_text()
    assert "eu.purged" in (await backup(lab, *words, "--dry-run")).output
    blind = await backup(lab, *words, "--dry-run", "--temporary-keys", has_creds=False)
    assert (journal.read_text(), await values(js, "memory")) == (entries, spoiled)
    assert "deleted: eu.purged" in (await follow(blind)).output
    done = await follow(await backup(lab, *words, has_creds=False))
    assert await values(js, "memory") == spoiled | dict.fromkeys(KEYS[2:4], b"saved-value")
    assert (await follow(done)).status == 0
    assert (await values(js, "memory"), await signing_keys(lab)) == (spoiled, keys)
    assert len(await (await js.key_value("memory")).history("eu.purged")) == 1


@with_client
async def test_a_client_that_writes_at_the_last_moment_wins(lab, client, js):
    class Overtaken(JetStreamClient, frozen=True):
        async def deliver(self, subject, *rest):
            if subject.endswith(("changed", "erased")):
                await js.publish(subject, b"client")
            return await JetStreamClient.deliver(self, subject, *rest)

    await spoil(js, "raced")
    saved = open_backup(lab.root / "backups")
    found = BucketComparison(saved, stream_of(saved, "KV_raced"))
    for key in await found.compare(JetStreamClient(client)):
        key.is_wanted = True
    await js.publish("$KV.raced.eu.deleted", b"client")
    await KeyWriter(Overtaken(client), found.bucket).restore(
        found, Journal(lab.root, lambda _: ()).step("a-1", ACTION, "")
    )
    winners = {found.bucket.name(each.subject) for each in found.keys if each.error == OVERTAKEN}
    assert winners == {"changed", "erased", "eu.deleted"}
    assert await values(js, "raced", KEYS) == {key: b"client" if key in winners else b"saved-value" for key in KEYS}


@with_client
async def test_an_undo_keeps_what_a_client_wrote_even_the_same_value(lab, client, js):
    spoiled = await spoil(js, "guarded")
    done = await backup(lab, "restore", "--stream", "KV_guarded", "--keys", ">")
    await js.publish("$KV.guarded.erased", b"saved-value")
    undone = await follow(done)
    assert (undone.status, await values(js, "guarded")) == (1, spoiled | {"erased": b"saved-value"})
    assert "erased" in undone.output


@with_client
async def test_what_cannot_come_back_is_named_and_displaces_nothing(lab, client, js):
    spoiled = await spoil(js, "full")
    await update(client, "KV_full", discard="old", max_bytes=(await state(client, "KV_full"))["bytes"] + 50)
    await js.purge_stream("KV_small")
    await update(client, "KV_small", max_msg_size=1000)
    done = await backup(lab, "restore", "--stream", "KV_full", "--stream", "KV_small", "--missing")
    assert (done.status, await values(js, "full")) == (1, spoiled)
    assert "max_bytes" in done.output
    assert "(1): large" in done.output
    assert await values(js, "small") == dict.fromkeys(KEYS, b"saved-value")
    assert (await backup(lab, "restore", "--stream", "KV_small", "--keys", "revoked")).status == 1

    await js.delete_stream("KV_gone")
    gone = await backup(lab, "restore", "--stream", "KV_gone", "--missing")
    assert (gone.status, (await follow(gone)).status) == (1, 0)
    assert await values(js, "gone") == dict.fromkeys(KEYS, b"saved-value")


@with_client
async def test_objects_and_links_come_back_in_chunks_that_fit(lab, client, js):
    store = await js.object_store("files")
    await store.put("changed", b"later-value")
    await store.delete(NAMES[2])
    for subject in (f"C.{(await store.get_info('damaged')).nuid}", "M.bG5r"):
        await js.purge_stream("OBJ_files", subject=f"$O.files.{subject}")
    await update(client, "OBJ_files", max_msg_size=100_000)
    spoiled = {"changed": "changed", NAMES[2]: "deleted", "lnk": "deleted"}
    assert await states(lab, "OBJ_files") == spoiled | {"damaged": "damaged"}

    done = await backup(lab, "restore", "--stream", "OBJ_files", "--keys", "*")
    assert (done.status, await states(lab, "OBJ_files")) == (0, {})
    for name in (*NAMES, "lnk"):
        assert (await store.get(name)).data == (LARGE if "/" in name else b"saved-value")

    assert ((await follow(done)).status, await states(lab, "OBJ_files")) == (0, spoiled)
    assert (await store.get("changed")).data == b"later-value"
    assert (await state(client, "OBJ_files"))["bytes"] < 10_000


@with_client
async def test_a_killed_upload_leaves_no_chunks_after_the_next_one(lab, client, js):
    store = await js.object_store("killed")
    await store.delete(NAMES[2])
    await update(client, "OBJ_killed", max_msg_size=4000)
    chunks = await client.subscribe("$O.killed.C.>")
    words = ("restore", "--stream", "OBJ_killed", "--keys", "*.pdf")
    assert (await backup(lab, *words, stop_when=lambda: chunks.next_msg(PATIENCE))).status == -9
    assert (await backup(lab, *words)).status == 0
    assert (await store.get(NAMES[2])).data == LARGE
    assert (await state(client, "OBJ_killed"))["num_subjects"] == 2 * len(NAMES)


@with_client
async def test_a_backup_from_after_the_loss_points_to_the_fuller_one(lab, client, js):
    await js.purge_stream("KV_late")
    assert (await backup(lab, "save", "--temporary-keys")).status == 0
    done = await backup(lab, "restore", "--stream", "KV_late", "--missing")
    shutil.rmtree(open_backup(lab.root / "backups").folder)
    assert (done.status, (await follow(done)).status) == (1, 0)
    assert await values(js, "late") == dict.fromkeys(KEYS, b"saved-value")


@with_client
async def test_a_terminal_asks_for_the_key_and_for_the_plan(lab, client, js):
    def answer(*answers):
        words = "backup", "restore", lab.root / "backups", "--stream", "KV_asked", "--missing", *access(lab)[:-3]
        with on_terminal(PROGRAM, *words) as terminal:
            for question, typed in zip(("compare the keys?", "Apply this plan?"), answers, strict=True):
                terminal.wait(lambda question=question: question in "".join(terminal.lines))
                terminal.press(typed)
            return terminal.end()

    spoiled = await spoil(js, "asked")
    keys = await signing_keys(lab)
    assert (answer(b"y\n", b"n\n"), await values(js, "asked"), await signing_keys(lab)) == (1, spoiled, keys)
    assert (answer(b"y\n", b"y\n"), await values(js, "asked")) == (0, dict.fromkeys(KEYS, b"saved-value") | spoiled)


@with_client
async def test_a_plain_restore_offers_the_missing_keys_first(lab, client, js):
    spoiled = await spoil(js, "offered")
    saved = open_backup(lab.root / "backups")
    aged = BucketComparison(saved, replace(stream_of(saved, "KV_offered"), config={"max_age": 1}), ["eu.>"])
    assert [each.state for each in await aged.compare(JetStreamClient(client))] == ["expired", "expired"]
    lines = (await backup(lab, "restore", "--stream", "KV_offered")).output.splitlines()
    first = next(each for each in lines if each.startswith("  symphony-doctor backup restore"))
    assert (await follow(commands.Done(1, first))).status == 0
    assert await values(js, "offered") == dict.fromkeys(KEYS, b"saved-value") | spoiled


def test_a_purged_system_bucket_comes_back_with_the_seed_of_one_node(lab):
    async def scenario():
        saved = open_backup(lab.root / "backups").manifest
        roles = next(each for each in saved.streams if each.is_bucket and "roles" in each.name)
        owner = next(each.name for each in saved.accounts if each.id == roles.account)
        async with lab.client(owner) as client, lab.client("alice") as user:
            await ask(client, f"STREAM.PURGE.{roles.name}")
            mirror = await backup(lab, "diff", "--account", "alice", "--stream", roles.name)
            assert "deleted: " in (await follow(mirror)).output
            words = "--account", owner, "--missing", "--yes", "--node", lab.nodes[0].directory
            command = PROGRAM, "backup", "restore", lab.root / "backups", *words, "--journal", lab.root / "journal"
            assert (await commands.run([*map(str, command)])).status == 0
            assert (await state(client, roles.name))["messages"] == roles.messages > 0

            async def behind():
                last = (await state(user, roles.name))["last_seq"]
                return None if last == roles.last_seq + roles.messages else f"the mirror is at {last}"

            await control.until(behind, within=PATIENCE)

    asyncio.run(scenario())


def test_a_killed_restore_is_undone_or_continued_beside_a_writer_and_survives_restarts(lab):
    keys = [f"k{at}" for at in range(MANY)]
    words = ("restore", "--stream", "KV_many", "--missing", "--keys", "k*")

    async def scenario():
        async with lab.client("alice") as client:
            js = client.jetstream(timeout=30)
            await js.purge_stream("KV_many")

            async def kill():
                writes = await client.subscribe("$KV.many.k300")
                assert (await backup(lab, *words, stop_when=lambda: writes.next_msg(PATIENCE))).status == -9
                assert 0 < len(await values(js, "many", keys)) < MANY

            await kill()
            assert (await commands.run([str(PROGRAM), "fix", "undo", *access(lab)])).status == 0
            assert await values(js, "many", keys) == {}
            await kill()
            writes = await client.subscribe("$KV.many.>")
            running = asyncio.create_task(backup(lab, *words))
            await writes.next_msg(PATIENCE)
            await asyncio.gather(*(js.publish(f"$KV.many.{key}", b"client") for key in keys[::7]))
            assert OVERTAKEN in (await running).output
        for node in lab.nodes:
            await lab.restart_node(node.name)
            await lab.wait_healthy()
        async with lab.client("alice") as client:
            await state(client, "KV_many")
            return await values(client.jetstream(timeout=30), "many", keys)

    assert asyncio.run(scenario()) == dict.fromkeys(keys, b"saved-value") | dict.fromkeys(keys[::7], b"client")
