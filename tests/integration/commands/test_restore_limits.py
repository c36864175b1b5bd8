"""Whatever a server has stored comes back with its headers, or the doctor says why not."""

import asyncio
import random
import re
from datetime import UTC, datetime
from itertools import product

import pytest

from symphony_doctor.changes.backup.restore.holding import release
from symphony_doctor.changes.backup.restore.stream import Loader
from symphony_doctor.changes.backup.shortfall import require_messages
from symphony_doctor.changes.backup.stream_copy import save_stream
from symphony_doctor.changes.jetstream.client import until
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.common.polling import poll
from symphony_doctor.formats.backup_manifest import BackupManifest
from symphony_doctor.safety.ledger import settings_changed
from symphony_doctor.sources.backups import Backup, open_backup
from tests.support.backups import PATIENCE, restore_archive, save_words
from tests.support.limited_accounts import limit_account, log_in
from tests.support.program import doctor
from tests.support.servers import BETWEEN, LAST_PATCHES, MIDDLE, NEWEST, OLDEST, series_of, server_of

pytestmark = pytest.mark.cluster

SECOND = 10**9
LAST = b"Nats-Expected-Last-Subject-Sequence"


def block(*lines):
    return b"\r\n".join((b"NATS/1.0", *lines, b"", b"")) if lines else b""


async def make(client, name, *steps, **config):
    """Create a stream. A step is a key with its headers, a sequence to delete, or seconds to wait."""
    await client.create_stream({"name": name, "subjects": [f"{name}.>"], "storage": "memory", **config})
    for step in steps:
        if isinstance(step, float):
            await asyncio.sleep(step)
        elif isinstance(step, int):
            await client.change(f"$JS.API.STREAM.MSG.DELETE.{name}", object, {"seq": step})
        else:
            data = b"" if config.get("allow_msg_counter") else b"value"
            await client.deliver(f"{name}.{step[0]}", object, data, block(*step[1:]))


async def content(client, name):
    found = [await client.message(name, at + 1) for at in range((await client.stream(name)).state.last_seq)]
    return [each and (each.subject, each.hdrs, each.data) for each in found]


async def saved_copy(client, folder, name):
    saved = await save_stream(client, "A", name, folder, name)
    now = datetime.now(UTC)
    return Backup(folder, BackupManifest(started_at=now, finished_at=now, streams=(saved,)))


async def restore(client, backup):
    saved = backup.manifest.streams[0]
    found = client.nats.connected_server_version
    await client.delete_stream(saved.name)
    loaded = await Loader(client, backup, f"{found.major}.{found.minor}.{found.patch}").load(saved, 1, None)
    await release(client, saved)
    assert not settings_changed(saved.config, (await client.update_stream(loaded.config)).config)
    return loaded


def on(lab, scenario):
    async def connected():
        async with log_in(lab) as client:
            return await scenario(client)

    return asyncio.run(connected())


def warnings_of(lab, directory):
    done = doctor(*save_words(lab, directory, "--temporary-keys", "--yes", "--json"))
    assert done.status == 0
    return [each for each in done.report["warnings"] if "identity" not in each]


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [OLDEST, MIDDLE, *BETWEEN, *LAST_PATCHES])
def test_a_memory_stream_keeps_every_byte_of_its_headers(version, start, tmp_path):
    async def scenario(client):
        await make(client, "ODD", ("a", b"a: 1", b"a:\xff ", b"no colon"), ("b", b"Nats-Expected-Stream: ODD"))
        updates = ("a", LAST + b": 0"), ("b",), ("c",), ("a", LAST + b": 1"), ("b", LAST + b": 2"), ("b", LAST + b": 5")
        await make(client, "KEYS", *updates, max_msgs_per_subject=1, deny_delete=True, discard="new")
        chain = ("a", b"Nats-Expected-Last-Msg-Id: x", LAST + b": 2", b"Nats-Expected-Last-Sequence: 2")
        await make(client, "CHAIN", ("a",), ("a", b"Nats-Msg-Id: x"), chain, 2)
        await make(client, "ROLLED", ("a",), ("b",), ("a", b"Nats-Rollup: sub"), allow_rollup_hdrs=True)
        await make(
            client, "IDS", ("a", b"Nats-Msg-Id: x"), 0.5, ("a", b"Nats-Msg-Id: x"), duplicate_window=SECOND // 10
        )
        await make(client, "FULL", ("a",), *(step for at in range(2, 20) for step in (("b",), at)), max_bytes=100)
        for name, change in (("ROLLED", {"sealed": True}), ("IDS", {"duplicate_window": 600 * SECOND})):
            await client.update_stream((await client.stream(name)).config | change)
        for name in ("ODD", "KEYS", "CHAIN", "ROLLED", "IDS", "FULL"):
            before = await content(client, name)
            await restore(client, await saved_copy(client, tmp_path, name))
            assert await content(client, name) == before

    on(lab := start(nodes=1, user_accounts=1, server=server_of(version)), scenario)
    assert warnings_of(lab, tmp_path / "backups") == []


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [MIDDLE, BETWEEN[1]])
def test_counters_schedules_and_batches_do_not_act_again(version, start, tmp_path):
    async def fill(client):
        steps = ("a", b"Nats-Incr: +5"), ("b", b"Nats-Incr: -1"), ("a", b"Nats-Incr: +2")
        await make(client, "COUNTED", *steps, allow_msg_counter=True)
        await make(client, "TOTALS", *steps, steps[0], allow_msg_counter=True, max_msgs_per_subject=1)
        timers = [
            (key, b"Nats-Schedule: @at %d-01-01T00:00:00Z" % year, b"Nats-Schedule-Target: TIMERS.due")
            for key, year in (("later", 2100), ("past", 2000))
        ]
        await make(client, "TIMERS", *timers, allow_msg_schedules=True)
        assert await until(lambda: client.message("TIMERS", 3), PATIENCE)
        batch = ("a", b"Nats-Batch-Id: x", b"Nats-Batch-Sequence: 1", b"Nats-Batch-Commit: 1")
        await make(client, "BATCH", batch, allow_atomic=True)

    async def scenario(client):
        for name, old, new in (
            ("COUNTED", b"", b""),
            ("TOTALS", b"+5", b"+12"),
            ("TIMERS", b"Nats-Schedule", b"nats-Schedule"),
            ("BATCH", b"Nats-", b"nats-"),
        ):
            before = await content(client, name)
            await restore(client, await saved_copy(client, tmp_path, name))
            assert await content(client, name) == [it and (it[0], it[1].replace(old, new), it[2]) for it in before]

    on(lab := start(nodes=1, user_accounts=1, server=server_of(version)), fill)
    warnings = sorted(warnings_of(lab, tmp_path / "backups"))
    assert [each.split()[1] for each in warnings] == ["alice/BATCH:", "alice/TIMERS:", "alice/TOTALS:"]
    assert "do not fire" in warnings[1]
    on(lab, scenario)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [OLDEST, MIDDLE, NEWEST, *LAST_PATCHES])
def test_expired_messages_are_counted_and_do_not_come_back(version, start, tmp_path):
    async def scenario(client):
        backups = []
        for storage in ("file", "memory"):
            await make(client, storage, ("a",), ("b",), max_age=3 * SECOND, storage=storage)
            backups.append((await saved_copy(client, tmp_path, storage), 0))
            if series_of(version) != "2.10":
                steps = ("a", b"Nats-TTL: never"), ("b", b"Nats-TTL: 3"), ("c", b"Nats-TTL: 1h"), ("d", b"Nats-TTL: 3s")
                await make(client, f"ttl{storage}", *steps, allow_msg_ttl=True, storage=storage)
                backups.append((await saved_copy(client, tmp_path, f"ttl{storage}"), 2))
        await asyncio.sleep(3.1)
        for backup, left in backups:
            loaded = await restore(client, backup)
            assert (loaded.messages, loaded.notes) == (left, ("2 of the saved messages had expired",))

    on(start(nodes=1, user_accounts=1, server=server_of(version)), scenario)


def test_save_warns_of_a_message_that_the_server_has_made_too_large(start, tmp_path):
    async def fill(client):
        await make(client, "ORIGIN", storage="file")
        await client.create_stream({"name": "COPY", "sources": [{"name": "ORIGIN"}]})
        await client.deliver("ORIGIN.a", object, bytes(client.max_payload))
        assert await until(lambda: client.message("COPY", 1), PATIENCE)

    on(lab := start(nodes=1, user_accounts=1), fill)
    for _ in ("saved", "linked"):
        (warning,) = warnings_of(lab, tmp_path / "backups")
        assert warning.startswith("Stream alice/COPY: it cannot be restored with message 1")
        assert "max_payload" in warning
    (failed,) = doctor("backup", "verify", tmp_path / "backups", "--restore-test", "--json").report["restore_test"][
        "failed"
    ]
    assert (failed["name"], "exceeds maximum payload" in failed["reason"]) == ("COPY", True)


@pytest.mark.parametrize("is_tiered", [False, True])
def test_the_restore_test_has_the_limits_of_the_account(is_tiered, start, tmp_path):
    limits = {"mem_storage": 10**7, "disk_storage": 10**7, "max_bytes_required": True, "disk_max_stream_bytes": 10**6}
    none = dict.fromkeys(("mem_storage", "disk_storage", "streams", "consumer"), 0)

    async def fill(client):
        await make(client, "FITS", ("a",), max_bytes=10**6, storage="file")
        await make(client, "UNBOUNDED", ("a",), storage="file")
        await make(client, "LARGE", ("a",), max_bytes=2 * 10**6, storage="file")
        await limit_account(lab, payload=8192, **({**none, "tiered_limits": {"R1": limits}} if is_tiered else limits))

    on(lab := start(nodes=1, user_accounts=1), fill)
    warnings_of(lab, tmp_path / "backups")
    assert open_backup(tmp_path / "backups").manifest.limits.keys() >= {"max_payload", "max_file", "max_mem"}
    trial = doctor("backup", "verify", tmp_path / "backups", "--restore-test", "--json").report["restore_test"]
    assert {each["name"] for each in trial["failed"]} & {"FITS", "LARGE", "UNBOUNDED"} == {"LARGE", "UNBOUNDED"}
    assert trial["not_tested"] == ["replicas, placement, and the room for all streams together"]


def test_plan_and_result_name_expired_messages(start, tmp_path):
    async def shorten(client):
        await make(client, "SHORT", ("a",), ("b",), max_age=10 * SECOND, storage="file")
        await asyncio.gather(asyncio.to_thread(warnings_of, lab, tmp_path / "backups"), asyncio.sleep(10))
        await client.delete_stream("SHORT")

    on(lab := start(nodes=1, user_accounts=1), shorten)
    words = save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes", "--stream", "SHORT")[2:]
    done = doctor("backup", "restore", *words)
    output = done.out + done.err
    assert "expire at once (max_age or TTL) in alice/SHORT" in output
    assert "2 of the saved messages had expired" in output
    assert "with 0 messages. Expired messages are not restored." in output


async def finish_job(client, name):
    async with client.inbox(name) as jobs:
        await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{name}.worker", b"1", jobs.subject)
        await (await jobs.next_msg(PATIENCE)).ack()


BUSY = {
    "queue": {"retention": "workqueue"},
    "interest": {"retention": "interest"},
    "keys": {"max_msgs_per_subject": 1},
    "bytes": {"max_bytes": 200_000},
    "count": {"max_msgs": 200},
    "age": {"max_age": SECOND // 5},
    "rolled": {"allow_rollup_hdrs": True},
}


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [OLDEST, MIDDLE, NEWEST, *LAST_PATCHES])
def test_a_stream_that_changed_during_its_backup_is_not_refused(version, start, tmp_path):
    async def write(client, name):
        draw = random.Random(1).randrange  # noqa: S311
        async for _ in poll(0.6, every=0):
            headers = block(b"Nats-Rollup: sub") if name == "rolled" and not draw(3) else b""
            await client.deliver(f"{name}.{draw(200)}", object, bytes(draw(2000)), headers)

    async def work(client, name):
        await asyncio.sleep(0.28)
        while True:
            await finish_job(client, name)

    async def scenario(client):
        for (name, config), storage in product(BUSY.items(), ("file", "memory")):
            await make(client, name, **config, storage=storage)
            await client.create_consumer(name, {"durable_name": "worker", "ack_policy": "explicit"})
            async with asyncio.TaskGroup() as group:
                jobs = (write, write, *([work] * 4 if "retention" in config else []))
                tasks = [group.create_task(each(client, name)) for each in jobs]
                await asyncio.sleep(0.3)
                while "retention" in config and (await client.stream(name)).state.first_seq <= 1:
                    await client.nats.flush()
                backup = await saved_copy(client, tmp_path, name)
                while any([each.cancel() for each in tasks]):  # noqa: ASYNC110, C419 - a request can swallow one
                    await asyncio.sleep(0.01)
            assert (await restore(client, backup)).last_seq >= backup.manifest.streams[0].last_seq
            await client.delete_stream(name)

    on(start(nodes=1, user_accounts=1, server=server_of(version)), scenario)


def test_an_old_server_does_not_purge_a_stream_with_a_first_sequence(start, tmp_path):
    async def scenario(client):
        await make(client, "LATE", *[("a",)] * 5, first_seq=100, max_age=3600 * SECOND, storage="file")
        backup = await saved_copy(client, tmp_path, "LATE")
        await restore(client, backup)
        assert (await client.stream("LATE")).state.messages == 5
        # the upload of the nats command line keeps first_seq
        await client.delete_stream("LATE")
        await restore_archive(client.nats, backup, saved := backup.manifest.streams[0], max_age=0)
        with pytest.raises(RequestFailed, match="has loaded 0 messages"):
            await require_messages(saved, backup, await client.stream("LATE"))

    on(start(nodes=1, user_accounts=1, server=server_of(OLDEST)), scenario)


def test_the_restore_test_has_the_limits_of_nats_config(start, tmp_path):
    on(lab := start(nodes=1, user_accounts=1), lambda it: make(it, "WIDE", ("a",), duplicate_window=600 * SECOND))
    path = lab.nodes[0].directory / "nats.config"
    limits = 'limits { duplicate_window: "5m", max_ack_pending: 5000 }'
    path.write_text(re.sub(r"jetstream\W*{", rf"\g<0>\n{limits}\n", path.read_text(), count=1))
    warnings_of(lab, tmp_path / "backups")
    assert open_backup(tmp_path / "backups").manifest.limits["max_ack_pending"] == 5000
    trial = doctor("backup", "verify", tmp_path / "backups", "--restore-test", "--json").report["restore_test"]
    assert [(each["name"], "5m" in each["reason"]) for each in trial["failed"]] == [("WIDE", True)]
