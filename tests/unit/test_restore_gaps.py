"""The report on data that a restore would leave missing, without a server."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from symphony_doctor.changes.backup.restore.gaps import lacks_messages, with_other_copies
from symphony_doctor.changes.backup.restore.history import RestoreHistory
from symphony_doctor.changes.backup.restore.plan import (
    RECREATED,
    RestoreAction,
    RestorePlan,
    RestoreSelection,
    RestoreSituation,
    make_plan,
)
from symphony_doctor.changes.backup.restore.text import plan_lines, rewrite_command
from symphony_doctor.changes.jetstream.server_reports import ConsumerRecord, StreamRecord
from symphony_doctor.formats.backup_manifest import Omission, SavedAccount, SavedConsumer, SavedStream
from symphony_doctor.model.policy import SYSTEM_BUCKETS
from symphony_doctor.sources.backups import Backup, open_backup
from symphony_doctor.testing import healthy
from symphony_doctor.testing.parts import SYMPHONY
from tests.support.made_backups import CREATED, saved_stream, write_backup

HOUR = 3600 * 10**9
BUCKET = {"max_msgs_per_subject": 1, "allow_rollup_hdrs": True}
LATER = "2021-01-01T00:00:00Z"


def stream(name: str, messages: int = 10, last: int = 0, **config: Any) -> SavedStream:
    return saved_stream(name, messages, last, account=SYMPHONY, **config)


def save(directory: Path, hours_ago: int, *streams: SavedStream, **fields: Any) -> Backup:
    time = (datetime.now(UTC) - timedelta(hours=hours_ago)).isoformat()
    return write_backup(directory, time, *streams, accounts=(SavedAccount(SYMPHONY, "symphony"),), **fields)


def live(saved: SavedStream, messages: int = 10, first: int = 1, last: int = 10, **fields: Any) -> StreamRecord:
    fields = {"leader": "node1", "copies": {"node1": last}, "created": CREATED, "size": 100 * messages, **fields}
    return StreamRecord(*saved.key, saved.config, messages, first, last, **fields)


def plan_of(
    backup: Backup, *streams: StreamRecord, history: RestoreHistory | None = None, **options: Any
) -> RestorePlan:
    found = {each.key: each for each in streams}
    selection = RestoreSelection(**options)
    lacks = {it.key: lacks_messages(backup, it, found[it.key]) for it in backup.manifest.streams if it.key in found}
    situation = RestoreSituation(
        backup.manifest, {}, healthy(), found, history or RestoreHistory(), frozenset(), lambda *_: "", lacks_data=lacks
    )
    return with_other_copies(backup, make_plan(situation, selection), situation, selection)


def screen(backup: Backup, plan: RestorePlan) -> str:
    return "\n".join(plan_lines(backup, plan, ("backup", "restore", str(backup.folder.parent), "--yes")))


@pytest.mark.parametrize(
    ("name", "config", "state", "lacks"),
    [
        ("grown", {}, (15, 1, 15), False),
        ("purged", {}, (0, 11, 10), True),
        ("partly-purged", {}, (27, 4, 30), True),
        ("purged-and-written", {}, (20, 11, 30), True),
        ("one-deleted", {}, (9, 1, 10), True),
        ("any-deleted", {}, (14, 1, 15), None),
        ("at-max-msgs", {"max_msgs": 10}, (10, 21, 30), None),
        ("below-max-msgs", {"max_msgs": 10}, (2, 11, 12), True),
        ("at-max-bytes", {"max_bytes": 1050}, (10, 21, 30), None),
        ("expired", {"max_age": HOUR}, (0, 11, 10), False),
        ("expiring", {"max_age": 5 * HOUR}, (3, 8, 10), None),
        ("purged-before-expiry", {"max_age": 5 * HOUR}, (0, 11, 10), True),
        ("partly-purged-before-expiry", {"max_age": 50 * HOUR}, (3, 8, 10), True),
        ("with-ttl", {"allow_msg_ttl": True}, (0, 11, 10), None),
        ("KV_purged", BUCKET, (0, 11, 10), True),
        ("KV_purged-and-written", BUCKET, (2, 11, 12), True),
        ("KV_added", BUCKET, (12, 1, 12), False),
        ("KV_written-or-deleted", BUCKET, (10, 3, 12), None),
        ("KV_with-history", BUCKET | {"max_msgs_per_subject": 5}, (12, 1, 12), None),
        ("OBJ_smaller", {"allow_rollup_hdrs": True}, (2, 11, 12), None),
    ],
)
@pytest.mark.parametrize("is_restored", [False, True])
def test_a_loss_is_told_from_retention(
    tmp_path: Path, name: str, config: dict[str, Any], state: tuple[int, ...], *, lacks: bool | None, is_restored: bool
) -> None:
    backup = save(tmp_path, 2, saved := stream(name, **config))
    existing = live(saved, *state, created=LATER if is_restored else CREATED)
    plan = plan_of(backup, existing, history=RestoreHistory({saved.key: LATER} if is_restored else {}))
    text = screen(backup, plan)
    assert (plan.changes, plan.is_complete, "Only counts" in text) == (False, not lacks, lacks is None)
    assert ("backup diff" in text) == (lacks is None and saved.is_bucket)
    assert (0 < text.find("--missing") < text.find("--yes-destructive")) == bool(lacks and saved.is_bucket)


def test_a_queue_may_lose_what_its_consumers_took_but_not_its_consumers(tmp_path: Path) -> None:
    consumers = (SavedConsumer("worker", {}, 0, 0), SavedConsumer("idle", {"inactive_threshold": HOUR}, 0, 0))
    backup = save(tmp_path, 2, saved := replace(stream("Q", retention="workqueue"), consumers=consumers))
    for taken in (0, 10):
        worker = ConsumerRecord("worker", {}, 10, 10, counts=(taken, taken))
        assert plan_of(backup, live(saved, 0, 11, consumers=(worker,))).is_complete == bool(taken)
    plan = plan_of(backup, live(saved))
    assert (plan.is_complete, "lacks consumer worker," in screen(backup, plan)) == (False, True)


def test_an_omitted_stream_counts_unless_the_cluster_has_it(tmp_path: Path) -> None:
    backup = save(tmp_path, 2, kept := stream("S"), missing=(Omission(SYMPHONY, "OFFLINE", "it has no leader"),))
    plan = plan_of(backup, live(kept))
    assert (plan.is_complete, "symphony/OFFLINE" in screen(backup, plan)) == (False, True)
    assert plan_of(backup, live(kept), live(stream("OFFLINE"))).is_complete
    assert plan_of(backup, streams=("S",)).is_complete


def test_an_older_backup_is_named_for_what_was_lost_before_the_last_one(tmp_path: Path) -> None:
    ordinary: dict[str, dict[str, Any]] = {"QUEUE": {"retention": "workqueue"}, "STATUS": {"max_age": HOUR}}
    save(tmp_path, 60, stream("FOREIGN"), system_account="other")
    save(tmp_path, 50, stream("GONE"))
    older = save(tmp_path, 26, stream("GONE"), stream("PURGED"), *(stream(x, **it) for x, it in ordinary.items()))
    backup = save(tmp_path, 2, stream("PURGED", 0, 10), *(stream(x, 0, 10, **it) for x, it in ordinary.items()))
    command = f"backup restore {older.folder} --account symphony --stream GONE --stream PURGED --yes"
    running = plan_of(backup, *(live(each, 0, 11) for each in backup.manifest.streams))
    new = plan_of(backup)
    for plan in (running, new):
        assert (len(plan.other_copies), command in screen(backup, plan)) == (2, True)
    assert (running.is_complete, new.is_complete) == (False, True)
    assert not plan_of(backup, streams=("PURGED",)).is_complete


def test_a_newer_backup_is_named_if_it_has_more_than_the_cluster_will(tmp_path: Path) -> None:
    backup = save(tmp_path, 26, saved := stream("S"), stream("SAME"))
    newer = save(tmp_path, 2, stream("S", 25), stream("SAME"), missing=(Omission("B", "", "expired"),))
    assert [(each.folder, each.saved.name) for each in plan_of(backup).other_copies] == [(newer.folder, "S")]
    assert [plan_of(open_backup(each)).is_complete for each in (tmp_path, backup.folder)] == [False, True]
    assert plan_of(backup, live(saved, 30, 1, 30)).other_copies == ()


def test_one_word_replaces_only_the_buckets_of_a_new_cluster(tmp_path: Path) -> None:
    saved = [stream(each) for each in (*SYSTEM_BUCKETS, "KV_api_keys", "ORDERS")]
    backup = save(tmp_path, 2, *saved)
    new = [live(each, 1, 1, 1, created=LATER) for each in saved]
    assert not (plan := plan_of(backup, *new)).changes
    assert screen(backup, plan).endswith(f"--yes --yes-destructive {RECREATED} --yes-destructive ORDERS")
    plan = plan_of(backup, *new, confirmed={RECREATED})
    assert [each.saved.name for each in plan.streams if each.action is not RestoreAction.REPLACE] == ["ORDERS"]
    assert not plan_of(backup, live(saved[0]), *new[1:], confirmed={RECREATED}).changes


def test_an_offer_keeps_the_access_and_drops_the_consent(tmp_path: Path) -> None:
    typed = f"--debug backup restore --at=2d --ssh {tmp_path}/ --stream S --yes-destructive S --creds c".split()
    command = rewrite_command(typed, save(tmp_path, 2), Path("/a b"))
    assert command == "symphony-doctor backup restore '/a b' --ssh --stream S --creds c"


def test_an_offer_keeps_an_account_with_the_name_of_the_directory(tmp_path: Path) -> None:
    backup = replace(save(tmp_path, 2), folder=Path("symphony/20200101T000000Z"))
    command = rewrite_command(("backup", "restore", "--account", "symphony", "symphony"), backup, Path("other"))
    assert command == "symphony-doctor backup restore other --account symphony"


def test_a_fuller_backup_is_named_also_where_counts_prove_no_loss(tmp_path: Path) -> None:
    config = BUCKET | {"max_msgs_per_subject": 5}
    older = save(tmp_path, 26, stream("KV_a", 10, 10, **config))
    saved = stream("KV_a", 1, 11, **config)
    assert [each.folder for each in plan_of(save(tmp_path, 2, saved), live(saved, 1, 11, 11)).other_copies] == [
        older.folder
    ]
