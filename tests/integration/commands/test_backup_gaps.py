"""A backup that lacks keys says so: when it is saved, or else when it is tested and restored."""

import asyncio
import json
from itertools import count

import pytest

from symphony_doctor.changes.backup import live_messages, stream_copy
from symphony_doctor.formats.backup_manifest import CHECKSUM, MANIFEST, checksum_of
from tests.support.backups import ask, save_words
from tests.support.program import call
from tests.support.servers import MIDDLE, NEWEST, server_of

pytestmark = pytest.mark.cluster

BUCKET = {"name": "KV_cfg", "subjects": ["$KV.cfg.>"], "max_msgs_per_subject": 1}


async def put(lab, *keys):
    async with lab.client("alice") as client:
        await ask(client, "STREAM.CREATE.KV_cfg", BUCKET)
        for key in keys:
            await client.request(f"$KV.cfg.{key}", b"value", timeout=30)


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [MIDDLE, NEWEST])
def test_a_key_that_cannot_be_read_makes_the_backup_incomplete(version, start, tmp_path, monkeypatch):
    lab = start(1, server_of(version), user_accounts=1)
    complete = stream_copy.complete
    as_entry = live_messages._as_entry
    attempts = count(1)

    async def after_writes(client, draft, before, after, advance):
        if before.name == "KV_cfg":
            await put(lab, "a", f"elusive{next(attempts)}")
            after = await client.stream(before.name)
        await complete(client, draft, before, after, advance)

    def unless_elusive(message):
        return None if message and "elusive" in message.subject else as_entry(message)

    asyncio.run(put(lab, "a", "b"))
    monkeypatch.setattr(stream_copy, "complete", after_writes)
    monkeypatch.setattr(live_messages, "_as_entry", unless_elusive)
    done = call(*save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes"))
    output = " ".join(done.stdout.split())
    assert (done.returncode, "INCOMPLETE" in output) == (1, True)
    assert (
        "Stream KV_cfg of account alice: it lacks 1 key that could not be read while clients wrote: elusive" in output
    )


@pytest.mark.drawn("version")
@pytest.mark.parametrize("version", [MIDDLE, NEWEST])
@pytest.mark.parametrize("lost", [0, 2])
def test_an_earlier_backup_is_compared_with_the_counts_of_the_cluster(version, lost, start, tmp_path):
    lab = start(1, server_of(version), user_accounts=1)
    directory = tmp_path / "backups"
    options = save_words(lab, directory, "--temporary-keys", "--yes")[2:]
    asyncio.run(put(lab, "a", "b", "c", "a", "b"))
    assert call("backup", "save", *options).returncode == 0
    (folder,) = directory.glob("2*")
    manifest = json.loads((folder / MANIFEST).read_bytes())
    for stream in manifest["streams"]:
        # as version 0.3.0 records a stream that changed during its snapshot
        del stream["check"], stream["gap"]
        stream["fingerprint"] = ""
        stream["messages"] += lost if stream["name"] == "KV_cfg" else 0
    (folder / MANIFEST).write_bytes(text := json.dumps(manifest).encode())
    (folder / CHECKSUM).write_bytes(checksum_of(text))

    tested = call("backup", "verify", directory, "--restore-test")
    restored = call("backup", "restore", *options, "--stream", "KV_cfg", "--yes-destructive", "KV_cfg")
    for done, success in ((tested, "passed"), (restored, "Every replica matches")):
        output = " ".join(done.stdout.split())
        assert ("lacks 2 of the 5 keys that the cluster had" in output, success in output) == (bool(lost), not lost)
