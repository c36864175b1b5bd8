"""Shortfalls that an archive explains, and messages that cannot be restored."""

import asyncio
import io
import json
import tarfile
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup import restore_problems
from symphony_doctor.changes.backup.shortfall import has_expired, require_messages
from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.changes.jetstream.errors import RequestFailed
from symphony_doctor.formats.backup_manifest import BackupManifest, SavedConsumer, SavedStream
from symphony_doctor.formats.nats.api_responses import StreamContents, StreamInfo
from symphony_doctor.formats.nats.stream_archive import (
    END,
    ENTRIES,
    MAGIC,
    META,
    S2_HEAD,
    Archive,
    ArchiveEntry,
    chunks_of,
)
from symphony_doctor.safety.room import Room
from symphony_doctor.sources.backups import Backup

NOW = datetime(2026, 1, 1, tzinfo=UTC)
SECOND = 10**9
READERS = (SavedConsumer("fast", {}, 3, 3), SavedConsumer("slow", {"filter_subject": "s.*"}, 1, 1))


def backup_of(folder, config, header=b"a: b", **fields):
    """Return the backup of five messages that are 50, 40, 30, 20 and 10 seconds old."""
    headers = b"NATS/1.0\r\n%b\r\n\r\n" % header
    entries = [
        ArchiveEntry(b"s.a", (int(NOW.timestamp()) - 60 + 10 * at) * SECOND, at, headers, b"x") for at in range(1, 6)
    ]
    archive = write_file(folder, ENTRIES, S2_HEAD + chunks_of(MAGIC + b"".join(it.encode() for it in entries) + END))
    meta = write_file(folder, META, json.dumps({"state": {"first_ts": str(NOW - timedelta(seconds=50))}}).encode())
    saved = SavedStream("A", "S", {"retention": "limits", **config}, 5, 280, 1, 5, NOW, meta=meta, archive=archive)
    saved = replace(saved, **{"fingerprint": "x", **fields})
    return Backup(
        folder, BackupManifest(started_at=NOW, finished_at=NOW, streams=(saved,), limits={"max_payload": 100})
    )


def compare(backup, messages, last=5):
    loaded = StreamInfo(StreamContents(messages, 56 * messages, last + 1 - messages, last), NOW.isoformat())
    return asyncio.run(require_messages(backup.manifest.streams[0], backup, loaded))


@pytest.mark.parametrize(
    ("config", "more", "least"),
    [
        ({"max_age": 60 * SECOND}, {}, 5),
        ({"max_age": 35 * SECOND}, {}, 3),
        ({"allow_msg_ttl": True, "allow_msg_schedules": True}, {}, 5),
        ({"allow_msg_ttl": True}, {"header": b"Nats-TTL: 25s"}, 2),
        ({"allow_msg_ttl": True, "max_age": SECOND}, {"header": b"Nats-TTL: never"}, 5),
        ({"retention": "workqueue"}, {}, 5),
        ({"retention": "workqueue"}, {"consumers": READERS[:1]}, 2),
        ({"retention": "interest"}, {"consumers": READERS}, 4),
        ({}, {"consumers": READERS}, 5),
        ({}, {"fingerprint": ""}, 5),
        ({}, {"fingerprint": "", "messages": 9}, 5),
        ({"max_msgs_per_subject": 2}, {"fingerprint": ""}, 2),
        ({"max_bytes": 170}, {"fingerprint": ""}, 3),
        ({}, {"fingerprint": "", "header": b"Nats-Rollup: sub"}, 1),
    ],
)
def test_only_the_archive_excuses_a_shortfall(config, more, least, tmp_path):
    backup = backup_of(tmp_path, config, **more)
    assert compare(backup, least)[0] == least
    for last in (5, 6):
        with pytest.raises(RequestFailed, match=f"has loaded {least - 1} messages"):
            compare(backup, least - 1, last)


def test_messages_that_are_about_to_be_removed_do_not_count(tmp_path):
    backup = backup_of(tmp_path, {"max_age": 35 * SECOND})
    assert compare(backup, 5) == (3, ["2 of the saved messages had expired"])
    assert not has_expired(backup.manifest.streams[0], backup, NOW - timedelta(seconds=16))


def test_an_unreadable_archive_excuses_nothing(tmp_path):
    backup = backup_of(tmp_path, {}, fingerprint="")
    (tmp_path / ENTRIES).write_bytes(S2_HEAD)
    assert compare(backup, 5) == (5, [])
    with pytest.raises(RequestFailed):
        compare(backup, 4)
    assert "cannot be read" in restore_problems.add_restore_warnings(backup, [], Room.of((), (), ())).warnings[0]


def test_a_tar_file_has_the_positions_of_its_consumers():
    with tarfile.open(fileobj=(raw := io.BytesIO()), mode="w") as tar:
        member = tarfile.TarInfo("obs/worker/o.dat")
        member.size = 9
        tar.addfile(member, io.BytesIO(bytes((22, 2, 1, 2, 3, 0xAC, 2, 0, 0))))
    archive = Archive(io.BytesIO(S2_HEAD + chunks_of(raw.getvalue())))
    assert (archive.delivered("worker"), archive.delivered("other")) == (300, 0)


@pytest.mark.parametrize("ttl", [b"", b"60", b"1h30m", b"Never", b"soon", b"-1", b"5ms", b"0", b"\xff"])
def test_a_ttl_that_the_server_cannot_parse(ttl, tmp_path):
    warnings = restore_problems.add_restore_warnings(
        backup_of(tmp_path, {"allow_msg_ttl": True}, b"Nats-TTL: " + ttl), [], Room.of((), (), ())
    ).warnings
    assert ["Nats-TTL is not valid" in it for it in warnings] == (
        [True] if ttl not in {b"", b"60", b"1h30m", b"Never"} else []
    )


def test_without_time_an_archive_is_read_only_on_suspicion(tmp_path, monkeypatch):
    monkeypatch.setattr(restore_problems, "thread_time", count().__next__)
    backup = backup_of(tmp_path, {"sources": [{"name": "O"}]}, b"a: " + b"x" * 100)
    assert "--restore-test" in restore_problems.add_restore_warnings(backup, [backup], Room.of((), (), ())).warnings[0]
    before = replace(backup.manifest, limits={"max_payload": 200})
    for _ in ("the limit was lowered", "the last backup has warned"):
        before = restore_problems.add_restore_warnings(backup, [Backup(tmp_path, before)], Room.of((), (), ()))
        assert ["to 118," in each for each in before.warnings] == [True]
