"""A restore that makes clients miss or repeat messages needs the typed name, and no other one does."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.follower_plan import whole_plan
from symphony_doctor.changes.backup.restore.history import RestoreHistory
from symphony_doctor.changes.backup.restore.holding import HOLD
from symphony_doctor.changes.backup.restore.origins import OriginIndex
from symphony_doctor.changes.backup.restore.plan import RestoreAction, RestoreSelection, RestoreSituation, backup_id
from symphony_doctor.changes.backup.restore.side_effects import find_side_effects
from symphony_doctor.changes.backup.restore.text import plan_lines
from symphony_doctor.changes.backup.stream_copy import write_file
from symphony_doctor.changes.jetstream.closing import for_restore
from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.formats.backup_manifest import SavedAccount, SavedConsumer
from symphony_doctor.formats.nats.stream_archive import END, MAGIC, S2_HEAD, ArchiveEntry, chunks_of
from symphony_doctor.testing import healthy
from symphony_doctor.testing.parts import SYMPHONY
from tests.support.made_backups import CREATED, saved_stream, write_backup

WORKER = {"durable_name": "worker", "ack_policy": "explicit"}


def stream(name="S", messages=10, last=0, **config):
    return saved_stream(name, messages, last, account=SYMPHONY, **config)


def message(sequence, header):
    return ArchiveEntry(b"s", 1, sequence, b"NATS/1.0\r\n%b\r\n\r\n" % header, b"")


def save(directory, *streams, entries=()):
    """Return a backup whose streams all have an archive with these entries."""
    backup = write_backup(directory, "2020-01-01", *streams, accounts=(SavedAccount(SYMPHONY, "symphony"),))
    content = S2_HEAD + chunks_of(MAGIC + b"".join(entry.encode() for entry in entries) + END)
    saved = [
        replace(each, archive=write_file(backup.folder, each.archive.path, content)) for each in backup.manifest.streams
    ]
    return replace(backup, manifest=replace(backup.manifest, streams=tuple(saved)))


def live(saved, messages, last, *consumers, config=None):
    fields = {"leader": "node1", "copies": {"node1": last}, "created": CREATED, "size": 0, "consumers": consumers}
    return StreamRecord(*saved.key, config or saved.config, messages, last - messages + 1, last, **fields)


def plan_of(backup, *streams, version="2.15.1", **options):
    found = {each.key: each for each in streams}
    side_effects = find_side_effects(backup, found, OriginIndex(), version)
    situation = RestoreSituation(
        backup.manifest, {}, healthy(), found, RestoreHistory(), frozenset(), lambda *_: "", side_effects=side_effects
    )
    return whole_plan(situation, RestoreSelection(**options))


def action_of(plan, name="S"):
    return next(step.action for step in plan.streams if step.saved.name == name)


@pytest.mark.parametrize(
    ("retention", "pending", "state", "action"),
    [
        ("limits", 1, {}, RestoreAction.UNCONFIRMED),
        ("limits", 1, {"pending": {"3": {}}}, RestoreAction.RESTORE),
        ("limits", 4, {}, RestoreAction.RESTORE),
        ("limits", 0, {}, RestoreAction.RESTORE),
        ("workqueue", 1, {}, RestoreAction.RESTORE),
    ],
)
def test_acknowledgements_that_the_archive_lacks_need_the_name(tmp_path: Path, retention, pending, state, action):
    worker = SavedConsumer("worker", WORKER, acknowledged=2, delivered=6, pending=pending)
    entry = ArchiveEntry(b"consumers/worker", 1, 0, b"", json.dumps({"state": state}).encode())
    backup = save(tmp_path, replace(stream(retention=retention), consumers=(worker,)), entries=[entry])
    plan = plan_of(backup)
    assert (action_of(plan), plan.is_complete) == (action, action is RestoreAction.RESTORE)
    screen = "\n".join(plan_lines(backup, plan, ("backup", "restore", str(backup.folder))))
    assert ("--yes-destructive S" in screen.replace("=", " ")) == (action is RestoreAction.UNCONFIRMED)
    assert action_of(plan_of(backup, confirmed=frozenset({"S"}))) is RestoreAction.RESTORE
    assert action_of(plan_of(backup, is_loss_confirmed=True)) is RestoreAction.RESTORE


@pytest.mark.parametrize(
    ("retention", "positions", "origin", "action"),
    [
        ("limits", (), b"OTHER", RestoreAction.UNCONFIRMED),
        ("limits", (), b"ORIGIN", RestoreAction.RESTORE),
        ("limits", (7,), b"OTHER", RestoreAction.RESTORE),
        ("workqueue", (0,), b"ORIGIN", RestoreAction.UNCONFIRMED),
    ],
)
def test_a_source_without_a_position_needs_the_name(tmp_path: Path, retention, positions, origin, action):
    saved = replace(stream(messages=1, last=9, retention=retention, sources=[{"name": "ORIGIN"}]), positions=positions)
    backup = save(tmp_path, saved, entries=[message(9, b"Nats-Stream-Source: %b 7 > >" % origin)])
    assert action_of(plan_of(backup)) is action


@pytest.mark.parametrize(
    ("version", "expected", "action"),
    [
        ("2.10.26", 3, RestoreAction.UNCONFIRMED),
        ("2.10.26", 0, RestoreAction.RESTORE),
        ("2.11.5", 3, RestoreAction.RESTORE),
    ],
)
def test_a_bucket_whose_new_mirror_would_stall_needs_the_name(tmp_path: Path, version, expected, action):
    entries = [message(10, b"Nats-Expected-Last-Subject-Sequence: %d" % expected)]
    mirror = live(stream("COPY", mirror={"name": "S"}, storage="file"), 12, 12)
    assert action_of(plan_of(save(tmp_path, stream(), entries=entries), mirror, version=version)) is action


@pytest.mark.parametrize(("last", "action"), [(11, RestoreAction.UNCONFIRMED), (10, RestoreAction.RESTORE)])
def test_a_mirror_that_was_saved_ahead_of_its_origin_needs_the_name(tmp_path: Path, last, action):
    backup = save(tmp_path, stream(), stream("COPY", last, mirror={"name": "S"}, storage="file"))
    assert action_of(plan_of(backup), "COPY") is action


@pytest.mark.parametrize(
    ("last", "config", "action"),
    [
        (15, {"name": "watcher"}, RestoreAction.UNCONFIRMED),
        (10, {"name": "watcher"}, RestoreAction.REPLACE_EMPTY),
        (15, {"name": "of-a-mirror", "direct": True}, RestoreAction.REPLACE_EMPTY),
        (10, {"durable_name": "newer"}, RestoreAction.UNCONFIRMED),
    ],
)
def test_an_empty_stream_needs_the_name_if_its_readers_would_suffer(tmp_path: Path, last, config, action):
    purged = live(stream(), 0, last, ConsumerRecord("reader", config, last, last))
    assert action_of(plan_of(save(tmp_path, stream()), purged, streams=("S",))) is action


@pytest.mark.parametrize(
    ("is_same_backup", "last", "settings", "action"),
    [
        (True, 10, {}, RestoreAction.RESTORE),
        (True, 7, {}, RestoreAction.UNCONFIRMED),
        (False, 10, {}, RestoreAction.UNCONFIRMED),
        (False, 10, HOLD, RestoreAction.RESTORE),
    ],
)
def test_a_half_restored_stream_that_has_delivered_is_continued_or_needs_the_name(
    tmp_path: Path, is_same_backup, last, settings, action
):
    backup = save(tmp_path, stream())
    closed = for_restore(stream().config, backup_id(backup.manifest) if is_same_backup else "another")
    remains = live(
        stream(), last, last, ConsumerRecord("worker", WORKER | settings, 5, 5, counts=(5, 5)), config=closed
    )
    assert action_of(plan_of(backup, remains)) is action
