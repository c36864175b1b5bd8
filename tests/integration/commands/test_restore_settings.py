"""Streams whose settings rule out replicas, or the restore of single keys."""

import asyncio
import json

import pytest

from symphony_doctor.changes.backup.restore import capacity as restore_room
from tests.support.backups import ask, save_words
from tests.support.limited_accounts import log_in
from tests.support.program import call, doctor

pytestmark = pytest.mark.cluster

COUNTERS = {"name": "KV_hits", "subjects": ["$KV.hits.>"], "max_msgs_per_subject": 1, "allow_msg_counter": True}


def request(lab, subject, body=None):
    async def send():
        async with lab.client("alice") as client:
            return await ask(client, subject, body)

    return asyncio.run(send())


def publish(lab, subject, data=b"", headers=b""):
    async def send():
        async with log_in(lab) as client:
            return await client.deliver(subject, dict, data, headers)

    return asyncio.run(send())


@pytest.mark.parametrize("is_foreseen", [True, False])
def test_a_stream_that_cannot_be_replicated_comes_back(is_foreseen, start, tmp_path, monkeypatch):
    lab = start(user_accounts=1)
    options = save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes")[2:]
    request(lab, "STREAM.CREATE.FAST", {"name": "FAST", "persist_mode": "async"})
    publish(lab, "FAST", b"saved")
    assert doctor("backup", "save", *options).status == 0
    request(lab, "STREAM.DELETE.FAST")
    if not is_foreseen:
        monkeypatch.setattr(restore_room, "is_single_by_rule", lambda _: False)
    done = call("backup", "restore", *options, "--account", "alice", "--stream", "FAST", "--json")
    assert done.returncode == 0, done.stderr
    assert ("can have only one replica" if is_foreseen else "the servers refused 3") in done.stderr
    assert [stream["replicas"] for stream in json.loads(done.stdout)["streams"]] == [1]
    assert publish(lab, "FAST", b"new")["seq"] == 2


def test_the_plan_refuses_single_counters_and_leads_to_the_whole_bucket(start, tmp_path):
    def add(number):
        return publish(lab, "$KV.hits.page", headers=b"NATS/1.0\r\nNats-Incr: +%d\r\n\r\n" % number)["val"]

    lab = start(nodes=1, user_accounts=1)
    options = save_words(lab, tmp_path / "backups", "--temporary-keys", "--yes")[2:]
    request(lab, "STREAM.CREATE.KV_hits", COUNTERS)
    add(5)
    assert doctor("backup", "save", *options).status == 0
    add(2)
    for more in (("--dry-run",), ()):
        done = doctor("backup", "restore", *options, "--stream", "KV_hits", "--keys", ">", *more)
        assert (done.status, "Its keys are counters" in done.out) == (1, True), done.out
        assert "Overwrite" not in done.out
    assert add(1) == "8"
    assert doctor("backup", "restore", *options, "--stream", "KV_hits", "--yes-destructive", "KV_hits").status == 0
    assert add(1) == "6"
